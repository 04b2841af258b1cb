"""Tests for a client connection: framing, response order, limits, timeouts and malformed input."""

import asyncio
import struct
from typing import Any, cast

import pytest
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.metadata import ApiVersionsRequest, FindCoordinatorRequest
from kafka.protocol.producer import ProduceRequest

from edgewater_server.brokers.log_server import connection as module
from edgewater_server.brokers.log_server.client_violations import ViolationKind
from edgewater_server.brokers.log_server.codec import ApiVersionsResponse, FetchResponse, ProduceResponse
from edgewater_server.brokers.log_server.connection import KafkaConnection
from edgewater_server.brokers.log_server.connection_pool import ConnectionPool
from edgewater_server.brokers.log_server.handlers import BrokerContext, BudgetedResponse
from edgewater_server.brokers.log_server.settings import LogSettings

FETCHED = 700_000
"""Bytes of records that each fetch is said to hold."""


class Wire(asyncio.Transport):
    """A fake transport that records what is written."""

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
        """Return the correlation ids of the responses."""
        return [struct.unpack_from(">i", data, 4)[0] for data in self.written]


class Desk:
    """A connection on a fake transport, whose produce handler returns futures that the test resolves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **settings: int) -> None:
        self.loop = asyncio.new_event_loop()
        self.futures: list[asyncio.Future[Any]] = []
        monkeypatch.setitem(module.HANDLERS, 0, self._produce)
        monkeypatch.setitem(module.HANDLERS, 1, self._fetch)
        self.settings = LogSettings(**settings)
        self.connections = ConnectionPool(self.settings)
        nothing = cast("Any", None)
        self.broker = BrokerContext(
            self.settings, nothing, nothing, nothing, self.loop, "h", 1, unsent=self.connections.unsent
        )
        self.connection = KafkaConnection(self.broker, self.connections)
        self.wire = Wire()
        self.connection.connection_made(self.wire)

    def _produce(self, _: BrokerContext, __: Any) -> asyncio.Future[Any]:
        self.futures.append(self.loop.create_future())
        return self.futures[-1]

    def _fetch(self, broker: BrokerContext, __: Any) -> asyncio.Future[Any]:
        broker.unsent.force_acquire(FETCHED)
        self.futures.append(self.loop.create_future())
        self.futures[-1].set_result(BudgetedResponse(FetchResponse(responses=[]), FETCHED))
        return self.futures[-1]

    def another(self) -> tuple[KafkaConnection, Wire]:
        """Open another connection to the same server."""
        connection, wire = KafkaConnection(self.broker, self.connections), Wire()
        connection.connection_made(wire)
        return connection, wire

    def feed(self, data: bytes, connection: KafkaConnection | None = None, wire: Wire | None = None) -> bytes:
        """Deliver bytes while the connection is reading, and return those that it did not accept."""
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
        """Run the event loop's pending callbacks."""
        for _ in range(20):
            self.loop.run_until_complete(asyncio.sleep(0))

    def overdue(self, after_s: float, stall_s: float = 10, idle_s: float = 100) -> Any:
        """Return the result of the connection's timeout check `after_s` from now."""
        self.connection.check_timeouts(self.loop.time(), stall_s, idle_s)
        return self.connection.check_timeouts(self.loop.time() + after_s, stall_s, idle_s)

    def resolve(self, number: int) -> None:
        """Complete the produce request with this number."""
        self.futures[number].set_result(ProduceResponse(responses=[]))
        self.turn()


def frame(message: Any, version: int, correlation: int) -> bytes:
    """Encode a request with its length prefix."""
    message.API_VERSION = version
    message.with_header(correlation, "c")
    return bytes(message.encode(header=True, framed=True))


def ask(correlation: int) -> bytes:
    """Build a request that gets an immediate response."""
    return frame(ApiVersionsRequest(), 0, correlation)


def fetch(correlation: int) -> bytes:
    """Build a fetch request."""
    return frame(FetchRequest(max_wait_ms=1, min_bytes=1, max_bytes=1, topics=[]), 11, correlation)


def send(correlation: int, size: int = 10) -> bytes:
    """Build a produce request with `size` bytes of records."""
    topic = ProduceRequest.TopicProduceData
    data = topic(name="t", partition_data=[topic.PartitionProduceData(index=0, records=b"x" * size)])
    return frame(ProduceRequest(transactional_id=None, acks=-1, timeout_ms=1, topic_data=[data]), 8, correlation)


@pytest.fixture
def desk(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A connection that allows three produce requests in flight."""
    made = Desk(monkeypatch, in_flight_max=3)
    yield made
    made.loop.close()


def test_responses_do_not_depend_on_how_the_bytes_are_split(desk: Desk) -> None:
    data = b"".join(ask(number) for number in range(5))
    for position in range(len(data)):
        desk.feed(data[position : position + 1])
    desk.feed(data)
    assert desk.wire.correlations() == [0, 1, 2, 3, 4, 0, 1, 2, 3, 4]


def test_responses_are_written_in_request_order(desk: Desk) -> None:
    desk.feed(send(1) + send(2))
    assert len(desk.futures) == 2
    desk.resolve(1)
    assert desk.wire.correlations() == []
    desk.resolve(0)
    assert desk.wire.correlations() == [1, 2]


def test_non_produce_request_waits_for_requests_in_flight(desk: Desk) -> None:
    desk.feed(send(1) + ask(2) + send(3))
    assert len(desk.futures) == 1
    desk.resolve(0)
    assert desk.wire.correlations() == [1, 2]
    assert len(desk.futures) == 2


def test_connection_yields_after_each_non_produce_request(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_handling_and_reading_pause_at_in_flight_max(desk: Desk) -> None:
    left = desk.feed(b"".join(send(number, 30_000) for number in range(10)))
    assert len(desk.futures) == 3
    assert left
    assert not desk.wire.reading
    desk.resolve(0)
    assert len(desk.futures) == 4
    assert desk.wire.reading


def test_frame_larger_than_the_shared_buffer_is_read_completely(desk: Desk) -> None:
    desk.feed(ask(1) + send(2, 300_000) + send(3))
    assert len(desk.futures) == 2
    desk.resolve(0)
    desk.resolve(1)
    assert desk.wire.correlations() == [1, 2, 3]


def test_large_frame_that_cannot_be_handled_yet_pauses_reading(desk: Desk) -> None:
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
def test_malformed_bytes_close_the_connection_and_are_counted(desk: Desk, data: bytes) -> None:
    desk.feed(data)
    assert desk.wire.closed
    assert desk.connections.violations.counts()["requests_malformed"] == 1
    assert desk.connections.incoming.used == desk.connections.unvalidated.used == 0


@pytest.mark.parametrize(("key", "version"), [(3, 13), (999, 0), (0, 0), (0, 13), (26, 0)])
def test_unsupported_request_closes_the_connection_and_is_counted(desk: Desk, key: int, version: int) -> None:
    desk.feed(struct.pack(">ihhih", 10, key, version, 1, -1))
    assert desk.wire.closed
    assert desk.connections.violations.counts()["requests_unsupported"] == 1


def test_first_request_has_a_lower_size_limit_unless_it_is_produce(desk: Desk) -> None:
    large = struct.pack(">ihh", 100_000, 11, 5)
    desk.feed(ask(1) + large)
    assert not desk.wire.closed
    assert desk.connections.incoming.used == 100_000
    connection, wire = desk.another()
    desk.feed(large, connection, wire)
    assert wire.closed
    connection, wire = desk.another()
    desk.feed(struct.pack(">ihh", 100_000, 0, 8), connection, wire)
    assert (wire.closed, desk.connections.unvalidated.used) == (False, 100_000)


def test_handler_error_closes_only_its_own_connection(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:

    def broken(_: BrokerContext, __: Any) -> Any:
        raise ZeroDivisionError("mistake")

    async def broken_later(_: BrokerContext, __: Any) -> Any:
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
    assert desk.connections.violations.counts()["requests_failed"] == 2


def test_unknown_api_versions_version_gets_a_version_0_response(desk: Desk) -> None:
    """This lets a newer client retry with a supported version (KIP-511)."""
    desk.feed(frame(ApiVersionsRequest(), 4, 9))
    answer = ApiVersionsResponse.decode(desk.wire.written[0], version=0, header=True, framed=True)
    assert answer.error_code == 35
    assert answer.api_keys


def test_requests_are_not_handled_while_the_write_buffer_is_full(desk: Desk) -> None:
    desk.connection.pause_writing()
    desk.feed(ask(1))
    assert desk.wire.written == []
    desk.connection.resume_writing()
    assert desk.wire.correlations() == [1]


def test_connection_beyond_connections_max_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    desk = Desk(monkeypatch, connections_max=1)
    _, wire = desk.another()
    assert wire.closed
    assert desk.connections.violations.counts()["connections_refused"] == 1
    desk.feed(frame(FindCoordinatorRequest(key="g", key_type=0), 2, 3))
    assert desk.wire.correlations() == [3]
    desk.loop.close()


def test_lost_connection_cancels_its_pending_requests(desk: Desk) -> None:
    desk.feed(send(1) + send(2))
    ready, waiting = desk.futures
    ready.set_result(ProduceResponse(responses=[]))
    desk.connection.connection_lost(None)
    desk.turn()
    assert desk.wire.written == []
    assert waiting.cancelled()
    assert not desk.connections.open


def test_eof_closes_the_connection(desk: Desk) -> None:
    desk.feed(send(1))
    desk.connection.eof_received()
    assert desk.wire.closed


def test_large_request_waits_for_the_shared_memory_budget(monkeypatch: pytest.MonkeyPatch) -> None:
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
    assert desk.connections.incoming.used == 0
    desk.feed(large[:1000])
    left = desk.feed(large, second, wire)
    assert not wire.reading
    desk.connection.connection_lost(None)
    desk.turn()
    assert wire.reading
    desk.loop.close()


def test_exhausted_unsent_budget_delays_all_requests_but_produce(monkeypatch: pytest.MonkeyPatch) -> None:
    desk = Desk(monkeypatch, unsent_bytes_max=1 << 20, fetch_bytes_max=1 << 20)
    desk.wire.clogged = desk.connection.pause_writing
    desk.wire.unread = 1 << 20
    desk.feed(fetch(1))
    assert desk.connections.unsent.available == 0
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
    assert desk.connections.unsent.used == 0
    desk.loop.close()


def test_lost_connection_releases_its_unsent_budget(desk: Desk) -> None:
    desk.connection.pause_writing()
    desk.feed(ask(1))
    desk.connection.resume_writing()
    desk.feed(send(1) + b"")
    desk.connections.unsent.force_acquire(FETCHED)
    late: asyncio.Future[Any] = desk.loop.create_future()
    late.set_result(BudgetedResponse(FetchResponse(responses=[]), FETCHED))
    desk.connection._pending.append((cast("Any", None), late))
    desk.wire.unread = 5
    desk.connection.pause_writing()
    assert desk.connections.unsent.used == FETCHED + 5
    desk.connection.connection_lost(None)
    assert desk.connections.unsent.used == 0


def test_stalled_client_times_out_after_client_stall_ms(desk: Desk) -> None:
    assert desk.overdue(9) is None
    assert desk.overdue(11)[0] is ViolationKind.STALLED
    desk.feed(ask(1) + ask(2)[:7])
    assert desk.overdue(9) is None
    assert desk.overdue(11)[0] is ViolationKind.STALLED
    desk.feed(ask(2)[7:])
    assert desk.overdue(11) is None
    desk.wire.unread = 100
    assert desk.overdue(9) is None
    assert desk.overdue(11)[0] is ViolationKind.STALLED


def test_client_does_not_time_out_while_the_server_delays_it(desk: Desk) -> None:
    desk.connections.unsent.force_acquire(desk.settings.unsent_bytes_max)
    desk.feed(ask(0))
    assert desk.wire.written == []
    assert desk.overdue(11) is None
    desk.connections.unsent.release(desk.settings.unsent_bytes_max)
    desk.turn()
    assert desk.wire.correlations() == [0]
    desk.feed(ask(0) + send(1) + ask(2))
    assert desk.overdue(11) is None
    desk.connections.incoming.force_acquire(desk.connections.incoming.available)
    desk.feed(send(3, 300_000))
    assert not desk.wire.reading
    assert desk.overdue(11) is None


def test_idle_connection_times_out_unless_a_request_is_in_flight(desk: Desk) -> None:
    desk.feed(ask(1))
    assert desk.overdue(99) is None
    kind, reason = desk.overdue(101)
    assert (kind, "no request in 100 s" in reason) == (None, True)
    desk.feed(send(2))
    assert desk.overdue(101) is None


def test_client_that_holds_a_contended_budget_times_out_sooner(desk: Desk) -> None:
    desk.feed(ask(1) + send(2, 300_000)[:1000])
    now_s = desk.loop.time()
    desk.connections.close_timed_out(now_s)
    desk.connections.close_timed_out(now_s + 2)
    assert not desk.wire.closed
    desk.connections.incoming.waiters[desk.turn] = None
    desk.connections.close_timed_out(now_s + 2)
    assert desk.wire.closed
    assert desk.connections.violations.counts()["connections_stalled"] == 1
