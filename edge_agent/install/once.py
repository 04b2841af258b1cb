"""Check and upgrade an agent that `edgewater agent install --once` has installed.

Such an agent is stopped most of the time, so it is judged by the status file that its latest run has left behind.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Collection, Mapping
from typing import Any

from edgewater.errors import StopError
from edgewater.text.doctor_findings import Finding
from edgewater.text.units import format_duration

from . import launch
from .first_contact import list_agent_pids
from .paths import InstallLayout
from .service import read_unit_property, run_systemctl

_POLL_S = 0.5
_STARTUP_ALLOWANCE_S = 60.0


def check_timer(layout: InstallLayout) -> Finding:
    """Return the doctor's finding about the timer and the latest run."""
    journal = f"{layout.systemctl.replace('systemctl', 'journalctl')} -u {layout.unit.name} -n 50"
    if not layout.is_managed_by_systemd:
        return Finding("agent", "fail", "its timer does not run, because systemd does not", "boot this system")

    timer_state = read_unit_property(layout, layout.timer, "ActiveState")
    if timer_state != "active":
        start = f"{layout.systemctl} restart {layout.timer.name}"
        return Finding("agent", "fail", f"its timer does not run ({timer_state})", start)

    service_state = read_unit_property(layout, layout.unit, "ActiveState")
    if service_state == "failed":
        return Finding("agent", "fail", "runs on a timer, and the latest run failed", journal)
    if service_state != "inactive":
        return Finding("agent", "ok", "runs on a timer, and is running now")

    statuses = launch.read_statuses(layout.run)
    if not statuses:
        return Finding("agent", "warn", "runs on a timer, but has not run since the boot", journal)

    latest = statuses[-1]
    text = f"runs on a timer; the latest run ended {format_duration(max(0.0, time.time() - latest['at']))} ago"
    if not latest.get("bridge_answered"):
        return Finding("agent", "warn", f"{text} without an answer from a bridge", journal)
    return Finding("agent", "ok", text)


def try_version_once(layout: InstallLayout, old: str, new: str, trial_s: float) -> int:
    """Run the installed version `new` once, and return 0 if it works. Otherwise roll back and raise StopError.

    If this command is interrupted, the launcher rolls back after TRIES_MAX runs without a verdict.
    """
    if not layout.is_managed_by_systemd:
        raise StopError(f"a device with --once tries a version only under systemd; {old} stays, or add --no-rollback")

    run_systemctl(layout, "stop", layout.unit.name)
    statuses = launch.read_statuses(layout.run)
    functions = _as_if_running(statuses[-1])["functions"] if statuses else []
    earlier_pids = list_agent_pids(layout.run)
    trial = {
        "id": secrets.token_hex(8),
        "old": old,
        "new": new,
        "tries": 0,
        "state": "trial",
        "trial_s": trial_s,
        "reason": "",
        "functions": launch.summarize_functions(functions),
    }
    launch.write_json(layout.program / launch.TRIAL, trial)

    print("run it once, and see whether a bridge answers and the functions work", flush=True)
    reason = _run_trial(layout, trial, earlier_pids)

    version, concluded = launch.choose_version(trial, {"id": trial["id"], "passed": not reason, "reason": reason})
    launch.write_json(layout.program / launch.TRIAL, concluded)
    launch.switch_version(layout.program, version)
    if reason:
        run_systemctl(layout, "restart", "--no-block", layout.unit.name)
        raise StopError(f"version {new} did not work: {reason}; {old} is in use again")

    print(f"version {new} works and is in use")
    return 0


def _run_trial(layout: InstallLayout, trial: Mapping[str, Any], earlier_pids: Collection[int]) -> str:
    """Start one run, and return why it does not pass the trial, or ""."""
    try:
        run_systemctl(layout, "start", layout.unit.name)
    except StopError:
        return "it did not start"

    deadline_s = time.monotonic() + trial["trial_s"] + _STARTUP_ALLOWANCE_S
    while time.monotonic() < deadline_s:
        service_state = read_unit_property(layout, layout.unit, "ActiveState")
        if service_state == "failed":
            return "its run failed"

        statuses = [status for status in launch.read_statuses(layout.run) if status.get("pid") not in earlier_pids]
        if service_state == "inactive":
            status = _as_if_running(statuses[-1]) if statuses else {}
            return launch.find_problem(status, trial, status.get("at", 0), is_over=True)
        time.sleep(_POLL_S)
    return "its run did not end"


def _as_if_running(status: Mapping[str, Any]) -> dict[str, Any]:
    """Return the final status of a run in the form in which the launcher judges a running agent."""
    functions = [
        {**function, "state": "running"} if function["state"] == "stopped" else function
        for function in status.get("functions", ())
    ]
    return {**status, "state": "running", "functions": functions}
