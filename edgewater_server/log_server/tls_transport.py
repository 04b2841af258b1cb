"""Mutual TLS for the log's client connections.

Only services are accepted (common name `service:...`). Devices have certificates from the same CA but are rejected.

The module drives an `ssl.SSLObject` directly. asyncio's TLS layer would defeat the log's limits: it holds 256 KiB per
connection, hides unsent data, and does not expose handshakes in progress (docs/adr/0010-certificates.md).

Limits: a handshake times out after HANDSHAKE_S, or is evicted earlier (see `tls_admission.py`). Reads of READ_BYTES go
into a buffer that all connections share, so an idle connection holds only OpenSSL's state, about 40 KiB.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, cast

from edgewater.tls.handshake_errors import explain_tls_error
from edgewater.tls.service_context import common_name

from .client_violations import ViolationKind
from .connection import KafkaConnection
from .tls_admission import TlsAdmission

__all__ = ["HANDSHAKE_S", "SERVICE_NAME_PREFIX", "TlsServerProtocol"]

SERVICE_NAME_PREFIX = "service:"
"""The prefix of a service's common name. A device id cannot contain a colon."""
HANDSHAKE_S = 5.0
WRITE_BYTES = 64 * 1024
"""The number of bytes that are encrypted in one call."""
_TLS_HANDSHAKE = 0x16


class TlsServerProtocol(asyncio.BufferedProtocol):
    """Performs the TLS handshake for one client, then passes the decrypted bytes to a `KafkaConnection`."""

    def __init__(self, admission: TlsAdmission, connection_factory: Callable[[], KafkaConnection]) -> None:
        self._admission = admission
        self._connection_factory = connection_factory
        self._peer = ""
        self._socket_transport: asyncio.Transport | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._ssl_object = admission.context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._first_byte_checked = False
        self._deadline: asyncio.TimerHandle | None = None
        self._connection: KafkaConnection | None = None
        self._plain_transport: _PlaintextTransport | None = None
        self._reading = False

    # --- transport ------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Admit the connection, and start the handshake timeout."""
        self._socket_transport = cast("asyncio.Transport", transport)
        peer = transport.get_extra_info("peername")
        self._peer = f"{peer[0]}:{peer[1]}" if peer else "an unknown address"
        if not self._admission.admit(self):
            limit = self._admission.connections.settings.connections_max
            self.reject(ViolationKind.REFUSED, f"refused: connections_max of {limit} are open")
            return
        self._deadline = self._admission.loop.call_later(
            HANDSHAKE_S,
            self.reject,
            ViolationKind.STALLED,
            f"closed: its TLS handshake took longer than {HANDSHAKE_S:g} s",
        )

    def connection_lost(self, error: Exception | None) -> None:
        self._unregister_handshake()
        self._socket_transport = None
        if self._connection is not None:
            self._connection.connection_lost(error)

    def pause_writing(self) -> None:
        if self._connection is not None:
            self._connection.pause_writing()

    def resume_writing(self) -> None:
        if self._connection is not None:
            self._connection.resume_writing()

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - given by asyncio
        return self._admission.shared

    def buffer_updated(self, nbytes: int) -> None:
        """Continue the handshake with the received bytes, or decrypt them."""
        if self._socket_transport is None or self._socket_transport.is_closing():
            return
        data = self._admission.shared[:nbytes]
        if not self._first_byte_checked:
            self._first_byte_checked = True
            if data[0] != _TLS_HANDSHAKE:
                self.reject(
                    ViolationKind.UNIDENTIFIED,
                    f"closed: {bytes(data[:16])!r} is not TLS; the client needs a certificate (security.protocol=SSL)",
                )
                return
        self._incoming.write(data)
        if self._connection is not None or self._advance_handshake():
            self.deliver_plaintext()

    def eof_received(self) -> None:
        if self._connection is not None:
            self._connection.eof_received()

    # --- handshake ------------------------------------------------------------------------------------------------

    def _unregister_handshake(self) -> None:
        self._admission.handshakes.pop(self, None)
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def reject(self, kind: ViolationKind, reason: str) -> None:
        """Report a violation and close the connection, first sending any TLS alert that explains why."""
        self._unregister_handshake()
        self._admission.connections.report_violation(
            kind, f"connection from {self._peer} {reason}", self._admission.loop.time()
        )
        if self._socket_transport is not None:
            self.flush()
            self._socket_transport.close()

    def _advance_handshake(self) -> bool:
        """Continue the handshake. Return True once it is complete and the client is a service."""
        try:
            self._ssl_object.do_handshake()
        except ssl.SSLWantReadError:
            self.flush()
            return False
        except ssl.SSLError as error:
            self.reject(ViolationKind.UNIDENTIFIED, f"closed: {explain_tls_error(error)}")
            return False
        name = common_name(self._ssl_object.getpeercert())
        if not name.startswith(SERVICE_NAME_PREFIX):
            self.reject(
                ViolationKind.UNIDENTIFIED,
                f"closed: its certificate is that of {name!r}; "
                f"the log accepts only services ({SERVICE_NAME_PREFIX}...), and "
                "devices connect to the MQTT broker",
            )
            return False
        self.flush()
        self._unregister_handshake()
        assert self._socket_transport is not None
        self._plain_transport = _PlaintextTransport(self, self._socket_transport, self._ssl_object)
        self._connection = self._connection_factory()
        self._connection.connection_made(self._plain_transport)
        return True

    # --- requests -------------------------------------------------------------------------------------------------

    def flush(self) -> None:
        """Write the pending encrypted bytes to the socket."""
        data = self._outgoing.read()
        if data and self._socket_transport is not None:
            self._socket_transport.write(data)

    def schedule_delivery(self) -> None:
        """Call `deliver_plaintext()` in the next iteration of the event loop."""
        self._admission.loop.call_soon(self.deliver_plaintext)

    def deliver_plaintext(self) -> None:
        """Pass decrypted bytes to the connection until there are no more or it pauses reading."""
        connection = self._connection
        transport = self._plain_transport
        if connection is None or transport is None or self._reading:
            return
        self._reading = True
        try:
            more = True
            while more and transport.reading and not transport.is_closing():
                buffer = connection.get_buffer(-1)
                size, more = self._decrypt_into(buffer)
                if size:
                    connection.buffer_updated(size)
        finally:
            self._reading = False
        self.flush()  # Send TLS's own replies, such as to a key update.

    def _decrypt_into(self, buffer: memoryview) -> tuple[int, bool]:
        """Decrypt into `buffer`. Return the number of bytes written, and whether more may be available."""
        size = 0
        while size < len(buffer):
            try:
                count = self._ssl_object.read(len(buffer) - size, buffer[size:])
            except ssl.SSLWantReadError:
                return size, False
            except ssl.SSLError as error:
                if size:
                    return size, True  # Deliver these bytes first; the next read fails again.
                self.reject(ViolationKind.MALFORMED, f"closed: what it sent cannot be decrypted ({error.reason})")
                return 0, False
            if not count:
                if size:
                    return size, True
                self.eof_received()
                return 0, False
            size += cast("int", count)
        return size, True


class _PlaintextTransport(asyncio.Transport):
    """The transport that a `KafkaConnection` sees. It encrypts writes and reports the real socket's buffer size."""

    def __init__(
        self, protocol: TlsServerProtocol, socket_transport: asyncio.Transport, ssl_object: ssl.SSLObject
    ) -> None:
        super().__init__()
        self._tls_protocol = protocol
        self._socket_transport = socket_transport
        self._ssl_object = ssl_object
        self.reading = True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._socket_transport.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket_transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes that have not been sent yet."""
        return self._socket_transport.get_write_buffer_size()

    def is_closing(self) -> bool:
        return self._socket_transport.is_closing()

    def abort(self) -> None:
        self._socket_transport.abort()

    def pause_reading(self) -> None:
        """Stop reading and decrypting."""
        self.reading = False
        self._socket_transport.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading. Bytes received before the pause trigger no socket event, so schedule their delivery."""
        self.reading = True
        self._socket_transport.resume_reading()
        self._tls_protocol.schedule_delivery()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send."""
        remaining = memoryview(data)
        while remaining and not self._socket_transport.is_closing():
            remaining = remaining[self._ssl_object.write(remaining[:WRITE_BYTES]) :]
            self._tls_protocol.flush()
