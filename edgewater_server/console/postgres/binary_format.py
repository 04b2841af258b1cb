"""Convert Arrow columns to PostgreSQL's binary format, which its source defines in the types' `send` functions."""

import struct
import sys
from array import array

import pyarrow as pa
import pyarrow.compute as pc

from .errors import PostgresError
from .text_format import format_column, map_values, unwrap_column
from .times import DAY_US, EPOCH_DAYS, INFINITE_DAYS, INFINITE_US, to_microseconds
from .types import find_type

NUMERIC_NEGATIVE = 0x4000
_INTEGERS = {"int2": pa.int16(), "int4": pa.int32(), "int8": pa.int64()}
_ARRAY_CODES = {2: "h", 4: "i", 8: "q"}


def pack_column(column: pa.Array) -> pa.Array:
    """Return the column's values as bytes. NULL stays NULL."""
    column = unwrap_column(column)
    match name := find_type(column.type).name:
        case "bool":
            return pc.if_else(column, b"\1", b"\0")
        case "int2" | "int4" | "int8":
            return pack_numbers(column.cast(_INTEGERS[name]))
        case "float4" | "float8":
            return pack_numbers(column)
        case "numeric":
            return map_values(format_column(column, "UTC"), _pack_numeric, pa.binary())
        case "timestamp" | "timestamptz":
            return pack_numbers(_count_from_2000(to_microseconds(column), EPOCH_DAYS * DAY_US, INFINITE_US))
        case "date":
            return pack_numbers(_count_from_2000(column.view(pa.int32()), EPOCH_DAYS, INFINITE_DAYS))
        case "time":
            return pack_numbers(to_microseconds(column))
        case "interval":
            return map_values(column, _pack_interval, pa.binary())
        case _:
            return column.cast(pa.binary())


def _pack_interval(interval: pa.MonthDayNano) -> bytes:
    return struct.pack("!qii", interval.nanoseconds // 1000, interval.days, interval.months)


def pack_numbers(column: pa.Array) -> pa.Array:
    """Return each number of 2, 4 or 8 bytes in network byte order."""
    if not len(column):
        return pa.array([], pa.binary())
    size = column.type.byte_width
    content = column.buffers()[1]
    numbers = array(_ARRAY_CODES[size])
    numbers.frombytes(content.slice(column.offset * size, len(column) * size))
    if sys.byteorder == "little":
        numbers.byteswap()
    # A slice's bitmap starts at the slice's offset, so it cannot be reused.
    validity = column.is_valid().buffers()[1] if column.null_count else None
    return pa.Array.from_buffers(pa.binary(size), len(column), [validity, pa.py_buffer(numbers)]).cast(pa.binary())


def _count_from_2000(numbers: pa.Array, shift: int, infinity: int) -> pa.Array:
    is_infinite = pc.equal(pc.abs(numbers), infinity)
    # PostgreSQL's negative infinity is the smallest integer, one less than DuckDB's.
    shifts = pc.if_else(is_infinite, pc.less(numbers, 0).cast(numbers.type), pa.scalar(shift, numbers.type))
    try:
        return pc.subtract_checked(numbers, shifts)
    except pa.ArrowInvalid:
        raise PostgresError("22008", "a time is too far in the past for PostgreSQL; cast it to VARCHAR") from None


def _pack_numeric(text: str) -> bytes:
    """Return a decimal number as digits of base 10,000, after their count, the first one's exponent, sign and scale."""
    whole, _, fraction = text.removeprefix("-").partition(".")
    padded = "0" * (-len(whole) % 4) + whole + fraction + "0" * (-len(fraction) % 4)
    digits = [int(padded[start : start + 4]) for start in range(0, len(padded), 4)]
    weight = (len(whole) - 1) // 4
    while digits and not digits[-1]:
        digits.pop()
    while digits and not digits[0]:
        digits.pop(0)
        weight -= 1
    sign = NUMERIC_NEGATIVE if text.startswith("-") else 0
    return struct.pack(f"!hhHH{len(digits)}H", len(digits), weight if digits else 0, sign, len(fraction), *digits)
