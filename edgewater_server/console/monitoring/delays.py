"""Find the reasons why the lake's newest rows may not be what the devices measure now.

A page says "Live" only while there is none. Problems that delay no reading, such as a failing mail server or a paused
rollout, are not among them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NotRequired, TypedDict

from edgewater.status.jobs import EngineStatus, WorkerStatus
from edgewater.status.kinds import get_service_kind
from edgewater.status.services import UpStatus
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report_types import StatusReport

__all__ = ["NOT_RUNNING", "Delay", "list_delays"]

LAG_MAX_S = 30.0
BACKLOG_BATCHES_MAX = 10
"""A device that is up to date has some seconds of batches that wait for their acknowledgement. For a fast one that is
more than this, so a page mentions a backlog only if the device's values are old too."""
_DELAYING_KINDS = ("service", "disk", "step", "table")
_DEFAULT_JOB = "readings"


class Delay(TypedDict):
    """What is behind, and the Unix time since which, if that is known.

    With a `device`, only that one is affected, and `text` continues a sentence that starts with its name.
    With `only_results`, the readings are current, and only the results of a job are not.
    """

    text: str
    since: float | None
    device: str
    only_results: NotRequired[bool]


NOT_RUNNING: Delay = {"text": "Edgewater is not running, so no new data arrives", "since": None, "device": ""}


def list_delays(report: StatusReport, observation: StackObservation) -> list[Delay]:
    """Return the delays of the services, and then those of the devices that the report lists."""
    if not any(process["alive"] for process in report["processes"] if process["name"] != "console"):
        written = [process["wrote"] for process in report["processes"] if process["name"] != "console"]
        return [{**NOT_RUNNING, "since": max(filter(None, written), default=None)}]
    return [*_find_service_delays(report, observation), *_find_lags(report, observation), *_find_device_delays(report)]


def _find_service_delays(report: StatusReport, observation: StackObservation) -> Iterator[Delay]:
    harmless = {
        process["name"] for process in report["processes"] if not get_service_kind(process["kind"]).delays_readings
    }
    job_services = _list_job_services(observation)

    for problem in report["problem_details"]:
        if problem["kind"] in _DELAYING_KINDS and problem["part"] not in harmless:
            only_results = problem["kind"] == "table" or problem["part"] in job_services
            yield _make_delay(problem["text"], problem["since"], only_results=only_results)


def _list_job_services(observation: StackObservation) -> set[str]:
    """Return the services that only run users' jobs. The default job stores the readings without them."""
    names = set(observation.select(EngineStatus))
    for name, worker in observation.select(WorkerStatus).items():
        if worker.job not in ("", _DEFAULT_JOB):
            names.add(name)

    # A worker that is starting has not reported its job yet, but `up` names it after the job's file.
    for stack in observation.select(UpStatus).values():
        names.update(service["name"] for service in stack.services if service["name"].startswith("worker-"))
    return names


def _make_delay(text: str, since: float | None, *, only_results: bool) -> Delay:
    delay = Delay(text=text, since=since, device="")
    if only_results:
        delay["only_results"] = True
    return delay


def _find_lags(report: StatusReport, observation: StackObservation) -> Iterator[Delay]:
    job_services = _list_job_services(observation)
    statuses = observation.select(WorkerStatus)
    for worker in report["workers"]:
        # The age of the rows themselves would count an import of last year's readings as a delay.
        freshness = statuses[worker["name"]].freshness
        lag_s = freshness.get("since_log_p50_s") or 0.0
        if lag_s > LAG_MAX_S and worker["lag_records"] and observation.alive.get(worker["name"]):
            text = f"job {worker['job']} is {format_duration(lag_s)} behind"
            yield _make_delay(text, None, only_results=worker["name"] in job_services)


def _find_device_delays(report: StatusReport) -> Iterator[Delay]:
    for device in report["devices"]["devices"]:
        backlog = device["backlog_batches"] or 0
        if device["silent"]:
            yield {"text": "is silent", "since": device["seen_at"], "device": device["device"]}
        elif backlog > BACKLOG_BATCHES_MAX and not device["ended"]:
            text = f"has not yet sent {count_of(backlog, 'batch', 'batches')}"
            yield {"text": text, "since": None, "device": device["device"]}
        elif device["stuck_call"]:
            yield {"text": f"waits: function {device['stuck_call']}", "since": None, "device": device["device"]}
