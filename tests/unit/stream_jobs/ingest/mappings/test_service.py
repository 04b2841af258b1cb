"""Test the mapping service without a broker: subscriptions, backpressure, acknowledgements and dead letters."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater.protocol.dead_letter_records import RATE_MAX
from edgewater.protocol.wire import decode_body
from edgewater.status.status_file import read_status
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.liveness.activity import DeviceActivity
from stream_jobs.ingest.mappings.mqtt_source.source import TURN_BYTES
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer, Publish, PublishRun
from stream_jobs.ingest.mqtt_client.persistent_session import PersistentConnection
from tests.support.fakes.mapping_service import deliver, get_mqtt_source


@pytest.fixture
def service(tmp_path: Path) -> Iterator[MappingService]:
    """A service that is not connected and does not try to connect."""
    mappings = parse_mappings(Path("m.toml"), '[[mappings]]\nname = "numbers"\npreset = "number"')
    made = MappingService(MappingSettings(run_dir=str(tmp_path), in_flight_bytes_max=1 << 20), mappings)
    for session in get_mqtt_source(made).sessions:
        session.connection._retry_at_s = float("inf")
    yield made
    made._log_writer.close()


def test_rejected_subscription_raises_one_alert(service: MappingService, tmp_path: Path) -> None:
    connection = get_mqtt_source(service).sessions[0].connection
    connection._pending_subscribes[1] = ["sensors/#"]
    connection._on_subscribe(connection._client, None, 1, [SimpleNamespace(value=0x80)], None)  # type: ignore[list-item]
    get_mqtt_source(service)._had_capacity_at_s = -1e9
    for _ in range(2):
        get_mqtt_source(service).keep_connected(0.0, is_cut_off=False)
    service._write_status("running")
    found = read_status(tmp_path, "mapping")
    assert found is not None
    assert found["alarm_count"] == 1
    assert "numbers" in found["alarms"][0]["text"]
    assert "edgewater-mapping-numbers" in found["alarms"][0]["text"]


def test_ticks_slow_down_only_while_everything_is_connected(service: MappingService) -> None:
    service._log_writer.state = "connected"
    service._status_at_s = 0.5
    service._tick(0.0)
    assert service._tick_at_s == 0.1

    get_mqtt_source(service).sessions[0].connection.state = "connected"
    service._tick(0.1)
    assert service._tick_at_s == 0.5


def test_more_devices_than_devices_max_raise_one_alert(service: MappingService) -> None:
    def hear(devices: range) -> list[str]:
        service._record_devices(DeviceActivity(Counter(f"d{number}" for number in devices), mapping="numbers"))
        return [alert.text for alert in service._alerts.latest]

    assert hear(range(10_000)) == []
    (alert,) = hear(range(10_000, 10_001))
    assert "[mapping] devices_max" in alert
    assert hear(range(10_001, 10_002)) == [alert]


def test_service_reports_no_capacity_at_the_in_flight_limit(service: MappingService) -> None:
    payload = ("[" + ",".join(["1.5"] * 1000) + "]").encode()
    taken = 1
    while deliver(service, Publish("sensors/a/v", payload, taken, 1, False, False)):
        taken += 1
        assert taken < 1000
    assert (1 << 20) <= service._collector.bytes < (1 << 20) + 100_000
    service._flush()
    assert service._collector.bytes == 0
    assert len(get_mqtt_source(service).sessions[0].acknowledgements) == taken


def test_turn_of_a_session_ends_after_a_large_message_although_there_is_capacity(service: MappingService) -> None:
    message = Publish("sensors/a/v", b"1".ljust(TURN_BYTES), 1, 1, False, False)
    assert not deliver(service, message)
    assert service._context.has_capacity()

    service._serve_turns({})
    assert deliver(service, Publish("sensors/a/v", b"1", 2, 1, False, False))


def test_non_utf8_topic_is_escaped_and_retained_message_of_a_resumed_session_is_skipped() -> None:
    arrived: list[Publish] = []
    acknowledged: list[int] = []

    def take(run: PublishRun) -> bool:
        arrived.append(run.get(0))
        return True

    connection = PersistentConnection("mqtt://127.0.0.1:1", "c", ["#"], take, lambda _present: None)
    connection.acknowledge = acknowledged.extend  # type: ignore[method-assign]

    packets = PacketBuffer()
    packets.add(b"\x32\x08\x00\x03a/\xff\x00\x071")
    packet = packets.next_packet()
    assert isinstance(packet, Publish)
    connection._on_run_received(PublishRun.of(packet))
    assert [arrival.topic for arrival in arrived] == ["a/\\xff"]
    connection._session_present = True
    connection._on_run_received(PublishRun.of(Publish("a", b"1", 7, 1, False, True)))
    assert (len(arrived), acknowledged) == (1, [7])


def test_resumed_session_does_not_subscribe_again() -> None:
    """A second SUBSCRIBE would make the broker resend every retained message."""
    told: list[bool] = []
    connection = PersistentConnection("mqtt://127.0.0.1:1", "c", ["#"], lambda _arrival: True, told.append)
    connection._was_subscribed = True
    connected = SimpleNamespace(is_failure=False)
    connection._on_connect(connection._client, None, SimpleNamespace(session_present=True), connected, None)
    assert (connection.connected, told) == (True, [True])


def test_memory_for_messages_and_rows_is_counted_and_released(service: MappingService) -> None:
    for number in range(1, 11):
        deliver(service, Publish("sensors/a/v", b"1.5", number, 1, False, False))
    assert service._collector.bytes > 1000
    service._flush()
    assert service._collector.bytes == 0
    assert service._log_writer.bytes > 1000
    assert service._log_writer.pending_count == 1


def test_ignored_message_is_acknowledged_at_once_but_a_dead_letter_waits(service: MappingService) -> None:
    session = get_mqtt_source(service).sessions[0]
    deliver(service, Publish("sensors/a/v", b"null", 1, 1, False, False))
    assert list(session.acknowledgements.take_ready()) == [1]
    deliver(service, Publish("sensors/a/v", b"{", 2, 1, False, False))
    assert list(session.acknowledgements.take_ready()) == []
    assert (session.counts.ignored, session.counts.dead_letters, service._log_writer.pending_count) == (1, 1, 1)


def test_dead_letter_flood_is_rate_limited_and_counted(service: MappingService) -> None:
    session = get_mqtt_source(service).sessions[0]
    session.handler._dead_letters._clock = ManualClock()
    for number in range(1, RATE_MAX + 501):
        deliver(service, Publish("sensors/a/v", b"{", number, 1, False, False))
    assert (session.counts.dead_letters, session.counts.dead_letters_dropped) == (RATE_MAX, 500)
    assert service._log_writer.pending_count == RATE_MAX
    assert service._alerts.count == 1
    assert "sensors/a/v" in service._alerts.latest[0].text


def test_service_flushes_a_full_window_sooner_once_it_has_learned_its_size(service: MappingService) -> None:
    session, clock = get_mqtt_source(service).sessions[0], ManualClock()
    service._clock = service._context.clock = clock

    def flushes_after(seconds: float) -> int:
        clock.advance(seconds)
        service._flush_if_due(clock.monotonic_s())
        return service._log_writer.pending_count

    def fill_window() -> None:
        session.acknowledgements.on_connect(session_present=False)
        for number in range(1, 21):
            clock.advance(0.005)
            deliver(service, Publish("sensors/a/v", b"1.5", number, 1, False, False))

    fill_window()
    assert (flushes_after(0.02), flushes_after(0.25)) == (0, 1)
    fill_window()
    assert flushes_after(0.02) == 2


def test_full_batches_wait_during_a_backlog_and_are_appended_together_when_it_ends(service: MappingService) -> None:
    session = get_mqtt_source(service).sessions[0]
    payload = ("[" + ",".join(["1.5"] * 1000) + "]").encode()
    for number in range(1, 16):
        deliver(service, Publish("sensors/a/v", payload, number, 1, False, False))

    session.connection.unread = True
    service._append_and_acknowledge()
    assert service._log_writer.pending_count == 0

    session.connection.unread = False
    service._append_and_acknowledge()
    assert service._log_writer.pending_count >= 2


def test_message_of_the_earlier_topic_is_decoded_by_the_version_that_subscribed_to_it(service: MappingService) -> None:
    def save(topic: str, column: str) -> None:
        keys = f'topic = "{topic}"\ndevice = "d"\nstream = "events"\ncolumns = {{ {column} = "int64" }}'
        service._sources.set_mappings(parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "numbers"\n{keys}'))

    save("old/#", "a")
    save("new/#", "b")
    for number, topic in enumerate(("old/x", "new/x", "old/x"), 1):
        deliver(service, Publish(topic, b'{"a":1,"b":2}', number, 1, False, False))

    batches = service._collector.take_batches(everything=True)
    assert [(decode_body(batch.body, batch.rows)[1].name, batch.rows) for batch in batches] == [("a", 2), ("b", 1)]
