"""The CA's server: HTTPS from the standard library, for who has a token or a certificate.

Messages are in `edgewater/tls/enrollment_messages.py`. An anonymous client's words are parsed as far as the token's
secret; only who has a right one is heard further. A certificate is asked for in the handshake, and OpenSSL checks it.

**Delivery**: what is answered was committed; an answer that is lost can be asked for again. **Bounds**: one request a
connection, of REQUEST_BYTES_MAX and its headers, whole within `request_timeout_s` from the first byte of the handshake
to the last of the answer; `connections_max` threads; `wrong_tokens_max`.
"""

from __future__ import annotations

import io
import logging
import socket
import socketserver
import ssl
import sys
import threading
import time
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any

from edgewater.errors import DecodeError, RejectError
from edgewater.tls.enrollment_messages import REQUEST_BYTES_MAX, Enrol, Granted, Refused, Renew, decode, encode

from .authority import Authority
from .rate_limit import Attempts
from .server_certificate import ServerIdentity
from .settings import CaSettings

__all__ = ["Server"]

_HEADER_BYTES_MAX = 16 * 1024

log = logging.getLogger("edgewater.ca")


class Server(socketserver.ThreadingTCPServer):
    """Listens from the start; `serve_forever` and `shutdown` are the standard library's."""

    daemon_threads = True
    allow_reuse_address = True
    request_queue_size = 64

    def __init__(self, authority: Authority, identity: ServerIdentity, settings: CaSettings) -> None:
        """OSError when it cannot listen."""
        self.authority = authority
        self.settings = settings
        self.attempts = Attempts(settings.wrong_tokens_max)
        self._identity = identity
        self._room = threading.BoundedSemaphore(settings.connections_max)
        self.address_family = socket.AF_INET6 if ":" in settings.host else socket.AF_INET
        super().__init__((settings.host, settings.port), _Request)

    @property
    def port(self) -> int:
        """Where it listens."""
        return int(self.server_address[1])

    def process_request(self, request: Any, client_address: Any) -> None:
        """One thread a connection, while there is room."""
        if not self._room.acquire(blocking=False):
            self.shutdown_request(request)
            return
        super().process_request(request, client_address)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        """Of that thread."""
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._room.release()

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Shake hands, hear one request, answer."""
        deadline_s = time.monotonic() + self.settings.request_timeout_s
        request.settimeout(self.settings.request_timeout_s)
        with self._identity.context().wrap_socket(request, server_side=True) as connection:
            _Request(connection, client_address, self, deadline_s)

    def handle_error(self, request: Any, client_address: Any) -> None:  # noqa: ARG002 - as it is called
        """Called where an error is handled: what a client does wrong is no fault of ours."""
        log.debug("the connection of %s ended: %r", client_address[0], sys.exception())


class _Bounded(io.RawIOBase):
    """What a client sends, up to a number of bytes and a moment."""

    def __init__(self, connection: ssl.SSLSocket, deadline_s: float, bytes_max: int) -> None:
        self._connection, self._deadline_s, self._left = connection, deadline_s, bytes_max

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        left_s = self._deadline_s - time.monotonic()
        if left_s <= 0:
            raise TimeoutError("the request took too long")
        self._connection.settimeout(left_s)
        count = self._connection.recv_into(memoryview(buffer)[: self._left]) if self._left else 0
        self._left -= count
        return count


class _Request(BaseHTTPRequestHandler):
    """One request; the standard library reads its first line and headers."""

    server: Server
    server_version, sys_version = "edgewater", ""

    def __init__(self, connection: ssl.SSLSocket, address: Any, server: Server, deadline_s: float = 0.0) -> None:
        self._deadline_s = deadline_s
        super().__init__(connection, address, server)

    def setup(self) -> None:
        """With bounds on what is read and written."""
        self.connection = self.request
        self.rfile = io.BufferedReader(_Bounded(self.request, self._deadline_s, REQUEST_BYTES_MAX + _HEADER_BYTES_MAX))
        self.wfile = io.BytesIO()

    def finish(self) -> None:
        """Send the answer within what is left of the time."""
        self.request.settimeout(max(0.01, self._deadline_s - time.monotonic()))
        self.request.sendall(self.wfile.getvalue())  # type: ignore[attr-defined]  # the BytesIO from above

    def log_message(self, format: str, *arguments: Any) -> None:
        """Nothing of what anonymous clients say goes into the log."""

    def do_GET(self) -> None:
        """Whom to trust."""
        if self.path != "/authorities":
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        self._answer(HTTPStatus.OK, Granted("", self.server.authority.authorities, ""))

    def do_POST(self) -> None:
        """Enrol, or renew."""
        actions = {"/enrol": self._enrol, "/renew": self._renew}
        if self.path not in actions:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        size = self.headers.get("Content-Length", "")
        if not (size.isascii() and size.isdecimal() and len(size) < 10 and int(size) <= REQUEST_BYTES_MAX):
            self.send_error(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"a request has at most {REQUEST_BYTES_MAX} bytes")
            return
        try:
            self._answer(HTTPStatus.OK, actions[self.path](self.rfile.read(int(size))))
        except RejectError as error:
            self.send_error(HTTPStatus.FORBIDDEN, str(error))
        except OSError:
            raise
        except Exception:
            log.exception("a request to %s failed", self.path)
            self.send_error(HTTPStatus.INTERNAL_SERVER_ERROR, "the CA failed; its log says why")

    def _enrol(self, body: bytes) -> Granted:
        address, now_s = str(self.client_address[0]), time.monotonic()
        attempts, authority = self.server.attempts, self.server.authority
        if not attempts.allowed(address, now_s):
            raise RejectError("too many wrong tokens came from this address; wait a minute")
        try:
            asked = decode(body, Enrol)
            if authority.knows(asked.secret):
                return authority.enrol(asked.secret, asked.request, int(time.time()), asked.name)
        except DecodeError as error:
            attempts.failed(address, now_s)
            raise RejectError(str(error)) from None
        attempts.failed(address, now_s)
        log.warning("%s came with a token that is not known here", address)
        raise RejectError("this token is not known here; make one with `edgewater enroll NAME`")

    def _renew(self, body: bytes) -> Granted:
        certificate = self.connection.getpeercert(binary_form=True)
        if certificate is None:
            raise RejectError("show the certificate that is to be renewed")
        return self.server.authority.renew(certificate, decode(body, Renew).trusts, int(time.time()))

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """As one of our messages."""
        self._answer(code, Refused(message or explain or HTTPStatus(code).phrase))

    def _answer(self, status: int, message: Granted | Refused) -> None:
        data = encode(message)
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)
