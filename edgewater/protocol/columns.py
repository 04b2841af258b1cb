"""The columns of a batch, stored as little-endian buffers that Arrow can use without converting each value.

A column has a name, a type, an optional validity bitmap and its buffers. The bitmap is Arrow's: one bit for each row,
least significant bit first, with 1 for valid.

    type            buffers
    timestamp       int64 microseconds since 1970 UTC, 8 bytes a row
    float64         8 bytes a row
    int64           8 bytes a row
    bool            bitmap, 1 bit a row
    string          int32 offsets (rows + 1), then UTF-8 data
    dictionary      one code a row (uint8, int16 or int32 by `width`), which is an index into `Column.names`
    bytes           int32 offsets (rows + 1), then the bytes
    float32_array   int32 offsets (rows + 1), which count numbers, then 4 bytes a number
    float64_array   the same, with 8 bytes a number

Decoding checks a column's name length, type, buffer sizes and number of dictionary entries, but not the buffers'
contents. Those are validated later, vectorised, when the column is converted to Arrow.

Limits: the limits on rows, columns, names and bytes in `edgewater/limits.py` are checked before a batch is built.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import accumulate, islice
from typing import Any

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, LimitError, RejectError, quote_value

TYPES = ("timestamp", "float64", "int64", "bool", "string", "dictionary", "bytes", "float32_array", "float64_array")
"""The position of a type is its number on the wire. A release that lacks a number keeps the batch as a dead letter."""
FIXED_WIDTH = {"timestamp": 8, "float64": 8, "int64": 8}
"""The bytes per row of the types whose one buffer may hold any bytes."""
ITEM_BYTES = {"string": 1, "bytes": 1, "float32_array": 4, "float64_array": 8}
"""For the types that have offsets and data, the bytes of data that one step of an offset stands for."""
ARRAY_TYPECODES = {"float32_array": "f", "float64_array": "d"}
"""The typecode of the `array.array` values of each array type."""
_ARRAY_TYPES = {typecode: name for name, typecode in ARRAY_TYPECODES.items()}
_INT64_MIN, _INT64_MAX = -(1 << 63), (1 << 63) - 1
_VALUES_PER_CHECK = 128
"""This many values are encoded before their sizes are checked."""


class Column(msgspec.Struct, frozen=True, gc=False):
    """A column of `rows` values. Only a dictionary column has `names` (its entries) and `width` (bytes per code)."""

    name: str
    type: str
    rows: int
    validity: bytes | None
    buffers: tuple[bytes, ...]
    names: tuple[str, ...] = ()
    width: int = 0


def check_column(column: Column) -> Column:
    """Return `column` if its name, type, buffer sizes and dictionary size are valid. Otherwise raise DecodeError."""
    if not 1 <= len(column.name) <= limits.COLUMN_NAME_CHARACTERS_MAX:
        raise DecodeError(
            f"column name {quote_value(column.name)}: use 1 to {limits.COLUMN_NAME_CHARACTERS_MAX} characters"
        )

    # This is a shortcut for the usual column: numbers or timestamps without nulls.
    width = FIXED_WIDTH.get(column.type)
    if width and column.validity is None and len(column.buffers) == 1 and len(column.buffers[0]) == column.rows * width:
        return column

    bitmap_bytes = (column.rows + 7) // 8
    if column.validity is not None and len(column.validity) != bitmap_bytes:
        raise DecodeError(f"column {column.name}: validity of {len(column.validity)} bytes for {column.rows} rows")

    sizes = tuple(map(len, column.buffers))
    if column.type in FIXED_WIDTH:
        sizes_match = sizes == (column.rows * FIXED_WIDTH[column.type],)
    elif column.type == "bool":
        sizes_match = sizes == (bitmap_bytes,)
    elif column.type in ITEM_BYTES:
        sizes_match = len(sizes) == 2 and sizes[0] == 4 * (column.rows + 1) and sizes[1] % ITEM_BYTES[column.type] == 0
    elif column.type == "dictionary":
        sizes_match = column.width in (1, 2, 4) and sizes == (column.rows * column.width,)
        if len(column.names) > limits.DICTIONARY_ENTRIES_MAX:
            raise DecodeError(f"column {column.name}: {len(column.names)} dictionary entries")
    else:
        raise DecodeError(f"column {column.name} has type {quote_value(column.type)}; known are {', '.join(TYPES)}")

    if not sizes_match:
        raise DecodeError(
            f"column {column.name} of type {column.type}: buffers of {sizes} bytes for {column.rows} rows"
        )
    return column


def _little_endian(values: array[int] | array[float]) -> bytes:
    if sys.byteorder == "big":
        values = values[:]
        values.byteswap()
    return values.tobytes()


def validity_bitmap(values: Sequence[object]) -> bytes | None:
    """Return the validity bitmap of `values`, in which None is null. Return None if there are no nulls."""
    if None not in values:
        return None
    return _bitmap(value is not None for value in values)


def _fill_nulls(values: Sequence[Any], validity: bytes | None, filler: object) -> list[Any]:
    return list(values) if validity is None else [filler if value is None else value for value in values]


def _bitmap(bits: Iterable[bool]) -> bytes:
    out = bytearray()
    byte = count = 0
    for bit in bits:
        byte |= bit << (count & 7)
        count += 1
        if not count & 7:
            out.append(byte)
            byte = 0
    if count & 7:
        out.append(byte)
    return bytes(out)


def _int64_column(name: str, kind: str, values: Sequence[int | None] | array[int]) -> Column:
    if isinstance(values, array):
        if values.typecode != "q":
            raise RejectError(f"column {name}: array of type {values.typecode!r}; use array('q')")
        return Column(name, kind, len(values), None, (_little_endian(values),))
    validity = validity_bitmap(values)
    try:
        data = array("q", _fill_nulls(values, validity, 0))
    except OverflowError:
        out_of_range = next(value for value in values if value is not None and not _INT64_MIN <= value <= _INT64_MAX)
        raise LimitError(f"column {name} value", out_of_range, _INT64_MAX, "send it as a string") from None
    return Column(name, kind, len(values), validity, (_little_endian(data),))


def timestamp_column(name: str, values: Sequence[int | None] | array[int]) -> Column:
    """Build a column of microseconds since 1970 UTC. An array('q') is used without conversion."""
    return _int64_column(name, "timestamp", values)


def integer_column(name: str, values: Sequence[int | None] | array[int]) -> Column:
    """Build a column of 64-bit signed integers. An array('q') is used without conversion."""
    return _int64_column(name, "int64", values)


def float_column(name: str, values: Sequence[float | None] | array[float]) -> Column:
    """Build a column of 64-bit floats. An array('d') is used without conversion."""
    if isinstance(values, array):
        if values.typecode != "d":
            raise RejectError(f"column {name}: array of type {values.typecode!r}; use array('d')")
        return Column(name, "float64", len(values), None, (_little_endian(values),))
    validity = validity_bitmap(values)
    data = array("d", _fill_nulls(values, validity, 0.0))
    return Column(name, "float64", len(values), validity, (_little_endian(data),))


def boolean_column(name: str, values: Sequence[bool | None]) -> Column:
    """Build a column of booleans, one bit each."""
    return Column(name, "bool", len(values), validity_bitmap(values), (_bitmap(bool(value) for value in values),))


def string_column(name: str, values: Sequence[str | None]) -> Column:
    """Build a column of strings.

    Its type is "dictionary" if there is just one distinct string, or at most half as many as there are rows. Otherwise
    its type is "string".
    """
    distinct: dict[Any, None] = dict.fromkeys(values)
    validity = validity_bitmap(values) if None in distinct else None
    distinct.pop(None, None)
    if len(distinct) * 2 <= len(values) or len(distinct) == 1:
        codes: dict[str | None, int] = {value: code for code, value in enumerate(distinct)}
        return dictionary_column(name, list(map(codes.get, values)), tuple(distinct))

    _check_texts(name, distinct)
    return _variable_width_column(name, "string", map(str.encode, _fill_nulls(values, validity, "")), validity)


def bytes_column(name: str, values: Sequence[bytes | None]) -> Column:
    """Build a column of byte strings, such as pictures."""
    return _variable_width_column(name, "bytes", (value or b"" for value in values), validity_bitmap(values))


def array_column(name: str, values: Sequence[array[float] | None], typecode: str) -> Column:
    """Build a column of arrays of float32 (`typecode` "f") or float64 ("d"). They may differ in length.

    An array('f') in a column of float64 is widened. Any other mismatch raises RejectError.
    """
    encoded_values = (b"" if value is None else _encode_array(name, value, typecode) for value in values)
    return _variable_width_column(name, _ARRAY_TYPES[typecode], encoded_values, validity_bitmap(values))


def _encode_array(name: str, value: array[float], typecode: str) -> bytes:
    if value.typecode == typecode:
        return _little_endian(value)
    if value.typecode != "f":
        raise RejectError(f"column {name}: array of type {value.typecode!r}; use array({typecode!r})")
    return _little_endian(array(typecode, value))


def _variable_width_column(name: str, kind: str, encoded_values: Iterable[bytes], validity: bytes | None) -> Column:
    is_text = kind == "string"
    value_bytes_max = limits.STRING_BYTES_MAX if is_text else limits.ROW_BYTES_MAX
    item_bytes = ITEM_BYTES[kind]

    sizes: list[int] = []
    chunks = []
    total = 0
    remaining = iter(encoded_values)
    while part := list(islice(remaining, _VALUES_PER_CHECK)):
        part_sizes = list(map(len, part))
        if (largest := max(part_sizes)) > value_bytes_max:
            subject = f"column {name} text bytes" if is_text else f"column {name} value bytes"
            raise LimitError(subject, largest, value_bytes_max, "shorten it")
        total += sum(part_sizes)
        if total > limits.BODY_RAW_BYTES_MAX:
            raise LimitError(f"column {name} bytes", total, limits.BODY_RAW_BYTES_MAX, "return fewer rows")
        chunks += part
        sizes += part_sizes if item_bytes == 1 else [size // item_bytes for size in part_sizes]

    offsets = array("i", list(accumulate(sizes, initial=0)))
    return Column(name, kind, len(chunks), validity, (_little_endian(offsets), b"".join(chunks)))


def _check_texts(name: str, texts: Collection[str]) -> None:
    """Raise RejectError if one of the texts is not UTF-8, or LimitError if it is too long."""
    encoded = texts if all(map(str.isascii, texts)) else (_utf8(name, text) for text in texts)
    if (size := max(map(len, encoded), default=0)) > limits.STRING_BYTES_MAX:
        raise LimitError(f"column {name} text bytes", size, limits.STRING_BYTES_MAX, "shorten it")


def _utf8(name: str, value: str) -> bytes:
    try:
        return value.encode()
    except UnicodeEncodeError:
        raise RejectError(
            f"column {name}: text {quote_value(value)} has a lone surrogate, which is not UTF-8"
        ) from None


def choose_code_type(entries: int) -> str:
    """Return the narrowest array type for the codes of a dictionary with this many entries."""
    if entries <= 256:
        return "B"
    return "h" if entries <= 32_768 else "i"


def dictionary_column(name: str, codes: Sequence[int | None] | array[int], names: tuple[str, ...]) -> Column:
    """Build a column in which row i is `names[codes[i]]`. An array of type 'B', 'h' or 'i' is used as it is."""
    if len(names) > limits.DICTIONARY_ENTRIES_MAX:
        raise LimitError(f"column {name} entries", len(names), limits.DICTIONARY_ENTRIES_MAX, "use plain text")
    _check_texts(name, names)

    widths = {"B": 1, "h": 2, "i": 4}
    if isinstance(codes, array):
        if codes.typecode not in widths:
            raise RejectError(f"column {name}: array of type {codes.typecode!r}; use 'B', 'h' or 'i'")
        return Column(name, "dictionary", len(codes), None, (_little_endian(codes),), names, widths[codes.typecode])

    typecode = choose_code_type(len(names))
    validity = validity_bitmap(codes)
    data = array(typecode, _fill_nulls(codes, validity, 0))
    # A dictionary of nothing but nulls still needs an entry for its codes to point at.
    entries = names or ("",)
    return Column(name, "dictionary", len(codes), validity, (_little_endian(data),), entries, widths[typecode])


_BUILDERS: dict[str, Callable[[str, Sequence[Any]], Column]] = {
    "timestamp": timestamp_column,
    "float64": float_column,
    "int64": integer_column,
    "bool": boolean_column,
    "string": string_column,
    "dictionary": string_column,
    "bytes": bytes_column,
    "float32_array": partial(array_column, typecode="f"),
    "float64_array": partial(array_column, typecode="d"),
}


def build_column(name: str, type_name: str, values: Sequence[Any]) -> Column:
    """Build a column of the named type.

    "string" and "dictionary" are treated alike: `string_column` chooses between them from the values, so asking for
    either may return the other.
    """
    return _BUILDERS[type_name](name, values)
