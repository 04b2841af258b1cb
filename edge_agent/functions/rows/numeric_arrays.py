"""Convert numpy arrays, other numeric buffers and lists of numbers to `array.array`, without importing numpy."""

from __future__ import annotations

import math
import sys
from array import array
from typing import Any

from edgewater.errors import RejectError
from edgewater.protocol.reading_values import shorten_float32

MICROSECOND_TIMESTAMPS = range(10**14, 10**17)
"""The range of timestamps whose magnitude shows that they are in microseconds."""
_EXACT_MAX = 1 << 53
_EXACT_POWERS_OF_TEN = [float(10**exponent) for exponent in range(23)]


def is_array_like(value: object) -> bool:
    """Return True for a list, a tuple, a buffer, or an array of numpy or pandas. Their scalars are not arrays."""
    return isinstance(value, (list, tuple, array, memoryview)) or getattr(value, "ndim", 0) > 0


def _unwrap(value: Any) -> Any:
    """Return the one-dimensional array behind `value`. Raise RejectError if it has more dimensions."""
    if (dimensions := getattr(value, "ndim", 1)) != 1:
        raise RejectError(
            f"has {dimensions} dimensions; flatten it with ravel(), or send a picture as JPEG or PNG bytes"
        )
    return value.to_numpy() if hasattr(value, "to_numpy") else value


def _view_buffer(value: Any) -> memoryview | None:
    if hasattr(value, "mask"):  # The buffer of a masked array also has the values that are missing.
        return None
    try:
        return memoryview(value)
    except (TypeError, ValueError):
        return None


def _list_numbers(value: Any) -> list[Any]:
    # numpy lists times in nanoseconds as integers, which would pass for numbers.
    if getattr(getattr(value, "dtype", None), "kind", "f") not in "biufO" or isinstance(value, (str, bytes, dict)):
        raise TypeError("not numbers")
    return list(value.tolist() if hasattr(value, "tolist") else value)


def to_float_array(value: Any, *, keep_float32: bool = False) -> array[float]:
    """Return a copy of `value` as float64. A missing value becomes NaN. Raise RejectError if a number would change."""
    value = _unwrap(value)
    view = _view_buffer(value)
    is_float32 = keep_float32 and view is not None and view.format.endswith("f") and view.itemsize == 4
    typecode = "f" if is_float32 else "d"
    if view is not None and view.format == typecode:
        return array(typecode, view.tobytes())
    try:
        numbers = _list_numbers(value)
        if None in numbers:
            numbers = [math.nan if number is None else number for number in numbers]
        floats = array(typecode, numbers)
    except (TypeError, ValueError, OverflowError, NotImplementedError):
        raise RejectError("has items that are not real numbers; use only those, or send text (json.dumps)") from None
    for index in [index for index, number in enumerate(floats) if abs(number) >= _EXACT_MAX]:
        if hasattr(numbers[index], "__index__") and int(numbers[index]) != floats[index]:
            raise RejectError(f"has the integer {numbers[index]}, which has no exact float64")
    return floats


def to_reading_array(value: Any) -> array[float]:
    """Like `to_float_array()`, but numpy's float32 get their sender's digits, as single readings do."""
    value = _unwrap(value)
    if getattr(value, "dtype", None) is not None and value.dtype.name == "float32":
        value = _shorten_float32_array(value)
    elif isinstance(value, (list, tuple)) and any(kind.__name__ == "float32" for kind in set(map(type, value))):
        value = [shorten_float32(float(item)) if type(item).__name__ == "float32" else item for item in value]
    return to_float_array(value)


def _shorten_float32_array(values: Any) -> Any:
    """Do what `shorten_float32()` does to each item of a numpy array, many times faster."""
    numpy = sys.modules["numpy"]  # The function that made the array has imported it.
    numbers = values.astype("float64")
    if hasattr(numbers, "mask"):
        numbers = numbers.filled(math.nan)

    pending = numpy.flatnonzero(numpy.isfinite(numbers) & (numbers != numpy.floor(numbers)))
    exponents = numpy.floor(numpy.log10(abs(numbers[pending]))).astype("int64")
    for digits in (6, 7, 8, 9):
        decimals = (digits - 1 - exponents).clip(0, len(_EXACT_POWERS_OF_TEN) - 1)
        scales = numpy.take(_EXACT_POWERS_OF_TEN, decimals)
        shortened = numpy.rint(numbers[pending] * scales) / scales
        fits = shortened.astype("float32") == numbers[pending]
        numbers[pending[fits]] = shortened[fits]
        pending, exponents = pending[~fits], exponents[~fits]

    # These are so small that they need a power of ten that float64 cannot hold.
    numbers[pending] = [shorten_float32(number) for number in numbers[pending].tolist()]
    return numbers


def to_integer_array(value: Any) -> array[int]:
    """Return a copy of `value` as int64. Raise RejectError if it has other items."""
    value = _unwrap(value)
    view = _view_buffer(value)
    if view is not None and view.format in ("l", "q") and view.itemsize == 8:
        return array("q", view.tobytes())
    try:
        return array("q", _list_numbers(value))
    except (TypeError, ValueError, OverflowError, NotImplementedError):
        raise RejectError("has items that are not integers of 64 bits") from None


def _convert_datetimes(value: Any) -> array[int]:
    # pandas converts times with a zone to UTC only if it is given the type.
    convert = value.to_numpy if hasattr(value, "to_numpy") else value.astype
    times = to_integer_array(convert("datetime64[us]").astype("int64"))
    if times and not (min(times) in MICROSECOND_TIMESTAMPS and max(times) in MICROSECOND_TIMESTAMPS):
        raise RejectError("has NaT, or a time outside the years 1974 to 5137; leave out those rows")
    return times


def to_time_array(value: Any) -> array[int] | array[float]:
    """Return Unix times as int64 or float64, and numpy's datetime64 as microseconds. Raise RejectError otherwise."""
    if getattr(getattr(value, "dtype", None), "kind", "") == "M":
        return _convert_datetimes(value)
    value = _unwrap(value)
    view = _view_buffer(value)
    if view is not None and view.format.endswith(("e", "f")):
        raise RejectError("has floats of under 64 bits, which cannot hold a time to the second; use float64 or int64")
    try:
        return to_integer_array(value)
    except RejectError:
        return to_float_array(value)
