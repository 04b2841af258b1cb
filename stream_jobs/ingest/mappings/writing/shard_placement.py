"""Track which partition each shard's records go to, so that a mapping can follow shard moves.

A shard is a group of devices, chosen by a hash of their names. When a shard moves, an OUT marker record ends it in the
old partition of the message log, and an IN marker begins it in the new one.

A shard table says where a shard should be, but the partition accepts its records only after that table's IN marker. So
a placement is (partition, number of the table that moved the shard there). It takes effect once the partition's
deduplication state owns the shard under that number.

A table is always written before any marker with its number. So if the log has no newer table after an append was
acknowledged, no OUT marker can precede that append.

Limits: a partition's deduplication state is in memory only while a shard is awaited there. Every call to the log has a
timeout.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from stream_jobs.checkpoints.restore import restore_partition, try_decode_header
from stream_jobs.kafka.client import LogChangedError, LogRecord

POLL_RECORDS_MAX = 20_000
"""A poll reads at most this many records of a partition, because the appends of other shards may be waiting for it."""


class WatcherLogClient(Protocol):
    """The methods of `kafka_client.LogClient` that the watcher uses."""

    def topic_id(self, topic: str) -> str: ...

    def all_tables(self) -> list[ShardTable]: ...

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def end(self, topic: str, partition: int) -> int: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...

    def close(self) -> None: ...


class ShardPlacement(NamedTuple):
    """The partition that a shard's records go to, starting with shard table `number`."""

    partition: int
    number: int


class PlacementPoll(NamedTuple):
    """The result of one poll.

    `tables` has all shard tables if their topic's end offset has changed, and is otherwise empty. `arrived` has the
    awaited (shard, placement) pairs that are now in effect.
    """

    tables_end: int
    tables: list[ShardTable]
    arrived: frozenset[tuple[int, ShardPlacement]]


def compute_placements(tables: Sequence[ShardTable]) -> list[ShardPlacement]:
    """Return the placement of each shard. `tables` must be all valid shard tables."""
    placements = [ShardPlacement(partition, 1) for partition in tables[0].partitions]
    for table in tables[1:]:
        for shard, partition in enumerate(table.partitions):
            if partition != placements[shard].partition:
                placements[shard] = ShardPlacement(partition, table.number)
    return placements


class PlacementWatcher:
    """Polls the log for new shard tables and completed moves. Use it from one thread at a time."""

    def __init__(self, log: WatcherLogClient) -> None:
        self._log = log
        self._dedups: dict[int, PartitionDedup] = {}

    def poll(self, tables_end: int, awaited: Mapping[int, ShardPlacement]) -> PlacementPoll:
        """Check for tables beyond the offset `tables_end`, and for the arrival of the `awaited` shards.

        Raise RetryError if the log is unavailable or has changed.
        """
        try:
            end = self._log.end(LOG_TABLES, 0)
            tables = self._log.all_tables() if end != tables_end or (awaited and not self._dedups) else []
            arrived = self._find_arrived(awaited, tables)
        except LogChangedError as error:
            self._dedups.clear()
            raise RetryError(f"{error}; reading it again") from None
        return PlacementPoll(end, tables if end != tables_end else [], arrived)

    def _find_arrived(
        self, awaited: Mapping[int, ShardPlacement], tables: Sequence[ShardTable]
    ) -> frozenset[tuple[int, ShardPlacement]]:
        partitions = {placement.partition for placement in awaited.values()}
        self._dedups = {partition: dedup for partition, dedup in self._dedups.items() if partition in partitions}
        for partition in partitions:
            self._catch_up(partition, tables)

        arrived = set()
        for shard, placement in awaited.items():
            dedup = self._dedups[placement.partition]
            if dedup.owns_shard(shard) and dedup.table_number(shard) >= placement.number:
                arrived.add((shard, placement))
        return frozenset(arrived)

    def _catch_up(self, partition: int, tables: Sequence[ShardTable]) -> None:
        dedup = self._dedups.get(partition)
        if dedup is None:
            first_table = (tables or self._log.all_tables())[0]
            self._dedups[partition] = restore_partition(self._log, partition, first_table, POLL_RECORDS_MAX).dedup
            return

        _, end = self._log.offsets(LOG_BATCHES, partition)
        until = min(end, dedup.next_offset + POLL_RECORDS_MAX)
        for record in self._log.read(LOG_BATCHES, partition, dedup.next_offset, until):
            header, body = try_decode_header(record.value)
            is_marker = header is not None and not header.device
            dedup.apply(record.offset, record.append_time_ms, header, bytes(body) if is_marker else b"")

    def close(self) -> None:
        self._log.close()
