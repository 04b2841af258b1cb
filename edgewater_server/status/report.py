"""Build the status report that `edgewater status --json` prints, from the services' status files.

`report_types.py` defines its structure. This module reads no files and no clock.

The services' own counters are only indicative; the lake and the log are authoritative.
"""

from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from edgewater.status.brokers import MqttStatus
from edgewater.status.conditions import Condition
from edgewater.status.ingest import DevicesStatus, MappingStatus, SourceStatus
from edgewater.status.jobs import TableHostStatus, WorkerStatus
from edgewater.status.services import ControllerStatus, DeploymentProblem, UpStatus
from edgewater.status.unread_topics import TOPICS_MAX, UnreadTopicEntry

from .alarm_summary import find_alarm_status, list_failing_receivers
from .dead_letter_warnings import list_dead_letter_warnings
from .device_stats import collect_device_stats
from .device_warnings import list_drop_warnings, list_grace_warnings, list_stuck_call_warnings
from .host_problems import add_host_problems
from .job_summary import is_outdated_stop
from .observation import StackObservation
from .problems import find_service_problems, name_device_problems
from .report_types import (
    AlertEntry,
    HostEntry,
    MaintenanceStats,
    ProblemEntry,
    ProcessStatus,
    StackSummary,
    StatusReport,
    TableEntry,
    WarningEntry,
)
from .service_health import describe_process, find_process_problems, list_supervised_services
from .throughput import get_bridge_stats, get_broker_stats, get_worker_stats, list_function_stats
from .warnings import collect_warnings, find_disk_warnings

ALERTS_MAX = 50


def build_status_report(now: StackObservation, before: StackObservation | None) -> StatusReport:
    """Return the report for the observation `now`. Rates are computed against `before`.

    Each process writes a status file under its own name. The file "up" belongs to `edgewater up`, and lists the
    services that it supervises.
    """
    document = describe_services(now, before)
    for condition in find_conditions(now, document):
        _add_condition(document, condition)
    return document


def describe_services(now: StackObservation, before: StackObservation | None) -> StatusReport:
    """Return the report without any condition, for a caller that needs none, or finds them itself."""
    stack, running = _find_stack(now)
    processes = _describe_processes(now, stack, running=running)
    statuses = {process["name"]: now.files[process["name"]] for process in processes if process["name"] in now.files}
    alarms = find_alarm_status(now)

    def select[S: Status](status_type: type[S]) -> list[tuple[str, S]]:
        return [(name, status) for name, status in statuses.items() if isinstance(status, status_type)]

    return {
        "directory": now.directory,
        "at": now.at_s,
        "ok": True,
        "conditions": [],
        "problems": [],
        "problem_details": [],
        "warnings": [],
        "notes": [],
        "unread_topics": _collect_unread_topics(now),
        "stack": _describe_stack(stack, running=running),
        "hosts": _describe_hosts(now),
        "processes": processes,
        "brokers": [get_broker_stats(name, broker) for name, broker in select(MqttStatus)],
        "bridges": [get_bridge_stats(name, source, now, before) for name, source in select(SourceStatus)],
        "workers": [get_worker_stats(name, worker, now, before) for name, worker in select(WorkerStatus)],
        "tables": _collect_tables(now),
        "functions": list_function_stats(now),
        "lake": now.lake.copy(),
        # "alarms" has the services' own alerts, such as a full disk. "alarms_open" counts alarms of the user's rules.
        "alarms": _collect_alerts(now),
        "alarm_rules": alarms.alarms_watched,
        "alarms_open": alarms.alarms_open or 0,
        "open_alarms": list(alarms.open_alarms),
        "exports": list(alarms.exports),
        "failing_receivers": list_failing_receivers(now),
        "devices": collect_device_stats(now),
        "deployment_problems": _collect_deployment_problems(now),
        "upkeep": _describe_maintenance(now),
    }


def find_conditions(now: StackObservation, document: StatusReport) -> list[Condition]:
    """Return all that is wrong, with only the first devices by name. `document` is of `now`."""
    devices = document["devices"]
    conditions = find_server_conditions(now, document)
    if any(entry["alive"] for entry in document["processes"]):
        conditions += name_device_problems(document)
    conditions += list_stuck_call_warnings(devices)
    return conditions + list_drop_warnings(devices["devices"], now.at_s)[:WARNINGS_MAX]


def find_server_conditions(now: StackObservation, document: StatusReport) -> list[Condition]:
    """Return the conditions of the processes, and those that the services report. `document` is of `now`."""
    stack, running = _find_stack(now)
    conditions = find_process_problems(now, document["processes"], stack, running=running)
    if any(entry["alive"] for entry in document["processes"]):
        conditions += find_service_problems(now, document)

    conditions += find_disk_warnings(now, document["processes"])
    conditions += [warning for warning in collect_warnings(now) if not is_outdated_stop(warning, document)]
    conditions = add_host_problems(now, conditions) + list_dead_letter_warnings(now)
    return conditions + list_grace_warnings(now, document["devices"])


def _add_condition(document: StatusReport, condition: Condition) -> None:
    """Add a condition to `conditions`, and to the keys that list its level."""
    entry: ProblemEntry = {
        "key": condition.key,
        "part": condition.part,
        "kind": condition.kind,
        "name": condition.part if condition.kind == "service" else condition.name,
        "device": condition.device,
        "mild": condition.mild,
        "since": condition.since,
        "text": str(condition),
    }
    document["conditions"].append({**entry, "level": condition.level})

    if condition.level == "problem":
        document["ok"] = False
        document["problems"].append(entry["text"])
        document["problem_details"].append(entry)
        return

    warning: WarningEntry = {
        "part": condition.part,
        "setting": condition.setting,
        "kind": condition.kind,
        "name": condition.name,
        "nearest": condition.nearest,
        "job": condition.job,
        "text": entry["text"],
    }
    document["notes" if condition.level == "note" else "warnings"].append(warning)


def _find_stack(now: StackObservation) -> tuple[UpStatus | None, bool]:
    """Return the status of `edgewater up`, if there is one, and whether it is running."""
    stack = now.get_status(now.up_name, UpStatus)
    if stack is None or not stack.pid:
        return None, False  # If its status is unreadable, that does not mean that nothing runs.
    return stack, now.get_running_up() is not None


def _describe_processes(now: StackObservation, stack: UpStatus | None, *, running: bool) -> list[ProcessStatus]:
    """Describe `up`, then its services in the order of their start, and then the others by name."""
    supervised = list_supervised_services(now)
    others = now.files.keys() - now.select(DevicesStatus).keys() - supervised.keys()
    names = sorted([*supervised, *sorted(others)], key=lambda name: not now.get_status(name, UpStatus))
    processes = [describe_process(name, now, supervised.get(name)) for name in names if name]

    if stack is not None and not running:
        # The broker and the log do not write a "stopped" status when they exit.
        return [entry | {"state": "stopped"} if entry["state"] == "down" else entry for entry in processes]
    return processes


def _describe_stack(stack: UpStatus | None, *, running: bool) -> StackSummary | None:
    if stack is None:
        return None
    return {
        "state": stack.state if running else "stopped",
        "since": stack.started_at,
        "mqtt_url": stack.mqtt_url,
        "http_urls": list(stack.http_urls),
        "bootstrap_servers": stack.bootstrap_servers,
        "lake": stack.lake,
    }


def _describe_hosts(observation: StackObservation) -> list[HostEntry]:
    return [
        {
            "name": host.name,
            "state": host.state.value,
            "release": host.release,
            "broker": host.entry.broker,
            "heard_at": host.heard_at,
            "is_own": host.is_own,
            "local_devices": [
                service.status.device for service in host.services.values() if isinstance(service.status, AgentStatus)
            ],
        }
        for host in observation.hosts
    ]


def _collect_tables(observation: StackObservation) -> list[TableEntry]:
    """Return the tables that the running engines describe, each once."""
    tables: dict[str, TableEntry] = {}
    for name, host in observation.select_alive(TableHostStatus).items():
        for table in host.tables:
            tables[table["table"]] = {
                "part": name,
                "table": table["table"],
                "job": table["job"],
                "kind": table["kind"],
                "refresh": table["refresh"],
                "queries_see": table["queries_see"],
                "problem": table["problem"],
                "notes": table["notes"],
            }
    return [*tables.values()]


def _collect_unread_topics(observation: StackObservation) -> list[UnreadTopicEntry]:
    topics: list[UnreadTopicEntry] = []
    for status in observation.select_alive(Status).values():
        if isinstance(status, MqttStatus | MappingStatus) and status.state != "stopped":
            topics += status.unread_topics[:TOPICS_MAX]
    return topics


def _collect_deployment_problems(observation: StackObservation) -> list[DeploymentProblem]:
    controller = observation.select_alive(ControllerStatus).get("controller")
    return [] if controller is None else list(controller.deployment_problems)


def _describe_maintenance(observation: StackObservation) -> MaintenanceStats:
    """Return the report's `upkeep` section.

    Only the worker that is elected for maintenance trims the log, so `log_kept_from` is empty until such a worker has
    checked it.
    """
    kept_from: dict[str, list[int | str]] = {}
    for worker in observation.select_alive(WorkerStatus).values():
        if worker.upkeep is not None and worker.upkeep.get("elected"):
            for partition, (offset, reason) in worker.upkeep.get("log_kept_from", {}).items():
                kept_from[partition] = [offset, reason]
    return {"log_kept_from": kept_from}


def _collect_alerts(observation: StackObservation) -> list[AlertEntry]:
    """Return the latest alerts of all services, oldest first. An alert without a time sorts by its process's start."""
    alerts: list[tuple[float, AlertEntry]] = []
    for name, file in observation.files.items():
        for at_s, text in file.list_alerts():
            order = at_s if at_s is not None else file.started_at or 0.0
            alerts.append((order, {"part": name, "at": at_s, "text": text}))
    return [alert for _, alert in sorted(alerts, key=lambda entry: entry[0])[-ALERTS_MAX:]]
