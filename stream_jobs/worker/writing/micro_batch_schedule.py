"""Decide when the worker processes its next micro-batch.

One is due every `commit_interval_s`, or as soon as `transaction_bytes_max` is buffered. While less than
LOW_TRAFFIC_BYTES is buffered, micro-batches are further apart (see `WorkerSettings.micro_batch_intervals_s`). A reading
that may start or end an alarm then waits at most half an interval (see `stream_jobs/threshold_watch.py`).

The time for which a mapping has held a record's rows counts as part of the wait, so the two waits do not add up. A
quiet site's micro-batches thus follow its mapping's flushes. So do those of a Kafka mapping whose rows are on their way
to an export (see `stream_jobs/hurried_paths.py`).
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Collection

from edgewater.system.clock import Clock
from stream_jobs.hurried_paths import find_mapping
from stream_jobs.threshold_watch import ThresholdWatch
from stream_jobs.worker.consuming.record_buffer import RecordBuffer
from stream_jobs.worker.settings import WorkerSettings

from .open_transaction import LOW_TRAFFIC_BYTES

_TIMER_TOLERANCE_S = 0.001
"""A deadline this close counts as reached. The event loop does not sleep for tiny durations and would spin forever."""
_GATHER_FRACTION = 0.4
"""Held rows still wait this part of an interval, so that one micro-batch has their flush from all partitions."""
_FLUSH_GAP_S = 0.05
"""A Kafka mapping appends the rows of each partition in turn. After this long without more, its flush is complete."""
_HURRIED_FRACTION = 0.8
"""Hurried micro-batches are this part of an interval apart. So a slow flush is seldom split, and none piles up."""


class MicroBatchSchedule:
    """The timing of the micro-batches of one buffer. Call its methods in the event loop's thread."""

    def __init__(
        self,
        settings: WorkerSettings,
        buffer: RecordBuffer,
        clock: Clock,
        thresholds: ThresholdWatch | None,
        list_hurried: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._list_hurried = list_hurried
        self.hurried_mappings: Collection[str] = ()
        """While there are any, pass each buffered record to `on_record()`."""
        self._hurried_s: float | None = None
        """When the last of their buffered records has arrived."""
        self._settings = settings
        self._buffer = buffer
        self._clock = clock
        self._thresholds = thresholds
        self.arrived = asyncio.Event()
        """Set from the first buffered record until a micro-batch leaves the buffer empty."""
        self._is_due = False
        self._rescheduled = asyncio.Event()
        self._oldest_s = 0.0
        self._held_since_s = math.inf
        self._last_micro_batch_s = float("-inf")
        self._is_stopping = False

    def on_first_record(self) -> None:
        self.restart_interval()
        self.arrived.set()

    def restart_interval(self) -> None:
        self._oldest_s = self._clock.monotonic_s()
        self._held_since_s = math.inf
        self._hurried_s = None
        self.hurried_mappings = self._list_hurried()

    def on_record(self, message: bytes) -> None:
        if find_mapping(message) in self.hurried_mappings:
            self._hurried_s = self._clock.monotonic_s()
            self._rescheduled.set()

    def on_held_record(self, held_s: float) -> None:
        """Note that a mapping has held the rows of a buffered record for this long."""
        self._held_since_s = min(self._held_since_s, self._clock.monotonic_s() - held_s)

    def make_due(self) -> None:
        """Make a micro-batch due now, even without records."""
        self.arrived.set()
        self._is_due = True
        self._rescheduled.set()

    def stop(self) -> None:
        """End the wait for an interval, now and later."""
        self._is_stopping = True
        self.make_due()

    def on_micro_batch_done(self) -> None:
        """Schedule the records that arrived during a micro-batch: as usual, or immediately if they fill another."""
        self._is_due = self._buffer.pending_bytes >= self._settings.transaction_bytes_max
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

        # A mapping flushes an urgent value at once, so it is often in the first record.
        if self._clock.monotonic_s() - self._last_micro_batch_s >= check_interval_s and self._has_urgent_value(watch):
            return

        while not (self._is_stopping or self._is_due):
            wait_s = self._get_next_due_s() - self._clock.monotonic_s()
            if wait_s <= _TIMER_TOLERANCE_S:
                return
            self._rescheduled.clear()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._rescheduled.wait(), min(wait_s, check_interval_s))
            if self._has_urgent_value(watch):
                return

    def _has_urgent_value(self, watch: ThresholdWatch | None) -> bool:
        # With more traffic the next micro-batch is near anyway, and decoding records twice would be expensive.
        if watch is None or self._buffer.pending_bytes >= LOW_TRAFFIC_BYTES:
            return False
        return watch.is_urgent(record.value for record in self._buffer.peek_new_records())

    def _get_next_due_s(self) -> float:
        """Return the time at which the next micro-batch is due.

        With low traffic, a transaction costs more than its rows, so micro-batches are spaced further apart. A record
        that arrives after an idle period is not delayed by that spacing.
        """
        interval_s, low_traffic_s = self._settings.micro_batch_intervals_s
        is_low_traffic = self._buffer.pending_bytes < LOW_TRAFFIC_BYTES
        if self._hurried_s is not None:
            # Large micro-batches are committed, and there must be no more commits than otherwise.
            spacing_s = _HURRIED_FRACTION * interval_s if is_low_traffic else interval_s
            flushed_s = max(self._hurried_s + _FLUSH_GAP_S, self._last_micro_batch_s + spacing_s)
            return min(flushed_s, self._oldest_s + interval_s)
        if not is_low_traffic:
            return self._oldest_s + interval_s

        return max(
            self._oldest_s + _GATHER_FRACTION * interval_s,
            min(self._oldest_s, self._held_since_s) + interval_s,
            min(self._last_micro_batch_s, self._held_since_s) + low_traffic_s,
        )
