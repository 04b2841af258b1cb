"""Split a batch into smaller batches by slicing its column buffers, without decoding any value."""

from __future__ import annotations

import math
import sys
from array import array
from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from msgspec.structs import replace

from edgewater.errors import DecodeError, LimitError

from .columns import ARRAY_TYPECODES, ITEM_BYTES, Column, build_column
from .wire import decode_body, encode_columns

_OFFSET_BYTES = 4
_TYPECODE_BY_WIDTH = {1: "B", 2: "h", 4: "i"}
_GROWTH_MAX = 1.1
_FILL = 0.9
"""Parts aim below the target, because they compress less well than the whole."""

PartEncoder: TypeAlias = Callable[[bytes, int, int], bytes]
"""Receives a body, its number of rows and its seq, and returns the message."""


class EncodedPart(NamedTuple):
    """Some consecutive rows of a batch."""

    body: bytes
    rows: int
    message: bytes


def _slice_bitmap(bitmap: bytes, start: int, end: int) -> bytes:
    count = end - start
    bits = int.from_bytes(bitmap, "little") >> start & ((1 << count) - 1)
    return bits.to_bytes((count + 7) // 8, "little")


def _to_array(typecode: str, data: bytes) -> array[Any]:
    numbers: array[Any] = array(typecode, data)
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers


def _to_bytes(numbers: array[Any]) -> bytes:
    if sys.byteorder == "big":
        numbers = numbers[:]
        numbers.byteswap()
    return numbers.tobytes()


def _drop_unused_entries(column: Column) -> Column:
    """Return a dictionary column without the entries that none of its rows use."""
    codes = _to_array(_TYPECODE_BY_WIDTH[column.width], column.buffers[0])
    used = sorted(set(codes))
    if not 0 <= used[0] <= used[-1] < len(column.names):
        return column  # The codes are out of range; the reader will report that.
    if len(used) == len(column.names):
        return column

    new_codes = {code: number for number, code in enumerate(used)}
    data = array(codes.typecode, [new_codes[code] for code in codes])
    names = tuple(column.names[code] for code in used)
    return replace(column, buffers=(_to_bytes(data),), names=names)


def slice_column(column: Column, start: int, end: int) -> Column:
    """Return the rows from `start` up to but excluding `end`. The range must not be empty."""
    validity = None if column.validity is None else _slice_bitmap(column.validity, start, end)
    part = replace(column, rows=end - start, validity=validity)
    data = column.buffers[0]

    if column.type == "bool":
        return replace(part, buffers=(_slice_bitmap(data, start, end),))

    if column.type in ITEM_BYTES:
        offsets = _to_array("i", data[start * _OFFSET_BYTES : (end + 1) * _OFFSET_BYTES])
        rebased = array("i", [offset - offsets[0] for offset in offsets])
        item_bytes = ITEM_BYTES[column.type]
        items = column.buffers[1][offsets[0] * item_bytes : offsets[-1] * item_bytes]
        return replace(part, buffers=(_to_bytes(rebased), items))

    width = column.width or 8  # Only a dictionary has a `width`. Timestamps and numbers have 8 bytes.
    part = replace(part, buffers=(data[start * width : end * width],))
    return _drop_unused_entries(part) if column.type == "dictionary" else part


def split_body(
    body: bytes, rows: int, size: Callable[[bytes, int], int], bytes_max: int, on_dropped: Callable[[str], None]
) -> list[tuple[bytes, int]]:
    """Halve a batch's body recursively until each part fits in a message of `bytes_max`. Return (body, rows) pairs.

    `size(body, rows)` returns the size of the resulting message. Parts of several rows stay below the largest power of
    two within `bytes_max`, because some brokers (AWS IoT Core) announce a higher limit than they accept.

    If a single row is too large, its arrays and bytes become null, largest first, until it fits. `on_dropped` gets the
    name of each such column.

    Raises:
        LimitError: A single row is too large even without its arrays and bytes.
    """
    message_bytes = size(body, rows)
    power_of_two = 1 << (bytes_max.bit_length() - 1)
    if message_bytes < power_of_two or (rows == 1 and message_bytes <= bytes_max):
        return [(body, rows)]
    if rows == 1:
        return [(_drop_large_values(body, size, bytes_max, on_dropped), 1)]

    columns = decode_body(body, rows)
    middle = rows // 2
    parts = []
    for start, end in ((0, middle), (middle, rows)):
        half = encode_columns([slice_column(column, start, end) for column in columns])
        parts += split_body(half, end - start, size, bytes_max, on_dropped)
    return parts


def _drop_large_values(
    body: bytes, size: Callable[[bytes, int], int], bytes_max: int, on_dropped: Callable[[str], None]
) -> bytes:
    columns = {column.name: column for column in decode_body(body, 1)}
    candidates = [column for column in columns.values() if column.type == "bytes" or column.type in ARRAY_TYPECODES]
    candidates.sort(key=lambda column: len(column.buffers[1]), reverse=True)

    for count, column in enumerate(candidates, 1):
        columns[column.name] = build_column(column.name, column.type, [None])
        smaller_body = encode_columns(list(columns.values()))
        if size(smaller_body, 1) <= bytes_max:
            for dropped in candidates[:count]:
                on_dropped(dropped.name)
            return smaller_body
    raise LimitError(
        "bytes of a row", size(body, 1), bytes_max, "send shorter texts, or raise the broker's limit on messages"
    )


def split_to_target(body: bytes, rows: int, seq: int, encode: PartEncoder, bytes_target: int) -> list[EncodedPart]:
    """Encode a batch as messages of up to `bytes_target` bytes, numbered from `seq`, as far as that is possible.

    A larger row gets a message of its own. Each part repeats the names of its columns and readings, so the target is
    doubled until the parts together are at most a tenth larger than the whole.
    """
    whole = EncodedPart(body, rows, encode(body, rows, seq))
    while len(whole.message) > bytes_target:
        try:
            parts = _split_evenly(whole, seq, encode, bytes_target)
        except DecodeError:
            break  # The worker keeps such a batch as a dead letter.
        if sum(len(part.message) for part in parts) <= _GROWTH_MAX * len(whole.message):
            return parts
        bytes_target *= 2
    return [whole]


def _split_evenly(whole: EncodedPart, seq: int, encode: PartEncoder, bytes_target: int) -> list[EncodedPart]:
    if whole.rows <= 1 or len(whole.message) <= bytes_target:
        return [whole]
    columns = decode_body(whole.body, whole.rows)
    part_count = math.ceil(len(whole.message) / (_FILL * bytes_target))
    rows_per_part = math.ceil(whole.rows / part_count)

    parts: list[EncodedPart] = []
    for start in range(0, whole.rows, rows_per_part):
        rows = min(rows_per_part, whole.rows - start)
        body = encode_columns([slice_column(column, start, start + rows) for column in columns])
        part_seq = seq + len(parts)
        part = EncodedPart(body, rows, encode(body, rows, part_seq))
        parts += _split_evenly(part, part_seq, encode, bytes_target)  # Rows differ in size, so it may be too large.
    return parts
