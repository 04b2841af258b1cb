"""The bridge's side of the message log: connect, restore partitions, and append messages, markers and checkpoints.

A bridge follows only the partitions that it serves, so its states of the others grow old. It catches up on one when it
gains a shard there or has to move one there. If that is far, it restores the latest checkpoint instead of reading.

Limits: appends count towards the in-flight window until their results are collected. Every call to the log has a
timeout. An unreachable log is retried with a backoff of 0.1 to 1 s, and nothing is read from MQTT in the meantime.
"""

import logging
from collections.abc import Callable, Iterable
from functools import partial

from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.text.plurals import count_of
from stream_jobs.checkpoints.records import END
from stream_jobs.kafka.client import LogChangedError, MessageTooLargeError, Producer
from stream_jobs.kafka.log_clients import ServiceLogClient, connect_client, connect_producer
from stream_jobs.shard_sets import GROUPED, parse_shards

from .catch_up import CatchUpSlice
from .checkpoint_schedule import CheckpointScheduler
from .counters import BridgeCounters
from .in_flight import AppendResult, AppendRun, InFlightWindow
from .log_connections import LogConnections
from .partition_reader import PartitionReader
from .partition_state import AppendTicket, BridgePartitionState
from .settings import BridgeSettings
from .shard_mover import TABLE_POLL_INTERVAL_S, ShardMover

_log = logging.getLogger(__name__)

_RETRY_S = (0.1, 1.0)
MANY_SENDERS = 32
"""With this many devices in flight, appends wait as for a backlog.

Otherwise several bridges that keep up would make many more requests than one that does not. It counts devices instead
of records, because waiting would slow down a single device that has filled its send window.
"""
QUIET_AFTER_S = 30.0
QUIET_INTERVALS = 5
"""A bridge that has received nothing for QUIET_AFTER_S looks for new shard tables this much less often."""


class BridgeLogWriter:
    """Appends to the message log and tracks the state of every partition. Not thread-safe."""

    follow_interval_s = TABLE_POLL_INTERVAL_S

    def __init__(
        self,
        settings: BridgeSettings,
        window: InFlightWindow,
        counters: BridgeCounters,
        clock: Clock,
        *,
        connect: Callable[[BridgeSettings], ServiceLogClient] = connect_client,
        connect_producer: Callable[[BridgeSettings], Producer] = connect_producer,
    ) -> None:
        self._settings = settings
        self._window = window
        self._counters = counters
        self._clock = clock
        self._connections = LogConnections(settings, connect, connect_producer)

        self._tables_verified = False
        self._mover = ShardMover(counters.alert)
        self._moves = self._mover.moves
        self._followed_at_s = float("-inf")
        self._activity_at_reload = (0, 0)
        self._quiet_at_s = 0.0

        self._partitions: list[PartitionReader] = []
        self._checkpoints: list[CheckpointScheduler] = []
        self._dedups: dict[int, PartitionDedup] = {}
        """The states of the partitions that are completely restored."""
        self._queued_runs: dict[int, AppendRun] = {}

        fixed_shards = frozenset() if settings.shards == GROUPED else parse_shards(settings.shards)
        self.serves: Callable[[int], bool] = lambda shard: shard in fixed_shards
        """Returns whether this bridge serves a shard. That decides which markers and checkpoints it writes."""
        self.on_progress: Callable[[], None] = lambda: None
        """Called for each record of a long restore, because a slow machine takes seconds for one slice."""
        self.on_partition_advanced: Callable[[], None] = lambda: None
        """Called after each partition's share of a slice, which may be only the loading of its checkpoint."""
        self._shards_to_catch_up: set[int] = set()
        self._caught_up_table_number = 0

        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)
        self.state = "connecting"
        self.error = ""
        """The last error from the log. It is cleared when an append succeeds."""

    # Interface for the rest of the bridge

    @property
    def ready(self) -> bool:
        """Whether messages can be accepted: the log is connected and every partition is restored."""
        return self.state == "connected"

    @property
    def progress(self) -> str | None:
        """How far the bridge is, while it needs several ticks to restore its partitions."""
        if self.state != "taking up":
            return None
        records = sum(reader.records_to_restore for reader in self._partitions)
        return f"catching up with the log ({count_of(records, 'record')} left)" if records else None

    @property
    def partition_count(self) -> int:
        """The number of partitions. Valid once `ready` has been true."""
        return len(self._partitions)

    @property
    def unreported_settings(self) -> list[str]:
        """The topic settings that the log does not report, and that the user has accepted."""
        return self._connections.unreported_settings

    @property
    def table(self) -> ShardTable:
        """The current shard table. Valid once `ready` has been true."""
        return self._moves.table

    @property
    def table_number(self) -> int:
        """The number of the current shard table, or 0 if none has been read yet."""
        return self._moves.number

    @property
    def moving_shard_count(self) -> int:
        """The number of served shards that are not yet in the partition that the current table assigns them to."""
        return sum(map(self.serves, self._moves.pending))

    def partition_for_shard(self, shard: int) -> int:
        """Return the partition that owns the shard or, while none does, the partition that it is moving to.

        Valid once `ready` has been true.
        """
        partition = self._moves.get_owner(shard, self._dedups)
        return self._moves.table.partitions[shard] if partition is None else partition

    def get_partition_state(self, partition: int) -> BridgePartitionState | None:
        """Return the partition's state, or None while it is being restored."""
        return self._partitions[partition].state if partition in self._dedups else None

    def status(self) -> list[dict[str, int]]:
        """Return each partition's number of shards, and the offsets of its deduplication state and last checkpoint."""
        return [
            {
                "partition": reader.number,
                "shards": self.table.partitions.count(reader.number),
                "next_offset": reader.state.dedup.next_offset if reader.state else -1,
                "checkpoint": checkpoints.offset,
            }
            for reader, checkpoints in zip(self._partitions, self._checkpoints, strict=True)
        ]

    def queue_message(self, partition: int, message: bytes, ticket: AppendTicket) -> None:
        """Add a device's message, or a gap record on its behalf, to the partition's run. Call `start_runs()` next."""
        crash_point("bridge.append.before")
        run = self._queued_runs.get(partition)
        if run is None:
            run = self._queued_runs[partition] = AppendRun(LOG_BATCHES, partition)
        self._counters.appended += 1
        self._window.add_record(run, ticket.header.device.encode(), message, ticket)

    def start_runs(self) -> None:
        """Start to append the queued messages."""
        runs, self._queued_runs = self._queued_runs, {}
        for run in runs.values():
            self._start_run(run)

    def append(self, topic: str, partition: int, value: bytes, ticket: AppendTicket | None = None) -> None:
        """Start to append a dead letter, a marker or a checkpoint, as a run of its own behind the queued messages."""
        self.start_runs()
        crash_point("bridge.append.before")
        run = AppendRun(topic, partition)
        self._window.add_record(run, None, value, ticket)
        self._start_run(run)

    def _start_run(self, run: AppendRun) -> None:
        """Pass a run to the producer. Its results arrive through the in-flight window, even if it fails immediately."""
        producer = self._connections.producer
        done = self._window.start_run(run, self._connections.get_producer_connection)
        if producer is None:
            done(0, len(run.records), -1, -1, RetryError("the log is not connected"))
            return

        producer.append_run(run.topic, run.partition, run.records, done)
        crash_point("bridge.append.started")

    def set_backlogged(self, expects_more: bool) -> None:
        """While the window has room, let appends wait if more messages are expected or many devices are sending."""
        if self._connections.producer is not None:
            expects_more = expects_more or self.has_senders(MANY_SENDERS)
            self._connections.producer.set_backlogged(expects_more and not self._window.half_full)

    def has_senders(self, count: int) -> bool:
        """Return True if at least `count` producer sessions have appends in flight."""
        if self._window.records < count:
            return False
        return sum(reader.state.sessions_in_flight for reader in self._partitions if reader.state) >= count

    # Connecting and restoring partitions

    def tick(self, now_s: float) -> None:
        """Connect, reload the shard tables and restore partitions when due, then append any pending markers.

        Raise StopError if an operator has to intervene.
        """
        if not self._is_idle() or self.moving_shard_count:
            self._quiet_at_s = now_s + QUIET_AFTER_S
        interval_s = self.follow_interval_s * (QUIET_INTERVALS if now_s >= self._quiet_at_s else 1)

        due_s = self._followed_at_s + interval_s if self.ready else self._retry_at_s
        if now_s >= due_s:
            self._followed_at_s = now_s
            self._connect_and_restore()
        self._append_pending_markers()

    def _is_idle(self) -> bool:
        """Return True if no message has arrived since the shard tables were reloaded, and no shard waits."""
        received, _ = self._activity_at_reload
        return self.ready and self._counters.received == received and not self._shards_to_catch_up

    def catch_up(self, shards: Iterable[int]) -> None:
        """Update the partitions of newly served shards: now, or else before the bridge is `ready` again."""
        self._shards_to_catch_up.update(shards)
        if self._shards_to_catch_up and self.ready:
            self._connect_and_restore()

    def _connect_and_restore(self) -> None:
        reader: PartitionReader | None = None
        try:
            client, producer = self._connect()
            if self._caught_up_table_number != self._moves.number:
                self._caught_up_table_number = self._moves.number
                self._shards_to_catch_up.update(filter(self.serves, self._moves.pending))

            outdated = self._moves.list_partitions(self._shards_to_catch_up)
            used = self._moves.list_partitions(filter(self.serves, range(limits.SHARDS)))
            assert self._mover.first_table is not None
            work = CatchUpSlice(client, producer, self._mover.first_table, self._clock, self._counters.alert)
            for reader in self._partitions:
                is_outdated = reader.number in outdated
                if is_outdated or (reader.number in used and reader.needs_truncation_check):
                    self._update_state(reader, to_end=is_outdated)
                if reader.number in self._dedups or self._continue_restoring(reader, work):
                    reader.apply_results()

            if len(self._dedups) < len(self._partitions):
                self.state = "taking up"
                self._backoff.reset()
                return
            self._shards_to_catch_up.clear()

            # This comes last, because lost shard tables are reconstructed from the states of all partitions.
            if not self._tables_verified:
                self._mover.repair_tables(self._dedups, client, producer)
                self._tables_verified = True
        except LogChangedError as error:
            if reader is not None:
                self._discard_state(reader)
            self._schedule_retry(error)
        except RetryError as error:
            self._schedule_retry(error)
            self._disconnect()
        else:
            self.state = "connected"
            self._backoff.reset()

    def _schedule_retry(self, error: Exception) -> None:
        if self.state in ("connected", "connecting") or self.progress:
            _log.warning("%s", error)
        self.state = "unreachable"
        self.error = str(error)
        self._retry_at_s = self._clock.monotonic_s() + self._backoff.next_s()

    def _connect(self) -> tuple[ServiceLogClient, Producer]:
        client, producer = self._connections.open()
        if self._mover.first_table is None:
            client.ensure_tables(client.partition_count(LOG_BATCHES), producer)
        self._reload_tables(client, producer)

        for number in range(len(self._partitions), self._mover.partition_count):
            reader = PartitionReader(number, self._connections, self._moves, self._counters)
            self._partitions.append(reader)
            self._checkpoints.append(CheckpointScheduler(reader, self._settings, self._counters))

        # A log is only truncated across a restart, and a restart breaks the connection.
        if self._connections.has_reconnected():
            self._suspect_truncation()
        return client, producer

    def _reload_tables(self, client: ServiceLogClient, producer: Producer) -> None:
        """Reload the shard tables. An idle bridge only looks for new ones, until a message arrives or it reconnects."""
        _, connections = self._activity_at_reload
        # The connections are compared last, because it is the request that makes the client reconnect.
        if self._is_idle() and self._mover.has_same_end(client) and client.connections == connections:
            return

        self._activity_at_reload = self._counters.received, client.connections
        self._mover.reload_tables(client, producer)

    def _update_state(self, reader: PartitionReader, *, to_end: bool) -> None:
        """Verify that the log still has the state's records, and with `to_end` read the later ones.

        A state that is far behind is discarded instead, so that the caller restores it.
        """
        if reader.records_to_restore:
            return  # Each slice of the restore makes the same check.
        if reader.state is not None and reader.is_behind(self._settings.checkpoint_records):
            self._discard_state(reader)
        try:
            reader.check_for_truncation()
            if to_end and reader.state is not None:
                reader.read_back(END, self.on_progress)
        except LogChangedError as error:
            self._on_log_changed(reader, error)
        reader.needs_truncation_check = False

    def _append_pending_markers(self) -> None:
        if self.ready:
            self._mover.append_due_markers(self._dedups, self.serves, partial(self.append, LOG_BATCHES))

    def _disconnect(self) -> None:
        """Close both connections. Appends in flight fail; reading the log later shows whether they were written."""
        self._mover.on_disconnect()
        self._suspect_truncation()
        self._connections.close()

    def _continue_restoring(self, reader: PartitionReader, work: CatchUpSlice) -> bool:
        """Give the partition its share of `work`, and return True if it is restored now."""
        checkpoints = self._checkpoints[reader.number]
        if work.advance(reader, checkpoints, self.on_progress):
            self._write_checkpoint(reader, checkpoints, self._clock.monotonic_s())
        self.on_partition_advanced()
        if reader.state is None or reader.records_to_restore:
            return False

        self._dedups[reader.number] = reader.state.dedup
        self._moves.invalidate()
        self._tables_verified = False
        return True

    # Append results

    def apply_results(self, results: list[AppendResult]) -> None:
        """Apply append results to the deduplication states, reading back any records that lie between them.

        Raise MessageTooLargeError if the log refused a record for its size, because retrying would block its partition.
        """
        for result in results:
            if isinstance(result.error, MessageTooLargeError):
                raise result.error
            if result.topic == LOG_CHECKPOINTS:
                self._checkpoints[result.partition].on_append_result(self._connections.client, result)
            else:
                self._partitions[result.partition].pending_results.append(result)

        errors = [result.error for result in results if result.error is not None]
        if errors and self.ready:
            self._schedule_retry(errors[0])
            self._disconnect()
        elif results and self.ready:
            self.error = ""

        for reader in self._partitions:
            if reader.pending_results and reader.number in self._dedups:
                self._try_action(reader, reader.apply_results)
        self._append_pending_markers()

    def _try_action(self, reader: PartitionReader, action: Callable[[], None]) -> bool:
        """Run `action` and return whether it succeeded. If it fails, schedule a restore or a reconnect."""
        try:
            action()
        except LogChangedError as error:
            self._on_log_changed(reader, error)
        except RetryError as error:
            self._schedule_retry(error)
            self._disconnect()
        else:
            return True
        return False

    def _on_log_changed(self, reader: PartitionReader, error: LogChangedError) -> None:
        self._counters.alert(f"partition {reader.number} is being restored again: {error}")
        self._counters.reloads += 1
        self._discard_state(reader)
        self._suspect_truncation()
        self.state = "taking up"
        self._retry_at_s = 0.0

    def _suspect_truncation(self) -> None:
        for reader in self._partitions:
            reader.needs_truncation_check = True

    def _discard_state(self, reader: PartitionReader) -> None:
        reader.discard_state()
        self._dedups.pop(reader.number, None)

    def read_to_end(self, partition: int) -> bool:
        """Read the records that other writers have appended to the partition, and return whether that succeeded."""
        reader = self._partitions[partition]
        return partition in self._dedups and self._try_action(reader, lambda: reader.read_back(END))

    # Checkpoints

    def write_due_checkpoints(self, now_s: float, *, all_changed: bool = False) -> None:
        """Write the checkpoints that are due. With `all_changed`, every partition with new records is due."""
        for reader, checkpoints in zip(self._partitions, self._checkpoints, strict=True):
            if (
                self.ready
                and checkpoints.is_due(now_s, all_changed=all_changed)
                and self._owns_checkpoints(reader.number)
            ):
                self._try_action(reader, partial(self._write_checkpoint, reader, checkpoints, now_s))
            if self.ready and checkpoints.is_follow_due(now_s):
                self._try_action(reader, partial(self._follow_other_writers, reader, checkpoints, now_s))

    def _follow_other_writers(self, reader: PartitionReader, checkpoints: CheckpointScheduler, now_s: float) -> None:
        assert self._connections.client is not None
        used = self._moves.list_partitions(filter(self.serves, range(limits.SHARDS)))
        if reader.number in used or self._owns_checkpoints(reader.number):
            checkpoints.follow_other_writers(self._connections.client, now_s)
        else:
            checkpoints.postpone_following(now_s)

    def _write_checkpoint(self, reader: PartitionReader, checkpoints: CheckpointScheduler, now_s: float) -> None:
        assert self._connections.client is not None
        checkpoints.write(self._connections.client, now_s, partial(self.append, LOG_CHECKPOINTS, reader.number))

    def _owns_checkpoints(self, partition: int) -> bool:
        """Return True if this bridge serves the partition's first shard, and therefore writes its checkpoints."""
        shard_partitions = self._moves.table.partitions
        if partition in shard_partitions:
            return self.serves(shard_partitions.index(partition))
        # A partition without shards still needs one bridge to write its checkpoints.
        return self.serves(partition % limits.SHARDS)

    def close(self) -> None:
        """Close the connections. Appends in flight fail."""
        self._disconnect()
