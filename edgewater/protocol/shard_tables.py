"""Shard tables: numbered assignments of shards to log partitions, stored in the log itself.

Each table is a record in the topic `edgewater.tables`, which bridges and workers read from the start. A record is valid
only if its number is one more than that of the last valid record. If two processes write table 1 at the same time, all
readers therefore agree on the first. Weights and loads affect the assignment only through such a record.

Guarantees: the log retains all tables, so rereading them gives the same result.

Limits: a table has exactly SHARDS entries, with partition numbers below 10,000.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS, require_supported_version
from edgewater.protocol.decoding_types import prepare_type

from .sharding import shard_table

_VERSION = 1
PARTITIONS_MAX = 1000
"""The largest number of partitions that Edgewater creates for a log."""
_PARTITIONS_READ_MAX = 10_000


class ShardTable(msgspec.Struct, array_like=True, frozen=True):
    """`partitions[shard]` is the partition that owns the shard from table `number` on."""

    version: int
    number: int
    partitions: tuple[int, ...]


def first_table(partition_count: int) -> ShardTable:
    """Return table 1 of a new deployment, which assigns shards by a hash ring of equally weighted partitions."""
    return ShardTable(_VERSION, 1, _assign_by_ring(partition_count))


def _assign_by_ring(partition_count: int) -> tuple[int, ...]:
    owners = shard_table({f"partition-{partition}": 1.0 for partition in range(partition_count)})
    return tuple(int(owner.removeprefix("partition-")) for owner in owners)


def next_shard_table(current: ShardTable, partitions: Sequence[int]) -> ShardTable:
    """Return the table that follows `current`, with the given assignment."""
    return ShardTable(_VERSION, current.number + 1, tuple(partitions))


def spread_to_new_partitions(current: ShardTable, partition_count: int, before: int) -> ShardTable:
    """Return the table that follows `current` after the log has grown from `before` to `partition_count` partitions.

    The shards that the ring assigns to the new partitions move there, which is about their fair share. No other shard
    moves.
    """
    ring = _assign_by_ring(partition_count)
    partitions = list(current.partitions)
    for shard, owner in enumerate(ring):
        if owner >= before:
            partitions[shard] = owner
    return next_shard_table(current, partitions)


def encode_table(table: ShardTable) -> bytes:
    """Return the value of the log record."""
    return msgspec.msgpack.encode(table)


def decode_table(data: bytes) -> ShardTable:
    """Decode the value of a log record. Raise DecodeError if it is invalid, and StopError if it has a newer version."""
    require_supported_version(data, _VERSION, "shard table")
    try:
        table = msgspec.msgpack.decode(data, type=prepare_type(ShardTable))
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a shard table: {error}") from None
    if table.version != _VERSION:
        raise DecodeError(f"shard table of version {table.version}; versions are numbered from {_VERSION}")
    if len(table.partitions) != limits.SHARDS or not all(0 <= p < _PARTITIONS_READ_MAX for p in table.partitions):
        raise DecodeError(f"shard table {table.number} does not name a partition for each of {limits.SHARDS} shards")
    return table


def newest_table(records: Iterable[bytes]) -> ShardTable | None:
    """Return the current table, or None if there is none yet. Raise StopError if a record has a newer version."""
    tables = decode_valid_tables(records)
    return tables[-1] if tables else None


def decode_valid_tables(records: Iterable[bytes]) -> list[ShardTable]:
    """Return the valid tables in order, so that table n is at index n - 1.

    Records that are undecodable or out of sequence are skipped. Raise StopError if a record has a newer version.
    """
    tables: list[ShardTable] = []
    for data in records:
        try:
            table = decode_table(data)
        except DecodeError:
            continue
        if table.number == len(tables) + 1:
            tables.append(table)
    return tables
