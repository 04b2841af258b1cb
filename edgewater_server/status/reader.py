"""Read the current state of a stack: its status files, the state of their processes, and its lake.

Status files larger than STATUS_BYTES_MAX are ignored.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from edgewater.errors import EdgewaterError, StopError
from edgewater.system.process_state import is_alive, memory_bytes
from edgewater.system.status_file import STATUS_BYTES_MAX
from lake.location import locate_lake

from .alarm_summary import find_alarm_service
from .raw_values import StackObservation, StatusFields
from .report_types import LakeStats

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = [
    "REMOTE_SOURCES",
    "LakeStatsReader",
    "get_lake_location",
    "observe_stack",
    "open_stack_lake",
    "read_service_status",
    "read_status_files",
]

_FILES_MAX = 1000


class RemoteSource(Protocol):
    """The interface of `ClusterFollower`."""

    def wait_until_ready(self) -> None: ...

    def merge(self, local: StackObservation) -> StackObservation: ...

    def note_registry_change(self) -> None: ...


REMOTE_SOURCES: dict[Path, RemoteSource] = {}
"""The cluster that each directory stands for in this process; see `cluster_source.follow_cluster()`."""


def _read_status_file(path: Path) -> StatusFields | None:
    """Return the contents of a status file, or None if it is missing or invalid."""
    try:
        with path.open("rb") as file:
            status = json.loads(file.read(STATUS_BYTES_MAX + 1))
    except (OSError, ValueError, RecursionError):
        return None
    return status if isinstance(status, dict) else None


def _get_timestamp(file: StatusFields) -> float:
    at = file.get("at")
    return at if isinstance(at, float) else 0.0


def _get_pids(files: Mapping[str, StatusFields]) -> dict[str, int]:
    return {name: pid for name, file in files.items() if type(pid := file.get("pid")) is int and pid > 0}


def read_status_files(directory: Path) -> tuple[dict[str, StatusFields], dict[str, bool]]:
    """Return the status files and whether each one's process is alive, both keyed by service name.

    `directory` is a stack's data directory, or a folder that contains status files itself.
    """
    run_dir = directory / "run" if (directory / "run").is_dir() else directory
    files = {
        path.stem: status
        for path in sorted(run_dir.glob("*.json"))[:_FILES_MAX]
        if (status := _read_status_file(path)) is not None
    }
    return files, {name: is_alive(pid, _get_timestamp(files[name])) for name, pid in _get_pids(files).items()}


def observe_stack(directory: Path, read_lake_stats: Callable[[], LakeStats] | None = None) -> StackObservation:
    """Read the current state of the stack in `directory`. Raise StopError if there is no stack.

    If the process follows a cluster, its services are included, and the directory need not exist. The lake is read
    only if `read_lake_stats` is given.
    """
    if (source := REMOTE_SOURCES.get(directory)) is None:
        return _observe_directory(directory, read_lake_stats)
    source.wait_until_ready()
    lake: LakeStats = {} if read_lake_stats is None else read_lake_stats()
    if (directory / "run").is_dir():
        return source.merge(_observe_directory(directory, lambda: lake))
    return source.merge(StackObservation(str(directory), time.time(), {}, {}, {}, lake))


def read_service_status(directory: Path, name: str) -> tuple[StatusFields, bool]:
    """Return the status of one service, which is empty if there is none, and whether the service is alive."""
    files: Mapping[str, StatusFields]
    alive: Mapping[str, bool]
    if directory in REMOTE_SOURCES:
        observation = observe_stack(directory)
        files = observation.files
        alive = observation.alive
    else:
        files, alive = read_status_files(directory)
    if name == "alarms":
        name = find_alarm_service(files, alive)
    return files.get(name, {}), alive.get(name, False)


def _observe_directory(directory: Path, read_lake_stats: Callable[[], LakeStats] | None = None) -> StackObservation:
    run_dir = directory / "run"
    if not run_dir.is_dir():
        reason = "does not exist" if not directory.exists() else "holds no stack (it has no run/)"
        raise StopError(f"the directory {directory} {reason}; start one: edgewater up --dir {directory}")
    files, alive = read_status_files(directory)
    pids = _get_pids(files)
    return StackObservation(
        str(directory),
        time.time(),
        files,
        alive,
        {name: memory_bytes(pids[name]) if is_running else None for name, is_running in alive.items()},
        {} if read_lake_stats is None else read_lake_stats(),
        _free_bytes(run_dir),
    )


def get_lake_location(directory: Path, observation: StackObservation) -> str:
    """Return the lake's path or URL, which the settings may put outside `directory`.

    Use the location that `up` reported, unless `up` is not running and `directory/lake` exists. Without either, see
    `locate_lake()`.
    """
    reported = observation.files.get("up", {}).get("lake")
    default = directory / "lake"
    if not isinstance(reported, str):
        return locate_lake(directory) or str(default)
    return str(default) if default.exists() and not observation.alive.get("up") else reported


def open_stack_lake(directory: Path, *, create: bool = False, polls: bool = False) -> Commits:
    """Open the lake that `locate_lake()` finds for `directory`. See `open_commits()` for the arguments and errors."""
    from lake.commits import open_commits

    default = directory / "lake" if (directory / "run").is_dir() else directory
    return open_commits(locate_lake(directory) or default, create, polls=polls)


def _free_bytes(folder: Path) -> int:
    """Return the free bytes on the folder's disk, or 0 if it has no free inodes."""
    disk = os.statvfs(folder)
    return disk.f_bavail * disk.f_frsize if disk.f_favail or not disk.f_files else 0


class LakeStatsReader:
    """A callable that returns the lake's last transaction and dead letter count. It opens the lake only once."""

    def __init__(self, directory: Path | str) -> None:
        self._directory = directory
        self._commits: Commits | None = None
        self._last_commit: tuple[int, int | None] = 0, None

    def __call__(self) -> LakeStats:
        stats: LakeStats = {"directory": str(self._directory)}
        try:
            from lake.commits import open_commits

            self._commits = self._commits or open_commits(self._directory, polls=True)
            snapshot = self._commits.snapshot()
            if self._last_commit[0] != snapshot.transaction:
                self._last_commit = snapshot.transaction, self._commits.read_commit_time_us(snapshot.transaction)
            at = None if self._last_commit[1] is None else self._last_commit[1] / 1e6
            dead_letters = snapshot.rows("dead_letters") if "dead_letters" in snapshot.tables else 0
            return stats | {"transaction": snapshot.transaction, "transaction_at": at, "dead_letters": dead_letters}
        except (EdgewaterError, ModuleNotFoundError, OSError) as error:
            return stats | {"error": str(error)}
