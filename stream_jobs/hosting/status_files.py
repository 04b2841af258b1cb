"""How an engine process and the processes of jobs find each other: by their status files in the run directory."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.status.base import ServiceState, Status
from edgewater.status.decoding import load_status
from edgewater.status.jobs import (
    STOPPED_JOB,
    CatalogJobs,
    DerivedTableEntry,
    EngineStatus,
    FailureEntry,
    RunnerEntry,
    WorkerStatus,
)
from edgewater.status.services import UpStatus

if TYPE_CHECKING:
    from stream_jobs.worker.settings import WorkerSettings


STOP_TIMEOUT_S = 3.0
"""How long an engine may take for its last checkpoints."""
_ENGINE = "engine"
_WORKER = "worker"


def can_share_engine(settings: WorkerSettings) -> bool:
    """Return True if a job asks for the default worker's engine, and that engine can find the job's status."""
    return settings.shared_engine and bool(settings.run_dir) and settings.name.startswith(_WORKER)


def get_engine_name(worker: str) -> str:
    """Return the name of the engine process of the default worker called `worker`."""
    return _ENGINE if worker == _WORKER else f"{_ENGINE}-{worker}"


def read_engine_statuses(run_dir: str) -> list[EngineStatus]:
    """Return the statuses of the engine processes that are alive."""
    return _read_live_statuses(run_dir, _ENGINE, EngineStatus)


def read_catalogs(run_dir: str) -> list[CatalogJobs]:
    """Return which jobs the lake has, according to each live worker that knows."""
    return [worker.catalog for worker in _read_live_statuses(run_dir, _WORKER, WorkerStatus) if worker.catalog]


def list_running_jobs(run_dir: str) -> set[str]:
    """Return the names of the jobs that have a live process."""
    return {worker.job for worker in _read_live_statuses(run_dir, _WORKER, WorkerStatus)}


def read_stopped_jobs(run_dir: str) -> dict[str, str]:
    """Return the default worker's warning about each job that has no process, by the job's name."""
    workers = _read_live_statuses(run_dir, _WORKER, WorkerStatus)
    started = {worker.job for worker in workers}
    for stack in _read_live_statuses(run_dir, "up", UpStatus):
        for service in stack.services:
            if service["name"].startswith(f"{_WORKER}-"):
                status = load_status(run_dir, service["name"], WorkerStatus)
                if status is None or not status.job:
                    return {}  # A file that `up` is still loading may hold any of the jobs.
                started.add(status.job)

    warnings = {}
    for worker in workers:
        for notice in worker.notices:
            if notice["kind"] == STOPPED_JOB and notice["name"] not in started:
                warnings[notice["name"]] = notice["text"]
    return warnings


def read_runner_offers(run_dir: str) -> list[tuple[str, RunnerEntry]]:
    """Return the job's name and the offer of each live process that has stateful steps for an engine."""
    workers = _read_live_statuses(run_dir, _WORKER, WorkerStatus)
    return [(worker.job, worker.runner) for worker in workers if worker.runner]


def _read_live_statuses[S: Status](run_dir: str, prefix: str, status_type: type[S]) -> list[S]:
    if not run_dir:
        return []

    statuses = []
    for path in sorted(Path(run_dir).glob(f"{prefix}*.json")):
        status = load_status(run_dir, path.stem, status_type)
        if status is None or status.state == "stopped":
            continue
        if status.is_writer_alive():
            statuses.append(status)
    return statuses


def list_table_failures(tables: Iterable[DerivedTableEntry], job_id: str) -> list[FailureEntry]:
    """Return the entries of `failing` for a job's SQL tables that fail or are paused. Steps report themselves."""
    failures: list[FailureEntry] = []
    for table in tables:
        if table["job_id"] == job_id and table["problem"] and table["kind"] != "keyed":
            name = table["table"]
            error = f"table {name}: {table['problem']}"
            failures.append({"step": name, "table": name, "batches": 0, "last_error": error})
    return failures


def merge_fields(*parts: Mapping[str, Any]) -> dict[str, Any]:
    """Combine the status fields of the parts that run one job: add the counts and failures, and derive the state."""
    merged: dict[str, Any] = {}
    failing = {}
    for part in parts:
        merged.update(part)
        for failure in part.get("failing", ()):
            failing[failure["step"], failure["last_error"]] = failure

    waiting_for = next((part["waiting_for"] for part in parts if part.get("waiting_for")), "")
    is_stopped = any(part.get("state") == "stopped" for part in parts)

    state: ServiceState
    if is_stopped:
        state = "stopped"
    elif waiting_for:
        state = "waiting"
    else:
        state = "running"
    return merged | {
        "state": state,
        "waiting_for": waiting_for,
        "stalled": next((part["stalled"] for part in parts if part.get("stalled")), ""),
        "rows_landed": sum(part.get("rows_landed", 0) for part in parts),
        "dead_letters": sum(part.get("dead_letters", 0) for part in parts),
        "keys": sum(part.get("keys", 0) for part in parts),
        "failing": [*failing.values()],
        "notices": [notice for part in parts for notice in part.get("notices", ())],
    }
