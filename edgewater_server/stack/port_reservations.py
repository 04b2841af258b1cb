"""Keep stacks that start at the same time from choosing the same port.

A chosen port stays free until its service has started, so a check alone is not enough. A reservation is an abstract
Unix socket: only one process can bind its name, it belongs to the same network namespace as the port, and it ends with
the process.

Limits: only Linux has such sockets; elsewhere, ports are only checked. Other programs ignore reservations.
"""

from __future__ import annotations

import errno
import socket
import sys
from collections.abc import Iterable

from edgewater_server.status.data_directory import check_port, find_free_ports

__all__ = ["PortReservations"]

_LOOPBACK = "127.0.0.1"
_INCLUDE_LOOPBACK = ("0.0.0.0", "localhost")  # noqa: S104 - compared, not bound


class PortReservations:
    """The ports that one stack has reserved."""

    def __init__(self) -> None:
        self._sockets: dict[str, socket.socket] = {}

    def reserve(self, host: str, port: int) -> str:
        """Reserve `host`:`port` and return "", or return why it is unavailable."""
        if reason := check_port(host, port):
            return reason
        name = f"\0edgewater-port-{_LOOPBACK if host in _INCLUDE_LOOPBACK else host}:{port}"
        if sys.platform != "linux" or name in self._sockets:
            return ""
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(name)
        except OSError as error:
            reservation.close()
            # After any other error, this system offers no reservations, and the check has to suffice.
            return "reserved by another Edgewater stack" if error.errno == errno.EADDRINUSE else ""
        self._sockets[name] = reservation
        return ""

    def reserve_first(self, host: str, ports: Iterable[int]) -> int:
        """Reserve and return the first available port of `ports`, or return a random free port."""
        for port in ports:
            if not self.reserve(host, port):
                return port
        return find_free_ports(host, 1)

    def release(self) -> None:
        """Release all ports."""
        while self._sockets:
            self._sockets.popitem()[1].close()
