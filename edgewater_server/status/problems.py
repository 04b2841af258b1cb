"""Find the problems of a stack whose processes are running, from its status report.

`edgewater status` and `edgewater doctor` list the problems, and `edgewater up` prints them as they appear and clear. At
most NAMED_MAX devices are named; the rest are counted.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

from .report_types import ProblemEntry, StatusReport

__all__ = ["StackProblem", "find_problems"]

NAMED_MAX = 5
RECENT_DROP_S = 60.0
"""A broker is reported as dropping messages for this long after its last drop."""


@dataclass(frozen=True, slots=True)
class StackProblem:
    """A problem, printed as `subject` and `text`: "function boiler fails: ZeroDivisionError (boiler.py:7)"."""

    part: str
    """The service that reported the problem."""
    subject: str
    text: str
    count: str = ""
    """How often it has happened, as text, if that is counted."""
    kind: str = ""
    """Distinguishes problems with the same subject, for example by the version of the failing code."""
    at_once: bool = False
    """Whether to print the problem immediately, because it is not transient."""
    device: str = ""
    """The affected device, if there is exactly one."""
    mild: bool = False
    """Whether the problem affects only individual devices."""
    about: tuple[str, str] | None = None
    """The kind and the name of what has the problem, such as ("step", "ratio"), unless that is the service itself."""

    def __str__(self) -> str:
        return f"{self.subject} {self.text}" + (f" ({self.count})" if self.count else "")

    def to_entry(self) -> ProblemEntry:
        kind, name = self.about or ("service", self.part)
        return {
            "part": self.part,
            "kind": kind,
            "name": name,
            "device": self.device,
            "mild": self.mild,
            "text": str(self),
        }


def find_problems(document: StatusReport) -> list[StackProblem]:
    """Return the problems of services, functions, jobs, MQTT brokers, deployments and devices, in this order."""
    return [
        *_find_service_problems(document),
        *_find_function_problems(document),
        *_find_job_problems(document),
        *_find_table_problems(document),
        *_find_broker_problems(document),
        *_find_deployment_problems(document),
        *_find_device_problems(document),
    ]


def _find_service_problems(document: StatusReport) -> Iterator[StackProblem]:
    brokers = {bridge["name"]: bridge["brokers"] for bridge in document["bridges"]}
    for process in document["processes"]:
        name = process["name"]
        detail = process["detail"]
        if process["state"] not in ("running", "waiting", "standby"):
            continue
        if detail:
            yield from _explain_blocked_service(document, name, detail)
            continue
        for broker in brokers.get(name, ()):
            if broker["state"] != "connected":
                yield StackProblem(name, f"{name}: MQTT broker {broker['broker']}", f"is {broker['state']}")


def _explain_blocked_service(document: StatusReport, service: str, detail: str) -> Iterator[StackProblem]:
    """Yield a problem for each failing receiver of a service, and one for the service if more than that is wrong."""
    explained = []
    for receiver in document["failing_receivers"]:
        if receiver["part"] == service:
            section = f"[to.{receiver['name']}]"
            explained.append(f"{section}: {receiver['reason']}")
            yield StackProblem(
                service, f"receiver {section}", f"fails: {receiver['reason']}", about=("receiver", receiver["name"])
            )
    if detail != f"waits for {'; '.join(explained)}":
        yield StackProblem(service, service, f"does not work: {detail}")


def _find_function_problems(document: StatusReport) -> Iterator[StackProblem]:
    for function in document["functions"]:
        if function["last_error"]:
            count = (
                f"{function['failed']:,} of {count_of(function['calls'], 'call')} failed" if function["failed"] else ""
            )
            text = f"fails: {function['last_error']}"
            yield StackProblem(
                function["part"],
                f"function {function['name']}",
                text,
                count,
                function["version"],
                at_once=True,
                device=function["device"],
                about=("function", function["name"]),
            )


def _find_job_problems(document: StatusReport) -> Iterator[StackProblem]:
    tables = {(table["job"], f"table {table['table']}: {table['problem']}") for table in document["tables"]}
    for worker in document["workers"]:
        for failure in worker["failing"]:
            if (worker["job"], failure["last_error"]) in tables:
                continue  # It is listed as a problem of the table.
            yield StackProblem(
                worker["name"],
                f"step {failure['step']} of job {worker['job']}",
                f"fails: {failure['last_error']}",
                count_of(failure["batches"], "dead letter") if failure["batches"] else "",
                at_once=True,
                about=("step", failure["step"]),
            )


def _find_table_problems(document: StatusReport) -> Iterator[StackProblem]:
    step_errors = {failure["last_error"] for worker in document["workers"] for failure in worker["failing"]}
    for table in document["tables"]:
        subject = f"table {table['table']} of job {table['job']}"
        problem = table["problem"]
        if problem and problem not in step_errors:
            text = f"is {problem}" if problem.startswith("paused") else f"fails: {problem}"
            yield StackProblem(table["part"], subject, text, at_once=True, about=("table", table["table"]))


def _find_broker_problems(document: StatusReport) -> Iterator[StackProblem]:
    for broker in document["brokers"]:
        if broker["last_drop_at"] is not None and document["at"] - broker["last_drop_at"] < RECENT_DROP_S:
            yield StackProblem(
                broker["name"],
                broker["name"],
                f"drops messages: {broker['last_drop']}",
                count_of(broker["dropped"], "time"),
            )


def _find_deployment_problems(document: StatusReport) -> Iterator[StackProblem]:
    for problem in document["deployment_problems"]:
        is_about_devices = problem["kind"] == "devices"
        subject = f"{'deployment' if is_about_devices else 'the rollout of'} {problem['deployment']}"
        yield StackProblem(
            "controller", subject, problem["text"], mild=is_about_devices, about=("deployment", problem["deployment"])
        )


def _find_device_problems(document: StatusReport) -> Iterator[StackProblem]:
    devices = document["devices"]
    local_devices = {function["device"] for function in document["functions"]}
    problems = []
    for device in devices["devices"]:
        subject = f"device {device['device']}"
        about = ("device", device["device"])
        if device["silent"] and device["seen_at"] is not None:
            text = f"is silent: it was last seen {format_duration(document['at'] - device['seen_at'])} ago"
            text += f", and usually sends every {format_duration(device['usual_s'])}" if device["usual_s"] else ""
            problems.append(
                StackProblem(
                    device["part"], subject, text, kind="silent", device=device["device"], mild=True, about=about
                )
            )
        elif device["problem"] and not device["ended"] and device["device"] not in local_devices:
            text = f"has a problem: {device['problem']}"
            problems.append(
                StackProblem(device["part"], subject, text, device=device["device"], mild=True, about=about)
            )
    yield from problems[:NAMED_MAX]
    # The report lists only some devices. Of the others, one may be counted both as silent and as having a problem.
    unlisted_silent = devices["silent"] - sum(device["silent"] for device in devices["devices"])
    unlisted_failing = devices["with_problem"] - sum(bool(device["problem"]) for device in devices["devices"])
    unnamed = len(problems) + max(0, unlisted_silent, unlisted_failing) - NAMED_MAX
    if problems and unnamed > 0:
        yield StackProblem(
            problems[0].part,
            count_of(unnamed, "more device"),
            f"{'is silent or has' if unnamed == 1 else 'are silent or have'} a problem: edgewater devices",
            mild=True,
            about=("device", ""),
        )
