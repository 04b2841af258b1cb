"""Where a file lies that came with the browser: for a while in the stack's own directory, never longer than needed.

**Bounds**: FILES_MAX files of BYTES_MAX each, and BYTES_LEFT of the disk stay free. What a killed console has left is
removed by the next one.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
import weakref
from pathlib import Path

from edgewater.errors import RejectError, StopError, quoted
from edgewater.system.durable_folders import make_folder

__all__ = ["BYTES_MAX", "FILES_MAX", "Uploads"]

FILES_MAX = 4
BYTES_MAX = 4_000_000_000
BYTES_LEFT = 500_000_000
_NAME_BYTES_MAX = 255


class Uploads:
    """Folders for a file each, in `directory`/uploads."""

    def __init__(self, directory: Path) -> None:
        self._root = directory / "uploads"
        self._own: Path | None = None
        for left in self._root.glob("*"):
            _remove_unused(left)

    def place(self, name: str, size: int, coming: int = 0) -> Path:
        """An empty folder for a file of this name and size, where `coming` bytes of others are still on their way.
        RejectError: no file is called so, or it is too large; StopError: the disk has no room."""
        if name in ("", ".", "..") or "/" in name or "\0" in name or len(name.encode()) > _NAME_BYTES_MAX:
            raise RejectError(f"{quoted(name)} is no name of a file")
        if size > BYTES_MAX:
            raise RejectError(
                f"the file has {size / 1e6:,.0f} MB, and a browser may bring {BYTES_MAX / 1e6:,.0f} MB; take "
                "`edgewater import`, which has no such limit"
            )
        try:
            own = self._folder()
            free = shutil.disk_usage(own).free - BYTES_LEFT - coming
            if size > free:
                raise StopError(
                    f"the file has {size / 1e6:,.0f} MB, and the disk of {self._root.parent} has room for "
                    f"{max(0, free) / 1e6:,.0f} MB; bring it with `edgewater import`, which needs no copy"
                )
            return Path(tempfile.mkdtemp(dir=own))
        except OSError as error:
            raise StopError(f"the folder {self._root} cannot be used: {error.strerror}") from None

    def _folder(self) -> Path:
        """This process's; others see that it is used by its lock."""
        if self._own is None:
            make_folder(self._root)
            self._own = Path(tempfile.mkdtemp(dir=self._root))
            lock = os.open(self._own, os.O_RDONLY | os.O_CLOEXEC)
            fcntl.flock(lock, fcntl.LOCK_EX)
            weakref.finalize(self, _end, self._own, lock)
        return self._own


def _end(folder: Path, lock: int) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    os.close(lock)


def _remove_unused(folder: Path) -> None:
    try:
        lock = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return  # another console has just removed it
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        return
    _end(folder, lock)
