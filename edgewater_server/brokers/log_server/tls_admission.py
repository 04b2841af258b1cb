"""The state that the log's TLS connections share: the SSL context and the handshakes in progress.

Guarantees: a renewed certificate or revocation list applies to new connections within a second. Existing connections
stay open.

Limits: handshakes count towards connections_max. At that limit, a new connection evicts the oldest handshake.
"""

import asyncio
import logging
from pathlib import Path
from typing import Protocol

from edgewater.errors import SettingsError
from edgewater.tls.identity import identity_file_versions, server_context
from edgewater.tls.service_context import verify_server_identity

from .client_violations import ViolationKind
from .connection_pool import ConnectionPool

_LOG = logging.getLogger(__name__)
READ_BYTES = 32 * 1024


class PendingHandshake(Protocol):
    """The interface of a connection whose TLS handshake is in progress."""

    def reject(self, kind: ViolationKind, reason: str) -> None:
        """Close the connection, and count a violation of `kind`."""
        ...


class TlsAdmission:
    """Holds the SSL context, the shared read buffer and the handshakes in progress."""

    def __init__(
        self, directory: Path, host: str, connections: ConnectionPool, loop: asyncio.AbstractEventLoop
    ) -> None:
        """Load the TLS credentials in `directory`. Raise SettingsError if they are invalid or do not cover `host`."""
        directory = directory.expanduser()
        verify_server_identity(str(directory), host)
        self.connections = connections
        self.loop = loop
        self.shared = memoryview(bytearray(READ_BYTES))
        self.handshakes: dict[PendingHandshake, None] = {}
        """The handshakes in progress, oldest first."""
        self.alert = ""
        self._directory = directory
        self._files_state = identity_file_versions(self._directory)
        self.context = server_context(directory)

    def refresh(self) -> None:
        """Reload the certificate and the revocation list if their files have changed."""
        state = identity_file_versions(self._directory)
        if state == self._files_state:
            return
        self._files_state = state
        try:
            self.context = server_context(self._directory)
            self.alert = ""
        except SettingsError as error:
            self.alert = f"{error}; the log keeps using the previous certificate"
            _LOG.error("%s", self.alert)
        else:
            _LOG.info("reloaded the TLS credentials in %s", self._directory)

    def admit(self, handshake: PendingHandshake) -> bool:
        """Register a new handshake, evicting the oldest one at the connection limit. Return False if none can be
        evicted.
        """
        limit = self.connections.settings.connections_max
        if len(self.connections.open) + len(self.handshakes) >= limit:
            if not self.handshakes:
                return False
            next(iter(self.handshakes)).reject(
                ViolationKind.STALLED, "closed: its TLS handshake was evicted at connections_max"
            )
        self.handshakes[handshake] = None
        return True
