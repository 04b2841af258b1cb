"""Test the whole bridge against a model of the message log, in hand-written schedules of events."""

import random
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from edge_agent.uplink.send_window import SendWindow, SendWindowSettings
from edgewater.errors import DecodeError, SettingsError
from edgewater.limits import LOG_RECORD_BYTES_MAX
from edgewater.protocol.acknowledgements import decode_acknowledgement, encode
from edgewater.protocol.dead_letter_records import RATE_MAX, decode_dead_letter, encode_dead_letter
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, batch_topic, hello_topic
from edgewater.protocol.wire import Kind, encode_marker, parse_message_header
from stream_jobs.checkpoints.records import CHECKPOINTS_KEPT, decode_checkpoint, encode_checkpoint
from stream_jobs.checkpoints.restore import read_checkpoints, try_decode_header
from stream_jobs.dead_letter_quotas import DEAD_LETTER_BURST
from stream_jobs.ingest.bridge.in_flight import AppendResult, AppendRun, InFlightWindow
from stream_jobs.ingest.bridge.log_writer import MANY_SENDERS
from stream_jobs.ingest.bridge.partition_state import AppendTicket
from stream_jobs.ingest.bridge.service import BridgeService
from stream_jobs.kafka.client import MessageTooLargeError
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.shard_sets import parse_shards
from tests.support.fakes.bridge_harness import BridgeHarness, FakeDevice
from tests.support.fakes.fake_log import FakeLogClient
from tests.support.fakes.worker_fakes import readings_message


@pytest.fixture
def harness() -> Iterator[BridgeHarness]:
    """One bridge that has restored its partition, one device, and no faults."""
    found = BridgeHarness(1, bridges=1, devices=1)
    found.turn(0)
    found.turn(0)
    yield found
    found.close()


def _bridge(harness: BridgeHarness) -> BridgeService:
    bridge = harness.bridges[0]
    assert bridge is not None
    return bridge


def _land(harness: BridgeHarness) -> None:
    """Complete every append in flight, and run one iteration of the bridge."""
    producer = harness.producers[0]
    assert producer is not None
    producer.complete_all()
    harness.clock.advance(0.1)
    harness.turn(0)


def _landed(harness: BridgeHarness, accepted: int) -> None:
    """Give a device this many batches, and get the first three into the log."""
    device = harness.devices[0]
    device.accepted = accepted
    _hello(harness, device)
    _send(harness, 1, 2, 3)
    _land(harness)


def _hello(harness: BridgeHarness, device: FakeDevice) -> None:
    _bridge(harness).receive([(hello_topic(device.name), device.connect())])
    harness.turn(0)
    _deliver(harness)


def _deliver(harness: BridgeHarness) -> None:
    for _, payload in harness.to_devices:
        harness.devices[0].answer(payload)
    harness.to_devices.clear()


def _send(harness: BridgeHarness, *seqs: int) -> None:
    device = harness.devices[0]
    for seq in seqs:
        _bridge(harness).receive([(batch_topic(device.name), device.message(seq))])


def test_batches_are_appended_and_acknowledged_to_their_device(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 3
    _hello(harness, device)
    _send(harness, 1, 2, 3)
    _deliver(harness)
    assert device.trimmed == 0
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 3
    assert _bridge(harness)._counters.durable_batches == 3
    assert [record.key for record in harness.log.records(LOG_BATCHES)] == [device.name.encode()] * 3


def test_hello_without_sessions_is_answered(harness: BridgeHarness) -> None:
    """Without a reply, the device would try other brokers and delay its first row."""
    uplink = SendWindow(SendWindowSettings(), random.Random(1), lambda: b"12345678")
    _bridge(harness).receive([(hello_topic(harness.devices[0].name), encode(uplink.on_connected(0.0)))])
    harness.turn(0)
    ((_, payload),) = harness.to_devices
    assert uplink.on_acknowledgement(decode_acknowledgement(payload), 0.1) == []
    assert uplink.bridge_responded
    uplink.on_appended(harness.devices[0].epoch, 1, 1)
    assert uplink.next_send_request() is not None
    harness.turn(0)
    assert len(harness.to_devices) == 1


def test_paused_bridge_restores_its_state_when_unread_records_were_deleted(harness: BridgeHarness) -> None:
    """The bridge missed an OUT marker, its checkpoint and the deletion, so it must not acknowledge anything."""
    device = harness.devices[0]
    device.accepted = 1
    _hello(harness, device)
    out = encode_marker(Kind.OUT, shard=shard_of(device.name), table_number=2)
    harness.log.append(LOG_BATCHES, 0, None, out)
    dedup = PartitionDedup(0, first_table(1).partitions)
    dedup.apply(0, 1, try_decode_header(out)[0])
    harness.log.append(LOG_CHECKPOINTS, 0, None, encode_checkpoint(harness.log.topic_id, dedup, None))
    harness.log.delete_before(LOG_BATCHES, 0, 1)
    _send(harness, 1)
    _land(harness)
    harness.turn(0)
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 0, "the batch is void: trimming it would lose it"
    assert _bridge(harness)._counters.reloads == 1
    assert _bridge(harness)._counters.alerts.count == 1
    part = _bridge(harness)._bridge_log.get_partition_state(0)
    assert part is not None
    assert not part.dedup.owns(device.name)


def _deduplicated_right(harness: BridgeHarness) -> None:
    """Assert that the bridge's deduplication state matches the log and includes all of the device's batches."""
    harness.settle()
    part = _bridge(harness)._bridge_log.get_partition_state(0)
    assert part is not None
    assert part.dedup.to_bytes() == harness.log.deduplicate().to_bytes()
    harness.check_end()


def test_truncation_is_detected_from_an_append_result_at_an_old_offset(harness: BridgeHarness) -> None:
    """Other writers have meanwhile made the log longer than it was."""
    device = harness.devices[0]
    device.accepted = 4
    _hello(harness, device)
    harness.log.append(LOG_BATCHES, 0, None, b"nonsense")
    _send(harness, 1, 2, 3)
    _land(harness)
    assert _bridge(harness)._counters.read_back == 4, "what the answer does not cover was read"
    _deliver(harness)
    assert device.trimmed == 3
    harness.clock.advance(0.01)
    harness.truncate(0, 2)
    _send(harness, 4)
    producer = harness.producers[0]
    assert producer is not None
    producer.complete_next()
    for _ in range(3):
        harness.log.append(LOG_BATCHES, 0, None, b"nonsense")
    harness.turn(0)
    assert _bridge(harness)._counters.reloads == 1
    assert (
        "has another record at 3 than was deduplicated: it was rewound"
        in _bridge(harness)._counters.alerts.latest[-1].text
    )
    _deliver(harness)
    assert device.trimmed == 3
    _deduplicated_right(harness)
    assert device.trimmed == 4


def test_batches_of_a_closed_session_lost_by_truncation_are_recorded_as_lost(harness: BridgeHarness) -> None:
    """The device has restarted and deleted the batches. It closes the session and never lists it in a hello."""
    device = harness.devices[0]
    device.accepted = 3
    _hello(harness, device)
    _send(harness, 1, 2, 3)
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 3
    harness.clock.advance(0.01)
    harness.truncate(0, 1)
    harness.kill(0)
    harness.turn(0)
    harness.turn(0)
    _bridge(harness).receive([(batch_topic(device.name), device.close())])
    harness.turn(0)
    _land(harness)
    assert _bridge(harness)._counters.lost_records == 1
    part = _bridge(harness)._bridge_log.get_partition_state(0)
    assert part is not None
    assert part.acknowledged_seq(device.name, device.epoch) == 3


def test_result_on_a_new_connection_is_verified_by_reading_back(harness: BridgeHarness) -> None:
    """The log was truncated and has regrown to its old length, so the append gets exactly the expected offset."""
    device = harness.devices[0]
    device.accepted = 4
    _hello(harness, device)
    _send(harness, 1, 2, 3)
    _land(harness)
    _deliver(harness)
    assert _bridge(harness)._counters.read_back == 1, "the first of the connection"
    harness.clock.advance(0.01)
    harness.truncate(0, 2)
    harness.log.restart()
    harness.log.append(LOG_BATCHES, 0, None, b"nonsense")
    _send(harness, 4)
    _land(harness)
    assert [record.offset for record in harness.log.records(LOG_BATCHES)] == [0, 1, 2, 3]
    assert _bridge(harness)._counters.reloads == 1
    _deliver(harness)
    assert device.trimmed == 3, "4 is in the log and does not count, since 3 is gone"
    _deduplicated_right(harness)


def test_results_from_an_old_connection_are_not_applied_after_reconnecting(harness: BridgeHarness) -> None:
    """They were in transit when the log was truncated, and are processed only after the bridge has reconnected."""
    device = harness.devices[0]
    device.accepted = 4
    _hello(harness, device)
    _send(harness, 1, 2)
    _land(harness)
    _send(harness, 3, 4)
    producer = harness.producers[0]
    assert producer is not None
    producer.complete_next()
    producer.complete_next()
    harness.clock.advance(0.01)
    harness.truncate(0, 2)
    side = _bridge(harness)._bridge_log
    side._disconnect()
    harness.log.restart()
    side.tick(harness.clock.monotonic_s() + 2)
    part = side.get_partition_state(0)
    assert part is not None
    assert part.dedup.next_offset == 2
    harness.turn(0)
    assert side.get_partition_state(0) is not part, (
        "taken up again, since an answer has told of what the log no longer has"
    )
    assert part.dedup.next_offset == 2
    _deduplicated_right(harness)


def test_idle_bridge_checks_for_truncation_after_the_log_restarts(harness: BridgeHarness) -> None:
    """No append result would reveal the truncation, but devices may still ask for their acknowledged seq."""
    _landed(harness, accepted=3)
    _bridge(harness)._bridge_log.write_due_checkpoints(harness.clock.monotonic_s(), all_changed=True)
    _land(harness)
    harness.clock.advance(0.01)
    harness.truncate(0, 2)
    harness.log.append(LOG_BATCHES, 0, None, b"nonsense")
    harness.clock.advance(2)
    harness.turn(0)
    assert _bridge(harness)._counters.reloads == 0, "a connection that goes on is one to the log as it was"
    harness.log.restart()
    harness.clock.advance(2)
    harness.turn(0)
    assert _bridge(harness)._counters.reloads == 1
    _deduplicated_right(harness)


def test_truncation_is_detected_on_reconnect_although_the_length_is_unchanged(harness: BridgeHarness) -> None:
    _landed(harness, accepted=4)
    _deliver(harness)
    harness.clock.advance(0.01)
    harness.truncate(0, 2)
    harness.log.append(LOG_BATCHES, 0, None, b"nonsense")
    side = _bridge(harness)._bridge_log
    side._disconnect()
    side.tick(harness.clock.monotonic_s() + 2)
    assert _bridge(harness)._counters.reloads == 1
    _deduplicated_right(harness)


def test_state_of_a_truncated_log_is_not_checkpointed(harness: BridgeHarness) -> None:
    _landed(harness, accepted=3)
    before = harness.log.part(LOG_CHECKPOINTS).synced
    harness.clock.advance(0.01)
    harness.truncate(0, 2)
    harness.log.append(LOG_BATCHES, 0, None, b"nonsense")
    _bridge(harness)._bridge_log.write_due_checkpoints(harness.clock.monotonic_s(), all_changed=True)
    assert _bridge(harness)._counters.reloads == 1
    assert harness.log.part(LOG_CHECKPOINTS).synced == before
    _deduplicated_right(harness)


def test_large_checkpoint_waits_for_more_records(harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    def count_checkpoints_after(*seqs: int) -> int:
        _send(harness, *seqs)
        _land(harness)
        _bridge(harness)._bridge_log.write_due_checkpoints(0)  # No interval has passed at that time.
        _land(harness)
        return _bridge(harness)._counters.checkpoints

    harness.devices[0].accepted = 20
    _hello(harness, harness.devices[0])
    assert count_checkpoints_after(1, 2, 3, 4, 5) == 1
    size = len(harness.log.records(LOG_CHECKPOINTS)[0].value)
    monkeypatch.setattr("stream_jobs.ingest.bridge.checkpoint_schedule.STEP_BYTES", size * 2 // 3)
    assert count_checkpoints_after(6, 7, 8, 9, 10) == 2
    assert count_checkpoints_after(11, 12, 13, 14, 15) == 2
    assert count_checkpoints_after(16, 17, 18, 19, 20) == 3


def test_more_devices_than_devices_max_alert_once(harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    bridge = _bridge(harness)
    monkeypatch.setattr(bridge._acknowledgements, "_devices_max", 2)
    alerts = []
    for number in range(4):
        bridge.receive([(hello_topic(f"pump-{number}"), harness.devices[0].connect())])
        alerts.append(bridge._counters.alerts.count)
    assert alerts == [0, 0, 1, 1]
    assert "more than 2 devices" in bridge._counters.alerts.latest[0].text
    assert "[bridge] devices_max" in bridge._counters.alerts.latest[0].text


def test_oversized_checkpoint_after_truncation_alerts_without_stopping_the_bridge(
    harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    _landed(harness, accepted=3)
    _bridge(harness)._bridge_log.write_due_checkpoints(harness.clock.monotonic_s(), all_changed=True)
    _land(harness)
    harness.clock.advance(0.01)
    harness.truncate(0, 2)
    monkeypatch.setattr("edgewater.limits.CHECKPOINT_BYTES_MAX", 10)
    harness.kill(0)
    for _ in range(2):  # each start finds the stale checkpoint and skips it
        harness.turn(0)
        harness.turn(0)
        assert _bridge(harness).ready
        assert "cannot be checkpointed" in _bridge(harness)._counters.alerts.latest[-1].text
        harness.kill(0)
    _deduplicated_right(harness)


def test_late_checkpoint_from_before_a_truncation_deletes_no_other(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 3
    _hello(harness, device)
    _send(harness, 1, 2, 3)
    _land(harness)
    bridge = _bridge(harness)._bridge_log.get_partition_state(0)
    assert bridge is not None
    late = encode_checkpoint(harness.log.topic_id, bridge.dedup, 12345)
    _send(harness, 3)
    harness.log.append(LOG_CHECKPOINTS, 0, None, late)
    device.accepted = 9
    _send(harness, 4)
    _land(harness)
    harness.clock.advance(1)
    harness.turn(0)
    _land(harness)
    kept = [decode_checkpoint(record.value) for record in harness.log.records(LOG_CHECKPOINTS)]
    assert [(each.offset, each.last_record_crc == 12345) for each in kept][-1] == (4, False)
    harness.kill(0)
    _deduplicated_right(harness)


def test_records_of_other_writers_are_checkpointed_in_slices(
    harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stream_jobs.ingest.bridge.checkpoint_schedule.FOLLOW_RECORDS_MAX", 5)
    for seq in range(1, 8):
        harness.log.append(LOG_BATCHES, 0, None, harness.devices[0].message(seq))

    # The last two are fewer than checkpoint_records, so they wait for ten intervals.
    for offsets in ([5], [5, 7]):
        for _ in range(40):
            _land(harness)
        assert [decode_checkpoint(record.value).offset for record in harness.log.records(LOG_CHECKPOINTS)] == offsets


def test_older_checkpoint_does_not_delete_a_newer_one(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 9
    _hello(harness, device)
    _send(harness, 1, 2)
    _land(harness)
    newer = _bridge(harness)._bridge_log.get_partition_state(0)
    assert newer is not None
    dedup = PartitionDedup.from_bytes(newer.dedup.to_bytes())
    for seq in (3, 4, 5):
        record = harness.log.append(LOG_BATCHES, 0, None, device.message(seq))
        dedup.apply(record.offset, record.append_time_ms, try_decode_header(record.value)[0])
    harness.log.append(LOG_CHECKPOINTS, 0, None, encode_checkpoint(harness.log.topic_id, dedup, None))
    harness.clock.advance(1)
    harness.turn(0)
    _land(harness)
    kept = [decode_checkpoint(record.value).offset for record in harness.log.records(LOG_CHECKPOINTS)]
    assert kept == [5, 2]


def test_killed_bridge_resumes_from_its_checkpoint(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 8
    _hello(harness, device)
    _send(harness, *range(1, 7))
    _land(harness)
    harness.clock.advance(1)
    harness.turn(0)
    _land(harness)
    _send(harness, 7, 8)
    harness.kill(0)
    harness.zombies[0].complete_all()
    harness.turn(0)
    harness.turn(0)
    _hello(harness, device)
    assert device.trimmed == 8
    assert _bridge(harness)._counters.read_back == 0


def test_checkpoints_in_parts_are_kept_whole_and_restore_a_bridge_killed_between_parts(
    harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KafkaConnection, "record_bytes_max", 74)
    device, last = harness.devices[0], CHECKPOINTS_KEPT + 3
    device.accepted = last
    _hello(harness, device)
    for seq in range(1, last + 1):
        _send(harness, seq)
        _land(harness)
        _bridge(harness)._bridge_log.write_due_checkpoints(harness.clock.monotonic_s(), all_changed=True)
        if seq < last:
            _land(harness)
    harness.producers[0].complete_next()
    harness.kill(0)
    assert max(len(record.value) for record in harness.log.records(LOG_CHECKPOINTS)) <= 74
    checkpoints, alerts = read_checkpoints(FakeLogClient(harness.log), 0)
    assert ([stored.checkpoint.offset for stored in checkpoints], alerts) == (list(range(3, last)), [])
    assert checkpoints[0].position == harness.log.part(LOG_CHECKPOINTS).start
    harness.log.delete_before(LOG_BATCHES, 0, last - 2)
    harness.turn(0)
    harness.turn(0)
    _hello(harness, device)
    assert device.trimmed == last


def test_record_that_the_log_refuses_for_its_size_stops_the_bridge_unacknowledged(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 1
    _hello(harness, device)
    _send(harness, 1)
    harness.producers[0].waiting.pop().done(-1, -1, MessageTooLargeError("lower message_bytes_max"))
    with pytest.raises(MessageTooLargeError):
        harness.turn(0)
    _deliver(harness)
    assert device.trimmed == 0


def test_undecodable_or_misaddressed_payloads_become_dead_letters(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    bad = [
        (batch_topic(device.name), b"nonsense"),
        (batch_topic("somebody-else"), device.message(1)),
        (batch_topic(device.name), encode_marker(Kind.OUT, shard=1, table_number=9)),
        (f"edgewater/batch/999/{device.name}", device.message(1)),
        (hello_topic(device.name), b"nonsense"),
    ]
    for topic, payload in bad:
        _bridge(harness).receive([(topic, payload)])
    _land(harness)
    letters = [decode_dead_letter(record.value) for record in harness.log.records(LOG_BATCHES)]
    assert [(letter.topic, letter.payload) for letter in letters] == bad
    assert "somebody-else" in letters[1].reason
    assert _bridge(harness)._counters.dead_letters == len(bad)
    assert all(try_decode_header(record.value)[0] is None for record in harness.log.records(LOG_BATCHES))
    harness.check_now()


def test_own_dead_letters_are_applied_without_reading_back(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 20
    _hello(harness, device)
    for seq in range(1, 21):
        for _ in range(40):
            _bridge(harness).receive([(batch_topic(f"other-{seq}"), b"nonsense")])
        _send(harness, seq)
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 20
    tally = _bridge(harness)._counters
    assert (tally.dead_letters, tally.read_back) == (800, 1), "the first record of a connection is read"
    part = _bridge(harness)._bridge_log.get_partition_state(0)
    assert part is not None
    assert part.dedup.next_offset == 820
    harness.check_now()


def test_dead_letters_between_other_writers_records_are_read_with_the_next_batch(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 2
    _hello(harness, device)
    harness.log.append(LOG_BATCHES, 0, None, b"of somebody else")
    _bridge(harness).receive([(batch_topic(device.name), b"nonsense")])
    _land(harness)
    part = _bridge(harness)._bridge_log.get_partition_state(0)
    assert part is not None
    assert part.dedup.next_offset == 0
    _send(harness, 1)
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 1
    assert part.dedup.next_offset == 3
    assert _bridge(harness)._counters.read_back == 3
    harness.check_now()


def test_dead_letter_flood_is_rate_limited_and_counted(harness: BridgeHarness) -> None:
    bridge = _bridge(harness)
    bridge._window._records_max = 10 * RATE_MAX
    topics = [batch_topic(f"device-{number}") for number in range(2 * RATE_MAX // DEAD_LETTER_BURST)]
    for topic in topics:
        for _ in range(DEAD_LETTER_BURST):
            bridge.receive([(topic, b"nonsense")])
    assert len(harness.producers[0].waiting) == RATE_MAX  # type: ignore[union-attr]
    assert bridge._counters.dead_letters_dropped == RATE_MAX
    assert bridge._counters.alerts.count == len(topics) // 2


def test_one_senders_dead_letters_do_not_use_up_the_quota_of_others(harness: BridgeHarness) -> None:
    bridge = _bridge(harness)
    loud, other = batch_topic(harness.devices[0].name), batch_topic("other")
    for _ in range(500):
        bridge.receive([(loud, b"nonsense")])
    assert bridge._counters.dead_letters_dropped == 500 - DEAD_LETTER_BURST
    bridge.receive([(other, b"nonsense")])
    harness.clock.advance(2.0)
    for _ in range(10):
        bridge.receive([(loud, b"nonsense")])
    assert len(harness.producers[0].waiting) == DEAD_LETTER_BURST + 1 + 2  # type: ignore[union-attr]
    assert bridge._counters.alerts.count == 1
    assert loud in bridge._counters.alerts.latest[0].text


def test_batch_with_rows_of_several_devices_becomes_a_dead_letter(harness: BridgeHarness) -> None:
    bridge, device = _bridge(harness), harness.devices[0]
    message = readings_message(device.name, 1, shared=True)
    bridge.receive([(batch_topic(device.name), message)])
    _land(harness)
    (letter,) = [decode_dead_letter(record.value) for record in harness.log.records(LOG_BATCHES)]
    assert "rows of several devices" in letter.reason


def test_batch_naming_another_device_is_rejected_and_reported(harness: BridgeHarness) -> None:
    """A stranger sends the device's next batches first. They must still count when the device sends them."""
    bridge, device = _bridge(harness), harness.devices[0]
    device.accepted = 3
    _hello(harness, device)
    for _ in range(500):
        bridge.receive([(batch_topic("stranger"), device.message(1))])
        bridge.receive([(batch_topic("stranger"), device.message(2))])
    assert (bridge._counters.crossed, bridge._counters.appended, bridge._counters.alerts.count) == (1000, 0, 1)
    text = bridge._counters.alerts.latest[0].text
    assert "device stranger sent a message of " + device.name in text
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 0
    letters = [decode_dead_letter(record.value) for record in harness.log.records(LOG_BATCHES)]
    assert len(letters) == DEAD_LETTER_BURST
    assert letters[0].topic == batch_topic("stranger")
    assert device.name in letters[0].reason
    _send(harness, 1, 2, 3)
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 3
    harness.check_now()


def test_full_window_first_stops_reading_and_then_drops_messages(harness: BridgeHarness) -> None:
    bridge = _bridge(harness)
    bridge._window._records_max = 16
    device = harness.devices[0]
    room = [bridge.receive([(batch_topic(device.name), device.message(seq))]) for seq in range(1, 31)]
    assert room[:15] == [True] * 15
    assert not any(room[15:])
    assert bridge._counters.appended == 21
    assert bridge._counters.refused == 9


def test_acknowledgements_for_gaps_are_rate_limited(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 9
    _hello(harness, device)
    for _ in range(3):
        _send(harness, 5, 6)
        harness.turn(0)
    assert len(harness.to_devices) == 1
    assert decode_acknowledgement(harness.to_devices[0][1]).acknowledgements == ((device.epoch, 0),)


def test_recreated_topic_is_detected_at_the_next_checkpoint(harness: BridgeHarness) -> None:
    _landed(harness, accepted=6)
    harness.log.topic_id = "topic-2"
    harness.log.truncate(LOG_BATCHES, 0, 0)
    harness.clock.advance(1)
    for _ in range(3):
        harness.turn(0)
        _land(harness)
    tally = _bridge(harness)._counters
    assert tally.reloads == 1
    assert "was recreated" in tally.alerts.latest[0].text
    part = _bridge(harness)._bridge_log.get_partition_state(0)
    assert part is not None
    assert part.dedup.next_offset == 0


def test_seqs_missing_from_device_and_log_are_recorded_as_lost(harness: BridgeHarness) -> None:
    device = harness.devices[0]
    device.accepted = 5
    device.lose(2)
    _hello(harness, device)
    _send(harness, 3, 4, 5)
    _land(harness)
    _deliver(harness)
    assert device.trimmed == 5
    assert _bridge(harness)._counters.lost_records == 1
    assert not _bridge(harness)._counters.alerts.latest, "only a worker knows whether the lake lacks them"


@pytest.mark.parametrize("text", ["", "x", "0-256", "5-", "-1"])
def test_parse_shards_rejects_invalid_text(text: str) -> None:
    with pytest.raises(SettingsError, match="shards"):
        parse_shards(text)


def test_parse_shards_accepts_numbers_and_ranges() -> None:
    assert parse_shards("0-2, 7") == {0, 1, 2, 7}


def test_dead_letter_truncates_a_long_payload_and_keeps_its_length() -> None:
    found = decode_dead_letter(encode_dead_letter(b"x" * 600_000, topic="t", reason="r", time_us=1))
    assert (len(found.payload), found.payload_bytes) == (512 * 1024, 600_000)
    with pytest.raises(DecodeError):
        decode_dead_letter(b"\x01")


def test_window_counts_appends_until_their_results_are_taken() -> None:
    window = InFlightWindow(100, 10)
    run = AppendRun(LOG_BATCHES, 0)
    window.add_record(run, None, bytes(60), None)
    window.add_record(run, None, bytes(60), None)
    assert (window.bytes, window.has_capacity, window.overfull) == (120, False, False)
    window.add_record(run, None, bytes(6), None)
    assert window.overfull
    done = window.start_run(run, lambda: (0, 0))
    done(1, 3, 5, 6, None)
    assert [(answered.offset, answered.append_time_ms) for answered in window.take_results()] == [(5, 6)]
    assert (window.bytes, window.records, window.has_capacity) == (60, 1, True)
    window.close()


def test_resting_bridge_sleeps_long_only_once_its_status_shows_the_last_event(
    harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    bridge = _bridge(harness)
    events = [[], [], [(bridge._window.fileno(), 1)], [], [], [], []]
    sleeps_s = []

    def poll(timeout_ms: float) -> list[tuple[int, int]]:
        ready = events.pop(0)
        sleeps_s.append(0.01 if ready else round(timeout_ms / 1000, 1))
        harness.clock.advance(sleeps_s[-1] + 0.001)
        return ready

    monkeypatch.setattr("select.poll", lambda: Mock(poll=poll))
    monkeypatch.setattr(bridge._mqtt, "register", Mock(), raising=False)
    monkeypatch.setattr(bridge._mqtt, "state", "connected")
    while events:
        bridge._run_once()
    assert sleeps_s == [0.1, 2.0, 0.01, 0.1, 0.4, 1.5, 2.0]


def test_appends_wait_for_unread_messages_only_while_the_window_has_room(
    harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    bridge, producer = _bridge(harness), harness.producers[0]
    assert producer is not None
    monkeypatch.setattr(bridge, "_poll_sockets", lambda *_: None)
    for unread, in_flight, expected in ((True, 2047, True), (False, 0, False), (True, 0, True), (True, 2048, False)):
        monkeypatch.setattr(bridge._mqtt, "unread", unread)
        bridge._window.records = in_flight
        bridge._run_once()
        assert producer.backlogged is expected


@pytest.mark.parametrize(("devices", "batches", "expected"), [(MANY_SENDERS, 1, True), (2, MANY_SENDERS, False)])
def test_appends_wait_while_many_devices_are_in_flight(devices: int, batches: int, expected: bool) -> None:
    harness = BridgeHarness(1, bridges=1, devices=devices, partitions=2)
    harness.turn(0)
    harness.turn(0)
    bridge, producer = _bridge(harness), harness.producers[0]
    assert producer is not None
    for device in harness.devices:
        for seq in range(1, batches + 1):
            bridge.receive([(batch_topic(device.name), device.message(seq))])
    bridge._bridge_log.set_backlogged(False)
    assert producer.backlogged is expected
    harness.close()


def test_message_over_the_record_size_limit_is_not_appended(harness: BridgeHarness) -> None:
    """This includes a truncated oversized packet, whose header is intact."""
    bridge, device = _bridge(harness), harness.devices[0]
    message = device.message(1)
    bridge.receive([(batch_topic(device.name), message + bytes(LOG_RECORD_BYTES_MAX + 1 - len(message)))])
    assert bridge._counters.appended == 0


def test_marker_is_appended_again_if_truncation_discards_its_result(harness: BridgeHarness) -> None:
    side = _bridge(harness)._bridge_log
    part = side._partitions[0]
    side._moves._in_flight.add(3)
    header = parse_message_header(encode_marker(Kind.OUT, shard=3, table_number=2))
    part.pending_results.append(AppendResult(LOG_BATCHES, 0, [AppendTicket(header, 0)], 5, 6, None, [0], (0, 0)))
    side._discard_state(part)
    assert 3 not in side._moves._in_flight
