"""Recognize that SQLite has written to a database, without its modification time.

SQLite syncs with `fdatasync`, so a power cut can leave a database with its new content and its old time. The offsets
are those of https://www.sqlite.org/fileformat.html.
"""

import struct
from pathlib import Path

_HEADER = struct.Struct(">16s8xI64xI")
"""The magic string, the file change counter, and its copy, the version-valid-for number."""
_MAGIC = b"SQLite format 3\0"
_JOURNAL_MAGIC = bytes.fromhex("d9d505f920a163d7")


def read_change_counter(path: Path) -> int | None:
    """Return the number that each commit with a rollback journal raises, or None if it is missing or damaged."""
    header = _read_start(path, _HEADER.size)
    if len(header) < _HEADER.size:
        return None

    magic, counter, copy = _HEADER.unpack(header)
    return int(counter) if magic == _MAGIC and counter == copy else None


def has_unfinished_writes(path: Path) -> bool:
    """Return True if a writer has left a hot journal, or a write-ahead log, whose checkpoints raise no counter."""
    has_hot_journal = _read_start(Path(f"{path}-journal"), len(_JOURNAL_MAGIC)) == _JOURNAL_MAGIC
    return has_hot_journal or bool(_read_start(Path(f"{path}-wal"), 1))


def _read_start(path: Path, size: int) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(size)
    except FileNotFoundError:
        return b""
