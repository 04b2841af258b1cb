"""Deduplication forgets the sessions of imports and replays, without expiring those of the device's own agent."""

import pytest

from edgewater import limits
from edgewater.protocol import wire
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.names import new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.state_deltas import pack_chunks
from edgewater.protocol.streams import IMPORTED, REPLAYED

START_MS = 1_790_000_000_000
DAY_MS = 86_400_000
DEVICE = "pump"
TABLE = [0] * limits.SHARDS


def epoch_of(day: int) -> int:
    return new_epoch((START_MS + day * DAY_MS) * 1000, 7, 0)


def batch(day: int, seq: int = 1, function: str = IMPORTED) -> wire.Header:
    """Return a batch of the session that was created on `day`."""
    header = {"device": DEVICE, "epoch": epoch_of(day), "seq": seq, "rows": 1, "stream": "s", "function": function}
    return wire.parse_message_header(wire.encode_batch(b"x", **header))


def close(day: int, seq: int = 1, from_file: bool = True) -> wire.Header:
    message = wire.encode_close(device=DEVICE, epoch=epoch_of(day), seq_last=seq, from_file=from_file)
    return wire.parse_message_header(message)


def apply(dedup: PartitionDedup, day: int, *headers: wire.Header) -> list[Outcome]:
    return [dedup.apply(dedup.next_offset, START_MS + day * DAY_MS, header).outcome for header in headers]


def copy(dedup: PartitionDedup) -> PartitionDedup:
    return PartitionDedup.from_bytes(dedup.to_bytes())


def import_daily(days: range, function: str = IMPORTED) -> PartitionDedup:
    """Import on each of the days. The state is stored and opened again after each import."""
    dedup = PartitionDedup(0, TABLE)
    for day in days:
        assert apply(dedup, day, batch(day, function=function)) == [Outcome.ACCEPTED]
        if day - 1 in days:
            assert apply(dedup, day, close(day - 1)) == [Outcome.CLOSED]
        dedup = copy(dedup)
    return dedup


@pytest.mark.parametrize("function", [IMPORTED, REPLAYED])
def test_state_levels_off_and_a_forgotten_file_is_not_stored_again(function: str) -> None:
    dedup = import_daily(range(1, 60), function)
    assert sorted(dedup.epochs()) == [(DEVICE, epoch_of(day)) for day in range(29, 60)]
    assert apply(dedup, 60, batch(28, function=function)) == [Outcome.EXPIRED]


def test_agent_that_was_offline_during_the_imports_delivers_its_backlog() -> None:
    dedup = import_daily(range(1, 60))
    assert not dedup.is_expired(DEVICE, epoch_of(0))
    assert apply(dedup, 60, batch(0, function="level")) == [Outcome.ACCEPTED]


def test_interrupted_import_continues_after_newer_ones_were_forgotten() -> None:
    dedup = PartitionDedup(0, TABLE)
    apply(dedup, 1, batch(0), batch(1), close(1))
    assert apply(dedup, 40, batch(1), batch(0, seq=2)) == [Outcome.EXPIRED, Outcome.ACCEPTED]


def test_agent_with_a_function_named_replay_is_still_protected_from_an_old_disk_image() -> None:
    dedup = PartitionDedup(0, TABLE)
    apply(dedup, 0, batch(0, function="level"), batch(0, 2, REPLAYED), close(0, 2, from_file=False))
    assert apply(dedup, 40, batch(0, function="level")) == [Outcome.EXPIRED]


def test_delta_has_the_time_of_a_device_whose_only_session_was_forgotten() -> None:
    dedup = PartitionDedup(0, TABLE)
    apply(dedup, 0, batch(0), close(0))
    snapshot = dedup.to_bytes(changed_later=True)
    dedup.mark_saved()
    apply(dedup, 40, batch(0))
    restored = PartitionDedup.from_bytes(pack_chunks([snapshot, dedup.encode_delta()]))
    assert restored.epochs() == {}
    assert apply(restored, 40, batch(0)) == [Outcome.EXPIRED]


@pytest.mark.parametrize("into_older", [True, False])
def test_merge_with_a_state_from_the_middle_of_an_import_does_not_bring_it_back(into_older: bool) -> None:
    older = PartitionDedup(0, TABLE)
    apply(older, 1, batch(0, function="level"), batch(1))
    newer = PartitionDedup(0, TABLE)
    apply(newer, 1, batch(1), batch(1, 2), close(1, 2))
    apply(newer, 40, batch(40))

    target, source = (copy(older), copy(newer)) if into_older else (copy(newer), copy(older))
    target.merge_acknowledged(shard_of(DEVICE), source)
    assert target.epochs()[DEVICE, epoch_of(40)].from_file
    assert apply(target, 40, batch(1, 1), batch(1, 2)) == [Outcome.EXPIRED] * 2
    assert apply(target, 40, batch(0, 2, "level")) == [Outcome.ACCEPTED]


def test_worker_behind_deleted_records_reaches_the_results_and_the_state_of_the_bridge() -> None:
    records = [
        (1, batch(1)),
        (1, batch(1, 2)),
        (2, close(1, 2)),
        (2, batch(2)),
        (40, batch(40)),
        (80, batch(1, 2)),
        (80, batch(0, function="level")),
    ]

    def read_from(dedup: PartitionDedup, start: int) -> list[Outcome]:
        dedup.next_offset = start
        return [outcome for day, header in records[start:] for outcome in apply(dedup, day, header)]

    bridge = PartitionDedup(0, TABLE)
    wanted = read_from(bridge, 0)
    assert wanted[-2:] == [Outcome.EXPIRED, Outcome.ACCEPTED]
    for start in (1, 5, 6):
        worker = PartitionDedup(0, TABLE)
        start_ms = START_MS + records[start][0] * DAY_MS
        worker.skip_deleted_records(bridge, start, [header for _, header in records[start:]], start_ms)
        assert read_from(worker, start) == wanted[start:], start
        assert worker.to_bytes() == bridge.to_bytes(), start
