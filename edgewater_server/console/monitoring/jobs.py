"""Build the data of the jobs page. Each failure is listed once, although a table, an engine and a worker report it."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from edgewater.status.services import UpStatus
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.reader import observe_services
from edgewater_server.status.report_types import StatusReport, StepFailure
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.cluster.hosts import FIRST_HOST, qualify_name

from .dead_letters import DeadLetterSummary, summarize_dead_letters
from .status_poller import StatusPoller

_WORKER_PREFIX = "worker-"
_STEP_KINDS = ("batch", "keyed")
_FIX_FILE = "Fix and save the job's file."

_Table = Mapping[str, Any]
"""The result of `TableDescription.to_json()`, with `is_paused`."""


@dataclass(frozen=True, slots=True)
class _Failure:
    """A notice on the page. `at` is when it last happened, if that is known."""

    job: str
    title: str
    error: str
    advice: str = ""
    at: float | None = None
    dead_letters: int = 0


def build_jobs_page(poller: StatusPoller, snapshot: InternalSnapshot, tables: Sequence[_Table]) -> dict[str, object]:
    """Return the workers, their Kafka sources, the failures of their jobs, the `tables`, and the dead letters."""
    report = poller.get_status()
    letters = summarize_dead_letters(snapshot)
    if report is not None:
        tables = _add_reported_problems(report, tables)

    failures = [*_find_step_and_table_failures(report, tables, letters)]
    jobs = []
    sources = []
    if report is not None:
        services = observe_services(poller.directory)
        failures = [*_find_broken_files(report, services), *failures]
        # A failing step or a broken file is the reason why its process has ended.
        explained = {failure.job for failure in failures}
        failures += [failure for failure in _find_failing_workers(report, services) if failure.job not in explained]
        jobs = _list_workers(report, {failure.job for failure in failures})
        sources = [source for service in report["bridges"] for source in service["kafka_sources"]]
    return {
        "jobs": jobs,
        "sources": sources,
        "failures": [*map(asdict, failures)],
        "tables": tables,
        "letters": letters,
    }


def _add_reported_problems(report: StatusReport, tables: Sequence[_Table]) -> list[_Table]:
    """Add the problems that the lake does not record because only a service notices them, such as a broken view."""
    problems = {
        (warning["job"], warning["name"]): warning["text"].partition(" cannot be read: ")[2]
        for warning in report["warnings"]
        if warning["kind"] == "view"
    }
    for (job, name), failure in _collect_latest_failures(report).items():
        problems[job, name] = failure["last_error"].removeprefix(f"table {name}: ")

    completed = []
    for table in tables:
        problem = problems.get((table["job"], table["table"]))
        if not problem or table["problem"] or table["kind"] in _STEP_KINDS:
            completed.append(table)
        elif table["kind"] == "view":
            completed.append({**table, "problem": problem, "queries_see": "an error"})
        else:
            completed.append({**table, "problem": problem})
    return completed


def _list_workers(report: StatusReport, failing_jobs: set[str]) -> list[dict[str, object]]:
    processes = {process["name"]: process for process in report["processes"]}
    workers: list[dict[str, object]] = []
    for worker in report["workers"]:
        process = processes[worker["name"]]
        is_failing = process["state"] == "running" and worker["job"] in failing_jobs
        workers.append(
            {
                "name": worker["name"],
                "job": worker["job"],
                "rows": worker["rows"],
                "rows_per_s": worker["rows_per_s"],
                "lag_records": worker["lag_records"],
                "keys": worker["keys"],
                "queries": worker["queries"],
                "state": "failing" if is_failing else process["state"],
                "detail": process["detail"],
            }
        )
    return workers


def _get_job_name(report: StatusReport, service: str) -> str:
    """A worker that has never loaded its file has not named its job, but `up` names the worker after the file."""
    reported = next((worker["job"] for worker in report["workers"] if worker["name"] == service), "")
    return reported or service.removeprefix(_WORKER_PREFIX)


def _find_broken_files(report: StatusReport, services: StackObservation) -> Iterator[_Failure]:
    for up in services.select_alive(UpStatus).values():
        for entry in up.saved_files:
            if "worker" in entry:
                job = _get_job_name(report, qualify_name(entry["worker"], up.host_name or FIRST_HOST))
                yield _Failure(job, f"The file of job {job} cannot be loaded", entry["warning"], _FIX_FILE)


def _find_failing_workers(report: StatusReport, services: StackObservation) -> Iterator[_Failure]:
    workers = {worker["name"] for worker in report["workers"]}
    starting = {process["name"] for process in report["processes"] if process["state"] == "starting"}
    for up in services.select_alive(UpStatus).values():
        retried = [service["name"] for service in up.services if "failure" in service]
        starting.difference_update(qualify_name(name, up.host_name or FIRST_HOST) for name in retried)

    for problem in report["problem_details"]:
        service = problem["part"]
        is_worker = service in workers or service.startswith(_WORKER_PREFIX)
        if problem["kind"] == "service" and is_worker and service not in starting:
            job = _get_job_name(report, service)
            yield _Failure(job, f"Job {job} does not work", problem["text"])


def _find_step_and_table_failures(
    report: StatusReport | None, tables: Sequence[_Table], letters: DeadLetterSummary
) -> Iterator[_Failure]:
    reported = {} if report is None else _collect_latest_failures(report)
    sql_tables = {(table["job"], table["table"]) for table in tables if table["kind"] not in _STEP_KINDS}
    counts = {(source["job"], source["step"]): source["count"] for source in letters["sources"]}

    step_errors = set()
    for (job, name), failure in reported.items():
        error = failure["last_error"]
        if (job, name) not in sql_tables:
            step_errors.add((job, error))
            title = f"Step {name} of job {job} is failing"
            yield _Failure(job, title, error, _FIX_FILE, failure["at"], counts.get((job, name), 0))

    for table in tables:
        job = table["job"]
        if table["problem"] and (job, table["problem"]) not in step_errors:
            state = "paused" if table["is_paused"] else "failing"
            yield _Failure(job, f"Table {table['table']} of job {job} is {state}", table["problem"])


def _collect_latest_failures(report: StatusReport) -> dict[tuple[str, str], StepFailure]:
    """Return one failure for each job and step or table. A job may have several workers."""
    failures = [(worker["job"], failure) for worker in report["workers"] for failure in worker["failing"]]
    failures.sort(key=lambda item: item[1]["at"] or 0.0)
    latest = {(job, failure["step"]): failure for job, failure in failures}
    return dict(sorted(latest.items()))
