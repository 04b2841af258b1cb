"""Build the status report that `edgewater status --json` prints, from the services' status files.

    {"directory", "at", "ok", "problems", "stack", "processes", "brokers", "bridges", "workers", "functions", "lake",
     "alarms", "alarms_open", "devices", "upkeep", "warnings"}

This module reads no files and no clock. Times are Unix seconds, rates are per second, sizes are bytes, and unknown
values are null. The services' own counters are only indicative; the lake and the log are authoritative.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from .device_stats import device_figures
from .problems import troubles_of
from .raw_values import DEVICES, File, Observed, as_mappings, as_number, as_text, as_texts, as_whole
from .service_alerts import alarms_of
from .service_health import problems_of, process_entry
from .throughput import bridge_figures, broker_figures, function_figures, worker_figures
from .warnings import collect_warnings

__all__ = ["observe"]

ALARMS_MAX = 50


def observe(now: Observed, before: Observed | None) -> dict[str, Any]:
    """Return the report for the observation `now`. Rates are computed against `before`."""
    stack = now.files.get("up")
    running = stack is not None and now.alive.get("up", False) and stack.get("state") != "stopped"
    services = as_mappings(stack.get("services")) if stack is not None and running else []
    names = [name for name in now.files if name != "up" and not name.endswith(DEVICES)]
    expected = [as_text(service.get("name")) for service in services]
    ordered = [*expected, *sorted(set(names) - set(expected))]
    services_by_name = {as_text(service.get("name")): service for service in services}
    processes = [process_entry(name, now, services_by_name.get(name)) for name in ordered if name]
    if stack is not None:
        processes.insert(0, process_entry("up", now, None))
        if not running:
            # The broker and the log do not write a "stopped" status when they exit.
            processes = [entry | {"state": "stopped"} if entry["state"] == "down" else entry for entry in processes]
    problems = problems_of(now, processes, stack, expected, running=running)
    document = {
        "directory": now.directory,
        "at": now.at_s,
        "ok": False,
        "problems": problems,
        "warnings": collect_warnings(now),
        "stack": _stack(stack, running=running),
        "processes": processes,
        "brokers": [broker_figures(name, now) for name in ordered if "last_drop" in now.files.get(name, {})],
        "bridges": [bridge_figures(name, now, before) for name in ordered if "durable_rows" in now.files.get(name, {})],
        "workers": [worker_figures(name, now, before) for name in ordered if "rows_landed" in now.files.get(name, {})],
        "functions": [
            entry
            for name in ordered
            if now.alive.get(name)
            for entry in function_figures(name, now.files.get(name, {}))
        ],
        "lake": dict(now.lake),
        "alarms": _alarms(names, now),
        "alarms_open": as_whole(now.files.get("alarms", {}).get("alarms_open")),
        "devices": device_figures(now),
        "upkeep": _describe_maintenance(names, now),
    }
    if any(entry["alive"] for entry in processes):
        problems += map(str, troubles_of(document))
    document["ok"] = not problems
    return document


def _stack(stack: File | None, *, running: bool) -> dict[str, Any] | None:
    if stack is None:
        return None
    return {
        "state": as_text(stack.get("state")) if running else "stopped",
        "since": as_number(stack.get("started_at")),
        "mqtt_url": as_text(stack.get("mqtt_url")),
        "http_urls": as_texts(stack.get("http_urls")),
        "bootstrap_servers": as_text(stack.get("bootstrap_servers")),
        "lake": as_text(stack.get("lake")),
    }


def _describe_maintenance(names: Iterable[str], observation: Observed) -> dict[str, Any]:
    """Return the report's `upkeep` section.

    `log_kept_from` maps each partition of the log to [first retained offset, who or what retains it]. Only the worker
    that is elected for maintenance trims the log, so the mapping is empty until such a worker has checked it.
    """
    kept_from: dict[str, list[int | str]] = {}
    for name in names:
        upkeep = observation.files[name].get("upkeep")
        if not observation.alive.get(name) or not isinstance(upkeep, dict) or not upkeep.get("elected"):
            continue
        partitions = upkeep.get("log_kept_from")
        for partition, entry in partitions.items() if isinstance(partitions, dict) else ():
            match entry:
                case [offset, str(reason)] if as_number(offset) is not None:
                    kept_from[partition] = [as_whole(offset), reason]
    return {"log_kept_from": kept_from}


def _alarms(names: Iterable[str], observation: Observed) -> list[dict[str, Any]]:
    """Return the latest alerts of all services, oldest first. An alert without a time sorts by its process's start."""
    alerts = []
    for name in names:
        file = observation.files[name]
        for alert in alarms_of(name, file):
            order = alert.at_s if alert.at_s is not None else as_number(file.get("started_at")) or 0.0
            alerts.append((order, {"part": alert.part, "at": alert.at_s, "text": alert.text}))
    return [alert for _, alert in sorted(alerts, key=lambda entry: entry[0])[-ALARMS_MAX:]]
