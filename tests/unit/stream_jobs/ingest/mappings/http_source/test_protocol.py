"""Test the parsing of requests. The oracle is uvicorn with h11, which gets the same bytes."""

import asyncio
import copy
import re

import pytest
import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from stream_jobs.ingest.mappings.http_source.protocol import HEAD_BYTES_MAX, PIPELINED_BYTES_MAX, BoundedProtocol

POST = b"POST /write HTTP/1.1\r\nHost: x\r\n"
SIZED = b"Content-Length: 5\r\n\r\nhello"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
CHUNKS = b"2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n"
H2C = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA\r\n"
NEXT = b"GET /next HTTP/1.1\r\nHost: x\r\n\r\n"

ACCEPTED = {
    "sized": POST + SIZED,
    "empty": POST + b"Content-Length: 0\r\n\r\n",
    "chunked": POST + CHUNKED + CHUNKS,
    "blank lines in a chunk": POST + CHUNKED + b"b\r\n\r\n\r\n0\r\n\r\n\r\n\r\n0\r\n\r\n",
    "chunk extension": POST + CHUNKED + b"5;a=b\r\nhello\r\n0\r\n\r\n",
    "padded chunk size": POST + CHUNKED + b"5  \r\nhello\r\n0\r\n\r\n",
    "trailer": POST + b"Authorization: a\r\n" + CHUNKED + b"5\r\nhello\r\n0\r\nAuthorization: b\r\n\r\n",
    "upgrade": POST + H2C + SIZED,
    "chunked upgrade": POST + H2C + CHUNKED + CHUNKS,
    "websocket": b"GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUPGRADE: websocket\r\n\r\n",
    "bare line feeds": b"POST /write HTTP/1.1\nHost: x\nContent-Length: 5\n\nhello",
    "folded header": POST + b"Authorization: Token\r\n  abc\r\n" + SIZED,
    "repeated length": POST + b"Content-Length: 5\r\n" + SIZED,
    "length in two spellings": POST + b"content-length:5 \r\n" + SIZED,
    "list of equal lengths": POST + b"Content-Length: 5, 5\r\n\r\nhello",
    "padded encoding": POST + b"Transfer-Encoding: chunked\t\r\n\r\n" + CHUNKS,
    "asterisk": b"OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n",
    "escapes": b"GET /a%20b//c#d?t=1&u=%2F HTTP/1.1\r\nHost: x\r\n\r\n",
    "close": POST + b"Connection: close\r\n" + SIZED,
    "version 1.0": b"POST /write HTTP/1.0\r\nExpect: 100-continue\r\n" + SIZED,
}
REFUSED = {
    "no host": b"GET / HTTP/1.1\r\n\r\n",
    "two hosts": POST + b"Host: y\r\n\r\n",
    "two lengths": POST + b"Content-Length: 4\r\n" + SIZED,
    "list of different lengths": POST + b"Content-Length: 5, 4\r\n\r\nhello",
    "length and an empty one": POST + b"Content-Length:\r\n" + SIZED,
    "no target": b"GET HTTP/1.1\r\nHost: x\r\n\r\n",
    "empty target": b"GET  HTTP/1.1\r\nHost: x\r\n\r\n",
    "negative length": POST + b"Content-Length: -5\r\n\r\n",
    "gzip as transfer encoding": POST + b"Transfer-Encoding: gzip, chunked\r\n\r\n" + CHUNKS,
    "space before colon": POST + b"Content-Length : 5\r\n\r\nhello",
    "bare carriage return": POST + b"A: b\rC: d\r\n\r\n",
    "no version": b"GET /\r\n\r\n",
    "URL that is not ASCII": "GET /a?t=é HTTP/1.1\r\nHost: x\r\n\r\n".encode(),
    "TLS": b"\x16\x03\x01\x02\x00\x01",
    "bad chunk size": POST + CHUNKED + b"five\r\nhello\r\n0\r\n\r\n",
}


class Connection(asyncio.Transport):
    """The transport of a protocol, whose app records each complete request and answers it while `may_answer` is set."""

    def __init__(self, protocol_class):
        super().__init__()
        self.requests = []
        self.output = b""
        self.disconnects = 0
        self.is_closed = self.is_paused = False
        self.may_answer = asyncio.Event()
        self.may_answer.set()
        config = uvicorn.Config(self.serve, interface="asgi3", ws="none", log_config=None, proxy_headers=False)
        self.protocol = protocol_class(config, ServerState(), {})
        self.protocol.connection_made(self)

    async def serve(self, scope, receive, send):
        body = b""
        while scope["path"] != "/refused":
            event = await receive()
            if event["type"] == "http.disconnect":
                return
            body += event["body"]
            if not event["more_body"]:
                authorization = dict(scope["headers"]).get(b"authorization")
                self.requests.append((scope["method"], scope["path"], scope["query_string"], authorization, body))
                break

        if not self.may_answer.is_set():
            events = [self.protocol.disconnect, asyncio.ensure_future(self.may_answer.wait())]
            await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
            self.disconnects += events[0].done()
        await send({"type": "http.response.start", "status": 401 if scope["path"] == "/refused" else 204})
        await send({"type": "http.response.body"})

    async def feed(self, data, step=None):
        """Deliver the data in pieces while the protocol reads, and return the number of bytes delivered."""
        step = step or len(data)
        for start in range(0, len(data), step):
            if self.is_closed or self.is_paused:
                return start
            self.protocol.data_received(data[start : start + step])
            await settle()
        return len(data)

    @property
    def statuses(self):
        return [int(status) for status in re.findall(rb"HTTP/1.1 (\d+)", self.output)]

    def write(self, data):
        if not self.is_closed:
            self.output += data

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    def is_closing(self):
        return self.is_closed

    def pause_reading(self):
        self.is_paused = True

    def resume_reading(self):
        self.is_paused = False


async def settle(iterations=6):
    for _ in range(iterations):
        await asyncio.sleep(0)


def exchange(data, step=None, protocol_class=BoundedProtocol):
    async def run():
        connection = Connection(protocol_class)
        await connection.feed(data, step)
        return copy.copy(connection)  # A request that the end of the loop cancels gets a further answer.

    return asyncio.run(run())


@pytest.mark.parametrize("step", [None, 1, 7])
@pytest.mark.parametrize("case", ACCEPTED)
def test_request_and_the_next_one_are_read_as_with_h11_however_they_are_split(case, step):
    expected = exchange(ACCEPTED[case] + NEXT, 1, H11Protocol)
    connection = exchange(ACCEPTED[case] + NEXT, step)
    assert expected.statuses[0] == 204
    assert connection.requests == expected.requests
    assert (connection.statuses, connection.is_closed) == (expected.statuses, expected.is_closed)


@pytest.mark.parametrize("protocol_class", [BoundedProtocol, H11Protocol])
@pytest.mark.parametrize("case", REFUSED)
def test_malformed_request_is_refused_after_the_answer_to_the_one_before(case, protocol_class):
    connection = exchange(NEXT + REFUSED[case], None, protocol_class)
    assert (connection.statuses, len(connection.requests), connection.is_closed) == ([204, 400], 1, True)


@pytest.mark.parametrize("target", [b"weather/roof?wind=2", b"?wind=2", b"a:80/b", b"*a", b"a?next=http://x/b"])
def test_path_without_its_first_slash_is_read_as_with_h11(target):
    request = b"POST %b HTTP/1.1\r\nHost: x\r\n%b" % (target, SIZED)
    [(method, path, *rest)] = exchange(request, None, H11Protocol).requests
    assert exchange(request).requests == [(method, f"/{path}", *rest)]


def test_full_url_is_read_as_its_path():
    assert exchange(b"GET http://x/a/b?t=1 HTTP/1.1\r\nHost: x\r\n\r\n").requests[0][1:3] == ("/a/b", b"t=1")


@pytest.mark.parametrize(
    "head", [POST + b"A: \x01\r\n", POST + b"Content-Length: 5\x0b\r\n", b"POST write HTTP/2.0\r\nHost: x\r\n"]
)
def test_control_character_or_other_version_is_refused(head):
    assert exchange(head + SIZED).statuses == [400]


def test_connect_is_refused():
    assert exchange(b"CONNECT localhost:1 HTTP/1.1\r\nHost: x\r\n\r\n").statuses == [400]


@pytest.mark.parametrize("step", [None, 1000])
@pytest.mark.parametrize("template", [b"GET /?%b HTTP/1.1\r\nHost: x\r\n\r\n", POST + b"A: %b\r\n\r\n"])
def test_head_is_accepted_up_to_its_limit_in_each_request(template, step):
    padding = b"a" * (16_384 - len(template % b""))
    connection = exchange(2 * (template % padding) + template % (padding + b"a"), step)
    assert connection.statuses == [204, 204, 400]
    assert connection.output.endswith(b"the URL and the headers have more than 16,384 bytes")


@pytest.mark.parametrize("protocol_class", [BoundedProtocol, H11Protocol])
@pytest.mark.parametrize(
    ("start", "filler"),
    [
        (b"GET /", b"a"),
        (POST, b"A: b\r\n"),
        (POST + CHUNKED + b"5;", b"a"),
        (POST + CHUNKED + b"1\r\na\r\n0\r\nA: ", b"b"),
        (POST + CHUNKED + b"1\r\na\r\n0\r\n", b"A: b\r\n"),
    ],
)
def test_endless_head_or_chunk_header_or_trailer_is_refused(start, filler, protocol_class):
    connection = exchange(start + filler * (2 * HEAD_BYTES_MAX // len(filler)), 1000, protocol_class)
    assert (connection.statuses, connection.requests, connection.is_closed) == ([400], [], True)


@pytest.mark.parametrize("size", [*range(HEAD_BYTES_MAX - 16, HEAD_BYTES_MAX - 8), 300_000])
def test_large_chunk_is_read_whole_and_ends_where_the_next_request_begins(size):
    connection = exchange(POST + CHUNKED + b"%x\r\n%b\r\n0\r\n\r\n" % (size, b"a" * size) + POST + H2C + SIZED, 100_000)
    assert [request[-1] for request in connection.requests] == [b"a" * size, b"hello"]


def test_number_sign_does_not_cut_off_the_values_of_a_query_string():
    assert exchange(b"GET /a?room=#2&t=1 HTTP/1.1\r\nHost: x\r\n\r\n").requests[0][2] == b"room=%232&t=1"


def test_line_break_after_a_body_is_skipped():
    assert exchange(POST + SIZED + b"\r\n" + NEXT, 1).statuses == [204, 204]


def test_chunked_request_with_a_length_is_read_as_chunks_and_ends_the_connection():
    connection = exchange(POST + b"Content-Length: 3\r\n" + CHUNKED + CHUNKS + NEXT)
    assert ([request[-1] for request in connection.requests], connection.is_closed) == ([b"hello"], True)


def test_client_is_told_to_continue_only_if_the_app_reads_the_body():
    rest = b" HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n"
    assert exchange(b"POST /write" + rest).statuses == [100]
    assert exchange(b"POST /write" + rest + b"hello", 1).statuses == [100, 204]
    assert exchange(b"POST /refused" + rest).statuses == [401]


def test_body_of_a_refused_request_is_skipped_and_gets_no_second_answer():
    head = b"POST /refused HTTP/1.1\r\nHost: x\r\n" + CHUNKED
    assert exchange(head + CHUNKS + NEXT, 1).statuses == [401, 204]
    malformed = exchange(head + b"five\r\nhello\r\n", 1)
    assert (malformed.statuses, malformed.is_closed) == ([401], True)


@pytest.mark.parametrize("body_bytes", [4000, 70_000])
def test_pipelined_requests_are_read_no_faster_than_they_are_answered(body_bytes):
    request = POST + b"Content-Length: %d\r\n\r\n%b" % (body_bytes, b"a" * body_bytes)
    count = 1_000_000 // len(request)
    data = request * count
    step = 200_000

    async def run():
        connection = Connection(BoundedProtocol)
        connection.may_answer.clear()
        delivered = 0
        for answered in range(count):
            delivered += await connection.feed(data[delivered:] or b"\r\n", step)
            assert len(connection.requests) == answered + 1
            assert delivered <= (answered + 1) * len(request) + PIPELINED_BYTES_MAX + step
            connection.may_answer.set()
            connection.may_answer.clear()
            await settle(10)
        assert connection.statuses == [204] * count

    asyncio.run(run())


def test_waiting_request_learns_of_a_disconnect_after_a_large_body_and_a_pipelined_request():
    async def run():
        connection = Connection(BoundedProtocol)
        connection.may_answer.clear()
        await connection.feed(POST + b"Content-Length: 100000\r\n\r\n")
        await connection.feed(b"a" * 100_000 + NEXT)
        assert not connection.is_paused
        connection.close()
        await settle()
        assert (connection.disconnects, len(connection.requests)) == (1, 1)

    asyncio.run(run())
