"""The log as a bridge uses it: connected, each partition followed, messages appended, markers and checkpoints written.

**Bounds**: answers not settled yet count in the window; each call to the log has its timeout; a log that does not
answer is asked again after 0.1 to 1 s, and nothing is read from MQTT meanwhile.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable
from functools import partial

from edgewater import limits
from edgewater.errors import RetryError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.records import END
from stream_jobs.checkpoints.restore import restore
from stream_jobs.kafka_client import LogChangedError, Producer

from .checkpoint_schedule import PartitionCheckpoints
from .counters import Tally
from .in_flight import Answered, Window
from .log_connections import Client, LogConnections, client_of, producer_of
from .partition_reader import FollowedPartition
from .partition_state import PartitionBridge, Ticket
from .settings import GROUPED, BridgeSettings, parse_shards
from .shard_mover import FOLLOW_INTERVAL_S, Mover

__all__ = ["BridgeLog"]

_log = logging.getLogger(__name__)

_RETRY_S = (0.1, 1.0)


class BridgeLog:
    """For the bridge's one thread."""

    follow_interval_s = FOLLOW_INTERVAL_S

    def __init__(
        self,
        settings: BridgeSettings,
        window: Window,
        tally: Tally,
        clock: Clock,
        *,
        connect: Callable[[BridgeSettings], Client] = client_of,
        connect_producer: Callable[[BridgeSettings], Producer] = producer_of,
    ) -> None:
        self._settings = settings
        self._window = window
        self._tally = tally
        self._clock = clock
        self._connections = LogConnections(settings, connect, connect_producer)
        self._tables_fit = False
        self._mover = Mover(tally.alarm)
        self._moves = self._mover.moves
        self._follow_at_s = 0.0
        self._partitions: list[FollowedPartition] = []
        self._checkpoints: list[PartitionCheckpoints] = []
        self._dedups: dict[int, PartitionDedup] = {}
        own = frozenset() if settings.shards == GROUPED else parse_shards(settings.shards)
        self.serves: Callable[[int], bool] = lambda shard: shard in own
        """Whose markers this bridge writes, and the checkpoints of which partitions."""
        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)
        self.state = "connecting"
        self.error = ""
        """Why the log could not be used last; empty when an append has succeeded since."""

    # What the others ask

    @property
    def ready(self) -> bool:
        """Whether messages can be taken: connected, and every partition taken up."""
        return self.state == "connected"

    @property
    def partition_count(self) -> int:
        """How many partitions the log has; only when `ready` was true once."""
        return len(self._partitions)

    @property
    def table_number(self) -> int:
        """Number of the current shard table; 0 before the first is known."""
        return self._moves.number

    @property
    def moving(self) -> int:
        """How many of the served shards are not where the current table wants them."""
        return sum(map(self.serves, self._moves.pending))

    def partition_of(self, shard: int) -> int:
        """The partition that accepts the shard's records; while none does, where it goes. Only when `ready` was true
        once."""
        partition = self._moves.owner(shard, self._dedups)
        return self._moves.table.partitions[shard] if partition is None else partition

    def bridge(self, partition: int) -> PartitionBridge | None:
        """The partition's decisions, or None while it is being taken up."""
        return self._partitions[partition].bridge if partition < len(self._partitions) else None

    def status(self) -> list[dict[str, int]]:
        """Per partition: the offset that the dedup state has reached, and that of the last checkpoint."""
        return [
            {
                "partition": part.number,
                "next_offset": part.bridge.dedup.next_offset if part.bridge else -1,
                "checkpoint": checkpoints.offset,
            }
            for part, checkpoints in zip(self._partitions, self._checkpoints, strict=True)
        ]

    def append_message(self, partition: int, message: bytes, ticket: Ticket) -> None:
        """Append a device's message, or one in its place."""
        self._tally.appended += 1
        self.append(LOG_BATCHES, partition, ticket.header.device.encode(), message, ticket)

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes, ticket: Ticket | None) -> None:
        """Start an append; what becomes of it comes through the window, also when it cannot even start."""
        producer, in_use = self._connections.producer, self._connections.in_use or (0, 0)
        done = self._window.started(
            topic,
            partition,
            ticket,
            len(value),
            zlib.crc32(value),
            lambda: (in_use[0], 0 if producer is None else producer.connections),
        )
        if producer is None:
            done(-1, -1, RetryError("the log is not connected"))
            return
        crash_point("bridge.append.before")
        try:
            producer.append(topic, partition, key, value, done)
        except (RetryError, StopError) as error:
            done(-1, -1, error)
        else:
            crash_point("bridge.append.started")

    # Connecting and taking up

    def tick(self, now_s: float) -> None:
        """Connect, follow the shard tables and take up partitions where that is due; write the markers that are due.
        StopError where a person has to act."""
        if now_s >= (self._follow_at_s if self.ready else self._retry_at_s):
            self._follow_at_s = now_s + self.follow_interval_s
            self._connect_and_take_up()
        self._move()

    def _connect_and_take_up(self) -> None:
        part: FollowedPartition | None = None
        try:
            client, producer = self._connect()
            for part in self._partitions:
                self._check(part)
                if part.bridge is None:
                    self._take_up(part, client, producer)
                part.settle()
            if not self._tables_fit:
                self._mover.fix(self._dedups, client, producer)
                self._tables_fit = True
        except LogChangedError as error:
            if part is not None:
                self._drop(part)
            self._not_now(error)
        except RetryError as error:
            self._not_now(error)
            self._disconnect()
        else:
            self.state = "connected"
            self._backoff.reset()

    def _not_now(self, error: Exception) -> None:
        if self.state in ("connected", "connecting"):
            _log.warning("%s", error)
        self.state, self.error = "unreachable", str(error)
        self._retry_at_s = self._clock.monotonic_s() + self._backoff.next_s()

    def _connect(self) -> tuple[Client, Producer]:
        client, producer = self._connections.open()
        if self._mover.first_table is None:
            client.ensure_tables(client.partition_count(LOG_BATCHES), producer)
        self._mover.follow(client, producer)
        for number in range(len(self._partitions), self._mover.partition_count):
            part = FollowedPartition(number, self._connections, self._moves, self._tally)
            self._partitions.append(part)
            self._checkpoints.append(PartitionCheckpoints(part, self._settings, self._tally))
        if self._connections.begun_again():
            self._doubt()
        return client, producer

    def _check(self, part: FollowedPartition) -> None:
        """Look whether the log still has what it had, where that is in doubt."""
        if part.unchecked:
            try:
                part.check()
            except LogChangedError as error:
                self._changed(part, error)
        part.unchecked = False

    def _move(self) -> None:
        """Append the markers that are due; answers tell how it went."""
        if self.ready:
            self._mover.append_due(
                self._dedups, self.serves, lambda partition, *what: self.append(LOG_BATCHES, partition, None, *what)
            )

    def _disconnect(self) -> None:
        """Close both connections; appends under way fail, and the dedup state tells later what became of them."""
        self._mover.disconnected()
        self._doubt()
        self._connections.close()

    def _take_up(self, part: FollowedPartition, client: Client, producer: Producer) -> None:
        assert self._mover.first_table is not None
        checkpoints = self._checkpoints[part.number]
        started_s = self._clock.monotonic_s()
        crash_point("bridge.take_up.before")
        found = restore(client, part.number, self._mover.first_table)
        crash_point("bridge.take_up.after")
        for text in found.alarms:
            self._tally.alarm(text)
        if found.replace:
            checkpoints.replace(client, producer, found)
        part.take_up(found)
        self._dedups[part.number] = found.dedup
        self._tables_fit = False
        now_s = self._clock.monotonic_s()
        checkpoints.taken_up(found, now_s)
        _log.info(
            "partition %d taken up at offset %d: %d records after the checkpoint, %.2f s",
            part.number,
            found.dedup.next_offset,
            found.records_read,
            now_s - started_s,
        )

    # Answers

    def settle(self, answers: list[Answered]) -> None:
        """Take answers of appends, and into the dedup states what they confirm, reading back what is between."""
        for answered in answers:
            if answered.topic == LOG_CHECKPOINTS:
                self._checkpoints[answered.partition].answered(self._connections.client, answered)
            else:
                self._partitions[answered.partition].answered.append(answered)
        errors = [answered.error for answered in answers if answered.error is not None]
        if errors and self.ready:
            self._not_now(errors[0])
            self._disconnect()
        elif answers and self.ready:
            self.error = ""
        for part in self._partitions:
            if part.answered and part.bridge is not None:
                self._went_through(part, part.settle)
        self._move()

    def _went_through(self, part: FollowedPartition, action: Callable[[], None]) -> bool:
        """Whether it did; if not, the partition is taken up again, or the log connected to again."""
        try:
            action()
        except LogChangedError as error:
            self._changed(part, error)
        except RetryError as error:
            self._not_now(error)
            self._disconnect()
        else:
            return True
        return False

    def _changed(self, part: FollowedPartition, error: LogChangedError) -> None:
        self._tally.alarm(f"partition {part.number} is taken up again: {error}")
        self._tally.reloads += 1
        self._drop(part)
        self._doubt()
        self.state, self._retry_at_s = "taking up", 0.0

    def _doubt(self) -> None:
        for part in self._partitions:
            part.unchecked = True

    def _drop(self, part: FollowedPartition) -> None:
        part.drop()
        self._dedups.pop(part.number, None)

    def read_to_end(self, partition: int) -> bool:
        """Read what others appended to the partition; False: not now."""
        part = self._partitions[partition]
        return part.bridge is not None and self._went_through(part, lambda: part.read_back(END))

    # Checkpoints

    def checkpoint(self, now_s: float, *, all_changed: bool = False) -> None:
        """Write a checkpoint of each partition for which one is due (`all_changed`: of each that changed)."""
        for part, checkpoints in zip(self._partitions, self._checkpoints, strict=True):
            if self.ready and checkpoints.due(now_s, all_changed=all_changed) and self._keeps(part.number):
                self._went_through(part, partial(self._write_checkpoint, part, checkpoints, now_s))

    def _write_checkpoint(self, part: FollowedPartition, checkpoints: PartitionCheckpoints, now_s: float) -> None:
        assert self._connections.client is not None
        checkpoints.write(
            self._connections.client, now_s, lambda value: self.append(LOG_CHECKPOINTS, part.number, None, value, None)
        )

    def _keeps(self, partition: int) -> bool:
        """Whether the checkpoints of a partition are this bridge's to write: it serves the first shard there."""
        homes = self._moves.table.partitions
        return self.serves(homes.index(partition) if partition in homes else partition % limits.SHARDS)

    def close(self) -> None:
        """Close the connections; what is under way fails."""
        self._disconnect()
