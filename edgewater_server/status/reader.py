"""Reads how a stack is: the status files of its parts, what the system says of their processes, and its lake.

Status files larger than STATUS_BYTES_MAX are not read.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import EdgewaterError, StopError
from edgewater.system.process_state import is_alive, memory_bytes
from edgewater.system.status_file import STATUS_BYTES_MAX

from .raw_values import Observed

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["LakeFigures", "lake_of", "look", "opened_lake", "read_parts"]

_FILES_MAX = 1000


def _read(path: Path) -> dict[str, Any] | None:
    """A status file, or None when it is none (any more)."""
    try:
        with path.open("rb") as file:
            found = json.loads(file.read(STATUS_BYTES_MAX + 1))
    except (OSError, ValueError, RecursionError):
        return None
    return found if isinstance(found, dict) else None


def _time(file: dict[str, Any]) -> float:
    at = file.get("at")
    return at if isinstance(at, float) else 0.0


def read_parts(directory: Path) -> tuple[dict[str, dict[str, Any]], dict[str, bool]]:
    """The status files of a stack, or of a folder that has them itself, by name; and whether each process lives."""
    run_dir = directory / "run" if (directory / "run").is_dir() else directory
    files = {
        path.stem: found for path in sorted(run_dir.glob("*.json"))[:_FILES_MAX] if (found := _read(path)) is not None
    }
    pids = {name: file["pid"] for name, file in files.items() if type(file.get("pid")) is int and file["pid"] > 0}
    return files, {name: is_alive(pid, _time(files[name])) for name, pid in pids.items()}


def look(directory: Path, lake: Callable[[], dict[str, Any]]) -> Observed:
    """What the parts in `directory` say now; StopError when there is no stack in it."""
    run_dir = directory / "run"
    if not run_dir.is_dir():
        why = "does not exist" if not directory.exists() else "holds no stack (it has no run/)"
        raise StopError(f"the directory {directory} {why}; start one: edgewater up --dir {directory}")
    files, alive = read_parts(directory)
    pids = {name: file["pid"] for name, file in files.items() if name in alive}
    return Observed(
        str(directory),
        time.time(),
        files,
        alive,
        {name: memory_bytes(pids[name]) if lives else None for name, lives in alive.items()},
        lake(),
        _free_bytes(run_dir),
    )


def lake_of(directory: Path, now: Observed) -> str:
    """Where the stack has its lake: as it says while it runs, since the settings may have it elsewhere."""
    said, own = now.files.get("up", {}).get("lake"), directory / "lake"
    return str(own) if not isinstance(said, str) or (own.exists() and not now.alive.get("up")) else said


def opened_lake(directory: Path, *, create: bool = False) -> Commits:
    """That of the stack in `directory`, or the one that it is. StopError: there is none."""
    from lake.commits import open_commits
    from lake.lazy_imports.deferred_pandas import pandas_later

    pandas_later()
    is_stack = (directory / "run").is_dir()
    return open_commits(lake_of(directory, look(directory, dict)) if is_stack else directory, create)


def _free_bytes(folder: Path) -> int:
    """What may still be written there; 0 where there is no room for another file's name either."""
    disk = os.statvfs(folder)
    return disk.f_bavail * disk.f_frsize if disk.f_favail or not disk.f_files else 0


class LakeFigures:
    """The lake's last transaction and dead letters; opened once."""

    def __init__(self, directory: Path | str) -> None:
        self._directory = directory
        self._open: Any = None

    def __call__(self) -> dict[str, Any]:
        found: dict[str, Any] = {"directory": str(self._directory)}
        try:
            from lake.commits import open_commits

            self._open = self._open or open_commits(self._directory)
            snapshot = self._open.snapshot()
            decided = [
                record for record, void in self._open.records() if void is None and hasattr(record.body, "links")
            ]
            at = next(
                (record.at_us / 1e6 for record in reversed(decided) if record.number <= snapshot.transaction), None
            )
            letters = snapshot.rows("dead_letters") if "dead_letters" in snapshot.tables else 0
            return found | {"transaction": snapshot.transaction, "transaction_at": at, "dead_letters": letters}
        except (EdgewaterError, ModuleNotFoundError, OSError) as error:
            return found | {"error": str(error)}
