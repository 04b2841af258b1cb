"""Parse, validate and update the 61-byte header of a Kafka record batch (format version 2).

The records themselves stay opaque. An append changes only the base offset and the leader epoch, which the checksum does
not cover. For topics with LogAppendTime it also changes the timestamp type and the maximum timestamp, and recomputes
the checksum. The format is described in https://kafka.apache.org/documentation/#recordbatch.

Guarantees: a batch with a wrong checksum is never accepted, from a client or from disk.

Limits: a batch has at least 61 bytes, and its length field is a positive 31-bit integer; callers apply tighter limits.
A batch cannot claim more offsets than the number of records that its bytes could hold.
"""

import struct
from typing import NamedTuple

import crc32c as _crc32c

from edgewater.errors import DecodeError

from .error_codes import ErrorCode, ProtocolError

HEADER_BYTES = 61
_HEADER = struct.Struct(">qiibIhiqqqhii")
_CRC_FROM = 21
_LENGTH_FROM = 12
_MAGIC_POSITION = 16
_MAGIC = 2
_COMPRESSION = 0x07
_LOG_APPEND_TIME = 0x08
_TRANSACTIONAL = 0x10
_CONTROL = 0x20
DELETE_HORIZON = 0x40
"""Attribute flag set by compaction: the base timestamp is the time from which the batch's tombstones may be removed."""
_CODECS_MAX = 4
_RECORD_BYTES_MIN = 7
_COMPRESSED_RECORDS_MAX = 10_000_000
"""The record count of a compressed batch is not verified, so this cap keeps a false count from using up the offsets."""
_SEQUENCE_MODULUS = 1 << 31

Buffer = bytes | bytearray | memoryview


class BatchHeader(NamedTuple):
    """The fields of a batch header, in wire order. Timestamps are Unix milliseconds, or -1 if absent."""

    base_offset: int
    length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    records: int

    @property
    def size(self) -> int:
        """The size of the batch in bytes, including the header."""
        return self.length + _LENGTH_FROM

    @property
    def next_offset(self) -> int:
        """The offset after the batch's last one."""
        return self.base_offset + self.last_offset_delta + 1

    @property
    def last_sequence(self) -> int:
        """The sequence number of the last record. Sequence numbers wrap from 2**31 - 1 to 0."""
        return (self.base_sequence + self.last_offset_delta) % _SEQUENCE_MODULUS

    @property
    def log_append_time(self) -> bool:
        """Whether `max_timestamp` is the append time and applies to every record."""
        return bool(self.attributes & _LOG_APPEND_TIME)

    @property
    def compression(self) -> int:
        """The codec number: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd."""
        return self.attributes & _COMPRESSION


def parse_header(data: Buffer, position: int = 0) -> BatchHeader:
    """Parse the header at `position`, without reading the records. Raise DecodeError if its fields are invalid."""
    if len(data) - position < HEADER_BYTES:
        raise DecodeError(f"a record batch needs {HEADER_BYTES} bytes of header; there are {len(data) - position}")
    header = BatchHeader._make(_HEADER.unpack_from(data, position))
    if header.magic != _MAGIC:
        raise DecodeError(f"record batch has format {header.magic}; this log keeps format {_MAGIC} only")
    if header.size < HEADER_BYTES:
        raise DecodeError(f"record batch says it has {header.size} bytes; the header alone has {HEADER_BYTES}")
    if header.base_offset < 0 or header.last_offset_delta < 0:
        raise DecodeError(f"record batch has offsets {header.base_offset} + {header.last_offset_delta}")
    return header


def pack_header(header: BatchHeader) -> bytes:
    return _HEADER.pack(*header)


def compute_checksum(data: Buffer, position: int, size: int) -> int:
    """Return the CRC-32C of the batch at `position`, which covers everything after the `crc` field."""
    return _crc32c.crc32c(memoryview(data)[position + _CRC_FROM : position + size])


def validate_batch(data: Buffer) -> BatchHeader:
    """Check that `data` is exactly one intact batch that a producer may send, and return its header.

    Raise ProtocolError with the matching Kafka error code otherwise.
    """
    # The format is checked first, because older formats have the magic byte here too, but a different header.
    if len(data) > _MAGIC_POSITION and data[_MAGIC_POSITION] != _MAGIC:
        message = f"record format {data[_MAGIC_POSITION]} is not supported; use a client that writes format {_MAGIC}"
        raise ProtocolError(ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT, message)

    try:
        header = parse_header(data)
    except DecodeError as error:
        raise ProtocolError(ErrorCode.CORRUPT_MESSAGE, str(error)) from None
    if header.size > len(data):
        raise ProtocolError(
            ErrorCode.CORRUPT_MESSAGE, f"batch of {header.size} bytes arrived with {len(data)}; send it again"
        )
    if header.size < len(data):
        raise ProtocolError(
            ErrorCode.INVALID_RECORD, "a produce request carries exactly one record batch per partition"
        )
    if compute_checksum(data, 0, header.size) != header.crc:
        raise ProtocolError(ErrorCode.CORRUPT_MESSAGE, "the batch's CRC-32C does not match its bytes; send it again")

    if header.attributes & (_TRANSACTIONAL | _CONTROL):
        raise ProtocolError(ErrorCode.INVALID_RECORD, "transactional and control batches are not supported by this log")
    if header.attributes & DELETE_HORIZON:
        raise ProtocolError(ErrorCode.INVALID_RECORD, "a delete horizon is set by the log only, not by a producer")
    if header.compression > _CODECS_MAX:
        raise ProtocolError(
            ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"there is no compression type {header.compression}"
        )

    if header.records != header.last_offset_delta + 1:
        message = f"batch says {header.records} records with offsets up to {header.last_offset_delta}"
        raise ProtocolError(ErrorCode.INVALID_RECORD, message)
    max_records = (len(data) - HEADER_BYTES) // _RECORD_BYTES_MIN if not header.compression else _COMPRESSED_RECORDS_MAX
    if header.records > max_records:
        message = f"batch of {len(data)} bytes says it has {header.records} records; at most {max_records} fit"
        raise ProtocolError(ErrorCode.INVALID_RECORD, message)

    if header.producer_id >= 0 and (header.producer_epoch < 0 or header.base_sequence < 0):
        message = f"producer {header.producer_id} sent epoch {header.producer_epoch}, sequence {header.base_sequence}"
        raise ProtocolError(ErrorCode.INVALID_RECORD, message)
    return header


def stamp_header(
    header: BatchHeader, batch: Buffer, base_offset: int, append_time_ms: int | None
) -> tuple[BatchHeader, bytes]:
    """Return the header with which `batch` is stored, both parsed and packed.

    Pass `append_time_ms` only for topics with LogAppendTime.
    """
    attributes = header.attributes & ~_LOG_APPEND_TIME
    max_timestamp = header.max_timestamp
    if append_time_ms is not None:
        attributes |= _LOG_APPEND_TIME
        max_timestamp = append_time_ms
    stamped = header._replace(
        base_offset=base_offset, leader_epoch=0, attributes=attributes, max_timestamp=max_timestamp
    )
    packed = _HEADER.pack(*stamped)
    if attributes != header.attributes or max_timestamp != header.max_timestamp:
        crc = _crc32c.crc32c(memoryview(batch)[HEADER_BYTES:], _crc32c.crc32c(packed[_CRC_FROM:]))
        stamped = stamped._replace(crc=crc)
        packed = _HEADER.pack(*stamped)
    return stamped, packed


def _read_varint(data: Buffer, position: int) -> tuple[int, int]:
    """Read a zigzag varint of at most 10 bytes. Return its value and the position after it."""
    value = 0
    for count in range(10):
        if position >= len(data):
            break
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << (7 * count)
        if byte < 0x80:
            return (value >> 1) ^ -(value & 1), position
    raise DecodeError("record batch has a truncated or overlong varint")


def find_record_by_time(header: BatchHeader, batch: Buffer, timestamp_ms: int) -> tuple[int, int]:
    """Return the offset and timestamp of the first record at or after `timestamp_ms`. The batch must contain one.

    A compressed batch is not decompressed: the result is its first offset and its maximum timestamp, so a consumer
    starts at most one batch early.
    """
    if header.log_append_time or header.compression:
        return header.base_offset, header.max_timestamp
    position = HEADER_BYTES
    for _ in range(header.records):
        length, body = _read_varint(batch, position)
        if length <= 0:
            raise DecodeError(f"record of {length} bytes")
        delta_ms, after = _read_varint(batch, body + 1)
        if header.base_timestamp + delta_ms >= timestamp_ms:
            offset_delta, _ = _read_varint(batch, after)
            return header.base_offset + offset_delta, header.base_timestamp + delta_ms
        position = body + length
    return header.base_offset, header.max_timestamp
