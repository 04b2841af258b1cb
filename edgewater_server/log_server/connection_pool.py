"""All client connections: how many there may be, the room that they share, and which of them are closed by the log.

**Delivery**: a connection that is closed takes nothing with it that was acknowledged. **Bounds**: connections_max;
`incoming_bytes_max` of large requests that are coming in, and UNPROVEN_PART of that for connections that have not yet
sent a request that the log knows; `unsent_bytes_max` of answers that clients have not taken. One that does not send
or take PACE_BYTES in client_stall_ms is closed - after PRESSED_STALL_S already while others wait for the room that it
holds -, and one without requests in connections_idle_ms.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from .client_violations import Complaints, Kind
from .memory_budget import Room
from .request_frames import BACKLOG_BYTES
from .settings import LogSettings

__all__ = ["PRESSED_STALL_S", "Client", "Connections"]

_LOG = logging.getLogger(__name__)
UNPROVEN_PART = 8
PRESSED_STALL_S = 1.0


class Client(Protocol):
    """What is asked of a connection here."""

    @property
    def holds_room(self) -> bool:
        """Whether it holds shared room."""
        ...

    def overdue(self, now_s: float, stall_s: float, idle_s: float) -> tuple[Kind | None, str] | None:
        """Why it is to be closed now; None to leave it open."""
        ...

    def end(self, kind: Kind | None, reason: str) -> None:
        """Close it, and count it as `kind`."""
        ...

    def close(self) -> None:
        """Close it."""
        ...


@dataclass(eq=False)
class Connections:
    """See the module."""

    settings: LogSettings
    open: set[Client] = field(default_factory=set)
    requests: int = 0
    idle_closed: int = 0
    complaints: Complaints = field(default_factory=Complaints)
    shared: memoryview = field(default_factory=lambda: memoryview(bytearray(BACKLOG_BYTES)))
    """Where every connection reads into; see `request_frames.py`."""

    def __post_init__(self) -> None:
        self.incoming = Room(self.settings.incoming_bytes_max)
        self.unproven = Room(self.settings.incoming_bytes_max // UNPROVEN_PART)
        self.unsent = Room(self.settings.unsent_bytes_max)
        self._rooms = (self.incoming, self.unproven, self.unsent)

    def forget(self, waiter: Callable[[], None]) -> None:
        """It waits for no room any more."""
        for room in self._rooms:
            room.waiters.pop(waiter, None)

    def complain(self, kind: Kind, message: str, now_s: float) -> None:
        """Count it, and log it unless there were many."""
        if self.complaints.add(kind, now_s):
            _LOG.warning("%s", message)

    def sweep(self, now_s: float) -> None:
        """Close who is overdue; to be called about twice a second."""
        settings = self.settings
        stall_s, idle_s = settings.client_stall_ms / 1000, settings.connections_idle_ms / 1000
        pressed = any(room.waiters or not room.left for room in self._rooms)
        pressed_s = min(stall_s, PRESSED_STALL_S)
        for client in list(self.open):
            overdue = client.overdue(now_s, pressed_s if pressed and client.holds_room else stall_s, idle_s)
            if overdue is not None:
                client.end(*overdue)
        for line in self.complaints.unsaid(now_s):
            _LOG.warning("%s", line)
