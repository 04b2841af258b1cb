"""Test how due markers and shard owners are derived from shard tables and deduplication states."""

import random

import pytest

from edgewater import limits
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.names import new_epoch
from edgewater.protocol.shard_tables import ShardTable, first_table, next_shard_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import Kind, decode_header, encode_batch, encode_close, parse_message_header
from stream_jobs.ingest.bridge.shard_mover import describe_oversized_marker
from stream_jobs.ingest.bridge.shard_moves import (
    MARKER_BYTES_MAX,
    DueMarker,
    Handover,
    ShardMoveTracker,
    find_owner,
    list_handovers,
    next_due_marker,
)

SHARD = shard_of("dev-1")


def _tables(*places: int) -> list[ShardTable]:
    """Return successive tables that put SHARD in these partitions. All other shards stay in partition 0."""
    found = [ShardTable(1, 1, tuple(places[0] if shard == SHARD else 0 for shard in range(limits.SHARDS)))]
    for place in places[1:]:
        found.append(next_shard_table(found[-1], [place if s == SHARD else 0 for s in range(limits.SHARDS)]))
    return found


def _dedups(tables: list[ShardTable], count: int = 3) -> dict[int, PartitionDedup]:
    return {number: PartitionDedup(number, tables[0].partitions) for number in range(count)}


def _land(dedups: dict[int, PartitionDedup], due: DueMarker) -> None:
    header, body = decode_header(due.message)
    dedups[due.partition].apply(dedups[due.partition].next_offset, 0, header, bytes(body))


def test_handovers_list_only_the_tables_that_move_the_shard() -> None:
    assert list_handovers(_tables(0, 0, 1, 1, 0), SHARD) == [Handover(3, 0, 1), Handover(5, 1, 0)]
    assert list_handovers([first_table(3)], SHARD) == []


def test_markers_of_several_pending_tables_are_due_in_order() -> None:
    tables = _tables(0, 1, 2, 0)
    dedups, path = _dedups(tables), list_handovers(tables, SHARD)
    seen = []
    while (due := next_due_marker(SHARD, path, dedups)) is not None:
        seen.append((due.kind, due.partition, due.number, find_owner(SHARD, 0, path, dedups)))
        _land(dedups, due)
    assert seen == [
        (Kind.OUT, 0, 2, 0), (Kind.IN, 1, 2, None), (Kind.OUT, 1, 3, 1), (Kind.IN, 2, 3, None),
        (Kind.OUT, 2, 4, 2), (Kind.IN, 0, 4, None),
    ]  # fmt: skip
    assert find_owner(SHARD, 0, path, dedups) == 0


def test_no_marker_or_owner_while_a_partition_is_not_restored() -> None:
    tables = _tables(0, 1)
    dedups, path = _dedups(tables), list_handovers(tables, SHARD)
    del dedups[1]
    assert next_due_marker(SHARD, path, dedups) is None
    assert find_owner(SHARD, 0, path, dedups) is None
    moves = ShardMoveTracker()
    moves.set_tables(tables)
    assert moves.take_due_markers(dedups, lambda _: True) == []
    assert moves.pending == {SHARD}
    dedups = _dedups(tables)
    assert [due.kind for due in moves.take_due_markers(dedups, lambda _: True)] == [Kind.OUT]


def test_lost_out_marker_is_due_again_and_the_later_owner_wins() -> None:
    tables = _tables(0, 1)
    dedups, path = _dedups(tables), list_handovers(tables, SHARD)
    for _ in range(2):
        due = next_due_marker(SHARD, path, dedups)
        assert due is not None
        _land(dedups, due)
    dedups[0] = PartitionDedup(0, tables[0].partitions)
    assert find_owner(SHARD, 0, path, dedups) == 1
    due = next_due_marker(SHARD, path, dedups)
    assert due is not None
    assert (due.kind, due.partition) == (Kind.OUT, 0)
    _land(dedups, due)
    assert next_due_marker(SHARD, path, dedups) is None


def test_only_the_serving_bridge_has_one_marker_per_shard_in_flight() -> None:
    tables = _tables(0, 1)
    dedups, moves = _dedups(tables), ShardMoveTracker()
    moves.set_tables(tables)
    assert moves.take_due_markers(dedups, lambda _: False) == []
    assert len(moves.take_due_markers(dedups, lambda _: True)) == 1
    assert moves.take_due_markers(dedups, lambda _: True) == []
    moves.finish_marker(SHARD)
    assert len(moves.take_due_markers(dedups, lambda _: True)) == 1


def _opened(dedup: PartitionDedup, device: str, count: int) -> None:
    """Record this many producer sessions of a device that restarted every ten minutes and is now off."""
    lot = random.Random(device)
    for start in range(count):
        at_s = 1_790_000_000 + start * 600 + lot.randrange(9)
        epoch = new_epoch(at_s * 1_000_000, lot.getrandbits(32), 0)
        one = encode_batch(b"", device=device, epoch=epoch, seq=1, rows=1, stream="s")
        for message in (one, encode_close(device=device, epoch=epoch, seq_last=1)):
            dedup.apply(dedup.next_offset, at_s * 1000 + lot.randrange(900), parse_message_header(message))


def test_shard_with_thirty_days_of_sessions_can_move() -> None:
    """Four devices have 345 KB of state, which the IN marker carries compressed."""
    tables = _tables(0, 1)
    dedups, path = _dedups(tables), list_handovers(tables, SHARD)
    names = [name for name in (f"solar-{n}" for n in range(5000)) if shard_of(name) == SHARD][:4]
    for name in names:
        _opened(dedups[0], name, 4320)
    state = dedups[0].shard_state(SHARD)
    while (due := next_due_marker(SHARD, path, dedups)) is not None:
        assert 0 < due.in_bytes < MARKER_BYTES_MAX / 3
        _land(dedups, due)
    assert len(state) > 340_000
    assert dedups[1].owns_shard(SHARD)
    assert dedups[1].shard_state(SHARD) == state


def test_oversized_shard_is_not_released_and_is_reported_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stream_jobs.ingest.bridge.shard_moves.MARKER_BYTES_MAX", 1000)
    tables = _tables(0, 1)
    dedups, moves = _dedups(tables), ShardMoveTracker()
    moves.set_tables(tables)
    _opened(dedups[0], "dev-1", 100)
    (due,) = moves.take_due_markers(dedups, lambda _: True)
    assert due.message == b""
    assert due.in_bytes > 1000
    assert "stays in partition 0" in describe_oversized_marker(due)
    assert moves.take_due_markers(dedups, lambda _: True) == []
    moves.invalidate()
    assert len(moves.take_due_markers(dedups, lambda _: True)) == 1


def test_shard_that_grew_before_a_late_out_marker_does_not_stop_the_bridge(monkeypatch: pytest.MonkeyPatch) -> None:
    """A bridge was paused with OUT in flight. The state may grow by a quarter of a record without an alert."""
    tables = _tables(0, 1)
    dedups, path = _dedups(tables), list_handovers(tables, SHARD)
    _opened(dedups[0], "dev-1", 100)
    out = next_due_marker(SHARD, path, dedups)
    assert out is not None
    monkeypatch.setattr("stream_jobs.ingest.bridge.shard_moves.MARKER_BYTES_MAX", out.in_bytes)
    _opened(dedups[0], "dev-1", 120)
    _land(dedups, out)
    came = next_due_marker(SHARD, path, dedups)
    assert came is not None
    assert (came.kind, bool(came.message)) == (Kind.IN, True)
    monkeypatch.setattr("edgewater.limits.LOG_RECORD_BYTES_MAX", out.in_bytes)
    came = next_due_marker(SHARD, path, dedups)
    assert came is not None
    assert (came.kind, came.message) == (Kind.IN, b"")
    assert "cannot move to partition 1" in describe_oversized_marker(came)
