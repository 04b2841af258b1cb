"""The file in which `jobs rerun` notes its progress. Each entry has its size, its CRC-32 and its MessagePack."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from pathlib import Path

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from lake.derived.progress import Progress

from .history import History
from .protocol import Failure

__all__ = ["JournalEntry", "append_entry", "read_entries"]

_HEADER_BYTES = 8


class JournalEntry(msgspec.Struct):
    """The outcome of one part of the rows, for the keys in `slots` of the step with the id `step`.

    Attributes:
        histories: The keys that have changed.
        starts: The time from which a key's results are replaced, if that is not the horizon.
        idle_results: The keys and times of the idle results before the horizon that are replaced.
    """

    identity: str
    step: str
    slots: tuple[int, ...]
    progress: Progress
    histories: dict[str, History]
    starts: dict[str, int] = {}
    idle_results: list[tuple[str, int]] = []
    rows: int = 0
    results: dict[str, bytes] = {}
    failures: list[Failure] = []


def append_entry(path: Path, entry: JournalEntry) -> None:
    content = msgspec.msgpack.encode(entry)
    with path.open("ab") as file:
        file.write(len(content).to_bytes(4) + zlib.crc32(content).to_bytes(4) + content)


def read_entries(path: Path, identity: str) -> Iterator[JournalEntry]:
    """Yield the entries up to the first that is torn or belongs to another rerun, and truncate the file there."""
    with path.open("a+b") as file:
        valid_bytes = file.seek(0)
        while header := file.read(_HEADER_BYTES):
            content = file.read(int.from_bytes(header[:4]))
            if not content or zlib.crc32(content).to_bytes(4) != header[4:]:
                break
            if msgspec.msgpack.decode(content, type=prepare_type(_Identity)).identity != identity:
                break
            valid_bytes = file.tell()
            yield msgspec.msgpack.decode(content, type=prepare_type(JournalEntry))
        file.truncate(valid_bytes)


class _Identity(msgspec.Struct):
    """The one field that the entries of all releases have."""

    identity: str
