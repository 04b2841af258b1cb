"""Find free ports for servers that cannot choose one. Another process may take a port before the server binds it."""

from __future__ import annotations

import socket

from edgewater_server.status.data_directory import find_free_ports

__all__ = ["free_port", "listens"]


def free_port(host: str = "127.0.0.1") -> int:
    """Return an unused port that the kernel does not assign to outgoing connections."""
    return find_free_ports(host, 1)


def listens(host: str, port: int) -> bool:
    """Return whether the address accepts connections."""
    try:
        socket.create_connection((host, port), timeout=1).close()
    except OSError:
        return False
    return True
