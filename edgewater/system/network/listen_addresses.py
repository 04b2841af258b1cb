"""Helpers for listening sockets: format addresses, explain why binding failed, and detect dead clients.

Limits: the connection of a client whose machine or network disappears is closed within two minutes.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
from typing import NamedTuple

from edgewater.errors import StopError
from edgewater.system.operating_system import set_keepalive_idle

KEEPALIVE_AFTER_S = 60
KEEPALIVE_EVERY_S = 10
KEEPALIVE_TRIES = 6
_KEEPALIVE_AFTER_MAX_S = 32_767
"""The most that Linux accepts."""

_ADVICE_BY_ERRNO = {
    errno.EADDRINUSE: "another process listens there; end that one, or give another --port (0: any free one)",
    errno.EADDRNOTAVAIL: "this machine has no such address; give another --host",
    errno.EACCES: "ports below 1024 need rights; give another --port (0: any free one)",
}


class Address(NamedTuple):
    """A host and a port, whose text is `HOST:PORT`. An IPv6 address has brackets only in the text."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Address:
        """Split a text that `format_host_port()` has made. This does not validate a user's input."""
        host, _, port = text.rpartition(":")
        return cls(host.strip("[]"), int(port))

    def __str__(self) -> str:
        return format_host_port(self.host, self.port)


def is_loopback(host: str) -> bool:
    """Return True if only processes on this machine can reach a server that listens on `host`."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def format_host_port(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def listen_error(host: str, port: int, error: BaseException) -> StopError:
    """Return the StopError for a failure to listen on `host:port`, with the system's reason and the option to change.

    Libraries wrap the OSError in their own exceptions, so the chain of causes is searched for it.
    """
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__ or cause.__context__
    number = cause.errno if isinstance(cause, OSError) and cause.errno is not None else 0
    if str(cause).startswith("could not bind on any address"):
        number = errno.EADDRNOTAVAIL  # Newer versions of asyncio drop this number.
    # Name resolution errors have their own negative numbers, which os.strerror does not know.
    reason = os.strerror(number) if number > 0 else str(cause or error)
    step = _ADVICE_BY_ERRNO.get(number, "give another --host or --port")
    return StopError(f"cannot listen on {format_host_port(host, port)}: {reason}; {step}")


def enable_tcp_keepalive(connection: socket.socket | None, quiet_s: float = 0.0) -> None:
    """Enable TCP keepalive, so that half-open connections are detected and closed.

    No probe is sent to a peer that has been silent for less than `quiet_s`.
    """
    if connection is not None:
        idle_s = min(max(KEEPALIVE_AFTER_S, round(quiet_s)), _KEEPALIVE_AFTER_MAX_S)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        set_keepalive_idle(connection, idle_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_EVERY_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_TRIES)


def client_host(host: str) -> str:
    """Return the address at which a local client reaches a server that listens on `host`."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    if address.is_unspecified:
        return "127.0.0.1" if address.version == 4 else "::1"
    return host
