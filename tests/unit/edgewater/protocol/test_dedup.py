"""The rules of deduplication, one at a time."""

import pytest

from edgewater import limits
from edgewater.protocol import dedup as dedup_module
from edgewater.protocol import wire
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.names import epoch_created_s, new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import GapReason, Kind, decode_header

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
    """Applies records to a deduplication state at increasing offsets."""

    def __init__(self, dedup: PartitionDedup) -> None:
        self.dedup = dedup

    def add(self, header: wire.Header | None, at_ms: int = NOW_MS, body: bytes = b"") -> Outcome:
        """Apply the next record and return its outcome."""
        return self.dedup.apply(self.dedup.next_offset, at_ms, header, body).outcome


def test_batch_after_a_gap_is_accepted_only_once_the_gap_is_filled() -> None:
    log = Log(PartitionDedup(0, HERE))
    assert log.add(batch(2)) is Outcome.GAP
    assert log.dedup.acknowledged(DEVICE, EPOCH) == 0
    assert log.add(batch(1)) is Outcome.ACCEPTED
    assert log.add(batch(2)) is Outcome.ACCEPTED
    assert log.add(batch(1)) is Outcome.DUPLICATE


def test_gap_record_covers_only_unacknowledged_seqs() -> None:
    dedup = PartitionDedup(0, HERE)
    dedup.apply(0, NOW_MS, batch(1))
    header = decode_header(
        wire.encode_skip(device=DEVICE, epoch=EPOCH, seq_first=1, seq_last=4, reason=GapReason.DROPPED)
    )[0]
    verdict = dedup.apply(1, NOW_MS, header)
    assert (verdict.outcome, verdict.seq_first, verdict.seq_last) == (Outcome.ACCEPTED, 2, 4)


def test_applying_an_offset_twice_raises_value_error() -> None:
    log = Log(PartitionDedup(0, HERE))
    log.add(None)
    with pytest.raises(ValueError, match="deduplicated already"):
        log.dedup.apply(0, NOW_MS, None)


def test_a_record_without_header_is_malformed() -> None:
    assert Log(PartitionDedup(0, HERE)).add(None) is Outcome.MALFORMED


def test_records_of_an_unowned_shard_are_fenced() -> None:
    assert Log(PartitionDedup(0, ELSEWHERE)).add(batch(1)) is Outcome.FENCED


def test_closed_epoch_expires_after_thirty_days() -> None:
    log = Log(PartitionDedup(0, HERE))
    log.add(batch(1))
    assert log.add(close(1)) is Outcome.CLOSED
    assert log.add(batch(1), NOW_MS + 29 * DAY_MS) is Outcome.DUPLICATE
    assert log.add(close(1), NOW_MS + 29 * DAY_MS) is Outcome.CLOSED
    assert log.add(batch(2), NOW_MS + 30 * DAY_MS) is Outcome.EXPIRED
    assert log.dedup.is_expired(DEVICE, EPOCH)
    assert log.add(batch(1), NOW_MS + 31 * DAY_MS) is Outcome.EXPIRED


def test_batch_after_close_cancels_the_expiry() -> None:
    """A copy of the spool closed the epoch, while the original is still sending."""
    log = Log(PartitionDedup(0, HERE))
    log.add(batch(1))
    log.add(close(1))
    assert log.add(batch(2), NOW_MS + DAY_MS) is Outcome.ACCEPTED
    assert log.add(batch(3), NOW_MS + 40 * DAY_MS) is Outcome.ACCEPTED
    assert log.add(close(3), NOW_MS + 41 * DAY_MS) is Outcome.CLOSED
    assert log.add(batch(4), NOW_MS + 72 * DAY_MS) is Outcome.EXPIRED


def _copied_and_gone_on() -> tuple[Log, Log]:
    """Return two readers of a log in which a spool copy closes the epoch at seq 1 and the original then sends seq 2."""
    readers = Log(PartitionDedup(0, HERE)), Log(PartitionDedup(0, HERE))
    for log in readers:
        for header, day in ((batch(1), 0), (close(1), 0), (batch(2), 1)):
            log.add(header, NOW_MS + day * DAY_MS)
    return readers


def test_rereading_the_log_does_not_close_an_epoch_that_continued() -> None:
    bridge, worker = _copied_and_gone_on()
    worker.dedup.rewind(HERE)
    for header, day in ((batch(1), 0), (close(1), 0), (batch(2), 1)):
        worker.add(header, NOW_MS + day * DAY_MS)
    assert worker.dedup.to_bytes() == bridge.dedup.to_bytes()
    for log in (bridge, worker):
        assert log.add(batch(3), NOW_MS + 31 * DAY_MS) is Outcome.ACCEPTED


def test_close_lost_with_the_log_is_undone_by_rereading() -> None:
    bridge, worker = _copied_and_gone_on()
    worker.add(close(2), NOW_MS + DAY_MS)
    worker.dedup.rewind(HERE)
    for header, day in ((batch(1), 0), (close(1), 0), (batch(2), 1)):
        worker.add(header, NOW_MS + day * DAY_MS)
    assert worker.dedup.to_bytes() == bridge.dedup.to_bytes()


def test_deleted_batch_that_cancelled_the_expiry_still_cancels_it() -> None:
    bridge, _ = _copied_and_gone_on()
    worker = Log(PartitionDedup(0, HERE))
    for header in (batch(1), close(1)):
        worker.add(header)
    assert worker.dedup.skip_deleted_records(PartitionDedup.from_bytes(bridge.dedup.to_bytes()), 3, []) == 1
    worker.dedup.next_offset = 3
    assert worker.dedup.to_bytes() == bridge.dedup.to_bytes()


def test_epoch_ahead_of_a_truncated_log_stays_open_after_deleted_records() -> None:
    """The bridges lost seq 2 and have a copy's close at seq 1. The resent seq 2 is a duplicate for the worker, so it
    would not cancel the timer.
    """
    _, worker = _copied_and_gone_on()
    bridge = Log(PartitionDedup(0, HERE))
    for header in (batch(1), close(1)):
        bridge.add(header)
    worker.dedup.rewind(HERE)
    worker.dedup.skip_deleted_records(PartitionDedup.from_bytes(bridge.dedup.to_bytes()), 2, [])
    worker.dedup.next_offset = 2
    for log in (bridge, worker):
        log.add(batch(2), NOW_MS + DAY_MS)
        assert log.add(batch(3), NOW_MS + 31 * DAY_MS) is Outcome.ACCEPTED


def test_epochs_are_scanned_only_when_one_is_due(monkeypatch: pytest.MonkeyPatch) -> None:
    """A device that restarts every ten minutes has thousands of epochs."""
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
    assert [log.dedup.is_expired(DEVICE, epoch) for epoch in epochs] == [True] * 10 + [False] * 30


def test_cached_encoding_follows_every_change_and_round_trips() -> None:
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


def test_unknown_epoch_older_than_a_forgotten_one_is_expired() -> None:
    log = Log(PartitionDedup(0, HERE))
    log.add(batch(1))
    log.add(close(1))
    older = new_epoch((NOW_S - 100) * 1_000_000, 7, 0)
    assert log.add(batch(1, older), NOW_MS + 31 * DAY_MS) is Outcome.EXPIRED
    newer = new_epoch((NOW_S + 32 * 24 * 3600) * 1_000_000, 7, 0)
    assert log.add(batch(1, newer), NOW_MS + 32 * DAY_MS) is Outcome.ACCEPTED


def test_epoch_from_the_future_is_forgotten_thirty_days_after_its_creation_time() -> None:
    """Forgetting it earlier would expire every epoch of the corrected clock."""
    log = Log(PartitionDedup(0, HERE))
    future = new_epoch((NOW_S + 365 * 24 * 3600) * 1_000_000, 7, 0)
    log.add(batch(1, future))
    log.add(close(1, future))
    assert log.add(batch(1, EPOCH), NOW_MS + 40 * DAY_MS) is Outcome.ACCEPTED
    assert log.add(batch(1, future), NOW_MS + 394 * DAY_MS) is Outcome.DUPLICATE
    right = new_epoch((NOW_S + 366 * 24 * 3600) * 1_000_000, 7, 0)
    assert log.add(batch(1, right), NOW_MS + 395 * DAY_MS) is Outcome.ACCEPTED
    assert log.dedup.is_expired(DEVICE, future)


def test_clock_that_is_always_ahead_does_not_accumulate_epochs() -> None:
    """The clock is 15 hours ahead, and the device restarts every four hours."""
    log, last_s = Log(PartitionDedup(0, HERE)), 0
    for start in range(400):
        at_s = NOW_S + start * 4 * 3600
        epoch = new_epoch((at_s + 15 * 3600) * 1_000_000, 7, last_s)
        last_s = epoch_created_s(epoch)
        assert log.add(batch(1, epoch), at_s * 1000) is Outcome.ACCEPTED
        log.add(close(1, epoch), (at_s + 4 * 3600) * 1000)
    assert len(log.dedup.epochs()) <= 31 * 6


def test_shard_accepts_records_only_between_in_and_out() -> None:
    old, new = Log(PartitionDedup(0, HERE)), Log(PartitionDedup(1, HERE))
    old.add(batch(1))
    assert new.add(batch(2)) is Outcome.FENCED
    assert old.add(marker(Kind.OUT, 2)[0]) is Outcome.MOVED
    assert old.add(batch(2)) is Outcome.FENCED
    header, body = marker(Kind.IN, 2, old.dedup.shard_state(SHARD))
    assert new.add(header, body=body) is Outcome.MOVED
    assert new.add(batch(1)) is Outcome.DUPLICATE
    assert new.add(batch(2)) is Outcome.ACCEPTED


def test_repeated_or_late_marker_is_fenced() -> None:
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


def test_in_marker_with_unreadable_state_is_fenced() -> None:
    """The shard must not restart from an empty state."""
    new = Log(PartitionDedup(1, HERE))
    assert new.add(marker(Kind.IN, 2)[0], body=b"\xc1") is Outcome.FENCED


def test_new_epoch_embeds_its_time_and_increases_when_the_clock_goes_back() -> None:
    first = new_epoch(NOW_S * 1_000_000, 5, 0)
    assert epoch_created_s(first) == NOW_S
    second = new_epoch((NOW_S - 1_000_000) * 1_000_000, 4, epoch_created_s(first))
    assert epoch_created_s(second) == NOW_S + 1
    assert 0 < new_epoch(0, 0, 0) < 1 << 63


def test_in_marker_never_lowers_an_acknowledged_seq() -> None:
    device, epoch = "dev-1", new_epoch(1_790_000_000_000_000, 1, 0)
    shard = shard_of(device)
    dedup = PartitionDedup(0, [0] * 256)
    other = PartitionDedup(1, [1] * 256)
    for partition, upto in ((dedup, 2), (other, 1)):
        for seq in range(1, upto + 1):
            message = wire.encode_batch(b"", device=device, epoch=epoch, seq=seq, rows=1, stream="readings")
            partition.apply(seq - 1, 0, wire.parse_message_header(message))
    dedup.apply(2, 0, wire.parse_message_header(wire.encode_marker(Kind.OUT, shard=shard, table_number=2)))
    state = other.shard_state(shard)
    marker = wire.encode_marker(Kind.IN, shard=shard, table_number=3, out_partition=1, out_offset=1, state=state)
    assert dedup.apply(3, 0, wire.parse_message_header(marker), state).outcome is Outcome.MOVED
    assert dedup.acknowledged(device, epoch) == 2


def test_rereading_resets_shard_ownership_but_keeps_acknowledged_seqs() -> None:
    device, epoch = "dev-1", new_epoch(1_790_000_000_000_000, 1, 0)
    shard = shard_of(device)
    dedup = PartitionDedup(0, [0] * 256)
    header = wire.parse_message_header(
        wire.encode_batch(b"", device=device, epoch=epoch, seq=1, rows=1, stream="readings")
    )
    dedup.apply(0, 0, header)
    dedup.apply(1, 0, wire.parse_message_header(wire.encode_marker(Kind.OUT, shard=shard, table_number=2)))
    assert dedup.out_offset(shard) == 1
    dedup.rewind([0] * 256)
    assert (dedup.next_offset, dedup.owns(device), dedup.table_number(shard), dedup.out_offset(shard)) == (
        0,
        True,
        1,
        -1,
    )
    assert dedup.apply(0, 0, header).outcome is Outcome.DUPLICATE
