"""The worker's event loop: buffers records, writes them to the lake in steps, follows the group's assignments.

    assigned -> take up (position in the lake, state of the log) -> offsets to read from
    offer    -> buffer -> every commit_interval_s, or step_bytes_max earlier, one step in its thread;
                          where less than LITTLE_BYTES wait, TRICKLE_INTERVALS of them (at most TRICKLE_S_MAX) apart

While a step runs, records of the next one are taken until the buffer is full. Then `offer` does not return, Faust's
queue fills and fetching stops, while heartbeats go on: backpressure costs the worker no membership.

**Delivery**: only what the lake has committed is consumed. A new assignment drops everything in memory and takes it up
from the lake again, so nothing depends on how a rebalance went. **Bounds**: `buffer_bytes_max`; ALARMS_MAX alarms are
kept (all are logged); a seek that does not help is repeated once a second, and after SEEKS_MAX tries another reader is
asked whether the log has the offsets at all.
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
"""What is due within that is due: a loop does not wait for the last digits of a clock, and would turn forever."""
_SEEK_INTERVAL_S = 1.0
_TICK_S = 0.5
_LOOK_INTERVAL_S = 5.0
"""How often log and lake are asked whether they went on without us, while no records come."""

T = TypeVar("T")


class Source(Protocol):
    """Who brings the records: Faust, or a test."""

    async def seek(self, positions: Mapping[int, int]) -> None:
        """Go on at these offsets."""
        ...

    def end_offset(self, partition: int) -> int | None:
        """The offset after the partition's last record, as far as known."""
        ...


class WorkerService:
    """One worker. All methods are for the event loop's thread."""

    def __init__(
        self,
        settings: WorkerSettings,
        make_writer: Callable[[Clock, Callable[[str], None]], LakeWriter],
        source: Source,
        report: Callable[[Mapping[str, Any]], None],
        clock: Clock | None = None,
    ) -> None:
        """`make_writer` gets the clock and what to call with an alarm; `report` gets the status' fields."""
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
        """Something a person should know; kept for the status and logged. From any thread."""
        _log.error("ALARM %s", text)
        self._alarm_count += 1
        self._alarms.append({"at": self._clock.time_us() / 1e6, "text": text})

    # Assignments

    @property
    def owns_any(self) -> bool:
        """Whether the group gave this worker any partition."""
        return bool(self._partitions)

    def revoked(self) -> None:
        """The partitions may be others' from now on: drop what is buffered, give up what waits for the lake."""
        self._generation += 1
        self._buffer.expect({})
        self._seeks.clear()
        self._waiting.clear()
        self._room.set()
        self.writer.wake()

    async def assigned(self, numbers: Sequence[int]) -> dict[int, int]:
        """Take up exactly these partitions; the offsets to read from.

        Raises StopError when the lake or the log does not answer within `lake_timeout_s`.
        """
        self.revoked()
        generation = self._generation
        async with self._lock:
            deadline_s = self._clock.monotonic_s() + self._settings.lake_timeout_s

            def given_up() -> bool:
                return generation != self._generation or self._clock.monotonic_s() > deadline_s

            try:
                found = await self._in_thread(lambda: self.writer.take_up(numbers, given_up))
            except GivenUpError as error:
                if generation != self._generation:
                    return {}
                raise StopError(
                    f"partitions {sorted(numbers)} could not be taken up within {self._settings.lake_timeout_s:g} s "
                    f"({error}); see that lake and log are there, then start again"
                ) from None
            if generation != self._generation:
                return {}
            positions = self._adopt(found)
        _log.info("partitions %s", ", ".join(f"{number} from {at}" for number, at in sorted(positions.items())))
        self._assigned_once = True
        self.write_status()
        return positions

    def _adopt(self, found: dict[int, Partition]) -> dict[int, int]:
        self._partitions = found
        positions = {number: partition.offset for number, partition in found.items()}
        self._buffer.expect(positions)
        self._waiting.clear()
        self._written = dict(positions)
        self._seeks.clear()
        return positions

    def positions(self, numbers: Sequence[int]) -> dict[int, int]:
        """What the lake has consumed of those of `numbers` that are ours: for lag displays."""
        return {number: self._written[number] for number in numbers if number in self._written}

    async def _reload(self, why: str) -> None:
        """Discard the state and take the same partitions up again. The caller holds the lock."""
        self._generation += 1
        generation = self._generation
        numbers = list(self._partitions)
        self._buffer.expect({})
        self._room.set()
        _log.warning("taking up partitions %s again: %s", sorted(numbers), why)
        try:
            found = await self._in_thread(
                lambda: self.writer.take_up(numbers, lambda: self._stopping or generation != self._generation)
            )
        except GivenUpError as error:
            _log.info("not taken up again: %s", error)  # what came between takes up what is ours then
            return
        if generation == self._generation:
            await self._source.seek(self._adopt(found))

    # Records

    async def offer(self, record: Record) -> None:
        """Take a record; returns when there is room for another."""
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
        sought_s, tries = self._seeks.get(record.partition, (-_SEEK_INTERVAL_S, 0))
        if now_s < sought_s + _SEEK_INTERVAL_S:
            return  # read before the seek took effect
        if tries >= SEEKS_MAX and await self._is_hole(record, expected):
            await self._pass_hole(record, expected)
            return
        self._seeks[record.partition] = (now_s, tries + 1)
        await self._source.seek({record.partition: expected})

    async def _pass_hole(self, record: Record, expected: int) -> None:
        """Where the log begins behind the hole, taking up again says how its epochs go on; another one is gone over."""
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
            f"the log has no records {expected} to {record.offset - 1} of partition {record.partition}; going on "
            f"at {record.offset}"
        )
        self._buffer.skip_to(record.partition, record.offset)
        await self.offer(record)

    async def _is_hole(self, record: Record, expected: int) -> bool:
        """Whether the log has nothing between the offset expected and the record, and the question still stands."""
        async with self._lock:
            try:
                first = await self._in_thread(
                    lambda: self.writer.first_offset(record.partition, expected, record.offset + 1)
                )
            except (RetryError, FencedError):
                return False
        return first == record.offset and self._buffer.expected(record.partition) == expected

    # Steps

    async def run(self) -> None:
        """Step until `stop`. Raises StopError where a person has to act."""
        ticker = asyncio.create_task(self._tick_forever())
        pump = asyncio.create_task(self._pump())
        try:
            done, _ = await asyncio.wait({ticker, pump}, return_when=asyncio.FIRST_COMPLETED)
            with contextlib.suppress(GivenUpError):  # it waited for its turn while `stop` ended the worker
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
        """When the next step is due. Where little comes each transaction costs more than its rows, so they are further
        apart; what comes after a pause does not wait longer for that."""
        interval_s = self._settings.commit_interval_s
        little = self._buffer.waiting_bytes < LITTLE_BYTES
        trickle_s = min(TRICKLE_S_MAX, TRICKLE_INTERVALS * interval_s) if little else 0.0
        return max(self._oldest_s + interval_s, self._stepped_s + trickle_s)

    def _rearm(self) -> None:
        """What came while the step ran is due when it would have been, and at once when it is much."""
        self._due.clear()
        if self._buffer.waiting_bytes >= self._settings.step_bytes_max:
            self._due.set()
        if not self._buffer.waiting_bytes:
            self._arrived.clear()

    async def _step(self) -> None:
        async with self._lock:
            taken = self._buffer.take(self._settings.step_bytes_max)
            is_due = self.writer.holds_any if self._stopping else self.writer.is_due()
            if not taken and not is_due:
                self._rearm()
                return
            self._oldest_s = self._clock.monotonic_s()
            generation = self._generation

            def given_up() -> bool:
                return generation != self._generation

            records: Mapping[int, Sequence[Record]] = {}
            try:
                records, waits = await self._in_thread(lambda: self.writer.split(self._partitions, taken, given_up))
                if generation == self._generation:
                    self._hold(waits)
                if records or is_due:
                    await self._in_thread(
                        lambda: self.writer.step(self._partitions, records, given_up, hold=not self._stopping)
                    )
            except FencedError as error:
                self._fenced += 1
                if generation == self._generation:
                    await self._reload(str(error))
            except GivenUpError as error:
                _log.warning("a transaction was given up: %s", error)
            else:
                for number in records:
                    self._written[number] = self._partitions[number].offset
            finally:
                self._buffer.done()
                self._room.set()
                self._rearm()

    def _hold(self, waits: Sequence[Waiting]) -> None:
        for waiting in waits:
            _log.info("%s", waiting)
            self._waiting[waiting.partition] = waiting
            self._buffer.hold(waiting.partition, waiting.offset)

    async def _go_on(self) -> None:
        """Read partitions on whose wait is over."""
        if not self._waiting or self._lock.locked():
            return
        async with self._lock:
            generation, waits = self._generation, list(self._waiting.values())

            def over() -> list[int]:
                return [w.partition for w in waits if self.writer.passed(self._partitions[w.partition], w)]

            try:
                numbers = await self._in_thread(over)
            except RetryError as error:
                _log.info("whether a shard has come over is not known now: %s", error)
                return
            if numbers and generation == self._generation:
                for number in numbers:
                    del self._waiting[number]
                await self._source.seek({number: self._buffer.release(number) for number in numbers})

    async def stop(self) -> None:
        """Write what is buffered if that goes within `stop_timeout_s`, then end `run`."""
        self._stopping = True
        self._arrived.set()
        self._due.set()
        self._room.set()
        try:
            await asyncio.wait_for(self._step(), self._settings.stop_timeout_s)
        except (TimeoutError, GivenUpError):
            _log.warning("what was buffered is left to the next start")
        self._generation += 1
        self.writer.wake()
        self._ended = True
        self._stepper.shutdown(wait=False)
        closing = asyncio.get_running_loop().run_in_executor(None, self.writer.close)
        try:
            await asyncio.wait_for(asyncio.shield(closing), max(1.0, self._settings.stop_timeout_s))
        except TimeoutError:
            _log.warning("the lake did not let go in time; the next start applies what is decided")
        self.write_status("stopped")

    async def _in_thread(self, action: Callable[[], T]) -> T:
        if self._ended:
            raise GivenUpError("the worker has ended")
        # Shielded: whoever waits may be cancelled, the thread goes on; there is one, so what comes next waits for it.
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
            # Also when nothing came here: another worker's transactions may wait for the one that may apply.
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
            generation, partitions = self._generation, dict(self._partitions)
            if not partitions:
                return
            try:
                await self._in_thread(lambda: self.writer.check_idle(partitions))
            except RetryError as error:
                _log.info("whether log or lake went on without us is not known now: %s", error)
            except FencedError as error:
                if generation == self._generation:
                    await self._reload(str(error))
            else:
                await self._seek_unread(partitions)

    async def _seek_unread(self, partitions: Iterable[int]) -> None:
        """What was fetched when Faust stopped its flow for a moment is gone, and nothing may come behind it that would
        show that."""
        unread = {}
        for number in partitions:
            expected, end = self._buffer.expected(number), self._source.end_offset(number)
            if expected is not None and end is not None and end > expected and number not in self._waiting:
                unread[number] = expected
        if unread and not self._buffer.waiting_bytes:
            await self._source.seek(unread)

    def write_status(self, state: str = "") -> None:
        """Hand the status to whoever writes it; nothing before the first assignment, which is when we are ready."""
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
            "moving": [str(waiting) for _, waiting in sorted(self._waiting.items())],
            "buffer_bytes": self._buffer.bytes,
        }
