"""Open the listening socket of the console or the gateway, or take over the one that `edgewater up` opened for it."""

from __future__ import annotations

import os
import socket

from edgewater.system.network.listen_addresses import listen_error

__all__ = ["LISTENER_VARIABLE", "open_listener", "take_inherited_listener"]

LISTENER_VARIABLE = "EDGEWATER_LISTENER_FD"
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
