"""Test the bridge's decisions for one partition: what it appends, reads back and acknowledges."""

from edgewater import limits
from edgewater.protocol.acknowledgements import SpooledEpoch
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.names import epoch_created_s
from edgewater.protocol.shard_tables import first_table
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
from stream_jobs.checkpoints.records import END
from stream_jobs.ingest.bridge.partition_state import (
    AppendTicket,
    BridgePartitionState,
    HelloAction,
    LostRange,
    RejectReason,
)

EPOCH = (200_000_000 << 32) | 7
DEVICE = "pump-1"
NOW_MS = 1_800_000_000_000


def _bridge() -> BridgePartitionState:
    return BridgePartitionState(PartitionDedup(0, first_table(1).partitions))


def _batch(seq: int, device: str = DEVICE, epoch: int = EPOCH) -> Header:
    return parse_message_header(encode_batch(b"x", device=device, epoch=epoch, seq=seq, rows=1, stream="readings"))


def _close(seq_last: int) -> Header:
    return parse_message_header(encode_close(device=DEVICE, epoch=EPOCH, seq_last=seq_last))


def _take(bridge: BridgePartitionState, header: Header) -> AppendTicket:
    found = bridge.receive(header)
    assert isinstance(found, AppendTicket), found
    return found


def _durable(bridge: BridgePartitionState, *seqs: int, append_time_ms: int = NOW_MS) -> None:
    for seq in seqs:
        ticket = _take(bridge, _batch(seq))
        assert bridge.read_back_target(bridge.dedup.next_offset, append_time_ms) is None
        bridge.complete_append(ticket, bridge.dedup.next_offset, append_time_ms)


def test_consecutive_batches_are_accepted_but_acknowledged_only_when_durable() -> None:
    bridge = _bridge()
    tickets = [_take(bridge, _batch(seq)) for seq in (1, 2, 3)]
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 0
    bridge.complete_append(tickets[0], 0, NOW_MS)
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 1
    assert bridge.progressed == {(DEVICE, EPOCH)}


def test_batch_in_flight_or_durable_is_a_duplicate() -> None:
    bridge = _bridge()
    ticket = _take(bridge, _batch(1))
    assert bridge.receive(_batch(1)) is RejectReason.DUPLICATE
    bridge.complete_append(ticket, 0, NOW_MS)
    assert bridge.receive(_batch(1)) is RejectReason.DUPLICATE


def test_batch_after_a_gap_is_rejected() -> None:
    assert _bridge().receive(_batch(2)) is RejectReason.GAP


def test_gap_record_covering_the_next_seq_is_accepted() -> None:
    bridge = _bridge()
    _durable(bridge, 1, 2)
    skip = parse_message_header(
        encode_skip(device=DEVICE, epoch=EPOCH, seq_first=2, seq_last=5, reason=GapReason.DROPPED)
    )
    ticket = _take(bridge, skip)
    bridge.complete_append(ticket, 2, NOW_MS)
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 5


def test_failed_append_resets_the_in_flight_position() -> None:
    bridge = _bridge()
    _durable(bridge, 1)
    second, third = _take(bridge, _batch(2)), _take(bridge, _batch(3))
    bridge.fail_append(second)
    assert bridge.receive(_batch(4)) is RejectReason.GAP
    again = _take(bridge, _batch(2))
    bridge.fail_append(third)
    assert _take(bridge, _batch(3)), "a failure from before the restart does not set the position back again"
    bridge.complete_append(again, 1, NOW_MS)
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 2


def test_append_behind_a_lost_one_resets_the_in_flight_position() -> None:
    bridge = _bridge()
    _take(bridge, _batch(1))  # never reaches the log, and its failure is not reported yet
    second = _take(bridge, _batch(2))
    bridge.complete_append(second, 0, NOW_MS)
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 0
    assert isinstance(bridge.receive(_batch(1)), AppendTicket)


def test_result_at_the_next_offset_needs_no_read_back() -> None:
    bridge = _bridge()
    assert bridge.read_back_target(0, NOW_MS) is None


def test_result_beyond_the_next_offset_needs_a_read_back() -> None:
    assert _bridge().read_back_target(4, NOW_MS) == 5


def test_result_without_offset_or_append_time_needs_a_read_back() -> None:
    assert _bridge().read_back_target(-1, -1) == END
    assert _bridge().read_back_target(0, -1) == 1


def test_result_below_the_next_offset_reads_to_the_end_unless_already_read() -> None:
    bridge = _bridge()
    _durable(bridge, 1, 2)
    assert bridge.read_back_target(1, NOW_MS) == END
    bridge.apply_read(2, NOW_MS, _batch(3))
    assert bridge.read_back_target(2, NOW_MS) is None


def test_records_read_back_are_applied_in_log_order() -> None:
    bridge = _bridge()
    own = _take(bridge, _batch(1))
    for offset, seq in enumerate((1, 1, 2)):
        bridge.apply_read(offset, NOW_MS, _batch(seq))
    bridge.complete_append(own, 1, NOW_MS)
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 2
    assert isinstance(bridge.receive(_batch(3)), AppendTicket)


def test_progress_through_another_bridge_is_not_a_gap() -> None:
    bridge = _bridge()
    _take(bridge, _batch(1))
    for offset, seq in enumerate((1, 2, 3)):
        bridge.apply_read(offset, NOW_MS, _batch(seq))
    assert isinstance(bridge.receive(_batch(4)), AppendTicket)


def test_messages_are_fenced_after_the_out_marker() -> None:
    bridge = _bridge()
    _durable(bridge, 1)
    bridge.apply_read(1, NOW_MS, parse_message_header(encode_marker(Kind.OUT, shard=shard_of(DEVICE), table_number=2)))
    again = BridgePartitionState(PartitionDedup.from_bytes(bridge.dedup.to_bytes()))
    assert again.receive(_batch(2)) is RejectReason.FENCED


def test_hello_is_answered_at_once_if_no_seq_is_missing() -> None:
    bridge = _bridge()
    _durable(bridge, 1, 2)
    for first in (1, 2, 3):
        assert bridge.handle_hello(DEVICE, SpooledEpoch(EPOCH, first, True), at_end=False) is HelloAction.ANSWER


def test_missing_seqs_are_declared_lost_only_after_reading_to_the_end() -> None:
    bridge = _bridge()
    _durable(bridge, 1)
    held = SpooledEpoch(EPOCH, 5, True)
    assert bridge.handle_hello(DEVICE, held, at_end=False) is HelloAction.READ
    found = bridge.handle_hello(DEVICE, held, at_end=True)
    assert isinstance(found, LostRange)
    header = parse_message_header(found.message)
    assert (header.reason, header.seq_first, header.seq_last) == (GapReason.LOST, 2, 4)
    assert isinstance(bridge.receive(_batch(5)), AppendTicket)
    assert bridge.handle_hello(DEVICE, held, at_end=True) is HelloAction.WAIT, (
        "the record is under way: do not write it twice"
    )


def test_only_the_creator_of_a_session_can_cause_a_lost_record() -> None:
    bridge = _bridge()
    assert bridge.handle_hello(DEVICE, SpooledEpoch(EPOCH, 5, False), at_end=True) is HelloAction.ANSWER


def test_close_is_appended_once_and_only_after_its_last_seq() -> None:
    bridge = _bridge()
    assert bridge.receive(_close(1)) is RejectReason.GAP
    _durable(bridge, 1)
    ticket = _take(bridge, _close(1))
    assert bridge.receive(_close(1)) is RejectReason.DUPLICATE
    bridge.complete_append(ticket, 1, NOW_MS)
    assert bridge.receive(_close(1)) is RejectReason.DUPLICATE
    assert isinstance(bridge.receive(_batch(2)), AppendTicket), "schedule `clone closes`: the original goes on"


def test_close_is_appended_again_after_a_failed_append() -> None:
    """Otherwise the session would stay open forever."""
    bridge = _bridge()
    _durable(bridge, 1)
    bridge.fail_append(_take(bridge, _close(1)))
    assert isinstance(bridge.receive(_close(1)), AppendTicket)


def test_close_of_the_original_spool_is_appended_after_that_of_a_copy() -> None:
    """Otherwise the session, which continued after the first close, would be retained forever."""
    bridge = _bridge()
    _durable(bridge, 1)
    bridge.complete_append(_take(bridge, _close(1)), 1, NOW_MS)
    _durable(bridge, 2)
    bridge.complete_append(_take(bridge, _close(2)), 3, NOW_MS + 1)
    assert bridge.dedup.epochs()[DEVICE, EPOCH].closed_at_ms == NOW_MS + 1


def _forgotten() -> tuple[BridgePartitionState, int]:
    """Return a partition state in which EPOCH has expired, and the append time for the next record."""
    bridge = _bridge()
    closed_ms = epoch_created_s(EPOCH) * 1000 + 1000
    _durable(bridge, 1, append_time_ms=closed_ms)
    bridge.complete_append(_take(bridge, _close(1)), 1, closed_ms)
    later_ms = closed_ms + limits.EPOCH_FORGET_AFTER_S * 1000
    other = EPOCH + (1 << 32)
    bridge.complete_append(_take(bridge, _batch(1, epoch=other)), 2, later_ms)
    assert bridge.dedup.is_expired(DEVICE, EPOCH)
    return bridge, later_ms


def test_expired_session_can_be_drained() -> None:
    bridge, later_ms = _forgotten()
    bridge.progressed.clear()
    assert bridge.receive(_batch(4)) is RejectReason.GAP
    assert bridge.handle_hello(DEVICE, SpooledEpoch(EPOCH, 4, True), at_end=False) is HelloAction.ANSWER
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 3
    first, second = _take(bridge, _batch(4)), _take(bridge, _batch(5))
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 3
    bridge.complete_append(first, bridge.dedup.next_offset, later_ms)
    bridge.complete_append(second, bridge.dedup.next_offset, later_ms)
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 5
    assert bridge.progressed == {(DEVICE, EPOCH)}
    assert bridge.dedup.acknowledged(DEVICE, EPOCH) == 0, "the fold keeps nothing of it"


def test_restored_spool_of_a_forgotten_import_reports_no_loss() -> None:
    bridge = _bridge()
    held = SpooledEpoch(EPOCH, 2, True, from_file=True)
    lost = bridge.handle_hello(DEVICE, held, at_end=True)
    assert isinstance(lost, LostRange)
    bridge.complete_append(lost.ticket, 0, NOW_MS)
    close = parse_message_header(encode_close(device=DEVICE, epoch=EPOCH, seq_last=1, from_file=True))
    bridge.complete_append(_take(bridge, close), 1, NOW_MS)
    later_ms = NOW_MS + limits.EPOCH_FORGET_AFTER_S * 1000
    assert bridge.apply_read(2, later_ms, lost.ticket.header).outcome is Outcome.EXPIRED

    restarted = BridgePartitionState(bridge.dedup)
    assert restarted.handle_hello(DEVICE, held, at_end=True) is HelloAction.ANSWER
    assert restarted.acknowledged_seq(DEVICE, EPOCH) == 1


def test_session_that_expires_with_its_own_next_batch_can_be_drained() -> None:
    bridge = _bridge()
    closed_ms = epoch_created_s(EPOCH) * 1000 + 1000
    _durable(bridge, 1, append_time_ms=closed_ms)
    bridge.complete_append(_take(bridge, _close(1)), 1, closed_ms)
    ticket = _take(bridge, _batch(2))
    bridge.complete_append(ticket, 2, closed_ms + limits.EPOCH_FORGET_AFTER_S * 1000)
    assert bridge.dedup.is_expired(DEVICE, EPOCH)
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 2


def test_tickets_from_before_a_restore_are_harmless() -> None:
    old = _bridge()
    ticket = _take(old, _batch(1))
    new = BridgePartitionState(PartitionDedup.from_bytes(old.dedup.to_bytes()))
    new.complete_append(ticket, 0, NOW_MS)
    new.fail_append(ticket)
    assert new.acknowledged_seq(DEVICE, EPOCH) == 1


def test_duplicate_batch_of_an_expired_session_does_not_lower_its_seq() -> None:
    bridge, later_ms = _forgotten()
    bridge.handle_hello(DEVICE, SpooledEpoch(EPOCH, 4, True), at_end=False)
    for seq in (4, 5):
        bridge.complete_append(_take(bridge, _batch(seq)), bridge.dedup.next_offset, later_ms)
    bridge.apply_read(bridge.dedup.next_offset, later_ms, _batch(4))
    assert bridge.acknowledged_seq(DEVICE, EPOCH) == 5
