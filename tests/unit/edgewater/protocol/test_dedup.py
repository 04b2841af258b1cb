"""The dedup state's rules, one by one."""

from __future__ import annotations

import pytest

from edgewater import limits
from edgewater.protocol import dedup as dedup_module
from edgewater.protocol import wire
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.names import epoch_created_s, new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import Kind, Reason, decode_header

NOW_S = 1_790_000_000
NOW_MS = NOW_S * 1000
EPOCH = new_epoch(NOW_S * 1_000_000, 1, 0)
DAY_MS = 24 * 3600 * 1000
DEVICE = "dev-1"
SHARD = shard_of(DEVICE)
HERE = tuple(0 for _ in range(limits.SHARDS))
ELSEWHERE = tuple(1 for _ in range(limits.SHARDS))
_BODY = wire.encode_columns([wire.Column("i", "int64", 1, None, (bytes(8),))])


def batch(seq: int, epoch: int = EPOCH) -> wire.Header:
    """The header of a batch of DEVICE."""
    return decode_header(wire.encode_batch(_BODY, device=DEVICE, epoch=epoch, seq=seq, rows=1, stream="s"))[0]


def close(seq: int, epoch: int = EPOCH) -> wire.Header:
    """The header of a close record of DEVICE."""
    return decode_header(wire.encode_close(device=DEVICE, epoch=epoch, seq_last=seq))[0]


def marker(kind: Kind, number: int, state: bytes = b"") -> tuple[wire.Header, bytes]:
    """Header and body of a marker for DEVICE's shard."""
    header, body = decode_header(wire.encode_marker(kind, shard=SHARD, table_number=number, state=state))
    return header, bytes(body)


class Log:
    """Feeds a dedup state records at increasing offsets."""

    def __init__(self, dedup: PartitionDedup) -> None:
        self.dedup = dedup

    def add(self, header: wire.Header | None, at_ms: int = NOW_MS, body: bytes = b"") -> Outcome:
        """The dedup state's outcome of the next record."""
        return self.dedup.apply(self.dedup.next_offset, at_ms, header, body).outcome


def test_a_gap_is_not_accepted_until_it_is_filled() -> None:
    """The acknowledged seq is the contiguous prefix, never the maximum."""
    log = Log(PartitionDedup(0, HERE))
    assert log.add(batch(2)) is Outcome.GAP
    assert log.dedup.acknowledged(DEVICE, EPOCH) == 0
    assert log.add(batch(1)) is Outcome.ACCEPTED
    assert log.add(batch(2)) is Outcome.ACCEPTED
    assert log.add(batch(1)) is Outcome.DUPLICATE


def test_a_skip_record_covers_only_what_is_new() -> None:
    """A gap record over seqs that partly arrived newly covers the rest."""
    dedup = PartitionDedup(0, HERE)
    dedup.apply(0, NOW_MS, batch(1))
    header = decode_header(
        wire.encode_skip(device=DEVICE, epoch=EPOCH, seq_first=1, seq_last=4, reason=Reason.DROPPED)
    )[0]
    verdict = dedup.apply(1, NOW_MS, header)
    assert (verdict.outcome, verdict.seq_first, verdict.seq_last) == (Outcome.ACCEPTED, 2, 4)


def test_an_offset_folded_twice_is_a_programming_error() -> None:
    """Whoever feeds an offset again has lost its place and is told so."""
    log = Log(PartitionDedup(0, HERE))
    log.add(None)
    with pytest.raises(ValueError, match="deduplicated already"):
        log.dedup.apply(0, NOW_MS, None)


def test_a_record_without_header_is_malformed() -> None:
    """It takes its offset and nothing else."""
    assert Log(PartitionDedup(0, HERE)).add(None) is Outcome.MALFORMED


def test_a_partition_that_does_not_own_the_shard_accepts_nothing() -> None:
    """Records written by a bridge with an old table are void."""
    assert Log(PartitionDedup(0, ELSEWHERE)).add(batch(1)) is Outcome.FENCED


def test_close_is_a_hint_for_thirty_days() -> None:
    """After a close, acknowledged + 1 is accepted until the timer is over, then expired for ever."""
    log = Log(PartitionDedup(0, HERE))
    log.add(batch(1))
    assert log.add(close(1)) is Outcome.CLOSED
    assert log.add(batch(1), NOW_MS + 29 * DAY_MS) is Outcome.DUPLICATE
    assert log.add(close(1), NOW_MS + 29 * DAY_MS) is Outcome.CLOSED
    assert log.add(batch(2), NOW_MS + 30 * DAY_MS) is Outcome.EXPIRED
    assert log.dedup.forgotten(DEVICE, EPOCH)
    assert log.add(batch(1), NOW_MS + 31 * DAY_MS) is Outcome.EXPIRED


def test_an_epoch_that_goes_on_after_a_close_is_not_forgotten() -> None:
    """A copy of the spool was drained and closed it; the original, which is never restarted, still fills it."""
    log = Log(PartitionDedup(0, HERE))
    log.add(batch(1))
    log.add(close(1))
    assert log.add(batch(2), NOW_MS + DAY_MS) is Outcome.ACCEPTED
    assert log.add(batch(3), NOW_MS + 40 * DAY_MS) is Outcome.ACCEPTED
    assert log.add(close(3), NOW_MS + 41 * DAY_MS) is Outcome.CLOSED
    assert log.add(batch(4), NOW_MS + 72 * DAY_MS) is Outcome.EXPIRED


def _copied_and_gone_on() -> tuple[Log, Log]:
    """Two readers of one log: a copy of the spool closes the epoch at 1, and its original sends 2 a day later."""
    readers = Log(PartitionDedup(0, HERE)), Log(PartitionDedup(0, HERE))
    for log in readers:
        for header, day in ((batch(1), 0), (close(1), 0), (batch(2), 1)):
            log.add(header, NOW_MS + day * DAY_MS)
    return readers


def test_a_log_that_is_read_again_closes_no_epoch_that_had_gone_on() -> None:
    """A bridge deduplicates the log once, a worker again after it was truncated: a month later both take the next
    batch."""
    bridge, worker = _copied_and_gone_on()
    worker.dedup.read_again(HERE)
    for header, day in ((batch(1), 0), (close(1), 0), (batch(2), 1)):
        worker.add(header, NOW_MS + day * DAY_MS)
    assert worker.dedup.to_bytes() == bridge.dedup.to_bytes()
    for log in (bridge, worker):
        assert log.add(batch(3), NOW_MS + 31 * DAY_MS) is Outcome.ACCEPTED


def test_a_close_that_the_log_has_lost_counts_no_more() -> None:
    """It was in the part that is gone: the bridges never hear of it."""
    bridge, worker = _copied_and_gone_on()
    worker.add(close(2), NOW_MS + DAY_MS)
    worker.dedup.read_again(HERE)
    for header, day in ((batch(1), 0), (close(1), 0), (batch(2), 1)):
        worker.add(header, NOW_MS + day * DAY_MS)
    assert worker.dedup.to_bytes() == bridge.dedup.to_bytes()


def test_what_stopped_the_timer_in_a_hole_is_known_behind_it() -> None:
    """The batch after the close is deleted before the worker came to it."""
    bridge, _ = _copied_and_gone_on()
    worker = Log(PartitionDedup(0, HERE))
    for header in (batch(1), close(1)):
        worker.add(header)
    assert worker.dedup.pass_hole(PartitionDedup.from_bytes(bridge.dedup.to_bytes()), 3, []) == 1
    worker.dedup.next_offset = 3
    assert worker.dedup.to_bytes() == bridge.dedup.to_bytes()


def test_behind_a_hole_of_a_log_set_back_an_epoch_stays_open_that_had_gone_further() -> None:
    """The bridges, which lost 2, have the close of a copy at 1. What comes in the place of 2 is a duplicate for the
    worker, and would not stop its timer."""
    _, worker = _copied_and_gone_on()
    bridge = Log(PartitionDedup(0, HERE))
    for header in (batch(1), close(1)):
        bridge.add(header)
    worker.dedup.read_again(HERE)
    worker.dedup.pass_hole(PartitionDedup.from_bytes(bridge.dedup.to_bytes()), 2, [])
    worker.dedup.next_offset = 2
    for log in (bridge, worker):
        log.add(batch(2), NOW_MS + DAY_MS)
        assert log.add(batch(3), NOW_MS + 31 * DAY_MS) is Outcome.ACCEPTED


def test_many_epochs_of_a_device_are_looked_at_when_one_is_due(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not with each of its records: a device that is switched on every ten minutes has thousands."""
    looks: list[int] = []
    forget = dedup_module._forget
    monkeypatch.setattr(dedup_module, "_forget", lambda device, at_ms: (looks.append(at_ms), forget(device, at_ms)))
    log = Log(PartitionDedup(0, HERE))
    epochs = [new_epoch((NOW_S + day * 24 * 3600) * 1_000_000, 7, 0) for day in range(40)]
    for day, epoch in enumerate(epochs):
        for seq in range(1, 6):
            assert log.add(batch(seq, epoch), NOW_MS + day * DAY_MS) is Outcome.ACCEPTED
        log.add(close(5, epoch), NOW_MS + day * DAY_MS)
    assert len(looks) == 1 + 10
    assert [log.dedup.forgotten(DEVICE, epoch) for epoch in epochs] == [True] * 10 + [False] * 30


def test_the_state_in_bytes_follows_each_change() -> None:
    """It is kept by device between two changes; a state restored from it gives the same bytes."""
    log = Log(PartitionDedup(0, HERE))
    seen = set()
    later = new_epoch((NOW_S + 40 * 24 * 3600) * 1_000_000, 7, 0)
    for header, days in (
        (batch(1), 0), (batch(2), 0), (close(2), 0), (batch(3), 1), (close(3), 1), (batch(1, later), 40),
    ):  # fmt: skip
        log.add(header, NOW_MS + days * DAY_MS)
        data = log.dedup.to_bytes()
        assert PartitionDedup.from_bytes(data).to_bytes() == data
        seen.add(log.dedup.shard_state(SHARD))
    assert len(seen) == 6


def test_thirty_days_later_a_restored_image_sends_a_forgotten_epoch() -> None:
    """An older epoch that was never seen is expired too once a later one of the device was forgotten."""
    log = Log(PartitionDedup(0, HERE))
    log.add(batch(1))
    log.add(close(1))
    older = new_epoch((NOW_S - 100) * 1_000_000, 7, 0)
    assert log.add(batch(1, older), NOW_MS + 31 * DAY_MS) is Outcome.EXPIRED
    newer = new_epoch((NOW_S + 32 * 24 * 3600) * 1_000_000, 7, 0)
    assert log.add(batch(1, newer), NOW_MS + 32 * DAY_MS) is Outcome.ACCEPTED


def test_an_epoch_from_a_clock_in_the_future_is_forgotten_when_its_time_has_come() -> None:
    """Before, forgetting it would expire every epoch of the right clock; thirty days behind it those are gone."""
    log = Log(PartitionDedup(0, HERE))
    future = new_epoch((NOW_S + 365 * 24 * 3600) * 1_000_000, 7, 0)
    log.add(batch(1, future))
    log.add(close(1, future))
    assert log.add(batch(1, EPOCH), NOW_MS + 40 * DAY_MS) is Outcome.ACCEPTED
    assert log.add(batch(1, future), NOW_MS + 394 * DAY_MS) is Outcome.DUPLICATE
    right = new_epoch((NOW_S + 366 * 24 * 3600) * 1_000_000, 7, 0)
    assert log.add(batch(1, right), NOW_MS + 395 * DAY_MS) is Outcome.ACCEPTED
    assert log.dedup.forgotten(DEVICE, future)


def test_a_clock_that_is_always_ahead_leaves_as_many_epochs_as_another() -> None:
    """By more than one opening lasts: 15 hours, and the device is switched on every four."""
    log, last_s = Log(PartitionDedup(0, HERE)), 0
    for start in range(400):
        at_s = NOW_S + start * 4 * 3600
        epoch = new_epoch((at_s + 15 * 3600) * 1_000_000, 7, last_s)
        last_s = epoch_created_s(epoch)
        assert log.add(batch(1, epoch), at_s * 1000) is Outcome.ACCEPTED
        log.add(close(1, epoch), (at_s + 4 * 3600) * 1000)
    assert len(log.dedup.epochs()) <= 31 * 6


def test_nothing_is_accepted_after_out_nor_before_in() -> None:
    """A partition accepts a shard's records only between its IN (or table 1) and its OUT."""
    old, new = Log(PartitionDedup(0, HERE)), Log(PartitionDedup(1, HERE))
    old.add(batch(1))
    assert new.add(batch(2)) is Outcome.FENCED
    assert old.add(marker(Kind.OUT, 2)[0]) is Outcome.MOVED
    assert old.add(batch(2)) is Outcome.FENCED
    header, body = marker(Kind.IN, 2, old.dedup.shard_state(SHARD))
    assert new.add(header, body=body) is Outcome.MOVED
    assert new.add(batch(1)) is Outcome.DUPLICATE
    assert new.add(batch(2)) is Outcome.ACCEPTED


def test_a_marker_counts_once() -> None:
    """A retried or late marker is void, so it cannot reset an acknowledgement or void a shard that came back."""
    old, new = Log(PartitionDedup(0, HERE)), Log(PartitionDedup(1, HERE))
    old.add(marker(Kind.OUT, 2)[0])
    header, body = marker(Kind.IN, 2, old.dedup.shard_state(SHARD))
    new.add(header, body=body)
    new.add(batch(1))
    assert new.add(header, body=body) is Outcome.FENCED
    assert new.dedup.acknowledged(DEVICE, EPOCH) == 1
    assert old.add(marker(Kind.OUT, 2)[0]) is Outcome.FENCED
    back, back_body = marker(Kind.IN, 3, new.dedup.shard_state(SHARD))
    assert old.add(back, body=back_body) is Outcome.MOVED
    assert old.add(marker(Kind.OUT, 2)[0]) is Outcome.FENCED
    assert old.add(batch(2)) is Outcome.ACCEPTED


def test_an_in_marker_with_an_unreadable_state_is_void() -> None:
    """The shard stays where it is rather than starting again from nothing."""
    new = Log(PartitionDedup(1, HERE))
    assert new.add(marker(Kind.IN, 2)[0], body=b"\xc1") is Outcome.FENCED


def test_an_epoch_holds_its_time_and_is_later_than_the_last() -> None:
    """A device whose clock went back still makes later epochs."""
    first = new_epoch(NOW_S * 1_000_000, 5, 0)
    assert epoch_created_s(first) == NOW_S
    second = new_epoch((NOW_S - 1_000_000) * 1_000_000, 4, epoch_created_s(first))
    assert epoch_created_s(second) == NOW_S + 1
    assert 0 < new_epoch(0, 0, 0) < 1 << 63


def test_in_never_sets_a_watermark_back() -> None:
    """A log that lost records of a partition brings IN again: what was accepted stays accepted."""
    device, epoch = "dev-1", new_epoch(1_790_000_000_000_000, 1, 0)
    shard = shard_of(device)
    dedup = PartitionDedup(0, [0] * 256)
    other = PartitionDedup(1, [1] * 256)
    for partition, upto in ((dedup, 2), (other, 1)):
        for seq in range(1, upto + 1):
            message = wire.encode_batch(b"", device=device, epoch=epoch, seq=seq, rows=1, stream="readings")
            partition.apply(seq - 1, 0, wire.message_header(message))
    dedup.apply(2, 0, wire.message_header(wire.encode_marker(Kind.OUT, shard=shard, table_number=2)))
    state = other.shard_state(shard)
    marker = wire.encode_marker(Kind.IN, shard=shard, table_number=3, out_partition=1, out_offset=1, state=state)
    assert dedup.apply(3, 0, wire.message_header(marker), state).outcome is Outcome.MOVED
    assert dedup.acknowledged(device, epoch) == 2


def test_reading_again_has_the_shards_of_table_1_and_the_watermarks_of_now() -> None:
    """After a log was rewound behind a move: the shard is where it began, and nothing is accepted twice."""
    device, epoch = "dev-1", new_epoch(1_790_000_000_000_000, 1, 0)
    shard = shard_of(device)
    dedup = PartitionDedup(0, [0] * 256)
    header = wire.message_header(wire.encode_batch(b"", device=device, epoch=epoch, seq=1, rows=1, stream="readings"))
    dedup.apply(0, 0, header)
    dedup.apply(1, 0, wire.message_header(wire.encode_marker(Kind.OUT, shard=shard, table_number=2)))
    assert dedup.out_offset(shard) == 1
    dedup.read_again([0] * 256)
    assert (dedup.next_offset, dedup.owns(device), dedup.table_number(shard), dedup.out_offset(shard)) == (
        0,
        True,
        1,
        -1,
    )
    assert dedup.apply(0, 0, header).outcome is Outcome.DUPLICATE
