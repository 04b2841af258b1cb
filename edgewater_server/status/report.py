"""What `edgewater status` prints as JSON: how a stack is, as one document made of the status files of its parts.

    {"directory", "at", "ok", "problems", "stack", "processes", "brokers", "bridges", "workers", "functions", "lake",
     "alarms", "alarms_open", "devices", "warnings"}

`observe` takes what the parts wrote (twice, for rates) and what the system says of their processes; nothing here reads
a file or a clock. Times are Unix seconds, rates per second, sizes bytes; what nobody says is null.

The parts' own figures are hints; the lake and the log are what counts.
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
    """The document of a stack as it is `now`; rates are since `before`."""
    stack = now.files.get("up")
    running = stack is not None and now.alive.get("up", False) and stack.get("state") != "stopped"
    services = as_mappings(stack.get("services")) if stack is not None and running else []
    names = [name for name in now.files if name != "up" and not name.endswith(DEVICES)]
    expected = [as_text(service.get("name")) for service in services]
    ordered = [*expected, *sorted(set(names) - set(expected))]
    known = {as_text(service.get("name")): service for service in services}
    processes = [process_entry(name, now, known.get(name)) for name in ordered if name]
    if stack is not None:
        processes.insert(0, process_entry("up", now, None))
        if not running:
            # The broker and the log do not say that they end.
            processes = [one | {"state": "stopped"} if one["state"] == "down" else one for one in processes]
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
            one for name in ordered if now.alive.get(name) for one in function_figures(name, now.files.get(name, {}))
        ],
        "lake": dict(now.lake),
        "alarms": _alarms(names, now),
        "alarms_open": as_whole(now.files.get("alarms", {}).get("alarms_open")),
        "devices": device_figures(now),
    }
    if any(one["alive"] for one in processes):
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


def _alarms(names: Iterable[str], now: Observed) -> list[dict[str, Any]]:
    """The last alarms of all parts, oldest first; those without a time count as old as their process."""
    found = []
    for name in names:
        file = now.files[name]
        for alarm in alarms_of(name, file):
            order = alarm.at_s if alarm.at_s is not None else as_number(file.get("started_at")) or 0.0
            found.append((order, {"part": alarm.part, "at": alarm.at_s, "text": alarm.text}))
    return [alarm for _, alarm in sorted(found, key=lambda entry: entry[0])[-ALARMS_MAX:]]
