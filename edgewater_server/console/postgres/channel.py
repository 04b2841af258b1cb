"""Read and write the messages of one client's socket, within limits on size and time.

Nothing is read ahead, so bytes that arrive before the TLS handshake can never pass for encrypted ones.

Limits: the client has SEND_TIMEOUT_S to accept each piece of an answer.
"""

import contextlib
import socket
import ssl
import time
from collections.abc import Callable

from .errors import PostgresError
from .messages import PROTOCOL_VIOLATION

SEND_TIMEOUT_S = 30.0
CHECK_INTERVAL_S = 1.0
_BUFFER_BYTES = 65_536


class DisconnectedError(Exception):
    """The client has left or was too slow. Close the connection without another message."""


class Channel:
    """A client's socket. Only `interrupt()` may be called by other threads than the connection's.

    Attributes:
        deadline_s: When reading fails, on the monotonic clock, or None for never.
        check: Called about every CHECK_INTERVAL_S while a read waits. Its exceptions end the read.
    """

    def __init__(self, connection: socket.socket, deadline_s: float) -> None:
        self.deadline_s: float | None = deadline_s
        self.check: Callable[[], None] = lambda: None
        self._socket = connection
        # Shutting down an SSLSocket would switch its encryption off while another thread may be writing.
        self._duplicate = connection.dup()
        self._output = bytearray()

    @property
    def is_encrypted(self) -> bool:
        return isinstance(self._socket, ssl.SSLSocket)

    def start_tls(self, context: ssl.SSLContext) -> None:
        """Do the server's side of a TLS handshake."""
        try:
            self._socket.settimeout(self._get_remaining_s())
            self._socket = context.wrap_socket(self._socket, server_side=True)
        except OSError as error:
            raise DisconnectedError(f"the TLS handshake failed: {error}") from None

    def read_packet(self, bytes_max: int) -> bytes:
        """Read a length and the body that it announces. Raise PostgresError if the length is not acceptable."""
        length = int.from_bytes(self._read(4), signed=True)
        if length < 4:
            raise PostgresError(PROTOCOL_VIOLATION, "invalid message length")
        if length > bytes_max:
            raise PostgresError(PROTOCOL_VIOLATION, f"a message of {length} bytes exceeds the limit of {bytes_max}")
        return self._read(length - 4)

    def read_message(self, bytes_max: int) -> tuple[bytes, bytes]:
        """Read a message, and return its type and its body."""
        return self._read(1), self.read_packet(bytes_max)

    def _read(self, count: int) -> bytes:
        data = bytearray()
        while len(data) < count:
            try:
                self._socket.settimeout(min(CHECK_INTERVAL_S, self._get_remaining_s() or CHECK_INTERVAL_S))
                received = self._socket.recv(min(count - len(data), _BUFFER_BYTES))
            except OSError as error:
                # A timeout with an error number comes from the kernel, which has given the connection up.
                if not isinstance(error, TimeoutError) or error.errno is not None:
                    raise DisconnectedError(str(error)) from None
            else:
                if not received:
                    raise DisconnectedError("the client closed the connection")
                data += received
            if len(data) < count:
                self.check()
        return bytes(data)

    def _get_remaining_s(self) -> float | None:
        if self.deadline_s is None:
            return None
        remaining_s = self.deadline_s - time.monotonic()
        if remaining_s <= 0:
            raise DisconnectedError("the client was too slow")
        return remaining_s

    def send(self, data: bytes) -> None:
        """Add `data` to the output, which is written once there is enough of it."""
        self._output += data
        if len(self._output) >= _BUFFER_BYTES:
            self.flush()

    def flush(self) -> None:
        output, self._output = self._output, bytearray()
        try:
            self._socket.settimeout(SEND_TIMEOUT_S)
            self._socket.sendall(output)
        except OSError as error:
            raise DisconnectedError(str(error)) from None

    def interrupt(self) -> None:
        """Make the current and all later reads and writes fail."""
        with contextlib.suppress(OSError):  # The client may have left already.
            self._duplicate.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._socket.close()
        self._duplicate.close()
