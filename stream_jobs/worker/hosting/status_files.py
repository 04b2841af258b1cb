"""How an engine process and the processes of jobs find each other: by their status files in the run directory."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.system.process_state import is_alive
from edgewater.system.status_file import read_status

if TYPE_CHECKING:
    from stream_jobs.worker.settings import WorkerSettings

__all__ = [
    "STOP_TIMEOUT_S",
    "can_share_engine",
    "get_engine_name",
    "list_table_failures",
    "merge_fields",
    "read_catalog_statuses",
    "read_engine_statuses",
    "read_runner_statuses",
]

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


def read_engine_statuses(run_dir: str) -> list[dict[str, Any]]:
    """Return the statuses of the engine processes that are alive."""
    return _read_live_statuses(run_dir, f"{_ENGINE}*.json", "jobs")


def read_catalog_statuses(run_dir: str) -> list[dict[str, Any]]:
    """Return the statuses of the live workers that say which jobs the lake has."""
    return _read_live_statuses(run_dir, f"{_WORKER}*.json", "catalog")


def read_runner_statuses(run_dir: str) -> list[dict[str, Any]]:
    """Return the statuses of the live processes that offer stateful steps to an engine."""
    return _read_live_statuses(run_dir, f"{_WORKER}*.json", "runner")


def _read_live_statuses(run_dir: str, pattern: str, key: str) -> list[dict[str, Any]]:
    paths = sorted(Path(run_dir).glob(pattern)) if run_dir else []
    statuses = [read_status(run_dir, path.stem) or {} for path in paths]
    running = [status for status in statuses if key in status and status.get("state") != "stopped"]
    return [status for status in running if is_alive(status["pid"], status["at"])]


def list_table_failures(tables: list[dict[str, Any]], job_id: str) -> list[dict[str, Any]]:
    """Return the entries of `failing` for a job's SQL tables that fail or are paused. Steps report themselves."""
    return [
        {
            "step": table["table"],
            "table": table["table"],
            "batches": 0,
            "last_error": f"table {table['table']}: {table['problem']}",
        }
        for table in tables
        if table["job_id"] == job_id and table["problem"] and table["kind"] != "keyed"
    ]


def merge_fields(*parts: dict[str, Any]) -> dict[str, Any]:
    """Combine the status fields of the parts that run one job: add the counts and failures, and derive the state."""
    merged = {key: value for part in parts for key, value in part.items()}
    waiting_for = next((part["waiting_for"] for part in parts if part.get("waiting_for")), "")
    is_stopped = any(part.get("state") == "stopped" for part in parts)
    failing = {
        (failure["step"], failure["last_error"]): failure for part in parts for failure in part.get("failing", ())
    }
    if is_stopped:
        state = "stopped"
    elif waiting_for:
        state = "waiting"
    else:
        state = "running"
    return merged | {
        "state": state,
        "waiting_for": waiting_for,
        "rows_landed": sum(part.get("rows_landed", 0) for part in parts),
        "dead_letters": sum(part.get("dead_letters", 0) for part in parts),
        "keys": sum(part.get("keys", 0) for part in parts),
        "failing": [*failing.values()],
        "notices": [notice for part in parts for notice in part.get("notices", ())],
    }
