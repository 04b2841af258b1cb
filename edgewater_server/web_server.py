"""uvicorn, as console and gateway use it: on a socket of theirs, ended by their signals.

A request's `scope["state"]["certificate"]` is the name in its client's certificate, None without one.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Iterator
from typing import Any

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from edgewater.system.listen_addresses import cannot_listen

__all__ = ["WebServer", "listening"]


def listening(host: str, port: int) -> socket.socket:
    """StopError where that cannot be."""
    try:
        listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        raise cannot_listen(host, port, error) from None
    # Connections inherit it. Without it, a body waits 40 ms behind its head.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


class _Protocol(H11Protocol):
    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        subject = (transport.get_extra_info("peercert") or {}).get("subject", ())
        names = (value for part in subject for key, value in part if key == "commonName")
        self.app_state = {"certificate": next(names, None)}


class WebServer(uvicorn.Server):
    """Serves an ASGI app until `should_exit`; what is under way then has `end_s`."""

    def __init__(self, app: Any, tls: ssl.SSLContext | None, end_s: int) -> None:
        config = uvicorn.Config(
            app,
            loop="asyncio",
            http=_Protocol,
            ws="none",
            lifespan="off",
            log_config=None,
            log_level="warning",
            access_log=False,
            server_header=False,
            proxy_headers=False,
            timeout_graceful_shutdown=end_s,
        )
        config.load()
        config.ssl = tls
        super().__init__(config)

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Ours say when to end."""
        yield

    def part_with_all(self) -> None:
        """Close each connection after the answer that is under way."""
        for connection in list(self.server_state.connections):
            connection.shutdown()
