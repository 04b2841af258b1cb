"""The worker's event loop: buffer records, write them to the lake in micro-batches, and handle rebalances.

On an assignment, the service restores the partitions from the lake, checks them against the log, and returns the
offsets to read from. `micro_batch_schedule.py` decides when a micro-batch is due, `step_thread.py` runs it, and
`read_positions.py` keeps the consumer at the expected offsets.

During a micro-batch, records are accepted until the buffer is full. Then `offer` blocks, Faust's queue fills and
fetching stops. Heartbeats continue, so backpressure does not cost the worker its group membership.

Guarantees: a record counts as consumed only once the lake has committed it. A new assignment discards all in-memory
state and restores it from the lake, so nothing depends on how the rebalance went.

Limits: the buffer holds `buffer_bytes_max`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from edgewater.errors import FencedError, RetryError, StopError
from edgewater.status.status_file import StatusPace
from edgewater.system.clock import Clock, SystemClock
from stream_jobs.jobs.outages import allow_waiting, describe_waiting_steps
from stream_jobs.service_alerts import DataLoss, ServiceAlertLog
from stream_jobs.worker.consuming.assignment_wait import describe_assignment_wait
from stream_jobs.worker.consuming.read_positions import ReadPositions, RecordSource
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, OfferResult, RecordBuffer
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.positions.shard_handover import PendingHandover
from stream_jobs.worker.reporting.status import build_status_fields
from stream_jobs.worker.writing.lake_writer import LakeWriter
from stream_jobs.worker.writing.micro_batch_schedule import MicroBatchSchedule
from stream_jobs.worker.writing.step_commit import AbandonedError
from stream_jobs.worker.writing.step_thread import StepThread
from stream_jobs.worker.writing.threshold_watch import ThresholdWatch

from .settings import WorkerSettings

__all__ = ["WorkerService"]

_log = logging.getLogger("edgewater.worker")

_TICK_S = 0.5
_IDLE_TICK_S = 1.0
_IDLE_CHECK_INTERVAL_S = 5.0
"""How often an idle worker checks whether the log has restarted or another worker has written its partitions."""
_MICRO_BATCH_WAIT_S = 5.0
"""How long an assignment waits for a running micro-batch before it is finished in the background."""
_RESTORE_GRACE_S = 10.0
"""The same for a restore that is blocked beyond `lake_timeout_s`. Faust would cancel it 30 s after that timeout."""


class WorkerService:
    """Coordinates one worker. Except for `raise_alert()`, methods must be called in the event loop's thread."""

    def __init__(
        self,
        settings: WorkerSettings,
        make_writer: Callable[[Clock, Callable[[str], None]], LakeWriter],
        source: RecordSource,
        report: Callable[[Mapping[str, Any]], None],
        clock: Clock | None = None,
        thresholds: ThresholdWatch | None = None,
        *,
        describe_outage: Callable[[], str] = lambda: "",
    ) -> None:
        """`make_writer` is called with the clock and an alert callback. `report` is called with the status fields.

        `describe_outage` is that of the process's `LakeProbe`.
        """
        self._describe_outage = describe_outage
        self._settings = settings
        self._clock = clock or SystemClock()
        self._alerts = ServiceAlertLog()
        self.writer = make_writer(self._clock, self.raise_alert)
        self._source = source
        self._report = report

        self._buffer = RecordBuffer(settings.buffer_bytes_max)
        self._positions = ReadPositions(source, self._buffer, self._clock)
        self._schedule = MicroBatchSchedule(settings, self._buffer, self._clock, thresholds)
        self._thread = StepThread()

        self._partitions: dict[int, AssignedPartition] = {}
        self._generation = 0
        """Grows whenever the partitions are given up or restored. Work that began before that must not be applied."""
        self.idle_problem = ""
        """Why the log or the lake could not be reached while no records arrived."""
        self._lock = asyncio.Lock()
        """Held while the step thread works on the partitions, so that a restore never overlaps a micro-batch."""
        self._has_capacity = asyncio.Event()
        self._next_idle_check_s = 0.0
        self._written_offsets: dict[int, int] = {}
        self._pending_handovers: dict[int, PendingHandover] = {}
        self._is_abandoned = False
        """Whether a micro-batch has advanced the partitions without being written. Only a restore undoes that."""
        self._late_restore: tuple[int, asyncio.Task[dict[int, int]]] | None = None
        """The restore that waits for the end of an outage or of a micro-batch, with its generation."""
        self._revoked_s: float | None = None
        """When the partitions were given up, until the next assignment has been restored."""
        self._fenced_count = 0
        self._assigned_once = False
        self._stopping = False

    def raise_alert(self, text: str) -> None:
        """Log a service alert and keep it for the status file. Any thread may call this."""
        self._alerts.raise_alert(text, self._clock.time_us() / 1e6, _log)

    # Assignments

    @property
    def owns_partitions(self) -> bool:
        """Whether the group has assigned any partition to this worker."""
        return bool(self._partitions)

    def on_revoked(self) -> None:
        """Drop buffered records and abort pending lake operations, since other workers may now own the partitions."""
        if self._revoked_s is None:
            self._revoked_s = self._clock.monotonic_s()
        self._generation += 1
        self._positions.reset({})
        self._pending_handovers.clear()
        self._has_capacity.set()
        self.writer.wake()

    async def on_assigned(self, numbers: Sequence[int]) -> dict[int, int]:
        """Restore the assigned partitions, and return the offsets to read from.

        Raise StopError if the lake or the log does not respond within `lake_timeout_s`. While the lake is known to be
        unreachable, or a slow step is running, return no offsets and restore later, so that the worker stays in its
        group.
        """
        self.on_revoked()
        generation = self._generation
        assigned_s = self._clock.monotonic_s()
        started = asyncio.Event()
        restore = asyncio.create_task(self._restore_assignment(numbers, generation, started))

        def is_late() -> bool:
            limit_s = self._settings.lake_timeout_s + _RESTORE_GRACE_S if started.is_set() else _MICRO_BATCH_WAIT_S
            return self._clock.monotonic_s() > assigned_s + limit_s

        try:
            while not (self._describe_outage() or is_late()):
                done, _ = await asyncio.wait([restore], timeout=_TICK_S)
                if done:
                    positions = restore.result()
                    return positions if generation == self._generation else {}
        except asyncio.CancelledError:
            restore.cancel()
            raise

        if generation == self._generation:
            self._late_restore = generation, restore
            self._written_offsets = self.get_consumed_offsets(numbers)
        return {}

    async def _finish_late_restore(self) -> None:
        if self._late_restore is None:
            return
        generation, restore = self._late_restore
        if restore.done():
            self._late_restore = None
            positions = restore.result()
            if generation == self._generation:
                await self._source.seek(positions)

    async def _restore_assignment(
        self, numbers: Sequence[int], generation: int, started: asyncio.Event
    ) -> dict[int, int]:
        async with self._lock:
            if generation != self._generation:
                return {}
            started.set()
            deadline_s = self._clock.monotonic_s() + self._settings.lake_timeout_s

            def should_abort() -> bool:
                is_overdue = self._late_restore is None and self._clock.monotonic_s() > deadline_s
                return generation != self._generation or is_overdue

            try:
                partitions = await self._thread.run(lambda: self.writer.restore_partitions(numbers, should_abort))
            except AbandonedError as error:
                if generation != self._generation:
                    return {}
                raise StopError(
                    f"partitions {sorted(numbers)} could not be restored within {self._settings.lake_timeout_s:g} s "
                    f"({error}); check that the lake and the log are available, then restart the worker"
                ) from None
            if generation != self._generation:
                return {}
            positions = self._set_partitions(partitions)
            self._revoked_s = None

        _log.info("partitions %s", ", ".join(f"{number} from {offset}" for number, offset in sorted(positions.items())))
        self._assigned_once = True
        self.write_status()
        return positions

    def _set_partitions(self, partitions: dict[int, AssignedPartition]) -> dict[int, int]:
        self._partitions = partitions
        self._is_abandoned = False
        positions = {number: partition.offset for number, partition in partitions.items()}
        self._positions.reset(positions)
        self._pending_handovers.clear()
        self._written_offsets = dict(positions)
        return positions

    def get_consumed_offsets(self, numbers: Sequence[int]) -> dict[int, int]:
        """Return the lake's offsets for those of the partitions that this worker owns. They are used to display lag."""
        return {number: self._written_offsets[number] for number in numbers if number in self._written_offsets}

    async def _reload(self, reason: str) -> None:
        """Discard the in-memory state and restore the same partitions again. The caller must hold the lock."""
        if self._revoked_s is not None:
            # The next assignment restores its own partitions, and a new generation would discard it.
            self._is_abandoned = True
            return

        self._generation += 1
        generation = self._generation
        numbers = list(self._partitions)
        self._buffer.reset({})
        self._has_capacity.set()
        _log.warning("restoring partitions %s again: %s", sorted(numbers), reason)

        def should_abort() -> bool:
            return self._stopping or generation != self._generation

        try:
            partitions = await self._thread.run(lambda: self.writer.restore_partitions(numbers, should_abort))
        except AbandonedError as error:
            _log.info("restore aborted: %s", error)  # If a rebalance interrupted this, it restores the new assignment.
            return
        if generation == self._generation:
            await self._source.seek(self._set_partitions(partitions))

    # Records

    async def offer(self, *records: ConsumedRecord) -> None:
        """Buffer the records. After each, wait until the buffer has capacity for another."""
        # The loop runs for every record, so it uses locals and calls the schedule only when something changes.
        buffer = self._buffer
        arrived = self._schedule.arrived
        pending_seeks = self._positions.pending_seeks
        taken = OfferResult.TAKEN

        for record in records:
            verdict = buffer.offer(record)
            if verdict is taken:
                if not arrived.is_set():
                    self._schedule.on_first_record()
                if buffer.pending_bytes >= self._settings.transaction_bytes_max:
                    self._schedule.make_due()
                if pending_seeks:
                    pending_seeks.pop(record.partition, None)
            elif verdict is OfferResult.AHEAD:
                first_missing = await self._positions.seek_back(record, self._are_offsets_missing)
                if first_missing is not None:
                    await self._skip_missing_offsets(record, first_missing)

            # Waiting here stops Faust from fetching more.
            while buffer.full and not self._stopping:
                self._has_capacity.clear()
                await self._has_capacity.wait()

    async def _skip_missing_offsets(self, record: ConsumedRecord, expected: int) -> None:
        """Continue after offsets that the log does not have.

        If they were deleted from the start of the log, restore the partitions, which determines where each producer
        session continues. Otherwise raise an alert and skip them.
        """
        async with self._lock:
            try:
                log_start = await self._thread.run(lambda: self.writer.fetch_start_offset(record.partition))
            except (RetryError, FencedError):
                return
            if self._buffer.get_expected_offset(record.partition) != expected:
                return
            if log_start > expected:
                await self._reload(f"the log has deleted {expected} to {record.offset - 1} of {record.partition}")
                return

        text = (
            f"the log has no records {expected} to {record.offset - 1} of partition {record.partition}; "
            f"continuing at {record.offset}"
        )
        self.raise_alert(DataLoss(text))
        self._buffer.skip_to(record.partition, record.offset)
        await self.offer(record)

    async def _are_offsets_missing(self, record: ConsumedRecord, expected: int) -> bool:
        """Return True if the log has nothing between `expected` and `record`, and `expected` is still current."""
        async with self._lock:
            try:
                first = await self._thread.run(
                    lambda: self.writer.find_first_offset(record.partition, expected, record.offset + 1)
                )
            except (RetryError, FencedError):
                return False
        return first == record.offset and self._buffer.get_expected_offset(record.partition) == expected

    # Micro-batches

    async def run(self) -> None:
        """Process micro-batches until `stop()` is called. Raise StopError if an operator must intervene."""
        ticker = asyncio.create_task(self._tick_forever())
        pump = asyncio.create_task(self._run_micro_batches())
        try:
            done, _ = await asyncio.wait({ticker, pump}, return_when=asyncio.FIRST_COMPLETED)
            with contextlib.suppress(AbandonedError):  # A task was still queued when `stop` shut the worker down.
                for task in done:
                    task.result()
        finally:
            for task in (ticker, pump):
                task.cancel()
            await asyncio.gather(ticker, pump, return_exceptions=True)

    async def _run_micro_batches(self) -> None:
        await self._thread.run(self.writer.publish_pending)
        while not self._stopping:
            await self._schedule.wait()
            await self._run_micro_batch()
            self.idle_problem = ""
            await self._resume_after_handovers()

    async def _run_micro_batch(self) -> None:
        async with self._lock:
            admit = self.writer.micro_batch_size.start_micro_batch()
            buffered = self._buffer.take_micro_batch(self._settings.transaction_bytes_max, admit)
            has_backlog = admit is not None and self._buffer.pending_bytes > 0
            # At shutdown, uncommitted rows are committed whatever their age.
            is_due = self.writer.has_uncommitted if self._stopping else self.writer.is_commit_due()
            if self._is_abandoned or not (buffered or is_due or self._should_catch_up):
                self._buffer.finish_micro_batch()
                self._schedule.on_micro_batch_done()
                return

            self._schedule.restart_interval()
            generation = self._generation

            def should_abort() -> bool:
                return generation != self._generation

            records: Mapping[int, Sequence[ConsumedRecord]] = {}
            try:
                records, handovers = await self._thread.run(
                    lambda: self.writer.split_at_handovers(self._partitions, buffered, should_abort)
                )
                if generation == self._generation:
                    self._pause_for_handovers(handovers)
                if records or is_due:
                    await self._thread.run(lambda: self._write_records(records, should_abort, has_backlog))
                if self._should_catch_up:
                    await self._thread.run(lambda: self._write_missed_records(should_abort))
            except FencedError as error:
                self._fenced_count += 1
                if generation == self._generation:
                    await self._reload(str(error))
            except AbandonedError as error:
                self._is_abandoned = True
                _log.warning("a transaction was abandoned: %s", error)
            else:
                for number in records:
                    self._written_offsets[number] = self._partitions[number].offset
            finally:
                self._buffer.finish_micro_batch()
                self._has_capacity.set()
                self._schedule.on_micro_batch_done()
                if has_backlog or self._should_catch_up:
                    self._schedule.make_due()

    def _write_records(
        self, records: Mapping[int, Sequence[ConsumedRecord]], should_abort: Callable[[], bool], has_backlog: bool
    ) -> None:
        """Write a micro-batch, in the step thread. A stop does not wait for a step whose service is down."""
        # The micro-batches of a slow step are as small as those of low traffic, but expensive to repeat.
        may_hold = not (self._stopping or has_backlog)
        with allow_waiting(lambda: self._stopping or should_abort(), AbandonedError):
            self.writer.write_micro_batch(self._partitions, records, should_abort, hold=may_hold)

    @property
    def _should_catch_up(self) -> bool:
        return self.writer.catch_up.is_pending and self._revoked_s is None and not self._stopping

    def _write_missed_records(self, should_abort: Callable[[], bool]) -> None:
        with allow_waiting(lambda: self._stopping or should_abort(), AbandonedError):
            self.writer.write_missed_records(self._partitions, should_abort)

    def _pause_for_handovers(self, handovers: Sequence[PendingHandover]) -> None:
        for handover in handovers:
            _log.info("%s", handover)
            self._pending_handovers[handover.partition] = handover
            self._buffer.pause(handover.partition, handover.offset)

    async def _resume_after_handovers(self) -> None:
        """Resume the partitions whose shard handover is complete."""
        if not self._pending_handovers or self._lock.locked():
            return

        async with self._lock:
            generation = self._generation
            handovers = list(self._pending_handovers.values())

            def find_completed() -> list[int]:
                return [
                    handover.partition
                    for handover in handovers
                    if self.writer.is_handover_complete(self._partitions[handover.partition], handover)
                ]

            try:
                numbers = await self._thread.run(find_completed)
            except RetryError as error:
                _log.info("cannot check whether a shard handover is complete: %s", error)
                return
            if numbers and generation == self._generation:
                for number in numbers:
                    del self._pending_handovers[number]
                await self._source.seek({number: self._buffer.resume(number) for number in numbers})

    async def stop(self) -> None:
        """Write the buffered records if that is possible within `stop_timeout_s`, then make `run()` return."""
        self._stopping = True
        self._schedule.stop()
        self._has_capacity.set()
        try:
            await asyncio.wait_for(self._run_micro_batch(), self._settings.stop_timeout_s)
        except (TimeoutError, AbandonedError):
            _log.warning("the buffered records were not written; they are read again at the next start")

        self._generation += 1  # This aborts a write that is still retrying.
        self.writer.wake()
        self._thread.close()

        closing = asyncio.get_running_loop().run_in_executor(None, self.writer.close)
        try:
            await asyncio.wait_for(asyncio.shield(closing), max(1.0, self._settings.stop_timeout_s))
        except TimeoutError:
            _log.warning("the lake did not close in time; committed transactions are published at the next start")
        self.write_status("stopped")

    # Periodic checks and status

    def beat(self, *, runs_user_code: bool) -> None:
        """Record a heartbeat of the step thread, unless it is busy and does not say what it is waiting for.

        The user's steps may take any time, because they have their own watchdog.
        """
        if runs_user_code or self.writer.waiting_for or not self._thread.is_busy:
            self._thread.beat()
        if self._describe_outage():
            self.write_status()  # The periodic checks, which write it otherwise, may be waiting for the lake.

    async def _tick_forever(self) -> None:
        status_pace = StatusPace()
        previous_batches = None
        while True:
            has_work = self._buffer.bytes or self.writer.has_uncommitted or self._pending_handovers
            is_idle = self._assigned_once and not has_work and previous_batches == self.writer.counts.batches
            previous_batches = self.writer.counts.batches
            await asyncio.sleep(_IDLE_TICK_S if is_idle else _TICK_S)

            await self._finish_late_restore()
            await self._check_rewound()
            await self._resume_after_handovers()
            if self.writer.is_commit_due() or self._should_catch_up:
                self._schedule.make_due()
            # Publish even when idle: this worker may hold the lease while another worker's transactions are pending.
            self.writer.publish_pending()
            if status_pace.take_turn(self._summarize_state(), self._clock.monotonic_s()):
                self.write_status()

    def _summarize_state(self) -> tuple[object, ...]:
        """Return the values whose changes must show at once. They cost far less than a whole status."""
        writer = self.writer
        progress = dict(self._written_offsets), writer.last_transaction, writer.applied_transaction
        problems = writer.waiting_for, writer.publish_problem, self.idle_problem, describe_waiting_steps()
        return progress, problems, self._generation, list(self._pending_handovers), self._alerts.get_status_fields()

    async def _check_rewound(self) -> None:
        if self._lock.locked():
            return
        if rewind := self._positions.describe_rewind(self._partitions):
            async with self._lock:
                await self._reload(rewind)
            return
        if not self._buffer.pending_bytes and self._clock.monotonic_s() >= self._next_idle_check_s:
            self._next_idle_check_s = self._clock.monotonic_s() + _IDLE_CHECK_INTERVAL_S
            await self._check_idle()

    async def _check_idle(self) -> None:
        async with self._lock:
            generation = self._generation
            partitions = dict(self._partitions)
            if not partitions:
                self.idle_problem = ""
                return

            try:
                await self._thread.run(lambda: self.writer.check_idle(partitions))
            except RetryError as error:
                _log.info("cannot check the log and the lake for changes: %s", error)
                self.idle_problem = f"cannot reach the log or the lake: {error}"
            except FencedError as error:
                self.idle_problem = ""  # Both have answered.
                if generation == self._generation:
                    await self._reload(str(error))
            else:
                self.idle_problem = ""
                unpaused = [number for number in partitions if number not in self._pending_handovers]
                await self._positions.seek_unread(unpaused)

    def write_status(self, state: str = "") -> None:
        """Report the status. Nothing is reported before the first assignment, because a status signals readiness."""
        if not self._assigned_once:
            return
        self._report(self._build_status(state))

    def _build_status(self, state: str) -> dict[str, Any]:
        now_s = self._clock.monotonic_s()
        ends = {number: self._source.end_offset(number) for number in self._written_offsets}
        return {
            **build_status_fields(self.writer, self._written_offsets, ends, now_s, self._describe_outage()),
            **({"state": state} if state else {}),
            "stalled": self.idle_problem or describe_assignment_wait(self._revoked_s, now_s),
            **self._alerts.get_status_fields(),
            "fenced": self._fenced_count,
            "moving": [str(handover) for _, handover in sorted(self._pending_handovers.items())],
            "buffer_bytes": self._buffer.bytes,
        }
