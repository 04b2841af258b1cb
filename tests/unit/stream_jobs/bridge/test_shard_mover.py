"""Test how a bridge rewrites shard tables after their topic was truncated."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import Table, counting, encode_table, first_table, following
from edgewater.protocol.wire import decode_header
from stream_jobs.bridge.shard_mover import Mover
from stream_jobs.bridge.shard_moves import Moves, missing
from stream_jobs.kafka_client import LogRecord

PARTITIONS = 3


class _Client:
    """A fake log client that has only the topic of the shard tables."""

    connections = 1

    def __init__(self, *tables: Table) -> None:
        self.records = [LogRecord(n, 1000 + n, None, encode_table(table)) for n, table in enumerate(tables)]

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        return 0, len(self.records)

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        yield from self.records[start:end]

    def all_tables(self) -> list[Table]:
        return counting(record.value for record in self.records)

    def write_table(self, table: Table, producer: Any) -> bool:
        self.records.append(LogRecord(len(self.records), 2000 + len(self.records), None, encode_table(table)))
        return self.all_tables()[table.number - 1] == table

    def partition_count(self, topic: str) -> int:
        return PARTITIONS


def _story(*moves: tuple[int, int]) -> list[Table]:
    """Return table 1, followed by one table for each (shard, partition) move."""
    tables = [first_table(PARTITIONS)]
    for moved, to in moves:
        places = tables[-1].partitions
        tables.append(following(tables[-1], [to if s == moved else place for s, place in enumerate(places)]))
    return tables


def _moved(tables: list[Table], markers: int = 1000) -> dict[int, PartitionDedup]:
    """Return the deduplication states after this many of the due markers were written."""
    dedups = {number: PartitionDedup(number, tables[0].partitions) for number in range(PARTITIONS)}
    moves = Moves()
    moves.follow(tables)
    while markers and (due := moves.due(dedups, lambda _: True)):
        for each in due[:markers]:
            header, body = decode_header(each.message)
            dedups[each.partition].apply(dedups[each.partition].next_offset, 0, header, bytes(body))
        for each in due:
            moves.settled(each.shard)
        markers -= min(markers, len(due))
        moves.changed()
    return dedups


def _places(tables: list[Table], dedups: dict[int, PartitionDedup]) -> list[int | None]:
    moves = Moves()
    moves.follow(tables)
    return [moves.owner(shard, dedups) for shard in range(limits.SHARDS)]


def _elsewhere(shard: int) -> int:
    return (first_table(PARTITIONS).partitions[shard] + 1) % PARTITIONS


@pytest.mark.parametrize("left", [0, 1, 2])
def test_lost_tables_are_rewritten_from_memory_with_an_alert(left: int) -> None:
    tables, told = _story((7, _elsewhere(7)), (9, _elsewhere(9))), list[str]()
    client, mover = _Client(*tables), Mover(told.append)
    mover.follow(client, None)  # type: ignore[arg-type]
    del client.records[left:]
    mover.follow(client, None)  # type: ignore[arg-type]
    assert client.all_tables() == tables == mover.moves.tables
    assert [f"lacks tables {left + 1} to 3" in text and "from this bridge's memory" in text for text in told] == [True]
    mover.follow(client, None)  # type: ignore[arg-type]
    assert len(told) == 1


def test_table_rewritten_by_another_process_wins() -> None:
    tables, other, told = _story((7, _elsewhere(7))), _story((8, _elsewhere(8))), list[str]()
    client, mover = _Client(*tables), Mover(told.append)
    mover.follow(client, None)  # type: ignore[arg-type]
    client.records = _Client(*other).records
    client.records[-1] = client.records[-1]._replace(append_time_ms=5000)
    mover.follow(client, None)  # type: ignore[arg-type]
    assert (mover.moves.tables, told) == (other, [])


def test_new_bridge_reconstructs_lost_tables_from_markers() -> None:
    tables = _story((7, _elsewhere(7)), (9, _elsewhere(9)), (7, (_elsewhere(7) + 1) % PARTITIONS))
    dedups, told = _moved(tables), list[str]()
    client, mover = _Client(tables[0]), Mover(told.append)
    mover.follow(client, None)  # type: ignore[arg-type]
    assert _places(client.all_tables(), dedups)[7] is None, "stuck without them"
    mover.fix(dedups, client, None)  # type: ignore[arg-type]
    found = client.all_tables()
    assert [table.number for table in found] == [1, 2, 3, 4]
    assert found[-1].partitions == tables[-1].partitions
    assert _places(found, dedups) == list(tables[-1].partitions)
    assert mover.moves.due(dedups, lambda _: True) == []
    assert len(told) == 1
    assert "from the markers in the partitions" in told[0]
    mover.fix(dedups, client, None)  # type: ignore[arg-type]
    assert (len(told), len(client.records)) == (1, 4)


def test_reconstruction_fails_for_a_shard_between_out_and_in() -> None:
    """Only the lost table says where the shard was going."""
    tables = _story((7, _elsewhere(7)))
    dedups = _moved(tables, markers=1)
    client, mover = _Client(tables[0]), Mover(lambda text: None)
    mover.follow(client, None)  # type: ignore[arg-type]
    with pytest.raises(RetryError, match="truncated while shards moved; start a bridge that knows the tables, or rest"):
        mover.fix(dedups, client, None)  # type: ignore[arg-type]
    assert client.all_tables() == tables[:1]


def test_no_table_is_reconstructed_when_none_is_lost() -> None:
    tables = _story((7, _elsewhere(7)))
    assert missing(tables, _moved(tables, markers=0)) == []
    assert missing(tables, _moved(tables)) == []
    client, mover = _Client(tables[0]), Mover(pytest.fail)
    mover.follow(client, None)  # type: ignore[arg-type]
    client.write_table(tables[1], None)
    mover.fix(_moved(tables), client, None)  # type: ignore[arg-type]
    assert mover.moves.tables == tables
