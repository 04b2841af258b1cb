"""Decide whether this process is alive and ready, from the status that it reports.

A service's main loop writes its status about once a second, and each write is a heartbeat. So is a failed attempt to
reach another server: a restart would not help a service that is waiting for one. `health_server.py` serves the answers.

Guarantees: a process is alive until its first heartbeat, however long its start takes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from edgewater.status.base import ServiceState, Status

STALE_S = 30.0
"""A service is not ready if its status is older than this."""
_NOT_READY_STATES: tuple[ServiceState, ...] = ("starting", "stopping", "draining", "stopped")


def find_status_problem(status: Status) -> str:
    """Return why a service with this status cannot do its work, or "". Its own `ready` overrides `waiting_for`."""
    if status.progress:
        return status.progress
    if status.state in _NOT_READY_STATES:
        return status.state

    is_ready = not status.waiting_for if status.ready is None else status.ready
    if is_ready:
        return ""
    if status.waiting_for:
        return f"waiting for {status.waiting_for}"
    return status.describe_connections() or "not connected"


def find_peer_problem(name: str, status: Status | None) -> str:
    """Return why the local process `name` is not ready according to its status file, or ""."""
    if status is None:
        return f"{name}: starting"
    age_s = time.time() - status.at
    problem = f"no status for {age_s:.0f} s" if age_s > STALE_S else find_status_problem(status)
    return problem and f"{name}: {problem}"


class ProcessHealth:
    """The heartbeats and the latest status of a process. Any thread may call the methods."""

    def __init__(self, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._monotonic_s = monotonic_s
        self._beats_s: dict[str, float] = {}
        self._status: Status | None = None
        self._status_at_s: float | None = None
        self._checks: list[Callable[[], str]] = []

    def beat(self, loop: str = "main loop") -> None:
        """Record that `loop` is not stuck. From its first heartbeat on, the process is alive only while it beats."""
        self._beats_s[loop] = self._monotonic_s()

    def note_outage(self) -> None:
        """Record a failed attempt to reach a server. It is a heartbeat of all loops, since any may wait for a retry."""
        for loop in self._beats_s.copy():
            self.beat(loop)

    def report(self, status: Status, *, is_heartbeat: bool = True) -> None:
        """Record the service's status, and by default a heartbeat of its main loop."""
        self._status = status
        self._status_at_s = self._monotonic_s()
        if is_heartbeat:
            self.beat()

    def add_readiness_check(self, check: Callable[[], str]) -> None:
        """Add a function that returns why the process is not ready, or "". It is called only for a probe."""
        self._checks.append(check)

    def find_liveness_problem(self, timeout_s: float) -> str:
        """Return which loop has had no heartbeat for `timeout_s`, or ""."""
        for loop, beat_s in self._beats_s.copy().items():
            if (age_s := self._monotonic_s() - beat_s) > timeout_s:
                return f"the {loop} has been stuck for {age_s:.0f} s"
        return ""

    def find_readiness_problem(self, timeout_s: float) -> str:
        """Return why the process cannot do its work, or ""."""
        age_s = 0.0 if self._status_at_s is None else self._monotonic_s() - self._status_at_s
        return (
            self.find_liveness_problem(timeout_s)
            or next(filter(None, (check() for check in self._checks)), "")
            or ("starting" if self._status is None else find_status_problem(self._status))
            or (f"no status for {age_s:.0f} s; see the service's log" if age_s > STALE_S else "")
        )


process_health = ProcessHealth()
