"""Deduplication after a hole in the log: records that were deleted before the worker read them.

The worker catches up from the bridges' deduplication state.
"""

import random

from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.names import new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import (
    GapReason,
    Header,
    Kind,
    encode_batch,
    encode_close,
    encode_marker,
    encode_skip,
    parse_message_header,
)
from stream_jobs.checkpoints.restore import try_decode_header
from tests.support.fakes.worker_fakes import ALL_MINE, NOW_US, epoch, readings_message

DEVICE = "pi"
SHARD = shard_of(DEVICE)


def _batch(seq: int, epoch_number: int = 0) -> Header:
    return parse_message_header(
        encode_batch(b"", device=DEVICE, epoch=epoch(epoch_number), seq=seq, rows=1, stream="readings", compress=False)
    )


def _any(lot: random.Random) -> Header:
    first, number = lot.randrange(1, 6), lot.randrange(2)
    if lot.random() < 0.8:
        return _batch(first, number)
    last = first + lot.randrange(3)
    return parse_message_header(
        encode_skip(device=DEVICE, epoch=epoch(number), seq_first=first, seq_last=last, reason=GapReason.DROPPED)
    )


def _deduplicated(headers: list[Header], dedup: PartitionDedup | None = None) -> PartitionDedup:
    dedup = dedup or PartitionDedup(0, ALL_MINE)
    for header in headers:
        dedup.apply(dedup.next_offset, 1, header, b"\x90")
    return dedup


def _taken(dedup: PartitionDedup, headers: list[Header]) -> list[tuple[int, int]]:
    """Return the epoch and seq of everything that the deduplication state accepts."""
    verdicts = [(header.epoch, dedup.apply(dedup.next_offset, 1, header)) for header in headers]
    return [(number, seq) for number, each in verdicts for seq in range(each.seq_first, each.seq_last + 1)]


def test_epoch_resumes_after_a_hole_and_counts_the_lost_seqs() -> None:
    dedup, later = _deduplicated([_batch(1)]), _deduplicated([_batch(seq) for seq in range(1, 6)])
    assert dedup.skip_deleted_records(later, 3, [_batch(4), _batch(5)]) == 2
    assert dedup.acknowledged(DEVICE, epoch()) == 3
    assert dedup.apply(3, 1, _batch(4)).outcome is Outcome.ACCEPTED


def test_early_copy_after_a_hole_does_not_skip_earlier_batches() -> None:
    dedup, later = _deduplicated([_batch(1)]), _deduplicated([_batch(seq) for seq in (1, 2, 5, 3, 4, 5)])
    assert dedup.skip_deleted_records(later, 2, [_batch(seq) for seq in (5, 3, 4, 5)]) == 1
    assert dedup.acknowledged(DEVICE, epoch()) == 2


def test_late_copy_of_a_deleted_batch_does_not_lower_the_acknowledged_seq() -> None:
    dedup, later = _deduplicated([]), _deduplicated([_batch(seq) for seq in (1, 2, 3, 4, 1, 2, 3)])
    assert dedup.skip_deleted_records(later, 1, [_batch(seq) for seq in (2, 3, 4, 1, 2, 3)]) == 1
    assert dedup.acknowledged(DEVICE, epoch()) == 1


def test_worker_reaches_the_bridges_state_after_any_hole(seed: int) -> None:
    """The worker accepts each seq exactly once, possibly as a gap record if the device later dropped the batch."""
    lot = random.Random(seed)
    for _ in range(200):
        records = [_any(lot) for _ in range(lot.randrange(1, 25))]
        start = lot.randrange(len(records) + 1)
        later, bridge = _deduplicated(records), _deduplicated(records[:start])
        worker = _deduplicated(records[: lot.randrange(start + 1)])
        worker.skip_deleted_records(later, start, records[start:])
        worker.next_offset = start
        wanted, taken = _taken(bridge, records[start:]), _taken(worker, records[start:])
        assert len(taken) == len(set(taken)), (start, records)
        assert set(wanted) <= set(taken), (start, records)
        assert worker.to_bytes() == later.to_bytes(), (start, records)


def test_gap_record_after_a_hole_counts_for_its_whole_range() -> None:
    skip = parse_message_header(
        encode_skip(device=DEVICE, epoch=epoch(), seq_first=3, seq_last=6, reason=GapReason.DROPPED)
    )
    dedup, later = _deduplicated([]), _deduplicated([_batch(1), _batch(2), skip, _batch(7)])
    assert dedup.skip_deleted_records(later, 2, [skip, _batch(7)]) == 2
    assert dedup.acknowledged(DEVICE, epoch()) == 2


def test_epoch_that_started_in_the_hole_continues() -> None:
    dedup, later = _deduplicated([_batch(1)]), _deduplicated([_batch(1), _batch(1, 7), _batch(2, 7)])
    assert dedup.skip_deleted_records(later, 3, []) == 2
    assert dedup.apply(9, 1, _batch(3, 7)).outcome is Outcome.ACCEPTED


def test_shard_moved_out_in_the_hole_is_not_owned() -> None:
    out = parse_message_header(encode_marker(Kind.OUT, shard=SHARD, table_number=2))
    later = _deduplicated([_batch(1), out])
    dedup = _deduplicated([_batch(1)])
    dedup.skip_deleted_records(later, 2, [])
    assert not dedup.owns(DEVICE)
    dedup = _deduplicated([_batch(1)])
    dedup.skip_deleted_records(later, 1, [out])
    assert dedup.owns(DEVICE)
    assert dedup.apply(5, 1, out).outcome is Outcome.MOVED


def test_repeated_out_marker_after_a_hole_does_not_extend_ownership() -> None:
    out = parse_message_header(encode_marker(Kind.OUT, shard=SHARD, table_number=2))
    later = _deduplicated([_batch(1), out, _batch(2), out])
    dedup = _deduplicated([_batch(1)])
    dedup.skip_deleted_records(later, 2, [_batch(2), out])
    assert dedup.apply(2, 1, _batch(2)).outcome is Outcome.FENCED


def test_shard_is_not_owned_before_its_in_marker_after_a_hole() -> None:
    out = parse_message_header(encode_marker(Kind.OUT, shard=SHARD, table_number=2))
    back = parse_message_header(
        encode_marker(Kind.IN, shard=SHARD, table_number=3, out_partition=1, out_offset=0, state=b"\x90")
    )
    later = _deduplicated([_batch(1), out, _batch(2), back])
    dedup = _deduplicated([_batch(1)])
    dedup.skip_deleted_records(later, 2, [_batch(2), back])
    assert dedup.apply(2, 1, _batch(2)).outcome is Outcome.FENCED
    assert dedup.apply(3, 1, back, b"\x90").outcome is Outcome.MOVED


def test_epoch_that_the_bridges_forgot_after_the_hole_is_still_written() -> None:
    """The worker was down for over a month. It must accept the epoch's remaining records, and then forget the epoch
    too.
    """
    day_ms = 86_400_000
    close = parse_message_header(encode_close(device=DEVICE, epoch=epoch(), seq_last=3))
    new = parse_message_header(readings_message(DEVICE, 1, epoch_id=new_epoch(NOW_US + 40 * day_ms * 1000, 1, 0)))
    records = [(0, _batch(1)), (1, _batch(2)), (1, _batch(3)), (2, close), (40, new), (40, _batch(3))]
    times = [NOW_US // 1000 + day * day_ms for day, _ in records]

    def taken(dedup: PartitionDedup, start: int) -> list[Outcome]:
        return [dedup.apply(at, times[at], records[at][1]).outcome for at in range(start, len(records))]

    later = PartitionDedup(0, ALL_MINE)
    wanted = taken(later, 0)
    assert wanted[3:] == [Outcome.CLOSED, Outcome.ACCEPTED, Outcome.EXPIRED]
    for start in range(1, len(records)):
        worker = PartitionDedup(0, ALL_MINE)
        worker.skip_deleted_records(later, start, [header for _, header in records[start:]], times[start])
        assert taken(worker, start) == wanted[start:], start


def test_forgotten_epoch_stays_expired_after_the_log_is_truncated() -> None:
    """Neither an older checkpoint nor an IN marker with an older state may bring the epoch back."""
    later_ms = NOW_US // 1000 + 40 * 86_400_000
    close = parse_message_header(encode_close(device=DEVICE, epoch=epoch(), seq_last=2))
    new = parse_message_header(readings_message(DEVICE, 1, epoch_id=new_epoch(later_ms * 1000, 1, 0)))
    records = [_batch(1), _batch(2), close, new]
    before = PartitionDedup(0, ALL_MINE)
    for offset, header in enumerate(records[:2]):
        before.apply(offset, NOW_US // 1000, header)
    worker = PartitionDedup.from_bytes(before.to_bytes())
    worker.apply(2, NOW_US // 1000, close)
    worker.apply(3, later_ms, new)
    assert worker.is_expired(DEVICE, epoch())

    hole = PartitionDedup.from_bytes(worker.to_bytes())
    hole.rewind(ALL_MINE)
    hole.skip_deleted_records(before, 1, records[1:2], NOW_US // 1000)
    assert hole.apply(1, NOW_US // 1000, _batch(2)).outcome is Outcome.EXPIRED

    marker = encode_marker(
        Kind.IN, shard=SHARD, table_number=2, out_partition=1, out_offset=9, state=before.shard_state(SHARD)
    )
    header, body = try_decode_header(marker)
    worker.apply(4, later_ms, header, bytes(body))
    assert worker.owns(DEVICE)
    assert worker.apply(5, later_ms, _batch(2)).outcome is Outcome.EXPIRED


def test_open_epoch_as_old_as_a_forgotten_one_survives_a_shard_move() -> None:
    """At an IN marker, a worker first merges the shard's state from the lake and then the marker's state."""
    later_ms = NOW_US // 1000 + 40 * 86_400_000
    other = epoch(1)
    old = PartitionDedup(0, ALL_MINE)
    old.apply(0, NOW_US // 1000, _batch(1))
    old.apply(1, NOW_US // 1000, _batch(1, 1))
    old.apply(2, NOW_US // 1000, parse_message_header(encode_close(device=DEVICE, epoch=other, seq_last=1)))
    old.apply(3, later_ms, _batch(2))
    assert old.is_expired(DEVICE, other)
    new = PartitionDedup(1, ALL_MINE)
    new.merge_acknowledged(SHARD, old)
    marker = encode_marker(
        Kind.IN, shard=SHARD, table_number=2, out_partition=0, out_offset=4, state=old.shard_state(SHARD)
    )
    header, body = try_decode_header(marker)
    new.apply(0, later_ms, header, bytes(body))
    assert new.apply(1, later_ms, _batch(3)).outcome is Outcome.ACCEPTED
