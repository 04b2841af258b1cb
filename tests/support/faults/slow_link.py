"""A TCP relay on loopback that has a bandwidth and a delay, and loses nothing.

    with SlowLink(broker.port, kbit_per_s=32, round_trip_s=1.0) as link:
        ...  # connect to link.port

All connections share the bandwidth of each direction. The relay accepts bytes only as fast as it passes them on, so a
sender's TCP sees the progress, as on a real link. A large `buffer_bytes` hides it, as a satellite link's proxy does.
"""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable
from typing import Self

from tests.support.wait import DEADLINE_S

_SEGMENT_BYTES = 1000
_CATCH_UP_S = 0.1
"""A thread that was scheduled late may make up for this much time."""


class _Direction:
    def __init__(self, bytes_per_s: float) -> None:
        self.bytes_per_s = bytes_per_s
        self.carried_bytes = 0
        self._free_at_s = 0.0
        self._lock = threading.Lock()

    def reserve(self, size: int) -> float:
        """Return the time at which `size` more bytes have left."""
        with self._lock:
            self.carried_bytes += size
            self._free_at_s = max(self._free_at_s, time.monotonic() - _CATCH_UP_S) + size / self.bytes_per_s
            return self._free_at_s


class SlowLink:
    """Relays from `port` to `server_port`. `up` is the direction to the server, and `down` the other."""

    def __init__(self, server_port: int, *, kbit_per_s: float, round_trip_s: float, buffer_bytes: int = 2048) -> None:
        self.up = _Direction(kbit_per_s * 125)
        self.down = _Direction(kbit_per_s * 125)
        self._delay_s = round_trip_s / 2
        self._server_port = server_port
        self._listener = socket.socket()
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        self._listener.bind(("127.0.0.1", 0))
        self._listener.listen()
        self.port: int = self._listener.getsockname()[1]
        self._sockets: list[socket.socket] = []
        self._threads: list[threading.Thread] = []
        self._closed = threading.Event()

    def __enter__(self) -> Self:
        self._start(self._accept)
        return self

    def __exit__(self, *_error: object) -> None:
        self._closed.set()
        _shut_down(self._listener)
        self._threads[0].join(DEADLINE_S)
        _shut_down(*self._sockets)
        for thread in self._threads:
            thread.join(DEADLINE_S)
        for sock in (self._listener, *self._sockets):
            sock.close()

    def _start(self, target: Callable[..., None], *arguments: object) -> None:
        thread = threading.Thread(target=target, args=arguments, name="slow-link", daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._sockets.append(client)
                server = socket.create_connection(("127.0.0.1", self._server_port))
                self._sockets.append(server)
                for source, target, direction in ((client, server, self.up), (server, client, self.down)):
                    in_transit: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
                    self._start(self._read, source, direction, in_transit)
                    self._start(self._write, target, in_transit)

    def _read(
        self, source: socket.socket, direction: _Direction, in_transit: queue.SimpleQueue[tuple[float, bytes]]
    ) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(_SEGMENT_BYTES):
                left_at_s = direction.reserve(len(data))
                in_transit.put((left_at_s + self._delay_s, data))
                self._closed.wait(left_at_s - time.monotonic())
                source.getpeername()  # This fails after a reset, which discards what is still buffered.
        in_transit.put((0.0, b""))

    def _write(self, target: socket.socket, in_transit: queue.SimpleQueue[tuple[float, bytes]]) -> None:
        with contextlib.suppress(OSError):
            for arrives_at_s, data in iter(in_transit.get, (0.0, b"")):
                self._closed.wait(arrives_at_s - time.monotonic())
                target.sendall(data)
        _shut_down(target)


def _shut_down(*sockets: socket.socket) -> None:
    for sock in sockets:
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
