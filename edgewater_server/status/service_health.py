"""Determine the state of each service's process, and describe those that are not running properly."""

from __future__ import annotations

import shlex

from edgewater.system.status_file import STATUS_BYTES_MAX
from edgewater.text.units import format_duration

from .problems import StackProblem
from .raw_values import StackObservation, StatusFields, as_int, as_mappings, as_number, as_string, as_strings
from .report_types import ProcessStatus

__all__ = ["describe_agent_problem", "describe_process", "find_process_problems", "is_disk_full"]

STALE_S = 6.5
"""A service to which nothing happens writes its status every 2 s."""
SLOW_STALE_S = 15.0
"""The limit for a status that comes through the log, which is a few seconds old at best, and for _QUERYING_SERVICES."""
_QUERYING_SERVICES = ("alarms", "console", "controller")
"""These run users' queries or describe whole fleets, which may delay their status for seconds."""
DISK_FULL_BYTES = 2 * STATUS_BYTES_MAX


def describe_process(name: str, observation: StackObservation, service: StatusFields | None) -> ProcessStatus:
    """Return a service's entry in the report. `service` is its entry in the status of `up`, with pid and restarts."""
    file = observation.files.get(name)
    started_pid = 0 if service is None else as_int(service.get("pid"))
    if file is not None and started_pid and as_int(file.get("pid")) != started_pid:
        file = None  # The file is from the previous process.
    alive = observation.alive.get(name, False) if file is not None else bool(started_pid)
    age_s = None if file is None else observation.at_s - (as_number(file.get("at")) or 0.0)
    runs_queries = name in _QUERYING_SERVICES or "alarms_watched" in (file or {})
    is_slow = runs_queries or observation.get_remote_service(name) is not None
    stale_s = SLOW_STALE_S if is_slow else STALE_S
    return {
        "name": name,
        "state": _derive_state(file, alive=alive, age_s=age_s, stale_s=stale_s),
        "detail": "" if file is None or not alive else _describe_blocker(file),
        "pid": started_pid or None if file is None else as_int(file.get("pid")),
        "alive": alive,
        "since": None if file is None else as_number(file.get("started_at")),
        "wrote": None if file is None else as_number(file.get("at")),
        "restarts": None if service is None else as_int(service.get("restarts")),
        "memory_bytes": None if file is None else observation.memory_bytes.get(name),
    }


def _derive_state(file: StatusFields | None, *, alive: bool, age_s: float | None, stale_s: float) -> str:
    """Return the state that the service reports, or `starting`, `stale` or `down` if its status file is not current."""
    if file is None or age_s is None:
        return "starting"
    reported = as_string(file.get("state")) or "running"
    if reported == "stopped":
        return "stopped"
    if not alive:
        return "down"
    return "stale" if age_s > stale_s and reported != "starting" else reported


def _describe_blocker(file: StatusFields) -> str:
    """Return what prevents a live service from working, according to its status, or ""."""
    if waiting_for := as_string(file.get("waiting_for")):
        return f"waits for {waiting_for}"
    if "durable_rows" in file and not file.get("ready"):
        return f"MQTT {as_string(file.get('mqtt'))}, log {as_string(file.get('log'))}"
    if "spool_batches" in file and not file.get("connected"):
        return f"not connected: {as_string(file.get('last_error')) or 'no broker yet'}"
    if "spool_batches" in file and file.get("bridge_answered") is False:
        return f"no bridge answers at {as_string(file.get('connected'))}"
    return as_string(file.get("stalled"))


def describe_agent_problem(file: StatusFields) -> str:
    """Return an agent's problem with its connection, its clock or its first failing function, or ""."""
    if detail := _describe_blocker(file):
        return detail
    if file.get("clock") == "not set":
        return "the clock of this device is not set"
    failing = [function for function in as_mappings(file.get("functions")) if function.get("last_error")]
    return f"function {as_string(failing[0].get('name'))}: {as_string(failing[0].get('last_error'))}" if failing else ""


def find_process_problems(
    observation: StackObservation,
    processes: list[ProcessStatus],
    stack: StatusFields | None,
    expected: list[str],
    *,
    running: bool,
) -> list[StackProblem]:
    """Return a problem for each reason why the stack's processes are not all running."""
    if observation.cluster is not None and observation.cluster.problem:
        subject = "the state of the services on other machines"
        return [StackProblem("log", subject, f"is unknown: {observation.cluster.problem}")]
    up = next((process for process in processes if process["name"] == "up"), None)
    if up is not None and not running:
        assert stack is not None, "`up` is listed only if it has a status file"
        if stack.get("state") != "stopped":
            outcome = f"exited unexpectedly (process {up['pid']})"
        elif failure := as_string(stack.get("failure")):
            outcome = f"ended: {failure}"
        else:
            outcome = "was stopped"
        return [StackProblem("up", "nothing", f"runs in {observation.directory}: `edgewater up` {outcome}")]
    if observation.cluster is None and not any(process["alive"] for process in processes):
        return [StackProblem("up", "nothing", f"runs in {observation.directory}")]
    problems = []
    if is_disk_full(observation) and any(process["state"] == "stale" for process in processes):
        text = (
            f"is full ({observation.free_bytes:,} bytes free): "
            "services cannot write their status, so this report is out of date; free some space"
        )
        problems.append(StackProblem("", f"the disk of {observation.directory}/run", text, about=("disk", "stack")))
    services = as_mappings(stack.get("services")) if stack is not None else []
    failures = {as_string(service.get("name")): as_string(service.get("failure")) for service in services}
    for process in processes:
        name = process["name"]
        if failures.get(name):
            problems.append(StackProblem(name, name, f"keeps failing and is being retried: it {failures[name]}"))
        elif text := _describe_bad_state(process, observation, is_expected=name in expected):
            problems.append(StackProblem(name, name, text))
        damage = as_strings(observation.files.get(name, {}).get("damage"))
        problems += [StackProblem(name, name, f"reports that {message}") for message in damage]
    if stack is not None and stack.get("state") == "stopping":
        problems.append(StackProblem("up", "the stack", "is stopping"))
    return problems + _find_missing_services(observation)


def is_disk_full(observation: StackObservation) -> bool:
    return observation.free_bytes is not None and observation.free_bytes < DISK_FULL_BYTES


def _describe_bad_state(process: ProcessStatus, observation: StackObservation, *, is_expected: bool) -> str:
    match process["state"]:
        case "down":
            return f"is down: {_explain_down(process, observation)}"
        case "stale" if not is_disk_full(observation):
            age_s = observation.at_s - (process["wrote"] or 0)
            return f"is stale: process {process['pid']} wrote no status for {age_s:.0f} s"
        case "starting":
            return "is starting again" if process["restarts"] else "is starting"
        case "stopped" if is_expected:
            return "has stopped"
    return ""


def _explain_down(process: ProcessStatus, observation: StackObservation) -> str:
    if (remote := observation.get_remote_service(process["name"])) is None:
        return f"process {process['pid']} is gone"
    return (
        f"it was last heard from {remote.host} {format_duration(remote.unheard_s)} ago; "
        f"if it is gone for good: edgewater status --forget {shlex.quote(process['name'])}"
    )


def _find_missing_services(observation: StackObservation) -> list[StackProblem]:
    if observation.cluster is None:
        return []
    from .coverage import find_missing_services

    return find_missing_services(observation)
