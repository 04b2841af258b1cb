"""Store the state of all imports in one SQLite file, whose tables docs/internals/import-store.md describes.

This module has the schema, the list of imports and their files, and the backlog. `row_store.py` has the copy of the
rows. `dispatcher.py` moves the backlog to the devices' spools. Each spool records the last id it has received in the
same transaction as the batches.

Limits: the caller limits the backlog. Each imported file takes about 1 kB, and each number 8 to 16 bytes, until its
import is undone.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, FilePosition, Plan
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.import_folders import STORE_NAME, is_upload, lock_import_folder
from edgewater.protocol.imported_rows import Sessions
from edgewater.protocol.names import get_gateway

from .device_names import choose_child_name, choose_device_name, spell_in_ascii

_APPLICATION_ID = 0x45574D50
_VERSION = 2
_SCHEMA = """
CREATE TABLE about (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE files (id INTEGER PRIMARY KEY, extent INTEGER NOT NULL, file BLOB NOT NULL);
CREATE TABLE waiting (id INTEGER PRIMARY KEY AUTOINCREMENT, device TEXT NOT NULL, rows INTEGER NOT NULL,
    stream TEXT NOT NULL, body BLOB NOT NULL);
CREATE INDEX waiting_by_device ON waiting (device, id);
CREATE TABLE devices (device TEXT PRIMARY KEY, name TEXT NOT NULL UNIQUE) WITHOUT ROWID;
"""
_UPGRADE_TO_2 = """
ALTER TABLE waiting ADD COLUMN tag TEXT NOT NULL DEFAULT '';
ALTER TABLE files ADD COLUMN import_id INTEGER NOT NULL DEFAULT 0;
CREATE INDEX files_by_import ON files (import_id);
CREATE TABLE imports (id INTEGER PRIMARY KEY, tag TEXT NOT NULL, path BLOB NOT NULL, device TEXT NOT NULL,
    at_us INTEGER NOT NULL DEFAULT 0, rows INTEGER NOT NULL DEFAULT 0, readings INTEGER NOT NULL DEFAULT 0,
    identical INTEGER NOT NULL DEFAULT 0, replaced INTEGER NOT NULL DEFAULT 0, state TEXT NOT NULL DEFAULT 'imported',
    file_id INTEGER NOT NULL DEFAULT 0, has_gaps INTEGER NOT NULL DEFAULT 0);
CREATE TABLE blocks (id INTEGER PRIMARY KEY, role TEXT NOT NULL, import_id INTEGER NOT NULL, holder INTEGER NOT NULL,
    device TEXT NOT NULL, stream TEXT NOT NULL, first INTEGER NOT NULL, last INTEGER NOT NULL, rows INTEGER NOT NULL);
CREATE INDEX blocks_by_time ON blocks (role, device, stream, last, first);
CREATE INDEX blocks_by_import ON blocks (import_id, role);
CREATE TABLE bodies (id INTEGER PRIMARY KEY, body BLOB NOT NULL);
CREATE TABLE replacements (import_id INTEGER, holder INTEGER, PRIMARY KEY (import_id, holder)) WITHOUT ROWID;
CREATE TABLE deletions (id INTEGER PRIMARY KEY, holder INTEGER NOT NULL, device TEXT NOT NULL, stream TEXT NOT NULL,
    first INTEGER NOT NULL, last INTEGER NOT NULL, rows INTEGER NOT NULL);
CREATE TABLE sessions (device TEXT, epoch INTEGER, seq INTEGER NOT NULL, PRIMARY KEY (device, epoch)) WITHOUT ROWID;
"""


class PendingChunk(NamedTuple):
    """Unsent rows. Only `import_backlog.py` decodes the body. The tag is empty if an older release left them."""

    device: str
    rows: int
    stream: str
    body: bytes
    tag: str


class ImportEntry(NamedTuple):
    """An import: one file, including the rows that were appended to it later.

    Attributes:
        tag: Identifies its rows in the lake. It is empty if an older release made the import.
        device: The file's device, or an empty string if a column names the devices.
        at_us: When it last read the file, or 0 if that is unknown.
        identical: How many of its readings were skipped, because other imports or live sources had sent them,
            or other values for their times.
        replaced: How many readings of other imports it has deleted.
        state: "imported", "undone" or "replaced".
        file_id: The record of the longest version of its file.
        has_gaps: Whether rows of its file may have been replaced or kept out by an import that was then undone, or
            deleted together with live readings.
    """

    id: int
    tag: str
    path: str
    device: str
    at_us: int
    rows: int
    readings: int
    identical: int
    replaced: int
    state: str
    file_id: int
    has_gaps: bool

    @property
    def file_label(self) -> str:
        """The file as its user knows it. The path of an upload was only temporary."""
        return f"{Path(self.path).name} (uploaded)" if is_upload(self.path) else self.path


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
    import_id: int = 0
    """The import that the file belongs to, or 0 if it begins a new one."""
    start: FilePosition | None = None
    """The position where that import began, if an older release has imported the rows before it."""
    tail_position: FilePosition | None = None
    """The position before the file's tail, if it has one (see `file_staging.py`)."""
    tail_rows: int = 0
    overlaps_live: bool = False
    """Whether the lake had live readings of the same series and period."""
    gateway: str = ""
    """The gateway whose children the file's devices are, if any."""


def _to_entry(row: Sequence[Any]) -> ImportEntry:
    return ImportEntry._make([*row[:2], os.fsdecode(row[2]), *row[3:]])


class ImportStore:
    """The import database. Only one process can have it open at a time."""

    def __init__(self, directory: Path) -> None:
        """Raise StopError if the store is in use, is damaged or was written by a newer version."""
        self.path = directory / STORE_NAME
        self._lock = lock_import_folder(directory)
        try:
            self._database = sqlite3.connect(self.path, isolation_level=None)
            self._initialize_database()
        except sqlite3.Error as error:
            os.close(self._lock)
            raise self._to_stop_error(error) from None
        except StopError:
            self.close()
            raise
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
        if version == _VERSION:
            return
        with self.transaction():
            for statement in filter(None, (("" if version else _SCHEMA) + _UPGRADE_TO_2).split(";\n")):
                execute(statement)
            execute("INSERT OR IGNORE INTO about VALUES ('id', ?)", (secrets.token_hex(8),))
            self._list_untagged_files()
            execute(f"PRAGMA application_id = {_APPLICATION_ID}")
            execute(f"PRAGMA user_version = {_VERSION}")

    def _list_untagged_files(self) -> None:
        """Give the files of version 1 their imports. The records of a file that has grown have the same plan."""
        import_ids: dict[bytes, int] = {}
        for file_id, stored in self.execute("SELECT id, file FROM files ORDER BY id").fetchall():
            file = msgspec.json.decode(stored, type=prepare_type(ImportRecord))
            key = msgspec.json.encode((file.device, file.plan))
            import_id = import_ids[key] = import_ids.get(key) or self._insert_import(file, "", 0)
            encoded = msgspec.json.encode(msgspec.structs.replace(file, import_id=import_id))
            self.execute("UPDATE files SET file = ?, import_id = ? WHERE id = ?", (encoded, import_id, file_id))
            self.execute("UPDATE imports SET rows = ?, file_id = ? WHERE id = ?", (file.rows, file_id, import_id))

    def _to_stop_error(self, error: sqlite3.Error | OSError) -> StopError:
        if type(error) is sqlite3.DatabaseError:  # Its subclasses stand for a full disk, a lock and the like.
            advice = "on the server, stop it and run `edgewater repair`; elsewhere, move the file's folder away"
            return StopError(f"{self.path}: {error}; {advice}")
        return StopError(f"{self.path}: {error}; check the disk, then run the same command again")

    @contextlib.contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Commit the block's changes together, or with those of the enclosing block. Raise StopError on failure."""
        is_nested = self._database.in_transaction
        if is_nested:
            yield self._database
            return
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

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> sqlite3.Cursor:
        return self._database.execute(sql, parameters)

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

    def add_import(self, file: ImportRecord, now_us: int) -> int:
        """Begin an import of `file`, and return its id."""
        # The tag is random because a restored backup or another --dir would repeat an id.
        return self._insert_import(file, secrets.token_hex(limits.FUNCTION_VERSION_BYTES), now_us)

    def _insert_import(self, file: ImportRecord, tag: str, at_us: int) -> int:
        values = (tag, os.fsencode(file.path), file.device if file.plan.device_index is None else "", at_us)
        return self.execute("INSERT INTO imports (tag, path, device, at_us) VALUES (?, ?, ?, ?)", values).lastrowid or 0

    def record_file(self, file: ImportRecord, now_us: int, readings: int, identical: int, replaced: int) -> None:
        """Store a file's record, and add to the counts of its import.

        The records of its shorter versions are kept, so that a copy of one is still recognized.
        """
        values = (file.extent, msgspec.json.encode(file), file.import_id)
        file_id = self.execute("INSERT INTO files VALUES (NULL, ?, ?, ?)", values).lastrowid
        self.execute(
            "UPDATE imports SET file_id = ?, path = ?, at_us = ?, rows = ?, readings = readings + ?, "
            "identical = identical + ?, replaced = replaced + ? WHERE id = ?",
            (file_id, os.fsencode(file.path), now_us, file.rows, readings, identical, replaced, file.import_id),
        )

    def list_imports(self) -> list[ImportEntry]:
        return [*map(_to_entry, self.execute("SELECT * FROM imports ORDER BY id"))]

    def read_import(self, import_id: int) -> ImportEntry:
        """Raise StopError if there is no such import."""
        row = self.execute(
            "SELECT * FROM imports WHERE id = ?", (import_id if abs(import_id) < 1 << 63 else 0,)
        ).fetchone()
        if row is None:
            raise StopError(f"there is no import {import_id} in {self.path.parent}; see `edgewater imports list`")
        return _to_entry(row)

    def is_unfinished(self, entry: ImportEntry) -> bool:
        """Return True if rows of the import may still have to be sent, or deleted because it was taken back."""
        if entry.state != "imported":
            return bool(self.execute("SELECT 1 FROM deletions WHERE holder = ?", (entry.id,)).fetchone())
        sql = (
            "SELECT 1 FROM blocks WHERE import_id = ? AND role = 'queued' UNION ALL SELECT 1 FROM waiting WHERE tag = ?"
        )
        return bool(entry.tag and self.execute(sql, (entry.id, entry.tag)).fetchone())

    def record_replacements(self, import_id: int, holders: Iterable[int]) -> None:
        """Record that an import has replaced rows that `holders` had sent."""
        for holder in holders:
            self.execute("INSERT OR IGNORE INTO replacements VALUES (?, ?)", (import_id, holder))

    def record_preferred_holders(self, import_id: int, holders: Iterable[int]) -> None:
        """Record that an import has left out rows, because `holders` had sent other values for their times."""
        for holder in holders:
            owners = [holder]
            if self.read_import(holder).state != "imported":  # Its rows stay only for the imports that share them.
                sql = "SELECT DISTINCT import_id FROM blocks WHERE role = 'shared' AND holder = ? AND import_id <> ?"
                owners = [owner for (owner,) in self.execute(sql, (holder, import_id))]
            for owner in owners:
                self.record_replacements(owner, [import_id])

    def list_displaced(self, import_id: int) -> list[ImportEntry]:
        """Return the imports whose values this one has replaced or kept out, unless they have been taken back."""
        sql = (
            "SELECT imports.* FROM imports JOIN replacements ON holder = id "
            "WHERE import_id = ? AND state = 'imported' ORDER BY id"
        )
        return [*map(_to_entry, self.execute(sql, (import_id,)))]

    def list_displacing(self, import_id: int) -> list[ImportEntry]:
        """Return the imports that have replaced values of this one or kept them out."""
        sql = "SELECT imports.* FROM imports JOIN replacements ON import_id = id WHERE holder = ?"
        return [*map(_to_entry, self.execute(sql, (import_id,)))]

    def retire_import(self, import_id: int, state: str) -> None:
        """Set an import's state and forget its file. The files whose rows it has replaced will be read again."""
        self.execute("UPDATE imports SET state = ? WHERE id = ?", (state, import_id))
        self.execute("DELETE FROM files WHERE import_id = ?", (import_id,))
        self.execute(
            "WITH holders AS (SELECT holder FROM replacements WHERE import_id = ?) UPDATE imports SET has_gaps = 1 "
            "WHERE id IN holders OR id IN (SELECT import_id FROM blocks WHERE role = 'shared' AND holder IN holders)",
            (import_id,),
        )

    def record_deleted_rows(self, import_id: int) -> None:
        """Have an import's file read again if it overlaps live readings, which cannot be deleted without its rows.

        For other imports, what the user has deleted stays deleted when the file grows.
        """
        if (file := self.read_record(import_id)) and file.overlaps_live:
            self.execute("UPDATE imports SET has_gaps = 1 WHERE id = ?", (import_id,))

    def read_record(self, import_id: int) -> ImportRecord | None:
        """Return the record of the longest version of an import's file, if the import still has one."""
        sql = "SELECT file FROM files JOIN imports ON files.id = file_id AND imports.id = import_id WHERE import_id = ?"
        row = self.execute(sql, (import_id,)).fetchone()
        return msgspec.json.decode(row[0], type=prepare_type(ImportRecord)) if row else None

    def read_sessions(self, devices: Iterable[str]) -> Sessions:
        """Return the last batches that were sent for `devices`. The earlier ones precede them in the log."""
        return {
            (get_gateway(device) or device, epoch): seq
            for device in devices
            for epoch, seq in self.execute("SELECT epoch, seq FROM sessions WHERE device = ?", (device,))
        }

    def write_sessions(self, device: str, last_seqs: Mapping[int, int]) -> None:
        """Replace a device's sessions, unless `last_seqs` is empty."""
        if last_seqs:
            with self.transaction() as database:
                database.execute("DELETE FROM sessions WHERE device = ?", (device,))
                database.executemany("INSERT INTO sessions VALUES (?, ?, ?)", [(device, *x) for x in last_seqs.items()])

    def add_chunks(self, chunks: Iterable[PendingChunk]) -> None:
        sql = "INSERT INTO waiting (device, rows, stream, body, tag) VALUES (?, ?, ?, ?, ?)"
        self._database.executemany(sql, chunks)

    def delete_sent(self, sent: Iterable[tuple[str, int]]) -> None:
        """Delete the chunks that the spools already have. `sent` pairs each device with its last spooled chunk id."""
        with self.transaction() as database:
            database.executemany("DELETE FROM waiting WHERE device = ? AND id <= ?", sent)

    def pending_row_counts(self) -> dict[str, int]:
        """Return the number of pending rows of each device."""
        return dict(self._database.execute("SELECT device, sum(rows) FROM waiting GROUP BY device").fetchall())

    def next_chunks(self, device: str, after: int, rows_max: int) -> list[tuple[int, PendingChunk]]:
        """Return the device's chunks with ids above `after`, in order and with their ids.

        The chunks hold at most `rows_max` rows in total, except that the first chunk is always returned.
        """
        chunks: list[tuple[int, PendingChunk]] = []
        rows = 0
        for chunk_id, *chunk in self._database.execute(
            "SELECT id, device, rows, stream, body, tag FROM waiting WHERE device = ? AND id > ? ORDER BY id",
            (device, after),
        ):
            rows += chunk[1]
            if chunks and rows > rows_max:
                break
            chunks.append((chunk_id, PendingChunk(*chunk)))
        return chunks

    def list_renamed_devices(self) -> list[tuple[str, str]]:
        """Return each name from a file that is not a valid device name, with the device that it became."""
        return self._database.execute("SELECT name, device FROM devices WHERE name <> device ORDER BY name").fetchall()

    def resolve_child(self, gateway: str, name: str) -> str:
        """Return the full name for a child's short or full name in a file. Raise StopError if it is too long."""
        return choose_child_name(gateway, name, self.resolve_device)

    def resolve_file_name(self, name: str, gateway: str = "") -> str:
        """Return the device that is named after a file. No live device has to match it, so it can be readable."""

        def resolve(name: str) -> str:
            return self.resolve_device(name, spell_in_ascii(name))

        return choose_child_name(gateway, name, resolve) if gateway else resolve(name)

    def _has_device(self, device: str) -> bool:
        return self._database.execute("SELECT 1 FROM devices WHERE device = ?", (device,)).fetchone() is not None

    def resolve_device(self, name: str, spelling: str = "") -> str:
        """Return the valid device name for a name found in a file. A new one is made of `spelling`, if that is given.

        If two names would map to the same device, the later one gets a hash suffix. The mapping is permanent.
        """
        row = self._database.execute("SELECT device FROM devices WHERE name = ?", (name,)).fetchone()
        if row is not None:
            return str(row[0])
        device = choose_device_name(name, self._has_device, spelling)
        with self.transaction() as database:
            database.execute("INSERT INTO devices VALUES (?, ?)", (device, name))
        return device
