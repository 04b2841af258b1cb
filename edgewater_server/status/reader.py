"""Read the current state of a stack: its status files, the state of their processes, and its lake."""

import dataclasses
import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from edgewater.errors import EdgewaterError, StopError
from edgewater.status.base import Status
from edgewater.status.brokers import LogStatus
from edgewater.status.decoding import decode_status, make_unreadable_status
from edgewater.status.services import UpStatus
from edgewater.status.status_file import STATUS_BYTES_MAX, is_foreign_link
from lake.stores.location import LAKE_SUBFOLDER, locate_lake
from stream_jobs.cluster.hosts import HOSTS_FILE, read_cluster
from stream_jobs.process_usage import memory_bytes

from .disk_space import DiskSpace, measure_disks
from .host_view import Membership
from .observation import StackObservation
from .report_types import LakeStats

if TYPE_CHECKING:
    from lake.commits import Commits

_FILES_MAX = 1000


class RemoteSource(Protocol):
    """The interface of `ClusterFollower`."""

    def wait_until_ready(self) -> None: ...

    def merge(self, local: StackObservation) -> StackObservation: ...

    def note_registry_change(self) -> None: ...


REMOTE_SOURCES: dict[Path, RemoteSource] = {}
"""The cluster that each directory stands for in this process; see `topic_source.follow_cluster()`."""


def _read_status_file(run_dir: Path, name: str) -> Status | None:
    """Return the status in a file, or None if the file is gone, as the target of a link is after a reboot."""
    path = f"{run_dir}/{name}.json"  # Services poll all these files, and a `Path` for each costs as much as reading it.
    try:
        if is_foreign_link(path):
            return None
        with open(path, "rb", buffering=0) as file:
            return decode_status(name, file.read(STATUS_BYTES_MAX + 1))
    except FileNotFoundError:
        return None
    except OSError as error:
        return make_unreadable_status(name, error.strerror or str(error))


def _list_status_names(run_dir: Path) -> list[str]:
    try:
        file_names = sorted(os.listdir(run_dir))
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return []
    return [name.removesuffix(".json") for name in file_names if name.endswith(".json")][:_FILES_MAX]


def read_status_files(directory: Path) -> tuple[dict[str, Status], dict[str, bool]]:
    """Return the status files and whether each one's process is alive, both keyed by service name.

    `directory` is a stack's data directory, or a folder that contains status files itself.
    """
    run_dir = directory / "run" if (directory / "run").is_dir() else directory
    names = _list_status_names(run_dir)
    files = {name: status for name in names if (status := _read_status_file(run_dir, name)) is not None}
    return files, {name: status.is_writer_alive() for name, status in files.items() if status.pid > 0}


def observe_stack(
    directory: Path, read_lake_stats: Callable[[], LakeStats] | None = None, *, with_memory: bool = False
) -> StackObservation:
    """Read the current state of the stack in `directory`. Raise StopError if there is no stack.

    If the process follows a cluster, its services are included, and the directory need not exist. The lake is read
    only if `read_lake_stats` is given, and the memory of local processes is measured only `with_memory`.
    """
    if (source := REMOTE_SOURCES.get(directory)) is None:
        return _observe_directory(directory, read_lake_stats, with_memory=with_memory)
    source.wait_until_ready()
    lake: LakeStats = {} if read_lake_stats is None else read_lake_stats()
    if (directory / "run").is_dir():
        local = _observe_directory(directory, lambda: lake, with_memory=with_memory)
        return source.merge(_add_membership(local, directory))
    return source.merge(StackObservation(str(directory), time.time(), {}, {}, {}, lake))


def _add_membership(local: StackObservation, directory: Path) -> StackObservation:
    try:
        if (cluster := read_cluster(directory)) is None:
            return local
        return dataclasses.replace(local, membership=Membership(cluster, (directory / HOSTS_FILE).stat().st_mtime))
    except (StopError, OSError) as error:
        return dataclasses.replace(local, sharing_problem=f"the list of hosts cannot be read: {error}")


def observe_services(directory: Path) -> StackObservation:
    """Like `observe_stack()`, for a caller that needs only the statuses. A directory without a stack has none."""
    if directory in REMOTE_SOURCES:
        return observe_stack(directory)

    files, alive = read_status_files(directory)
    return StackObservation(str(directory), time.time(), files, alive, {}, {})


def _observe_directory(
    directory: Path, read_lake_stats: Callable[[], LakeStats] | None, *, with_memory: bool
) -> StackObservation:
    run_dir = directory / "run"
    if not run_dir.is_dir():
        reason = "does not exist" if not directory.exists() else "holds no stack (it has no run/)"
        raise StopError(f"the directory {directory} {reason}; start one: edgewater up --dir {directory}")
    files, alive = read_status_files(directory)
    return StackObservation(
        str(directory),
        time.time(),
        files,
        alive,
        _measure_memory(files, alive) if with_memory else {},
        {} if read_lake_stats is None else read_lake_stats(),
        _measure_stack_disks(directory, files),
    )


def _measure_memory(files: dict[str, Status], alive: dict[str, bool]) -> dict[str, int | None]:
    try:
        return {name: memory_bytes(files[name].pid) if is_running else None for name, is_running in alive.items()}
    except ModuleNotFoundError:
        return {}  # A host that runs only the broker or an agent has no extras, and `status` must work there too.


def get_lake_location(directory: Path) -> str:
    """Return the lake that `locate_lake()` finds for `directory`, or else the place where `up` would create it."""
    return locate_lake(directory) or str(directory / LAKE_SUBFOLDER)


def open_stack_lake(directory: Path, *, polls: bool = False) -> Commits:
    """Open the lake that `locate_lake()` finds for `directory`. See `open_commits()` for `polls` and the errors."""
    from lake.commits import open_commits

    default = directory / LAKE_SUBFOLDER if (directory / "run").is_dir() else directory
    return open_commits(locate_lake(directory) or default, polls=polls)


def _measure_stack_disks(directory: Path, files: Mapping[str, Status]) -> tuple[DiskSpace, ...]:
    """Measure the disks, with the lake and the log at the places that `up` and the log have reported."""
    up = files.get("up")
    log = files.get("log")
    return measure_disks(
        directory,
        lake=up.lake if isinstance(up, UpStatus) else "",
        log=log.directory if isinstance(log, LogStatus) else "",
    )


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
