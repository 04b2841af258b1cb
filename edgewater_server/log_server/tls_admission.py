"""Who is let in to a log with an identity: its TLS context, and the handshakes that are not through yet.

**Delivery**: a renewed certificate, or a longer list of revoked ones, counts for the connections that begin within a
second; those that stand go on. **Bounds**: a handshake has a place among connections_max until somebody else needs it:
then the one that takes longest is closed.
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
    """What is asked of a connection whose handshake is under way."""

    def refuse(self, kind: Kind, reason: str) -> None:
        """Close it."""
        ...


class Gate:
    """What all guarded connections share: the identity, the buffer, and which of them are not through yet."""

    def __init__(self, directory: Path, host: str, connections: Connections, loop: asyncio.AbstractEventLoop) -> None:
        """SettingsError: the folder is no identity, or not one for what clients know as `host`."""
        directory = directory.expanduser()
        checked_name(str(directory), host)
        self.connections = connections
        self.loop = loop
        self.shared = memoryview(bytearray(READ_BYTES))
        self.arriving: dict[Arriving, None] = {}
        """In the order of their coming."""
        self.alarm = ""
        self._directory = directory
        self._seen = state_of(self._directory)
        self.context = server_context(directory)

    def refresh(self) -> None:
        """Take a renewed certificate, or a longer list of revoked ones, for the connections to come."""
        state = state_of(self._directory)
        if state == self._seen:
            return
        self._seen = state
        try:
            self.context, self.alarm = server_context(self._directory), ""
        except SettingsError as error:
            self.alarm = f"{error}; the log goes on with what it read before"
            _LOG.error("%s", self.alarm)
        else:
            _LOG.info("identity %s read again", self._directory)

    def admit(self, guard: Arriving) -> bool:
        """Give it a place, where there is none that of the longest handshake; False when there is no such either."""
        most = self.connections.settings.connections_max
        if len(self.connections.open) + len(self.arriving) >= most:
            if not self.arriving:
                return False
            next(iter(self.arriving)).refuse(Kind.STALLED, "closed: others needed the place of its TLS handshake")
        self.arriving[guard] = None
        return True
