"""Which partition of the log takes which shard of devices: numbered tables, recorded in the log itself.

A table is a record of the log topic `edgewater.tables`. Bridges and workers read that topic from its start
and dedup state it: a record counts iff its number is the last counting number + 1, so two processes that write
table 1 at the same moment agree on the first. Weights and loads enter only through such a record.

**Delivery**: the log keeps all tables; deduplicating them again gives the same table.
**Bounds**: exactly SHARDS entries, partitions below 10,000.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import UNREADABLE, stop_at_newer

from .sharding import shard_table

__all__ = [
    "PARTITIONS_MAX",
    "Table",
    "counting",
    "decode_table",
    "encode_table",
    "first_table",
    "following",
    "newest_table",
    "spread",
]

_VERSION = 1
PARTITIONS_MAX = 1000
"""Of one log, as Edgewater makes them."""
_PARTITIONS_READ_MAX = 10_000


class Table(msgspec.Struct, array_like=True, frozen=True):
    """`partitions[shard]` is the partition that owns the shard from table `number` on."""

    version: int
    number: int
    partitions: tuple[int, ...]


def first_table(partition_count: int) -> Table:
    """Table 1 of a new deployment: the ring over equal partitions."""
    return Table(_VERSION, 1, _by_ring(partition_count))


def _by_ring(partition_count: int) -> tuple[int, ...]:
    owners = shard_table({f"partition-{partition}": 1.0 for partition in range(partition_count)})
    return tuple(int(owner.removeprefix("partition-")) for owner in owners)


def following(current: Table, partitions: Sequence[int]) -> Table:
    """The table after `current`."""
    return Table(_VERSION, current.number + 1, tuple(partitions))


def spread(current: Table, partition_count: int, before: int) -> Table:
    """The table after `current` when `before` partitions became `partition_count`: shards that the ring gives to the
    new ones go there, about their part of all, and no other shard moves."""
    ring = _by_ring(partition_count)
    return following(
        current, [new if new >= before else old for old, new in zip(current.partitions, ring, strict=True)]
    )


def encode_table(table: Table) -> bytes:
    """The record's value."""
    return msgspec.msgpack.encode(table)


def decode_table(data: bytes) -> Table:
    """The table in a record's value; DecodeError when it is none, StopError when it is of a newer version."""
    stop_at_newer(data, _VERSION, "shard table")
    try:
        table = msgspec.msgpack.decode(data, type=Table)
    except UNREADABLE as error:
        raise DecodeError(f"not a shard table: {error}") from None
    if table.version != _VERSION:
        raise DecodeError(f"shard table of version {table.version}; versions are numbered from {_VERSION}")
    if len(table.partitions) != limits.SHARDS or not all(0 <= p < _PARTITIONS_READ_MAX for p in table.partitions):
        raise DecodeError(f"shard table {table.number} does not name a partition for each of {limits.SHARDS} shards")
    return table


def newest_table(records: Iterable[bytes]) -> Table | None:
    """The current table, or None before the first. Records that do not count, or are none, are passed over;
    StopError where one is of a newer version."""
    tables = counting(records)
    return tables[-1] if tables else None


def counting(records: Iterable[bytes]) -> list[Table]:
    """All tables that count, in order: the table number n is at n - 1. StopError where one is of a newer version."""
    tables: list[Table] = []
    for data in records:
        try:
            table = decode_table(data)
        except DecodeError:
            continue
        if table.number == len(tables) + 1:
            tables.append(table)
    return tables
