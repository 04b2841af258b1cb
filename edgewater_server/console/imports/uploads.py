"""Provide temporary folders for uploaded files inside the stack's directory.

Limits: FILES_MAX files of BYTES_MAX each, and FREE_BYTES_MIN of the disk must stay free. The files that a killed
console has left behind are deleted when the next one starts.
"""

import fcntl
import os
import shutil
import tempfile
import weakref
from pathlib import Path

from edgewater.errors import RejectError, StopError, quote_value
from edgewater.protocol.import_folders import UPLOADS_FOLDER
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.files.file_locks import try_lock

FILES_MAX = 4
BYTES_MAX = 4_000_000_000
FREE_BYTES_MIN = 500_000_000
_NAME_BYTES_MAX = 255


class UploadFolders:
    """Creates one folder per uploaded file, below `directory`/uploads."""

    def __init__(self, directory: Path) -> None:
        self._root = directory / UPLOADS_FOLDER
        self._own: Path | None = None
        for leftover in self._root.glob("*"):
            _remove_unused(leftover)

    def allocate(self, name: str, size: int, pending_bytes: int = 0) -> Path:
        """Return an empty folder for a file. `pending_bytes` is the space that other running uploads still need.

        Raises:
            RejectError: the name is invalid, or the file is too large.
            StopError: the disk is too full, or the folder cannot be created.
        """
        if name in ("", ".", "..") or "/" in name or "\0" in name or len(name.encode()) > _NAME_BYTES_MAX:
            raise RejectError(f"{quote_value(name)} is not a valid file name")
        if size > BYTES_MAX:
            raise RejectError(
                f"the file has {size / 1e6:,.0f} MB, and the upload limit is {BYTES_MAX / 1e6:,.0f} MB; use "
                "`edgewater import`, which has no such limit"
            )
        try:
            parent = self._get_process_folder()
            free = shutil.disk_usage(parent).free - FREE_BYTES_MIN - pending_bytes
            if size > free:
                raise StopError(
                    f"the file has {size / 1e6:,.0f} MB, and the disk of {self._root.parent} has room for "
                    f"{max(0, free) / 1e6:,.0f} MB; use `edgewater import`, which needs no copy"
                )
            return Path(tempfile.mkdtemp(dir=parent))
        except OSError as error:
            raise StopError(f"the folder {self._root} cannot be used: {error.strerror}") from None

    def _get_process_folder(self) -> Path:
        """Return this process's folder. Its lock tells other consoles that it is in use."""
        if self._own is None:
            make_folder(self._root)
            self._own = Path(tempfile.mkdtemp(dir=self._root))
            lock = os.open(self._own, os.O_RDONLY | os.O_CLOEXEC)
            fcntl.flock(lock, fcntl.LOCK_EX)
            weakref.finalize(self, _delete_and_unlock, self._own, lock)
        return self._own


def _delete_and_unlock(folder: Path, lock: int) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    os.close(lock)


def _remove_unused(folder: Path) -> None:
    try:
        lock = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return  # another console has just removed it
    if not try_lock(lock):
        os.close(lock)
        return
    _delete_and_unlock(folder, lock)
