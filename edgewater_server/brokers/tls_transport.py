"""Server-side TLS for the embedded log and the embedded MQTT broker.

The module drives an `ssl.SSLObject` directly. asyncio's TLS layer holds 256 KiB per connection, hides unsent data, and
reports neither handshakes in progress nor failed ones (docs/adr/0010-certificates.md).

Limits: all connections of a server read into one buffer. OpenSSL's own buffers never shrink, so they are filled in
small pieces.
"""

import asyncio
import contextlib
import ssl
from abc import ABC, abstractmethod
from typing import Any, cast

TLS_HANDSHAKE = 0x16
"""The first byte that a TLS client sends."""
_DECRYPT_BYTES = 32 * 1024
_ENCRYPT_BYTES = 16 * 1024
_NO_BYTES = memoryview(b"")


class TlsProtocol(asyncio.BufferedProtocol, ABC):
    """Performs the TLS handshake for one client, then passes the decrypted bytes to another protocol."""

    socket_transport: asyncio.Transport

    def __init__(self, context: ssl.SSLContext, read_buffer: memoryview, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._read_buffer = read_buffer
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.ssl_object = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._unread = _NO_BYTES
        """The received bytes that OpenSSL has not been given yet."""
        self._has_received = False
        self._has_failed = False
        self._is_delivering = False
        self._connection: asyncio.BufferedProtocol | None = None
        self._plain_transport: _PlaintextTransport | None = None

    @abstractmethod
    def accept(self) -> asyncio.BufferedProtocol | None:
        """Return the protocol for a client whose handshake is complete, or close the connection and return None."""

    @abstractmethod
    def reject_plain_text(self, start: bytes) -> None:
        """Close the connection of a client whose first bytes are not TLS."""

    @abstractmethod
    def reject_handshake(self, error: ssl.SSLError) -> None:
        """Close the connection after a failed handshake. The TLS alert has been written."""

    @abstractmethod
    def reject_record(self, error: ssl.SSLError) -> None:
        """Close the connection, because later bytes cannot be decrypted."""

    # asyncio's callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.socket_transport = cast("asyncio.Transport", transport)

    def connection_lost(self, error: Exception | None) -> None:
        if self._connection is not None:
            self._connection.connection_lost(error)
        self._connection = self._plain_transport = None

    def pause_writing(self) -> None:
        if self._connection is not None:
            self._connection.pause_writing()

    def resume_writing(self) -> None:
        if self._connection is not None:
            self._connection.resume_writing()

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - given by asyncio
        return self._read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Continue the handshake with the received bytes, or decrypt them."""
        if self._has_failed or self.socket_transport.is_closing():
            return
        data = self._read_buffer[:nbytes]
        if not self._has_received and data[0] != TLS_HANDSHAKE:
            self._has_failed = True
            self.reject_plain_text(bytes(data[:16]))
            return

        self._has_received = True
        self._unread = memoryview(bytes(self._unread) + data) if self._unread else data
        if self._connection is None:
            self._advance_handshake()
        self.deliver_plaintext()

        # The next connection overwrites the shared buffer.
        self._unread = memoryview(bytes(self._unread)) if self._unread else _NO_BYTES

    def eof_received(self) -> None:
        if self._connection is not None:
            self._connection.eof_received()

    # Reading

    def _feed_openssl(self) -> bool:
        """Give OpenSSL the next piece of the received bytes. Return False if there are none."""
        if not self._unread:
            self._unread = _NO_BYTES  # Even an empty view keeps its bytes alive.
            return False
        self._incoming.write(self._unread[:_DECRYPT_BYTES])
        self._unread = self._unread[_DECRYPT_BYTES:]
        return True

    def _advance_handshake(self) -> None:
        while self._feed_openssl():
            try:
                self.ssl_object.do_handshake()
            except ssl.SSLWantReadError:
                self.flush()
                continue
            except ssl.SSLError as error:
                self._has_failed = True
                self.flush()
                self.reject_handshake(error)
                return

            self.flush()
            self._connection = self.accept()
            if self._connection is not None:
                self._plain_transport = _PlaintextTransport(self)
                self._connection.connection_made(self._plain_transport)
            return

    def deliver_plaintext(self) -> None:
        """Pass decrypted bytes to the connection until there are no more or it pauses reading."""
        connection = self._connection
        transport = self._plain_transport
        if connection is None or transport is None or self._is_delivering:
            return

        self._is_delivering = True
        try:
            more = True
            while more and transport.reading and not transport.is_closing():
                size, more = self._decrypt_into(memoryview(connection.get_buffer(-1)))
                if size:
                    connection.buffer_updated(size)
        finally:
            self._is_delivering = False
        self.flush()  # Send TLS's own replies, such as to a key update.

    def _decrypt_into(self, buffer: memoryview) -> tuple[int, bool]:
        """Decrypt into `buffer`. Return the number of bytes written, and whether more may be available."""
        size = 0
        while size < len(buffer):
            if not self._incoming.pending:
                self._feed_openssl()
            try:
                count = self.ssl_object.read(len(buffer) - size, buffer[size:])
            except ssl.SSLWantReadError:
                if self._feed_openssl():
                    continue
                return size, False
            except ssl.SSLError as error:
                if size:
                    return size, True  # Deliver these bytes first; the next read fails again.
                self.reject_record(error)
                return 0, False
            if not count:
                if size:
                    return size, True
                self.eof_received()
                return 0, False
            size += cast("int", count)
        return size, True

    # Writing

    def flush(self) -> None:
        """Write the pending encrypted bytes to the socket."""
        if self._outgoing.pending and not self.socket_transport.is_closing():
            self.socket_transport.write(self._outgoing.read())

    def send(self, data: memoryview) -> None:
        """Encrypt the data, and write it to the socket."""
        records = []
        while data:
            data = data[self.ssl_object.write(data[:_ENCRYPT_BYTES]) :]
            records.append(self._outgoing.read())
        self.socket_transport.write(b"".join(records))


class _PlaintextTransport(asyncio.Transport):
    """The transport that the inner protocol sees. It encrypts writes and reports the real socket's buffer size."""

    def __init__(self, protocol: TlsProtocol) -> None:
        super().__init__()
        self._tls_protocol = protocol
        self._socket_transport = protocol.socket_transport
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

    def close(self) -> None:
        """Send TLS's close_notify, and close the socket without waiting for the client's."""
        with contextlib.suppress(ssl.SSLError):
            self._tls_protocol.ssl_object.unwrap()
        self._tls_protocol.flush()
        self._socket_transport.close()

    def pause_reading(self) -> None:
        """Stop reading and decrypting."""
        self.reading = False
        self._socket_transport.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading. Bytes received before the pause trigger no socket event, so schedule their delivery."""
        self.reading = True
        self._socket_transport.resume_reading()
        self._tls_protocol.loop.call_soon(self._tls_protocol.deliver_plaintext)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._socket_transport.is_closing():
            self._tls_protocol.send(memoryview(data))
