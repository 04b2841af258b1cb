"""The records of the transaction log and their encoding. The specification is docs/internals/transaction-log.md.

A record is one line of JSON that ends with its CRC-32. Records and checkpoints carry a format name and a version. This
module reads versions 1 to 3 and rejects newer versions, because an unknown rule might invalidate a record that it
would accept. Version 2 adds array columns, and version 3 replaces the columns of a dropped table. Each is written only
where that occurs, so that earlier releases can still use other lakes.

Guarantees: a truncated or damaged record does not decode.

Limits: a record has at most `RECORD_BYTES_MAX`. One commit adds or removes at most `FILES_MAX` files and updates at
most `LINKS_MAX` consumer positions. Job state of up to `INLINE_STATE_BYTES_MAX` is stored inside the record.
"""

import re
import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec

from edgewater.errors import LimitError, StopError, quote_value
from edgewater.limits import KIB, MIB
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from lake.transaction_log.regions import Region

VERSION = 1
RECORD_FORMAT = "edgewater-transaction"
CHECKPOINT_FORMAT = "edgewater-checkpoint"
ARRAY_TYPES = ("array<float>", "array<double>")
_ARRAYS_VERSION = 2
REPLACED_SCHEMA_VERSION = 3
_NEWEST_VERSIONS = {RECORD_FORMAT: REPLACED_SCHEMA_VERSION, CHECKPOINT_FORMAT: REPLACED_SCHEMA_VERSION}
"""The formats that have a later version than `VERSION`."""

RECORD_BYTES_MAX = 64 * MIB
FILES_MAX = 100_000
LINKS_MAX = 10_000
INLINE_STATE_BYTES_MAX = 16 * KIB
INLINE_CHANGE_BYTES_MAX = 4 * KIB
"""The largest state delta that is stored inline. An inline delta is repeated in the next one; a larger one is written
once, as a file.
"""

_CHECKSUM_SUFFIX = re.compile(rb',"crc32":"([0-9a-f]{8})"\}\n')
_CHECKSUM_SUFFIX_BYTES = 21


class Column(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table's column: its name, its Delta type and, in a mergeable table, its merge rule (`fold`)."""

    name: str
    type: str
    fold: str | None = None


class File(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A Parquet file added to a table: its path within the table, its size in bytes and its Delta statistics."""

    path: str
    size: int
    stats: dict[str, Any]


class RemovedFile(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A file that a commit removes from a table."""

    path: str
    size: int


class TableChange(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The effect of a commit on one table.

    `schema` is set if the commit may create the table or change its columns. `data_change` is False if the rows stay
    the same, as in compaction. `invalidates` contains all rows that are added or deleted; older releases omit it.
    With `replaces_schema`, a table without files gets exactly the columns of `schema`.
    """

    schema: tuple[Column, ...] | None = None
    adds: tuple[File, ...] = ()
    removes: tuple[RemovedFile, ...] = ()
    data_change: bool = True
    invalidates: Region | None = None
    replaces_schema: bool = False


class Blob(msgspec.Struct, frozen=True, omit_defaults=True):
    """Bytes that are stored either inline (as base64 in JSON) or in a synced file with a known size and CRC-32."""

    inline: bytes | None = None
    path: str | None = None
    size: int = 0
    crc32: str = ""


class JobState(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job's state in one partition: a base, and the deltas since, oldest first."""

    base: Blob | None = None
    deltas: tuple[Blob, ...] = ()


class Outbox(msgspec.Struct, frozen=True, omit_defaults=True):
    """The `count` messages to send after the transaction, numbered from `first`. It includes all that may still be
    unsent.
    """

    first: int
    count: int
    content: Blob


class StoredPositionUpdate(msgspec.Struct, frozen=True, omit_defaults=True):
    """Advances the consumer position of (job, partition) from the transaction `origin` to a new offset and state."""

    job: str
    partition: int
    origin: int
    offset: int
    topic_id: str
    state: JobState
    last_record_crc: int | None = None
    outbox: Outbox | None = None


class Lease(msgspec.Struct, frozen=True, tag="lease", tag_field="kind"):
    """Grants the right to apply and publish commits, from this record on.

    `replaces` is the number of the previous lease record, or 0. The record's own number is the fencing token. A
    duration of 0 releases the lease. `place` and `process` let a process on the same machine detect that the holder has
    died.
    """

    replaces: int
    holder: str
    duration_ms: int
    place: str
    process: str


class Decision(msgspec.Struct, frozen=True, tag="decision", tag_field="kind", omit_defaults=True, gc=False):
    """The commit point of the files staged under one id: the changes by table, and the consumer position updates."""

    staging: str
    changes: dict[str, TableChange]
    links: tuple[StoredPositionUpdate, ...] = ()
    note: str | None = None


class Abort(msgspec.Struct, frozen=True, tag="abort", tag_field="kind"):
    """Declares that a staging id will never be committed, so that its files can be deleted."""

    staging: str


class Publication(msgspec.Struct, frozen=True, tag="publication", tag_field="kind", gc=False):
    """Publishes a snapshot: these Delta versions contain every accepted commit up to `through`, and no later one."""

    lease: int
    through: int
    versions: dict[str, int]


RecordBody = Lease | Decision | Abort | Publication


class Record(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """One record of the transaction log.

    `id` is random, and `at_us` is the writer's time in microseconds since 1970. `witnessed` says that the writer ran
    through a long gap before this record, which is therefore not a jump of the clock (see `clock_jumps.py`).
    """

    format: str
    version: int
    number: int
    id: str
    at_us: int
    writer: str
    body: RecordBody
    witnessed: bool = False


class _FormatHeader(msgspec.Struct):
    format: str
    version: int


def choose_version(columns: Iterable[Column]) -> int:
    """Return the lowest version of a record or checkpoint that can hold `columns`."""
    return _ARRAYS_VERSION if any(column.type in ARRAY_TYPES for column in columns) else VERSION


def choose_record_version(body: RecordBody) -> int:
    """Return the lowest version of a record with this body."""
    if not isinstance(body, Decision):
        return VERSION

    columns: list[Column] = []
    for change in body.changes.values():
        if change.replaces_schema:
            return REPLACED_SCHEMA_VERSION
        columns += change.schema or ()
    return choose_version(columns)


def encode_checksummed(value: object) -> bytes:
    """Encode a struct as one line of JSON. Its last member is the CRC-32 of everything before `,"crc32"`."""
    text = msgspec.json.encode(value)[:-1]  # The checksum goes before the closing brace.
    return text + b',"crc32":"%08x"}\n' % zlib.crc32(text)


def decode_checksummed[T](content: bytes, format: str, type: type[T], name: str) -> T:
    """Decode the output of `encode_checksummed()`. `name` identifies the content in error messages.

    `type` is a struct that has the fields of `_FormatHeader`.
    Raise StopError if the content is damaged, in another format, or in a newer version.
    """
    match = _CHECKSUM_SUFFIX.fullmatch(content[-_CHECKSUM_SUFFIX_BYTES:])
    text = content[:-_CHECKSUM_SUFFIX_BYTES]
    if match is None or int(match[1], 16) != zlib.crc32(text):
        raise StopError(
            f"{name} is damaged: its checksum does not match, and nothing after it can be read; "
            "run `edgewater lake repair`"
        )

    text += b"}"
    try:
        # Every process reads every record, so decode only once. The header is decoded separately only if the version
        # differs or decoding fails.
        value = msgspec.json.decode(text, type=prepare_type(type))
        head: Any = value
        if head.format != format or head.version != VERSION:
            _check_head(msgspec.json.decode(text, type=prepare_type(_FormatHeader)), format, name)
        return value
    except DECODE_ERRORS as error:
        with suppress(*DECODE_ERRORS):
            _check_head(msgspec.json.decode(text, type=prepare_type(_FormatHeader)), format, name)
        raise StopError(f"{name} is not a valid {format}: {error}") from error


def _check_head(head: _FormatHeader, format: str, name: str) -> None:
    if head.format != format:
        raise StopError(
            f"{name} has format {quote_value(head.format)} where {format} belongs; is this file in its place?"
        )
    if head.version < 1:
        raise StopError(f"{name} is in version {head.version} of {format}; versions are numbered from 1")
    newest = _NEWEST_VERSIONS.get(format, VERSION)
    if head.version > newest:
        raise StopError(
            f"{name} is in version {head.version} of {format}, this Edgewater reads up to {newest}; "
            "upgrade Edgewater wherever it uses this lake"
        )


def encode_record(record: Record) -> bytes:
    """Encode a record. Raise LimitError if it exceeds `RECORD_BYTES_MAX`, `FILES_MAX` or `LINKS_MAX`."""
    if isinstance(record.body, Decision):
        files = sum(len(change.adds) + len(change.removes) for change in record.body.changes.values())
        if files > FILES_MAX:
            raise LimitError("files of a transaction", files, FILES_MAX, "change fewer files at once")
        if len(record.body.links) > LINKS_MAX:
            raise LimitError(
                "links of a transaction", len(record.body.links), LINKS_MAX, "commit fewer partitions at once"
            )

    content = encode_checksummed(record)
    if len(content) > RECORD_BYTES_MAX:
        raise LimitError("transaction record bytes", len(content), RECORD_BYTES_MAX, "change fewer files at once")
    return content


def decode_record(content: bytes, number: int) -> Record:
    """Decode the record stored as `number`. Raise StopError if it is unreadable or contains a different number."""
    record = decode_checksummed(content, RECORD_FORMAT, Record, f"transaction {number}")
    if record.number != number:
        raise StopError(f"transaction {number} says that it is {record.number}; is this file in its place?")
    return record
