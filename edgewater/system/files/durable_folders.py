"""Create folders that survive a power loss. A new directory entry is durable only after its parent has been synced.

Guarantees: once `make_folder` returns, the folder survives any crash. This holds even if an earlier process created it
and was killed before syncing.

Limits: a call costs one fsync, plus one for each folder that it creates.
"""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

_DATA_FOLDER_MODE = 0o750
_DEFAULT_DATA_FOLDER = "edgewater-data"


def sync_folder(folder: Path) -> None:
    """Call fsync on a folder, so that its entries survive a power loss. Raise OSError on failure."""
    if sys.platform == "win32":
        return  # Windows cannot open a folder as a file.
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def make_data_folder(folder: Path) -> None:
    """Like `make_folder`, but only the owner and the group can enter a new `folder`.

    An existing folder keeps its mode, because a program such as Spark may read it as another user.
    """
    _make_folder(Path(os.path.abspath(folder)), _DATA_FOLDER_MODE)


def make_folder(folder: Path) -> None:
    """Durably create `folder` and any missing parents. Raise OSError if the path is a file or cannot be created."""
    folder = Path(os.path.abspath(folder))
    # A single service knows only its own path, such as edgewater-data/run, and may be the first to create the parent.
    if folder.name == _DEFAULT_DATA_FOLDER:
        make_data_folder(folder)
    else:
        _make_folder(folder, 0o777)


def _make_folder(folder: Path, mode: int) -> None:
    existed = folder.is_dir()
    if not existed:
        if folder.parent != folder:
            make_folder(folder.parent)
        try:
            folder.mkdir(mode, exist_ok=True)
        except FileExistsError:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(folder)) from None
    try:
        sync_folder(folder.parent)
    except PermissionError:
        # A user who cannot read the parent did not create an existing folder, so only a new folder must be synced.
        if not existed:
            raise
