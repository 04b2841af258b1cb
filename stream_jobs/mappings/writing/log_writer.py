"""Append the batches of third-party devices to the message log, in order, and retry after failures.

A batch is identified by its device, the id of its producer session (the epoch) and its sequence number (the seq).

After a failed append, the producer is replaced and all unconfirmed entries are appended again, in the same order and
with the same (device, epoch, seq). Deduplication drops any that arrive twice. When a shard moves, its unconfirmed
entries wait until the new partition owns the shard, and are then appended there.

Guarantees: an entry is done when the log has acknowledged it (acks=all) and no marker that fences it can precede it
(see `shard_placement.py`). For a batch, all earlier batches of its device must be done too. If the log was recreated or
truncated, devices get new producer sessions.

Limits: the caller must limit `bytes`. Every call to the log has a timeout, and an unreachable log is retried with a
backoff of 0.1 to 5 s. The shard tables are polled regularly, and immediately if an append's offset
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
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.system.processes.wakeup_fd import Wakeup
from stream_jobs.kafka_client import Producer
from stream_jobs.log_clients import connect_client, connect_producer
from stream_jobs.mappings.mqtt_source.pubacks import PendingMessage
from stream_jobs.mappings.settings import MappingSettings
from stream_jobs.service_alerts import DataLoss

from .collector import BatchNumbering, MappedBatch
from .sessions import SharedProducerNames
from .shard_placement import PlacementPoll, PlacementWatcher, ShardPlacement, WatcherLogClient, compute_placements

__all__ = ["EncodedRecord", "LogEntry", "MappingLogClient", "MappingLogWriter"]

_log = logging.getLogger(__name__)

_RETRY_S = (0.1, 5.0)
APPENDS_IN_FLIGHT_MAX = 500
TABLE_POLL_INTERVAL_S = 1.0
APPENDING_POLL_INTERVAL_S = 10.0
"""The poll interval while appends succeed. Their offsets reveal a move, and their failure an outage."""
MOVING_POLL_INTERVAL_S = 0.1
"""The poll interval while entries are waiting for a shard to reach its new partition."""
STUCK_MOVE_ALERT_S = 60.0


class MappingLogClient(WatcherLogClient, Protocol):
    """The methods of `kafka_client.LogClient` that the writer uses."""

    def ensure_topics(self, partitions: int) -> list[str]: ...

    def partition_count(self, topic: str) -> int: ...

    def ensure_tables(self, partitions: int, producer: Producer) -> tuple[ShardTable, ShardTable]: ...


class EncodedRecord(NamedTuple):
    """An encoded dead letter (`device` is "") or close record. `taken` is the message that waits for it, if any."""

    device: str
    topic: str
    value: bytes
    taken: PendingMessage | None

    @property
    def bytes(self) -> int:
        return len(self.value)


LogEntry = MappedBatch | EncodedRecord

Submit = Callable[..., "Future[Any]"]
"""Runs a function in another thread, one call at a time, like `Executor.submit`."""


class _AppendOutcome(NamedTuple):
    """The result of append attempt `flight` for the entry with this `number`."""

    flight: int
    number: int
    partition: int
    offset: int
    error: Exception | None


class MappingLogWriter(Wakeup):
    """Queues and appends a mapping's entries. Not thread-safe. Append results wake up the owner through `fileno()`."""

    def __init__(
        self,
        settings: MappingSettings,
        numbers: BatchNumbering,
        clock: Clock,
        on_done: Callable[[LogEntry], None],
        alarm: Callable[[str], None],
        *,
        connect: Callable[[MappingSettings], MappingLogClient] = connect_client,
        connect_producer: Callable[[MappingSettings], Producer] = connect_producer,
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
        self._watcher: PlacementWatcher | None = None
        self._poll: Future[PlacementPoll] | None = None
        self._polled_at_s = 0.0
        self._appended_at_s = float("-inf")
        self._results_before_poll = 0
        """The number of unverified results that had arrived when the current poll started."""
        self._tables_end = 0
        self._placements: list[ShardPlacement] = []
        self.sessions = SharedProducerNames(settings.name)
        self._arrived_shards: set[tuple[int, ShardPlacement]] = set()
        self._blocked: dict[int, list[int]] = {}
        """For each moving shard, the entries that wait for it to reach its new partition."""
        self._blocked_since_s = 0.0
        self._blocked_alert_sent = False
        self._unverified: deque[_AppendOutcome] = deque()
        self._verified: dict[int, int] = {}
        """For each partition, the offset below which no marker can have fenced this writer's records."""
        self._topic_id = ""
        self._partition_count = 0
        self._ends: dict[int, int] = {}
        self._entries: dict[int, LogEntry] = {}
        self._unsent: deque[int] = deque()
        self._last_number = 0
        self._in_flight: dict[int, int] = {}
        """Maps the number of each entry in flight to the id of its current append attempt."""
        self._attempt_count = 0
        self._results: deque[_AppendOutcome] = deque()
        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)
        self.bytes = 0
        self.failed_appends = self.moves = 0
        self.state = "connecting"
        self.unreported_settings: list[str] = []
        """The topic settings that the log does not report, and that the user has accepted."""

    @property
    def pending_count(self) -> int:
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

    def put(self, entry: LogEntry) -> None:
        """Queue an entry, to be appended after all entries that were queued before it."""
        if isinstance(entry, MappedBatch) and not entry.epoch:
            self._numbers.assign_seq(entry, self._clock.time_us())
        self._last_number += 1
        self._entries[self._last_number] = entry
        self._unsent.append(self._last_number)
        self.bytes += entry.bytes

    # Connecting

    def tick(self, now_s: float) -> None:
        """Connect if a retry is due. Raise StopError if an operator has to intervene."""
        if self.ready:
            self._alert_if_move_is_stuck(now_s)
        elif now_s >= self._retry_at_s:
            try:
                self._connect()
            except RetryError as error:
                self._handle_failure(error)

    def _connect(self) -> None:
        client = self._connect_client(self._settings)
        try:
            self.unreported_settings = client.ensure_topics(self._settings.partitions)
            # A topic that existed already may have fewer partitions than the setting says.
            self._partition_count = client.partition_count(LOG_BATCHES)
            self._producer = self._connect_producer(self._settings)
            client.ensure_tables(self._partition_count, self._producer)
            self._tables_end = client.offsets(LOG_TABLES, 0)[1]
            self._placements = compute_placements(client.all_tables())
            self.sessions.set_placements(self._placements)
            self._check_for_data_loss(client)
        except BaseException:
            client.close()
            raise
        self._watcher = PlacementWatcher(client)
        self.state = "connected"
        self._backoff.reset()
        _log.info("connected to the log at %s", self._settings.bootstrap_servers)

    def _check_for_data_loss(self, client: MappingLogClient) -> None:
        """Start new sessions if the log has lost acknowledged records, because deduplication no longer knows the old
        ones.
        """
        topic_id = client.topic_id(LOG_BATCHES)
        lost = [partition for partition, end in self._ends.items() if client.offsets(LOG_BATCHES, partition)[1] < end]
        if self._topic_id and (topic_id != self._topic_id or lost):
            text = "the log was recreated or has lost records: devices continue in new epochs"
            self._alarm(DataLoss(text))
            self._ends.clear()
            self._arrived_shards.clear()
            batches = [entry for entry in self._entries.values() if isinstance(entry, MappedBatch)]
            self._numbers.renumber(batches, self._clock.time_us())
        self._topic_id = topic_id

    def _handle_failure(self, error: Exception) -> None:
        """Discard the producer and schedule a reconnect, after which all pending entries are appended again."""
        if self.state != "disconnected":
            _log.warning("%s", error)
        self.disconnect()
        self._retry_at_s = self._clock.monotonic_s() + self._backoff.next_s()

    def disconnect(self) -> None:
        """Close the producer. Entries in flight count as not appended."""
        self.state = "disconnected"
        self._in_flight.clear()
        self._unverified.clear()
        self._verified.clear()
        self._blocked.clear()
        self._poll = None
        watcher, self._watcher = self._watcher, None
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
        while self.ready and self._unsent and len(self._in_flight) < APPENDS_IN_FLIGHT_MAX:
            number = self._unsent[0]
            shard = self._blocking_shard(self._entries[number])
            if shard is not None:
                self._blocked.setdefault(shard, []).append(number)
            else:
                self._append(number)
            if self.ready:
                self._unsent.popleft()
        self._start_poll()

    def _blocking_shard(self, entry: LogEntry) -> int | None:
        """Return the entry's shard if it has not reached its partition yet, otherwise None."""
        if not entry.device:
            return None
        shard = shard_of(entry.device)
        placement = self._placements[shard]
        return None if placement.number == 1 or (shard, placement) in self._arrived_shards else shard

    def _append(self, number: int) -> None:
        entry = self._entries[number]
        partition = self._partition_for(entry)
        self._attempt_count += 1
        attempt = self._attempt_count
        value = entry.encode_message() if isinstance(entry, MappedBatch) else entry.value

        def done(offset: int, _append_time_ms: int, error: Exception | None) -> None:
            self._results.append(_AppendOutcome(attempt, number, partition, offset, error))
            self.wake()

        crash_point("mapping.append.before")
        assert self._producer is not None
        self._in_flight[number] = attempt
        try:
            self._producer.append(LOG_BATCHES, partition, entry.device.encode() or None, value, done)
        except RetryError as error:
            self._handle_failure(error)

    def _partition_for(self, entry: LogEntry) -> int:
        if not entry.device:
            assert isinstance(entry, EncodedRecord), "a batch has a device"
            return partition_for(entry.topic, self._partition_count)
        return self._placements[shard_of(entry.device)].partition

    def process_results(self) -> None:
        """Process the append results and any finished poll: complete entries, or queue them again."""
        self.clear()
        while self._results:
            result = self._results.popleft()
            if self._in_flight.get(result.number) != result.flight:
                continue
            if result.error is not None:
                self.failed_appends += 1
                if isinstance(result.error, StopError):
                    raise result.error
                self._handle_failure(result.error)
                continue
            self._on_success(result)
        self._finish_poll()

    def _on_success(self, result: _AppendOutcome) -> None:
        if not self._unverified and result.offset == self._verified.get(result.partition):
            # The offset directly follows a verified one, so no marker can lie between them.
            self._appended_at_s = self._clock.monotonic_s()
            self._complete(result)
        else:
            self._unverified.append(result)

    def _complete(self, result: _AppendOutcome) -> None:
        entry = self._entries[result.number]
        if isinstance(entry, MappedBatch) and not self._numbers.mark_durable(entry):
            self._handle_failure(RetryError(f"{LOG_BATCHES}/{result.partition}: answers out of order; appending again"))
            return
        crash_point("mapping.append.after")
        del self._entries[result.number], self._in_flight[result.number]
        self.bytes -= entry.bytes
        if result.offset >= 0:
            end = result.offset + 1
            self._ends[result.partition] = max(self._ends.get(result.partition, 0), end)
            self._verified[result.partition] = max(self._verified.get(result.partition, 0), end)
        self._on_done(entry)

    # Shard tables and moving shards

    def _start_poll(self) -> None:
        now_s = self._clock.monotonic_s()
        if self._unverified:
            interval_s = 0.0
        elif self._blocked:
            interval_s = MOVING_POLL_INTERVAL_S
        elif now_s - self._appended_at_s < TABLE_POLL_INTERVAL_S:
            interval_s = APPENDING_POLL_INTERVAL_S
        else:
            interval_s = TABLE_POLL_INTERVAL_S
        if self._watcher is None or self._poll is not None or now_s - self._polled_at_s < interval_s:
            return
        self._polled_at_s = now_s
        self._results_before_poll = len(self._unverified)
        self._poll = self._submit(
            self._watcher.poll, self._tables_end, {shard: self._placements[shard] for shard in self._blocked}
        )
        self._poll.add_done_callback(lambda _: self.wake())

    def _finish_poll(self) -> None:
        if self._poll is None or not self._poll.done():
            return
        poll, self._poll = self._poll, None
        try:
            result = poll.result()
        except RetryError as error:
            self._handle_failure(error)
            return
        self._tables_end = result.tables_end
        if result.tables:
            self._apply_placements(compute_placements(result.tables))
        for shard, placement in result.arrived:
            if self._placements[shard] == placement:
                self._arrived_shards.add((shard, placement))
                self._requeue(self._blocked.pop(shard, []))
        for _ in range(min(self._results_before_poll, len(self._unverified))):
            if not self.ready:  # an out-of-order result has disconnected the writer
                break
            self._complete(self._unverified.popleft())

    def _apply_placements(self, placements: list[ShardPlacement]) -> None:
        """Switch to the new placements, and requeue the pending entries of moved shards for their new partitions."""
        previous, self._placements = self._placements, placements
        moved = {shard for shard, placement in enumerate(placements) if placement != previous[shard]}
        if not moved:
            return
        self.moves += len(moved)
        self.sessions.set_placements(placements)
        self._arrived_shards = {(shard, placement) for shard, placement in self._arrived_shards if shard not in moved}
        if max(placement.partition for placement in placements) > max(placement.partition for placement in previous):
            # The producer does not know the new partitions.
            self._handle_failure(RetryError("the log has more partitions now; connecting again"))
            return
        affected = [
            entry_number
            for entry_number, entry in self._entries.items()
            if entry.device and shard_of(entry.device) in moved
        ]
        for number in affected:
            self._in_flight.pop(number, None)
        for shard in moved:
            self._blocked.pop(shard, None)
        affected_set = set(affected)
        self._results_before_poll -= sum(
            1
            for index, result in enumerate(self._unverified)
            if index < self._results_before_poll and result.number in affected_set
        )
        self._unverified = deque(result for result in self._unverified if result.number not in affected_set)
        self._requeue(affected)

    def _requeue(self, numbers: list[int]) -> None:
        """Queue these entries again, keeping the original order of all entries."""
        if numbers:
            self._unsent = deque(sorted({*self._unsent, *numbers}))

    def _alert_if_move_is_stuck(self, now_s: float) -> None:
        if not self._blocked:
            self._blocked_since_s = now_s
            self._blocked_alert_sent = False
        elif not self._blocked_alert_sent and now_s - self._blocked_since_s > STUCK_MOVE_ALERT_S:
            self._blocked_alert_sent = True
            shard = next(iter(self._blocked))
            self._alarm(
                f"shard {shard} is to move to partition {self._placements[shard].partition} and has not arrived for "
                f"{STUCK_MOVE_ALERT_S:g} s; a bridge moves it: start one that serves this shard, "
                "or see `edgewater shards`"
            )

    def close(self) -> None:
        """Close the connections. Entries in flight stay unconfirmed."""
        self.disconnect()
        self.state = "closed"
        if self._pool is not None:
            self._pool.shutdown()
        super().close()
