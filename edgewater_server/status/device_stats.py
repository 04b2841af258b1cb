"""When each device was last heard of and what waits on it, by the bridges and by agents on this machine."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from edgewater.system.status_file import read_status

from .raw_values import DEVICES, File, Observed, as_mappings, as_number, as_text, as_whole
from .service_health import agent_problem

__all__ = ["device_figures", "with_all_devices"]


def device_figures(now: Observed) -> dict[str, Any]:
    """What the bridges know of devices, and of those whose agents run here what they say themselves."""
    shown: dict[str, dict[str, Any]] = {}
    counts = dict.fromkeys(("known", "silent", "with_backlog", "with_problem", "backlog_batches", "backlog_bytes"), 0)
    for name, file in now.files.items():
        if name.endswith(DEVICES):
            for key in counts:
                counts[key] += as_whole(file.get(key))
            for one in as_mappings(file.get("devices")):
                device = _device(one, name.removesuffix(DEVICES))
                other = shown.get(device["device"])
                if other is None or (other["seen_at"] or 0.0) < (device["seen_at"] or 0.0):
                    shown[device["device"]] = device
    for name, file in now.files.items():
        if "spool_batches" in file and now.alive.get(name):
            _add_agent(shown, name, file)
    counts["known"] = max(counts["known"], len(shown))
    return {**counts, "devices": list(shown.values())}


def with_all_devices(now: Observed, figures: dict[str, Any]) -> dict[str, Any]:
    """`figures` with every device that is heard, as its part has it, and `at`: the time of the oldest list."""
    from stream_jobs.presence.files import ALL_BYTES_MAX, ALL_DEVICES

    folder = Path(now.directory, "run", ALL_DEVICES)
    folder.mkdir(exist_ok=True)
    heard: list[File] = []
    at_s, missing = now.at_s, 0
    for name, file in now.files.items():
        if not name.endswith(DEVICES) or not now.alive.get(name):
            continue
        listed: File = file
        if as_whole(file.get("known")) > len(file["devices"]):
            every = read_status(folder, name, ALL_BYTES_MAX) or {}
            listed = every if every.get("pid") == file["pid"] else file
            missing += listed is file
        heard += [*listed["devices"], *file["devices"]]
        at_s = min(at_s, listed["at"])
    usual = {"ended": False, "silent": False, "regular": False, "usual_s": 0}
    newest = {one["device"]: {**usual, **one} for one in sorted(heard, key=lambda one: one["seen_at"])}
    return {**figures, "at": at_s, "known": len(newest) + missing, "devices": [*newest.values()]}


def _device(one: File, part: str) -> dict[str, Any]:
    reported = "reported_at" in one
    return {
        "device": as_text(one.get("device")),
        "part": part,
        "seen_at": as_number(one.get("seen_at")),
        "rows": as_whole(one.get("rows")),
        "reported_at": as_number(one.get("reported_at")),
        "backlog_batches": as_whole(one.get("backlog_batches")) if reported else None,
        "backlog_bytes": as_whole(one.get("backlog_bytes")) if reported else None,
        "rows_dropped": as_whole(one.get("rows_dropped")) if reported else None,
        "problem": as_text(one.get("problem")),
        "ended": one.get("ended") is True,
        "silent": one.get("silent") is True,
        "usual_s": as_number(one.get("usual_s")),
    }


def _add_agent(shown: dict[str, dict[str, Any]], part: str, file: File) -> None:
    """An agent on this machine says of itself what a report would, and newer."""
    name = as_text(file.get("device"))
    device = shown.setdefault(name, _device({"device": name}, part))
    device |= {
        "reported_at": as_number(file.get("at")),
        "backlog_batches": as_whole(file.get("spool_batches")),
        "backlog_bytes": as_whole(file.get("spool_bytes")),
        "rows_dropped": as_whole(file.get("rows_dropped")),
        "problem": device["problem"] or agent_problem(file),
    }
