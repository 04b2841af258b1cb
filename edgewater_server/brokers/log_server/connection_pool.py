"""The set of client connections, their shared memory budgets, and the timeouts for slow and idle clients.

Closing a connection never loses acknowledged data.

Limits:
- At most connections_max connections are open.
- Large requests that are being received share incoming_bytes_max. Connections that have not yet sent a valid request
  share a separate budget, which is that size divided by UNVALIDATED_BUDGET_DIVISOR.
- Responses that clients have not read share unsent_bytes_max.
- A client that transfers less than MIN_PROGRESS_BYTES in client_stall_ms is disconnected. The timeout drops to
  CONTENDED_STALL_S if the client holds part of a budget while a budget is exhausted or has waiters.
- A client that sends no request for connections_idle_ms is disconnected.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from .client_violations import ViolationKind, ViolationTracker
from .memory_budget import MemoryBudget
from .request_frames import BACKLOG_BYTES
from .settings import LogSettings

_LOG = logging.getLogger(__name__)
UNVALIDATED_BUDGET_DIVISOR = 8
CONTENDED_STALL_S = 1.0


class PooledConnection(Protocol):
    """The interface that the pool needs from a connection."""

    @property
    def holds_budget(self) -> bool:
        """Whether the connection uses part of a shared memory budget."""
        ...

    def check_timeouts(self, now_s: float, stall_s: float, idle_s: float) -> tuple[ViolationKind | None, str] | None:
        """Return the violation kind and the reason if the connection has timed out, otherwise None."""
        ...

    def disconnect(self, kind: ViolationKind | None, reason: str) -> None:
        """Close the connection, and count a violation of `kind`."""
        ...

    def close(self) -> None:
        """Close the connection."""
        ...


@dataclass(eq=False)
class ConnectionPool:
    """The open connections and the state that they share."""

    settings: LogSettings
    open: set[PooledConnection] = field(default_factory=set)
    requests: int = 0
    idle_closed: int = 0
    violations: ViolationTracker = field(default_factory=ViolationTracker)
    shared: memoryview = field(default_factory=lambda: memoryview(bytearray(BACKLOG_BYTES)))
    """The read buffer that all connections use; see `request_frames.py`."""

    def __post_init__(self) -> None:
        self.incoming = MemoryBudget(self.settings.incoming_bytes_max)
        self.unvalidated = MemoryBudget(self.settings.incoming_bytes_max // UNVALIDATED_BUDGET_DIVISOR)
        self.unsent = MemoryBudget(self.settings.unsent_bytes_max)
        self._budgets = (self.incoming, self.unvalidated, self.unsent)

    def remove_waiter(self, waiter: Callable[[], None]) -> None:
        """Stop `waiter` from waiting for any budget."""
        for budget in self._budgets:
            budget.waiters.pop(waiter, None)

    def report_violation(self, kind: ViolationKind, message: str, now_s: float) -> None:
        """Count a violation and log `message`, subject to the rate limit."""
        if self.violations.add(kind, now_s):
            _LOG.warning("%s", message)

    def close_timed_out(self, now_s: float) -> None:
        """Close the connections that have timed out. Call this about once a second."""
        settings = self.settings
        stall_s = settings.client_stall_ms / 1000
        idle_s = settings.connections_idle_ms / 1000
        contended = any(budget.waiters or not budget.available for budget in self._budgets)
        contended_stall_s = min(stall_s, CONTENDED_STALL_S)
        for client in list(self.open):
            timeout = client.check_timeouts(
                now_s, contended_stall_s if contended and client.holds_budget else stall_s, idle_s
            )
            if timeout is not None:
                client.disconnect(*timeout)
        for line in self.violations.pop_suppressed_summaries(now_s):
            _LOG.warning("%s", line)
