"""Decide when the worker processes its next micro-batch.

One is due every `commit_interval_s`, or as soon as `transaction_bytes_max` is buffered. While less than
LOW_TRAFFIC_BYTES is buffered, micro-batches are further apart (see `WorkerSettings.micro_batch_intervals_s`). A reading
that may start or end an alarm then waits at most half an interval (see `threshold_watch.py`).
"""

import asyncio
import contextlib

from edgewater.system.clock import Clock
from stream_jobs.worker.consuming.record_buffer import RecordBuffer
from stream_jobs.worker.settings import WorkerSettings

from .open_transaction import LOW_TRAFFIC_BYTES
from .threshold_watch import ThresholdWatch

_TIMER_TOLERANCE_S = 0.001
"""A deadline this close counts as reached. The event loop does not sleep for tiny durations and would spin forever."""


class MicroBatchSchedule:
    """The timing of the micro-batches of one buffer. Call its methods in the event loop's thread."""

    def __init__(
        self, settings: WorkerSettings, buffer: RecordBuffer, clock: Clock, thresholds: ThresholdWatch | None
    ) -> None:
        self._settings = settings
        self._buffer = buffer
        self._clock = clock
        self._thresholds = thresholds
        self.arrived = asyncio.Event()
        """Set from the first buffered record until a micro-batch leaves the buffer empty."""
        self._due = asyncio.Event()
        self._oldest_s = 0.0
        self._last_micro_batch_s = float("-inf")
        self._is_stopping = False

    def on_first_record(self) -> None:
        self.restart_interval()
        self.arrived.set()

    def restart_interval(self) -> None:
        self._oldest_s = self._clock.monotonic_s()

    def make_due(self) -> None:
        """Make a micro-batch due now, even without records."""
        self.arrived.set()
        self._due.set()

    def stop(self) -> None:
        """End the wait for an interval, now and later."""
        self._is_stopping = True
        self.make_due()

    def on_micro_batch_done(self) -> None:
        """Schedule the records that arrived during a micro-batch: as usual, or immediately if they fill another."""
        self._due.clear()
        if self._buffer.pending_bytes >= self._settings.transaction_bytes_max:
            self._due.set()
        if not self._buffer.pending_bytes:
            self.arrived.clear()

    async def wait(self) -> None:
        """Return when the next micro-batch is to start."""
        await self.arrived.wait()
        await self._wait_until_due()
        self._last_micro_batch_s = self._clock.monotonic_s()

    async def _wait_until_due(self) -> None:
        watch = None
        check_interval_s = self._settings.micro_batch_intervals_s[0]
        if self._thresholds is not None and self._thresholds.reload():
            watch = self._thresholds
            check_interval_s /= 2

        while not self._is_stopping:
            wait_s = self._get_next_due_s() - self._clock.monotonic_s()
            if wait_s <= _TIMER_TOLERANCE_S:
                return
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._due.wait(), min(wait_s, check_interval_s))
                return

            # With more traffic the next micro-batch is near anyway, and decoding records twice would be expensive.
            is_low_traffic = self._buffer.pending_bytes < LOW_TRAFFIC_BYTES
            if watch is not None and is_low_traffic and watch.is_urgent(self._buffer.peek_new_records()):
                return

    def _get_next_due_s(self) -> float:
        """Return the time at which the next micro-batch is due.

        With low traffic, a transaction costs more than its rows, so micro-batches are spaced further apart. A record
        that arrives after an idle period is not delayed by that spacing.
        """
        interval_s, low_traffic_s = self._settings.micro_batch_intervals_s
        is_low_traffic = self._buffer.pending_bytes < LOW_TRAFFIC_BYTES
        spacing_s = low_traffic_s if is_low_traffic else 0.0
        return max(self._oldest_s + interval_s, self._last_micro_batch_s + spacing_s)
