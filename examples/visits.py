"""A stateful step that turns the events of a motion sensor into visits. A visit ends after five minutes without motion.

    edgewater up examples/visits.py
    edgewater query "SELECT * FROM visits"

Each visit is written when it has ended, even if the sensor never sends again. A late event corrects it.
Its tests, in tests/component/examples/test_visits.py, need no running service.
"""

from __future__ import annotations

from typing import Any

from edgewater import Job

job = Job("visits")

NO_VISIT = {"start": None, "stop": None, "events": 0}


def end_visit(_row: dict[str, Any], state: dict[str, Any]) -> dict[str, Any]:
    """Return the visit that has just ended, and forget it."""
    visit = dict(state)
    state.update(NO_VISIT)
    return visit


@job.step(stream="motion", table="visits", key="device", state=NO_VISIT, idle="5 min", on_idle=end_visit)
def extend_visit(row: dict[str, Any], state: dict[str, Any]) -> None:
    """Start a visit, or add an event to the current one."""
    state["start"] = state["start"] or row["ts"]
    state["stop"] = row["ts"]
    state["events"] += 1
