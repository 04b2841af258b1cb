"""Put the database of a new CA in place as a whole, and recognize the half CAs that earlier releases could leave.

Guarantees: after a crash, a folder has a complete CA or none. A CA that may have issued a certificate is never
replaced.
"""

import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.system.files.file_locks import try_lock
from edgewater.system.files.git_ignore import ignore_in_git
from edgewater.tls.identity_files import CERTIFICATE

from .database import BUSY_TIMEOUT_S, DATABASE, describe_empty_database
from .sensor_passwords import PASSWORDS

_SIGNS_OF_USE = (f"*/{CERTIFICATE}", f"identities/*/{CERTIFICATE}", f"ca/{PASSWORDS}")
"""A stack issues certificates to its own servers before any device can reach its CA."""


@contextmanager
def staging_new_ca(directory: Path) -> Iterator[Path]:
    """Yield an empty folder, whose database becomes that of `directory`. Raise StopError if that has a CA."""
    make_folder(directory)
    directory.chmod(0o700)
    ignore_in_git(directory, (f"{DATABASE}*", PASSWORDS))
    path = directory / DATABASE
    staging = directory / f"{DATABASE}.new"

    with _locking(directory):
        if _is_empty(path):
            raise StopError(describe_empty_database(path))
        if not needs_creation(directory):
            raise StopError(f"there is a CA in {directory} already; `edgewater ca list` shows it")
        if staging.exists():
            shutil.rmtree(staging)
        staging.mkdir()

        yield staging

        # SQLite would apply the journal of a removed database to the new one.
        Path(f"{path}-journal").unlink(missing_ok=True)
        sync_folder(directory)
        os.replace(staging / DATABASE, path)
        staging.rmdir()
        sync_folder(directory)


def needs_creation(directory: Path) -> bool:
    """Return True if there is no database, or if its own tables show that it has never had a key."""
    path = directory / DATABASE
    if not path.exists():
        return True
    # AUTOINCREMENT leaves a row in sqlite_sequence with the first key, even if that key is deleted later.
    return _is_zero(path, "SELECT (SELECT count(*) FROM sqlite_sequence) + (SELECT count(*) FROM certificates)")


def discard_unused_empty_ca(data_dir: Path) -> None:
    """Delete the database of a stack's CA if it has no bytes, and nothing in the data folder comes from a CA."""
    path = data_dir / "ca" / DATABASE
    if not _is_empty(path) or any(any(data_dir.glob(pattern)) for pattern in _SIGNS_OF_USE):
        return
    with _locking(path.parent):
        if _is_empty(path):  # Another process may have been faster.
            path.unlink()


def _is_empty(path: Path) -> bool:
    # Unlike the file's size, this is read after SQLite has rolled back an interrupted transaction.
    return path.exists() and _is_zero(path, "PRAGMA page_count")


def _is_zero(path: Path, sql: str) -> bool:
    try:
        with closing(sqlite3.connect(path, timeout=BUSY_TIMEOUT_S)) as connection:
            return bool(connection.execute(sql).fetchone() == (0,))
    except sqlite3.DatabaseError:
        return False  # A file that cannot be read may hold a CA. Opening that reports the error.


@contextmanager
def _locking(directory: Path) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        if not try_lock(descriptor):
            raise StopError(f"another process is creating a CA in {directory}; try again when it has finished")
        yield
    finally:
        os.close(descriptor)
