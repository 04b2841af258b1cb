"""Parse the records inside a Kafka record batch, and filter them for compaction. This module does no I/O.

The format is described under "Record" and "Record Batch" in https://kafka.apache.org/documentation/#record. KIP-534
adds the delete horizon: the time from which a batch's tombstones may be removed. It replaces the base timestamp and is
flagged by bit 6 of the attributes. Record timestamps are relative to it, so clients need not know about it.

Guarantees: a rewritten batch keeps its offsets, producer id, epoch and sequence numbers. Retained records are
unchanged, except that their timestamps are encoded again if the base timestamp changed.

Limits: a batch that decompresses to more than RECORDS_BYTES_MAX raises DecodeError.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

import crc32c as _crc32c

from edgewater.errors import DecodeError
from stream_jobs.kafka.compression import MissingCodecError, compress_records, decompress_records

from .batches import DELETE_HORIZON, HEADER_BYTES, BatchHeader, pack_header

RECORDS_BYTES_MAX = 64 * 1024 * 1024
_COMPRESSION = 0x07
_LOG_APPEND_TIME = 0x08
_CRC_FROM = 21


class Record(NamedTuple):
    """The position of a record in the uncompressed payload, and the fields that compaction needs."""

    start: int
    end: int
    offset_delta: int
    timestamp_delta: int
    after_timestamp: int
    key: bytes | None
    tombstone: bool


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (value >> 1) ^ -(value & 1), position
        shift += 7
        if shift > 63:
            raise DecodeError("a varint in a record is too long")


def _encode_varint(value: int) -> bytes:
    number = (value << 1) ^ (value >> 63)
    encoded = bytearray()
    while number > 0x7F:
        encoded.append((number & 0x7F) | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def iter_records(count: int, payload: bytes) -> Iterator[Record]:
    """Yield the `count` records of an uncompressed payload. Raise DecodeError if the payload is malformed."""
    position = 0
    try:
        for _ in range(count):
            length, body = _read_varint(payload, position)
            end = body + length
            if length <= 0 or end > len(payload):
                raise DecodeError(f"a record of {length} bytes where {len(payload) - body} are left")

            timestamp_delta, after_timestamp = _read_varint(payload, body + 1)
            offset_delta, cursor = _read_varint(payload, after_timestamp)
            key_length, cursor = _read_varint(payload, cursor)
            key = payload[cursor : cursor + key_length] if key_length >= 0 else None
            value_length, cursor = _read_varint(payload, cursor + max(0, key_length))
            if cursor + max(0, value_length) > end or (key is not None and len(key) < key_length):
                raise DecodeError("a record's key or value is longer than the record")

            yield Record(position, end, offset_delta, timestamp_delta, after_timestamp, key, value_length < 0)
            position = end
    except IndexError:
        raise DecodeError("the records end in the middle of a varint") from None

    if position != len(payload):
        raise DecodeError(f"{len(payload) - position} bytes follow the last record")


def decompress_payload(header: BatchHeader, batch: bytes) -> bytes:
    return decompress_records(header.compression, batch[HEADER_BYTES : header.size], RECORDS_BYTES_MAX)


def iter_values(header: BatchHeader, batch: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the value of each record. The value of a tombstone is empty."""
    payload = decompress_payload(header, batch)
    for record in iter_records(header.records, payload):
        _, cursor = _read_varint(payload, record.after_timestamp)
        key_length, cursor = _read_varint(payload, cursor)
        value_length, cursor = _read_varint(payload, cursor + max(0, key_length))
        yield header.base_offset + record.offset_delta, payload[cursor : cursor + max(0, value_length)]


def count_missing_keys(header: BatchHeader, batch: bytes) -> int:
    """Return the number of records that have no key. Raise DecodeError if the batch cannot be parsed.

    Return 0 if the compression codec is not installed, because the keys cannot be inspected.
    """
    try:
        payload = decompress_payload(header, batch)
    except MissingCodecError:
        return 0
    return sum(record.key is None for record in iter_records(header.records, payload))


class FilteredBatch(NamedTuple):
    """A batch after filtering: its bytes, its record count and its delete horizon (0 if it has no tombstones)."""

    batch: bytes
    records: int
    horizon_ms: int


def filter_batch(
    header: BatchHeader,
    batch: bytes,
    keep: Callable[[int, bytes], bool],
    *,
    horizon_ms: int,
    now_ms: int,
) -> FilteredBatch:
    """Keep the records for which `keep(offset, key)` is true, and all records without a key.

    A batch that keeps a tombstone and has no delete horizon gets `horizon_ms` as its horizon; pass 0 to set none. A
    batch whose horizon is at or before `now_ms` loses its tombstones; pass 0 to keep them all.
    """
    payload = decompress_payload(header, batch)
    has_horizon = header.attributes & DELETE_HORIZON
    expired = bool(has_horizon) and now_ms > 0 and header.base_timestamp <= now_ms
    retained: list[Record] = []
    for record in iter_records(header.records, payload):
        if record.key is not None and not keep(header.base_offset + record.offset_delta, record.key):
            continue
        if record.tombstone and record.key is not None and expired:
            continue
        retained.append(record)
    has_tombstones = any(record.tombstone for record in retained)
    new_horizon = horizon_ms if has_tombstones and not has_horizon else 0
    horizon = header.base_timestamp if has_tombstones and has_horizon else new_horizon
    if len(retained) == header.records and not new_horizon:
        return FilteredBatch(batch, header.records, horizon)
    if not retained:
        return FilteredBatch(b"", 0, 0)
    return FilteredBatch(_rebuild_batch(header, payload, retained, new_horizon), len(retained), horizon)


def _rebuild_batch(header: BatchHeader, payload: bytes, retained: list[Record], new_horizon_ms: int) -> bytes:
    """Build a batch from the `retained` records, with the original compression."""
    new_header = header._replace(records=len(retained))
    if not header.log_append_time:
        latest = header.base_timestamp + max(record.timestamp_delta for record in retained)
        new_header = new_header._replace(max_timestamp=latest)
    if new_horizon_ms:
        shift = header.base_timestamp - new_horizon_ms
        parts = [_shift_timestamp(payload, record, shift) for record in retained]
        new_header = new_header._replace(base_timestamp=new_horizon_ms, attributes=header.attributes | DELETE_HORIZON)
    else:
        parts = [payload[record.start : record.end] for record in retained]
    return _assemble_batch(new_header, compress_records(header.compression, b"".join(parts)))


def _shift_timestamp(payload: bytes, record: Record, shift: int) -> bytes:
    """Return the encoded record with `shift` added to its timestamp delta."""
    _, body = _read_varint(payload, record.start)
    new_body = payload[body : body + 1] + _encode_varint(record.timestamp_delta + shift)
    new_body += payload[record.after_timestamp : record.end]
    return _encode_varint(len(new_body)) + new_body


def build_empty_batch(header: BatchHeader) -> bytes:
    """Return a batch without records that keeps the offsets, producer id, epoch and sequence numbers of `header`."""
    attributes = header.attributes & ~(_COMPRESSION | DELETE_HORIZON)
    base = header.max_timestamp if header.attributes & DELETE_HORIZON else header.base_timestamp
    return _assemble_batch(header._replace(records=0, attributes=attributes, base_timestamp=base), b"")


def build_batch(offsets: range, append_time_ms: int, value: bytes | None) -> bytes:
    """Return a batch without a producer that occupies `offsets`. It has one record with `value`, or else none."""
    records = b""
    if value is not None:
        # The attributes and both deltas are 0, and there is neither a key nor a header.
        body = bytes(3) + _encode_varint(-1) + _encode_varint(len(value)) + value + _encode_varint(0)
        records = _encode_varint(len(body)) + body

    header = BatchHeader(
        base_offset=offsets.start,
        length=0,
        leader_epoch=0,
        magic=2,
        crc=0,
        attributes=_LOG_APPEND_TIME,
        last_offset_delta=len(offsets) - 1,
        base_timestamp=append_time_ms,
        max_timestamp=append_time_ms,
        producer_id=-1,
        producer_epoch=-1,
        base_sequence=-1,
        records=int(value is not None),
    )
    return _assemble_batch(header, records)


def _assemble_batch(header: BatchHeader, records: bytes) -> bytes:
    """Join the header and the records, updating the header's length and checksum."""
    length = HEADER_BYTES + len(records) - (header.size - header.length)
    header = header._replace(length=length)
    covered = pack_header(header)[_CRC_FROM:] + records
    return pack_header(header._replace(crc=_crc32c.crc32c(covered))) + records
