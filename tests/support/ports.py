"""Find free ports for servers that cannot choose one, and keep concurrent tests off the default ports."""

import atexit
import contextlib
import errno
import secrets
import socket
from collections import deque
from collections.abc import Iterable, Iterator

from edgewater.system.network.name_claims import claim_name
from edgewater_server.stack_files.data_directory import check_port

DEFAULT_PORTS = (1883, 8080, 8088, 8090, 8443, 8444, 8883)
"""The ports that `edgewater up` takes if they are free."""
_PORTS = range(10_000, 20_000)
"""Below the ports that Edgewater picks itself, and below those of outgoing connections."""
_MAX_CLAIMS = 100
_MAX_ATTEMPTS = 100
_claims: deque[contextlib.ExitStack] = deque()


@atexit.register
def _release_claims() -> None:
    """Python would otherwise warn about each open socket."""
    while _claims:
        _claims.pop().close()


def _claim(port: int) -> bool:
    """Keep the port from all other tests on this machine, or return False if one of them has it.

    A port is still free until its server has started, and again during a restart. The name differs from that of a
    stack's reservation, so that a test can give the port to a stack.
    """
    claim = claim_name(f"edgewater-test-port-{port}")
    if claim is None:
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


@contextlib.contextmanager
def block_ports(ports: Iterable[int]) -> Iterator[None]:
    """Keep servers off these ports. Clients are still refused there, because the sockets do not listen."""
    with contextlib.ExitStack() as sockets:
        for port in ports:
            blocker = sockets.enter_context(socket.socket())
            # The option lets it bind beside connections that have just closed. If it stayed on, servers could bind too.
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                blocker.bind(("127.0.0.1", port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:  # Otherwise another program already blocks it.
                    raise
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        yield


def listens(host: str, port: int) -> bool:
    """Return whether the address accepts connections."""
    try:
        socket.create_connection((host, port), timeout=1).close()
    except OSError:
        return False
    return True
