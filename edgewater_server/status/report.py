"""Build the status report that `edgewater status --json` prints, from the services' status files.

`report_types.py` defines its structure. This module reads no files and no clock.

The services' own counters are only indicative; the lake and the log are authoritative.
"""

from __future__ import annotations

from collections.abc import Iterable

from .alarm_summary import count_alarm_rules, count_open_alarms, list_failing_receivers, list_open_alarms
from .device_stats import collect_device_stats
from .device_warnings import list_drop_warnings, list_grace_warnings, list_stuck_call_warnings
from .problems import find_problems
from .raw_values import (
    DEVICES_SUFFIX,
    StackObservation,
    StatusFields,
    as_int,
    as_mappings,
    as_number,
    as_string,
    as_strings,
)
from .report_types import AlertEntry, DeploymentProblem, MaintenanceStats, StackSummary, StatusReport, TableEntry
from .service_alerts import parse_alerts
from .service_health import describe_process, find_process_problems
from .throughput import get_bridge_stats, get_broker_stats, get_function_stats, get_worker_stats
from .warnings import collect_notices, collect_warnings, list_disk_warnings, list_table_warnings

__all__ = ["build_status_report"]

ALERTS_MAX = 50


def build_status_report(now: StackObservation, before: StackObservation | None) -> StatusReport:
    """Return the report for the observation `now`. Rates are computed against `before`.

    Each process writes a status file under its own name. The file "up" belongs to `edgewater up`, and lists the
    services that it supervises.
    """
    stack = now.files.get("up")
    running = stack is not None and now.alive.get("up", False) and stack.get("state") != "stopped"
    services = as_mappings(stack.get("services")) if stack is not None and running else []
    names = [name for name in now.files if name != "up" and not name.endswith(DEVICES_SUFFIX)]
    expected = [as_string(service.get("name")) for service in services]
    ordered = [*expected, *sorted(set(names) - set(expected))]
    services_by_name = {as_string(service.get("name")): service for service in services}
    processes = [describe_process(name, now, services_by_name.get(name)) for name in ordered if name]
    if stack is not None:
        processes.insert(0, describe_process("up", now, None))
        if not running:
            # The broker and the log do not write a "stopped" status when they exit.
            processes = [entry | {"state": "stopped"} if entry["state"] == "down" else entry for entry in processes]
    problems = find_process_problems(now, processes, stack, expected, running=running)
    tables = _collect_tables(ordered, now)
    devices = collect_device_stats(now)

    def list_reporting(field: str) -> list[str]:
        """Users choose the names of services, so each kind is recognized by a field that only its file has."""
        return [name for name in ordered if field in now.files.get(name, {})]

    document: StatusReport = {
        "directory": now.directory,
        "at": now.at_s,
        "ok": False,
        "problems": [],
        "problem_details": [],
        "warnings": [
            *list_disk_warnings(now, processes),
            *collect_warnings(now),
            *list_table_warnings(tables),
            *list_stuck_call_warnings(devices),
            *list_drop_warnings(devices, now.at_s),
            *list_grace_warnings(now, devices),
        ],
        "notes": collect_notices(now, "note"),
        "stack": _describe_stack(stack, running=running),
        "processes": processes,
        "brokers": [get_broker_stats(name, now) for name in list_reporting("last_drop")],
        "bridges": [get_bridge_stats(name, now, before) for name in list_reporting("durable_rows")],
        "workers": [get_worker_stats(name, now, before) for name in list_reporting("rows_landed")],
        "tables": tables,
        "functions": [
            entry
            for name in ordered
            if now.alive.get(name)
            for entry in get_function_stats(name, now.files.get(name, {}))
        ],
        "lake": now.lake.copy(),
        # "alarms" has the services' own alerts, such as a full disk. "alarms_open" counts alarms of the user's rules.
        "alarms": _collect_alerts(names, now),
        "alarm_rules": count_alarm_rules(now),
        "alarms_open": count_open_alarms(now),
        "open_alarms": list_open_alarms(now),
        "failing_receivers": list_failing_receivers(now),
        "devices": devices,
        "deployment_problems": _collect_deployment_problems(now),
        "upkeep": _describe_maintenance(names, now),
    }
    if any(entry["alive"] for entry in processes):
        problems += find_problems(document)
    document["problems"] = [str(problem) for problem in problems]
    document["problem_details"] = [problem.to_entry() for problem in problems]
    document["ok"] = not problems
    return document


def _describe_stack(stack: StatusFields | None, *, running: bool) -> StackSummary | None:
    if stack is None:
        return None
    return {
        "state": as_string(stack.get("state")) if running else "stopped",
        "since": as_number(stack.get("started_at")),
        "mqtt_url": as_string(stack.get("mqtt_url")),
        "http_urls": as_strings(stack.get("http_urls")),
        "bootstrap_servers": as_string(stack.get("bootstrap_servers")),
        "lake": as_string(stack.get("lake")),
    }


def _collect_tables(names: Iterable[str], observation: StackObservation) -> list[TableEntry]:
    """Return the tables that the running engines describe, each once."""
    tables: dict[str, TableEntry] = {}
    for name in filter(observation.alive.get, names):
        for table in as_mappings(observation.files[name].get("tables")):
            tables[as_string(table.get("table"))] = {
                "part": name,
                "table": as_string(table.get("table")),
                "job": as_string(table.get("job")),
                "kind": as_string(table.get("kind")),
                "refresh": as_string(table.get("refresh")),
                "queries_see": as_string(table.get("queries_see")),
                "problem": as_string(table.get("problem")),
                "notes": as_string(table.get("notes")),
            }
    return [*tables.values()]


def _collect_deployment_problems(observation: StackObservation) -> list[DeploymentProblem]:
    if not observation.alive.get("controller"):
        return []
    return [
        {
            "deployment": as_string(entry.get("deployment")),
            "kind": as_string(entry.get("kind")),
            "text": as_string(entry.get("text")),
        }
        for entry in as_mappings(observation.files["controller"].get("deployment_problems"))
    ]


def _describe_maintenance(names: Iterable[str], observation: StackObservation) -> MaintenanceStats:
    """Return the report's `upkeep` section.

    Only the worker that is elected for maintenance trims the log, so `log_kept_from` is empty until such a worker has
    checked it.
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
                    kept_from[partition] = [as_int(offset), reason]
    return {"log_kept_from": kept_from}


def _collect_alerts(names: Iterable[str], observation: StackObservation) -> list[AlertEntry]:
    """Return the latest alerts of all services, oldest first. An alert without a time sorts by its process's start."""
    alerts: list[tuple[float, AlertEntry]] = []
    for name in names:
        file = observation.files[name]
        for alert in parse_alerts(name, file):
            order = alert.at_s if alert.at_s is not None else as_number(file.get("started_at")) or 0.0
            alerts.append((order, {"part": alert.part, "at": alert.at_s, "text": alert.text}))
    return [alert for _, alert in sorted(alerts, key=lambda entry: entry[0])[-ALERTS_MAX:]]
