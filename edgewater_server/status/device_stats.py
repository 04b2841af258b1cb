"""Collect each device's last-seen time and backlog from the status files of bridges and local agents."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from edgewater.system.status_file import read_status

from .raw_values import DEVICES_SUFFIX, StackObservation, StatusFields, as_int, as_mappings, as_number, as_string
from .service_health import describe_agent_problem

__all__ = ["collect_device_stats", "with_all_devices"]


def collect_device_stats(observation: StackObservation) -> dict[str, Any]:
    """Return the report's `devices` section: what the bridges know, updated with the status of local agents."""
    devices: dict[str, dict[str, Any]] = {}
    counts = dict.fromkeys(("known", "silent", "with_backlog", "with_problem", "backlog_batches", "backlog_bytes"), 0)
    for name, file in observation.files.items():
        if name.endswith(DEVICES_SUFFIX):
            for key in counts:
                counts[key] += as_int(file.get(key))
            for entry in as_mappings(file.get("devices")):
                device = _parse_device(entry, name.removesuffix(DEVICES_SUFFIX))
                other = devices.get(device["device"])
                if other is None or (other["seen_at"] or 0.0) < (device["seen_at"] or 0.0):
                    devices[device["device"]] = device
    for name, file in observation.files.items():
        if "spool_batches" in file and observation.alive.get(name):
            _add_agent(devices, name, file)
    counts["known"] = max(counts["known"], len(devices))
    return {**counts, "devices": list(devices.values())}


def with_all_devices(observation: StackObservation, stats: dict[str, Any]) -> dict[str, Any]:
    """Return `stats` with the services' complete device lists. `at` is the time of the oldest of these lists."""
    from stream_jobs.presence.files import ALL_BYTES_MAX, ALL_DEVICES

    folder = Path(observation.directory, "run", ALL_DEVICES)
    folder.mkdir(exist_ok=True)
    entries: list[StatusFields] = []
    at_s = observation.at_s
    missing = 0
    for name, file in observation.files.items():
        if not name.endswith(DEVICES_SUFFIX) or not observation.alive.get(name):
            continue
        listed: StatusFields = file
        if as_int(file.get("known")) > len(file["devices"]):
            full_list = read_status(folder, name, ALL_BYTES_MAX) or {}
            listed = full_list if full_list.get("pid") == file["pid"] else file
            missing += listed is file
        entries += [*listed["devices"], *file["devices"]]
        at_s = min(at_s, listed["at"])
    defaults = {"ended": False, "silent": False, "regular": False, "usual_s": 0}
    newest = {entry["device"]: {**defaults, **entry} for entry in sorted(entries, key=lambda entry: entry["seen_at"])}
    return {**stats, "at": at_s, "known": len(newest) + missing, "devices": [*newest.values()]}


def _parse_device(entry: StatusFields, service: str) -> dict[str, Any]:
    reported = "reported_at" in entry
    return {
        "device": as_string(entry.get("device")),
        "part": service,
        "seen_at": as_number(entry.get("seen_at")),
        "rows": as_int(entry.get("rows")),
        "reported_at": as_number(entry.get("reported_at")),
        "backlog_batches": as_int(entry.get("backlog_batches")) if reported else None,
        "backlog_bytes": as_int(entry.get("backlog_bytes")) if reported else None,
        "rows_dropped": as_int(entry.get("rows_dropped")) if reported else None,
        "problem": as_string(entry.get("problem")),
        "ended": entry.get("ended") is True,
        "silent": entry.get("silent") is True,
        "usual_s": as_number(entry.get("usual_s")),
    }


def _add_agent(devices: dict[str, dict[str, Any]], service: str, file: StatusFields) -> None:
    """Update a device from its local agent's status file, which is more recent than its last report to a bridge."""
    name = as_string(file.get("device"))
    device = devices.setdefault(name, _parse_device({"device": name}, service))
    device |= {
        "reported_at": as_number(file.get("at")),
        "backlog_batches": as_int(file.get("spool_batches")),
        "backlog_bytes": as_int(file.get("spool_bytes")),
        "rows_dropped": as_int(file.get("rows_dropped")),
        "problem": device["problem"] or describe_agent_problem(file),
    }
