"""Which parts of a stack run, and in plain words what is wrong with those that do not work."""

from __future__ import annotations

from typing import Any

from edgewater.system.status_file import STATUS_BYTES_MAX

from .raw_values import File, Observed, as_mappings, as_number, as_text, as_whole

__all__ = ["agent_problem", "problems_of", "process_entry"]

STALE_S = 5.0
DISK_FULL_BYTES = 2 * STATUS_BYTES_MAX


def process_entry(name: str, now: Observed, service: File | None) -> dict[str, Any]:
    """`service` is what `up` says of it: its restarts, and the process it started last."""
    file = now.files.get(name)
    started = 0 if service is None else as_whole(service.get("pid"))
    if file is not None and started and as_whole(file.get("pid")) != started:
        file = None  # of the process before the one that starts now
    alive = now.alive.get(name, False) if file is not None else bool(started)
    age_s = None if file is None else now.at_s - (as_number(file.get("at")) or 0.0)
    return {
        "name": name,
        "state": _state(file, alive=alive, age_s=age_s),
        "detail": "" if file is None or not alive else _detail(file),
        "pid": started or None if file is None else as_whole(file.get("pid")),
        "alive": alive,
        "since": None if file is None else as_number(file.get("started_at")),
        "wrote": None if file is None else as_number(file.get("at")),
        "restarts": None if service is None else as_whole(service.get("restarts")),
        "memory_bytes": None if file is None else now.memory_bytes.get(name),
    }


def _state(file: File | None, *, alive: bool, age_s: float | None) -> str:
    """`running`, `starting`, `waiting`, `stopping` ... as the part says; `stale`, `down`, `stopped` as we see."""
    if file is None or age_s is None:
        return "starting"
    said = as_text(file.get("state")) or "running"
    if said == "stopped":
        return "stopped"
    if not alive:
        return "down"
    return "stale" if age_s > STALE_S and said != "starting" else said


def _detail(file: File) -> str:
    """What keeps a live part from working, as far as it says."""
    if waiting_for := as_text(file.get("waiting_for")):
        return f"waits for {waiting_for}"
    if "durable_rows" in file and not file.get("ready"):
        return f"MQTT {as_text(file.get('mqtt'))}, log {as_text(file.get('log'))}"
    if "spool_batches" in file and not file.get("connected"):
        return f"not connected: {as_text(file.get('last_error')) or 'no broker yet'}"
    if "spool_batches" in file and file.get("bridge_answered") is False:
        return f"no bridge answers at {as_text(file.get('connected'))}"
    return ""


def agent_problem(file: File) -> str:
    """What troubles an agent: its connection, its clock, or the first function that fails."""
    if detail := _detail(file):
        return detail
    if file.get("clock") == "not set":
        return "the clock of this device is not set"
    failing = [one for one in as_mappings(file.get("functions")) if one.get("last_error")]
    return f"function {as_text(failing[0].get('name'))}: {as_text(failing[0].get('last_error'))}" if failing else ""


def problems_of(
    now: Observed, processes: list[dict[str, Any]], stack: File | None, expected: list[str], *, running: bool
) -> list[str]:
    """Why this is not a stack whose processes run: each one line."""
    up = next((one for one in processes if one["name"] == "up"), None)
    if up is not None and not running:
        assert stack is not None, "it wrote what we read"
        if stack.get("state") != "stopped":
            how = f"is gone without a word (process {up['pid']})"
        elif failure := as_text(stack.get("failure")):
            how = f"ended: {failure}"
        else:
            how = "was stopped"
        return [f"nothing runs in {now.directory}: `edgewater up` {how}"]
    if not any(one["alive"] for one in processes):
        return [f"nothing runs in {now.directory}"]
    found = []
    is_full = now.free_bytes is not None and now.free_bytes < DISK_FULL_BYTES
    if is_full and any(one["state"] == "stale" for one in processes):
        found.append(
            f"the disk of {now.directory}/run is full ({now.free_bytes:,} bytes free): no part can write how it "
            "is, and what follows is old; make room"
        )
    services = as_mappings(stack.get("services")) if stack is not None else []
    failures = {as_text(service.get("name")): as_text(service.get("failure")) for service in services}
    for one in processes:
        name, pid = one["name"], one["pid"]
        if failures.get(name):
            found.append(f"{name} keeps failing and is being retried: it {failures[name]}")
        elif one["state"] == "down":
            found.append(f"{name} is down: process {pid} is gone")
        elif one["state"] == "stale" and is_full:
            continue
        elif one["state"] == "stale":
            found.append(f"{name} is stale: process {pid} wrote no status for {now.at_s - (one['wrote'] or 0):.0f} s")
        elif one["state"] == "starting":
            found.append(f"{name} is starting" + (" again" if one["restarts"] else ""))
        elif one["state"] == "stopped" and name in expected:
            found.append(f"{name} has stopped")
    if stack is not None and stack.get("state") == "stopping":
        found.append("the stack is being ended")
    return found
