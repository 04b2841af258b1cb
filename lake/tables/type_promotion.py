"""Rules for widening numeric types, and lossless conversion of values.

    byte -> short -> integer -> long -> double        float -> double        array<float> -> array<double>

A wider type holds every value of a narrower one, except for `long` to `double`. There each value is checked, and an
integer beyond 2^53 that has no exact double is rejected.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

__all__ = ["cast_exactly", "common_type"]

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
    doubles = column.cast(wider, safe=False)
    in_range = pc.less(doubles, _EXACT_BELOW)
    round_trip = pc.if_else(in_range, doubles, 0.0).cast(pa.int64(), safe=False)
    is_exact = pc.and_(in_range, pc.equal(round_trip, column))
    return doubles if pc.all(is_exact, min_count=0).as_py() else None
