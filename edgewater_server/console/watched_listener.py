"""Decide when the console has been unused for so long that it can give back its memory.

Guarantees: a connection counts from the moment at which it is accepted, so none is lost in its TLS handshake.
"""

import socket
import time
from typing import Any

UNUSED_S = 1800.0
"""This is far longer than a handshake or a panel's query can take, and than idle query processes are kept."""


class WatchedListener(socket.socket):
    """Takes over a listening socket, and remembers when it last had a client."""

    def __init__(self, listener: socket.socket) -> None:
        super().__init__(fileno=listener.detach())
        self._used_s = time.monotonic()

    def accept(self) -> tuple[socket.socket, Any]:
        client = super().accept()
        self.mark_used()
        return client

    def mark_used(self) -> None:
        """Note that a client is connected now."""
        self._used_s = time.monotonic()

    @property
    def is_unused(self) -> bool:
        """Whether the last client left at least UNUSED_S ago."""
        return time.monotonic() >= self._used_s + UNUSED_S
