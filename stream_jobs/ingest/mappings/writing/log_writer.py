"""Append the batches of third-party devices to the message log, in order, and retry after failures.

A batch is identified by its device, the id of its producer session (the epoch) and its sequence number (the seq).

After a failed append, the producer is replaced and all unconfirmed entries are appended again, in the same order and
with the same (device, epoch, seq). Deduplication drops any that arrive twice. When a shard moves, its unconfirmed
entries wait until the new partition owns the shard, and are then appended there.

The writer owns the connection. `append_queue.py` keeps the order, `shard_router.py` chooses the partitions,
`append_verifier.py` decides when an append counts, `table_poller.py` finds moves, and `loss_detector.py` finds losses.

Guarantees: an entry is done when the log has acknowledged it (acks=all) and no marker that fences it can precede it
(see `shard_placement.py`). For a batch, all earlier batches of its device must be done too. If the log was recreated or
truncated, devices get new producer sessions.

Limits: the caller must limit `bytes`. Every call to the log has a timeout, and an unreachable log is retried with a
backoff of 0.1 to 5 s.
"""

import logging
from collections import deque
from collections.abc import Callable, Collection
from typing import Protocol

from edgewater.errors import RetryError, StopError
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.streams import MARKS
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.status.ingest import MappingStatus
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.system.processes.wakeup_fd import Wakeup
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.kafka.client import Producer
from stream_jobs.kafka.held_header import encode_held_s
from stream_jobs.kafka.log_clients import connect_client, connect_producer
from stream_jobs.service_alerts import DataLoss

from .append_queue import AppendOutcome, AppendQueue, LogEntry
from .append_verifier import AppendVerifier
from .collector import BatchNumbering
from .loss_detector import DurableBatch, LossDetector
from .mapped_batch import MappedBatch
from .sessions import SharedProducerNames
from .shard_placement import ShardPlacement, WatcherLogClient, compute_placements
from .shard_router import ShardRouter
from .table_poller import Submit, TablePoller

_log = logging.getLogger(__name__)

_RETRY_S = (0.1, 5.0)


class MappingLogClient(WatcherLogClient, Protocol):
    """The methods of `kafka_client.LogClient` that the writer uses."""

    def ensure_topics(self, partitions: int) -> list[str]: ...

    def partition_count(self, topic: str) -> int: ...

    def ensure_tables(self, partitions: int, producer: Producer) -> tuple[ShardTable, ShardTable]: ...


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

        self.queue = AppendQueue()
        self._router = ShardRouter(alarm)
        self._verifier = AppendVerifier()
        self._poller = TablePoller(clock, self.wake, submit)
        self._losses = LossDetector()
        self.sessions = SharedProducerNames(qualify_name(settings.name))

        self._producer: Producer | None = None
        self._outcomes: deque[AppendOutcome] = deque()
        """The producer's thread adds to it."""
        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)

        self.failed_appends = self.moves = self.connects = self.log_losses = 0
        self._durable_batches = self._durable_rows = 0
        self.state = "connecting"
        self.unreported_settings: list[str] = []
        """The topic settings that the log does not report, and that the user has accepted."""

    @property
    def pending_count(self) -> int:
        """The number of entries that are not done yet."""
        return len(self.queue)

    @property
    def bytes(self) -> int:
        """The size of the entries that are not done yet."""
        return self.queue.bytes

    @property
    def ready(self) -> bool:
        """True while the log is connected."""
        return self.state == "connected"

    @property
    def log_id(self) -> str:
        """The id of the batch topic. It changes if the log is recreated."""
        return self._losses.topic_id

    @property
    def last_batches(self) -> dict[int, DurableBatch]:
        """For each partition, the last batch that is done."""
        return self._losses.last_batches

    def restore(self, entries: list[LogEntry], log_id: str, last_batches: dict[int, DurableBatch]) -> None:
        """Queue the entries of an earlier process. The first connection checks that the log still has its batches."""
        self._losses = LossDetector(log_id, last_batches)
        for entry in entries:
            if isinstance(entry, MappedBatch):
                self._numbers.restore(entry)
            self.queue.add(entry)

    def put(self, entry: LogEntry) -> None:
        """Queue an entry, to be appended after all entries that were queued before it."""
        if isinstance(entry, MappedBatch) and not entry.epoch:
            time_us = self._clock.time_us()
            self._numbers.assign_seq(entry, time_us)
            entry.first_arrival_us = entry.first_arrival_us or time_us
        self.queue.add(entry)

    def drop_dead_letters(self, numbers: Collection[int]) -> None:
        """Count these dead letters as done. Unlike batches, they have no seq that later entries need."""
        self._verifier.discard(numbers)
        for entry in self.queue.discard(numbers):
            self._on_done(entry)

    # Connecting

    def tick(self, now_s: float) -> None:
        """Connect if a retry is due. Raise StopError if an operator has to intervene."""
        if self.ready:
            self._router.alert_if_move_is_stuck(now_s)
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
            partition_count = client.partition_count(LOG_BATCHES)
            self._producer = self._connect_producer(self._settings)
            client.ensure_tables(partition_count, self._producer)

            _, tables_end = client.offsets(LOG_TABLES, 0)
            placements = compute_placements(client.all_tables())
            self.sessions.set_placements(placements)

            has_lost_records = self._losses.detect_loss(client)
            if has_lost_records:
                self._start_new_sessions()
        except BaseException:
            client.close()
            raise

        self._router.on_connect(placements, partition_count, has_lost_records=has_lost_records)
        self._poller.connect(client, tables_end)
        self.state = "connected"
        self.connects += 1
        self._backoff.reset()
        _log.info("connected to the log at %s", self._settings.bootstrap_servers)

    def _start_new_sessions(self) -> None:
        """Renumber the batches after a loss, because deduplication no longer knows their sessions."""
        self._alarm(DataLoss("the log was recreated or has lost records: devices continue in new epochs"))
        self.log_losses += 1
        self._numbers.renumber(self.queue.list_batches(), self._clock.time_us())

    def _handle_failure(self, error: Exception) -> None:
        """Discard the producer and schedule a reconnect, after which all pending entries are appended again."""
        if self.state != "disconnected":
            _log.warning("%s", error)
        self.disconnect()
        self._retry_at_s = self._clock.monotonic_s() + self._backoff.next_s()

    def disconnect(self) -> None:
        """Close the producer. Entries in flight count as not appended."""
        self.state = "disconnected"
        self.queue.requeue_all()
        self._verifier = AppendVerifier()
        self._poller.disconnect()

        producer, self._producer = self._producer, None
        if producer is not None:
            producer.close()

    # Appending

    def send(self) -> None:
        """Append queued entries up to the in-flight limit, and start a poll of the shard tables if one is due."""
        while self.ready and (number := self.queue.take_unsent()) is not None:
            partition = self._router.route(number, self.queue[number])
            if partition is not None:
                self._append(number, partition)

        if self._poller.is_due(has_unverified_appends=self._verifier.is_waiting, awaits_shards=self._router.is_waiting):
            self._verifier.note_poll_started()
            self._poller.start(self._router.get_awaited_placements())

    def _append(self, number: int, partition: int) -> None:
        entry = self.queue[number]
        attempt = self.queue.start_attempt(number)
        if isinstance(entry, MappedBatch):
            value, headers = entry.encode_message(), encode_held_s(entry.held_s)
        else:
            value, headers = entry.value, []

        def done(offset: int, _append_time_ms: int, error: Exception | None) -> None:
            self._outcomes.append(AppendOutcome(attempt, number, partition, offset, error))
            self.wake()

        crash_point("mapping.append.before")
        assert self._producer is not None
        try:
            self._producer.append(LOG_BATCHES, partition, entry.device.encode() or None, value, done, headers)
        except RetryError as error:
            self._handle_failure(error)

    def process_results(self) -> None:
        """Process the append results and any finished poll: complete entries, or queue them again."""
        self.clear()
        while self._outcomes:
            outcome = self._outcomes.popleft()
            if self.queue.is_awaited(outcome):  # Otherwise its entry was queued again since.
                self._process_outcome(outcome)

        self._finish_poll()

    def _process_outcome(self, outcome: AppendOutcome) -> None:
        if outcome.error is not None:
            self.failed_appends += 1
            if isinstance(outcome.error, StopError):
                raise outcome.error
            self._handle_failure(outcome.error)
        elif self._verifier.follows_verified(outcome):
            self._poller.note_append()
            self._complete(outcome)
        else:
            self._verifier.await_poll(outcome)

    def _complete(self, outcome: AppendOutcome) -> None:
        entry = self.queue[outcome.number]
        if isinstance(entry, MappedBatch) and not self._numbers.mark_durable(entry):
            self._handle_failure(
                RetryError(f"{LOG_BATCHES}/{outcome.partition}: answers out of order; appending again")
            )
            return

        crash_point("mapping.append.after")
        self.queue.remove(outcome.number)
        if outcome.offset >= 0:
            epoch = entry.epoch if isinstance(entry, MappedBatch) else None
            self._losses.note_durable(outcome.partition, outcome.offset, epoch)
            self._verifier.note_durable(outcome.partition, outcome.offset)
        if isinstance(entry, MappedBatch) and entry.stream != MARKS:
            self._durable_batches += 1
            self._durable_rows += entry.rows
        self._on_done(entry)

    def add_totals(self, status: MappingStatus) -> None:
        status.durable_batches += self._durable_batches
        status.durable_rows += self._durable_rows
        status.moves += self.moves
        status.failed_appends += self.failed_appends

    # Shard tables and moving shards

    def _finish_poll(self) -> None:
        try:
            poll = self._poller.take_result()
        except RetryError as error:
            self._handle_failure(error)
            return
        if poll is None:
            return

        if poll.tables:
            self._apply_placements(compute_placements(poll.tables))
        for shard, placement in poll.arrived:
            self.queue.requeue(self._router.release(shard, placement))

        # A disconnect ends this loop, because it replaces the verifier.
        while (outcome := self._verifier.take_polled()) is not None:
            self._complete(outcome)

    def _apply_placements(self, placements: list[ShardPlacement]) -> None:
        """Switch to the new placements, and requeue the pending entries of moved shards for their new partitions."""
        previous_highest_partition = self._router.highest_partition
        moved_shards = self._router.move_shards(placements)
        if not moved_shards:
            return

        self.moves += len(moved_shards)
        self.sessions.set_placements(placements)
        if self._router.highest_partition > previous_highest_partition:
            # The producer does not know the new partitions.
            self._handle_failure(RetryError("the log has more partitions now; connecting again"))
            return

        moved_entries = self.queue.find_in_shards(moved_shards)
        self._verifier.discard(moved_entries)
        self.queue.requeue(moved_entries)

    def close(self) -> None:
        """Close the connections. Entries in flight stay unconfirmed."""
        self.disconnect()
        self.state = "closed"
        self._poller.close()
        super().close()
