"""Find free ports for servers that cannot choose one."""

from __future__ import annotations

import atexit
import secrets
import socket
from collections import deque

from edgewater_server.status.data_directory import check_port

__all__ = ["free_port", "listens"]

_PORTS = range(10_000, 20_000)
"""Below the ports that Edgewater picks itself, and below those of outgoing connections."""
_MAX_CLAIMS = 100
_MAX_ATTEMPTS = 100
_claims: deque[socket.socket] = deque()


@atexit.register
def _release_claims() -> None:
    """Python would otherwise warn about each open socket."""
    while _claims:
        _claims.pop().close()


def _claim(port: int) -> bool:
    """Keep the port from all other tests on this machine, or return False if one of them has it.

    A port is still free until its server has started, and again during a restart. The claim is an abstract Unix socket,
    which only one process can bind, and which ends with that process.
    """
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0edgewater-test-port-{port}")
    except OSError:
        claim.close()
        return False
    _claims.append(claim)
    if len(_claims) > _MAX_CLAIMS:
        _claims.popleft().close()
    return True


def free_port(host: str = "127.0.0.1") -> int:
    """Return an unused port that neither another test nor the kernel will take."""
    for _ in range(_MAX_ATTEMPTS):
        port = secrets.choice(_PORTS)
        if not check_port(host, port) and _claim(port):
            return port
    raise OSError(f"found no free port on {host}")


def listens(host: str, port: int) -> bool:
    """Return whether the address accepts connections."""
    try:
        socket.create_connection((host, port), timeout=1).close()
    except OSError:
        return False
    return True
