"""Replace a file atomically, by writing a temporary file next to it and renaming that.

Guarantees: readers see the old content or the new content, even if the writer is killed. What survives a power loss
depends on `Sync`. The temporary file is always newly created, so it never follows a link or keeps an older file's mode.

Limits: a writer that is killed leaves its temporary file behind. The next writer that uses the same name removes it.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from .durable_folders import sync_folder


class Sync(enum.Enum):
    """How much of a replacement is synced to disk."""

    NOTHING = enum.auto()
    """After a power loss, the file may be old, new, empty or torn."""
    FILE = enum.auto()
    """After a power loss, the file is complete, but it may be the old one."""
    FILE_AND_FOLDER = enum.auto()
    """A finished replacement survives a power loss."""


@contextmanager
def open_replacement(
    path: Path,
    sync: Sync,
    *,
    mode: int = 0o666,
    temporary: Path | None = None,
    before_rename: Callable[[Path], object] | None = None,
) -> Iterator[BinaryIO]:
    """Yield a new file that replaces `path` if the block succeeds, and is deleted otherwise. Raise OSError on failure.

    Args:
        path: The file to create or replace.
        sync: How much is synced to disk.
        mode: The permissions with which the file is created. The umask applies.
        temporary: The file's name until the rename. The default has the process id, so that several processes can
            replace one file. With a single writer, a fixed name keeps leftovers from accumulating.
        before_rename: Called with the complete temporary file. If it raises, `path` stays as it is.
    """
    temporary = temporary or path.with_name(f".{path.name}.{os.getpid()}.tmp")
    descriptor = _create_file(temporary, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            if sync is not Sync.NOTHING:
                file.flush()
                os.fsync(descriptor)
        if before_rename is not None:
            before_rename(temporary)
        os.replace(temporary, path)
    except BaseException:
        # The first error is the one to report.
        with suppress(OSError):
            temporary.unlink()
        raise
    if sync is Sync.FILE_AND_FOLDER:
        sync_folder(path.parent)


def _create_file(path: Path, mode: int) -> int:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    try:
        return os.open(path, flags, mode)
    except FileExistsError:
        path.unlink()
        return os.open(path, flags, mode)
