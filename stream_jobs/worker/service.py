"""The worker's event loop: buffer records, write them to the lake in micro-batches, and handle rebalances.

On an assignment, the service restores the partitions from the lake, checks them against the log, and returns the
offsets to read from. It processes a micro-batch in a separate thread every `commit_interval_s`, or as soon as
`step_bytes_max` is buffered. While less than LOW_TRAFFIC_BYTES is buffered, micro-batches are LOW_TRAFFIC_INTERVALS
intervals apart, but at most LOW_TRAFFIC_S_MAX.

During a micro-batch, records are accepted until the buffer is full. Then `offer` blocks, Faust's queue fills and
fetching stops. Heartbeats continue, so backpressure does not cost the worker its group membership.

Guarantees: a record counts as consumed only once the lake has committed it. A new assignment discards all in-memory
state and restores it from the lake, so nothing depends on how the rebalance went.

Limits: the buffer holds `buffer_bytes_max`. All service alerts are logged, and the last ALERTS_MAX are kept for the
status file. A seek that has no effect is repeated once a second. After SEEKS_MAX attempts, a separate client checks
whether the log has those offsets at all.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Protocol, TypeVar

from edgewater.errors import FencedError, RetryError, StopError
from edgewater.system.clock import Clock, SystemClock

from .lake_writer import LakeWriter
from .open_transaction import LITTLE_BYTES
from .record_buffer import Buffer, Offer, Record
from .resume_position import Partition
from .settings import WorkerSettings
from .shard_handover import Waiting
from .status import status_fields
from .step_commit import GivenUpError

__all__ = ["Source", "WorkerService"]

_log = logging.getLogger("edgewater.worker")

ALARMS_MAX = 20
SEEKS_MAX = 3
TRICKLE_INTERVALS = 4
TRICKLE_S_MAX = 2.0
_AT_ONCE_S = 0.001
"""A deadline this close counts as reached. The event loop does not sleep for tiny durations and would spin forever."""
_SEEK_INTERVAL_S = 1.0
_TICK_S = 0.5
_LOOK_INTERVAL_S = 5.0
"""How often an idle worker checks whether the log has restarted or another worker has written its partitions."""

T = TypeVar("T")


class Source(Protocol):
    """The consumer that delivers records: Faust, or a fake in tests."""

    async def seek(self, positions: Mapping[int, int]) -> None:
        """Continue reading at these offsets."""
        ...

    def end_offset(self, partition: int) -> int | None:
        """Return the partition's last known end offset, or None if it is unknown."""
        ...


class WorkerService:
    """Coordinates one worker. Except for `raise_alert()`, methods must be called in the event loop's thread."""

    def __init__(
        self,
        settings: WorkerSettings,
        make_writer: Callable[[Clock, Callable[[str], None]], LakeWriter],
        source: Source,
        report: Callable[[Mapping[str, Any]], None],
        clock: Clock | None = None,
    ) -> None:
        """`make_writer` is called with the clock and an alert callback. `report` is called with the status fields."""
        self._settings = settings
        self._clock = clock or SystemClock()
        self._alarms: deque[dict[str, Any]] = deque(maxlen=ALARMS_MAX)
        self._alarm_count = 0
        self.writer = make_writer(self._clock, self.alarm)
        self._source = source
        self._report = report
        self._buffer = Buffer(settings.buffer_bytes_max)
        self._partitions: dict[int, Partition] = {}
        self._generation = 0
        self._stepper = ThreadPoolExecutor(1, "step")
        self._lock = asyncio.Lock()
        self._room = asyncio.Event()
        self._arrived = asyncio.Event()
        self._due = asyncio.Event()
        self._oldest_s = 0.0
        self._stepped_s = float("-inf")
        self._look_at_s = 0.0
        self._seeks: dict[int, tuple[float, int]] = {}
        self._written: dict[int, int] = {}
        self._waiting: dict[int, Waiting] = {}
        self._fenced = 0
        self._assigned_once = False
        self._stopping = False
        self._ended = False

    def alarm(self, text: str) -> None:
        """Log a service alert and keep it for the status file. Any thread may call this."""
        _log.error("ALARM %s", text)
        self._alarm_count += 1
        self._alarms.append({"at": self._clock.time_us() / 1e6, "text": text})

    # Assignments

    @property
    def owns_any(self) -> bool:
        """Whether the group has assigned any partition to this worker."""
        return bool(self._partitions)

    def revoked(self) -> None:
        """Drop buffered records and abort pending lake operations, since other workers may now own the partitions."""
        self._generation += 1
        self._buffer.expect({})
        self._seeks.clear()
        self._waiting.clear()
        self._room.set()
        self.writer.wake()

    async def assigned(self, numbers: Sequence[int]) -> dict[int, int]:
        """Restore the assigned partitions, and return the offsets to read from.

        Raise StopError if the lake or the log does not respond within `lake_timeout_s`.
        """
        self.revoked()
        generation = self._generation
        async with self._lock:
            deadline_s = self._clock.monotonic_s() + self._settings.lake_timeout_s

            def should_abort() -> bool:
                return generation != self._generation or self._clock.monotonic_s() > deadline_s

            try:
                partitions = await self._in_thread(lambda: self.writer.take_up(numbers, should_abort))
            except GivenUpError as error:
                if generation != self._generation:
                    return {}
                raise StopError(
                    f"partitions {sorted(numbers)} could not be restored within {self._settings.lake_timeout_s:g} s "
                    f"({error}); check that the lake and the log are available, then restart the worker"
                ) from None
            if generation != self._generation:
                return {}
            positions = self._adopt(partitions)
        _log.info("partitions %s", ", ".join(f"{number} from {offset}" for number, offset in sorted(positions.items())))
        self._assigned_once = True
        self.write_status()
        return positions

    def _adopt(self, partitions: dict[int, Partition]) -> dict[int, int]:
        self._partitions = partitions
        positions = {number: partition.offset for number, partition in partitions.items()}
        self._buffer.expect(positions)
        self._waiting.clear()
        self._written = dict(positions)
        self._seeks.clear()
        return positions

    def positions(self, numbers: Sequence[int]) -> dict[int, int]:
        """Return the lake's offsets for those of the partitions that this worker owns. They are used to display lag."""
        return {number: self._written[number] for number in numbers if number in self._written}

    async def _reload(self, reason: str) -> None:
        """Discard the in-memory state and restore the same partitions again. The caller must hold the lock."""
        self._generation += 1
        generation = self._generation
        numbers = list(self._partitions)
        self._buffer.expect({})
        self._room.set()
        _log.warning("restoring partitions %s again: %s", sorted(numbers), reason)
        try:
            partitions = await self._in_thread(
                lambda: self.writer.take_up(numbers, lambda: self._stopping or generation != self._generation)
            )
        except GivenUpError as error:
            _log.info("restore aborted: %s", error)  # If a rebalance interrupted this, it restores the new assignment.
            return
        if generation == self._generation:
            await self._source.seek(self._adopt(partitions))

    # Records

    async def offer(self, record: Record) -> None:
        """Buffer a record, and return once the buffer has capacity for another."""
        verdict = self._buffer.offer(record)
        if verdict is Offer.TAKEN:
            if not self._arrived.is_set():
                self._oldest_s = self._clock.monotonic_s()
                self._arrived.set()
            if self._buffer.waiting_bytes >= self._settings.step_bytes_max:
                self._due.set()
            if self._seeks:
                self._seeks.pop(record.partition, None)
        elif verdict is Offer.AHEAD:
            await self._seek_back(record)
        while self._buffer.full and not self._stopping:
            self._room.clear()
            await self._room.wait()

    async def _seek_back(self, record: Record) -> None:
        now_s = self._clock.monotonic_s()
        expected = self._buffer.expected(record.partition)
        assert expected is not None
        sought_s, attempts = self._seeks.get(record.partition, (-_SEEK_INTERVAL_S, 0))
        if now_s < sought_s + _SEEK_INTERVAL_S:
            return  # The record was fetched before the seek took effect.
        if attempts >= SEEKS_MAX and await self._is_hole(record, expected):
            await self._pass_hole(record, expected)
            return
        self._seeks[record.partition] = (now_s, attempts + 1)
        await self._source.seek({record.partition: expected})

    async def _pass_hole(self, record: Record, expected: int) -> None:
        """Continue after offsets that the log does not have.

        If they were deleted from the start of the log, restore the partitions, which determines where each producer
        session continues. Otherwise raise an alert and skip them.
        """
        self._seeks.pop(record.partition, None)
        async with self._lock:
            try:
                deleted = await self._in_thread(lambda: self.writer.log_start(record.partition)) > expected
            except (RetryError, FencedError):
                return
            if self._buffer.expected(record.partition) != expected:
                return
            if deleted:
                await self._reload(f"the log has deleted {expected} to {record.offset - 1} of {record.partition}")
                return
        self.alarm(
            f"the log has no records {expected} to {record.offset - 1} of partition {record.partition}; "
            f"continuing at {record.offset}"
        )
        self._buffer.skip_to(record.partition, record.offset)
        await self.offer(record)

    async def _is_hole(self, record: Record, expected: int) -> bool:
        """Return True if the log has nothing between `expected` and `record`, and `expected` is still current."""
        async with self._lock:
            try:
                first = await self._in_thread(
                    lambda: self.writer.first_offset(record.partition, expected, record.offset + 1)
                )
            except (RetryError, FencedError):
                return False
        return first == record.offset and self._buffer.expected(record.partition) == expected

    # Micro-batches

    async def run(self) -> None:
        """Process micro-batches until `stop()` is called. Raise StopError if an operator must intervene."""
        ticker = asyncio.create_task(self._tick_forever())
        pump = asyncio.create_task(self._pump())
        try:
            done, _ = await asyncio.wait({ticker, pump}, return_when=asyncio.FIRST_COMPLETED)
            with contextlib.suppress(GivenUpError):  # A task was still queued when `stop` shut the worker down.
                for task in done:
                    task.result()
        finally:
            for task in (ticker, pump):
                task.cancel()
            await asyncio.gather(ticker, pump, return_exceptions=True)

    async def _pump(self) -> None:
        await self._in_thread(self.writer.apply_rest)
        while not self._stopping:
            await self._arrived.wait()
            while (wait_s := self._due_at_s() - self._clock.monotonic_s()) > _AT_ONCE_S and not self._stopping:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._due.wait(), min(wait_s, self._settings.commit_interval_s))
                    break
            self._stepped_s = self._clock.monotonic_s()
            await self._step()
            await self._go_on()

    def _due_at_s(self) -> float:
        """Return the time at which the next micro-batch is due.

        With low traffic, a transaction costs more than its rows, so micro-batches are spaced further apart. A record
        that arrives after an idle period is not delayed by that spacing.
        """
        interval_s = self._settings.commit_interval_s
        is_low_traffic = self._buffer.waiting_bytes < LITTLE_BYTES
        spacing_s = min(TRICKLE_S_MAX, TRICKLE_INTERVALS * interval_s) if is_low_traffic else 0.0
        return max(self._oldest_s + interval_s, self._stepped_s + spacing_s)

    def _rearm(self) -> None:
        """Schedule the records that arrived during a micro-batch: as usual, or immediately if they fill another."""
        self._due.clear()
        if self._buffer.waiting_bytes >= self._settings.step_bytes_max:
            self._due.set()
        if not self._buffer.waiting_bytes:
            self._arrived.clear()

    async def _step(self) -> None:
        async with self._lock:
            buffered = self._buffer.take(self._settings.step_bytes_max)
            is_due = self.writer.holds_any if self._stopping else self.writer.is_due()
            if not buffered and not is_due:
                self._rearm()
                return
            self._oldest_s = self._clock.monotonic_s()
            generation = self._generation

            def should_abort() -> bool:
                return generation != self._generation

            records: Mapping[int, Sequence[Record]] = {}
            try:
                records, handovers = await self._in_thread(
                    lambda: self.writer.split(self._partitions, buffered, should_abort)
                )
                if generation == self._generation:
                    self._hold(handovers)
                if records or is_due:
                    await self._in_thread(
                        lambda: self.writer.step(self._partitions, records, should_abort, hold=not self._stopping)
                    )
            except FencedError as error:
                self._fenced += 1
                if generation == self._generation:
                    await self._reload(str(error))
            except GivenUpError as error:
                _log.warning("a transaction was abandoned: %s", error)
            else:
                for number in records:
                    self._written[number] = self._partitions[number].offset
            finally:
                self._buffer.done()
                self._room.set()
                self._rearm()

    def _hold(self, handovers: Sequence[Waiting]) -> None:
        for handover in handovers:
            _log.info("%s", handover)
            self._waiting[handover.partition] = handover
            self._buffer.hold(handover.partition, handover.offset)

    async def _go_on(self) -> None:
        """Resume the partitions whose shard handover is complete."""
        if not self._waiting or self._lock.locked():
            return
        async with self._lock:
            generation = self._generation
            handovers = list(self._waiting.values())

            def find_completed() -> list[int]:
                return [
                    handover.partition
                    for handover in handovers
                    if self.writer.passed(self._partitions[handover.partition], handover)
                ]

            try:
                numbers = await self._in_thread(find_completed)
            except RetryError as error:
                _log.info("cannot check whether a shard handover is complete: %s", error)
                return
            if numbers and generation == self._generation:
                for number in numbers:
                    del self._waiting[number]
                await self._source.seek({number: self._buffer.release(number) for number in numbers})

    async def stop(self) -> None:
        """Write the buffered records if that is possible within `stop_timeout_s`, then make `run()` return."""
        self._stopping = True
        self._arrived.set()
        self._due.set()
        self._room.set()
        try:
            await asyncio.wait_for(self._step(), self._settings.stop_timeout_s)
        except (TimeoutError, GivenUpError):
            _log.warning("the buffered records were not written; they are read again at the next start")
        self._generation += 1
        self.writer.wake()
        self._ended = True
        self._stepper.shutdown(wait=False)
        closing = asyncio.get_running_loop().run_in_executor(None, self.writer.close)
        try:
            await asyncio.wait_for(asyncio.shield(closing), max(1.0, self._settings.stop_timeout_s))
        except TimeoutError:
            _log.warning("the lake did not close in time; committed transactions are published at the next start")
        self.write_status("stopped")

    async def _in_thread(self, action: Callable[[], T]) -> T:
        if self._ended:
            raise GivenUpError("the worker has ended")
        # The caller may be cancelled, but the action continues. There is only one thread, so the next action waits for
        # it.
        future = asyncio.get_running_loop().run_in_executor(self._stepper, action)
        return await asyncio.shield(future)

    # Status

    async def _tick_forever(self) -> None:
        while True:
            await asyncio.sleep(_TICK_S)
            await self._check_rewound()
            await self._go_on()
            if self.writer.is_due():
                self._arrived.set()
                self._due.set()
            # Publish even when idle: this worker may hold the lease while another worker's transactions are pending.
            self.writer.apply_rest()
            self.write_status()

    async def _check_rewound(self) -> None:
        if self._lock.locked():
            return
        for number in list(self._partitions):
            expected, end = self._buffer.expected(number), self._source.end_offset(number)
            if expected is not None and end is not None and end < expected:
                async with self._lock:
                    await self._reload(f"partition {number} ends at {end}, expected was {expected}")
                return
        if not self._buffer.waiting_bytes and self._clock.monotonic_s() >= self._look_at_s:
            self._look_at_s = self._clock.monotonic_s() + _LOOK_INTERVAL_S
            await self._look()

    async def _look(self) -> None:
        async with self._lock:
            generation = self._generation
            partitions = dict(self._partitions)
            if not partitions:
                return
            try:
                await self._in_thread(lambda: self.writer.check_idle(partitions))
            except RetryError as error:
                _log.info("cannot check the log and the lake for changes: %s", error)
            except FencedError as error:
                if generation == self._generation:
                    await self._reload(str(error))
            else:
                await self._seek_unread(partitions)

    async def _seek_unread(self, partitions: Iterable[int]) -> None:
        """Seek to the expected offset of each partition that has unread records.

        Faust drops fetched records when it pauses its flow, and no later record may arrive to reveal the gap.
        """
        unread = {}
        for number in partitions:
            expected, end = self._buffer.expected(number), self._source.end_offset(number)
            if expected is not None and end is not None and end > expected and number not in self._waiting:
                unread[number] = expected
        if unread and not self._buffer.waiting_bytes:
            await self._source.seek(unread)

    def write_status(self, state: str = "") -> None:
        """Report the status. Nothing is reported before the first assignment, because a status signals readiness."""
        if not self._assigned_once:
            return
        self._report(self._fields(state))

    def _fields(self, state: str) -> dict[str, Any]:
        ends = {number: self._source.end_offset(number) for number in self._written}
        return {
            **status_fields(self.writer, self._written, ends, self._clock.monotonic_s()),
            **({"state": state} if state else {}),
            "alarms": list(self._alarms),
            "alarm_count": self._alarm_count,
            "fenced": self._fenced,
            "moving": [str(handover) for _, handover in sorted(self._waiting.items())],
            "buffer_bytes": self._buffer.bytes,
        }
