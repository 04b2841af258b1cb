"""Test the embedded MQTT broker with real clients. Tests of standard MQTT behavior also run against Mosquitto."""

import contextlib
import socket
import statistics
import struct
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient, RawClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, PATIENCE, until

Broker = EmbeddedMqtt | Mosquitto


@pytest.fixture(params=["embedded", "mosquitto"])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Broker]:
    """Yield a fresh embedded broker or Mosquitto."""
    if request.param == "embedded":
        with EmbeddedMqtt(tmp_path / "run") as embedded:
            yield embedded
    else:
        requires("mosquitto")
        with Mosquitto(tmp_path / "mosquitto") as real:
            yield real


def client(broker: Broker, name: str, **options: object) -> MqttClient:
    return MqttClient(broker.host, broker.port, name, **options)  # type: ignore[arg-type]


def test_qos_1_messages_arrive_once_and_intact_in_each_publishers_order(broker: Broker) -> None:
    sizes = [1, 100, 127, 128, 16_383, 16_384, 17_000, 200_000]
    with client(broker, "edgewater-bridge") as subscriber:
        subscriber.subscribe("edgewater/batch/+/+")
        publishers = [client(broker, f"device-{number}") for number in range(3)]
        infos = []
        for at in range(200):
            for number, publisher in enumerate(publishers):
                body = struct.pack("!II", number, at) + bytes([at]) * sizes[at % len(sizes)]
                infos.append(publisher.publish(f"edgewater/batch/{number}/device-{number}", body, wait=False))
        for info in infos:
            info.wait_for_publish(DEADLINE_S)
        received = subscriber.wait_received(600)
        for publisher in publishers:
            publisher.close()
    assert len(received) == 600
    for number in range(3):
        mine = [body for _, body in received if struct.unpack_from("!I", body)[0] == number]
        assert [struct.unpack_from("!I", body, 4)[0] for body in mine] == list(range(200))
        assert all(body[8:] == bytes([at]) * sizes[at % len(sizes)] for at, body in enumerate(mine))


def test_second_client_with_the_same_id_takes_over_and_closes_the_first(broker: Broker) -> None:
    with RawClient(broker.host, broker.port, "device") as first:
        first.subscribe("edgewater/ack/device")
        with client(broker, "device") as second, client(broker, "bridge") as bridge:
            assert first.closed()
            second.subscribe("edgewater/ack/device")
            bridge.publish("edgewater/ack/device", b"watermark")
            assert second.wait_received(1) == [("edgewater/ack/device", b"watermark")]
            assert second.disconnects == 0


@pytest.mark.extended
def test_client_reconnecting_with_clean_session_loses_its_subscriptions(broker: Broker) -> None:
    with RawClient(broker.host, broker.port, "device") as first:
        first.subscribe("edgewater/ack/device")
    with client(broker, "device") as again, client(broker, "bridge") as bridge:
        bridge.publish("edgewater/ack/device", b"watermark")
        again.subscribe("marker")
        bridge.publish("marker", b"end")
        assert again.wait_received(1) == [("marker", b"end")]


def test_retained_message_reaches_new_matching_subscribers_until_cleared(broker: Broker) -> None:
    with client(broker, "publisher") as publisher, client(broker, "other") as other:
        publisher.publish("home/lamp", b"on", retain=True)
        other.subscribe("home/door")
        with client(broker, "late") as late:
            late.subscribe("home/+")
            assert late.wait_received(1) == [("home/lamp", b"on")]
            assert late.retained == [True]
        publisher.publish("home/lamp", b"", retain=True)
        with client(broker, "later") as later:
            later.subscribe("home/#")
            publisher.publish("home/door", b"shut")
            assert later.wait_received(1) == [("home/door", b"shut")]
            assert other.wait_received(1) == [("home/door", b"shut")]


def test_will_is_published_on_broken_connection_but_not_on_disconnect(broker: Broker) -> None:
    with client(broker, "watcher") as watcher:
        watcher.subscribe("gone/+")
        client(broker, "polite", will=("gone/polite", b"x")).close()
        client(broker, "crashed", will=("gone/crashed", b"y")).break_off()
        assert watcher.wait_received(1) == [("gone/crashed", b"y")]


@pytest.mark.extended
def test_idle_client_is_closed_after_its_keep_alive(broker: Broker) -> None:
    with RawClient(broker.host, broker.port, "silent", keep_alive_s=1) as silent:
        assert silent.closed()


def test_wildcard_subscriptions_receive_only_matching_topics_at_every_qos(broker: Broker) -> None:
    with client(broker, "subscriber") as subscriber, client(broker, "publisher") as publisher:
        subscriber.subscribe("a/+/c")
        subscriber.subscribe("b/#")
        for qos, topic in [(0, "a/x/c"), (1, "a/x/d"), (1, "b"), (2, "b/1/2"), (1, "c/b/1"), (2, "a//c")]:
            publisher.publish(topic, bytes([qos]), qos)
        publisher.publish("b/end", b"")
        received = subscriber.wait_received(5)
    assert sorted(topic for topic, _ in received) == ["a//c", "a/x/c", "b", "b/1/2", "b/end"]


@pytest.mark.extended
def test_messages_sent_one_at_a_time_each_arrive_once(broker: Broker, record_property) -> None:
    with client(broker, "echo") as echo:
        echo.subscribe("edgewater/ack/echo")
        times = []
        for number in range(30):
            start = time.perf_counter()
            echo.publish("edgewater/ack/echo", bytes(200), wait=False)
            until(lambda wanted=number + 1: len(echo.received) >= wanted, what="the echo", poll_s=0.0002)
            times.append(time.perf_counter() - start)
    assert len(echo.received) == 30
    record_property("broker, a lone QoS 1 message, median, ms", 1000 * statistics.median(times))


@pytest.mark.extended
def test_oversized_packet_closes_only_its_senders_connection(broker: Broker) -> None:
    with client(broker, "good") as good, RawClient(broker.host, broker.port, "huge") as huge:
        good.subscribe("t")
        huge.socket.sendall(b"\x32" + b"\x81\x80\x80\x02" + huge.text("t") + bytes(64 * 1024))
        assert huge.closed()
        good.publish("t", b"still here")
        assert good.wait_received(1) == [("t", b"still here")]


@pytest.mark.extended
@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        bytes(100),
        b"\xff" * 100,
        b"\x10\xff\xff\xff\x7f",
        b"\x32\x05\x00\x01a\x00\x01hello",
    ],
)
def test_bytes_other_than_connect_close_only_their_connection(embedded_mqtt: EmbeddedMqtt, data: bytes) -> None:
    with socket.create_connection((embedded_mqtt.host, embedded_mqtt.port), timeout=DEADLINE_S) as stranger:
        stranger.sendall(data)
        stranger.shutdown(socket.SHUT_WR)
        assert stranger.recv(100) == b""
    with client(embedded_mqtt, "good") as good:
        good.publish("t", b"x")


@pytest.mark.extended
@pytest.mark.parametrize(
    ("first", "body"),
    [
        (0x32, b"\x00\x04a/+b\x00\x01x"),
        (0x32, b"\x00\x00\x00\x01x"),
        (0x32, b"\xff\xffab"),
        (0x36, b"\x00\x01a\x00\x01x"),
        (0x30, b"\x00\x02\xff\xfe"),
        (0x20, b"\x00\x00"),
        (0x10, b"\x00\x04MQTT\x04\x02\x00\x00\x00\x01x"),
        (0x82, b"\x00\x01\x00\x09ab"),
    ],
)
def test_packet_that_violates_the_protocol_closes_the_connection(
    embedded_mqtt: EmbeddedMqtt, first: int, body: bytes
) -> None:
    """The cases are wildcards in a topic, wrong lengths, QoS 3, invalid UTF-8, a CONNACK and a second CONNECT."""
    with RawClient(embedded_mqtt.host, embedded_mqtt.port, "bad") as bad:
        bad.send(first, body)
        assert bad.closed()
    with client(embedded_mqtt, "good") as good:
        good.publish("t", b"x")


@pytest.mark.extended
def test_slow_service_applies_backpressure_and_loses_no_message(tmp_path: Path) -> None:
    with EmbeddedMqtt(tmp_path / "run", "--queue-bytes-max", str(256 * 1024)) as broker:
        slow = RawClient(broker.host, broker.port, "edgewater-mapping-slow")
        slow.subscribe("t", qos=0)
        with client(broker, "publisher") as publisher:
            infos = [publisher.publish("t", bytes(8000), wait=False) for _ in range(1000)]
            waiting = []
            total, one = 0, 8000 + 3 + 3
            while total < 1000 * one:
                total += len(slow.socket.recv(65536))
                waiting.append(broker.status().get("bytes_waiting", 0))
            for info in infos:
                info.wait_for_publish(DEADLINE_S)
        assert total == 1000 * one
        assert max(waiting) <= 256 * 1024 + 8000
        slow.close()


@pytest.mark.extended
def test_stalled_subscriber_is_closed_and_others_receive_every_message(tmp_path: Path) -> None:
    options = ["--queue-bytes-max", str(256 * 1024), "--stall-timeout-s", str(2 * PATIENCE)]
    with EmbeddedMqtt(tmp_path / "run", *options) as broker, client(broker, "edgewater-mapping-awake") as awake:
        asleep = RawClient(broker.host, broker.port, "edgewater-mapping-asleep")
        asleep.subscribe("t")
        awake.subscribe("t")
        with client(broker, "publisher") as publisher:
            infos = [publisher.publish("t", bytes(100_000), wait=False) for _ in range(200)]
            for info in infos:
                info.wait_for_publish(DEADLINE_S)
        awake.wait_received(200)
        until(lambda: broker.status().get("subscribers_cut_off") == 1, what="the counter")
        asleep.close()


@pytest.mark.extended
@pytest.mark.usefixtures("executed")
def test_queue_stays_bounded_with_many_publishers_and_a_stalled_subscriber(tmp_path: Path, record_property) -> None:
    queue_bytes_max = MqttSettings().queue_bytes_max
    with EmbeddedMqtt(tmp_path / "run", "--stall-timeout-s", "3600") as broker:
        asleep = RawClient(broker.host, broker.port, "edgewater-mapping-asleep")
        asleep.subscribe("t")
        publishers = [RawClient(broker.host, broker.port, f"p{number}") for number in range(20)]
        body = RawClient.text("t") + b"\x00\x01" + bytes(64 * 1024)

        def flood(publisher: RawClient) -> None:
            with contextlib.suppress(OSError):
                for _ in range(200):
                    publisher.send(0x32, body)

        threads = [threading.Thread(target=flood, args=(publisher,)) for publisher in publishers]
        for thread in threads:
            thread.start()
        until(lambda: broker.status()["bytes_waiting"] >= queue_bytes_max, what="a full queue")
        full_at = broker.status()["at"]
        until(lambda: broker.status()["at"] > full_at, what="the next status")
        waiting = broker.status()["bytes_waiting"]
        peak_kib = next(
            int(line.split()[1])
            for line in Path(f"/proc/{broker.pid}/status").read_text().splitlines()
            if line.startswith("VmHWM")
        )
        broker.process.kill()
        for thread in threads:
            thread.join()
        for one in [asleep, *publishers]:
            one.close()
    assert waiting <= queue_bytes_max + len(publishers) * len(body)
    record_property("broker, 20 publishers and nobody reading, peak, MiB", peak_kib / 1024)


@pytest.mark.extended
def test_retained_bytes_max_counts_topic_names_and_clearing_frees_space(tmp_path: Path) -> None:
    with EmbeddedMqtt(tmp_path / "run", "--retained-bytes-max", "5000") as broker, client(broker, "one") as one:
        topics = [f"{number}/{'x' * 1000}" for number in range(10)]
        for topic in topics:
            one.publish(topic, b"x", retain=True)
        one.publish(topics[0], b"", retain=True)
        one.publish("end", b"x", retain=True)
        with client(broker, "late") as late:
            late.subscribe("#")
            assert [topic for topic, _ in late.wait_received(3)] == [topics[1], topics[2], "end"]


@pytest.mark.extended
def test_broker_at_connections_max_rejects_clients_until_one_leaves(tmp_path: Path) -> None:
    with EmbeddedMqtt(tmp_path / "run", "--connections-max", "2") as broker:
        first, second = (RawClient(broker.host, broker.port, name) for name in ("a", "b"))
        with pytest.raises((AssertionError, ConnectionError)):
            RawClient(broker.host, broker.port, "c")
        first.close()
        until(lambda: broker.status().get("connections") == 1, what="the connection to be gone")
        RawClient(broker.host, broker.port, "c").close()
        second.close()


@pytest.mark.extended
def test_broker_with_stalled_clients_exits_0_on_sigterm(tmp_path: Path, record_property) -> None:
    with EmbeddedMqtt(tmp_path / "run", "--queue-bytes-max", "65536", "--stall-timeout-s", "3600") as broker:
        asleep = RawClient(broker.host, broker.port, "edgewater-mapping-asleep")
        asleep.subscribe("t")
        publisher = RawClient(broker.host, broker.port, "publisher")
        publisher.socket.settimeout(0.5)
        with pytest.raises(TimeoutError):
            publisher.socket.sendall((b"\x32\x85\x80\x04" + RawClient.text("t") + b"\x00\x01" + bytes(65536)) * 1000)
        start = time.monotonic()
        assert broker.process.terminate() == 0
        record_property("broker with stalled clients, SIGTERM to exit, s", time.monotonic() - start)
        assert "Traceback" not in broker.process.tail()
        asleep.close()
        publisher.close()


@pytest.mark.extended
def test_broker_restarted_after_sigkill_serves_on_the_same_port(embedded_mqtt: EmbeddedMqtt) -> None:
    for round_number in range(3):
        with client(embedded_mqtt, "client") as one:
            one.subscribe("t")
            one.publish("t", bytes([round_number]))
            one.wait_received(1)
        embedded_mqtt.kill()
        embedded_mqtt.start()


@pytest.mark.extended
def test_200_dropped_clients_leave_no_connections_or_queued_bytes(embedded_mqtt: EmbeddedMqtt) -> None:
    for number in range(200):
        one = RawClient(embedded_mqtt.host, embedded_mqtt.port, f"client-{number % 7}")
        one.subscribe(f"edgewater/ack/client-{number}")
        one.close()
    until(lambda: embedded_mqtt.status().get("connections") == 0, what="all connections to be gone")
    assert embedded_mqtt.status()["bytes_waiting"] == 0
    assert "Traceback" not in embedded_mqtt.process.tail()
