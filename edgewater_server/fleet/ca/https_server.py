"""Serve the CA over HTTPS to clients that have a token or a certificate, using only the standard library.

The messages are defined in `edgewater/tls/enrollment_messages.py` and `host_messages.py`. An anonymous client's signing
request is parsed only after its token has been verified. A client certificate is requested during the TLS handshake and
verified by OpenSSL.

Guarantees: a response is sent only after it has been committed, and a request whose response was lost can be repeated.

Limits: a connection carries one request of at most REQUEST_BYTES_MAX (from a host: SYNC_BYTES_MAX) plus headers. It
must finish within `request_timeout_s`, from the start of the handshake to the end of the response. There are at most
`connections_max` threads, and `invalid_tokens_max` limits failed attempts. The holder of a token has longer to receive
a bundle.
"""

import io
import logging
import socket
import socketserver
import sqlite3
import ssl
import sys
import threading
import time
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any

import msgspec

from edgewater.errors import DecodeError, RejectError
from edgewater.system.wall_clock.system_clock import LinuxClocks, is_time_sure
from edgewater.tls.certificate_names import is_host
from edgewater.tls.enrollment_messages import (
    REQUEST_BYTES_MAX,
    CertificateGrant,
    CertificateRefusal,
    EnrollRequest,
    ReadmitRequest,
    RedateRequest,
    RenewRequest,
    decode,
    encode,
)
from edgewater.tls.service_context import common_name

from .authority import CertificateAuthority
from .bootstrap import DIGEST_HEADER
from .bundle_cache import BUNDLES, BundleCache, BundleRequest
from .host_messages import (
    JOIN_PATH,
    SYNC_BYTES_MAX,
    SYNC_PATH,
    HostRetiredError,
    JoinGrant,
    JoinRequest,
    SyncRequest,
    SyncResponse,
)
from .host_service import join_host, sync_host
from .install_line import BOOTSTRAP_PATH, read_bootstrap
from .rate_limit import FailureRateLimiter
from .readmission import readmit
from .server_certificate import CaServerCertificate
from .settings import CaSettings

_HEADER_BYTES_MAX = 16 * 1024
_BUNDLE_TIMEOUT_S = 300.0

log = logging.getLogger("edgewater.ca")


class CaServer(socketserver.ThreadingTCPServer):
    """The HTTPS server. It listens once constructed; use the inherited `serve_forever` and `shutdown`."""

    daemon_threads = True
    allow_reuse_address = True
    request_queue_size = 64

    def __init__(self, authority: CertificateAuthority, identity: CaServerCertificate, settings: CaSettings) -> None:
        """Raise OSError if the port cannot be bound."""
        self.authority = authority
        self.settings = settings
        self.attempts = FailureRateLimiter(settings.invalid_tokens_max)
        self.bundles = BundleCache(authority.directory / BUNDLES)
        self.clocks = LinuxClocks()
        self._identity = identity
        self._connection_slots = threading.BoundedSemaphore(settings.connections_max)
        self.address_family = socket.AF_INET6 if ":" in settings.host else socket.AF_INET
        super().__init__((settings.host, settings.port), _CaRequestHandler)

    @property
    def port(self) -> int:
        return int(self.server_address[1])

    def process_request(self, request: Any, client_address: Any) -> None:
        """Start a thread for the connection, or close it if `connections_max` are already open."""
        if not self._connection_slots.acquire(blocking=False):
            self.shutdown_request(request)
            return
        super().process_request(request, client_address)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        """Handle the connection, then release its slot."""
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._connection_slots.release()

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Perform the TLS handshake and handle one request."""
        deadline_s = time.monotonic() + self.settings.request_timeout_s
        request.settimeout(self.settings.request_timeout_s)
        with self._identity.context().wrap_socket(request, server_side=True) as connection:
            _CaRequestHandler(connection, client_address, self, deadline_s)

    def handle_error(self, request: Any, client_address: Any) -> None:  # noqa: ARG002 - overrides socketserver
        """Log the current exception at debug level only, because a misbehaving client is not a server error."""
        log.debug("the connection of %s ended: %r", client_address[0], sys.exception())


class _LimitedReader(io.RawIOBase):
    """Reads from a connection up to a byte limit and a deadline."""

    def __init__(self, connection: ssl.SSLSocket, deadline_s: float, bytes_max: int) -> None:
        self._connection = connection
        self._deadline_s = deadline_s
        self._remaining_bytes = bytes_max

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        remaining_s = self._deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("the request took too long")
        self._connection.settimeout(remaining_s)
        count = self._connection.recv_into(memoryview(buffer)[: self._remaining_bytes]) if self._remaining_bytes else 0
        self._remaining_bytes -= count
        return count


class _CaRequestHandler(BaseHTTPRequestHandler):
    """Handles one request. The base class parses the request line and the headers."""

    server: CaServer
    server_version = "edgewater"
    sys_version = ""

    def __init__(self, connection: ssl.SSLSocket, address: Any, server: CaServer, deadline_s: float = 0.0) -> None:
        self._deadline_s = deadline_s
        super().__init__(connection, address, server)

    def setup(self) -> None:
        """Limit what is read, and buffer the response."""
        self.connection = self.request
        self._bytes_max = SYNC_BYTES_MAX if is_host(common_name(self.request.getpeercert())) else REQUEST_BYTES_MAX
        self.rfile = io.BufferedReader(
            _LimitedReader(self.request, self._deadline_s, self._bytes_max + _HEADER_BYTES_MAX)
        )
        self.wfile = io.BytesIO()

    def finish(self) -> None:
        """Send the buffered response within the remaining time."""
        self.request.settimeout(max(0.01, self._deadline_s - time.monotonic()))
        self.request.sendall(self.wfile.getvalue())  # type: ignore[attr-defined]  # the BytesIO from above

    def log_message(self, format: str, *arguments: Any) -> None:
        """Log nothing, so that anonymous clients cannot write to the service log."""

    def do_GET(self) -> None:
        """Return the trusted CA certificates and the time, or the bootstrap of the install line."""
        if self.path == BOOTSTRAP_PATH:
            self._send(HTTPStatus.OK, read_bootstrap(), "text/x-python")
            return
        if self.path != "/authorities":
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        authorities = self.server.authority.pinned_authorities
        unsure = not is_time_sure(self.server.clocks)  # This comes first, in case the clock is being set right now.
        time_us = round(time.time() * 1e6)
        self._respond(HTTPStatus.OK, CertificateGrant("", authorities, "", time_us=time_us, unsure=unsure))

    def do_POST(self) -> None:
        """Handle an enrollment or renewal request."""
        actions: dict[str, Callable[[bytes], msgspec.Struct]] = {
            "/enrol": self._enroll,
            "/renew": self._renew,
            "/redate": self._redate,
            "/readmit": self._readmit,
            JOIN_PATH: self._join_host,
            SYNC_PATH: self._sync_host,
        }
        if self.path not in actions and self.path != "/bundle":
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        size = self.headers.get("Content-Length", "")
        if not (size.isascii() and size.isdecimal() and len(size) < 10 and int(size) <= self._bytes_max):
            self.send_error(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"a request has at most {self._bytes_max} bytes")
            return
        try:
            body = self.rfile.read(int(size))
            if self.path == "/bundle":
                self._send_bundle(body)
            else:
                self._respond(HTTPStatus.OK, actions[self.path](body))
        except HostRetiredError as error:
            self.send_error(HTTPStatus.GONE, str(error))
        except RejectError as error:
            self.send_error(HTTPStatus.FORBIDDEN, str(error))
        except OSError:
            raise
        except Exception:
            log.exception("a request to %s failed", self.path)
            self.send_error(HTTPStatus.INTERNAL_SERVER_ERROR, "the CA failed; its log says why")

    def _authenticate[TokenRequest: (EnrollRequest, BundleRequest, JoinRequest)](
        self, body: bytes, kind: type[TokenRequest]
    ) -> TokenRequest:
        """Decode a request that has a token. Raise RejectError, and count the failure, unless the token is known."""
        address = str(self.client_address[0])
        now_s = time.monotonic()
        attempts = self.server.attempts
        if not attempts.is_allowed(address, now_s):
            raise RejectError("too many wrong tokens came from this address; wait a minute")

        try:
            message = decode(body, kind)
        except DecodeError as error:
            attempts.record_failure(address, now_s)
            raise RejectError(str(error)) from None

        if not self.server.authority.has_token(message.secret):
            attempts.record_failure(address, now_s)
            log.warning("%s presented an unknown token", address)
            raise RejectError("this token is not known here; make one with `edgewater enroll NAME`")
        return message

    def _enroll(self, body: bytes) -> CertificateGrant:
        message = self._authenticate(body, EnrollRequest)
        try:
            return self.server.authority.enroll(message.secret, message.request, int(time.time()), message.name)
        except DecodeError as error:
            self.server.attempts.record_failure(str(self.client_address[0]), time.monotonic())
            raise RejectError(str(error)) from None

    def _send_bundle(self, body: bytes) -> None:
        """Send the agent for a device's processor, or status 202 while it is being built."""
        message = self._authenticate(body, BundleRequest)
        self.server.authority.check_token(message.secret, int(time.time()))

        bundle = self.server.bundles.fetch(message)
        self._deadline_s = time.monotonic() + _BUNDLE_TIMEOUT_S
        if bundle is None:
            self._send(HTTPStatus.ACCEPTED, b"", "text/plain")
        else:
            self._send(HTTPStatus.OK, bundle.data, "application/zip", digest=bundle.digest)

    def _renew(self, body: bytes) -> CertificateGrant:
        certificate = self.connection.getpeercert(binary_form=True)
        if certificate is None:
            raise RejectError("present the certificate that is to be renewed")

        now_s = int(time.time())
        granted = self.server.authority.renew(certificate, decode(body, RenewRequest).trusts, now_s)
        try:
            self.server.authority.record_contact(now_s)
        except sqlite3.OperationalError as error:  # A full disk must not hold back the revocation lists.
            log.warning("the time of the last renewal request cannot be stored: %s", error)
        return granted

    def _join_host(self, body: bytes) -> JoinGrant:
        return join_host(self.server.authority, self._authenticate(body, JoinRequest), int(time.time()))

    def _sync_host(self, body: bytes) -> SyncResponse:
        certificate = self.connection.getpeercert(binary_form=True)
        if certificate is None:
            raise RejectError("present the certificate of a host")
        return sync_host(self.server.authority, certificate, decode(body, SyncRequest), int(time.time()))

    def _redate(self, body: bytes) -> CertificateGrant:
        message = decode(body, RedateRequest)
        return self.server.authority.redate(message.name, message.certificate, int(time.time()))

    def _readmit(self, body: bytes) -> CertificateGrant:
        return readmit(self.server.authority, decode(body, ReadmitRequest), int(time.time()))

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """Send the error as a JSON message instead of an HTML page."""
        self._respond(code, CertificateRefusal(message or explain or HTTPStatus(code).phrase))

    def _respond(self, status: int, message: msgspec.Struct) -> None:
        self._send(status, encode(message), "application/json")

    def _send(self, status: int, data: bytes, content_type: str, *, digest: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        if digest:
            self.send_header(DIGEST_HEADER, digest)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)
