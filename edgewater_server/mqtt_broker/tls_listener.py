"""Accept TLS connections with client certificates for the embedded broker, and reload certificates without a restart.

Guarantees: the listening socket stays open during a reload, so no connection is refused. `trust` is a counter that
increases whenever the CA certificates or revocation lists change. The broker must close connections that were accepted
with an older value.

Limits: a handshake times out after HANDSHAKE_TIMEOUT_S, and a TLS shutdown after CLOSE_TIMEOUT_S.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.system.file_versions import FileVersion, file_version
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED, server_context

__all__ = ["HandshakeFailedCallback", "TlsListener", "common_name"]

_log = logging.getLogger(__name__)
HANDSHAKE_TIMEOUT_S = 30.0
CLOSE_TIMEOUT_S = 2.0
ALERT_FLUSH_S = 0.5
"""After a failed handshake, the connection stays open this long so that the TLS alert can be sent."""
STREAM_BYTES = 64 * 1024
ConnectedCallback = Callable[[int, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
HandshakeFailedCallback = Callable[[str, ssl.SSLError], None]
"""A callback that receives the client's address and the handshake's error."""
_CURRENT_CONNECTION: ContextVar[_PendingConnection] = ContextVar("_CURRENT_CONNECTION")
"""The connection that the current handshake belongs to, for use in asyncio's TLS callbacks."""


class _AlertingSSLObject(ssl.SSLObject):
    """Lets the TLS alert reach the client after a failed handshake. asyncio would close the connection first."""

    def do_handshake(self) -> None:
        """Perform the handshake. A failure is reported to the connection, and looks to asyncio like a pending read."""
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            _CURRENT_CONNECTION.get().fail(error)
            raise ssl.SSLWantReadError from None


def common_name(writer: asyncio.StreamWriter) -> str | None:
    """Return the first common name in the client's certificate, "" if it has none, or None without a certificate."""
    certificate = writer.get_extra_info("peercert")
    if certificate is None:
        return None
    names = (value for part in certificate.get("subject", ()) for key, value in part if key == "commonName")
    return next(names, "")


class TlsListener:
    """The broker's TLS port. If `require_certificate` is true, clients must present a certificate.

    `connected` is called for each client with the value of `trust` at the time it was accepted.
    """

    def __init__(
        self,
        directory: Path,
        connected: ConnectedCallback,
        on_handshake_failed: HandshakeFailedCallback,
        *,
        require_certificate: bool,
    ) -> None:
        self._directory = directory
        self._connected = connected
        self._on_handshake_failed = on_handshake_failed
        self._require_certificate = require_certificate
        self._versions: dict[str, FileVersion] = {}
        self._pending_changes: set[str] = set()
        self.trust = 0

    def _poll_changed_files(self) -> set[str]:
        """Return the names of the files that have changed since the last call."""
        versions = {name: file_version(self._directory / name) for name in (KEY, CERTIFICATE, AUTHORITIES, REVOKED)}
        changed = {name for name, version in versions.items() if version != self._versions.get(name)}
        self._versions = versions
        return changed

    async def open(self, host: str, port: int) -> asyncio.Server:
        """Start listening. Raise SettingsError if there is no certificate, and OSError if the port cannot be bound."""
        self._poll_changed_files()
        context = self._load_context()
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listening = socket.create_server((host, port), family=family)
        # asyncio turns Nagle's algorithm off only on sockets that name TCP as their protocol, which this one does not.
        # Accepted connections inherit the option. Without it, a small packet can wait 40 ms for a delayed ACK.
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return await self._serve(context, listening)

    async def reload(self, server: asyncio.Server) -> asyncio.Server:
        """Return a new server on the same socket if the files have changed and are valid, and otherwise `server`."""
        changed = self._poll_changed_files()
        if not changed:
            return server
        self._pending_changes |= changed
        try:
            context = self._load_context()
        except SettingsError as error:
            # The update is incomplete. Writing the remaining files will trigger another reload.
            _log.warning("the previous certificates stay in use: %s", error)
            return server
        if self._pending_changes & {AUTHORITIES, REVOKED}:
            self.trust += 1
        new_server = await self._serve(context, server.sockets[0].dup())
        server.close()
        _log.info("new connections use the changed %s", ", ".join(sorted(self._pending_changes)))
        self._pending_changes.clear()
        return new_server

    def _load_context(self) -> ssl.SSLContext:
        context = server_context(self._directory)
        context.sslobject_class = _AlertingSSLObject
        if not self._require_certificate:
            # A certificate that is presented is still verified.
            context.verify_mode = ssl.CERT_OPTIONAL
        return context

    async def _serve(self, context: ssl.SSLContext, listening: socket.socket) -> asyncio.Server:
        connected = partial(self._connected, self.trust)
        return await asyncio.get_running_loop().create_server(
            lambda: _PendingConnection(context, connected, self._on_handshake_failed), sock=listening
        )


class _PendingConnection(asyncio.Protocol):
    """A connection during its TLS handshake. This exists because asyncio's own server does not report failures."""

    def __init__(
        self, context: ssl.SSLContext, connected: Callable[..., Awaitable[None]], failed: HandshakeFailedCallback
    ) -> None:
        self._context = context
        self._connected = connected
        self._failed = failed
        self._has_failed = False
        self._task: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Pause reading, so that the TLS layer receives the handshake from its first byte."""
        assert isinstance(transport, asyncio.Transport)
        _CURRENT_CONNECTION.set(self)
        self._plain = transport
        transport.pause_reading()
        self._task = asyncio.ensure_future(self._start_tls(transport))

    def fail(self, error: ssl.SSLError) -> None:
        """Report a failed handshake, and close the connection once the alert has had time to be sent."""
        if not self._has_failed:
            self._has_failed = True
            peer = self._plain.get_extra_info("peername")
            self._failed(str(peer[0]) if peer else "an unknown address", error)
            asyncio.get_running_loop().call_later(ALERT_FLUSH_S, self._plain.close)

    async def _start_tls(self, plain: asyncio.Transport) -> None:
        loop = asyncio.get_running_loop()
        protocol = asyncio.StreamReaderProtocol(asyncio.StreamReader(STREAM_BYTES, loop), self._connected, loop)
        # A client that disconnects or stays silent is not worth reporting.
        with contextlib.suppress(OSError):
            secure = await loop.start_tls(
                plain,
                protocol,
                self._context,
                server_side=True,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                ssl_shutdown_timeout=CLOSE_TIMEOUT_S,
            )
            if secure is not None and not self._has_failed:
                protocol.connection_made(secure)
