"""Summarize the user's jobs from the workers and tables of a status report."""

from dataclasses import dataclass

from edgewater.status.conditions import Condition
from edgewater.status.jobs import STOPPED_JOB

from .report_types import StatusReport

WORKING = "working"
_BUILTIN_JOB = "readings"
"""Repeated here because `stream_jobs.jobs.job` imports pyarrow, which `status` may not need."""


@dataclass(frozen=True, slots=True)
class JobSummary:
    """One job. `lag_records` is None if it has no worker of its own, and `tables` omits the results of batch steps."""

    name: str
    state: str
    lag_records: int | None
    tables: list[str]


def list_jobs(report: StatusReport) -> list[JobSummary]:
    """Return the jobs that have a worker or a derived table or are stopped, by name."""
    names = {worker["job"] for worker in report["workers"]} | {table["job"] for table in report["tables"]}
    names |= _list_stopped_jobs(report)
    return [_summarize(name, report) for name in sorted(names - {"", _BUILTIN_JOB})]


def is_outdated_stop(warning: Condition, report: StatusReport) -> bool:
    """Return True if `warning` calls a job stopped although it has a process, or `up` may be starting one."""
    if warning.kind != STOPPED_JOB:
        return False

    jobs = {worker["name"]: worker["job"] for worker in report["workers"]}
    for process in report["processes"]:
        is_supervised = process["restarts"] is not None
        job = jobs.get(process["name"])
        if job == warning.job and (process["alive"] or is_supervised):
            return True
        # A worker that is still loading its file has not named its job yet.
        if not job and is_supervised and process["name"].startswith("worker-"):
            return True
    return False


def _list_stopped_jobs(report: StatusReport) -> set[str]:
    return {warning["job"] for warning in report["warnings"] if warning["kind"] == STOPPED_JOB}


def _summarize(name: str, report: StatusReport) -> JobSummary:
    workers = [worker for worker in report["workers"] if worker["job"] == name]
    tables = [table for table in report["tables"] if table["job"] == name]
    worker_names = {worker["name"] for worker in workers}
    states = [process["state"] for process in report["processes"] if process["name"] in worker_names]
    lags = [worker["lag_records"] for worker in workers if worker["lag_records"] is not None]
    if states and "running" not in states:
        state = states[0]
    elif name in _list_stopped_jobs(report):
        state = "stopped"
    elif any(worker["failing"] for worker in workers) or any(table["problem"] for table in tables):
        state = "failing"
    else:
        state = WORKING
    return JobSummary(name, state, sum(lags) if lags else None, sorted(table["table"] for table in tables))
