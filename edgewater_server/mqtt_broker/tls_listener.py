"""The embedded broker's port with TLS: clients show a certificate, and changed certificates count without a restart.

**Delivery**: the socket stays open while its certificates are replaced, so nobody is turned away. Whoever came in under
an older list of CAs or revoked certificates has an older `trust`, and is to be closed.
**Bounds**: HANDSHAKE_TIMEOUT_S for a handshake, CLOSE_TIMEOUT_S for a goodbye.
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
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED, server_context

__all__ = ["IdentityPort", "TurnedAway", "common_name"]

_log = logging.getLogger(__name__)
HANDSHAKE_TIMEOUT_S = 10.0
CLOSE_TIMEOUT_S = 2.0
ALERT_S = 0.5
"""After it the connection of a failed handshake is closed."""
STREAM_BYTES = 64 * 1024
Connected = Callable[[int, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
TurnedAway = Callable[[str, ssl.SSLError], None]
"""Told the client's address, and what its handshake raised."""
_ARRIVING: ContextVar[_Arrival] = ContextVar("_ARRIVING")
"""Whose handshake it is, in the callbacks that asyncio's TLS runs for it."""


class _Handshake(ssl.SSLObject):
    """asyncio would close a connection whose handshake fails before the alert is sent that tells the client why."""

    def do_handshake(self) -> None:
        """As the standard library's; a failure is kept, and looks like a handshake that waits for the client."""
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            _ARRIVING.get().fail(error)
            raise ssl.SSLWantReadError from None


def common_name(writer: asyncio.StreamWriter) -> str | None:
    """The first common name of the client's certificate; "" for a certificate without one, None without TLS."""
    certificate = writer.get_extra_info("peercert")
    if certificate is None:
        return None
    names = (value for part in certificate.get("subject", ()) for key, value in part if key == "commonName")
    return next(names, "")


class IdentityPort:
    """`connected` is called with the `trust` under which a client came in; `certified`: only with a certificate."""

    def __init__(self, directory: Path, connected: Connected, turned_away: TurnedAway, *, certified: bool) -> None:
        self._directory = directory
        self._connected = connected
        self._turned_away = turned_away
        self._certified = certified
        self._stamps: dict[str, tuple[int, int, int]] = {}
        self._unused: set[str] = set()
        self.trust = 0

    def _changed(self) -> set[str]:
        """The files that are not as they were at the last call."""
        now = {}
        for name in (KEY, CERTIFICATE, AUTHORITIES, REVOKED):
            try:
                found = (self._directory / name).stat()
            except OSError:
                continue  # the identity says which one it needs
            now[name] = (found.st_ino, found.st_mtime_ns, found.st_size)
        changed = {name for name, _ in now.items() ^ self._stamps.items()}
        self._stamps = now
        return changed

    async def open(self, host: str, port: int) -> asyncio.Server:
        """Listen at one address. SettingsError without a certificate, OSError where the port cannot be had."""
        self._changed()
        context = self._context()
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        return await self._serve(context, socket.create_server((host, port), family=family))

    async def follow(self, server: asyncio.Server) -> asyncio.Server:
        """The server that listens now: `server`, or one at the same socket when the files have changed."""
        found = self._changed()
        if not found:
            return server
        self._unused |= found
        try:
            context = self._context()
        except SettingsError as error:
            # Half of it is written; the other half will be a change too.
            _log.warning("the former certificates stay in use: %s", error)
            return server
        if self._unused & {AUTHORITIES, REVOKED}:
            self.trust += 1
        following = await self._serve(context, server.sockets[0].dup())
        server.close()
        _log.info("new connections use the changed %s", ", ".join(sorted(self._unused)))
        self._unused.clear()
        return following

    def _context(self) -> ssl.SSLContext:
        found = server_context(self._directory)
        found.sslobject_class = _Handshake
        if not self._certified:
            # Who shows one has it checked.
            found.verify_mode = ssl.CERT_OPTIONAL
        return found

    async def _serve(self, context: ssl.SSLContext, listening: socket.socket) -> asyncio.Server:
        connected = partial(self._connected, self.trust)
        return await asyncio.get_running_loop().create_server(
            lambda: _Arrival(context, connected, self._turned_away), sock=listening
        )


class _Arrival(asyncio.Protocol):
    """A connection until its handshake is over. asyncio's own server would tell nobody why one failed."""

    def __init__(self, context: ssl.SSLContext, connected: Callable[..., Awaitable[None]], failed: TurnedAway) -> None:
        self._context = context
        self._connected = connected
        self._failed = failed
        self._over = False
        self._task: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Nothing was read yet: the whole handshake is TLS's."""
        assert isinstance(transport, asyncio.Transport)
        _ARRIVING.set(self)
        self._plain = transport
        transport.pause_reading()
        self._task = asyncio.ensure_future(self._secure(transport))

    def fail(self, error: ssl.SSLError) -> None:
        """The handshake cannot go on; there is a moment for the alert that tells the client."""
        if not self._over:
            self._over = True
            peer = self._plain.get_extra_info("peername")
            self._failed(str(peer[0]) if peer else "an unknown address", error)
            asyncio.get_running_loop().call_later(ALERT_S, self._plain.close)

    async def _secure(self, plain: asyncio.Transport) -> None:
        loop = asyncio.get_running_loop()
        protocol = asyncio.StreamReaderProtocol(asyncio.StreamReader(STREAM_BYTES, loop), self._connected, loop)
        # Who just goes away, or says nothing, is no failure.
        with contextlib.suppress(OSError):
            secure = await loop.start_tls(
                plain,
                protocol,
                self._context,
                server_side=True,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                ssl_shutdown_timeout=CLOSE_TIMEOUT_S,
            )
            if secure is not None and not self._over:
                protocol.connection_made(secure)
