"""Which types of columns go together, and how values become the wider one: exactly, or not at all.

    byte -> short -> integer -> long -> double        float -> double

A wider type holds every value of a narrower one, but for `long` and `double`: whole numbers beyond 2^53 that have no
place among floating-point numbers are refused, value by value.
"""

from __future__ import annotations

import pyarrow as pa

import lake.lazy_imports.pyarrow_compute as pc

__all__ = ["common_type", "exactly"]

_WHOLE = (pa.int8(), pa.int16(), pa.int32(), pa.int64())
_FRACTIONAL = (pa.float32(), pa.float64())
_EXACT_BELOW = float(1 << 63)


def common_type(one: pa.DataType, other: pa.DataType) -> pa.DataType | None:
    """The narrowest type that both types widen into; None when there is none."""
    if one == other:
        return one
    for kinds in (_WHOLE, _FRACTIONAL):
        if one in kinds and other in kinds:
            return kinds[max(kinds.index(one), kinds.index(other))]
    numbers = _WHOLE + _FRACTIONAL
    return pa.float64() if one in numbers and other in numbers else None


def exactly(column: pa.ChunkedArray, wider: pa.DataType) -> pa.ChunkedArray | None:
    """`column` in the type `wider`, which its own widens into; None where a value would change."""
    if pa.types.is_dictionary(column.type):
        column = column.cast(column.type.value_type)
    if not (pa.types.is_int64(column.type) and pa.types.is_float64(wider)):
        return column.cast(wider)
    doubles = column.cast(wider, safe=False)
    inside = pc.less(doubles, _EXACT_BELOW)
    back = pc.if_else(inside, doubles, 0.0).cast(pa.int64(), safe=False)
    same = pc.and_(inside, pc.equal(back, column))
    return doubles if pc.all(same, min_count=0).as_py() else None
