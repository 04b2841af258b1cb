"""Create and sync the files of a project, so that they survive a power loss."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from .durable_folders import sync_folder

_CANNOT_SYNC = (errno.EINVAL, errno.EROFS, errno.ENOTSUP)
"""The errors of a file system that has no fsync, such as a read-only image or a virtual machine's shared folder."""


def create_file(path: Path, text: str, mode: int = 0o666) -> None:
    """Durably create the file `path`, which must not exist. On failure, raise OSError and leave no new file."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(descriptor)
        sync_entry(path)
    except OSError:
        path.unlink()
        raise


def sync_entry(path: Path) -> None:
    """Sync the folder that lists `path`, unless its permissions or its file system rule that out."""
    try:
        sync_folder(path.parent)
    except OSError as error:
        if error.errno not in (*_CANNOT_SYNC, errno.EACCES):
            raise


def sync_saved_file(path: Path) -> None:
    """Sync a file that another program has written, and its name. Raise OSError on failure."""
    if not path.is_file():
        return
    try:
        with path.open("rb") as file:
            os.fsync(file.fileno())
    except OSError as error:
        if error.errno not in _CANNOT_SYNC:
            raise

    sync_entry(path)
    if path.is_symlink():
        sync_entry(path.resolve())
