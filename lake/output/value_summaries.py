"""Describe pictures and long arrays in a few words, for tables that people read. Exports keep every value."""

from collections.abc import Sequence

import pyarrow as pa

from lake.tables.large_values import is_bytes_type, is_list_type

_SIGNATURES = {b"\xff\xd8\xff": "JPEG", b"\x89PNG\r\n\x1a\n": "PNG"}
_WHOLE_NUMBERS_MAX = 16
_WHOLE_BYTES_MAX = 1024
_FIRST_NUMBERS = 3


def is_float_array(kind: pa.DataType) -> bool:
    return is_list_type(kind) and bool(pa.types.is_floating(kind.value_type))


def find_picture_format(content: bytes) -> str | None:
    """Return "JPEG" or "PNG" if `content` starts like such a file."""
    return next((name for signature, name in _SIGNATURES.items() if content.startswith(signature)), None)


def summarize_bytes(content: bytes) -> str:
    """Return the format and size of a picture, the size of other long values, and short values in hexadecimal."""
    if picture_format := find_picture_format(content):
        return f"{picture_format}, {len(content):,} bytes"
    return content.hex() if len(content) <= _WHOLE_BYTES_MAX else f"{len(content):,} bytes"


def summarize_array(numbers: Sequence[float | None], length: int, digits: int) -> str:
    """Return the length and the start of a long array, or all of a short one. `numbers` may lack the end."""
    is_whole = length <= _WHOLE_NUMBERS_MAX
    shown = numbers if is_whole else numbers[:_FIRST_NUMBERS]
    texts = ", ".join("null" if number is None else repr(float(f"{number:.{digits}g}")) for number in shown)
    return f"[{texts}]" if is_whole else f"{length:,} numbers: [{texts}, ...]"


def summarize_column(column: pa.ChunkedArray) -> list[str | None] | None:
    """Return a text for each value of a column of bytes or float arrays. Return None for any other column."""
    if is_bytes_type(column.type):
        return [summarize_bytes(value.as_py()) if value.is_valid else None for value in column]
    if not is_float_array(column.type):
        return None
    # With more digits, a float32 0.1 would be shown as 0.1000000015.
    digits = 10 if pa.types.is_float64(column.type.value_type) else 7
    return [
        summarize_array(value.values[:_WHOLE_NUMBERS_MAX].to_pylist(), len(value), digits) if value.is_valid else None
        for value in column
    ]
