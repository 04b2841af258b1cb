"""One connection: frames in any pieces, answers in order, bounds kept, malformed bytes end it."""

from __future__ import annotations

import asyncio
import struct
from typing import Any, cast

import pytest
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.metadata import ApiVersionsRequest, FindCoordinatorRequest
from kafka.protocol.producer import ProduceRequest

from edgewater_server.log_server import connection as module
from edgewater_server.log_server.client_violations import Kind
from edgewater_server.log_server.codec import ApiVersionsResponse, FetchResponse, ProduceResponse
from edgewater_server.log_server.connection import Connection
from edgewater_server.log_server.connection_pool import Connections
from edgewater_server.log_server.handlers import Broker, Large
from edgewater_server.log_server.settings import LogSettings

FETCHED = 700_000
"""Bytes of records that each fetch is said to hold."""


class Wire(asyncio.Transport):
    """A transport that keeps what is written."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 5)})
        self.written: list[bytes] = []
        self.closed = False
        self.reading = True
        self.unread = 0
        self.clogged: Any = None

    def write(self, data: Any) -> None:
        self.written.append(bytes(data))
        if self.clogged is not None:
            self.unread += len(data)
            self.clogged()

    def get_write_buffer_size(self) -> int:
        return self.unread

    def abort(self) -> None:
        self.closed = True

    def is_closing(self) -> bool:
        return self.closed

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def correlations(self) -> list[int]:
        """Correlation ids of the answers."""
        return [struct.unpack_from(">i", data, 4)[0] for data in self.written]


class Desk:
    """A connection on a wire, with the produce handler replaced by futures that the test resolves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **settings: int) -> None:
        self.loop = asyncio.new_event_loop()
        self.futures: list[asyncio.Future[Any]] = []
        monkeypatch.setitem(module.HANDLERS, 0, self._produce)
        monkeypatch.setitem(module.HANDLERS, 1, self._fetch)
        self.settings = LogSettings(**settings)
        self.connections = Connections(self.settings)
        nothing = cast("Any", None)
        self.broker = Broker(
            self.settings, nothing, nothing, nothing, self.loop, "h", 1, unsent=self.connections.unsent
        )
        self.connection = Connection(self.broker, self.connections)
        self.wire = Wire()
        self.connection.connection_made(self.wire)

    def _produce(self, _: Broker, __: Any) -> asyncio.Future[Any]:
        self.futures.append(self.loop.create_future())
        return self.futures[-1]

    def _fetch(self, broker: Broker, __: Any) -> asyncio.Future[Any]:
        broker.unsent.hold(FETCHED)
        self.futures.append(self.loop.create_future())
        self.futures[-1].set_result(Large(FetchResponse(responses=[]), FETCHED))
        return self.futures[-1]

    def another(self) -> tuple[Connection, Wire]:
        """One more connection of the same log."""
        connection, wire = Connection(self.broker, self.connections), Wire()
        connection.connection_made(wire)
        return connection, wire

    def feed(self, data: bytes, connection: Connection | None = None, wire: Wire | None = None) -> bytes:
        """Give bytes as the transport would, while the connection reads; what it did not take is returned."""
        connection, wire = connection or self.connection, wire or self.wire
        while data and wire.reading and not wire.closed:
            buffer = connection.get_buffer(-1)
            taken = min(len(buffer), len(data))
            buffer[:taken] = data[:taken]
            data = data[taken:]
            connection.buffer_updated(taken)
            self.turn()
        return data

    def turn(self) -> None:
        """Let the loop do all that is due."""
        for _ in range(20):
            self.loop.run_until_complete(asyncio.sleep(0))

    def overdue(self, after_s: float, stall_s: float = 10, idle_s: float = 100) -> Any:
        """What the connection says `after_s` from now."""
        self.connection.overdue(self.loop.time(), stall_s, idle_s)
        return self.connection.overdue(self.loop.time() + after_s, stall_s, idle_s)

    def resolve(self, number: int) -> None:
        """Answer the produce request of that number."""
        self.futures[number].set_result(ProduceResponse(responses=[]))
        self.turn()


def frame(message: Any, version: int, correlation: int) -> bytes:
    """A request with its length."""
    message.API_VERSION = version
    message.with_header(correlation, "c")
    return bytes(message.encode(header=True, framed=True))


def ask(correlation: int) -> bytes:
    """A request that is answered at once."""
    return frame(ApiVersionsRequest(), 0, correlation)


def fetch(correlation: int) -> bytes:
    """A fetch request."""
    return frame(FetchRequest(max_wait_ms=1, min_bytes=1, max_bytes=1, topics=[]), 11, correlation)


def send(correlation: int, size: int = 10) -> bytes:
    """A produce request with `size` bytes of records."""
    topic = ProduceRequest.TopicProduceData
    data = topic(name="t", partition_data=[topic.PartitionProduceData(index=0, records=b"x" * size)])
    return frame(ProduceRequest(transactional_id=None, acks=-1, timeout_ms=1, topic_data=[data]), 8, correlation)


@pytest.fixture
def desk(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A connection with room for three produce requests."""
    made = Desk(monkeypatch, in_flight_max=3)
    yield made
    made.loop.close()


def test_frames_come_in_any_pieces(desk: Desk) -> None:
    """Byte by byte, or all at once: the same answers in the same order."""
    data = b"".join(ask(number) for number in range(5))
    for position in range(len(data)):
        desk.feed(data[position : position + 1])
    desk.feed(data)
    assert desk.wire.correlations() == [0, 1, 2, 3, 4, 0, 1, 2, 3, 4]


def test_answers_keep_the_order_of_requests(desk: Desk) -> None:
    """A produce request whose sync is done waits for the one before it."""
    desk.feed(send(1) + send(2))
    assert len(desk.futures) == 2
    desk.resolve(1)
    assert desk.wire.correlations() == []
    desk.resolve(0)
    assert desk.wire.correlations() == [1, 2]


def test_other_requests_wait_for_those_under_way(desk: Desk) -> None:
    """Anything but produce is handled when everything before it was answered, as in Apache Kafka."""
    desk.feed(send(1) + ask(2) + send(3))
    assert len(desk.futures) == 1
    desk.resolve(0)
    assert desk.wire.correlations() == [1, 2]
    assert len(desk.futures) == 2


def test_one_client_does_not_keep_the_others_waiting(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a request that is not a produce request the loop goes round before the next of the same client."""
    second, wire = desk.another()
    order: list[Wire] = []
    for each in (desk.wire, wire):
        monkeypatch.setattr(each, "write", lambda _, each=each: order.append(each))
    data = b"".join(ask(number) for number in range(3))
    for connection in (desk.connection, second):
        connection.get_buffer(-1)[: len(data)] = data
        connection.buffer_updated(len(data))
    desk.turn()
    assert order == [desk.wire, wire] * 3


def test_requests_under_way_are_bounded(desk: Desk) -> None:
    """Beyond in_flight_max nothing is handled, and reading stops when the buffer is full."""
    left = desk.feed(b"".join(send(number, 30_000) for number in range(10)))
    assert len(desk.futures) == 3
    assert left
    assert not desk.wire.reading
    desk.resolve(0)
    assert len(desk.futures) == 4
    assert desk.wire.reading


def test_a_large_frame_has_a_buffer_of_its_own(desk: Desk) -> None:
    """A request beyond the shared buffer is read whole, and the ones around it too."""
    desk.feed(ask(1) + send(2, 300_000) + send(3))
    assert len(desk.futures) == 2
    desk.resolve(0)
    desk.resolve(1)
    assert desk.wire.correlations() == [1, 2, 3]


def test_a_large_frame_waits_its_turn(desk: Desk) -> None:
    """A large request that may not be handled yet stops the reading until it may."""
    left = desk.feed(b"".join(send(number, 300_000) for number in range(4)))
    assert (left, len(desk.futures), desk.wire.reading) == (b"", 3, False)
    desk.resolve(0)
    assert (len(desk.futures), desk.wire.reading) == (4, True)


@pytest.mark.parametrize(
    "data",
    [
        struct.pack(">ih", 2**31 - 1, 0),
        struct.pack(">ih", -5, 0),
        struct.pack(">ih", 5 * 1024 * 1024, 3),
        struct.pack(">ih", 3, 0),
        struct.pack(">ihhih", 10, 3, 1, 1, -1) + struct.pack(">i", 2**31 - 1),
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    ],
)
def test_bytes_that_are_no_request_end_the_connection(desk: Desk, data: bytes) -> None:
    """Before anything is kept of them, and counted."""
    desk.feed(data)
    assert desk.wire.closed
    assert desk.connections.complaints.counts()["requests_malformed"] == 1
    assert desk.connections.incoming.held == desk.connections.unproven.held == 0


@pytest.mark.parametrize(("key", "version"), [(3, 13), (999, 0), (0, 0), (0, 13), (26, 0)])
def test_requests_that_are_not_supported_end_the_connection(desk: Desk, key: int, version: int) -> None:
    """As in Apache Kafka: nobody could read an answer. They are counted apart."""
    desk.feed(struct.pack(">ihhih", 10, key, version, 1, -1))
    assert desk.wire.closed
    assert desk.connections.complaints.counts()["requests_unsupported"] == 1


def test_the_first_request_is_small(desk: Desk) -> None:
    """Before a request that the log knows, 64 KiB are believed; after it, 4 MiB. Produce requests count apart."""
    large = struct.pack(">ihh", 100_000, 11, 5)
    desk.feed(ask(1) + large)
    assert not desk.wire.closed
    assert desk.connections.incoming.held == 100_000
    connection, wire = desk.another()
    desk.feed(large, connection, wire)
    assert wire.closed
    connection, wire = desk.another()
    desk.feed(struct.pack(">ihh", 100_000, 0, 8), connection, wire)
    assert (wire.closed, desk.connections.unproven.held) == (False, 100_000)


def test_a_request_that_fails_ends_its_connection_only(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """A mistake in a handler is counted, told with its place, and nobody else's matter."""

    def broken(_: Broker, __: Any) -> Any:
        raise ZeroDivisionError("mistake")

    async def broken_later(_: Broker, __: Any) -> Any:
        raise ZeroDivisionError("mistake")

    _, wire = desk.another()
    monkeypatch.setitem(module.HANDLERS, 18, broken)
    monkeypatch.setitem(module.HANDLERS, 10, broken_later)
    desk.feed(ask(1))
    assert desk.wire.closed
    third, third_wire = desk.another()
    desk.feed(frame(FindCoordinatorRequest(key="g", key_type=0), 2, 3), third, third_wire)
    assert third_wire.closed
    assert not wire.closed
    assert desk.connections.complaints.counts()["requests_failed"] == 2


def test_an_unknown_version_of_api_versions_is_answered_in_version_0(desk: Desk) -> None:
    """So that a newer client can ask again (KIP-511)."""
    desk.feed(frame(ApiVersionsRequest(), 4, 9))
    answer = ApiVersionsResponse.decode(desk.wire.written[0], version=0, header=True, framed=True)
    assert answer.error_code == 35
    assert answer.api_keys


def test_a_client_that_does_not_read_is_not_served(desk: Desk) -> None:
    """While the transport's buffer is full no further request is handled."""
    desk.connection.pause_writing()
    desk.feed(ask(1))
    assert desk.wire.written == []
    desk.connection.resume_writing()
    assert desk.wire.correlations() == [1]


def test_connections_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """One more than connections_max is closed at once, without touching the others."""
    desk = Desk(monkeypatch, connections_max=1)
    _, wire = desk.another()
    assert wire.closed
    assert desk.connections.complaints.counts()["connections_refused"] == 1
    desk.feed(frame(FindCoordinatorRequest(key="g", key_type=0), 2, 3))
    assert desk.wire.correlations() == [3]
    desk.loop.close()


def test_a_broken_connection_gives_up_what_it_waited_for(desk: Desk) -> None:
    """What is under way is cancelled, and an answer that was just ready goes nowhere."""
    desk.feed(send(1) + send(2))
    ready, waiting = desk.futures
    ready.set_result(ProduceResponse(responses=[]))
    desk.connection.connection_lost(None)
    desk.turn()
    assert desk.wire.written == []
    assert waiting.cancelled()
    assert not desk.connections.open


def test_a_client_that_has_said_all_is_gone(desk: Desk) -> None:
    """The end of what it sends ends the connection, whatever it still waits for."""
    desk.feed(send(1))
    desk.connection.eof_received()
    assert desk.wire.closed


def test_large_requests_share_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without room a connection reads no further; it goes on when another's request is handled, or that one is gone."""
    desk = Desk(monkeypatch, incoming_bytes_max=1 << 20, request_bytes_max=1 << 20)
    large = send(2, 700_000)
    desk.feed(ask(1) + large[:1000])
    second, wire = desk.another()
    left = desk.feed(ask(1) + large, second, wire)
    assert left
    assert not wire.reading
    desk.feed(large[1000:])
    assert len(desk.futures) == 1
    assert wire.reading
    desk.feed(left, second, wire)
    assert len(desk.futures) == 2
    assert desk.connections.incoming.held == 0
    desk.feed(large[:1000])
    left = desk.feed(large, second, wire)
    assert not wire.reading
    desk.connection.connection_lost(None)
    desk.turn()
    assert wire.reading
    desk.loop.close()


def test_unsent_answers_share_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """While too much is unsent to a client that does not read, others' requests wait, except for produce requests."""
    desk = Desk(monkeypatch, unsent_bytes_max=1 << 20, fetch_bytes_max=1 << 20)
    desk.wire.clogged = desk.connection.pause_writing
    desk.wire.unread = 1 << 20
    desk.feed(fetch(1))
    assert desk.connections.unsent.left == 0
    second, wire = desk.another()
    desk.feed(send(1), second, wire)
    assert len(desk.futures) == 2
    desk.futures[1].set_result(ProduceResponse(responses=[]))
    desk.turn()
    desk.feed(ask(2), second, wire)
    assert wire.correlations() == [1]
    desk.wire.clogged, desk.wire.unread = None, 0
    desk.connection.resume_writing()
    desk.turn()
    assert wire.correlations() == [1, 2]
    assert desk.connections.unsent.held == 0
    desk.loop.close()


def test_what_was_read_for_a_client_that_is_gone_is_given_back(desk: Desk) -> None:
    """An answer that was never written, and one that was written and not taken."""
    desk.connection.pause_writing()
    desk.feed(ask(1))
    desk.connection.resume_writing()
    desk.feed(send(1) + b"")
    desk.connections.unsent.hold(FETCHED)
    late: asyncio.Future[Any] = desk.loop.create_future()
    late.set_result(Large(FetchResponse(responses=[]), FETCHED))
    desk.connection._pending.append((cast("Any", None), late))
    desk.wire.unread = 5
    desk.connection.pause_writing()
    assert desk.connections.unsent.held == FETCHED + 5
    desk.connection.connection_lost(None)
    assert desk.connections.unsent.held == 0


def test_clients_that_stall_are_overdue(desk: Desk) -> None:
    """Without a first request, in the middle of one, with answers unread: each after the stall time, not before."""
    assert desk.overdue(9) is None
    assert desk.overdue(11)[0] is Kind.STALLED
    desk.feed(ask(1) + ask(2)[:7])
    assert desk.overdue(9) is None
    assert desk.overdue(11)[0] is Kind.STALLED
    desk.feed(ask(2)[7:])
    assert desk.overdue(11) is None
    desk.wire.unread = 100
    assert desk.overdue(9) is None
    assert desk.overdue(11)[0] is Kind.STALLED


def test_a_client_is_not_blamed_for_what_the_log_does_not_read(desk: Desk) -> None:
    """A first request that waits while too much is unsent, one that waits its turn, one that waits for room."""
    desk.connections.unsent.hold(desk.settings.unsent_bytes_max)
    desk.feed(ask(0))
    assert desk.wire.written == []
    assert desk.overdue(11) is None
    desk.connections.unsent.give(desk.settings.unsent_bytes_max)
    desk.turn()
    assert desk.wire.correlations() == [0]
    desk.feed(ask(0) + send(1) + ask(2))
    assert desk.overdue(11) is None
    desk.connections.incoming.hold(desk.connections.incoming.left)
    desk.feed(send(3, 300_000))
    assert not desk.wire.reading
    assert desk.overdue(11) is None


def test_a_quiet_connection_is_closed_in_the_end(desk: Desk) -> None:
    """After connections_idle_ms without a request, and not while one is under way."""
    desk.feed(ask(1))
    assert desk.overdue(99) is None
    kind, reason = desk.overdue(101)
    assert (kind, "no request in 100 s" in reason) == (None, True)
    desk.feed(send(2))
    assert desk.overdue(101) is None


def test_who_holds_room_that_others_wait_for_is_closed_sooner(desk: Desk) -> None:
    """The sweep gives a client a second then, and the full time otherwise."""
    desk.feed(ask(1) + send(2, 300_000)[:1000])
    now_s = desk.loop.time()
    desk.connections.sweep(now_s)
    desk.connections.sweep(now_s + 2)
    assert not desk.wire.closed
    desk.connections.incoming.waiters[desk.turn] = None
    desk.connections.sweep(now_s + 2)
    assert desk.wire.closed
    assert desk.connections.complaints.counts()["connections_stalled"] == 1
