"""Copy files that other processes may be writing to, and compute checksums.

A copy has the mode of its source, is never readable by more users than the source, and is synced when a function
returns. At most `PIECE_BYTES` are in memory.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import shutil
import sqlite3
from pathlib import Path
from typing import NamedTuple

from edgewater.limits import MIB

PIECE_BYTES = 4 * MIB
_SQLITE = b"SQLite format 3\0"


class Checksum(NamedTuple):
    """The size of a file in bytes, and the SHA-256 of its content in hexadecimal."""

    size: int
    sha256: str


def compute_checksum(path: Path) -> Checksum:
    """Read the whole file and return its checksum."""
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256")
        return Checksum(file.tell(), digest.hexdigest())


def set_mode(path: Path, mode: int) -> None:
    """Set the permission bits, unless the file system has none (FAT, some network shares)."""
    try:
        path.chmod(mode & 0o777)
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.ENOTSUP, errno.ENOSYS):
            raise


def is_database(path: Path) -> bool:
    """Return True if the file is an SQLite database."""
    with path.open("rb") as file:
        return file.read(len(_SQLITE)) == _SQLITE


def copy_file(source: Path, target: Path, mode: int | None = None) -> None:
    """Copy the present content of `source` to the new file `target`, with `mode` or else the mode of `source`."""
    with source.open("rb") as source_file, open(target, "xb", opener=_open_private) as target_file:
        shutil.copyfileobj(source_file, target_file, PIECE_BYTES)
        target_file.flush()
        set_mode(target, os.fstat(source_file.fileno()).st_mode if mode is None else mode)
        os.fsync(target_file.fileno())


def copy_database(source: Path, target: Path) -> None:
    """Copy an SQLite database as of its last commit into one new file.

    Raises:
        sqlite3.Error: the database is damaged or cannot be copied. The message names `source`.
    """
    mode = source.stat().st_mode
    os.close(_open_private(str(target), os.O_WRONLY | os.O_CREAT | os.O_EXCL))
    try:
        with (
            contextlib.closing(
                sqlite3.connect(f"{source.resolve().as_uri()}?mode=ro", uri=True, timeout=30)
            ) as source_database,
            contextlib.closing(sqlite3.connect(target)) as target_database,
        ):
            source_database.backup(target_database)
        # SQLite copies pages without looking at them.
        check_database(target)
    except sqlite3.Error as error:
        raise type(error)(f"copying {source}: {error}") from error
    set_mode(target, mode)


def check_database(path: Path) -> None:
    """Raise sqlite3.DatabaseError if a database that no process is writing to is damaged. Nothing is written."""
    with contextlib.closing(sqlite3.connect(f"{path.resolve().as_uri()}?immutable=1", uri=True)) as database:
        (result,) = database.execute("PRAGMA quick_check(1)").fetchone()
    if result != "ok":
        raise sqlite3.DatabaseError(f"the database is damaged ({result.splitlines()[-1]})")


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
