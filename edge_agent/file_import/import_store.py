"""Store an import's state in one SQLite file: the position in each file, and the readings waiting to be sent.

Readings are added file by file and removed device by device. A group of readings and the file position after them are
written in one transaction, so reading resumes exactly there after a crash. `dispatcher.py` moves the pending readings
to the devices' spools. Each spool records the last id it has received in the same transaction as the batches.

Limits: the caller limits the number of pending readings. Each imported file takes about 1 kB forever.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import secrets
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TypeAlias

import msgspec

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, FilePosition, Plan
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import sanitize_device_name
from edgewater.system.durable_folders import make_folder

__all__ = ["ImportRecord", "ImportStore", "PendingChunk"]

_FILE_NAME = "imports.sqlite"
_APPLICATION_ID = 0x45574D50
_VERSION = 1
_HASH_SUFFIX_CHARACTERS = 6
_SCHEMA = """
CREATE TABLE about (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE files (id INTEGER PRIMARY KEY, extent INTEGER NOT NULL, file BLOB NOT NULL);
CREATE TABLE waiting (id INTEGER PRIMARY KEY AUTOINCREMENT, device TEXT NOT NULL, rows INTEGER NOT NULL,
    stream TEXT NOT NULL, body BLOB NOT NULL);
CREATE INDEX waiting_by_device ON waiting (device, id);
CREATE TABLE devices (device TEXT PRIMARY KEY, name TEXT NOT NULL UNIQUE) WITHOUT ROWID;
"""

PendingChunk: TypeAlias = tuple[str, int, str, bytes]
"""The device, row count, stream and body of unsent rows. Only `import_backlog.py` decodes the body."""


class ImportRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The record of a finished or unfinished import of one file.

    The file is identified by `extent` and `digest` of its beginning (see `fingerprint.py`), so the import of a file
    that has grown can be resumed.
    """

    path: str
    device: str
    """The device of rows that do not name one."""
    options: FileOptions
    plan: Plan
    extent: int
    digest: str
    position: FilePosition = FilePosition()
    rows: int = 0
    finished: bool = False


class ImportStore:
    """The import database. Only one process can have it open at a time."""

    def __init__(self, directory: Path) -> None:
        """Raise StopError if the store is in use, is damaged or was written by a newer version."""
        self.path = directory / _FILE_NAME
        try:
            make_folder(directory)
            self._lock = os.open(directory / "imports.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise StopError(f"the folder {directory} cannot be used: {error.strerror}; give another --dir") from None
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(self._lock)
            raise StopError(f"another import is running in {directory}; wait until it has finished") from None
        try:
            self._database = sqlite3.connect(self.path, isolation_level=None)
            self._initialize_database()
        except sqlite3.Error as error:
            os.close(self._lock)
            raise self._to_stop_error(error) from None
        row = self._database.execute("SELECT value FROM about WHERE name = 'id'").fetchone()
        self.id: str = row[0]
        """A random id that tells this store from those in other folders."""

    def _initialize_database(self) -> None:
        execute = self._database.execute
        execute("PRAGMA journal_mode = WAL")
        execute("PRAGMA synchronous = FULL")
        (version,) = execute("PRAGMA user_version").fetchone()
        if version > _VERSION:
            raise StopError(f"{self.path} has version {version}, this program knows {_VERSION}; upgrade Edgewater")
        if not version:
            with self._transaction():
                for statement in filter(None, _SCHEMA.split(";\n")):
                    execute(statement)
                execute("INSERT INTO about VALUES ('id', ?)", (secrets.token_hex(8),))
                execute(f"PRAGMA application_id = {_APPLICATION_ID}")
                execute(f"PRAGMA user_version = {_VERSION}")

    def _to_stop_error(self, error: sqlite3.Error) -> StopError:
        return StopError(f"{self.path}: {error}; check the disk, then run the same command again")

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        try:
            self._database.execute("BEGIN IMMEDIATE")
            try:
                yield self._database
                self._database.execute("COMMIT")
            except BaseException:
                if self._database.in_transaction:
                    self._database.execute("ROLLBACK")
                raise
        except sqlite3.Error as error:
            raise self._to_stop_error(error) from None

    def close(self) -> None:
        """Close the database, then release the lock."""
        self._database.close()
        os.close(self._lock)

    def extents(self) -> set[int]:
        """Return the distinct lengths of all recorded files."""
        return {extent for (extent,) in self._database.execute("SELECT DISTINCT extent FROM files")}

    def files_with_extent(self, extent: int) -> list[tuple[int, ImportRecord]]:
        """Return the id and record of each file with this length, newest first."""
        rows = self._database.execute("SELECT id, file FROM files WHERE extent = ? ORDER BY id DESC", (extent,))
        return [(file_id, msgspec.json.decode(file, type=prepare_type(ImportRecord))) for file_id, file in rows]

    def next_file_id(self) -> int:
        (last,) = self._database.execute("SELECT coalesce(max(id), 0) FROM files").fetchone()
        return int(last) + 1

    def accept(
        self, file_id: int, file: ImportRecord, chunks: Iterable[PendingChunk], sent: Iterable[tuple[str, int]]
    ) -> None:
        """Atomically store `chunks` and the file's new position, and delete the chunks that `sent` covers."""
        with self._transaction() as database:
            database.executemany("DELETE FROM waiting WHERE device = ? AND id <= ?", sent)
            database.executemany("INSERT INTO waiting (device, rows, stream, body) VALUES (?, ?, ?, ?)", chunks)
            database.execute(
                "INSERT OR REPLACE INTO files VALUES (?, ?, ?)", (file_id, file.extent, msgspec.json.encode(file))
            )

    def delete_sent(self, sent: Iterable[tuple[str, int]]) -> None:
        """Delete the chunks that the spools already have. `sent` pairs each device with its last spooled chunk id."""
        with self._transaction() as database:
            database.executemany("DELETE FROM waiting WHERE device = ? AND id <= ?", sent)

    def pending_row_counts(self) -> dict[str, int]:
        """Return the number of pending rows of each device."""
        return dict(self._database.execute("SELECT device, sum(rows) FROM waiting GROUP BY device").fetchall())

    def next_chunks(self, device: str, after: int, rows_max: int) -> list[tuple[int, int, str, bytes]]:
        """Return the device's chunks with ids above `after`, in order, as (id, rows, stream, body).

        The chunks hold at most `rows_max` rows in total, except that the first chunk is always returned.
        """
        chunks: list[tuple[int, int, str, bytes]] = []
        rows = 0
        for chunk in self._database.execute(
            "SELECT id, rows, stream, body FROM waiting WHERE device = ? AND id > ? ORDER BY id", (device, after)
        ):
            rows += chunk[1]
            if chunks and rows > rows_max:
                break
            chunks.append(chunk)
        return chunks

    def resolve_device(self, name: str) -> str:
        """Return the valid device name for a name found in a file.

        If two names would map to the same device, the later one gets a hash suffix. The mapping is permanent.
        """
        row = self._database.execute("SELECT device FROM devices WHERE name = ?", (name,)).fetchone()
        if row is not None:
            return str(row[0])
        device = sanitize_device_name(name)
        if self._database.execute("SELECT 1 FROM devices WHERE device = ?", (device,)).fetchone():
            digest = hashlib.sha256(name.encode("utf-8", "surrogateescape")).hexdigest()[:_HASH_SUFFIX_CHARACTERS]
            device = f"{device[: limits.DEVICE_ID_CHARACTERS_MAX - _HASH_SUFFIX_CHARACTERS - 1]}-{digest}"
        with self._transaction() as database:
            database.execute("INSERT INTO devices VALUES (?, ?)", (device, name))
        return device
