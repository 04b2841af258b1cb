"""Find the reasons why the lake's newest rows may not be what the devices measure now.

A page says "Live" only while there is none. Problems that delay no reading, such as a failing mail server or a paused
rollout, are not among them. A service's problem counts as a delay unless its source has marked it as harmless.
"""

from collections.abc import Iterator, Sequence
from typing import NotRequired, TypedDict

from edgewater.status.jobs import STOPPED_JOB, EngineStatus, WorkerStatus
from edgewater.status.kinds import get_service_kind
from edgewater.status.services import UpStatus
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.problems import find_service_problems
from edgewater_server.status.report_types import ProblemEntry, StatusReport
from stream_jobs.cluster.hosts import FIRST_HOST, qualify_name

LAG_MAX_S = 30.0
BACKLOG_BATCHES_MAX = 10
"""A device that is up to date has some seconds of batches that wait for their acknowledgement. For a fast one that is
more than this, so a page mentions a backlog only if the device's values are old too."""
_DELAYING_KINDS = ("service", "disk", "link", "step", "table")
_DEFAULT_JOB = "readings"


class Delay(TypedDict):
    """What is behind, and the Unix time since which, if that is known.

    With a `device`, only that one is affected, and `text` continues a sentence that starts with its name.
    With `only_results`, the readings are current, and only the results of a job are not. If it is not known which
    `job` that is, it may be any but the `unaffected_jobs`.
    """

    text: str
    since: float | None
    device: str
    only_results: NotRequired[bool]
    job: NotRequired[str]
    unaffected_jobs: NotRequired[list[str]]


NOT_RUNNING: Delay = {"text": "Edgewater is not running, so no new data arrives", "since": None, "device": ""}


def list_delays(report: StatusReport, observation: StackObservation) -> list[Delay]:
    """Return the delays of the services, and then those of the devices that the report lists."""
    if not any(process["alive"] for process in report["processes"] if process["name"] != "console"):
        written = [process["wrote"] for process in report["processes"] if process["name"] != "console"]
        return [{**NOT_RUNNING, "since": max(filter(None, written), default=None)}]
    return [*_find_service_delays(report, observation), *_find_lags(report, observation), *_find_device_delays(report)]


def list_job_delays(report: StatusReport, delays: Sequence[Delay]) -> list[Delay]:
    """Return those of `delays` that are about jobs, and one for each stopped job, which is otherwise only a warning."""
    job_delays = [delay for delay in delays if delay.get("only_results")]
    for warning in report["warnings"]:
        if warning["kind"] == STOPPED_JOB:
            job = warning["job"]
            job_delays.append(Delay(text=f"job {job} is stopped", since=None, device="", only_results=True, job=job))
    return job_delays


def affects_job(delay: Delay, job: str) -> bool:
    """Return True if one of `list_job_delays()` may hold up the results of `job`."""
    if "job" in delay:
        return delay["job"] == job
    return job not in delay.get("unaffected_jobs", ())


def _find_service_delays(report: StatusReport, observation: StackObservation) -> Iterator[Delay]:
    harmless_services = {
        process["name"] for process in report["processes"] if not get_service_kind(process["kind"]).delays_readings
    }
    harmless_keys = {problem.key for problem in find_service_problems(observation, report) if problem.is_harmless}
    job_services = _list_job_services(observation)

    for problem in report["problem_details"]:
        is_harmless = problem["part"] in harmless_services or problem["key"] in harmless_keys
        if problem["kind"] in _DELAYING_KINDS and not is_harmless:
            if problem["kind"] == "table" or problem["part"] in job_services:
                yield _make_job_delay(problem, report, observation)
            else:
                yield Delay(text=problem["text"], since=problem["since"], device="")


def _list_job_services(observation: StackObservation) -> set[str]:
    """Return the services that only run users' jobs. The default job stores the readings without them."""
    names = set(observation.select(EngineStatus))
    for name, worker in observation.select(WorkerStatus).items():
        if worker.job not in ("", _DEFAULT_JOB):
            names.add(name)

    # A worker that is starting has not reported its job yet, but `up` names it after the job's file.
    for stack in observation.select(UpStatus).values():
        workers = [service["name"] for service in stack.services if service["name"].startswith("worker-")]
        names.update(qualify_name(name, stack.host_name or FIRST_HOST) for name in workers)
    return names


def _make_job_delay(problem: ProblemEntry, report: StatusReport, observation: StackObservation) -> Delay:
    delay = Delay(text=problem["text"], since=problem["since"], device="", only_results=True)
    jobs_by_table = {table["table"]: table["job"] for table in report["tables"]}
    jobs_by_worker = {name: worker.job for name, worker in observation.select(WorkerStatus).items() if worker.job}

    if problem["kind"] == "table":
        delay["job"] = jobs_by_table[problem["name"]]
    elif problem["part"] in jobs_by_worker:
        delay["job"] = jobs_by_worker[problem["part"]]
    elif problem["part"] not in observation.select(EngineStatus):
        # This worker has not loaded its file, so its job is one that no running worker has.
        delay["unaffected_jobs"] = sorted({job for name, job in jobs_by_worker.items() if observation.alive.get(name)})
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
            if worker["name"] in job_services:
                yield Delay(text=text, since=None, device="", only_results=True, job=worker["job"])
            else:
                yield Delay(text=text, since=None, device="")


def _find_device_delays(report: StatusReport) -> Iterator[Delay]:
    for device in report["devices"]["devices"]:
        backlog = device["backlog_batches"] or 0
        if "offline_at" in device:
            yield {"text": "is offline", "since": device["seen_at"], "device": device["device"]}
        elif device["silent"]:
            yield {"text": "is silent", "since": device["seen_at"], "device": device["device"]}
        elif backlog > BACKLOG_BATCHES_MAX and not device["ended"]:
            text = f"has not yet sent {count_of(backlog, 'batch', 'batches')}"
            yield {"text": text, "since": None, "device": device["device"]}
        elif device["stuck_call"]:
            yield {"text": f"waits: function {device['stuck_call']}", "since": None, "device": device["device"]}
