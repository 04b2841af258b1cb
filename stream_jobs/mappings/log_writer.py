"""Appends batches of third-party devices to the log: in order, and again after a failure.

After a failed append the producer is replaced, and everything not confirmed is appended again in the same order under
the same (device, epoch, seq); deduplication drops what got there twice. When a shard moves, what of its devices is not
confirmed waits until the new partition has taken the shard up, and is appended there.

**Delivery**: an entry is done when the log has it (acks=all), no marker can have come before it that fences it
(`placement.py`) and, for a batch, everything before it of its device is done. Where the log was made anew or truncated,
devices get new epochs. **Bounds**: the caller bounds `bytes`; every call to the log has its timeout; a log that does
not answer is asked again after 0.1 to 5 s. The shard tables are read every LOOK_INTERVAL_S, and as soon as an answer's
offset does not follow the last one; one such look at a time.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, NamedTuple, Protocol

from edgewater.errors import RetryError, StopError
from edgewater.protocol.dead_letter_records import partition_for
from edgewater.protocol.shard_tables import Table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.system.wakeup_fd import Wakeup
from stream_jobs.bridge.log_connections import client_of, producer_of
from stream_jobs.kafka_client import Producer

from .collector import Batch, Numbers
from .pubacks import Taken
from .sessions import Sessions
from .settings import MappingSettings
from .shard_placement import Log, Look, Place, Watch, places

__all__ = ["Client", "Entry", "Letter", "LogWriter"]

_log = logging.getLogger(__name__)

_RETRY_S = (0.1, 5.0)
APPENDS_AT_ONCE_MAX = 500
LOOK_INTERVAL_S = 1.0
LOOK_WAITING_S = 0.1
"""While a shard's new partition is waited for."""
WAITING_ALARM_S = 60.0


class Client(Log, Protocol):
    """What is needed of `kafka_client.LogClient`."""

    def ensure_topics(self, partitions: int) -> None: ...

    def ensure_tables(self, partitions: int, producer: Producer) -> tuple[Table, Table]: ...


class Letter(NamedTuple):
    """A dead letter (`device` is "") or a close record, ready for the log."""

    device: str
    topic: str
    value: bytes
    taken: Taken | None

    @property
    def bytes(self) -> int:
        """Its size."""
        return len(self.value)


Entry = Batch | Letter

Submit = Callable[..., "Future[Any]"]
"""Calls a function with its arguments in another thread, one after the other, as an executor does."""


class _Answer(NamedTuple):
    flight: int
    number: int
    partition: int
    offset: int
    error: Exception | None


class LogWriter(Wakeup):
    """For the mapping's one thread, which answers wake."""

    def __init__(
        self,
        settings: MappingSettings,
        numbers: Numbers,
        clock: Clock,
        on_done: Callable[[Entry], None],
        alarm: Callable[[str], None],
        *,
        connect: Callable[[MappingSettings], Client] = client_of,
        connect_producer: Callable[[MappingSettings], Producer] = producer_of,
        submit: Submit | None = None,
    ) -> None:
        super().__init__()
        self._settings = settings
        self._numbers = numbers
        self._clock = clock
        self._on_done = on_done
        self._alarm = alarm
        self._connect_client = connect
        self._connect_producer = connect_producer
        self._pool = ThreadPoolExecutor(1, "tables") if submit is None else None
        self._submit: Submit = submit or self._pool.submit  # type: ignore[union-attr]
        self._producer: Producer | None = None
        self._watch: Watch | None = None
        self._look: Future[Look] | None = None
        self._looked_at_s = 0.0
        self._covered = 0
        """So many of the answers that wait were there when the look began."""
        self._tables_end = 0
        self._places: list[Place] = []
        self.sessions = Sessions(settings.name)
        self._taken_up: set[tuple[int, Place]] = set()
        self._waiting: dict[int, list[int]] = {}
        """Shard -> entries that wait for its new partition."""
        self._waiting_since_s = 0.0
        self._waiting_told = False
        self._unverified: deque[_Answer] = deque()
        self._verified: dict[int, int] = {}
        """Partition -> offset below which no marker can fence what we appended."""
        self._topic_id = ""
        self._ends: dict[int, int] = {}
        self._entries: dict[int, Entry] = {}
        self._unsent: deque[int] = deque()
        self._last_number = 0
        self._flying: dict[int, int] = {}
        """Entry -> its append under way."""
        self._flights = 0
        self._answers: deque[_Answer] = deque()
        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)
        self.bytes = 0
        self.failed_appends = self.moves = 0
        self.state = "connecting"

    @property
    def entries(self) -> int:
        """How many are not done."""
        return len(self._entries)

    @property
    def ready(self) -> bool:
        """Whether the log is connected."""
        return self.state == "connected"

    @property
    def log_id(self) -> str:
        """What the log's topic of batches was given when it was made: another log has another."""
        return self._topic_id

    def put(self, entry: Entry) -> None:
        """Append it as soon as that is possible, after all that were put before."""
        if isinstance(entry, Batch) and not entry.epoch:
            self._numbers.number(entry, self._clock.time_us())
        self._last_number += 1
        self._entries[self._last_number] = entry
        self._unsent.append(self._last_number)
        self.bytes += entry.bytes

    # Connecting

    def tick(self, now_s: float) -> None:
        """Connect where that is due. StopError where a person has to act."""
        if self.ready:
            self._tell_waiting(now_s)
        elif now_s >= self._retry_at_s:
            try:
                self._connect()
            except RetryError as error:
                self._failed(error)

    def _connect(self) -> None:
        client = self._connect_client(self._settings)
        try:
            client.ensure_topics(self._settings.partitions)
            self._producer = self._connect_producer(self._settings)
            client.ensure_tables(self._settings.partitions, self._producer)
            self._tables_end = client.offsets(LOG_TABLES, 0)[1]
            self._places = places(client.all_tables())
            self.sessions.follow(self._places)
            self._check_log(client)
        except BaseException:
            client.close()
            raise
        self._watch = Watch(client)
        self.state = "connected"
        self._backoff.reset()
        _log.info("connected to the log at %s", self._settings.bootstrap_servers)

    def _check_log(self, client: Client) -> None:
        """Records that the log acknowledged must still be there, or the dedup state knows nothing of our epochs."""
        topic_id = client.topic_id(LOG_BATCHES)
        lost = [p for p, end in self._ends.items() if client.offsets(LOG_BATCHES, p)[1] < end]
        if self._topic_id and (topic_id != self._topic_id or lost):
            self._alarm("the log was made anew or has lost records: devices go on in new epochs")
            self._ends.clear()
            self._taken_up.clear()
            batches = [entry for entry in self._entries.values() if isinstance(entry, Batch)]
            self._numbers.renew(batches, self._clock.time_us())
        self._topic_id = topic_id

    def _failed(self, error: Exception) -> None:
        """Nothing of this producer is trusted any more; everything not done is appended again."""
        if self.state != "disconnected":
            _log.warning("%s", error)
        self.disconnect()
        self._retry_at_s = self._clock.monotonic_s() + self._backoff.next_s()

    def disconnect(self) -> None:
        """Close the producer; what is under way counts as not appended."""
        self.state = "disconnected"
        self._flying.clear()
        self._unverified.clear()
        self._verified.clear()
        self._waiting.clear()
        self._look = None
        watch, self._watch = self._watch, None
        if watch is not None:
            # After the look that may be under way: a client is for one thread.
            self._submit(watch.close)
        producer, self._producer = self._producer, None
        if producer is not None:
            producer.close()
        self._unsent = deque(self._entries)

    # Appending

    def send(self) -> None:
        """Append what was put, as far as so many may be under way; look at the tables where that is due."""
        while self.ready and self._unsent and len(self._flying) < APPENDS_AT_ONCE_MAX:
            number = self._unsent[0]
            shard = self._waits_for(self._entries[number])
            if shard is not None:
                self._waiting.setdefault(shard, []).append(number)
            else:
                self._append(number)
            if self.ready:
                self._unsent.popleft()
        self._begin_look()

    def _waits_for(self, entry: Entry) -> int | None:
        """The shard of the entry, while its partition has not taken it up."""
        if not entry.device:
            return None
        shard = shard_of(entry.device)
        place = self._places[shard]
        return None if place.number == 1 or (shard, place) in self._taken_up else shard

    def _append(self, number: int) -> None:
        entry = self._entries[number]
        partition = self._partition(entry)
        self._flights += 1
        flight = self._flights
        value = entry.message() if isinstance(entry, Batch) else entry.value

        def done(offset: int, _append_time_ms: int, error: Exception | None) -> None:
            self._answers.append(_Answer(flight, number, partition, offset, error))
            self.wake()

        crash_point("mapping.append.before")
        assert self._producer is not None
        self._flying[number] = flight
        try:
            self._producer.append(LOG_BATCHES, partition, entry.device.encode() or None, value, done)
        except RetryError as error:
            self._failed(error)

    def _partition(self, entry: Entry) -> int:
        if not entry.device:
            assert isinstance(entry, Letter), "a batch has a device"
            return partition_for(entry.topic, self._settings.partitions)
        return self._places[shard_of(entry.device)].partition

    def settle(self) -> None:
        """Take the log's answers: what is done, and what has to be appended again."""
        self.clear()
        while self._answers:
            answer = self._answers.popleft()
            if self._flying.get(answer.number) != answer.flight:
                continue
            if answer.error is not None:
                self.failed_appends += 1
                if isinstance(answer.error, StopError):
                    raise answer.error
                self._failed(answer.error)
                continue
            self._answered(answer)
        self._end_look()

    def _answered(self, answer: _Answer) -> None:
        if not self._unverified and answer.offset == self._verified.get(answer.partition):
            # Next to what is known: nothing can have come between.
            self._done(answer)
        else:
            self._unverified.append(answer)

    def _done(self, answer: _Answer) -> None:
        entry = self._entries[answer.number]
        if isinstance(entry, Batch) and not self._numbers.durable(entry):
            self._failed(RetryError(f"{LOG_BATCHES}/{answer.partition}: answers out of order; appending again"))
            return
        crash_point("mapping.append.after")
        del self._entries[answer.number], self._flying[answer.number]
        self.bytes -= entry.bytes
        if answer.offset >= 0:
            end = answer.offset + 1
            self._ends[answer.partition] = max(self._ends.get(answer.partition, 0), end)
            self._verified[answer.partition] = max(self._verified.get(answer.partition, 0), end)
        self._on_done(entry)

    # Tables, and shards that move

    def _begin_look(self) -> None:
        now_s = self._clock.monotonic_s()
        pause_s = 0.0 if self._unverified else LOOK_WAITING_S if self._waiting else LOOK_INTERVAL_S
        if self._watch is None or self._look is not None or now_s - self._looked_at_s < pause_s:
            return
        self._looked_at_s = now_s
        self._covered = len(self._unverified)
        self._look = self._submit(
            self._watch.look, self._tables_end, {shard: self._places[shard] for shard in self._waiting}
        )
        self._look.add_done_callback(lambda _: self.wake())

    def _end_look(self) -> None:
        if self._look is None or not self._look.done():
            return
        look, self._look = self._look, None
        try:
            found = look.result()
        except RetryError as error:
            self._failed(error)
            return
        self._tables_end = found.tables_end
        if found.tables:
            self._follow(places(found.tables))
        for shard, place in found.taken_up:
            if self._places[shard] == place:
                self._taken_up.add((shard, place))
                self._again(self._waiting.pop(shard, []))
        for _ in range(min(self._covered, len(self._unverified))):
            if not self.ready:  # an answer out of order begins everything anew
                break
            self._done(self._unverified.popleft())

    def _follow(self, now: list[Place]) -> None:
        """Go by the new tables; what of a shard that moves is not done goes to its new partition."""
        before, self._places = self._places, now
        moved = {shard for shard, place in enumerate(now) if place != before[shard]}
        if not moved:
            return
        self.moves += len(moved)
        self.sessions.follow(now)
        self._taken_up = {(shard, place) for shard, place in self._taken_up if shard not in moved}
        if max(place.partition for place in now) > max(place.partition for place in before):
            # The producer does not know the new partitions.
            self._failed(RetryError("the log has more partitions now; connecting again"))
            return
        theirs = [n for n, entry in self._entries.items() if entry.device and shard_of(entry.device) in moved]
        for number in theirs:
            self._flying.pop(number, None)
        for shard in moved:
            self._waiting.pop(shard, None)
        left = set(theirs)
        self._covered -= sum(1 for at, one in enumerate(self._unverified) if at < self._covered and one.number in left)
        self._unverified = deque(one for one in self._unverified if one.number not in left)
        self._again(theirs)

    def _again(self, numbers: list[int]) -> None:
        """Append these (again), in the order in which all were put."""
        if numbers:
            self._unsent = deque(sorted({*self._unsent, *numbers}))

    def _tell_waiting(self, now_s: float) -> None:
        if not self._waiting:
            self._waiting_since_s, self._waiting_told = now_s, False
        elif not self._waiting_told and now_s - self._waiting_since_s > WAITING_ALARM_S:
            self._waiting_told = True
            shard = next(iter(self._waiting))
            self._alarm(
                f"shard {shard} is to move to partition {self._places[shard].partition} and has not arrived for "
                f"{WAITING_ALARM_S:g} s; a bridge moves it: start one that serves this shard, or see `edgewater shards`"
            )

    def close(self) -> None:
        """Close the connections; what is under way is not done."""
        self.disconnect()
        self.state = "closed"
        if self._pool is not None:
            self._pool.shutdown()
        super().close()
