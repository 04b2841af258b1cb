"""Fuzz targets for the embedded log's requests and files, and for the lake's transaction log."""

import struct
import zlib

import crc32c

from edgewater.errors import DecodeError, RejectError, StopError
from edgewater_server.brokers.log_server.batch_records import count_missing_keys, filter_batch
from edgewater_server.brokers.log_server.batches import (
    HEADER_BYTES,
    find_record_by_time,
    parse_header,
    stamp_header,
    validate_batch,
)
from edgewater_server.brokers.log_server.codec import decode_request
from edgewater_server.brokers.log_server.error_codes import ProtocolError
from edgewater_server.brokers.log_server.index import SparseIndex
from edgewater_server.brokers.log_server.memory_budget import MemoryBudget
from edgewater_server.brokers.log_server.producers import ProducerTable
from edgewater_server.brokers.log_server.request_frames import BACKLOG_BYTES, FrameReader
from edgewater_server.brokers.log_server.segment_summary import decode_summary
from lake.transaction_log.checkpoint import decode_checkpoint, encode_checkpoint
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import decode_record, encode_record

from .engine import Target

_FRAME_BYTES_MAX = 1 << 20


def frames(data: bytes) -> object:
    """Split a connection's bytes into requests and decode them. All reserved memory must be released."""
    budget, shared = MemoryBudget(_FRAME_BYTES_MAX), memoryview(bytearray(BACKLOG_BYTES))
    reader = FrameReader(shared, lambda _: _FRAME_BYTES_MAX, budget)
    requests = []
    try:
        for at in range(0, len(data), 4096):
            piece = data[at : at + 4096]
            reader.get_buffer()[: len(piece)] = piece
            reader.on_received(len(piece))
            while reader.next_key() is not None:
                request = decode_request(reader.pop_frame())
                requests.append((request.key, request.version))
            reader.copy_leftover()
    finally:
        reader.discard()
        assert budget.used == 0
    return requests[:3], reader.has_partial_frame


def request(data: bytes) -> object:
    """Decode one request without its length prefix."""
    decoded = decode_request(memoryview(data))
    return decoded.key, decoded.version


def batch(data: bytes) -> object:
    """Append, search by time and compact a record batch whose checksum has been corrected."""
    if len(data) < HEADER_BYTES:
        parse_header(data)
        raise AssertionError("a short batch was taken")
    whole = bytearray(data)
    struct.pack_into(">i", whole, 8, len(data) - 12)
    struct.pack_into(">I", whole, 17, crc32c.crc32c(bytes(whole[21:])))
    sent = bytes(whole)
    header, packed = stamp_header(validate_batch(sent), sent, 7, None)
    stored = packed + sent[HEADER_BYTES:]
    find_record_by_time(header, stored, 1001)
    without_keys = count_missing_keys(header, stored)
    compacted = filter_batch(header, stored, lambda offset, _: bool(offset & 1), horizon_ms=5, now_ms=9)
    if compacted.batch:
        assert parse_header(compacted.batch).next_offset == header.next_offset
    return header.compression, without_keys > 0, compacted.records > 0


def sidecars(data: bytes) -> object:
    """Read the files next to a segment: its summary (with a corrected checksum), its index and its producers."""
    outcomes = []
    with_checksum = data + struct.pack("<I", crc32c.crc32c(data))
    for decode in (SparseIndex.from_bytes, ProducerTable.from_bytes, lambda _: decode_summary(with_checksum)):
        try:
            outcomes.append(type(decode(data)).__name__)
        except DecodeError as error:
            outcomes.append(type(error).__name__)
    return outcomes


def _append_checksum(data: bytes) -> bytes:
    return data + b',"crc32":"%08x"}\n' % zlib.crc32(data)


def transaction(data: bytes) -> object:
    """Apply a transaction log record with a corrected checksum, and pass the resulting state through a checkpoint."""
    record = decode_record(_append_checksum(data), 1)
    assert decode_record(encode_record(record), 1) == record
    log_state = LogState(LakeParameters())
    verdict = log_state.apply(record)
    content = encode_checkpoint(log_state)
    assert encode_checkpoint(decode_checkpoint(content, 1, LakeParameters())) == content
    return type(record.body).__name__, verdict


def checkpoint(data: bytes) -> object:
    """Read a transaction log checkpoint with a corrected checksum."""
    log_state = decode_checkpoint(_append_checksum(data), 1, LakeParameters())
    return bool(log_state.chains), bool(log_state.tables), log_state.lease is not None


_JSON = (b"[", b'{"a":', b"null", b'"', b"}", b"]", b"-1", b"9" * 25, b'"../../x"', b'"kind":"abort"', b"1.5", b"\xff")
_KAFKA = (b"\xff\xff\xff\xff", b"\x7f\xff\xff\xff", b"\x00\x01t", b"\x80\x80\x80\x80\x80", b"\x00\x00")

TARGETS = (
    Target("log-frames", frames, tokens=_KAFKA),
    Target("log-request", request, tokens=_KAFKA),
    Target("record-batch", batch, (RejectError, ProtocolError), _KAFKA),
    Target("segment-sidecars", sidecars, tokens=_KAFKA),
    Target("lake-transaction", transaction, (StopError, RejectError), _JSON),
    Target("lake-checkpoint", checkpoint, (StopError, RejectError), _JSON),
)
