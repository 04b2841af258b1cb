"""How a process tells others on the same machine how it is: one small JSON file, replaced atomically.

A process writes `<run_dir>/<name>.json` when it is ready and then about twice a second. Whoever reads it
(the demo's display, `edgewater status`, tests) sees a whole file or none.

Where the run directory is on the machine's disk it has links, and the files are in memory: replaced so often, they
would be most of what an idle machine writes to its card. When the machine starts again they are gone, as their
processes are; what is to be known then is kept on the disk now and then. In a container they stay where they are, since
others may share the folder and not the memory.

**Delivery**: a status is a hint; nothing that must survive is kept here, so it is not synced, and a disk that is full
does not end who writes it: the old file stays, and tells by its time that it is old.
**Bounds**: at most STATUS_BYTES_MAX; a larger one is refused. In memory, files that nobody has replaced for FORGOTTEN_S
go when the next process begins.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import secrets
import stat
import time
from pathlib import Path
from typing import Any

from edgewater.errors import LimitError

__all__ = ["StatusFile", "read_status", "remove_status"]

_log = logging.getLogger("edgewater.system.status_file")

STATUS_BYTES_MAX = 256 * 1024
FORGOTTEN_S = 7 * 86_400.0
_MEMORY = Path("/dev/shm")  # noqa: S108 - a folder of our own there, with names that nobody can guess
_KEPT = ".kept"


class StatusFile:
    """Writes one process's status. `name` is the process's role, for instance `bridge` or `agent-pi4`."""

    def __init__(
        self, run_dir: Path | str | None, name: str, *, kept_every_s: float = 0.0, bytes_max: int = STATUS_BYTES_MAX
    ) -> None:
        """`kept_every_s`: so often the disk gets it too, for after a restart of the machine; 0: never."""
        self.path = None if run_dir is None else Path(run_dir) / f"{name}.json"
        self._name = name
        self._bytes_max = bytes_max
        self._started_at = time.time()
        self._failing = False
        self._kept_every_s = kept_every_s
        self._kept_at_s = time.monotonic()
        if self.path is not None:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            self._file = _in_memory(self.path)

    def write(self, **fields: Any) -> None:
        """Replace the file: pid, name, two times and `fields` (JSON values). Without a run directory: nothing."""
        if self.path is None:
            return
        document = {"name": self._name, "pid": os.getpid(), "started_at": self._started_at, "at": time.time(), **fields}
        data = json.dumps(document, separators=(",", ":")).encode()
        if len(data) > self._bytes_max:
            raise LimitError("status_bytes", len(data), self._bytes_max, "report fewer fields")
        try:
            _replace(self._file, data)
            if self._kept_every_s and time.monotonic() >= self._kept_at_s + self._kept_every_s:
                self._kept_at_s = time.monotonic()
                _replace(self.path.with_suffix(_KEPT), data)
        except OSError as error:
            if not self._failing:
                _log.warning("cannot write the status file %s: %s", self.path, error.strerror)
            self._failing = True
        else:
            self._failing = False


def _replace(path: Path, data: bytes) -> None:
    temporary = path.with_suffix(f".{os.getpid()}.tmp")
    temporary.write_bytes(data)
    os.replace(temporary, path)


def _in_memory(path: Path) -> Path:
    """Where the file that others find at `path` is: in memory, behind a link, or there itself where that cannot be."""
    folder = _MEMORY / f"edgewater-{os.getuid()}"
    try:
        if not (_on_a_disk(path.parent) and _on_a_disk(Path("/"))):
            return path
        # Only who can read the link knows the name of what it leads to.
        folder.mkdir(0o711, exist_ok=True)
        found = folder.lstat()
        if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o022:
            return path
        if path.is_symlink() and (before := path.readlink()).parent == folder:
            return before
        _forget_old(folder)
        file = folder / f"{secrets.token_hex(16)}.json"
        temporary = path.with_suffix(f".{os.getpid()}.tmp")
        temporary.symlink_to(file)
        os.replace(temporary, path)
    except OSError:
        return path
    return file


def _on_a_disk(path: Path) -> bool:
    """Whether a device is behind it, as neither memory nor a container's layers have."""
    return os.major(path.stat().st_dev) != 0


def _forget_old(folder: Path) -> None:
    for file in folder.iterdir():
        with contextlib.suppress(FileNotFoundError):
            if file.stat().st_mtime < time.time() - FORGOTTEN_S:
                file.unlink()


def read_status(run_dir: Path | str, name: str, bytes_max: int = STATUS_BYTES_MAX) -> dict[str, Any] | None:
    """The last status of `name`, or None when there is none (yet), or a loss of power has left something else. After a
    restart of the machine: what was kept."""
    path = Path(run_dir) / f"{name}.json"
    return _read(path, bytes_max) or _read(path.with_suffix(_KEPT), bytes_max)


def _read(path: Path, bytes_max: int) -> dict[str, Any] | None:
    try:
        with path.open("rb") as file:
            found = json.loads(file.read(min(os.fstat(file.fileno()).st_size, bytes_max) + 1))
    except (FileNotFoundError, ValueError, RecursionError):
        return None
    return found if isinstance(found, dict) else None


def remove_status(path: Path) -> None:
    """Remove a status file, wherever it is."""
    if path.is_symlink():
        path.readlink().unlink(missing_ok=True)
    path.unlink(missing_ok=True)
