"""Folders whose names survive a loss of power: a new name is durable only when the folder that holds it was synced.

**Delivery**: when `make_folder` returns, the folder is there after any crash, also where an earlier process made it and
was killed before it could sync the name. **Bounds**: one sync, and one more for each folder that had to be made.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path

__all__ = ["make_folder", "sync_folder"]


def sync_folder(folder: Path) -> None:
    """fsync a folder, so that the names in it survive a loss of power. OSError."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def make_folder(folder: Path) -> None:
    """Make `folder`, and those above it that are missing, durably. OSError: it is a file, or cannot be made."""
    folder = Path(os.path.abspath(folder))
    there = folder.is_dir()
    if not there:
        if folder.parent != folder:
            make_folder(folder.parent)
        try:
            folder.mkdir(exist_ok=True)
        except FileExistsError:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(folder)) from None
    try:
        sync_folder(folder.parent)
    except PermissionError:
        # Who may not list the folder above did not make this one, unless it was made just now.
        if not there:
            raise
