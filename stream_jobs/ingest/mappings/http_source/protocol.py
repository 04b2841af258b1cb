"""Parse HTTP/1.1 with httptools, within the limits that uvicorn has only with h11, its slower parser.

uvicorn gives httptools all data as it arrives. It then keeps headers of any size and any number of pipelined requests,
takes trailers for headers, and loses the body of a request with `Upgrade`. Here the parser gets one request at a time.

Limits: a request's head has at most HEAD_BYTES_MAX. A chunked body may have about as much between the data of two
chunks, and in its trailers. Reading pauses while more than PIPELINED_BYTES_MAX wait behind an unanswered request.
"""

import asyncio
import enum
import re
from typing import Any

import httptools

# uvicorn does not document this class, so pyproject.toml admits one minor version. test_protocol.py covers what we use.
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from edgewater.limits import KIB

from .refusals import RefusedRequestError

HEAD_BYTES_MAX = 16 * KIB
PIPELINED_BYTES_MAX = 64 * KIB
_HEAD_END = re.compile(rb"\n\r?\n")
_LINE_END = re.compile(rb"\r?\n")
_FOLDED_LINE_END = re.compile(rb"\r?\n[ \t]+")
_CHUNKED_BODY_END = b"\r\n\r\n"
_PADDING = b" \t"
_NEEDS_NO_SLASH = re.compile(rb"[/ ]|\* |[A-Za-z][A-Za-z0-9+.-]*://")
"""The beginning of a path, of an empty target, of `*` or of a full URL."""


class _Part(enum.Enum):
    """The part of a request that comes next."""

    HEAD = enum.auto()
    SIZED_BODY = enum.auto()
    CHUNKED_BODY = enum.auto()


class BoundedProtocol(HttpToolsProtocol):
    """uvicorn's protocol for httptools. It has no timeouts, so a subclass must close idle connections."""

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        # h11 accepts these too: Content-Length beside Transfer-Encoding, and a chunk's size that is padded.
        self.parser.set_dangerous_leniencies(lenient_chunked_length=True, lenient_spaces_after_chunk_size=True)
        self._unparsed = bytearray()
        self._next_part = _Part.HEAD
        self._body_bytes_left = 0
        self._bytes_since_chunk_data = 0
        self.is_refused = False
        """Whether the parser has answered the last request with 400, which also closes the connection."""
        self.disconnect: asyncio.Future[None] = self.loop.create_future()
        """Done once the connection is lost. Waiting for ASGI's event instead would take a task for each request."""

    def connection_lost(self, exc: Exception | None) -> None:
        self.disconnect.set_result(None)
        super().connection_lost(exc)

    def data_received(self, data: bytes | memoryview) -> None:
        self._unparsed += data
        self._parse()

    def on_response_complete(self) -> None:
        if not self.transport.is_closing():
            self.transport.resume_reading()
            self.flow.resume_reading()
            self._parse()

    def _parse(self) -> None:
        try:
            while self._unparsed and not self._awaits_response() and (piece := self._take_piece()):
                self.parser.feed_data(piece)
        except RefusedRequestError as error:
            self._refuse(str(error))
        except httptools.HttpParserError as error:
            # httptools wraps the errors of our callbacks. Other errors may quote the URL, and so a token.
            is_ours = isinstance(error.__context__, RefusedRequestError)
            self._refuse(str(error.__context__) if is_ours else "the request is not valid HTTP")

        if len(self._unparsed) > PIPELINED_BYTES_MAX:
            # uvicorn ends a pause of its own whenever the app waits for an event, so the transport is paused directly.
            self.transport.pause_reading()

    def _awaits_response(self) -> bool:
        return self._next_part is _Part.HEAD and bool(self.cycle) and not self.cycle.response_complete

    def _refuse(self, reason: str) -> None:
        self._unparsed.clear()
        if self._next_part is not _Part.HEAD and self.cycle.response_started:
            self.transport.close()
        else:
            self.is_refused = True
            self.on_refusal(RefusedRequestError(400, reason))
            self.send_400_response(reason)

    def on_refusal(self, error: RefusedRequestError) -> None:
        """Let a subclass count a request that the parser refuses. The error quotes nothing from the request."""

    def _take_piece(self) -> bytes | bytearray:
        """Remove and return the next bytes for the parser, if there are enough. They belong to a single request."""
        if self._next_part is _Part.HEAD:
            return self._take_head()
        if self._next_part is _Part.CHUNKED_BODY:
            return self._take_chunks()

        piece = self._take(self._body_bytes_left)
        self._body_bytes_left -= len(piece)
        return piece

    def _take_head(self) -> bytes:
        if self._unparsed[0] in b"\r\n":  # Some clients end a body with a line break that its length does not count.
            self._unparsed = self._unparsed.lstrip(b"\r\n")
        if self._unparsed and not self._unparsed[:1].isalpha():
            raise RefusedRequestError(400, "the request is not valid HTTP")  # It may be TLS, which has no blank line.

        if end := _HEAD_END.search(self._unparsed, 0, HEAD_BYTES_MAX):
            return _normalize_head(bytes(self._take(end.end())))
        if len(self._unparsed) >= HEAD_BYTES_MAX:
            raise RefusedRequestError(400, f"the URL and the headers have more than {HEAD_BYTES_MAX:,} bytes")
        return b""

    def _take_chunks(self) -> bytearray:
        """Return the bytes up to the next place where the body may end."""
        if self._bytes_since_chunk_data > HEAD_BYTES_MAX:
            raise RefusedRequestError(400, f"a chunk's header or the trailers have more than {HEAD_BYTES_MAX:,} bytes")

        position = self._unparsed.find(_CHUNKED_BODY_END, 0, HEAD_BYTES_MAX)
        if position >= 0:
            piece = self._take(position + len(_CHUNKED_BODY_END))
        else:
            # The last bytes stay, because they may be the beginning of the end.
            searched_bytes = min(len(self._unparsed), HEAD_BYTES_MAX)
            piece = self._take(max(0, searched_bytes - len(_CHUNKED_BODY_END) + 1))
        self._bytes_since_chunk_data += len(piece)
        return piece

    def _take(self, size: int) -> bytearray:
        piece = self._unparsed[:size]
        del self._unparsed[:size]
        return piece

    def on_headers_complete(self) -> None:
        version = self.parser.get_http_version()
        if version not in ("1.0", "1.1") or self.parser.should_upgrade():  # Only CONNECT can still upgrade.
            raise RefusedRequestError(400, "this port serves only HTTP/1.0 and HTTP/1.1, and is not a proxy")
        _check_headers(self.headers, version)

        headers = dict(self.headers)
        self._body_bytes_left = int(headers.get(b"content-length", 0))
        self._bytes_since_chunk_data = 0
        self.url = self.url.replace(b"#", b"%23")  # httptools would drop the rest of the path or of the values.
        if version == "1.0":
            self.expect_100_continue = False
        super().on_headers_complete()

        self.headers = []  # uvicorn appends trailers to this list, and they must not reach the request.
        self._next_part = _Part.CHUNKED_BODY if b"transfer-encoding" in headers else _Part.SIZED_BODY
        if self._next_part is _Part.CHUNKED_BODY and b"content-length" in headers:
            self.cycle.keep_alive = False  # A proxy may disagree on where the next request begins (RFC 9112, 6.1).

    def on_body(self, body: bytes) -> None:
        self._bytes_since_chunk_data = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        self._next_part = _Part.HEAD
        self.flow.resume_reading()  # After a large body, a disconnect would otherwise go unnoticed.
        super().on_message_complete()


def _normalize_head(head: bytes) -> bytes:
    """Return the head without what h11 tolerates and httptools does not.

    That is a path without its first slash, bare LF, folded, padded and repeated lines, and a length that is repeated.
    `Upgrade` is removed too, because httptools would skip the body. Java's client sends it by default, to offer HTTP/2.
    """
    request_line, *header_lines = _LINE_END.split(_FOLDED_LINE_END.sub(b" ", head))
    lines = [_add_first_slash(request_line)]
    for line in header_lines:
        name, _, value = line.lower().partition(b":")
        if name == b"content-length":
            # Equal lengths become equal lines. Different ones stay apart, so httptools refuses them.
            lines += [b"content-length: " + length.strip(_PADDING) for length in value.split(b",")]
        elif line and name != b"upgrade":
            lines.append(line.rstrip(_PADDING))

    return b"\r\n".join(dict.fromkeys(lines)) + b"\r\n\r\n"


def _add_first_slash(request_line: bytes) -> bytes:
    """Some weather stations send the path as their user typed it, which may be without a slash."""
    method, _, rest = request_line.partition(b" ")
    if method == b"CONNECT" or _NEEDS_NO_SLASH.match(rest):
        return request_line
    return b"%b /%b" % (method, rest)


def _check_headers(headers: list[tuple[bytes, bytes]], version: str) -> None:
    hosts = [value for name, value in headers if name == b"host"]
    if len(hosts) > 1 or (not hosts and version == "1.1"):
        raise RefusedRequestError(400, "the request needs exactly one header Host")

    encodings = [value.lower() for name, value in headers if name == b"transfer-encoding"]
    if encodings not in ([], [b"chunked"]):
        raise RefusedRequestError(400, "Transfer-Encoding can only be chunked; name gzip in Content-Encoding")
