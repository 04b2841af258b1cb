"""Build the status that the alarm service reads from its stack, for tests that run the service without one."""

from collections.abc import Mapping
from typing import Any

from edgewater_server.status.problem_list import ProblemList


def build_ingest_status(
    now_s: float,
    seen_s: Mapping[str, float],
    *,
    is_connected: bool = True,
    send_intervals_s: Mapping[str, float] | None = None,
) -> Any:
    """Return the status of a bridge and of a worker that has caught up. `seen_s` says when devices were last seen."""
    devices = [
        {"device": name, "seen_at": at_s, "ended": False, "silent": False, "regular": True, "usual_s": 0.0}
        for name, at_s in seen_s.items()
    ]
    for device in devices:
        if send_intervals_s and device["device"] in send_intervals_s:
            device["send_interval_s"] = send_intervals_s[device["device"]]
    return {
        "at": now_s,
        "processes": [
            {"name": "bridge", "kind": "bridge", "state": "running" if is_connected else "stopped", "detail": ""}
        ],
        "bridges": [],
        "devices": {"at": now_s, "known": len(devices), "devices": devices},
        "partitions": {0: {"offset": 0, "end": 0}},
        "problems": ProblemList(),
    }
