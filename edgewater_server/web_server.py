"""Run uvicorn for the console and the gateway, which supply their own socket and handle signals themselves.

In each request, `scope["state"]["certificate"]` is the common name of the client certificate, or None if there is none.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Iterator
from typing import Any

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

__all__ = ["WebServer"]


class _ClientCertificateProtocol(H11Protocol):
    """uvicorn's HTTP/1.1 protocol, extended to pass the name in the client certificate to the app."""

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        subject = (transport.get_extra_info("peercert") or {}).get("subject", ())
        names = (value for part in subject for key, value in part if key == "commonName")
        self.app_state = {"certificate": next(names, None)}


class WebServer(uvicorn.Server):
    """Serves an ASGI app until `should_exit` is set. Requests in progress then have `end_s` seconds to finish."""

    def __init__(self, app: Any, tls: ssl.SSLContext | None, end_s: int) -> None:
        config = uvicorn.Config(
            app,
            loop="asyncio",
            http=_ClientCertificateProtocol,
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
        """Install no signal handlers, because the calling service has its own."""
        yield

    def close_connections(self) -> None:
        """Close every connection as soon as its current response is complete."""
        for connection in list(self.server_state.connections):
            connection.shutdown()
