"""Find out where each shard currently is, by restoring every partition's deduplication state from the message log.

A shard is a group of devices, and the shard table assigns it to a partition. It is moved by markers, which are control
records that close it in the old partition and carry its deduplication state to the new one.

Guarantees: `refresh()` only reads. `finish_moves()` appends due markers as a bridge would, and it is harmless if a
bridge does so at the same time.

Limits: the deduplication states of all partitions are in memory. Every call to the log has a timeout.
"""

from collections.abc import Callable, Iterator
from typing import Protocol

from edgewater import limits
from edgewater.errors import RetryError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.records import END
from stream_jobs.checkpoints.restore import restore_partition, try_decode_header
from stream_jobs.checkpoints.truncation_check import read_verified
from stream_jobs.ingest.bridge.shard_mover import describe_oversized_marker
from stream_jobs.ingest.bridge.shard_moves import ShardMoveTracker, list_handovers, next_due_marker
from stream_jobs.kafka.client import LogChangedError, LogRecord, Producer

ATTEMPTS_MAX = 5


class PlacementLogClient(Protocol):
    """The methods of `kafka_client.LogClient` that this module uses."""

    def all_tables(self) -> list[ShardTable]: ...

    def partition_count(self, topic: str) -> int: ...

    def topic_id(self, topic: str) -> str: ...

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...


class CurrentPlacement:
    """The shard tables and deduplication states as of the last `refresh()`."""

    def __init__(self, client: PlacementLogClient) -> None:
        self._client = client
        self.tables: list[ShardTable] = []
        self.dedups: dict[int, PartitionDedup] = {}
        self._last_crcs: dict[int, int | None] = {}

    def refresh(self) -> None:
        """Read the records appended since the last call. If some have been deleted, restore from the checkpoints again.

        Raise StopError if there is no shard table yet, and RetryError if the log is unavailable.
        """
        for attempts_left in reversed(range(ATTEMPTS_MAX)):
            try:
                self._refresh_once()
            except LogChangedError as error:
                self.dedups.clear()
                if not attempts_left:
                    raise RetryError(f"{error}; it changes faster than it can be read, try again") from None
            else:
                return

    def _refresh_once(self) -> None:
        self.tables = self._client.all_tables()
        if not self.tables:
            raise StopError("the log has no shard table yet; start a bridge (`edgewater bridge run`), which writes it")
        for partition in range(self._client.partition_count(LOG_BATCHES)):
            self._catch_up(partition)

    def _catch_up(self, partition: int) -> None:
        dedup = self.dedups.get(partition)
        if dedup is None:
            restored = restore_partition(self._client, partition, self.tables[0])
            self.dedups[partition] = restored.dedup
            self._last_crcs[partition] = restored.last_crc
            return
        for record in read_verified(self._client, partition, dedup.next_offset, self._last_crcs[partition], END):
            header, body = try_decode_header(record.value)
            is_marker = header is not None and not header.device
            dedup.apply(record.offset, record.append_time_ms, header, bytes(body) if is_marker else b"")
            self._last_crcs[partition] = record.crc32

    @property
    def table(self) -> ShardTable:
        """The current shard table."""
        return self.tables[-1]

    def pending_shards(self) -> list[int]:
        """Return the shards that are not yet in the partition that the current table assigns them to."""
        return [
            shard
            for shard in range(limits.SHARDS)
            if next_due_marker(shard, list_handovers(self.tables, shard), self.dedups) is not None
        ]

    def finish_moves(self, producer: Producer, on_progress: Callable[[int], None]) -> None:
        """Move every pending shard, calling `on_progress` with the number that remain before each round.

        Raise StopError if a shard's state is too large to be moved.
        """
        while pending := self.pending_shards():
            on_progress(len(pending))
            moves = ShardMoveTracker()
            moves.set_tables(self.tables)
            for marker in moves.take_due_markers(self.dedups, lambda _: True):
                if not marker.message:
                    raise StopError(describe_oversized_marker(marker))
                crash_point("shards.finish.before")
                producer.append_now(LOG_BATCHES, marker.partition, None, marker.message)
                crash_point("shards.finish.after")
            self.refresh()
