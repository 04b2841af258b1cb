"""Append the batches of third-party devices to the message log, in order, and retry after failures.

After a failed append, the producer is replaced and all unconfirmed entries are appended again, in the same order and
with the same (device, epoch, seq). Deduplication drops any that arrive twice. When a shard moves, its unconfirmed
entries wait until the new partition owns the shard, and are then appended there.

Guarantees: an entry is done when the log has acknowledged it (acks=all) and no marker that fences it can precede it
(see `shard_placement.py`). For a batch, all earlier batches of its device must be done too. If the log was recreated or
truncated, devices get new producer sessions.

Limits: the caller must limit `bytes`. Every call to the log has a timeout, and an unreachable log is retried with a
backoff of 0.1 to 5 s. The shard tables are polled every TABLE_POLL_INTERVAL_S, and immediately if an append's offset
does not follow the previous one. Only one poll runs at a time.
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
"""The poll interval while entries are waiting for a shard to reach its new partition."""
WAITING_ALARM_S = 60.0


class Client(Log, Protocol):
    """The methods of `kafka_client.LogClient` that the writer uses."""

    def ensure_topics(self, partitions: int) -> None: ...

    def ensure_tables(self, partitions: int, producer: Producer) -> tuple[Table, Table]: ...


class Letter(NamedTuple):
    """An encoded dead letter (`device` is "") or close record. `taken` is the message that waits for it, if any."""

    device: str
    topic: str
    value: bytes
    taken: Taken | None

    @property
    def bytes(self) -> int:
        return len(self.value)


Entry = Batch | Letter

Submit = Callable[..., "Future[Any]"]
"""Runs a function in another thread, one call at a time, like `Executor.submit`."""


class _Answer(NamedTuple):
    """The result of append attempt `flight` for the entry with this `number`."""

    flight: int
    number: int
    partition: int
    offset: int
    error: Exception | None


class LogWriter(Wakeup):
    """Queues and appends a mapping's entries. Not thread-safe. Append results wake up the owner through `fileno()`."""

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
        """The number of unverified results that had arrived when the current poll started."""
        self._tables_end = 0
        self._places: list[Place] = []
        self.sessions = Sessions(settings.name)
        self._taken_up: set[tuple[int, Place]] = set()
        self._waiting: dict[int, list[int]] = {}
        """For each moving shard, the entries that wait for it to reach its new partition."""
        self._waiting_since_s = 0.0
        self._waiting_told = False
        self._unverified: deque[_Answer] = deque()
        self._verified: dict[int, int] = {}
        """For each partition, the offset below which no marker can have fenced this writer's records."""
        self._topic_id = ""
        self._ends: dict[int, int] = {}
        self._entries: dict[int, Entry] = {}
        self._unsent: deque[int] = deque()
        self._last_number = 0
        self._flying: dict[int, int] = {}
        """Maps the number of each entry in flight to the id of its current append attempt."""
        self._flights = 0
        self._answers: deque[_Answer] = deque()
        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)
        self.bytes = 0
        self.failed_appends = self.moves = 0
        self.state = "connecting"

    @property
    def entries(self) -> int:
        """The number of entries that are not done yet."""
        return len(self._entries)

    @property
    def ready(self) -> bool:
        """Whether the log is connected."""
        return self.state == "connected"

    @property
    def log_id(self) -> str:
        """The id of the batch topic. It changes if the log is recreated."""
        return self._topic_id

    def put(self, entry: Entry) -> None:
        """Queue an entry, to be appended after all entries that were queued before it."""
        if isinstance(entry, Batch) and not entry.epoch:
            self._numbers.number(entry, self._clock.time_us())
        self._last_number += 1
        self._entries[self._last_number] = entry
        self._unsent.append(self._last_number)
        self.bytes += entry.bytes

    # Connecting

    def tick(self, now_s: float) -> None:
        """Connect if a retry is due. Raise StopError if an operator has to intervene."""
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
        """Start new sessions if the log has lost acknowledged records, because deduplication no longer knows the old
        ones.
        """
        topic_id = client.topic_id(LOG_BATCHES)
        lost = [partition for partition, end in self._ends.items() if client.offsets(LOG_BATCHES, partition)[1] < end]
        if self._topic_id and (topic_id != self._topic_id or lost):
            self._alarm("the log was recreated or has lost records: devices continue in new epochs")
            self._ends.clear()
            self._taken_up.clear()
            batches = [entry for entry in self._entries.values() if isinstance(entry, Batch)]
            self._numbers.renew(batches, self._clock.time_us())
        self._topic_id = topic_id

    def _failed(self, error: Exception) -> None:
        """Discard the producer and schedule a reconnect, after which all pending entries are appended again."""
        if self.state != "disconnected":
            _log.warning("%s", error)
        self.disconnect()
        self._retry_at_s = self._clock.monotonic_s() + self._backoff.next_s()

    def disconnect(self) -> None:
        """Close the producer. Entries in flight count as not appended."""
        self.state = "disconnected"
        self._flying.clear()
        self._unverified.clear()
        self._verified.clear()
        self._waiting.clear()
        self._look = None
        watcher, self._watch = self._watch, None
        if watcher is not None:
            # Close it after any poll in progress, because the client is not thread-safe.
            self._submit(watcher.close)
        producer, self._producer = self._producer, None
        if producer is not None:
            producer.close()
        self._unsent = deque(self._entries)

    # Appending

    def send(self) -> None:
        """Append queued entries up to the in-flight limit, and start a poll of the shard tables if one is due."""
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
        """Return the entry's shard if it has not reached its partition yet, otherwise None."""
        if not entry.device:
            return None
        shard = shard_of(entry.device)
        placement = self._places[shard]
        return None if placement.number == 1 or (shard, placement) in self._taken_up else shard

    def _append(self, number: int) -> None:
        entry = self._entries[number]
        partition = self._partition(entry)
        self._flights += 1
        attempt = self._flights
        value = entry.message() if isinstance(entry, Batch) else entry.value

        def done(offset: int, _append_time_ms: int, error: Exception | None) -> None:
            self._answers.append(_Answer(attempt, number, partition, offset, error))
            self.wake()

        crash_point("mapping.append.before")
        assert self._producer is not None
        self._flying[number] = attempt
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
        """Process the append results and any finished poll: complete entries, or queue them again."""
        self.clear()
        while self._answers:
            result = self._answers.popleft()
            if self._flying.get(result.number) != result.flight:
                continue
            if result.error is not None:
                self.failed_appends += 1
                if isinstance(result.error, StopError):
                    raise result.error
                self._failed(result.error)
                continue
            self._answered(result)
        self._end_look()

    def _answered(self, result: _Answer) -> None:
        if not self._unverified and result.offset == self._verified.get(result.partition):
            # The offset directly follows a verified one, so no marker can lie between them.
            self._done(result)
        else:
            self._unverified.append(result)

    def _done(self, result: _Answer) -> None:
        entry = self._entries[result.number]
        if isinstance(entry, Batch) and not self._numbers.durable(entry):
            self._failed(RetryError(f"{LOG_BATCHES}/{result.partition}: answers out of order; appending again"))
            return
        crash_point("mapping.append.after")
        del self._entries[result.number], self._flying[result.number]
        self.bytes -= entry.bytes
        if result.offset >= 0:
            end = result.offset + 1
            self._ends[result.partition] = max(self._ends.get(result.partition, 0), end)
            self._verified[result.partition] = max(self._verified.get(result.partition, 0), end)
        self._on_done(entry)

    # Shard tables and moving shards

    def _begin_look(self) -> None:
        now_s = self._clock.monotonic_s()
        interval_s = 0.0 if self._unverified else LOOK_WAITING_S if self._waiting else LOOK_INTERVAL_S
        if self._watch is None or self._look is not None or now_s - self._looked_at_s < interval_s:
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
        poll, self._look = self._look, None
        try:
            result = poll.result()
        except RetryError as error:
            self._failed(error)
            return
        self._tables_end = result.tables_end
        if result.tables:
            self._follow(places(result.tables))
        for shard, placement in result.taken_up:
            if self._places[shard] == placement:
                self._taken_up.add((shard, placement))
                self._again(self._waiting.pop(shard, []))
        for _ in range(min(self._covered, len(self._unverified))):
            if not self.ready:  # an out-of-order result has disconnected the writer
                break
            self._done(self._unverified.popleft())

    def _follow(self, placements: list[Place]) -> None:
        """Switch to the new placements, and requeue the pending entries of moved shards for their new partitions."""
        previous, self._places = self._places, placements
        moved = {shard for shard, placement in enumerate(placements) if placement != previous[shard]}
        if not moved:
            return
        self.moves += len(moved)
        self.sessions.follow(placements)
        self._taken_up = {(shard, placement) for shard, placement in self._taken_up if shard not in moved}
        if max(placement.partition for placement in placements) > max(placement.partition for placement in previous):
            # The producer does not know the new partitions.
            self._failed(RetryError("the log has more partitions now; connecting again"))
            return
        affected = [
            entry_number
            for entry_number, entry in self._entries.items()
            if entry.device and shard_of(entry.device) in moved
        ]
        for number in affected:
            self._flying.pop(number, None)
        for shard in moved:
            self._waiting.pop(shard, None)
        affected_set = set(affected)
        self._covered -= sum(
            1
            for index, result in enumerate(self._unverified)
            if index < self._covered and result.number in affected_set
        )
        self._unverified = deque(result for result in self._unverified if result.number not in affected_set)
        self._again(affected)

    def _again(self, numbers: list[int]) -> None:
        """Queue these entries again, keeping the original order of all entries."""
        if numbers:
            self._unsent = deque(sorted({*self._unsent, *numbers}))

    def _tell_waiting(self, now_s: float) -> None:
        if not self._waiting:
            self._waiting_since_s = now_s
            self._waiting_told = False
        elif not self._waiting_told and now_s - self._waiting_since_s > WAITING_ALARM_S:
            self._waiting_told = True
            shard = next(iter(self._waiting))
            self._alarm(
                f"shard {shard} is to move to partition {self._places[shard].partition} and has not arrived for "
                f"{WAITING_ALARM_S:g} s; a bridge moves it: start one that serves this shard, or see `edgewater shards`"
            )

    def close(self) -> None:
        """Close the connections. Entries in flight stay unconfirmed."""
        self.disconnect()
        self.state = "closed"
        if self._pool is not None:
            self._pool.shutdown()
        super().close()
