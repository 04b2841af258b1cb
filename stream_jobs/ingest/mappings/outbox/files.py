"""Store the outbox's records in two preallocated files. docs/internals/mapping-outbox.md describes the format.

A file holds one chain: a complete record, and the records that continue it. A new chain overwrites the older file.

Guarantees: a record is durable when its call returns. A write never touches a page of the newest chain.

Limits: a chain of up to RESERVED_BYTES needs no free space, unless the file system copies on write.
"""

import os
import secrets
import struct
import zlib
from dataclasses import dataclass, field
from pathlib import Path

from edgewater.errors import StopError
from edgewater.limits import KIB
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.system.operating_system import drop_cached_pages, sync_file_data

OUTBOX_FILES = ("outbox-0", "outbox-1")
VERSION = 1
PAGE_BYTES = 4 * KIB
RESERVED_BYTES = 512 * KIB
_CHECKSUM_BYTES = 4
_HEADER = struct.Struct("!HQQI")
"""The version, the chain's generation and id, and the length of the body. The checksum comes before it."""
_BODY_START = _CHECKSUM_BYTES + _HEADER.size


@dataclass(slots=True)
class _Chain:
    """The `id` is random, so that nothing which an earlier chain has left in the file can pass for a record."""

    generation: int = 0
    id: int = 0
    end: int = 0

    def encode_record(self, body: bytes) -> bytes:
        checked = _HEADER.pack(VERSION, self.generation, self.id, len(body)) + body
        record = zlib.crc32(checked).to_bytes(_CHECKSUM_BYTES) + checked
        return record.ljust(_round_up(len(record)), b"\0")


@dataclass(slots=True)
class _FileContent:
    generation: int = 0
    bodies: list[bytes] = field(default_factory=list)
    damage: str = ""


class OutboxFiles:
    """Call `load()` first. The methods that write raise OSError, after which the caller must start a new chain."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._chain = _Chain()

    def load(self) -> tuple[list[bytes], list[str]]:
        """Return the bodies of the newest chain, and a description of each damage."""
        contents = [_read_file(self._folder / name) for name in OUTBOX_FILES]
        newest = max(contents, key=lambda content: content.generation)
        self._chain = _Chain(newest.generation)

        damages = []
        for name, content in zip(OUTBOX_FILES, contents, strict=True):
            if content.damage:
                damages.append(f"{self._folder / name} {content.damage}")
            elif newest.generation > 1 and not content.bodies:
                damages.append(f"{self._folder / name} is missing or empty")
        return newest.bodies, damages

    def start_chain(self, body: bytes, *, clears_file: bool = False) -> None:
        chain = _Chain(self._chain.generation + 1, secrets.randbits(64))
        self._write(chain, body, clears_file=clears_file)
        self._chain = chain

    def continue_chain(self, body: bytes) -> None:
        self._write(self._chain, body, clears_file=False)

    def reset(self, body: bytes) -> None:
        """Leave nothing but this record in both files. Create them, and reserve their space, if necessary."""
        make_folder(self._folder)
        for _ in OUTBOX_FILES:
            self.start_chain(body, clears_file=True)
            sync_folder(self._folder)

    def _write(self, chain: _Chain, body: bytes, *, clears_file: bool) -> None:
        record = chain.encode_record(body)
        # Unlike the space from fallocate(), written zeros can be overwritten without a commit of the file system.
        data = record.ljust(RESERVED_BYTES, b"\0") if clears_file else record
        path = self._folder / OUTBOX_FILES[chain.generation % 2]

        descriptor = os.open(path, os.O_WRONLY | (os.O_CREAT if clears_file else 0), 0o600)
        try:
            written = 0
            while written < len(data):
                written += os.pwrite(descriptor, data[written:], chain.end + written)
            if clears_file:
                os.ftruncate(descriptor, len(data))
            sync_file_data(descriptor)
            if len(data) > PAGE_BYTES:
                drop_cached_pages(descriptor, 0)  # The kernel may cache them as one unit, and write all of it again.
        finally:
            os.close(descriptor)
        chain.end += len(record)


def _round_up(size: int) -> int:
    return size + -size % PAGE_BYTES


def _read_file(path: Path) -> _FileContent:
    try:
        with path.open("rb") as file:
            os.fsync(file.fileno())  # A killed process may not have synced its last record.
            data = file.read()
    except FileNotFoundError, NotADirectoryError:
        return _FileContent()
    except OSError as error:
        return _FileContent(damage=f"cannot be read ({error.strerror})")
    return _parse_chain(path, data)


def _parse_chain(path: Path, data: bytes) -> _FileContent:
    content = _FileContent()
    first_id = position = 0
    while position + _BODY_START <= len(data) and any(data[position : position + _BODY_START]):
        version, generation, chain_id, length = _HEADER.unpack_from(data, position + _CHECKSUM_BYTES)
        if content.bodies and chain_id != first_id:
            break

        record = data[position : position + _BODY_START + length]
        if int.from_bytes(record[:_CHECKSUM_BYTES]) != zlib.crc32(record[_CHECKSUM_BYTES:]):
            content.damage = "has a damaged record"
            break
        if version > VERSION:
            raise StopError(f"{path} was written by a later release; upgrade Edgewater")

        content.generation = generation
        content.bodies.append(record[_BODY_START:])
        first_id = chain_id
        position += _round_up(len(record))
    return content
