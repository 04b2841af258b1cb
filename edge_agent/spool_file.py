"""Open, lock and validate the spool's SQLite database.

The spool is a device's on-disk queue of batches that are not yet acknowledged. docs/internals/spool.md describes the
format. The tables are:

    properties   key-value pairs, such as the name of the device that owns the file
    epochs       one row per producer session (a numbered series of batches): `epoch` is its id, and `watermark` is
                 the sequence number (seq) up to which its batches are acknowledged
    messages     the queued batches, and the gap records that stand for lost ones
    ledger       a copy of every accepted batch, never trimmed, and written only if the setting `ledger` is on

These pragmas are set:

    journal_mode=WAL, synchronous=FULL       a commit costs one fsync and survives a power failure
    journal_size_limit, wal_autocheckpoint   keep the write-ahead log small
    page_size                                small, because a commit writes at least four pages and wears the flash
    auto_vacuum=INCREMENTAL                  the pages of deleted batches can be freed a few at a time
    cache_size, temp_store                   memory is scarce on small devices, and each blob is read only once

Guarantees: a file from a newer version, another device or another program is rejected, and its tables are not changed.
The device is checked last, so another device's file has already had the pragmas set, including the journal mode.

Limits: one process per folder (flock). The page cache takes CACHE_KIB. The write-ahead log is checkpointed at about
4 MB. A large transaction or a slow reader can make it grow further, and it is cut back to WAL_BYTES when it is reused.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path

from edge_agent.spool.wal_recovery import find_last_commit_frame
from edgewater.errors import EdgewaterError, RetryError, StopError, quote_value
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.files.file_locks import try_lock
from edgewater.text.plurals import count_of

__all__ = ["FILE_NAME", "SpoolFile", "has_rollback_journal", "has_tables", "read_ledger", "spool_path"]

FILE_NAME = "spool.sqlite"
LOCK_NAME = "spool.lock"
VERSION = 1
APPLICATION_ID = 0x45645370
WAL_BYTES = 8 * 1024 * 1024
CACHE_KIB = 1024
PAGE_BYTES = 1024
_CHECKPOINT_BYTES = 4_096_000
_MAGIC = b"SQLite format 3\0"
_TRANSIENT_ERROR_ADVICE = {
    sqlite3.SQLITE_FULL: "free space on its disk",
    sqlite3.SQLITE_IOERR: "free space on its disk, or check it",
    sqlite3.SQLITE_BUSY: "stop the other program that has it open",
    sqlite3.SQLITE_NOMEM: "free some memory",
}
"""The SQLite errors that do not indicate corruption, each with advice for the user."""

SCHEMA = """
CREATE TABLE properties (name TEXT PRIMARY KEY, value NOT NULL) WITHOUT ROWID;
CREATE TABLE epochs (epoch INTEGER PRIMARY KEY, priority INTEGER NOT NULL, watermark INTEGER NOT NULL);
CREATE TABLE messages (
    id INTEGER PRIMARY KEY,
    epoch INTEGER NOT NULL,
    seq_first INTEGER NOT NULL,
    seq_last INTEGER NOT NULL,
    kind INTEGER NOT NULL,
    stream TEXT NOT NULL,
    rows INTEGER NOT NULL,
    crc32 INTEGER NOT NULL,
    message BLOB NOT NULL
);
CREATE UNIQUE INDEX messages_in_order ON messages (epoch, seq_first);
CREATE TABLE ledger (epoch INTEGER NOT NULL, seq INTEGER NOT NULL, message BLOB NOT NULL, PRIMARY KEY (epoch, seq));
"""


def spool_path(path: Path) -> Path:
    """Return the path of a spool's database, given either its folder or the file itself."""
    return path / FILE_NAME if path.is_dir() else path


def has_rollback_journal(file: Path) -> bool:
    """Return True if the file is still being created, or a crash interrupted that. Later writes use the WAL instead."""
    return Path(f"{file}-journal").exists()


def has_tables(database: sqlite3.Connection) -> bool:
    """Return False for a new database, including a spool whose process was killed before it committed the schema."""
    return database.execute("SELECT 1 FROM sqlite_master").fetchone() is not None


def _acquire_lock(path: Path) -> int:
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    if not try_lock(descriptor):
        os.close(descriptor)
        raise StopError(
            f"spool {path.parent} is in use by another process; stop that one, or give this agent a --dir of its own"
        )
    return descriptor


def _check_magic(path: Path) -> None:
    if has_rollback_journal(path):
        return  # The header may be torn, but SQLite rolls that back.
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        start = file.read(len(_MAGIC))
        if start not in (b"", _MAGIC):
            raise StopError(
                f"spool {path} is not an SQLite file (it starts with {start.hex()}); "
                "move it away to start an empty spool"
            )


class SpoolFile:
    """The spool's open database. `device` becomes the owner of a new file and must be the owner of an existing one."""

    def __init__(self, directory: Path, device: str) -> None:
        self.path = directory / FILE_NAME
        try:
            make_folder(directory)
            self._lock = _acquire_lock(directory / LOCK_NAME)
        except OSError as error:
            raise StopError(f"spool {directory} cannot be used: {error.strerror}; give another --dir") from None

        try:
            _check_magic(self.path)
            frames_written = find_last_commit_frame(self.path)
            self.database = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False, timeout=0.0)
            try:
                self._prepare(device)
                self.damage = self._describe_wal_damage(frames_written)
            except BaseException:
                self.database.close()
                raise
        except (sqlite3.Error, OSError, ValueError) as error:
            os.close(self._lock)
            advice = _get_open_advice(error, self.path)
            raise StopError(f"spool {self.path} cannot be opened: {error}; {advice}") from None
        except BaseException:
            os.close(self._lock)
            raise

    def _prepare(self, device: str) -> None:
        run = self.database.execute
        (version,) = run("PRAGMA user_version").fetchone()
        (application,) = run("PRAGMA application_id").fetchone()
        is_new = not has_tables(self.database)
        if not is_new and application != APPLICATION_ID:
            raise StopError(f"{self.path} is another program's database; give another --dir")
        if version > VERSION:
            raise StopError(
                f"spool {self.path} has version {version}, but this agent supports {VERSION}; upgrade the agent, "
                "or move the file away to start an empty spool"
            )

        run(f"PRAGMA cache_size = -{CACHE_KIB}")
        run("PRAGMA temp_store = MEMORY")
        if is_new:
            run(f"PRAGMA page_size = {PAGE_BYTES}")
            run("PRAGMA auto_vacuum = INCREMENTAL")
        run("PRAGMA journal_mode = WAL")
        run("PRAGMA synchronous = FULL")
        run(f"PRAGMA journal_size_limit = {WAL_BYTES}")
        self.page_bytes: int = run("PRAGMA page_size").fetchone()[0]
        run(f"PRAGMA wal_autocheckpoint = {_CHECKPOINT_BYTES // self.page_bytes}")

        if is_new:
            self.database.executescript(
                f"BEGIN;{SCHEMA}PRAGMA application_id = {APPLICATION_ID};PRAGMA user_version = {VERSION};COMMIT;"
            )
        self._check_owner(device)

    def _describe_wal_damage(self, frames_written: int) -> str:
        """Checkpoint the write-ahead log, and return a warning if it had commits after a damaged frame, or else "".

        The checkpoint reports how many frames SQLite recovered, which is compared with `frames_written`.
        """
        _, frames_recovered, _ = self.database.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        if frames_written <= frames_recovered:
            return ""
        frames_lost = frames_written - frames_recovered
        return (
            f"the write-ahead log of spool {self.path} is damaged: it lost {frames_lost} of "
            f"{count_of(frames_written, 'frame')}, with any unsent batches in them "
            "(none, if power failed during the last write); check the disk"
        )

    def _check_owner(self, device: str) -> None:
        owner_row = self.database.execute("SELECT value FROM properties WHERE name = 'device'").fetchone()
        if owner_row is None:
            self.database.execute("INSERT INTO properties VALUES ('device', ?)", (device,))
        elif owner_row[0] != device:
            raise StopError(
                f"spool {self.path} belongs to device {quote_value(owner_row[0])}, not {quote_value(device)}; "
                f"give --device {owner_row[0]}, or another --dir"
            )

    @contextlib.contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Run the block in one transaction, which is committed at the end or rolled back on an exception.

        The block may execute ROLLBACK itself if it has nothing to save. The commit is then skipped.

        Raise RetryError if the disk is full or failing, and StopError if the file is corrupt.
        """
        try:
            self.database.execute("BEGIN IMMEDIATE")
            try:
                yield self.database
                if self.database.in_transaction:
                    self.database.execute("COMMIT")
            except BaseException:
                if self.database.in_transaction:
                    self.database.execute("ROLLBACK")
                raise
        except sqlite3.Error as error:
            raise self.classify_error(error) from None

    def measure_free_bytes(self) -> int | None:
        """Return the free space on the disk and inside the file, or None if the file system does not report it."""
        try:
            disk = os.fstatvfs(self._lock)
        except OSError:
            return None
        if not disk.f_blocks:
            return None

        free_pages: int = self.database.execute("PRAGMA freelist_count").fetchone()[0]
        return disk.f_bavail * disk.f_frsize + free_pages * self.page_bytes

    def classify_error(self, error: sqlite3.Error) -> EdgewaterError:
        """Convert an SQLite error to RetryError if it is transient, and to StopError otherwise."""
        advice = _get_transient_advice(error)
        return RetryError(f"spool {self.path}: {error}; {advice}") if advice else self.corruption_error(str(error))

    def corruption_error(self, how: str) -> StopError:
        """Return the error to raise when the file is no longer usable."""
        return StopError(f"spool {self.path}: {how}; {_get_repair_advice(self.path)}")

    def close(self) -> None:
        """Close the database, then release the folder's lock. A second call does nothing."""
        self.database.close()
        lock, self._lock = self._lock, -1
        if lock >= 0:
            os.close(lock)


def _get_transient_advice(error: Exception) -> str | None:
    """Return the advice for a transient error, or None if the file may be corrupt."""
    return _TRANSIENT_ERROR_ADVICE.get(_get_primary_error_code(error))


def _get_primary_error_code(error: Exception) -> int:
    # Extended codes hold the primary one in their low byte.
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def _get_open_advice(error: Exception, path: Path) -> str:
    """Return the advice for a failure to open the spool. It suggests an empty spool only if the file may be corrupt."""
    if isinstance(error, OSError) or _get_primary_error_code(error) == sqlite3.SQLITE_CANTOPEN:
        return "check its folder, its owner and the disk, then start"
    advice = _get_transient_advice(error)
    return f"{advice}, then start" if advice else _get_repair_advice(path)


def _get_repair_advice(path: Path) -> str:
    return f"check the disk; `sqlite3 {path} .recover` salvages readable data; remove the file to start empty"


def read_ledger(path: Path | str) -> Iterator[bytes]:
    """Yield the wire message of every batch that the spool accepted while `ledger` was on, ordered by (epoch, seq).

    `path` is the spool's folder or file. Batches that were deleted after their acknowledgement are included. The file
    is opened read-only, so an agent may be running. Raise StopError if there is no spool.
    """
    file = spool_path(Path(path))
    if not file.is_file():
        raise StopError(f"there is no spool at {file}; give the folder that the agent has as --dir")

    uri = f"{file.resolve().as_uri()}?mode=ro"
    with contextlib.closing(sqlite3.connect(uri, uri=True)) as database:
        if has_rollback_journal(file) or not has_tables(database):
            return
        for (message,) in database.execute("SELECT message FROM ledger ORDER BY epoch, seq"):
            yield message
