"""Property tests for the deduplicator: each batch is accepted once, however records are duplicated or reordered."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from edgewater import limits
from edgewater.errors import RejectError
from edgewater.protocol import wire
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.names import new_epoch
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.state_deltas import pack_chunks
from edgewater.protocol.wire import GapReason, Kind, decode_header, encode_marker

TABLE = tuple(0 for _ in range(limits.SHARDS))
NOW_US = 1_790_000_000_000_000
EPOCHS = [new_epoch(NOW_US, n, 0) for n in range(3)]
DEVICES = ["dev-1", "dev-2"]
_BODY = wire.encode_columns([wire.Column("i", "int64", 1, None, (bytes(8),))])


def batch(device: str, epoch: int, seq: int) -> wire.Header:
    """The header of one batch."""
    return decode_header(wire.encode_batch(_BODY, device=device, epoch=epoch, seq=seq, rows=1, stream="s"))[0]


def skip(device: str, epoch: int, first: int, last: int) -> wire.Header:
    """The header of a gap record."""
    return decode_header(
        wire.encode_skip(device=device, epoch=epoch, seq_first=first, seq_last=last, reason=GapReason.DROPPED)
    )[0]


def close(device: str, epoch: int, seq: int) -> wire.Header:
    """The header of a close record."""
    return decode_header(wire.encode_close(device=device, epoch=epoch, seq_last=seq))[0]


records = st.lists(
    st.tuples(st.sampled_from(DEVICES), st.sampled_from(EPOCHS), st.integers(1, 8), st.integers(0, 3), st.booleans()),
    max_size=120,
)


@given(records)
def test_dedup_covers_each_seq_once_and_in_order_for_any_log(found: list[tuple[str, int, int, int, bool]]) -> None:
    dedup = PartitionDedup(0, TABLE)
    covered: dict[tuple[str, int], int] = {}
    for offset, (device, epoch, seq, span, is_skip) in enumerate(found):
        header = skip(device, epoch, seq, seq + span) if is_skip else batch(device, epoch, seq)
        verdict = dedup.apply(offset, 1000, header)
        before = covered.get((device, epoch), 0)
        if verdict.outcome is Outcome.ACCEPTED:
            assert verdict.seq_first == before + 1 <= verdict.seq_last == header.seq_last
            assert header.seq_first <= verdict.seq_first
            covered[device, epoch] = verdict.seq_last
        else:
            assert header.seq_last <= before or header.seq_first > before + 1
        assert dedup.acknowledged(device, epoch) == covered.get((device, epoch), 0)


@given(st.integers(0, 1 << 32))
def test_dedup_accepts_each_batch_once_among_any_duplicates(seed: int) -> None:
    generator = random.Random(seed)
    count = generator.randint(1, 12)
    log = [generator.randint(1, count) for _ in range(30)]
    for seq in range(1, count + 1):
        log.append(seq)
        log += [generator.randint(1, count) for _ in range(generator.randint(0, 4))]
    dedup = PartitionDedup(0, TABLE)
    accepted = []
    for offset, seq in enumerate(log):
        if dedup.apply(offset, 1, batch("dev-1", EPOCHS[0], seq)).outcome is Outcome.ACCEPTED:
            accepted.append(seq)
    assert accepted == list(range(1, count + 1)), f"seed {seed}"


@given(records, st.integers(0, 120))
def test_dedup_state_restored_at_any_record_behaves_like_the_original(
    found: list[tuple[str, int, int, int, bool]], cut: int
) -> None:
    dedup = PartitionDedup(0, TABLE)
    other = dedup
    for offset, (device, epoch, seq, span, is_skip) in enumerate(found):
        if offset == cut:
            other = PartitionDedup.from_bytes(dedup.to_bytes())
        header = skip(device, epoch, seq, seq + span) if is_skip else batch(device, epoch, seq)
        verdict = dedup.apply(offset, 5, header)
        if other is not dedup:
            assert other.apply(offset, 5, header) == verdict
    assert other.to_bytes() == dedup.to_bytes()


@given(records, st.lists(st.booleans(), min_size=120, max_size=120), st.integers(0, 20))
def test_dedup_snapshot_plus_later_changes_equals_the_current_state(
    found: list[tuple[str, int, int, int, bool]], keeps: list[bool], days: int
) -> None:
    dedup = PartitionDedup(0, TABLE)
    pieces = [dedup.to_bytes(changed_later=True)]
    dedup.mark_saved()
    for offset, (device, epoch, seq, span, is_close) in enumerate(found):
        header = close(device, epoch, seq) if is_close else skip(device, epoch, seq, seq + span)
        dedup.apply(offset, 1000 + offset * days * 86_400_000, header)
        if keeps[offset]:
            changes = dedup.encode_delta()
            assert changes is not None
            pieces.append(changes)
            dedup.mark_saved()
            assert PartitionDedup.from_bytes(pack_chunks(pieces)).to_bytes() == dedup.to_bytes()
    out = encode_marker(Kind.OUT, shard=shard_of("dev-1"), table_number=2)
    dedup.apply(len(found), 1000, decode_header(out)[0])
    assert dedup.encode_delta() is None


@given(st.lists(st.tuples(st.integers(1, 6), st.booleans()), max_size=40), st.integers(0, 40), st.integers(0, 40))
def test_dedup_of_a_truncated_log_closes_no_epoch_that_bridges_keep_open(
    found: list[tuple[int, bool]], kept: int, start: int
) -> None:
    """Otherwise the worker would turn rows into dead letters after the device was told that they are durable."""
    once, log = PartitionDedup(0, TABLE), []
    for seq, closes in found:
        closable = seq <= once.acknowledged("dev-1", EPOCHS[0])  # bridges append no others
        log.append(close("dev-1", EPOCHS[0], seq) if closes and closable else batch("dev-1", EPOCHS[0], seq))
        once.apply(once.next_offset, 1000 + len(log), log[-1])
    again, behind = PartitionDedup.from_bytes(once.to_bytes()), PartitionDedup(0, TABLE)
    again.rewind(TABLE)
    bridge = PartitionDedup(0, TABLE)
    for offset, header in enumerate(log[:kept]):
        again.apply(offset, 1001 + offset, header)
        bridge.apply(offset, 1001 + offset, header)
    start = min(start, len(log))
    behind.skip_deleted_records(once, start, log[start:])
    for offset, header in enumerate(log[start:], start):
        behind.apply(offset, 1001 + offset, header)
    for worker, others in ((again, bridge), (behind, once)):
        for key, state in worker.epochs().items():
            assert not state.closed_at_ms or others.epochs()[key].closed_at_ms


@given(st.binary(max_size=200))
def test_dedup_rejects_corrupt_state_bytes(data: bytes) -> None:
    good = PartitionDedup(0, TABLE).to_bytes()
    for candidate in (data, good[:-5] + data, good[: len(data)]):
        if candidate == good:
            continue
        with pytest.raises(RejectError):
            PartitionDedup.from_bytes(candidate)


@given(st.integers(1, 64))
def test_each_device_is_owned_by_exactly_one_partition_in_shard_table_1(partitions: int) -> None:
    table = first_table(partitions).partitions
    dedups = [PartitionDedup(partition, table) for partition in range(partitions)]
    for device in ("a", "dev-1", "x" * 128):
        assert [dedup.partition for dedup in dedups if dedup.owns(device)] == [table[shard_of(device)]]
    assert Kind.OUT in tuple(Kind)
