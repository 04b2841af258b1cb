"""The binary wire format of batches, gap records, close records and shard markers.

A message is a header, whose layout is the same in all versions, followed by a body. The header has its own checksum.
A message with an undecodable body therefore keeps its position in the sequence: it is appended to the log as it is,
advances the acknowledged seq and becomes a dead letter.

    offset size field (little-endian)
    0      2    magic ED 47
    2      2    header size in bytes, checksum included
    4      1    kind
    5      1    body version
    6      1    body coding: 0 none, 1 zlib, 2 zstd
    7      1    reason of a gap record, else 0
    8      8    epoch (a marker: table number)
    16     8    first seq (a marker: shard)
    24     8    last seq (a batch: = first; an IN marker: offset of its OUT)
    32     4    rows in the batch, or skipped (an IN marker: partition of its OUT)
    36     4    body size as sent
    40     4    body size decompressed
    44     4    CRC-32 of the body as sent
    48     8    function version (first 8 bytes of its digest; zeros: none)
    56     4    sizes of device, stream, function, trace
    60     ...  device, stream, function (ASCII), trace (24 bytes or none)
    end-4  4    CRC-32 (zlib) of the header before it

docs/internals/wire.md describes the body of each kind, and tests/compatibility/golden/wire has an example of each.

Guarantees: decoding arbitrary bytes either succeeds or raises DecodeError.

Limits: HEADER_BYTES_MAX, BATCH_BYTES_MAX, BODY_RAW_BYTES_MAX, BATCH_ROWS_MAX and BATCH_COLUMNS_MAX. Sizes are
checked before memory is allocated, and a body is never inflated beyond the size its header declares.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Sequence
from enum import IntEnum
from functools import lru_cache

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, LimitError, RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS

from .columns import FIXED_WIDTH, TYPES, Column, check_column
from .names import EPOCH_MAX, check_device, check_function, check_stream
from .streams import FILE_FUNCTIONS, IMPORTED

_MAGIC = b"\xedG"
_FIXED = struct.Struct("<2sHBBBBQQQIIII8sBBBB")
_CRC = struct.Struct("<I")
_CRC_RESIDUE = 0x2144DF1C
"""The CRC-32 of any bytes that are followed by their own CRC-32, and of no others."""
_HEADER_BYTES_MIN = _FIXED.size + _CRC.size
_BODY_VERSION = 1
MULTI_DEVICE_VERSION = 2
"""The body version of a batch with rows of several devices, which its `device` column names.

The device in its header is the producer that collected the rows. Such batches occur only in the log, because a device
may send only its own rows.
"""
CHILDREN_VERSION = 3
"""The body version of a batch with rows of the sender's children, whose short names are in its first column, `device`.

An older bridge acknowledges such a batch, which then becomes a dead letter. It would never acknowledge version 2.
"""
_CHILD_COLUMN_START = b"\x96\xa6device"
"""How msgpack encodes the start of a column (an array of six) with the name `device`."""
_ARRAY_16 = b"\xdc"
"""The first of three bytes with which msgpack starts an array of 16 items or more. A shorter one has a single byte."""
_NO_VERSION = bytes(limits.FUNCTION_VERSION_BYTES)
_SEQ_MAX = 1 << 62
_COMPRESS_FROM_BYTES = 512
_NAME_CACHE_SIZE = 1 << 17
assert _FIXED.size == 60


class Kind(IntEnum):
    """The type of a message: a batch, a gap record (SKIP), the end of an epoch (CLOSE), or a shard marker (OUT, IN)."""

    BATCH = 1
    SKIP = 2
    CLOSE = 3
    OUT = 4
    IN = 5


class Coding(IntEnum):
    """The compression method of the body."""

    NONE = 0
    ZLIB = 1
    ZSTD = 2


class GapReason(IntEnum):
    """The reason why the batches in a gap record will never arrive."""

    NONE = 0
    DROPPED = 1
    DAMAGED = 2
    LOST = 3


# Calling an enum, and even looking up one of its members, is too slow for code that runs for every message.
_KINDS = {kind.value: kind for kind in Kind}
_BATCH = Kind.BATCH
_NO_REASON = GapReason.NONE
_UNCOMPRESSED = Coding.NONE


class Header(msgspec.Struct, frozen=True, gc=False):
    """The decoded header of a message. `function_version` has 8 bytes, and `trace` has 24 bytes or is empty."""

    kind: Kind
    device: str
    epoch: int
    seq_first: int
    seq_last: int
    rows: int
    stream: str
    function: str
    function_version: bytes
    trace: bytes
    reason: GapReason
    body_version: int
    coding: int
    body_bytes: int
    body_raw_bytes: int
    body_crc32: int
    header_bytes: int

    @property
    def from_file(self) -> bool:
        """Whether an import or a replay sent the message, as opposed to the device's agent."""
        return self.function in FILE_FUNCTIONS

    @property
    def table_number(self) -> int:
        """For a marker, the number of the shard table that it belongs to."""
        return self.epoch

    @property
    def shard(self) -> int:
        """For a marker, the shard that moves."""
        return self.seq_first

    @property
    def out_offset(self) -> int:
        """For an IN marker, the offset of the matching OUT marker in the old partition."""
        return self.seq_last

    @property
    def out_partition(self) -> int:
        """For an IN marker, the old partition."""
        return self.rows


class SkippedBatch(msgspec.Struct, frozen=True):
    """One batch that a gap record lists."""

    seq: int
    stream: str
    rows: int


def _encode_message(
    kind: Kind,
    body: bytes,
    *,
    device: str = "",
    epoch: int,
    seq_first: int,
    seq_last: int,
    rows: int = 0,
    stream: str = "",
    function: str = "",
    function_version: bytes = _NO_VERSION,
    trace: bytes = b"",
    reason: GapReason = GapReason.NONE,
    body_version: int = _BODY_VERSION,
    compress: bool = False,
    bytes_max: int = limits.BATCH_BYTES_MAX,
) -> bytes:
    raw_bytes = len(body)
    if raw_bytes > limits.BODY_RAW_BYTES_MAX:
        raise LimitError("batch body bytes", raw_bytes, limits.BODY_RAW_BYTES_MAX, "return fewer rows at once")

    coding = Coding.NONE
    if compress and raw_bytes >= _COMPRESS_FROM_BYTES:
        compressed = zlib.compress(body, level=1)
        if len(compressed) < raw_bytes * 0.9:
            body = compressed
            coding = Coding.ZLIB

    names = device.encode() + stream.encode() + function.encode() + trace
    size = _FIXED.size + len(names) + _CRC.size
    if size + len(body) > bytes_max:
        raise LimitError("batch bytes", size + len(body), bytes_max, "return fewer rows at once")

    fixed = _FIXED.pack(
        _MAGIC,
        size,
        kind,
        body_version,
        coding,
        reason,
        epoch,
        seq_first,
        seq_last,
        rows,
        len(body),
        raw_bytes,
        zlib.crc32(body),
        function_version,
        len(device),
        len(stream),
        len(function),
        len(trace),
    )
    head = fixed + names
    return b"".join((head, _CRC.pack(zlib.crc32(head)), body))


def encode_columns(columns: Sequence[Column]) -> bytes:
    """Encode columns of equal length as the body of a batch. Raise RejectError or LimitError if they are invalid."""
    rows = columns[0].rows if columns else 0
    if not 1 <= rows <= limits.BATCH_ROWS_MAX:
        raise LimitError("batch rows", rows, limits.BATCH_ROWS_MAX, "a batch has at least 1 row and at most that many")
    if len(columns) > limits.BATCH_COLUMNS_MAX:
        raise LimitError("batch columns", len(columns), limits.BATCH_COLUMNS_MAX, "split them over several streams")
    if len({column.name for column in columns}) != len(columns):
        raise RejectError(f"two columns have the same name among {[column.name for column in columns]}")
    for column in columns:
        if column.rows != rows:
            raise RejectError(
                f"column {column.name} has {column.rows} rows, {columns[0].name} has {rows}; give equal lengths"
            )
        check_column(column)

    body_columns = [
        [column.name, TYPES.index(column.type), column.validity, column.buffers, column.names, column.width]
        for column in columns
    ]
    return msgspec.msgpack.encode(body_columns)


def encode_batch(
    body: bytes,
    *,
    device: str,
    epoch: int,
    seq: int,
    rows: int,
    stream: str,
    function: str = "",
    function_version: bytes = _NO_VERSION,
    trace: bytes = b"",
    shared: bool = False,
    children: bool = False,
    compress: bool = True,
) -> bytes:
    """Encode a batch around a `body` from `encode_columns`.

    Set `shared` if its rows are from several devices, or `children` if they are from the children of `device`.
    """
    body_version = _BODY_VERSION
    if shared:
        body_version = MULTI_DEVICE_VERSION
    elif children:
        body_version = CHILDREN_VERSION

    return _encode_message(
        Kind.BATCH,
        body,
        device=check_device(device),
        epoch=epoch,
        seq_first=seq,
        seq_last=seq,
        rows=rows,
        stream=check_stream(stream),
        function=check_function(function) if function else "",
        function_version=function_version,
        trace=trace,
        body_version=body_version,
        compress=compress,
    )


def has_child_column(body: bytes) -> bool:
    """Return True if the first column of a `body` from `encode_columns` is `device`. Nothing is decoded."""
    array_prefix_bytes = 3 if body.startswith(_ARRAY_16) else 1
    return body.startswith(_CHILD_COLUMN_START, array_prefix_bytes)


def encode_part(header: Header, body: bytes, rows: int) -> bytes:
    """Encode some rows of a batch under its header, for a dead letter. They may compress less well than the whole."""
    return _encode_message(
        Kind.BATCH,
        body,
        device=header.device,
        epoch=header.epoch,
        seq_first=header.seq_first,
        seq_last=header.seq_last,
        rows=rows,
        stream=header.stream,
        function=header.function,
        function_version=header.function_version,
        trace=header.trace,
        body_version=header.body_version,
        compress=True,
        bytes_max=limits.LOG_RECORD_BYTES_MAX,
    )


def encode_skip(
    *,
    device: str,
    epoch: int,
    seq_first: int,
    seq_last: int,
    reason: GapReason,
    skipped: Sequence[SkippedBatch] = (),
    from_file: bool = False,
) -> bytes:
    """Encode a gap record for `seq_first` to `seq_last`. `skipped` lists each batch, or is empty if unknown."""
    body = b""
    if skipped:
        span = seq_last - seq_first + 1
        if span > limits.SKIP_SPAN_MAX:
            raise LimitError("gap record seqs", span, limits.SKIP_SPAN_MAX, "write several records")
        if [batch.seq for batch in skipped] != list(range(seq_first, seq_last + 1)):
            raise RejectError(f"gap record of {seq_first} to {seq_last} does not list each of them in order")

        streams = list(dict.fromkeys(batch.stream for batch in skipped))
        if len(streams) > 256:  # Each batch names its stream in one byte.
            raise LimitError("gap record streams", len(streams), 256, "write several records")
        codes = bytes(streams.index(batch.stream) for batch in skipped)
        rows = struct.pack(f"<{len(skipped)}I", *(batch.rows for batch in skipped))
        body = msgspec.msgpack.encode([streams, codes, rows])

    return _encode_message(
        Kind.SKIP,
        body,
        device=check_device(device),
        epoch=epoch,
        seq_first=seq_first,
        seq_last=seq_last,
        rows=min(sum(batch.rows for batch in skipped), 0xFFFFFFFF),
        function=IMPORTED if from_file else "",
        reason=reason,
        compress=True,
    )


def encode_close(*, device: str, epoch: int, seq_last: int, from_file: bool = False) -> bytes:
    """Encode a close record: a hint that the epoch's creator will send no seq above `seq_last`."""
    return _encode_message(
        Kind.CLOSE,
        b"",
        device=check_device(device),
        epoch=epoch,
        seq_first=seq_last,
        seq_last=seq_last,
        function=IMPORTED if from_file else "",
    )


def encode_marker(
    kind: Kind, *, shard: int, table_number: int, out_partition: int = 0, out_offset: int = 0, state: bytes = b""
) -> bytes:
    """Encode an OUT marker, or an IN marker with the position of its OUT and the shard's deduplication state there.

    Raises:
        LimitError: The marker does not fit in a log record. Markers occur only in the log.
    """
    return _encode_message(
        kind,
        state,
        epoch=table_number,
        seq_first=shard,
        seq_last=out_offset,
        rows=out_partition,
        compress=True,
        bytes_max=limits.LOG_RECORD_BYTES_MAX,
    )


def parse_message_header(data: bytes | memoryview) -> Header:
    """Parse the header at the start of `data`. Raise DecodeError if it is invalid."""
    if len(data) < _HEADER_BYTES_MIN:
        raise DecodeError(f"message of {len(data)} bytes; a header alone has at least {_HEADER_BYTES_MIN}")

    (
        magic,
        size,
        kind,
        body_version,
        coding,
        reason,
        epoch,
        seq_first,
        seq_last,
        rows,
        body_bytes,
        raw_bytes,
        body_crc32,
        function_version,
        device_bytes,
        stream_bytes,
        function_bytes,
        trace_bytes,
    ) = _FIXED.unpack_from(data)

    if magic != _MAGIC:
        raise DecodeError(f"message starts with {bytes(magic).hex()}, not with {_MAGIC.hex()}")
    fields_bytes = _HEADER_BYTES_MIN + device_bytes + stream_bytes + function_bytes + trace_bytes
    if size != fields_bytes or size > limits.HEADER_BYTES_MAX or size > len(data):
        raise DecodeError(
            f"header of {size} bytes fits neither its fields ({fields_bytes}) nor the message ({len(data)})"
        )
    head = data[:size] if isinstance(data, bytes) else bytes(data[:size])
    if zlib.crc32(head) != _CRC_RESIDUE:
        raise DecodeError("header checksum does not match; the message was damaged on the way")

    trace_end = size - _CRC.size
    trace_start = trace_end - trace_bytes
    is_batch = kind == _BATCH
    try:
        device, stream, function = _parse_names(head[_FIXED.size : trace_start], device_bytes, stream_bytes, is_batch)
        header = Header(
            _KINDS.get(kind) or Kind(kind),
            device,
            epoch,
            seq_first,
            seq_last,
            rows,
            stream,
            function,
            function_version,
            head[trace_start:trace_end],
            GapReason(reason) if reason else _NO_REASON,
            body_version,
            coding,
            body_bytes,
            raw_bytes,
            body_crc32,
            size,
        )
        if is_batch and device and not trace_bytes and 0 < epoch <= EPOCH_MAX and 0 < seq_first == seq_last <= _SEQ_MAX:
            return header  # This is the usual message, and it meets all conditions of `_check_header`.
        return _check_header(header)
    except (ValueError, RejectError) as error:
        raise DecodeError(f"header: {error}") from None


@lru_cache(_NAME_CACHE_SIZE)
def _parse_names(names: bytes, device_bytes: int, stream_bytes: int, has_stream: bool) -> tuple[str, str, str]:
    """Return the device, stream and function of a header. Raise ValueError or RejectError for an invalid name."""
    text = names.decode("ascii")
    device = text[:device_bytes]
    stream = text[device_bytes : device_bytes + stream_bytes]
    function = text[device_bytes + stream_bytes :]

    if device:
        check_device(device)
    if has_stream:
        check_stream(stream)
    if function:
        check_function(function)
    return device, stream, function


def _check_header(header: Header) -> Header:
    if header.trace and len(header.trace) != limits.TRACE_BYTES:
        raise DecodeError(f"trace of {len(header.trace)} bytes; it has {limits.TRACE_BYTES} or none")
    if header.kind in (Kind.OUT, Kind.IN):
        if header.device or not 0 <= header.shard < limits.SHARDS or header.table_number < 1:
            raise DecodeError(f"marker for shard {header.shard} of table {header.table_number}")
        return header

    if not header.device:
        raise DecodeError("no device")
    if not 0 < header.epoch <= EPOCH_MAX or header.seq_last > _SEQ_MAX or header.seq_first > header.seq_last:
        raise DecodeError(f"epoch {header.epoch}, seqs {header.seq_first} to {header.seq_last}")
    if header.kind is not Kind.CLOSE and header.seq_first < 1:
        raise DecodeError("seq 0; the first is 1")
    if header.kind is Kind.BATCH and header.seq_first != header.seq_last:
        raise DecodeError(f"batch with seqs {header.seq_first} to {header.seq_last}; it has one")
    return header


def declared_body_bytes(data: bytes) -> int:
    """Return the decompressed body size that a header declares, or 0 if `data` does not start like a message.

    Nothing is validated, so this is cheap enough for bounding memory before a message is decoded.
    """
    return int.from_bytes(data[40:44], "little") if data[:2] == _MAGIC else 0


def decode_header(data: bytes | memoryview) -> tuple[Header, memoryview]:
    """Split a message into its header and its still encoded body. Raise DecodeError if the header is invalid.

    The body is not checked, because bridges forward it without decoding it.
    """
    header = parse_message_header(data)
    return header, memoryview(data)[header.header_bytes :]


def replace_epoch(message: bytes, epoch: int) -> bytes:
    """Return the message with another epoch in its header. This is safe only if the message has never been sent."""
    size = parse_message_header(message).header_bytes
    head = b"".join((message[:8], struct.pack("<Q", epoch), message[16 : size - _CRC.size]))
    return b"".join((head, _CRC.pack(zlib.crc32(head)), message[size:]))


def batch_body(header: Header, body: bytes | memoryview) -> bytes:
    """Verify and decompress the body of a message. Raise DecodeError if it does not match the header."""
    if header.body_version not in (_BODY_VERSION, MULTI_DEVICE_VERSION, CHILDREN_VERSION):
        raise DecodeError(f"body of version {header.body_version}; this program knows 1 to 3: upgrade it, then replay")
    if len(body) != header.body_bytes:
        raise DecodeError(f"body of {len(body)} bytes; its header says {header.body_bytes}")
    if zlib.crc32(body) != header.body_crc32:
        raise DecodeError("body checksum does not match; the message was damaged on the way")
    if header.body_raw_bytes > limits.BODY_RAW_BYTES_MAX:
        raise DecodeError(f"body of {header.body_raw_bytes} bytes decompressed; at most {limits.BODY_RAW_BYTES_MAX}")

    if header.coding == _UNCOMPRESSED:
        raw = bytes(body)
    elif header.coding == Coding.ZLIB:
        inflater = zlib.decompressobj()
        try:
            # One byte more than declared is enough to detect a longer body, and zlib takes a limit of 0 for none.
            raw = inflater.decompress(body, header.body_raw_bytes + 1)
        except zlib.error as error:
            raise DecodeError(f"body does not inflate: {error}") from None
        if not inflater.eof or inflater.unused_data:
            raise DecodeError("body inflates to another size than its header says")
    else:
        raise DecodeError(f"body coding {header.coding}; this program knows 0 and 1: upgrade it, then replay")

    if len(raw) != header.body_raw_bytes:
        raise DecodeError(f"body has {len(raw)} bytes decompressed, its header says {header.body_raw_bytes}")
    return raw


_BodyColumn = tuple[str, int, bytes | None, tuple[bytes, ...], tuple[str, ...], int]
_columns_decoder = msgspec.msgpack.Decoder(list[_BodyColumn])
_encoded_fields_decoder = msgspec.msgpack.Decoder(list[list[msgspec.Raw]])
_skipped_decoder = msgspec.msgpack.Decoder(tuple[list[str], bytes, bytes])


def decode_columns(header: Header, body: bytes | memoryview) -> list[Column]:
    """Decode the columns of a batch, checking buffer sizes but not values. Raise DecodeError if they are invalid."""
    return decode_body(batch_body(header, body), header.rows)


def decode_body(raw: bytes, rows: int) -> list[Column]:
    """Decode the columns of an uncompressed body with `rows` rows. Raise DecodeError if they are invalid."""
    try:
        raw_columns = _columns_decoder.decode(raw)
    except DECODE_ERRORS as error:
        raise DecodeError(f"body is not columns: {error}") from None

    if not 1 <= len(raw_columns) <= limits.BATCH_COLUMNS_MAX or not 1 <= rows <= limits.BATCH_ROWS_MAX:
        raise DecodeError(f"{len(raw_columns)} columns of {rows} rows; see limits BATCH_COLUMNS_MAX and BATCH_ROWS_MAX")
    if len({item[0] for item in raw_columns}) != len(raw_columns):
        raise DecodeError("two columns have the same name")

    columns = []
    for name, type_index, validity, buffers, names, width in raw_columns:
        if not 0 <= type_index < len(TYPES):
            raise DecodeError(f"column {name!r} has type number {type_index}; known are 0 to {len(TYPES) - 1}")
        columns.append(check_column(Column(name, TYPES[type_index], rows, validity, buffers, names, width)))
    return columns


def locate_fixed_width_values(raw: bytes) -> dict[str, tuple[int, int]] | None:
    """Return, by column name, the start and end of the values of each fixed-width column in `raw`.

    `raw` must have passed `decode_body`. The result is None if one of its arrays has a longer prefix than one byte.
    """
    columns = _columns_decoder.decode(raw)
    encoded_columns = _encoded_fields_decoder.decode(raw)

    spans = {}
    position = 1  # The body and each of its columns are arrays, which start with a prefix of one byte.
    for (name, type_index, _, buffers, _, _), fields in zip(columns, encoded_columns, strict=True):
        sizes = [len(field) for field in fields]
        if TYPES[type_index] in FIXED_WIDTH:
            end = position + 1 + sum(sizes[:4])  # The values end the fourth field, which has just this one buffer.
            spans[name] = end - len(buffers[0]), end
        position += 1 + sum(sizes)
    return spans if position == len(raw) else None


def decode_skipped(header: Header, body: bytes | memoryview) -> list[SkippedBatch]:
    """Return the batches that a gap record lists (none if they were unknown). Raise DecodeError if it is damaged."""
    raw = batch_body(header, body)
    if not raw:
        return []

    try:
        streams, codes, row_bytes = _skipped_decoder.decode(raw)
    except DECODE_ERRORS as error:
        raise DecodeError(f"body is not a skip list: {error}") from None

    span = header.seq_last - header.seq_first + 1
    if span > limits.SKIP_SPAN_MAX or len(codes) != span or len(row_bytes) != 4 * span:
        raise DecodeError(f"skip list of {len(codes)} streams and {len(row_bytes)} row bytes for {span} seqs")
    if codes and max(codes) >= len(streams):
        raise DecodeError(f"skip list names stream {max(codes)} of {len(streams)}")

    rows = struct.unpack(f"<{span}I", row_bytes)
    return [SkippedBatch(header.seq_first + i, streams[codes[i]], rows[i]) for i in range(span)]
