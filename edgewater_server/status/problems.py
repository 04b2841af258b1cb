"""Find the problems of a stack whose processes are running.

`edgewater status` and `edgewater doctor` list the problems, and `edgewater up` prints them as they appear and clear. At
most NAMED_MAX devices are named; the rest are counted.
"""

from collections.abc import Iterable, Iterator

from edgewater.protocol.fixed_phrases import is_exit_problem
from edgewater.protocol.names import label_device
from edgewater.status.conditions import Condition
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

from .host_view import TAKEOVER_S
from .observation import StackObservation
from .report_types import DeviceStats, StatusReport

NAMED_MAX = 5
_KIND_RANKS = {"function": 1, "step": 2, "table": 3, "deployment": 4}
"""The order of the list. The problems of the services themselves come first."""


def find_service_problems(observation: StackObservation, document: StatusReport) -> list[Condition]:
    problems = _drop_repetitions([*_find_reported_problems(observation, document)], document)
    return sorted(problems, key=lambda problem: _KIND_RANKS.get(problem.kind, 0))


def _find_reported_problems(observation: StackObservation, document: StatusReport) -> Iterator[Condition]:
    for process in document["processes"]:
        name = process["name"]
        if (status := observation.files.get(name)) is None:
            continue

        is_working = process["state"] in ("running", "waiting", "standby")
        for problem in status.find_problems(name):
            if problem.kind in ("service", "receiver") and not is_working:
                continue  # The state of its process is the problem.
            # A failing step may be the reason why its process has ended.
            if observation.alive.get(name) or problem.kind == "step":
                yield status.add_start(problem)


def _drop_repetitions(problems: list[Condition], document: StatusReport) -> list[Condition]:
    """List a failure once, although every engine describes a table, and the job's worker reports it too."""
    tables = {table["table"]: table for table in document["tables"]}
    step_errors = {failure["last_error"] for worker in document["workers"] for failure in worker["failing"]}

    def is_repetition(problem: Condition) -> bool:
        if problem.kind == "table":
            table = tables[problem.name]
            return table["part"] != problem.part or table["problem"] in step_errors
        if problem.kind != "step" or problem.name not in tables:
            return False

        # A worker reports a SQL table's problem as that of a step with the table's name.
        table_problem = tables[problem.name]["problem"]
        is_table_listed = bool(table_problem) and table_problem not in step_errors
        return is_table_listed and problem.text.endswith(table_problem)

    return [problem for problem in problems if not is_repetition(problem)]


def _make_device_problem(device: DeviceStats, text: str, cause: str, since: float | None) -> Condition:
    name = device["device"]
    subject = f"device {label_device(name)}"
    return Condition(
        device["part"], subject, text, cause, kind="device", name=name, since=since, device=name, mild=True
    )


def _may_be_moving(device: DeviceStats, document: StatusReport) -> bool:
    """Return True if the device has fallen silent with a host, and still has time to find another."""
    due_at = (device["seen_at"] or 0.0) + 2 * (device["usual_s"] or 0.0)
    gone_at = [host["heard_at"] or 0.0 for host in document["hosts"] if host["state"] in ("stopped", "lost")]
    return any(document["at"] - TAKEOVER_S < at_s <= due_at for at_s in gone_at)


def find_device_problems(devices: Iterable[DeviceStats], document: StatusReport) -> Iterator[Condition]:
    """Yield one problem for each of `devices` that has any. A local agent reports its functions as a service."""
    local_devices = {function["device"] for function in document["functions"]}
    away_devices = {name for host in document["hosts"] if host["state"] != "running" for name in host["local_devices"]}
    for device in devices:
        if device["device"] in away_devices or (device["silent"] and _may_be_moving(device, document)):
            continue  # Its host is the problem.
        if device["silent"] and device["seen_at"] is not None:
            text = f"is silent: it was last seen {format_duration(document['at'] - device['seen_at'])} ago"
            text += f", and usually sends every {format_duration(device['usual_s'])}" if device["usual_s"] else ""
            text += f"; {device['problem']}" if is_exit_problem(device["problem"]) else ""
            yield _make_device_problem(device, text, "silent", device["seen_at"])
        elif device["problem"] and not device["ended"] and device["device"] not in local_devices:
            text = f"has a problem: {device['problem']}"
            yield _make_device_problem(device, text, "reported", device["problem_at"])


def name_device_problems(document: StatusReport) -> Iterator[Condition]:
    """Yield the problems of the first NAMED_MAX devices, and one that counts the other devices."""
    devices = document["devices"]
    problems = [*find_device_problems(devices["devices"], document)]
    yield from problems[:NAMED_MAX]

    # The report lists only some devices. Of the others, one may be counted both as silent and as having a problem.
    unlisted_silent = devices["silent"] - sum(device["silent"] for device in devices["devices"])
    unlisted_failing = devices["with_problem"] - sum(bool(device["problem"]) for device in devices["devices"])
    unnamed = len(problems) + max(0, unlisted_silent, unlisted_failing) - NAMED_MAX
    if problems and unnamed > 0:
        yield Condition(
            problems[0].part,
            count_of(unnamed, "more device"),
            f"{'is silent or has' if unnamed == 1 else 'are silent or have'} a problem: edgewater devices",
            cause="unnamed",
            kind="device",
            mild=True,
        )
