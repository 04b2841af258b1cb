"""Keep the services' copies of the user's files in memory, so that `up` starts on a disk without a free block.

A symbolic link in the run directory, which needs no block, records the folder for the next start after a kill.
"""

import shutil
import tempfile
from pathlib import Path

from edgewater.status.status_file import identify_folder

_SHARED_MEMORY = Path("/dev/shm")  # noqa: S108 - for a private folder with an unguessable name
_LINK = "last-good-in-memory"


def _build_prefix(run_dir: Path) -> str:
    # A copy of the data folder has the link too, and must leave the original's folder alone.
    return f"edgewater-copies-{identify_folder(run_dir)}-"


def create_memory_folder(run_dir: Path) -> Path | None:
    """Return a new folder that only this user can read, or None if the system has no place for one."""
    try:
        folder = Path(tempfile.mkdtemp(prefix=_build_prefix(run_dir), dir=_SHARED_MEMORY))
    except OSError:
        return None

    try:
        (run_dir / _LINK).symlink_to(folder)
    except OSError:
        folder.rmdir()  # Nothing would remove the copies after a kill, and they may contain passwords.
        return None
    return folder


def remove_memory_folder(run_dir: Path) -> None:
    """Remove the folder of this run or of the last one, if there is one."""
    link = run_dir / _LINK
    if not link.is_symlink():
        return

    folder = link.readlink()
    if folder.parent == _SHARED_MEMORY and folder.name.startswith(_build_prefix(run_dir)):
        shutil.rmtree(folder, ignore_errors=True)  # It is gone after a reboot.
    link.unlink()
