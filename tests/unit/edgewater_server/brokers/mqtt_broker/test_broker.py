"""Test the embedded broker in-process, for cases that would need a minute or much memory in a separate process."""

import asyncio
import contextlib
import socket
import ssl
import struct
import time
from collections.abc import AsyncIterator
from pathlib import Path

import psutil
import pytest

from edgewater.status.brokers import MqttStatus
from edgewater.tls.identity import client_context
from edgewater_server.brokers.mqtt_broker import packet_stream
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.brokers.mqtt_broker.tls_listener import TlsListener
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from edgewater_server.fleet.ca.sensor_passwords import add_sensor
from tests.support.data.certificates import Authority
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S, until_async


def _text(text: str) -> bytes:
    return struct.pack("!H", len(text)) + text.encode()


def _packet(first: int, body: bytes) -> bytes:
    length, left = bytearray(), len(body)
    while not length or left:
        left, byte = left >> 7, left & 0x7F
        length.append(byte | (0x80 if left else 0))
    return bytes([first]) + length + body


CONNECT = _packet(0x10, _text("MQTT") + b"\x04\x02\x00\x00" + _text("c"))
"""Without keep-alive."""


@contextlib.asynccontextmanager
async def _broker(
    keep_alive_s: int = 0, **settings: int
) -> AsyncIterator[tuple[EmbeddedBroker, asyncio.StreamReader, asyncio.StreamWriter]]:
    """Provide a broker and one connected client."""
    broker = EmbeddedBroker(MqttSettings(port=0, **settings), AccessControlList(()))  # type: ignore[arg-type]
    await broker.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", broker.port)
    try:
        writer.write(_packet(0x10, _text("MQTT") + b"\x04\x02" + keep_alive_s.to_bytes(2, "big") + _text("c")))
        assert await reader.readexactly(4) == b"\x20\x02\x00\x00"
        yield broker, reader, writer
    finally:
        writer.close()
        await broker.shutdown()


def test_client_that_stalls_within_a_packet_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a keep-alive, the connection would otherwise stay open forever."""
    monkeypatch.setattr(packet_stream, "_PACKET_TIMEOUT_S", 0.3)

    async def scenario() -> None:
        async with _broker() as (broker, reader, writer):
            writer.write(b"\x30\xff\xff\x0f" + _text("t"))
            assert await asyncio.wait_for(reader.read(), DEADLINE_S) == b""
            assert broker.counters()["connections"] <= 1

    asyncio.run(scenario())


@pytest.mark.parametrize(("bytes_per_s", "is_cut"), [(150, False), (20, True)])
def test_packet_may_take_minutes_only_above_the_minimum_rate(bytes_per_s: int, is_cut: bool) -> None:
    async def scenario() -> bool:
        async with _broker(keep_alive_s=15) as (broker, _, writer):
            (handler,) = broker.connections
            now_s = handler.read_at_s
            handler.now = lambda: now_s
            writer.write(b"\x30\xff\xff\x0f" + _text("t"))
            for _ in range(20):
                now_s += 10
                handler.enforce_timeouts(now_s)
                if handler.is_closed:
                    return True
                writer.write(bytes(10 * bytes_per_s))
                await until_async(lambda now_s=now_s: handler.read_at_s == now_s)
            return False

    assert asyncio.run(scenario()) == is_cut


def _read_option_at_broker(client: asyncio.StreamWriter, option: int) -> int:
    """Return a TCP option of the broker's end of this client's connection."""
    client_address = client.get_extra_info("sockname")
    (accepted,) = [each for each in psutil.Process().net_connections("tcp") if each.raddr == client_address]
    with socket.fromfd(accepted.fd, socket.AF_INET, socket.SOCK_STREAM) as connection:
        return connection.getsockopt(socket.IPPROTO_TCP, option)


@pytest.mark.parametrize(("keep_alive_s", "idle_s"), [(0, 60), (15, 60), (600, 900), (65_535, 32_767)])
def test_tcp_probes_begin_only_after_the_clients_keep_alive(keep_alive_s: int, idle_s: int) -> None:
    async def scenario() -> int:
        async with _broker(keep_alive_s) as (_, _, writer):
            return _read_option_at_broker(writer, socket.TCP_KEEPIDLE)

    assert asyncio.run(scenario()) == idle_s


def test_the_broker_sends_small_packets_without_delay() -> None:
    """With Nagle's algorithm, a lone QoS 1 message waits 44 ms for a delayed acknowledgement."""

    async def scenario() -> None:
        async with _broker() as (_, _, writer):
            assert _read_option_at_broker(writer, socket.TCP_NODELAY)

    asyncio.run(scenario())


@pytest.mark.parametrize("renewed", [False, True])
def test_tls_port_sends_small_packets_without_delay(tmp_path: Path, renewed: bool) -> None:
    authority = Authority()
    server = authority.identity(tmp_path / "server", "service:mqtt", hosts=["127.0.0.1"])
    context = client_context(authority.identity(tmp_path / "device", "boiler"))

    async def scenario() -> None:
        broker = EmbeddedBroker(MqttSettings(port=0, identity=str(server)), AccessControlList(()))
        await broker.start()
        if renewed:
            authority.identity(server, "service:mqtt", hosts=["127.0.0.1"])
            broker.reload_certificates()
        reader, writer = await asyncio.open_connection("127.0.0.1", broker.port, ssl=context)
        try:
            writer.write(CONNECT)
            assert await reader.readexactly(4) == b"\x20\x02\x00\x00"
            assert _read_option_at_broker(writer, socket.TCP_NODELAY)
        finally:
            writer.close()
            await writer.wait_closed()
            await broker.shutdown()

    asyncio.run(scenario())


def test_long_topics_count_against_memory_limits_and_long_filters_are_rejected() -> None:

    async def scenario() -> None:
        async with _broker(retained_bytes_max=300_000) as (broker, reader, writer):
            for number in range(10):
                writer.write(_packet(0x33, _text(f"{number}" + "x" * 60_000) + struct.pack("!H", 1 + number) + b"1"))
                assert (await reader.readexactly(4))[:2] == b"\x40\x02"
            assert len(broker.router.retained) == 4
            assert broker.router.subscriptions._cache == {}
            writer.write(_packet(0x33, _text("0" + "x" * 60_000) + struct.pack("!H", 20)))
            await reader.readexactly(4)
            assert (len(broker.router.retained), broker.router.retained.bytes < 190_000) == (3, True)
            writer.write(_packet(0x82, b"\x00\x01" + _text("y" * 2000) + b"\x01"))
            assert await reader.readexactly(5) == b"\x90\x03\x00\x01\x80"

    asyncio.run(scenario())


def test_reload_without_changed_certificates_keeps_the_server_and_its_clients(tmp_path: Path) -> None:
    Authority().identity(tmp_path, "service:mqtt", hosts=["127.0.0.1"])

    listener = TlsListener(tmp_path, lambda *_: None, lambda *_: None, require_certificate=True)
    context = listener.context

    listener.reload()

    assert (listener.context, listener.trust) == (context, 0)


def test_missing_and_wrong_passwords_get_different_connack_codes(tmp_path: Path) -> None:
    Authority().identity(tmp_path, "service:mqtt", hosts=["127.0.0.1"])
    password = add_sensor(tmp_path / "passwords", "plug")
    settings = MqttSettings(
        port=0, identity=str(tmp_path), passwords=str(tmp_path / "passwords"), plain_text_port=free_port()
    )

    async def answer(login: bytes, flags: int) -> int:
        reader, writer = await asyncio.open_connection("127.0.0.1", settings.plain_text_port)
        writer.write(_packet(0x10, _text("MQTT") + bytes([4, flags]) + b"\x00\x00" + _text("c") + login))
        answer = await asyncio.wait_for(reader.readexactly(4), DEADLINE_S)
        writer.close()
        return answer[3]

    async def scenario() -> list[int]:
        broker = EmbeddedBroker(settings, AccessControlList(()))
        await broker.start()
        try:
            right, wrong = (_text("plug") + _text(word) for word in (password, "guess"))
            return [await answer(b"", 0x02), await answer(wrong, 0xC2), await answer(right, 0xC2)]
        finally:
            await broker.shutdown()

    assert asyncio.run(scenario()) == [5, 4, 0]


@contextlib.asynccontextmanager
async def _tls_broker(folder: Path, authority: Authority) -> AsyncIterator[EmbeddedBroker]:
    identity = authority.identity(folder / "server", "service:mqtt", hosts=["127.0.0.1"])
    broker = EmbeddedBroker(MqttSettings(port=0, identity=str(identity)), AccessControlList(()))
    await broker.start()
    try:
        yield broker
    finally:
        await broker.shutdown()


def test_device_may_subscribe_to_a_topic_without_a_grant_and_only_a_withheld_message_is_reported(
    tmp_path: Path,
) -> None:
    authority = Authority()
    context = client_context(authority.identity(tmp_path / "device", "boiler"))

    async def scenario() -> None:
        async with _tls_broker(tmp_path, authority) as broker:
            reader, writer = await asyncio.open_connection("127.0.0.1", broker.port, ssl=context)
            writer.write(CONNECT + _packet(0x82, b"\x00\x01" + _text("valve/+") + b"\x01"))
            assert await reader.readexactly(9) == b"\x20\x02\x00\x00\x90\x03\x00\x01\x01"
            broker.router.publish(Message("pump/set", b"1"))
            assert broker.refusals.status_fields()["last_drop"] is None

            broker.router.publish(Message("valve/set", b"1"))
            assert broker.refusals.status_fields()["last_drop"]["text"] == (
                "'boiler' may not read 'valve/set', to which it subscribes; "
                "allow it with grants = 'boiler read TOPIC' in [mqtt]"
            )
            writer.write(_packet(0x82, b"\x00\x02" + _text("edgewater/ack/pump") + b"\x01"))
            assert await reader.readexactly(5) == b"\x90\x03\x00\x02\x80", "no message came before this refusal"

            writer.close()
            await writer.wait_closed()
            await until_async(lambda: not broker.router.withheld)

    asyncio.run(scenario())


def test_device_of_another_ca_is_listed_as_refused_but_a_health_check_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edgewater_server.brokers.mqtt_broker.refused_clients.LASTING_S", 0.0)
    context = client_context(Authority().identity(tmp_path / "device", "boiler"))

    async def scenario() -> None:
        async with _tls_broker(tmp_path, Authority()) as broker:
            for request in (b"", b"GET /health HTTP/1.1\r\n\r\n") * 3:
                _, writer = await asyncio.open_connection("127.0.0.1", broker.port)
                writer.write(request)
                writer.close()
            await until_async(lambda: broker.refused_clients.count == 3)
            assert broker.refused_clients.list_lasting(time.monotonic()) == []
            assert broker.refusals.status_fields()["alarms"] == []

            for _ in range(3):
                with socket.create_connection(("127.0.0.1", broker.port)) as plain, pytest.raises(ssl.SSLError):
                    await asyncio.to_thread(context.wrap_socket, plain, server_hostname="127.0.0.1")
            (client,) = await until_async(lambda: broker.refused_clients.list_lasting(time.monotonic()))
            assert (client["address"], client["count"]) == ("127.0.0.1", 3)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("data", "expected", "is_problem"),
    [
        (CONNECT + b"\x30\xff\xff\xff\x7f", "client id 'c' and sent a packet of 268,435,455 bytes", True),
        (CONNECT + _packet(0x30, _text("a/#")), "sent the topic 'a/#'", True),
        (_packet(0x10, _text("MQIsdp") + b"\x03\x02\x00\x00" + _text("c")), "asked for MQTT 3.1", False),
        (_packet(0x10, _text("MQTT") + b"\x04\x00\x00\x00" + _text("")), "without a client id", False),
        (b"\x16\x03\x01", "uses TLS on a plain-text port", False),
        (CONNECT + b"\xe0\x00", "give each client its own id", False),
    ],
)
def test_client_that_is_repeatedly_refused_or_cut_off_is_listed_with_the_reason(
    monkeypatch, data, expected, is_problem
):
    monkeypatch.setattr("edgewater_server.brokers.mqtt_broker.refused_clients.LASTING_S", 0.0)

    async def scenario():
        async with _broker() as (broker, _, _):
            for _ in range(3):
                twin_reader, twin = await asyncio.open_connection("127.0.0.1", broker.port)
                twin.write(CONNECT)
                await twin_reader.readexactly(4)
                reader, writer = await asyncio.open_connection("127.0.0.1", broker.port)
                writer.write(data)
                await reader.read()
                writer.close()
                twin.close()
            return broker.refused_clients.list_lasting(time.monotonic())

    (client,) = [client for client in asyncio.run(scenario()) if expected in client["reason"]]
    assert client["count"] >= 3
    assert bool(list(MqttStatus(refused_clients=[client]).find_problems("mqtt"))) == is_problem


def test_device_list_of_a_large_zigbee_network_is_accepted() -> None:
    async def scenario() -> None:
        async with _broker() as (_, reader, writer):
            writer.write(_packet(0x33, _text("zigbee2mqtt/bridge/devices") + b"\x00\x01" + bytes(1000 * 3500)))
            assert await reader.readexactly(4) == b"\x40\x02\x00\x01"

    asyncio.run(scenario())


@pytest.mark.parametrize(("first_byte", "answer"), [(0x32, 0x40), (0x34, 0x50)])
def test_denied_message_of_mqtt_5_is_answered_with_not_authorized(tmp_path, first_byte, answer) -> None:
    authority = Authority()
    context = client_context(authority.identity(tmp_path / "device", "boiler"))

    async def scenario() -> bytes:
        async with _tls_broker(tmp_path, authority) as broker:
            reader, writer = await asyncio.open_connection("127.0.0.1", broker.port, ssl=context)
            writer.write(_packet(0x10, _text("MQTT") + b"\x05\x02\x00\x00\x00" + _text("c")))
            writer.write(_packet(first_byte, _text("pump/set") + b"\x00\x07\x00") + b"\xe0\x00")
            received = await reader.read()
            writer.close()
            assert broker.router.received == 0
            return received

    assert asyncio.run(scenario()).endswith(bytes([answer, 3, 0, 7, 0x87]))
