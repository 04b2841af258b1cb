"""An MQTT proxy that limits topic filters as AWS IoT Core documents it, in front of a real broker.

It closes a connection that puts more than `per_packet` filters in a SUBSCRIBE or UNSUBSCRIBE, or that would hold more
than `per_connection`. It parses packets itself, so that it does not share a mistake with the client under test.
"""

import contextlib
import socket
import socketserver
import threading
from typing import BinaryIO, Self

_CONNECT, _SUBSCRIBE, _UNSUBSCRIBE = 1, 8, 10


class LimitingProxy(socketserver.ThreadingTCPServer):
    """Forwards to the broker at `port` during a `with` block. `violations` lists why connections were closed."""

    request_queue_size = 128

    def __init__(self, port: int, per_packet: int = 8, per_connection: int = 50) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"mqtt://127.0.0.1:{self.server_address[1]}"
        self.violations: list[str] = []
        self.filters: dict[socket.socket, set[str]] = {}
        """The filters of each open connection."""
        self._port, self._per_packet, self._per_connection = port, per_packet, per_connection

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.01,), name="limiting-proxy").start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.cut_connections()
        self.server_close()

    def cut_connections(self) -> None:
        for client in list(self.filters):
            _shut_down(client)

    def list_filters(self) -> list[str]:
        """Return the filters of all open connections, sorted."""
        return sorted(name for names in list(self.filters.values()) for name in list(names))

    def finish_request(self, client: socket.socket, _address: object) -> None:  # type: ignore[override]
        self.filters[client] = set()
        with socket.create_connection(("127.0.0.1", self._port)) as broker, client.makefile("rb") as stream:
            replies = threading.Thread(target=_copy, args=(broker, client))
            replies.start()
            with contextlib.suppress(OSError, EOFError):
                self._forward_requests(stream, broker, self.filters[client])
            del self.filters[client]
            _shut_down(broker)
            replies.join()

    def _forward_requests(self, stream: BinaryIO, broker: socket.socket, filters: set[str]) -> None:
        is_version_5 = False
        while True:
            header, body = _read_packet(stream)
            kind = header[0] >> 4
            if kind == _CONNECT:
                is_version_5 = body[6] == 5
            elif kind in (_SUBSCRIBE, _UNSUBSCRIBE):
                names = _parse_filters(body[3 + body[2] :] if is_version_5 else body[2:], int(kind == _SUBSCRIBE))
                (filters.update if kind == _SUBSCRIBE else filters.difference_update)(names)
                if len(names) > self._per_packet or len(filters) > self._per_connection:
                    self.violations.append(f"{len(names)} filters in a packet, {len(filters)} on the connection")
                    return
            broker.sendall(header + body)


def _read_packet(stream: BinaryIO) -> tuple[bytes, bytes]:
    header = stream.read(1)
    while len(header) < 2 or header[-1] & 0x80:
        if not (byte := stream.read(1)):
            raise EOFError
        header += byte
    length = sum((byte & 0x7F) << 7 * index for index, byte in enumerate(header[1:]))
    if len(body := stream.read(length)) < length:
        raise EOFError
    return header, body


def _parse_filters(data: bytes, option_bytes: int) -> list[str]:
    names = []
    while data:
        end = 2 + int.from_bytes(data[:2])
        names.append(data[2:end].decode())
        data = data[end + option_bytes :]
    return names


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    _shut_down(target)


def _shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
