"""Detect that a file has changed without reading it, for services that reload their files while they run.

Take the version before reading the file. A write that overlaps the reading is then noticed at the next comparison.
"""

from __future__ import annotations

from pathlib import Path

FileVersion = tuple[int, ...] | None


def file_version(path: Path, *, with_metadata: bool = False) -> FileVersion:
    """Return a value that changes when the file is written or replaced, or None if it is missing or inaccessible.

    With `with_metadata`, it also changes with the permissions or the owner, and when a writer restores the old
    modification time.
    """
    try:
        stat = path.stat()
    except OSError:
        return None
    return stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns if with_metadata else 0
