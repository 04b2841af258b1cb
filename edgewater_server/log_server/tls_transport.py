"""TLS around the connections of the log: a service's certificate first, then requests.

Only services come in (common name `service:...`); devices have certificates of the same authority, and no business
here. Python's SSLObject does the cryptography. asyncio's own layer around it is not used: it holds 256 KiB for each
connection, hides what waits to be sent, and tells nothing of handshakes under way, so that none of the log's bounds
would hold (docs/adr/0010-certificates.md).

**Bounds**: a handshake ends in HANDSHAKE_S, and before that when its place is needed (`gate.py`); READ_BYTES are read
at once, into a buffer that all connections share, and an idle connection holds what OpenSSL needs, some 40 KiB.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, cast

from edgewater.tls.handshake_errors import explained
from edgewater.tls.service_context import common_name

from .client_violations import Kind
from .connection import Connection
from .tls_admission import Gate

__all__ = ["HANDSHAKE_S", "SERVICE", "Guard"]

SERVICE = "service:"
"""How the common name of a service begins; no device's id has a colon."""
HANDSHAKE_S = 5.0
WRITE_BYTES = 64 * 1024
"""Encrypted at once."""
_TLS_HANDSHAKE = 0x16


class Guard(asyncio.BufferedProtocol):
    """One connection: the handshake, then what is decrypted goes to the `Connection` within."""

    def __init__(self, gate: Gate, make: Callable[[], Connection]) -> None:
        self._gate = gate
        self._make = make
        self._peer = ""
        self._outer: asyncio.Transport | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._sealed = gate.context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._begun = False
        self._deadline: asyncio.TimerHandle | None = None
        self._within: Connection | None = None
        self._inner: _Inner | None = None
        self._reading = False

    # --- transport ------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the handshake."""
        self._outer = cast("asyncio.Transport", transport)
        peer = transport.get_extra_info("peername")
        self._peer = f"{peer[0]}:{peer[1]}" if peer else "an unknown address"
        if not self._gate.admit(self):
            most = self._gate.connections.settings.connections_max
            self.refuse(Kind.REFUSED, f"refused: connections_max of {most} are open")
            return
        self._deadline = self._gate.loop.call_later(
            HANDSHAKE_S, self.refuse, Kind.STALLED, f"closed: its TLS handshake took longer than {HANDSHAKE_S:g} s"
        )

    def connection_lost(self, error: Exception | None) -> None:
        """Its place is free."""
        self._arrived()
        self._outer = None
        if self._within is not None:
            self._within.connection_lost(error)

    def pause_writing(self) -> None:
        """The client does not read its answers."""
        if self._within is not None:
            self._within.pause_writing()

    def resume_writing(self) -> None:
        """The client reads again."""
        if self._within is not None:
            self._within.resume_writing()

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - given by asyncio
        """Where the next bytes go."""
        return self._gate.shared

    def buffer_updated(self, nbytes: int) -> None:
        """Encrypted bytes have come."""
        if self._outer is None or self._outer.is_closing():
            return
        data = self._gate.shared[:nbytes]
        if not self._begun:
            self._begun = True
            if data[0] != _TLS_HANDSHAKE:
                self.refuse(
                    Kind.UNIDENTIFIED,
                    f"closed: {bytes(data[:16])!r} is no TLS; give it an identity (security.protocol=SSL)",
                )
                return
        self._incoming.write(data)
        if self._within is not None or self._shaken():
            self.hand_over()

    def eof_received(self) -> None:
        """The client is gone."""
        if self._within is not None:
            self._within.eof_received()

    # --- handshake ------------------------------------------------------------------------------------------------

    def _arrived(self) -> None:
        self._gate.arriving.pop(self, None)
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def refuse(self, kind: Kind, reason: str) -> None:
        """Close it before it was let in; the alert that says why goes first."""
        self._arrived()
        self._gate.connections.complain(kind, f"connection from {self._peer} {reason}", self._gate.loop.time())
        if self._outer is not None:
            self.flush()
            self._outer.close()

    def _shaken(self) -> bool:
        """Whether the handshake is done, and a service at the other end."""
        try:
            self._sealed.do_handshake()
        except ssl.SSLWantReadError:
            self.flush()
            return False
        except ssl.SSLError as error:
            self.refuse(Kind.UNIDENTIFIED, f"closed: {explained(error)}")
            return False
        name = common_name(self._sealed.getpeercert())
        if not name.startswith(SERVICE):
            self.refuse(
                Kind.UNIDENTIFIED,
                f"closed: its certificate is that of {name!r}; the log takes services ({SERVICE}...), devices speak to "
                "the MQTT broker",
            )
            return False
        self.flush()
        self._arrived()
        assert self._outer is not None
        self._inner = _Inner(self, self._outer, self._sealed)
        self._within = self._make()
        self._within.connection_made(self._inner)
        return True

    # --- requests -------------------------------------------------------------------------------------------------

    def flush(self) -> None:
        """Send what is encrypted."""
        data = self._outgoing.read()
        if data and self._outer is not None:
            self._outer.write(data)

    def later(self) -> None:
        """Hand over in a moment."""
        self._gate.loop.call_soon(self.hand_over)

    def hand_over(self) -> None:
        """Give the connection what is decrypted, for as long as it reads."""
        within, inner = self._within, self._inner
        if within is None or inner is None or self._reading:
            return
        self._reading = True
        try:
            more = True
            while more and inner.reading and not inner.is_closing():
                space = within.get_buffer(-1)
                size, more = self._decrypted(space)
                if size:
                    within.buffer_updated(size)
        finally:
            self._reading = False
        self.flush()  # answers of TLS itself, as to a new key

    def _decrypted(self, space: memoryview) -> tuple[int, bool]:
        """(bytes put into `space`, whether there may be more)."""
        size = 0
        while size < len(space):
            try:
                found = self._sealed.read(len(space) - size, space[size:])
            except ssl.SSLWantReadError:
                return size, False
            except ssl.SSLError as error:
                if size:
                    return size, True  # what came before the end counts, and the end is found again
                self.refuse(Kind.MALFORMED, f"closed: what it sent cannot be decrypted ({error.reason})")
                return 0, False
            if not found:
                if size:
                    return size, True
                self.eof_received()
                return 0, False
            size += cast("int", found)
        return size, True


class _Inner(asyncio.Transport):
    """What a `Connection` takes for its transport: all it is told of bytes unsent is of the socket itself."""

    def __init__(self, guard: Guard, outer: asyncio.Transport, sealed: ssl.SSLObject) -> None:
        super().__init__()
        self._guard = guard
        self._outer = outer
        self._sealed = sealed
        self.reading = True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Of the socket."""
        return self._outer.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Of the socket."""
        self._outer.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Encrypted bytes that the client has not taken."""
        return self._outer.get_write_buffer_size()

    def is_closing(self) -> bool:
        """Whether it is closed."""
        return self._outer.is_closing()

    def abort(self) -> None:
        """Close it at once."""
        self._outer.abort()

    def pause_reading(self) -> None:
        """Neither read nor decrypt."""
        self.reading = False
        self._outer.pause_reading()

    def resume_reading(self) -> None:
        """Go on, with what came before the pause first: no event of the socket will tell of it."""
        self.reading = True
        self._outer.resume_reading()
        self._guard.later()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send."""
        left = memoryview(data)
        while left and not self._outer.is_closing():
            left = left[self._sealed.write(left[:WRITE_BYTES]) :]
            self._guard.flush()
