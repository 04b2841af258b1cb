"""Temporary folders into which queries spill data that does not fit in memory.

Each query locks its folder, and the operating system releases the lock however the process exits. So an unlocked folder
is left over and can be deleted. A folder without a lock file is being created or belongs to an older Edgewater. It is
deleted after a day without writes.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from edgewater.system.file_locks import try_lock
from edgewater.system.own_user import get_user_id
from edgewater.system.temporary_files import choose_large_files_folder

__all__ = ["delete_leftovers", "is_unused", "spill_folder"]

_PREFIX = "edgewater-query-"
_LOCK = "lock"
_UNLOCKED_MAX_AGE_S = 86_400.0


@contextmanager
def spill_folder(path: Path | None = None) -> Iterator[Path]:
    """Create a folder for one query, and delete it afterwards.

    Reuse the `path` of an earlier folder if it is given, and raise OSError if it cannot be created. Otherwise delete
    the leftovers of killed queries first, and choose a new path.
    """
    if path is None:
        delete_leftovers()
        folder = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=choose_large_files_folder()))
    else:
        folder = path
        folder.mkdir(0o700)
    try:
        # The lock file gets its name only after it is locked.
        new = folder / "new"
        with new.open("wb") as lock:
            with suppress(OSError):  # Without file locks, the age of the folder decides.
                if try_lock(lock.fileno()):
                    new.rename(folder / _LOCK)
            yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def is_unused(folder: Path) -> bool:
    """Return True if the query has left no temporary files in `folder`."""
    with suppress(OSError):
        return set(os.listdir(folder)) <= {_LOCK, "new"}
    return False


def delete_leftovers() -> int:
    """Delete the folders whose query no longer runs, and return their number."""
    parents = {choose_large_files_folder(), tempfile.gettempdir()}  # Earlier releases always used the second.
    folders = [folder for parent in parents for folder in Path(parent).glob(f"{_PREFIX}*")]

    deleted = 0
    for folder in folders:
        with suppress(OSError):
            stat = folder.lstat()
            if stat.st_uid == get_user_id() and _is_abandoned(folder, stat.st_mtime):
                shutil.rmtree(folder)
                deleted += 1
    return deleted


def _is_abandoned(folder: Path, written_s: float) -> bool:
    try:
        with (folder / _LOCK).open("rb") as lock:
            return try_lock(lock.fileno())
    except FileNotFoundError:
        return time.time() - written_s > _UNLOCKED_MAX_AGE_S
