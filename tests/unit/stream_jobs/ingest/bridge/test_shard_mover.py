"""Test how a bridge rewrites shard tables after their topic was truncated."""

from collections.abc import Iterator
from typing import Any

import pytest

from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, decode_valid_tables, encode_table, first_table, next_shard_table
from edgewater.protocol.wire import decode_header
from stream_jobs.ingest.bridge.shard_mover import ShardMover
from stream_jobs.ingest.bridge.shard_moves import ShardMoveTracker, reconstruct_lost_tables
from stream_jobs.kafka.client import LogRecord

PARTITIONS = 3


class _Client:
    """A fake log client that has only the topic of the shard tables."""

    connections = 1

    def __init__(self, *tables: ShardTable) -> None:
        self.records = [LogRecord(n, 1000 + n, None, encode_table(table)) for n, table in enumerate(tables)]

    def end(self, topic: str, partition: int) -> int:
        return self.offsets(topic, partition)[1]

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        return 0, len(self.records)

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        yield from self.records[start:end]

    def all_tables(self) -> list[ShardTable]:
        return decode_valid_tables(record.value for record in self.records)

    def write_table(self, table: ShardTable, producer: Any) -> bool:
        self.records.append(LogRecord(len(self.records), 2000 + len(self.records), None, encode_table(table)))
        return self.all_tables()[table.number - 1] == table

    def partition_count(self, topic: str) -> int:
        return PARTITIONS


def _scenario(*moves: tuple[int, int]) -> list[ShardTable]:
    """Return table 1, followed by one table for each (shard, partition) move."""
    tables = [first_table(PARTITIONS)]
    for moved, to in moves:
        places = tables[-1].partitions
        tables.append(next_shard_table(tables[-1], [to if s == moved else place for s, place in enumerate(places)]))
    return tables


def _moved(tables: list[ShardTable], markers: int = 1000) -> dict[int, PartitionDedup]:
    """Return the deduplication states after this many of the due markers were written."""
    dedups = {number: PartitionDedup(number, tables[0].partitions) for number in range(PARTITIONS)}
    moves = ShardMoveTracker()
    moves.set_tables(tables)
    while markers and (due := moves.take_due_markers(dedups, lambda _: True)):
        for each in due[:markers]:
            header, body = decode_header(each.message)
            dedups[each.partition].apply(dedups[each.partition].next_offset, 0, header, bytes(body))
        for each in due:
            moves.finish_marker(each.shard)
        markers -= min(markers, len(due))
        moves.invalidate()
    return dedups


def _places(tables: list[ShardTable], dedups: dict[int, PartitionDedup]) -> list[int | None]:
    moves = ShardMoveTracker()
    moves.set_tables(tables)
    return [moves.get_owner(shard, dedups) for shard in range(limits.SHARDS)]


def _elsewhere(shard: int) -> int:
    return (first_table(PARTITIONS).partitions[shard] + 1) % PARTITIONS


@pytest.mark.parametrize("left", [0, 1, 2])
def test_lost_tables_are_rewritten_from_memory_with_an_alert(left: int) -> None:
    tables, told = _scenario((7, _elsewhere(7)), (9, _elsewhere(9))), list[str]()
    client, mover = _Client(*tables), ShardMover(told.append)
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    del client.records[left:]
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    assert client.all_tables() == tables == mover.moves.tables
    assert [f"lacks tables {left + 1} to 3" in text and "from this bridge's memory" in text for text in told] == [True]
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    assert len(told) == 1


def test_table_rewritten_by_another_process_wins() -> None:
    tables, other, told = _scenario((7, _elsewhere(7))), _scenario((8, _elsewhere(8))), list[str]()
    client, mover = _Client(*tables), ShardMover(told.append)
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    client.records = _Client(*other).records
    client.records[-1] = client.records[-1]._replace(append_time_ms=5000)
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    assert (mover.moves.tables, told) == (other, [])


def test_new_bridge_reconstructs_lost_tables_from_markers() -> None:
    tables = _scenario((7, _elsewhere(7)), (9, _elsewhere(9)), (7, (_elsewhere(7) + 1) % PARTITIONS))
    dedups, told = _moved(tables), list[str]()
    client, mover = _Client(tables[0]), ShardMover(told.append)
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    assert _places(client.all_tables(), dedups)[7] is None, "stuck without them"
    mover.repair_tables(dedups, client, None)  # type: ignore[arg-type]
    found = client.all_tables()
    assert [table.number for table in found] == [1, 2, 3, 4]
    assert found[-1].partitions == tables[-1].partitions
    assert _places(found, dedups) == list(tables[-1].partitions)
    assert mover.moves.take_due_markers(dedups, lambda _: True) == []
    assert len(told) == 1
    assert "from the markers in the partitions" in told[0]
    mover.repair_tables(dedups, client, None)  # type: ignore[arg-type]
    assert (len(told), len(client.records)) == (1, 4)


def test_reconstruction_fails_for_a_shard_between_out_and_in() -> None:
    """Only the lost table says where the shard was going."""
    tables = _scenario((7, _elsewhere(7)))
    dedups = _moved(tables, markers=1)
    client, mover = _Client(tables[0]), ShardMover(lambda text: None)
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    with pytest.raises(RetryError, match="truncated while shards moved; start a bridge that knows the tables, or rest"):
        mover.repair_tables(dedups, client, None)  # type: ignore[arg-type]
    assert client.all_tables() == tables[:1]


def test_no_table_is_reconstructed_when_none_is_lost() -> None:
    tables = _scenario((7, _elsewhere(7)))
    assert reconstruct_lost_tables(tables, _moved(tables, markers=0)) == []
    assert reconstruct_lost_tables(tables, _moved(tables)) == []
    client, mover = _Client(tables[0]), ShardMover(pytest.fail)
    mover.reload_tables(client, None)  # type: ignore[arg-type]
    client.write_table(tables[1], None)
    mover.repair_tables(_moved(tables), client, None)  # type: ignore[arg-type]
    assert mover.moves.tables == tables
