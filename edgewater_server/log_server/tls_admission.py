"""The state that the log's TLS connections share: the SSL context and the handshakes in progress.

Guarantees: a renewed certificate or revocation list applies to new connections within a second. Existing connections
stay open.

Limits: handshakes count towards connections_max. At that limit, a new connection evicts the oldest handshake.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import Protocol

from edgewater.errors import SettingsError
from edgewater.tls.identity import server_context
from edgewater.tls.service_context import checked_name, state_of

from .client_violations import Kind
from .connection_pool import Connections

__all__ = ["READ_BYTES", "Gate"]

_LOG = logging.getLogger(__name__)
READ_BYTES = 32 * 1024


class Arriving(Protocol):
    """The interface of a connection whose TLS handshake is in progress."""

    def refuse(self, kind: Kind, reason: str) -> None:
        """Close the connection, and count a violation of `kind`."""
        ...


class Gate:
    """Holds the SSL context, the shared read buffer and the handshakes in progress."""

    def __init__(self, directory: Path, host: str, connections: Connections, loop: asyncio.AbstractEventLoop) -> None:
        """Load the TLS credentials in `directory`. Raise SettingsError if they are invalid or do not cover `host`."""
        directory = directory.expanduser()
        checked_name(str(directory), host)
        self.connections = connections
        self.loop = loop
        self.shared = memoryview(bytearray(READ_BYTES))
        self.arriving: dict[Arriving, None] = {}
        """The handshakes in progress, oldest first."""
        self.alarm = ""
        self._directory = directory
        self._seen = state_of(self._directory)
        self.context = server_context(directory)

    def refresh(self) -> None:
        """Reload the certificate and the revocation list if their files have changed."""
        state = state_of(self._directory)
        if state == self._seen:
            return
        self._seen = state
        try:
            self.context, self.alarm = server_context(self._directory), ""
        except SettingsError as error:
            self.alarm = f"{error}; the log keeps using the previous certificate"
            _LOG.error("%s", self.alarm)
        else:
            _LOG.info("reloaded the TLS credentials in %s", self._directory)

    def admit(self, handshake: Arriving) -> bool:
        """Register a new handshake, evicting the oldest one at the connection limit. Return False if none can be
        evicted.
        """
        limit = self.connections.settings.connections_max
        if len(self.connections.open) + len(self.arriving) >= limit:
            if not self.arriving:
                return False
            next(iter(self.arriving)).refuse(Kind.STALLED, "closed: its TLS handshake was evicted at connections_max")
        self.arriving[handshake] = None
        return True
