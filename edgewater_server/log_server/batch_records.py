"""The records inside a batch: their keys, which of them stay, and the batch that is left of it. Pure.

Source: "Record" and "Record Batch" of the Apache Kafka documentation (https://kafka.apache.org/documentation/#record),
and KIP-534 for the delete horizon: the time from which a batch's tombstones may go. It stands in the place of the base
timestamp, marked by bit 6 of the attributes; the records' timestamps are relative to it, so clients need not know.

**Delivery**: a batch that is rewritten keeps its offsets, its producer's numbers, and every byte of the records that
stay but for their timestamps, which are encoded anew where the base changed. **Bounds**: a batch unpacks to at most
RECORDS_BYTES_MAX; a larger one is a DecodeError.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

import crc32c as _crc32c

from edgewater.errors import DecodeError

from .batches import DELETE_HORIZON, HEADER_BYTES, Header, pack_header
from .compression import MissingCodecError, pack, unpack

__all__ = ["Kept", "Record", "check_keys", "empty_batch", "filter_batch", "records_of"]

RECORDS_BYTES_MAX = 64 * 1024 * 1024
_COMPRESSION = 0x07
_CRC_FROM = 21


class Record(NamedTuple):
    """One record: where it is in the payload, and what compaction needs of it."""

    start: int
    end: int
    offset_delta: int
    timestamp_delta: int
    after_timestamp: int
    key: bytes | None
    tombstone: bool


def _varint(data: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (value >> 1) ^ -(value & 1), position
        shift += 7
        if shift > 63:
            raise DecodeError("a number in a record does not end")


def _zigzag(value: int) -> bytes:
    number = (value << 1) ^ (value >> 63)
    out = bytearray()
    while number > 0x7F:
        out.append((number & 0x7F) | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def records_of(count: int, payload: bytes) -> Iterator[Record]:
    """The `count` records of an uncompressed payload; DecodeError where it is anything else."""
    position = 0
    try:
        for _ in range(count):
            length, body = _varint(payload, position)
            end = body + length
            if length <= 0 or end > len(payload):
                raise DecodeError(f"a record of {length} bytes where {len(payload) - body} are left")
            timestamp_delta, after_timestamp = _varint(payload, body + 1)
            offset_delta, at = _varint(payload, after_timestamp)
            key_length, at = _varint(payload, at)
            key = payload[at : at + key_length] if key_length >= 0 else None
            value_length, at = _varint(payload, at + max(0, key_length))
            if at + max(0, value_length) > end or (key is not None and len(key) < key_length):
                raise DecodeError("a record's key or value is longer than the record")
            yield Record(position, end, offset_delta, timestamp_delta, after_timestamp, key, value_length < 0)
            position = end
    except IndexError:
        raise DecodeError("the records end within a number") from None
    if position != len(payload):
        raise DecodeError(f"{len(payload) - position} bytes follow the last record")


def payload_of(header: Header, batch: bytes) -> bytes:
    """The batch's records, unpacked."""
    return unpack(header.compression, batch[HEADER_BYTES : header.size], RECORDS_BYTES_MAX)


def check_keys(header: Header, batch: bytes) -> int:
    """How many of the batch's records have no key; DecodeError when it cannot be read.

    Where the codec is not installed nobody can tell: such a batch counts as having all its keys.
    """
    try:
        payload = payload_of(header, batch)
    except MissingCodecError:
        return 0
    return sum(record.key is None for record in records_of(header.records, payload))


class Kept(NamedTuple):
    """What is left of a batch: its bytes, how many records stayed, and the delete horizon (0: it has no tombstone)."""

    batch: bytes
    records: int
    horizon_ms: int


def filter_batch(
    header: Header,
    batch: bytes,
    keep: Callable[[int, bytes], bool],
    *,
    horizon_ms: int,
    now_ms: int,
) -> Kept:
    """The batch with the records for which `keep(offset, key)` holds, and those without a key.

    A batch that keeps a tombstone and has no delete horizon yet gets `horizon_ms` (0: none is given); one whose horizon
    is not after `now_ms` loses its tombstones (0: never).
    """
    payload = payload_of(header, batch)
    marked = header.attributes & DELETE_HORIZON
    expired = bool(marked) and now_ms > 0 and header.base_timestamp <= now_ms
    kept: list[Record] = []
    for record in records_of(header.records, payload):
        if record.key is not None and not keep(header.base_offset + record.offset_delta, record.key):
            continue
        if record.tombstone and record.key is not None and expired:
            continue
        kept.append(record)
    tombstones = any(record.tombstone for record in kept)
    new_horizon = horizon_ms if tombstones and not marked else 0
    horizon = (header.base_timestamp if marked else new_horizon) if tombstones else 0
    if len(kept) == header.records and not new_horizon:
        return Kept(batch, header.records, horizon)
    if not kept:
        return Kept(b"", 0, 0)
    return Kept(_rewritten(header, payload, kept, new_horizon), len(kept), horizon)


def _rewritten(header: Header, payload: bytes, kept: list[Record], new_horizon_ms: int) -> bytes:
    """The batch of these records, compressed as before."""
    changed = header._replace(records=len(kept))
    if not header.log_append_time:
        latest = header.base_timestamp + max(record.timestamp_delta for record in kept)
        changed = changed._replace(max_timestamp=latest)
    if new_horizon_ms:
        shift = header.base_timestamp - new_horizon_ms
        parts = [_moved(payload, record, shift) for record in kept]
        changed = changed._replace(base_timestamp=new_horizon_ms, attributes=header.attributes | DELETE_HORIZON)
    else:
        parts = [payload[record.start : record.end] for record in kept]
    return _sealed(changed, pack(header.compression, b"".join(parts)))


def _moved(payload: bytes, record: Record, shift: int) -> bytes:
    """The record with its timestamp relative to another base."""
    _, body = _varint(payload, record.start)
    new = payload[body : body + 1] + _zigzag(record.timestamp_delta + shift)
    new += payload[record.after_timestamp : record.end]
    return _zigzag(len(new)) + new


def empty_batch(header: Header) -> bytes:
    """The batch without its records: it keeps the offsets and the producer's numbers."""
    bare = header.attributes & ~(_COMPRESSION | DELETE_HORIZON)
    base = header.max_timestamp if header.attributes & DELETE_HORIZON else header.base_timestamp
    return _sealed(header._replace(records=0, attributes=bare, base_timestamp=base), b"")


def _sealed(header: Header, records: bytes) -> bytes:
    """Header and records with the length and checksum that fit them."""
    length = HEADER_BYTES + len(records) - (header.size - header.length)
    header = header._replace(length=length)
    covered = pack_header(header)[_CRC_FROM:] + records
    return pack_header(header._replace(crc=_crc32c.crc32c(covered))) + records
