"""Run uvicorn for the console and the gateway, which supply their own socket and handle signals themselves.

In each request, `scope["state"]["certificate"]` is the common name of the client certificate, or None if there is none.

Limits: asyncio ends a TLS handshake after 60 s. On a server that `expects_sign_in`, a connection then has
ANONYMOUS_TIMEOUT_S for each request and its response, until the app calls `scope["state"]["mark_signed_in"]()`.
"""

import contextlib
import ssl
from collections.abc import Iterator
from typing import Any

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

ANONYMOUS_TIMEOUT_S = 30.0


class _ClientCertificateProtocol(H11Protocol):
    """uvicorn's HTTP/1.1 protocol, extended to pass the name in the client certificate to the app."""

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        subject = (transport.get_extra_info("peercert") or {}).get("subject", ())
        names = (value for part in subject for key, value in part if key == "commonName")
        self.app_state = {"certificate": next(names, None)}


class _SignInProtocol(_ClientCertificateProtocol):
    """Closes idle and slow connections that have not signed in.

    uvicorn's own timeout starts only after a response, and a single byte cancels it.
    """

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self._start_timer()
        self.app_state["mark_signed_in"] = self._stop_timer

    def on_response_complete(self) -> None:
        if not self._timer.cancelled():
            self._stop_timer()
            self._start_timer()
        super().on_response_complete()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        super().connection_lost(exc)

    def _start_timer(self) -> None:
        # close() would wait for a client that does not read.
        self._timer = self.loop.call_later(ANONYMOUS_TIMEOUT_S, self.transport.abort)

    def _stop_timer(self) -> None:
        self._timer.cancel()


class WebServer(uvicorn.Server):
    """Serves an ASGI app until `should_exit` is set. Requests in progress then have `end_s` seconds to finish."""

    def __init__(self, app: Any, tls: ssl.SSLContext | None, end_s: int, *, expects_sign_in: bool = False) -> None:
        config = uvicorn.Config(
            app,
            loop="asyncio",
            http=_SignInProtocol if expects_sign_in else _ClientCertificateProtocol,
            ws="none",
            lifespan="off",
            log_config=None,
            log_level="error",  # Anyone could fill the log with the warnings about invalid requests.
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
