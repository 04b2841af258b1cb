"""Exchange frames between a service and its query process. A frame has a kind, a length and a payload."""

import socket
import struct
from collections.abc import Callable
from enum import IntEnum

import pyarrow as pa

_HEADER = struct.Struct("<BQ")
_POLL_INTERVAL_S = 0.02


class FrameKind(IntEnum):
    """After READY, the process answers each REQUEST with any number of ROWS and NAMES, and one END."""

    READY = 1
    REQUEST = 2
    CANCEL = 3
    """Stops the current request. It is ignored if that has ended."""
    ROWS = 4
    """An Arrow IPC stream. The first of a result has only the schema."""
    NAMES = 5
    """Asks for the names of the readings in order to explain an error, or answers with them."""
    END = 6


class Channel:
    """One end of the socket. Its methods raise ConnectionError if the other process has gone.

    While they wait, they keep calling `on_wait`, which may raise an error. The channel is useless after any error.
    """

    def __init__(self, connection: socket.socket, payload_bytes_max: int | None = None) -> None:
        connection.settimeout(_POLL_INTERVAL_S)
        self._connection = connection
        self._payload_bytes_max = payload_bytes_max

    def send(self, kind: FrameKind, payload: bytes | pa.Buffer, on_wait: Callable[[], None]) -> None:
        remaining = memoryview(b"".join([_HEADER.pack(kind, len(payload)), payload]))
        while remaining:
            try:
                remaining = remaining[self._connection.send(remaining) :]
            except TimeoutError:
                on_wait()

    def receive(self, on_wait: Callable[[], None]) -> tuple[FrameKind, bytearray]:
        kind, size = _HEADER.unpack(self._read(_HEADER.size, on_wait))
        if self._payload_bytes_max is not None and size > self._payload_bytes_max:
            raise ConnectionError(f"a frame of {size} bytes exceeds the limit of {self._payload_bytes_max}")
        return FrameKind(kind), self._read(size, on_wait)

    def _read(self, size: int, on_wait: Callable[[], None]) -> bytearray:
        content = bytearray(size)
        remaining = memoryview(content)
        while remaining:
            try:
                count = self._connection.recv_into(remaining)
            except TimeoutError:
                on_wait()
                continue
            if not count:
                raise ConnectionError("the socket was closed")
            remaining = remaining[count:]
        return content
