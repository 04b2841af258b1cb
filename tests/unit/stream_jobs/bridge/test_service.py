"""The bridge as a whole on a model of the log: named schedules."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from edge_agent.uplink.send_window import Uplink, UplinkSettings
from edgewater.errors import DecodeError, SettingsError
from edgewater.limits import LOG_RECORD_BYTES_MAX
from edgewater.protocol.acknowledgements import decode_acknowledgement, encode
from edgewater.protocol.dead_letter_records import RATE_MAX, decode_dead_letter, encode_dead_letter
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, batch_topic, hello_topic
from edgewater.protocol.wire import Kind, encode_marker, message_header
from stream_jobs.bridge.dead_letter_quotas import KEPT_AT_ONCE
from stream_jobs.bridge.in_flight import Answered, Window
from stream_jobs.bridge.partition_state import Ticket
from stream_jobs.bridge.service import BridgeService
from stream_jobs.bridge.settings import parse_shards
from stream_jobs.checkpoints.records import decode_checkpoint, encode_checkpoint
from stream_jobs.checkpoints.restore import header_of
from tests.kit.bridge_world import Device, World
from tests.kit.worker_world import readings_message


@pytest.fixture
def world() -> Iterator[World]:
    """One bridge, one device, fair weather; the bridge has taken up its partition."""
    found = World(1, bridges=1, devices=1)
    found.turn(0)
    found.turn(0)
    yield found
    found.close()


def _bridge(world: World) -> BridgeService:
    bridge = world.bridges[0]
    assert bridge is not None
    return bridge


def _land(world: World) -> None:
    """Every append under way is answered, and the bridge has a turn."""
    producer = world.producers[0]
    assert producer is not None
    while producer.waiting:
        producer.land("ok")
    world.clock.advance(0.1)
    world.turn(0)


def _landed(world: World, accepted: int) -> None:
    """A device has accepted so many batches, and the log has the first three."""
    device = world.devices[0]
    device.accepted = accepted
    _hello(world, device)
    _send(world, 1, 2, 3)
    _land(world)


def _hello(world: World, device: Device) -> None:
    _bridge(world).receive(hello_topic(device.name), device.connect())
    world.turn(0)
    _deliver(world)


def _deliver(world: World) -> None:
    for _, payload in world.to_devices:
        world.devices[0].answer(payload)
    world.to_devices.clear()


def _send(world: World, *seqs: int) -> None:
    device = world.devices[0]
    for seq in seqs:
        _bridge(world).receive(batch_topic(device.name), device.message(seq))


def test_batches_reach_the_log_and_their_device_is_told(world: World) -> None:
    """Hello, batches in order, appends, acknowledged seq."""
    device = world.devices[0]
    device.accepted = 3
    _hello(world, device)
    _send(world, 1, 2, 3)
    _deliver(world)
    assert device.trimmed == 0
    _land(world)
    _deliver(world)
    assert device.trimmed == 3
    assert _bridge(world)._tally.durable_batches == 3
    assert [record.key for record in world.log.history] == [device.name.encode()] * 3


def test_a_device_without_rows_is_answered_too(world: World) -> None:
    """Its hello names no epoch. Unanswered it tries other brokers, and lets its first row wait."""
    uplink = Uplink(UplinkSettings(), random.Random(1), lambda: b"12345678")
    _bridge(world).receive(hello_topic(world.devices[0].name), encode(uplink.connected(0.0)))
    world.turn(0)
    ((_, payload),) = world.to_devices
    assert uplink.received(decode_acknowledgement(payload), 0.1) == []
    assert uplink.session_answered
    uplink.appended(world.devices[0].epoch, 1, 1)
    assert uplink.next_read() is not None
    world.turn(0)
    assert len(world.to_devices) == 1


def test_schedule_gap_already_deleted(world: World) -> None:
    """A bridge that slept over OUT, its checkpoint and the deletion publishes nothing and loads its state again."""
    device = world.devices[0]
    device.accepted = 1
    _hello(world, device)
    out = encode_marker(Kind.OUT, shard=shard_of(device.name), table_number=2)
    world.log.append(LOG_BATCHES, None, out)
    dedup = PartitionDedup(0, first_table(1).partitions)
    dedup.apply(0, 1, header_of(out)[0])
    world.log.append(LOG_CHECKPOINTS, None, encode_checkpoint(world.log.topic_id, dedup, None))
    world.log.delete_before(LOG_BATCHES, 1)
    _send(world, 1)
    _land(world)
    world.turn(0)
    _land(world)
    _deliver(world)
    assert device.trimmed == 0, "the batch is void: trimming it would lose it"
    assert _bridge(world)._tally.reloads == 1
    assert _bridge(world)._tally.alarm_count == 1
    part = _bridge(world)._bridge_log.bridge(0)
    assert part is not None
    assert not part.dedup.owns(device.name)


def _set_back(world: World, offset: int) -> None:
    """The log loses its records from `offset` on, and nobody loses a connection."""
    world.check_now()
    del world.log.records[LOG_BATCHES][offset:]
    del world.log.history[offset:]
    world.rewound(offset)


def _deduplicated_right(world: World) -> None:
    """The bridge has the log's dedup state, and the device everything in it."""
    world.settle()
    part = _bridge(world)._bridge_log.bridge(0)
    assert part is not None
    assert part.dedup.to_bytes() == world.dedup()[0].to_bytes()
    world.check_end()


def test_a_log_set_back_under_a_running_bridge_is_seen_by_an_answer(world: World) -> None:
    """An append is answered with an offset that was deduplicated already, while others made the log longer than it
    was."""
    device = world.devices[0]
    device.accepted = 4
    _hello(world, device)
    world.log.append(LOG_BATCHES, None, b"nonsense")
    _send(world, 1, 2, 3)
    _land(world)
    assert _bridge(world)._tally.read_back == 4, "what the answer does not cover was read"
    _deliver(world)
    assert device.trimmed == 3
    world.clock.advance(0.01)
    _set_back(world, 2)
    _send(world, 4)
    producer = world.producers[0]
    assert producer is not None
    producer.land("ok")
    for _ in range(3):
        world.log.append(LOG_BATCHES, None, b"nonsense")
    world.turn(0)
    assert _bridge(world)._tally.reloads == 1
    assert "has another record at 3 than was deduplicated: it was rewound" in _bridge(world)._tally.alarms[-1][1]
    _deliver(world)
    assert device.trimmed == 3
    _deduplicated_right(world)
    assert device.trimmed == 4


def test_what_a_closed_epoch_has_lost_with_the_log_is_told(world: World) -> None:
    """The device was restarted meanwhile: it has trimmed everything, closes the epoch, and never names it again."""
    device = world.devices[0]
    device.accepted = 3
    _hello(world, device)
    _send(world, 1, 2, 3)
    _land(world)
    _deliver(world)
    assert device.trimmed == 3
    world.clock.advance(0.01)
    _set_back(world, 1)
    world.kill(0)
    world.turn(0)
    world.turn(0)
    _bridge(world).receive(batch_topic(device.name), device.close())
    world.turn(0)
    _land(world)
    assert _bridge(world)._tally.lost_records == 1
    assert "no longer has seqs 2 to 3" in _bridge(world)._tally.alarms[-1][1]
    part = _bridge(world)._bridge_log.bridge(0)
    assert part is not None
    assert part.acknowledged(device.name, device.epoch) == 3


def test_an_answer_over_a_new_connection_is_not_folded_unread(world: World) -> None:
    """The log was truncated and others made it as long as it was, so that ours is at the very offset that comes
    next."""
    device = world.devices[0]
    device.accepted = 4
    _hello(world, device)
    _send(world, 1, 2, 3)
    _land(world)
    _deliver(world)
    assert _bridge(world)._tally.read_back == 1, "the first of the connection"
    world.clock.advance(0.01)
    _set_back(world, 2)
    world.log.starts += 1
    world.log.append(LOG_BATCHES, None, b"nonsense")
    _send(world, 4)
    _land(world)
    assert [record.offset for record in world.log.records[LOG_BATCHES]] == [0, 1, 2, 3]
    assert _bridge(world)._tally.reloads == 1
    _deliver(world)
    assert device.trimmed == 3, "4 is in the log and does not count, since 3 is gone"
    _deduplicated_right(world)


def test_answers_of_an_old_connection_are_not_folded_over_a_new_one(world: World) -> None:
    """They were on their way when the log was truncated; the bridge has connected and looked before it takes them."""
    device = world.devices[0]
    device.accepted = 4
    _hello(world, device)
    _send(world, 1, 2)
    _land(world)
    _send(world, 3, 4)
    producer = world.producers[0]
    assert producer is not None
    producer.land("ok")
    producer.land("ok")
    world.clock.advance(0.01)
    _set_back(world, 2)
    side = _bridge(world)._bridge_log
    side._disconnect()
    world.log.starts += 1
    side.tick(world.clock.monotonic_s() + 2)
    part = side.bridge(0)
    assert part is not None
    assert part.dedup.next_offset == 2
    world.turn(0)
    assert side.bridge(0) is not part, "taken up again, since an answer has told of what the log no longer has"
    assert part.dedup.next_offset == 2
    _deduplicated_right(world)


def test_an_idle_bridge_looks_when_the_log_was_started_again(world: World) -> None:
    """It has nothing to append that would tell; devices may ask it all the same."""
    _landed(world, accepted=3)
    _bridge(world)._bridge_log.checkpoint(world.clock.monotonic_s(), all_changed=True)
    _land(world)
    world.clock.advance(0.01)
    _set_back(world, 2)
    world.log.append(LOG_BATCHES, None, b"nonsense")
    world.clock.advance(2)
    world.turn(0)
    assert _bridge(world)._tally.reloads == 0, "a connection that goes on is one to the log as it was"
    world.log.starts += 1
    world.clock.advance(2)
    world.turn(0)
    assert _bridge(world)._tally.reloads == 1
    _deduplicated_right(world)


def test_a_log_set_back_is_seen_when_the_bridge_connects_again(world: World) -> None:
    """The log has grown to exactly what was deduplicated, and no append has told; nothing is deduplicated on top of
    it."""
    _landed(world, accepted=4)
    _deliver(world)
    world.clock.advance(0.01)
    _set_back(world, 2)
    world.log.append(LOG_BATCHES, None, b"nonsense")
    side = _bridge(world)._bridge_log
    side._disconnect()
    side.tick(world.clock.monotonic_s() + 2)
    assert _bridge(world)._tally.reloads == 1
    _deduplicated_right(world)


def test_a_fold_of_a_log_that_was_set_back_is_not_checkpointed(world: World) -> None:
    """The record before is asked for first."""
    _landed(world, accepted=3)
    before = world.log.end(LOG_CHECKPOINTS)
    world.clock.advance(0.01)
    _set_back(world, 2)
    world.log.append(LOG_BATCHES, None, b"nonsense")
    _bridge(world)._bridge_log.checkpoint(world.clock.monotonic_s(), all_changed=True)
    assert _bridge(world)._tally.reloads == 1
    assert world.log.end(LOG_CHECKPOINTS) == before
    _deduplicated_right(world)


def test_a_fold_too_large_for_a_checkpoint_stops_no_bridge_on_a_log_set_back(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The checkpoint that belongs in the place of those of the other history cannot be written: an alarm says so."""
    _landed(world, accepted=3)
    _bridge(world)._bridge_log.checkpoint(world.clock.monotonic_s(), all_changed=True)
    _land(world)
    world.clock.advance(0.01)
    _set_back(world, 2)
    monkeypatch.setattr("edgewater.limits.CHECKPOINT_BYTES_MAX", 10)
    world.kill(0)
    for _ in range(2):  # each start finds the other history's checkpoint, and passes it over
        world.turn(0)
        world.turn(0)
        assert _bridge(world).ready
        assert "cannot be checkpointed" in _bridge(world)._tally.alarms[-1][1]
        world.kill(0)
    _deduplicated_right(world)


def test_a_late_checkpoint_of_another_history_removes_none(world: World) -> None:
    """A producer that was under way when the log was truncated writes it; the log has grown beyond its offset."""
    device = world.devices[0]
    device.accepted = 3
    _hello(world, device)
    _send(world, 1, 2, 3)
    _land(world)
    bridge = _bridge(world)._bridge_log.bridge(0)
    assert bridge is not None
    late = encode_checkpoint(world.log.topic_id, bridge.dedup, 12345)
    _send(world, 3)
    world.log.append(LOG_CHECKPOINTS, None, late)
    device.accepted = 9
    _send(world, 4)
    _land(world)
    world.clock.advance(1)
    world.turn(0)
    _land(world)
    start = world.log.start.get(LOG_CHECKPOINTS, 0)
    kept = [decode_checkpoint(record.value) for record in world.log.records[LOG_CHECKPOINTS][start:]]
    assert [(each.offset, each.last_record_crc == 12345) for each in kept][-1] == (4, False)
    world.kill(0)
    _deduplicated_right(world)


def test_an_older_checkpoint_does_not_remove_a_newer_one(world: World) -> None:
    """A late bridge deletes only below the highest checkpoint, which is not its own."""
    device = world.devices[0]
    device.accepted = 9
    _hello(world, device)
    _send(world, 1, 2)
    _land(world)
    newer = _bridge(world)._bridge_log.bridge(0)
    assert newer is not None
    dedup = PartitionDedup.from_bytes(newer.dedup.to_bytes())
    for seq in (3, 4, 5):
        record = world.log.append(LOG_BATCHES, None, device.message(seq))
        dedup.apply(record.offset, record.append_time_ms, header_of(record.value)[0])
    world.log.append(LOG_CHECKPOINTS, None, encode_checkpoint(world.log.topic_id, dedup, None))
    world.clock.advance(1)
    world.turn(0)
    _land(world)
    start = world.log.start.get(LOG_CHECKPOINTS, 0)
    kept = [decode_checkpoint(record.value).offset for record in world.log.records[LOG_CHECKPOINTS][start:]]
    assert kept == [5, 2]


def test_a_restart_goes_on_from_the_checkpoint(world: World) -> None:
    """kill -9 with appends under way: the next one deduplicates what is in the log and answers it."""
    device = world.devices[0]
    device.accepted = 8
    _hello(world, device)
    _send(world, *range(1, 7))
    _land(world)
    world.clock.advance(1)
    world.turn(0)
    _land(world)
    _send(world, 7, 8)
    world.kill(0)
    while world.zombies[0].waiting:
        world.zombies[0].land("ok")
    world.turn(0)
    world.turn(0)
    _hello(world, device)
    assert device.trimmed == 8
    assert _bridge(world)._tally.read_back == 0


def test_payloads_without_a_place_become_dead_letters(world: World) -> None:
    """Unreadable headers, another device's batch, markers from a device, and topics that are none."""
    device = world.devices[0]
    bad = [
        (batch_topic(device.name), b"nonsense"),
        (batch_topic("somebody-else"), device.message(1)),
        (batch_topic(device.name), encode_marker(Kind.OUT, shard=1, table_number=9)),
        (f"edgewater/batch/999/{device.name}", device.message(1)),
        (hello_topic(device.name), b"nonsense"),
    ]
    for topic, payload in bad:
        _bridge(world).receive(topic, payload)
    _land(world)
    letters = [decode_dead_letter(record.value) for record in world.log.history]
    assert [(letter.topic, letter.payload) for letter in letters] == bad
    assert "somebody-else" in letters[1].reason
    assert _bridge(world)._tally.dead_letters == len(bad)
    assert all(header_of(record.value)[0] is None for record in world.log.history)
    world.check_now()


def test_dead_letters_are_folded_without_reading_them_back(world: World) -> None:
    """Thousands between batches: each answer takes the dedup state one further, so that no batch waits for a
    read-back."""
    device = world.devices[0]
    device.accepted = 20
    _hello(world, device)
    for seq in range(1, 21):
        for _ in range(40):
            _bridge(world).receive(batch_topic(f"other-{seq}"), b"nonsense")
        _send(world, seq)
    _land(world)
    _deliver(world)
    assert device.trimmed == 20
    tally = _bridge(world)._tally
    assert (tally.dead_letters, tally.read_back) == (800, 1), "the first record of a connection is read"
    part = _bridge(world)._bridge_log.bridge(0)
    assert part is not None
    assert part.dedup.next_offset == 820
    world.check_now()


def test_dead_letters_among_records_of_another_bridge_are_read_with_them(world: World) -> None:
    """Nobody waits for a dead letter behind a hole; the next batch reads the hole once, and both are deduplicated."""
    device = world.devices[0]
    device.accepted = 2
    _hello(world, device)
    world.log.append(LOG_BATCHES, None, b"of somebody else")
    _bridge(world).receive(batch_topic(device.name), b"nonsense")
    _land(world)
    part = _bridge(world)._bridge_log.bridge(0)
    assert part is not None
    assert part.dedup.next_offset == 0
    _send(world, 1)
    _land(world)
    _deliver(world)
    assert device.trimmed == 1
    assert part.dedup.next_offset == 3
    assert _bridge(world)._tally.read_back == 3
    world.check_now()


def test_a_flood_of_nonsense_is_counted_and_bounded(world: World) -> None:
    """At most RATE_MAX a second reach the log; the rest is counted, with one alarm a minute for each sender."""
    bridge = _bridge(world)
    bridge._window._records_max = 10 * RATE_MAX
    topics = [batch_topic(f"device-{number}") for number in range(2 * RATE_MAX // KEPT_AT_ONCE)]
    for topic in topics:
        for _ in range(KEPT_AT_ONCE):
            bridge.receive(topic, b"nonsense")
    assert len(world.producers[0].waiting) == RATE_MAX  # type: ignore[union-attr]
    assert bridge._tally.dead_letters_dropped == RATE_MAX
    assert bridge._tally.alarm_count == len(topics) // 2


def test_one_sender_of_nonsense_leaves_room_for_the_others(world: World) -> None:
    """KEPT_AT_ONCE of its payloads are kept, then one a second; another's are kept as before."""
    bridge = _bridge(world)
    loud, other = batch_topic(world.devices[0].name), batch_topic("other")
    for _ in range(500):
        bridge.receive(loud, b"nonsense")
    assert bridge._tally.dead_letters_dropped == 500 - KEPT_AT_ONCE
    bridge.receive(other, b"nonsense")
    world.clock.advance(2.0)
    for _ in range(10):
        bridge.receive(loud, b"nonsense")
    assert len(world.producers[0].waiting) == KEPT_AT_ONCE + 1 + 2  # type: ignore[union-attr]
    assert bridge._tally.alarm_count == 1
    assert loud in bridge._tally.alarms[0][1]


def test_a_device_speaks_for_itself_alone(world: World) -> None:
    """Rows that say that they are other devices' are put aside, though the header names the sender."""
    bridge, device = _bridge(world), world.devices[0]
    message = readings_message(device.name, 1, shared=True)
    bridge.receive(batch_topic(device.name), message)
    _land(world)
    (letter,) = [decode_dead_letter(record.value) for record in world.log.history]
    assert "rows of several devices" in letter.reason


def test_a_device_with_anothers_name_in_its_header_is_refused_and_reported(world: World) -> None:
    """A stranger sends the device's own next batches under its topic, a thousand times: the device's acknowledged seq
    stays, its batches count when it sends them itself, and one alarm and the first dead letters name both."""
    bridge, device = _bridge(world), world.devices[0]
    device.accepted = 3
    _hello(world, device)
    for _ in range(500):
        bridge.receive(batch_topic("stranger"), device.message(1))
        bridge.receive(batch_topic("stranger"), device.message(2))
    assert (bridge._tally.crossed, bridge._tally.appended, bridge._tally.alarm_count) == (1000, 0, 1)
    text = bridge._tally.alarms[0][1]
    assert "device stranger sent a message of " + device.name in text
    _land(world)
    _deliver(world)
    assert device.trimmed == 0
    letters = [decode_dead_letter(record.value) for record in world.log.history]
    assert len(letters) == KEPT_AT_ONCE
    assert letters[0].topic == batch_topic("stranger")
    assert device.name in letters[0].reason
    _send(world, 1, 2, 3)
    _land(world)
    _deliver(world)
    assert device.trimmed == 3
    world.check_now()


def test_a_full_window_stops_reading_and_then_refuses(world: World) -> None:
    """In-flight bytes are bounded: first the receiver says so, a quarter above it drops."""
    bridge = _bridge(world)
    bridge._window._records_max = 16
    device = world.devices[0]
    room = [bridge.receive(batch_topic(device.name), device.message(seq)) for seq in range(1, 31)]
    assert room[:15] == [True] * 15
    assert not any(room[15:])
    assert bridge._tally.appended == 21
    assert bridge._tally.refused == 9


def test_gaps_are_answered_at_a_limited_rate(world: World) -> None:
    """The device is told the acknowledged seq, so that it goes back, but not for each message."""
    device = world.devices[0]
    device.accepted = 9
    _hello(world, device)
    for _ in range(3):
        _send(world, 5, 6)
        world.turn(0)
    assert len(world.to_devices) == 1
    assert decode_acknowledgement(world.to_devices[0][1]).acknowledgements == ((device.epoch, 0),)


def test_a_topic_made_anew_while_running_is_noticed(world: World) -> None:
    """With the next checkpoint: alarm, and the partition is taken up from what there is."""
    _landed(world, accepted=6)
    world.log.topic_id = "topic-2"
    world.log.records[LOG_BATCHES] = []
    world.clock.advance(1)
    for _ in range(3):
        world.turn(0)
        _land(world)
    tally = _bridge(world)._tally
    assert tally.reloads == 1
    assert "was recreated" in tally.alarms[0][1]
    part = _bridge(world)._bridge_log.bridge(0)
    assert part is not None
    assert part.dedup.next_offset == 0


def test_lost_seqs_are_recorded_and_reported(world: World) -> None:
    """A device that no longer has what the log lacks: one gap record, an alarm, and it goes on."""
    device = world.devices[0]
    device.accepted = 5
    device.lose(2)
    _hello(world, device)
    _send(world, 3, 4, 5)
    _land(world)
    _deliver(world)
    assert device.trimmed == 5
    assert _bridge(world)._tally.lost_records == 1
    assert "no longer has seqs 1 to 2" in _bridge(world)._tally.alarms[0][1]


@pytest.mark.parametrize("text", ["", "x", "0-256", "5-", "-1"])
def test_shards_that_are_none_are_refused(text: str) -> None:
    """The message shows what was written and what to write."""
    with pytest.raises(SettingsError, match="shards"):
        parse_shards(text)


def test_shards_are_numbers_and_ranges() -> None:
    """As in 0-2,7."""
    assert parse_shards("0-2, 7") == {0, 1, 2, 7}


def test_a_long_payload_is_cut_in_its_dead_letter() -> None:
    """The beginning is kept, and how long it was."""
    found = decode_dead_letter(encode_dead_letter(b"x" * 600_000, topic="t", reason="r", time_us=1))
    assert (len(found.payload), found.payload_bytes) == (512 * 1024, 600_000)
    with pytest.raises(DecodeError):
        decode_dead_letter(b"\x01")


def test_the_window_counts_what_is_under_way() -> None:
    """Bytes and records go up when an append starts and down when its answer is taken."""
    window = Window(100, 10)
    done: list[Any] = [window.started(LOG_BATCHES, 0, None, 60) for _ in range(2)]
    assert (window.bytes, window.room, window.overfull) == (120, False, False)
    window.started(LOG_BATCHES, 0, None, 6)
    assert window.overfull
    done[0](5, 6, None)
    assert [(answered.offset, answered.append_time_ms) for answered in window.take()] == [(5, 6)]
    assert (window.bytes, window.records, window.room) == (66, 2, True)
    window.close()


def test_a_message_over_the_logs_limit_is_not_appended(world: World) -> None:
    """Also the cut beginning of one over PACKET_BYTES_MAX, whose header is whole."""
    bridge, device = _bridge(world), world.devices[0]
    message = device.message(1)
    bridge.receive(batch_topic(device.name), message + bytes(LOG_RECORD_BYTES_MAX + 1 - len(message)))
    assert bridge._tally.appended == 0


def test_a_marker_whose_answer_is_forgotten_is_written_again(world: World) -> None:
    """The log was truncated between the answer and its turn."""
    side = _bridge(world)._bridge_log
    part = side._partitions[0]
    side._moves._under_way.add(3)
    header = message_header(encode_marker(Kind.OUT, shard=3, table_number=2))
    part.answered.append(Answered(LOG_BATCHES, 0, Ticket(header, 0), 5, 6, None, 0, (0, 0)))
    side._drop(part)
    assert 3 not in side._moves._under_way
