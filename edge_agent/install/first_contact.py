"""Wait until the server has answered a newly installed agent, according to the agent's status file."""

from __future__ import annotations

import time
from collections.abc import Collection
from pathlib import Path

from edgewater.system.clock import Clock

from .launch import read_statuses

WAIT_S = 60.0
_POLL_S = 0.25


def list_agent_pids(run: Path) -> set[int]:
    """Return the process ids of the agents that have written a status file so far."""
    return {status["pid"] for status in read_statuses(run) if "pid" in status}


def wait_for_first_contact(run: Path, earlier_pids: Collection[int], clock: Clock) -> str:
    """Return "" once a bridge has answered an agent other than the earlier ones, or else the reason after WAIT_S."""
    deadline_s = clock.monotonic_s() + WAIT_S
    reason = "the agent has not started"

    while True:
        statuses = [status for status in read_statuses(run) if status.get("pid") not in earlier_pids]
        if statuses:
            newest = statuses[-1]
            if newest.get("bridge_answered"):
                return ""
            if newest.get("connected"):
                reason = "the broker accepts it, but no bridge answers"
            else:
                reason = newest.get("last_error") or "it is not connected"

        if clock.monotonic_s() >= deadline_s:
            return reason
        time.sleep(_POLL_S)
