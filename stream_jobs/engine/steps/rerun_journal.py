"""The file in which `jobs rerun` notes its progress. Each entry has its size, its CRC-32 and its MessagePack."""

import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import pyarrow as pa

from edgewater.errors import StopError
from edgewater.protocol.decoding_types import prepare_type
from lake.snapshots.progress import Progress

from .history import History
from .protocol import Failure, decode_rows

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


class Place(NamedTuple):
    """Where the content of an entry is in the file, and its checksum."""

    offset: int
    size: int
    crc: int


def append_entry(path: Path, entry: JournalEntry) -> Place:
    content = msgspec.msgpack.encode(entry)
    crc = zlib.crc32(content)
    with path.open("ab") as file:
        file.write(len(content).to_bytes(4) + crc.to_bytes(4) + content)
        return Place(file.tell() - len(content), len(content), crc)


def read_entries(path: Path, identity: str) -> Iterator[tuple[JournalEntry, Place]]:
    """Yield the entries up to the first that is torn or belongs to another rerun, and truncate the file there."""
    with path.open("a+b") as file:
        valid_bytes = file.seek(0)
        while header := file.read(_HEADER_BYTES):
            place = Place(file.tell(), int.from_bytes(header[:4]), int.from_bytes(header[4:]))
            content = file.read(place.size)
            if not content or zlib.crc32(content) != place.crc:
                break
            if msgspec.msgpack.decode(content, type=prepare_type(_Identity)).identity != identity:
                break
            valid_bytes = file.tell()
            yield msgspec.msgpack.decode(content, type=prepare_type(JournalEntry)), place
        file.truncate(valid_bytes)


def load_results(path: Path, place: Place, table: str) -> pa.Table:
    """Return the results that the entry at `place` has for `table`. Raise StopError if the entry is gone."""
    content = b""
    with suppress(FileNotFoundError), path.open("rb") as file:
        file.seek(place.offset)
        content = file.read(place.size)
    if not content or zlib.crc32(content) != place.crc:
        raise StopError(f"{path} has changed, perhaps by another rerun of this job; nothing was replaced, so try again")
    return decode_rows(msgspec.msgpack.decode(content, type=prepare_type(_Results)).results[table])


class _Results(msgspec.Struct):
    results: dict[str, bytes]


class _Identity(msgspec.Struct):
    """The one field that the entries of all releases have."""

    identity: str
