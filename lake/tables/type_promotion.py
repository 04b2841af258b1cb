"""Rules for widening numeric types, and lossless conversion of values.

    byte -> short -> integer -> long -> double        float -> double        array<float> -> array<double>

A wider type holds every value of a narrower one, except for `long` to `double`. There each value is checked, and an
integer beyond 2^53 that has no exact double is rejected.
"""

import pyarrow as pa
import pyarrow.compute as pc

_INTEGER_TYPES = (pa.int8(), pa.int16(), pa.int32(), pa.int64())
_FLOAT_TYPES = (pa.float32(), pa.float64())
_ARRAY_TYPES = (pa.list_(pa.float32()), pa.list_(pa.float64()))
_EXACT_BELOW = float(1 << 63)


def common_type(first: pa.DataType, second: pa.DataType) -> pa.DataType | None:
    """Return the narrowest type to which both types can be widened, or None if there is none."""
    if first == second:
        return first
    for kinds in (_INTEGER_TYPES, _FLOAT_TYPES, _ARRAY_TYPES):
        if first in kinds and second in kinds:
            return kinds[max(kinds.index(first), kinds.index(second))]
    numbers = _INTEGER_TYPES + _FLOAT_TYPES
    return pa.float64() if first in numbers and second in numbers else None


def cast_exactly(column: pa.ChunkedArray, wider: pa.DataType) -> pa.ChunkedArray | None:
    """Cast `column` to the type `wider`, or return None if that would change a value."""
    if pa.types.is_dictionary(column.type):
        column = column.cast(column.type.value_type)
    if not (pa.types.is_int64(column.type) and pa.types.is_float64(wider)):
        return column.cast(wider)
    doubles, inexact = split_exact_numbers(column, wider)
    return doubles if inexact.null_count == len(inexact) else None


def is_number_type(kind: pa.DataType) -> bool:
    return kind in _INTEGER_TYPES or kind in _FLOAT_TYPES


def split_exact_numbers(column: pa.ChunkedArray, kind: pa.DataType) -> tuple[pa.ChunkedArray, pa.ChunkedArray]:
    """Return the numbers that the type `kind` holds exactly, in that type, and the others as they are.

    Both results have the length of `column`, with nulls where the other has the number.
    """
    converted = column.cast(kind, safe=False)
    is_exact = pc.equal(converted.cast(column.type, safe=False), column)
    if pa.types.is_integer(kind) != pa.types.is_integer(column.type):
        # Some processors convert 2^63 to the largest integer, which would pass the round trip.
        floats = column if pa.types.is_integer(kind) else converted
        is_exact = pc.and_(is_exact, pc.less(floats, _EXACT_BELOW))
    return pc.if_else(is_exact, converted, None), pc.if_else(is_exact, None, column)
