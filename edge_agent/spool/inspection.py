"""Inspect the backlog of a spool (a device's on-disk queue) without locking or changing it, even while it is in use.

The backlog is reported per producer session, which is a series of batches with consecutive sequence numbers (seqs). A
session's id is called its epoch.

A spool that was closed cleanly has no write-ahead log and is read as an immutable file. A spool that is open, or was
left by a crash, is read through a read-only snapshot, which never blocks the writer.

Guarantees: the result is a consistent view of the last commit. A spool that was never fully created counts as empty,
as it does for the next process that opens it.

Limits: at most SKIPS_MAX gap records are listed per session, and only the oldest batch of each session is decoded.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from edge_agent.spool_file import APPLICATION_ID, FILE_NAME, VERSION, has_rollback_journal, has_tables, spool_path
from edgewater.errors import DecodeError, StopError
from edgewater.protocol import wire
from edgewater.protocol.names import epoch_created_s

from .messages import OVERHEAD_BYTES

SKIPS_MAX = 100
_FOLDERS_MAX = 10_000
_STREAMS = f"""
    SELECT stream, count(*), coalesce(sum(rows), 0), coalesce(sum(length(message) + {OVERHEAD_BYTES}), 0) FROM messages
    WHERE epoch = ? AND seq_last > ? AND kind = 1 GROUP BY stream ORDER BY stream
"""  # noqa: S608 - a constant
_SKIPS = """
    SELECT seq_first, seq_last, rows, message FROM messages WHERE epoch = ? AND seq_last > ? AND kind = 2
    ORDER BY seq_first LIMIT ?
"""
_OLDEST = "SELECT message FROM messages WHERE epoch = ? AND seq_last > ? AND kind = 1 ORDER BY id LIMIT 1"


@dataclass(frozen=True, slots=True)
class StreamBacklog:
    """The unacknowledged batches of one stream."""

    stream: str
    batches: int
    rows: int
    bytes: int


@dataclass(frozen=True, slots=True)
class PendingGap:
    """An unacknowledged gap record: a range of seqs that will never arrive. `rows` is 0 if it is unknown."""

    seq_first: int
    seq_last: int
    rows: int
    reason: str


@dataclass(frozen=True, slots=True)
class SessionBacklog:
    """The backlog of one producer session.

    `oldest_row_us` is the first timestamp of its oldest batch, if it has one.
    """

    epoch: int
    made_s: int
    priority: int
    acknowledged: int
    last_seq: int
    batches: int
    rows: int
    bytes: int
    oldest_row_us: int | None
    streams: tuple[StreamBacklog, ...]
    skips: tuple[PendingGap, ...]


@dataclass(frozen=True, slots=True)
class SpoolBacklog:
    """The backlog of one spool. `device` is empty if the spool was never fully created."""

    path: str
    device: str
    epochs: tuple[SessionBacklog, ...]

    @property
    def has_pending(self) -> bool:
        """Whether the spool has anything that is not yet in the message log."""
        return any(epoch.batches or epoch.skips for epoch in self.epochs)


def find_spool_folders(directory: Path, depth: int = 1) -> list[Path]:
    """Return the sorted folders that contain a spool, searching `directory` and up to `depth` levels below it."""
    folders: list[Path] = []
    level = [directory]
    for _ in range(depth + 1):
        folders += [folder for folder in level if (folder / FILE_NAME).is_file()]
        subfolders: list[Path] = []
        for folder in level:
            with contextlib.suppress(OSError), os.scandir(folder) as entries:
                subfolders += [Path(entry.path) for entry in entries if entry.is_dir(follow_symlinks=False)]
        level = subfolders[:_FOLDERS_MAX]
    return sorted(folders)


@contextlib.contextmanager
def _open_snapshot(file: Path) -> Iterator[sqlite3.Connection | None]:
    """Open a read-only snapshot, or yield None if the spool was never fully created.

    Raise StopError if the file is not a spool, has a newer format or is corrupt.
    """
    # Without a write-ahead log no process has the file open, and a plain read-only connection would create that log.
    mode = "mode=ro" if Path(f"{file}-wal").exists() else "mode=ro&immutable=1"
    try:
        with contextlib.closing(sqlite3.connect(f"{file.resolve().as_uri()}?{mode}", uri=True)) as database:
            database.execute("BEGIN")
            if has_rollback_journal(file) or not has_tables(database):
                yield None
                return

            (application,) = database.execute("PRAGMA application_id").fetchone()
            (version,) = database.execute("PRAGMA user_version").fetchone()
            if application != APPLICATION_ID or version > VERSION:
                raise StopError(
                    f"{file} is not a spool that this version can read (application {application:#x}, "
                    f"version {version}); give the folder that the agent has as --dir"
                )
            yield database
    except sqlite3.Error as error:
        advice = "try again, or check its disk"
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_BUSY:
            advice = "an agent locks it while it sends the backlog of a full disk; free space there, or try again later"
        raise StopError(f"spool {file} cannot be read: {error}; {advice}") from None


def read_properties(path: Path, prefix: str) -> dict[str, str]:
    """Return the properties of the spool in `path` whose names start with `prefix`."""
    with _open_snapshot(spool_path(path)) as database:
        if database is None:
            return {}
        rows = database.execute("SELECT name, value FROM properties").fetchall()
    return {name: value for name, value in rows if name.startswith(prefix)}


def read_spool(path: Path) -> SpoolBacklog:
    """Return the backlog of the spool in `path`. Raise StopError if there is no readable spool."""
    file = spool_path(path)
    if not file.is_file():
        raise StopError(f"there is no spool at {file}; give the folder that the agent has as --dir")

    with _open_snapshot(file) as database:
        if database is None:
            return SpoolBacklog(str(path), "", ())
        device_row = database.execute("SELECT value FROM properties WHERE name = 'device'").fetchone()
        epochs = database.execute("SELECT epoch, priority, watermark FROM epochs ORDER BY epoch").fetchall()
        sessions = tuple(_read_session_backlog(database, *epoch_row) for epoch_row in epochs)
    return SpoolBacklog(str(path), device_row[0] if device_row else "", sessions)


def _read_session_backlog(database: sqlite3.Connection, epoch: int, priority: int, acknowledged: int) -> SessionBacklog:
    (last_seq,) = database.execute("SELECT max(seq_last) FROM messages WHERE epoch = ?", (epoch,)).fetchone()
    streams = tuple(StreamBacklog(*row) for row in database.execute(_STREAMS, (epoch, acknowledged)).fetchall())
    gap_rows = database.execute(_SKIPS, (epoch, acknowledged, SKIPS_MAX)).fetchall()
    gaps = tuple(PendingGap(first, last, rows, _decode_gap_reason(message)) for first, last, rows, message in gap_rows)
    oldest = database.execute(_OLDEST, (epoch, acknowledged)).fetchone()

    return SessionBacklog(
        epoch=epoch,
        made_s=epoch_created_s(epoch),
        priority=priority,
        acknowledged=acknowledged,
        last_seq=max(acknowledged, last_seq or 0),
        batches=sum(stream.batches for stream in streams),
        rows=sum(stream.rows for stream in streams),
        bytes=sum(stream.bytes for stream in streams),
        oldest_row_us=None if oldest is None else _decode_first_timestamp(oldest[0]),
        streams=streams,
        skips=gaps,
    )


def _decode_gap_reason(message: bytes) -> str:
    try:
        return wire.parse_message_header(message).reason.name.lower()
    except DecodeError:
        return "damaged"


def _decode_first_timestamp(message: bytes) -> int | None:
    """Return the `ts` of the batch's first row, or None if it cannot be read."""
    try:
        header, body = wire.decode_header(message)
        columns = {column.name: column for column in wire.decode_columns(header, body)}
    except DecodeError:
        return None

    ts = columns.get("ts")
    if ts is None or not ts.rows:
        return None
    return int.from_bytes(ts.buffers[0][:8], "little", signed=True)
