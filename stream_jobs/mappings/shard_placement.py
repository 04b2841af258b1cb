"""Where a shard's records go, and since which table: what the mapping follows when shards move.

A table says where a shard shall be; the partition takes its records only from the IN marker of that table on. So a
place is (partition, number of the table that brought the shard there), and it counts once the partition's dedup state
has the shard by that number. A mover writes the table before any marker with its number: where no newer table was in
the log after an append was answered, no OUT can have come before that append.

**Bounds**: the dedup state of each partition that somebody waits for, dropped afterwards; every call to the log has its
timeout.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import Table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from stream_jobs.checkpoints.restore import header_of, restore
from stream_jobs.kafka_client import LogChangedError, LogRecord

__all__ = ["Log", "Look", "Place", "Watch", "places"]


class Log(Protocol):
    """What is needed of `kafka_client.LogClient`."""

    def topic_id(self, topic: str) -> str: ...

    def all_tables(self) -> list[Table]: ...

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...

    def close(self) -> None: ...


class Place(NamedTuple):
    """Where a shard's records go from table `number` on."""

    partition: int
    number: int


class Look(NamedTuple):
    """What the log had: the end of its tables, all tables where that had grown, and the places that count by now."""

    tables_end: int
    tables: list[Table]
    taken_up: frozenset[tuple[int, Place]]


def places(tables: Sequence[Table]) -> list[Place]:
    """The place of each shard by these tables, which are all that count."""
    found = [Place(partition, 1) for partition in tables[0].partitions]
    for table in tables[1:]:
        for shard, partition in enumerate(table.partitions):
            if partition != found[shard].partition:
                found[shard] = Place(partition, table.number)
    return found


class Watch:
    """Looks at the log, for one thread at a time."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._dedups: dict[int, PartitionDedup] = {}

    def look(self, tables_end: int, wanted: Mapping[int, Place]) -> Look:
        """`tables_end` is the end as known; `wanted`: shards whose place is waited for. RetryError as the log's."""
        try:
            end = self._log.offsets(LOG_TABLES, 0)[1]
            tables = self._log.all_tables() if end != tables_end or (wanted and not self._dedups) else []
            taken_up = self._taken_up(wanted, tables)
        except LogChangedError as error:
            self._dedups.clear()
            raise RetryError(f"{error}; reading it again") from None
        return Look(end, tables if end != tables_end else [], taken_up)

    def _taken_up(self, wanted: Mapping[int, Place], tables: Sequence[Table]) -> frozenset[tuple[int, Place]]:
        partitions = {place.partition for place in wanted.values()}
        self._dedups = {partition: dedup for partition, dedup in self._dedups.items() if partition in partitions}
        for partition in partitions:
            self._read_on(partition, tables)
        return frozenset(
            (shard, place)
            for shard, place in wanted.items()
            if (dedup := self._dedups.get(place.partition)) is not None
            and dedup.owns_shard(shard)
            and dedup.table_number(shard) >= place.number
        )

    def _read_on(self, partition: int, tables: Sequence[Table]) -> None:
        dedup = self._dedups.get(partition)
        if dedup is None:
            first = (tables or self._log.all_tables())[0]
            self._dedups[partition] = restore(self._log, partition, first).dedup
            return
        for record in self._log.read(
            LOG_BATCHES, partition, dedup.next_offset, self._log.offsets(LOG_BATCHES, partition)[1]
        ):
            header, body = header_of(record.value)
            marker = header is not None and not header.device
            dedup.apply(record.offset, record.append_time_ms, header, bytes(body) if marker else b"")

    def close(self) -> None:
        """Close the connection."""
        self._log.close()
