"""Split a batch into smaller batches by slicing its column buffers, without decoding or changing any value."""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from edgewater.errors import LimitError

from .columns import Column
from .wire import decode_body, encode_columns

__all__ = ["slice_column", "split_body"]

_OFFSET_BYTES = 4
_TYPECODE_BY_WIDTH = {1: "B", 2: "h", 4: "i"}


def _slice_bitmap(bitmap: bytes, start: int, end: int) -> bytes:
    count = end - start
    bits = int.from_bytes(bitmap, "little") >> start & ((1 << count) - 1)
    return bits.to_bytes((count + 7) // 8, "little")


def _to_array(typecode: str, data: bytes) -> array[Any]:
    numbers: array[Any] = array(typecode, data)
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers


def _drop_unused_entries(column: Column) -> Column:
    """Return a dictionary column without the entries that none of its rows use."""
    codes = _to_array(_TYPECODE_BY_WIDTH[column.width], column.buffers[0])
    used = sorted(set(codes))
    if not 0 <= used[0] <= used[-1] < len(column.names):
        return column  # The codes are out of range; the reader will report that.
    new_codes = {code: number for number, code in enumerate(used)}
    data = array(codes.typecode, [new_codes[code] for code in codes])
    if sys.byteorder == "big":
        data.byteswap()
    return replace(column, buffers=(data.tobytes(),), names=tuple(column.names[code] for code in used))


def slice_column(column: Column, start: int, end: int) -> Column:
    """Return the rows from `start` up to but excluding `end`. The range must not be empty."""
    validity = None if column.validity is None else _slice_bitmap(column.validity, start, end)
    part = replace(column, rows=end - start, validity=validity)
    (data, *texts) = column.buffers
    if column.type == "bool":
        return replace(part, buffers=(_slice_bitmap(data, start, end),))
    if column.type == "string":
        offsets = _to_array("i", data[start * _OFFSET_BYTES : (end + 1) * _OFFSET_BYTES])
        rebased = array("i", [offset - offsets[0] for offset in offsets])
        if sys.byteorder == "big":
            rebased.byteswap()
        return replace(part, buffers=(rebased.tobytes(), texts[0][offsets[0] : offsets[-1]]))
    width = column.width or 8
    part = replace(part, buffers=(data[start * width : end * width],))
    return _drop_unused_entries(part) if column.type == "dictionary" else part


def split_body(body: bytes, rows: int, size: Callable[[bytes, int], int], bytes_max: int) -> list[tuple[bytes, int]]:
    """Halve a batch's body recursively until each part fits in a message of `bytes_max`. Return (body, rows) pairs.

    `size(body, rows)` returns the size of the resulting message. Parts of several rows stay below the largest power of
    two within `bytes_max`, because some brokers (AWS IoT Core) announce a higher limit than they accept.

    Raises:
        LimitError: A single row is too large.
    """
    message_bytes = size(body, rows)
    if message_bytes < 1 << (bytes_max.bit_length() - 1) or (rows == 1 and message_bytes <= bytes_max):
        return [(body, rows)]
    if rows == 1:
        raise LimitError(
            "bytes of a row", message_bytes, bytes_max, "send shorter texts, or raise the broker's limit on messages"
        )
    columns, middle = decode_body(body, rows), rows // 2
    halves = [(0, middle), (middle, rows)]
    return [
        part
        for start, end in halves
        for part in split_body(
            encode_columns([slice_column(column, start, end) for column in columns]), end - start, size, bytes_max
        )
    ]
