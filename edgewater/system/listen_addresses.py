"""Addresses that servers listen at: who reaches them, why listening failed, and finding clients that are gone.

**Delivery**: an error is one line with the address, the system's reason, and which option to change. **Bounds**: a
client whose machine or network is gone without a word gives its connection back within two minutes.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import socket

from edgewater.errors import StopError

__all__ = ["cannot_listen", "client_host", "find_dead_peers", "host_port", "is_loopback"]

KEEPALIVE_AFTER_S = 60
KEEPALIVE_EVERY_S = 10
KEEPALIVE_TRIES = 6

_STEPS = {
    errno.EADDRINUSE: "another process listens there; end that one, or give another --port (0: any free one)",
    errno.EADDRNOTAVAIL: "this machine has no such address; give another --host",
    errno.EACCES: "ports below 1024 need rights; give another --port (0: any free one)",
}


def is_loopback(host: str) -> bool:
    """Whether only this machine's own processes reach what listens at `host`."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def host_port(host: str, port: int) -> str:
    """`host:port` as people and URLs have it: an IPv6 address stands in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def cannot_listen(host: str, port: int, error: BaseException) -> StopError:
    """The error to raise for what listening at `host:port` raised; libraries wrap the system's error in their own."""
    found: BaseException | None = error
    while found is not None and not isinstance(found, OSError):
        found = found.__cause__ or found.__context__
    number = found.errno if isinstance(found, OSError) and found.errno is not None else 0
    # A name that cannot be resolved has numbers of its own, below zero.
    reason = os.strerror(number) if number > 0 else str(found or error)
    step = _STEPS.get(number, "give another --host or --port")
    return StopError(f"cannot listen on {host_port(host, port)}: {reason}; {step}")


def find_dead_peers(connection: socket.socket | None) -> None:
    """Have the system ask a client that says nothing whether it is still there (half-open connections)."""
    if connection is not None:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_AFTER_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_EVERY_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_TRIES)


def client_host(host: str) -> str:
    """The address by which a client on this machine reaches a server that listens at `host`."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    if address.is_unspecified:
        return "127.0.0.1" if address.version == 4 else "::1"
    return host
