"""Open the listening socket of the console or the gateway, or take over the one that `edgewater up` opened for it.

A service of `up` can also hand the socket to the small process that waits for its next client (see `on_demand.py`).
"""

import json
import os
import socket
from collections.abc import Sequence
from typing import NoReturn

from edgewater.system.network.listen_addresses import listen_error

LISTENER_VARIABLE = "EDGEWATER_LISTENER_FD"
WAIT_COMMAND_VARIABLE = "EDGEWATER_WAIT_COMMAND"
_BACKLOG = 2048
"""The same as uvicorn's. Clients wait in this queue while the service starts."""


def open_listener(host: str, port: int) -> socket.socket:
    """Return a listening TCP socket. Raise StopError if the address cannot be bound."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, port), family=family, backlog=_BACKLOG)
    except OSError as error:
        raise listen_error(host, port, error) from None
    # Accepted connections inherit this option. Without it, a response body is sent 40 ms after its headers.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def take_inherited_listener() -> socket.socket | None:
    """Return the socket that this process was started with, if there is one. Its children do not inherit it."""
    descriptor = os.environ.pop(LISTENER_VARIABLE, None)
    if descriptor is None:
        return None
    listener = socket.socket(fileno=int(descriptor))
    listener.set_inheritable(False)
    return listener


def read_wait_command() -> list[str] | None:
    """Return the command that waits for a client and then starts this service again, if `up` has provided one."""
    command = os.environ.get(WAIT_COMMAND_VARIABLE)
    return None if command is None else json.loads(command)


def exec_with_listener(command: Sequence[str], listener: socket.socket) -> NoReturn:
    """Replace this process with `command`. The port stays open, and clients wait in its queue."""
    listener.set_inheritable(True)
    environment = {**os.environ, LISTENER_VARIABLE: str(listener.fileno())}
    os.execve(command[0], list(command), environment)  # noqa: S606 - the command comes from `edgewater up`
