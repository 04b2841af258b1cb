"""Test the network layer of the log process with many connections, long polls, and slow or malformed clients."""

import contextlib
import random
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kafka import KafkaAdminClient
from kafka.admin import NewTopic
from kafka.protocol.consumer import FetchResponse
from kafka.protocol.metadata import MetadataRequest

from edgewater.status.base import Status
from tests.support.processes import ROOT
from tests.support.services.log_server import LogServer
from tests.support.services.log_wire import Wire, cpu_s, fetch, frame, hello, open_sockets, produce, rss_bytes
from tests.support.wait import DEADLINE_S, PATIENCE, until

pytestmark = pytest.mark.extended

MIB = 1 << 20
STALL_S = 1.5 * PATIENCE


def make_topics(log: LogServer, **partitions: int) -> None:
    """Create one topic for each keyword, with that number of partitions."""
    admin = KafkaAdminClient(bootstrap_servers=log.bootstrap)
    try:
        admin.create_topics([NewTopic(name, number, 1) for name, number in partitions.items()])
    finally:
        admin.close()


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LogServer]:
    """Yield a log with a short stall timeout and small buffers."""
    settings = {
        "client_stall_ms": int(STALL_S * 1000),
        "incoming_bytes_max": 32 * MIB,
        "unsent_bytes_max": 32 * MIB,
        "connections_max": 600,
    }
    with LogServer(tmp_path_factory.mktemp("front"), **settings) as server:
        make_topics(server, polled=50, big=1, other=1)
        with Wire(server.port) as wire:
            for _ in range(32):
                wire.append("big", [b"x" * 1_000_000])
        yield server


@pytest.fixture
def healthy(log: LogServer) -> Iterator[Any]:
    """Yield a function that does a round trip on an existing and on a new connection, and returns the seconds taken."""
    old = Wire(log.port)
    old.api_versions()

    def check() -> float:
        began_s = time.monotonic()
        offset = old.append("other", [b"well"])
        assert b"well" in old.read("other", offset=offset)
        with Wire(log.port) as new:
            new.api_versions()
            assert b"well" in new.read("other", offset=offset)
        return time.monotonic() - began_s

    yield check
    check()
    old.close()


def counted(log: LogServer, name: str, more: int, since: dict[str, Any]) -> None:
    """Wait until the status counter `name` has grown by `more`, and assert that it has not grown further."""
    until(lambda: log.status()[name] >= since[name] + more, what=f"{more} more {name} after {since[name]}")
    assert log.status()[name] == since[name] + more


# --- many connections, long polls -------------------------------------------------------------------------------------


@pytest.mark.extended
def test_500_long_polls_each_receive_their_record_and_leave_no_sockets(log: LogServer, record_property) -> None:
    pid = log.product.pid
    until(lambda: log.status()["connections"] == 0)
    base = rss_bytes(pid)
    with contextlib.ExitStack() as stack:
        wires = []
        for _ in range(500):
            wires.append(stack.enter_context(Wire(log.port)))
            wires[-1].api_versions()  # A connection that sends nothing is soon closed.
        idle = rss_bytes(pid)
        for number, wire in enumerate(wires):
            wire.send(fetch("polled", number % 50, wait_ms=30_000, correlation=number))
        until(lambda: log.status()["requests"] >= 1000 and log.status()["connections"] == 500)
        polling = rss_bytes(pid)
        # Count the sockets only now: the earlier status may predate another test's last connection.
        sockets = open_sockets(pid)
        began_s, used_s = time.monotonic(), cpu_s(pid)
        time.sleep(2)  # CPU use is measured over this interval.
        share = (cpu_s(pid) - used_s) / (time.monotonic() - began_s)
        with Wire(log.port) as producer:
            for partition in range(50):
                producer.append("polled", [b"record of %d" % partition], partition)
        for number, wire in enumerate(wires):
            answer = FetchResponse.decode(wire.answer(), version=11, header=True, framed=True)
            assert answer.header.correlation_id == number
            assert b"record of %d" % (number % 50) in answer.responses[0].partitions[0].records
        for number, wire in enumerate(wires):
            wire.send(fetch("polled", number % 50, 1, wait_ms=30_000, correlation=number))
        until(lambda: log.status()["connections"] == 500)
    until(lambda: log.status()["connections"] == 0)
    assert open_sockets(pid) == sockets - 500
    assert log.status()["bytes_unsent"] == 0
    record_property("log, idle connection, KiB", (idle - base) / 500 / 1024)
    record_property("log, long poll, KiB", (polling - base) / 500 / 1024)
    record_property("log, 500 long polls, % of a core", 100 * share)


def test_long_poll_returns_only_on_timeout_new_record_or_min_bytes(log: LogServer) -> None:
    with Wire(log.port) as reader, Wire(log.port) as writer:
        offset = writer.append("other", [b"first"]) + 1
        began_s = time.monotonic()
        assert reader.read("other", offset=offset, wait_ms=700) == b""
        assert time.monotonic() - began_s > 0.65
        reader.send(fetch("other", offset=offset, wait_ms=20_000))
        writer.append("other", [b"it comes"])
        assert b"it comes" in reader.answer()
        reader.send(fetch("other", offset=offset + 1, wait_ms=20_000, bytes_min=3000))
        writer.append("other", [b"a" * 1000])
        writer.append("other", [b"b" * 1000])
        reader.socket.settimeout(0.3)
        with pytest.raises(TimeoutError):
            reader.answer()
        reader.socket.settimeout(DEADLINE_S)
        writer.append("other", [b"c" * 1000])
        answer = reader.answer()
        assert all(each * 1000 in answer for each in (b"a", b"b", b"c"))


def test_connections_beyond_connections_max_are_closed_and_counted_in_one_alarm(tmp_path: Path) -> None:
    with LogServer(tmp_path, connections_max=5) as server, contextlib.ExitStack() as stack:
        wires = [stack.enter_context(Wire(server.port)) for _ in range(5)]
        for wire in wires:
            wire.api_versions()
        for _ in range(20):
            with Wire(server.port) as beyond:
                assert beyond.is_closed_by_log()
        for wire in wires:
            wire.api_versions()
        until(lambda: server.status()["connections_refused"] == 20)
        (alarm,) = server.status()["alarms"]
        assert "20 connections rejected at connections_max" in alarm
        assert server.product.tail().count("refused: connections_max of 5 are open") == 5
        wires[0].close()
        until(lambda: server.status()["connections"] == 4)
        with Wire(server.port) as late:
            late.api_versions()


def test_pipelined_requests_get_responses_in_request_order(log: LogServer) -> None:
    asked: list[int] = []
    data = b""
    for number in range(300):
        if number % 50 == 17:
            data += fetch("other", offset=10**6 if number % 100 == 17 else 0, wait_ms=50, correlation=number)
        elif number % 3:
            data += produce("other", [b"%d" % number], correlation=number)
        else:
            data += frame(MetadataRequest(topics=[]), 8, number)
        asked.append(number)
    with Wire(log.port) as wire:
        wire.send(data)
        answered = [struct.unpack_from(">i", wire.answer(), 4)[0] for _ in asked]
    assert answered == asked


def test_every_log_status_field_is_documented(log: LogServer) -> None:
    page = (ROOT / "docs" / "internals" / "log.md").read_text("utf-8")
    own = log.fresh_status().keys() - {"kind", *Status.__struct_fields__}
    assert [name for name in sorted(own) if f"`{name}`" not in page] == []


# --- slow clients -----------------------------------------------------------------------------------------------------


@pytest.mark.extended
def test_slow_readers_use_bounded_memory_and_are_closed(log: LogServer, healthy: Any, record_property) -> None:
    pid, before, base = log.product.pid, log.fresh_status(), rss_bytes(log.product.pid)
    request = fetch("big", bytes_max=8 * MIB)
    with contextlib.ExitStack() as stack:
        slow = [stack.enter_context(Wire(log.port, receive_bytes=4096)) for _ in range(40)]
        for wire in slow:
            wire.send(hello() + request * 20)
        waits_s, grown, unsent = [], [], []

        def all_stalled() -> bool:
            waits_s.append(healthy())
            grown.append(rss_bytes(pid) - base)
            status = log.status()
            unsent.append(status["bytes_unsent"])
            return status["connections_stalled"] >= before["connections_stalled"] + 40

        until(all_stalled)
        for wire in slow:
            assert wire.is_closed_by_log()
    until(lambda: log.status()["bytes_unsent"] == 0)
    counted(log, "connections_stalled", 40, before)
    record_property("log, 40 slow readers, MiB", max(grown) / MIB)
    record_property("log, 40 slow readers, longest wait of others, s", max(waits_s))
    assert max(unsent) <= (32 + 8) * MIB, "unsent_bytes_max, and one answer more"
    assert any("stalled connection" in alarm for alarm in log.status()["alarms"])


@pytest.mark.extended
def test_slow_and_silent_writers_are_closed_after_the_stall_timeout(log: LogServer, healthy: Any) -> None:
    before = log.fresh_status()
    large = produce("other", [b"y" * 900_000])
    with contextlib.ExitStack() as stack:
        dribbling, stuck, silent = ([stack.enter_context(Wire(log.port)) for _ in range(20)] for _ in range(3))
        for wire in stuck:
            wire.send(hello() + large[:300_000])
        began_s = time.monotonic()
        position = 0
        open_ones = list(dribbling)
        while open_ones:
            assert time.monotonic() - began_s < DEADLINE_S
            for wire in list(open_ones):
                with contextlib.suppress(ConnectionError):
                    wire.send(large[position : position + 1])
                    continue
                open_ones.remove(wire)
            position += 1
            healthy()
        assert time.monotonic() - began_s > STALL_S - 0.5
        for wire in [*stuck, *silent]:
            assert wire.is_closed_by_log()
    counted(log, "connections_stalled", 60, before)
    until(lambda: log.status()["bytes_incoming"] == 0)


def test_large_first_requests_share_an_eighth_of_the_incoming_buffer(
    log: LogServer, healthy: Any, record_property
) -> None:
    base = rss_bytes(log.product.pid)
    with contextlib.ExitStack() as stack:
        liars = [stack.enter_context(Wire(log.port)) for _ in range(100)]
        for wire in liars:
            wire.socket.settimeout(0.05)
            with contextlib.suppress(TimeoutError, ConnectionError):
                wire.send(struct.pack(">ihhih", 3_900_000, 0, 8, 1, -1) + bytes(1_000_000))
        healthy()
        record_property("log, 100 large first requests, MiB", (rss_bytes(log.product.pid) - base) / MIB)
        assert log.fresh_status()["bytes_incoming"] <= 32 * MIB / 8


# --- bytes that are no requests ---------------------------------------------------------------------------------------

HEAD = struct.pack(">hhih", 3, 8, 1, -1)
MALFORMED = {
    "length -1": struct.pack(">ih", -1, 3),
    "length 0": struct.pack(">ih", 0, 3),
    "length 2^31-1": struct.pack(">ih", 2**31 - 1, 0),
    "length above the limit": struct.pack(">ih", 30 * MIB, 0),
    "metadata of 1 MiB as a first request": struct.pack(">ih", MIB, 3),
    "an array of 2^31-1": struct.pack(">i", 14) + HEAD + struct.pack(">i", 2**31 - 1),
    "an array of -2": struct.pack(">i", 14) + HEAD + struct.pack(">i", -2),
    "an array that ends early": struct.pack(">i", 19) + HEAD + struct.pack(">ih3s", 2, 3, b"abc"),
    "a text longer than the request": struct.pack(">i", 16) + HEAD + struct.pack(">ih", 1, 32_767),
    "a client id longer than the request": struct.pack(">ihhih", 10, 3, 8, 1, 1000),
    "a varint without end": struct.pack(">i", 16) + struct.pack(">hhih", 3, 12, 1, -1) + b"\xff" * 6,
    "2^31 tagged fields": struct.pack(">i", 16) + struct.pack(">hhih", 3, 12, 1, -1) + b"\xff\xff\xff\xff\x07\x00",
    "texts that are no UTF-8": struct.pack(">i", 18) + HEAD + struct.pack(">ih2s", 1, 2, b"\xff\xfe"),
    "TLS": bytes.fromhex("16030100f1010000ed0303") + bytes(200),
    "HTTP": b"GET /metrics HTTP/1.1\r\nHost: log\r\n\r\n",
    "noise": bytes(random.Random(1).randrange(256) for _ in range(300)),
}


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_request_closes_only_its_connection_and_is_counted_once(
    log: LogServer, healthy: Any, name: str
) -> None:
    before = log.fresh_status()
    with Wire(log.port) as wire:
        with contextlib.suppress(ConnectionError):
            wire.send(MALFORMED[name])
        assert wire.is_closed_by_log()
    healthy()
    counted(log, "requests_malformed", 1, before)


@pytest.mark.extended
def test_500_malformed_requests_raise_one_alarm_and_log_five_warnings(tmp_path: Path) -> None:
    with LogServer(tmp_path) as server:
        for number in range(500):
            with Wire(server.port) as wire, contextlib.suppress(ConnectionError):
                wire.send(list(MALFORMED.values())[number % 3])
                wire.is_closed_by_log()
        until(lambda: server.status()["requests_malformed"] == 500)
        (alarm,) = server.status()["alarms"]
        assert "500 malformed requests" in alarm
        assert server.product.tail().count("WARNING") == 5
