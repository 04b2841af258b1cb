"""Write columns as lines of JSON, with the bytes that `json.dumps()` gives for each row.

Arrow writes the values that it spells as Python does, which are nearly all, and Python's encoder writes the others.
"""

import json
import math
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, quote_value
from lake.output.arrow_values import concatenate, make_floats, make_text, make_texts

_TEXT = pa.large_string()
_JOINED_BYTES_MAX = 4_000_000
"""Each line repeats the names, so the lines can be far larger than the columns."""
_PLAIN_FLOAT_MIN, _PLAIN_FLOAT_MAX = 1e-4, 1e10
"""Python writes an exponent below the first, and Arrow from the second."""
_PLAIN_SCALE_MAX = 6
"""A decimal with more places can have an exponent."""

_encode = json.JSONEncoder(default=str, allow_nan=False).encode


class EncodedColumn(NamedTuple):
    """The JSON of each value is its text, with `quote` on both sides."""

    texts: pa.Array
    quote: str = ""


def encode_column(column: pa.Array, name: str) -> EncodedColumn:
    """Return the JSON of each value. Raise RejectError for nested times that Python cannot represent."""
    kind = column.type
    if pa.types.is_integer(kind) or pa.types.is_boolean(kind):
        return _fill_nulls(column.cast(_TEXT))
    if pa.types.is_float64(kind) or pa.types.is_float32(kind):
        return _fill_nulls(_encode_floats(column.cast(pa.float64())))
    if pa.types.is_string(kind) or pa.types.is_large_string(kind):
        return _fill_nulls(_escape_strings(column.cast(_TEXT)), '"')
    if pa.types.is_decimal(kind) and 0 <= kind.scale <= _PLAIN_SCALE_MAX:
        return _fill_nulls(column.cast(_TEXT), '"')
    return EncodedColumn(make_texts(_encode(to_json_value(value)) for value in to_python_values(column, name)))


def join_lines(columns: dict[str, EncodedColumn]) -> Iterator[str]:
    """Yield an object and a line break for each row, in pieces of whole lines."""
    parts = []
    before = "{"
    for name, (texts, quote) in columns.items():
        parts += [make_text(f"{before}{_encode(name)}: {quote}"), texts]
        before = f"{quote}, "
    if parts:
        yield from _join_parts([*parts, make_text(before.removesuffix(", ") + "}\n")])


def to_python_values(column: pa.Array | pa.ChunkedArray, name: str) -> list[Any]:
    """Return the column's values. Raise RejectError for nested times that Python cannot represent."""
    try:
        return list(column.to_pylist())
    except (ValueError, OverflowError) as error:
        raise RejectError(
            f"column {quote_value(name)} has nested times that cannot be represented ({error}); "
            "cast them to VARCHAR in the query"
        ) from error


def to_json_value(value: Any, format_interval: Callable[[int, int, int], str] | None = None) -> Any:
    """Replace the bytes and non-finite floats in a value by text. Intervals become lists, or else formatted text."""
    if format_interval is not None and isinstance(value, pa.MonthDayNano):
        return format_interval(*value)
    if isinstance(value, float) and not math.isfinite(value):
        if math.isnan(value):
            return "NaN"
        return "Infinity" if value > 0 else "-Infinity"
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, list | tuple):
        return [to_json_value(item, format_interval) for item in value]
    if isinstance(value, dict):
        return {str(key): to_json_value(item, format_interval) for key, item in value.items()}
    return value


def _join_parts(parts: list[pa.Array | pa.Scalar]) -> Iterator[str]:
    """Join constant texts and columns, which take turns, and yield the result in pieces of a bounded size."""
    constants, columns = parts[::2], parts[1::2]
    rows = len(columns[0])
    size = rows * sum(constant.as_buffer().size for constant in constants)
    size += sum(_get_bytes(column).size for column in columns)
    if size <= _JOINED_BYTES_MAX or rows == 1:
        yield str(_get_bytes(concatenate(*parts)), "ascii")
        return

    for half in (slice(rows // 2), slice(rows // 2, rows)):
        yield from _join_parts([part[half] if isinstance(part, pa.Array) else part for part in parts])


def _encode_floats(numbers: pa.Array) -> pa.Array:
    texts = numbers.cast(_TEXT)
    is_whole = pc.equal(pc.floor(numbers), numbers)
    if is_whole.true_count:
        texts = concatenate(texts, pc.if_else(is_whole, make_text(".0"), make_text("")))

    sizes = pc.abs(numbers)
    zero, lowest, limit = make_floats([0.0, _PLAIN_FLOAT_MIN, _PLAIN_FLOAT_MAX])
    is_plain = pc.and_(pc.less(sizes, limit), pc.or_(pc.greater_equal(sizes, lowest), pc.equal(sizes, zero)))
    return _replace_unless(is_plain, texts, numbers, _encode_float)


def _encode_float(number: float) -> str:
    # This is what the encoder writes, in a fraction of its time.
    return repr(number) if math.isfinite(number) else _encode(to_json_value(number))


def _escape_strings(strings: pa.Array) -> pa.Array:
    is_plain = pc.ascii_is_printable(strings)
    content = _get_bytes(strings).to_pybytes()
    for character in '"\\':
        if ord(character) in content:  # This is far faster than searching each string.
            is_plain = pc.and_not(is_plain, pc.match_substring(strings, character))
    return _replace_unless(is_plain, strings, strings, lambda text: _encode(text)[1:-1])


def _replace_unless(is_plain: pa.Array, texts: pa.Array, values: pa.Array, encode: Callable[[Any], str]) -> pa.Array:
    """Replace the texts of the values that are not plain. `encode` is called once for each distinct value."""
    if not is_plain.false_count:
        return texts

    is_replaced = pc.invert(is_plain)
    others = values.filter(is_replaced).dictionary_encode()
    replacements = make_texts(map(encode, others.dictionary.to_pylist()))
    return pc.replace_with_mask(texts, is_replaced, replacements.take(others.indices))


def _fill_nulls(texts: pa.Array, quote: str = "") -> EncodedColumn:
    if not texts.null_count:
        return EncodedColumn(texts, quote)
    if quote:
        texts = concatenate(make_text(quote), texts, make_text(quote))
    return EncodedColumn(pc.coalesce(texts, make_text("null")))


def _get_bytes(texts: pa.Array) -> pa.Buffer:
    """Return the bytes of all texts, without copying them."""
    _, offsets, content = texts.buffers()
    starts = memoryview(offsets)[: 8 * (texts.offset + len(texts) + 1)].cast("q")
    return content[starts[texts.offset] : starts[-1]]
