"""Convert a value that a function returned to a column type without loss, or explain why that is impossible.

Python value                    column type
None                            null
bool, numpy.bool_               bool
int, objects with __index__     int64 (an error beyond 64 bits)
float, objects with __float__   float64 (numpy scalars, Decimal, Fraction)
str                             string
datetime with a time zone       timestamp (microseconds, UTC)
bytes, bytearray                bytes
a buffer of float32             float32_array, as array("f")
another buffer, list or tuple   float64_array, as array("d")
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date, datetime
from typing import Any

from edgewater import limits
from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.own_times import Allowances, OwnTime, find_own_time, parse_time_with_offset
from edgewater.protocol.reading_values import as_integer, is_complex, is_numpy_float
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.wall_clock.sync_check import EARLIEST_US

from .numeric_arrays import is_array_like, to_float_array, to_time_array
from .plain_text import to_plain_text
from .value_warnings import ValueWarnings

_INT64_MIN, _INT64_MAX = -(1 << 63), (1 << 63) - 1

TypedValue = tuple[str, Any]
"""The name of a column type on the wire, and a value of that type."""


def utf8_size(text: str) -> int:
    """Return the size of `text` in UTF-8. Raise RejectError if it has a lone surrogate."""
    if text.isascii():
        return len(text)
    try:
        return len(text.encode())
    except UnicodeEncodeError:
        raise RejectError("has a lone surrogate, which is not UTF-8") from None


def convert_row_timestamp(value: Any, clock_us: int, value_warnings: ValueWarnings) -> int:
    """Convert a row's timestamp to microseconds since 1970-01-01 UTC. Raise RejectError if it is invalid.

    `value` is a datetime with a time zone, a text with an offset, numpy's datetime64 in UTC, or a Unix time whose unit
    is inferred from its magnitude (see `ValueWarnings.convert_timestamp`).
    """
    if type(value) is float:
        return value_warnings.convert_timestamp(value, clock_us)
    if isinstance(value, datetime):
        return datetime_to_microseconds(value)
    number = as_integer(value)
    if number is None:
        if type(value).__name__ == "datetime64":
            return int(to_time_array(value.reshape(1))[0])
        if isinstance(value, str) and (time_us := parse_time_with_offset(value)) is not None:
            return time_us
        if isinstance(value, (bool, str)) or is_complex(value) or not hasattr(value, "__float__"):
            raise RejectError("is not a number since 1970, a datetime with a time zone or a text with an offset")
        try:
            return value_warnings.convert_timestamp(float(value), clock_us)
        except (TypeError, ValueError, OverflowError):
            raise RejectError("is not a valid time") from None
    return value_warnings.convert_timestamp(number, clock_us)


def find_row_time(fields: Mapping[Any, object], clock_us: int, allowances: Allowances) -> OwnTime | None:
    """Return the time that a dict gives for itself, and its key. `clock_us` is the device's time at the call."""
    own_time = find_own_time(fields, clock_us, allowances)
    if own_time is not None and clock_us < EARLIEST_US:
        # A time near an unset clock is wrong too, and one from before the boot would be neither marked nor corrected.
        return own_time._replace(time_us=clock_us)
    return own_time


def datetime_to_microseconds(value: datetime) -> int:
    """Return microseconds since 1970-01-01 UTC. Raise RejectError for a naive or invalid datetime."""
    try:
        zone = value.utcoffset()
        number = None if zone is None else datetime_to_us(value)
    except Exception:  # noqa: BLE001 - pandas.NaT is a datetime whose methods raise
        raise RejectError("is not a valid time; send None for a missing value") from None
    if number is None:
        raise RejectError("has no time zone; specify one, as in datetime.now(timezone.utc)")
    return number


def _is_numpy_bool(value: object) -> bool:
    kind = type(value)
    return kind.__module__ == "numpy" and kind.__name__ in ("bool", "bool_")


def _convert_string(value: str, column: str, function: str) -> TypedValue:
    try:
        size = utf8_size(value)
    except RejectError as error:
        raise RejectError(f"{_describe_value(value, column, function)} {error}") from None
    if size > limits.STRING_BYTES_MAX:
        raise LimitError(
            f"bytes of the text in column {quote_value(column)} of function {function}",
            size,
            limits.STRING_BYTES_MAX,
            "shorten it, or send it in parts",
        )
    return "string", to_plain_text(value)


def _convert_array(value: object, column: str, function: str) -> TypedValue:
    try:
        numbers = to_float_array(value, keep_float32=True)
    except RejectError as error:
        raise RejectError(f"{_describe_value(value, column, function)} {error}") from None
    return "float32_array" if numbers.typecode == "f" else "float64_array", numbers


def _describe_value(value: object, column: str, function: str) -> str:
    return f"value {quote_value(value)} of column {quote_value(column)} of function {function}"


def convert_value(value: Any, column: str, function: str) -> TypedValue | None:
    """Return the column type and the wire value, or None for null. Raise RejectError if no column type can hold it."""
    kind: type = type(value)
    if kind is float:
        return "float64", value
    if value is None:
        return None
    if kind is int and _INT64_MIN <= value <= _INT64_MAX:
        return "int64", value
    if kind is bool:
        return "bool", value
    if is_numpy_float(kind):
        return "float64", float(value)
    if isinstance(value, str):
        return _convert_string(value, column, function)
    if isinstance(value, bool) or _is_numpy_bool(value):
        return "bool", bool(value)
    if isinstance(value, datetime):
        try:
            return "timestamp", datetime_to_microseconds(value)
        except RejectError as error:
            raise RejectError(f"{_describe_value(value, column, function)} {error}") from None
    if isinstance(value, (bytes, bytearray)) or (isinstance(value, memoryview) and value.format == "B"):
        return "bytes", bytes(value)
    if is_array_like(value):
        return _convert_array(value, column, function)
    number = as_integer(value)
    if number is not None:
        if not _INT64_MIN <= number <= _INT64_MAX:
            raise RejectError(
                f"{_describe_value(value, column, function)} is beyond 64 bits; send it as text: str(value)"
            )
        return "int64", number
    if hasattr(value, "__float__") and not is_complex(value):
        try:
            return "float64", float(value)
        except Exception as error:  # noqa: BLE001 - a user's __float__ may raise anything
            raise RejectError(
                f"{_describe_value(value, column, function)} cannot be converted to float: {error}"
            ) from None
    raise RejectError(
        f"{_describe_value(value, column, function)} is {_type_name_with_article(kind)}; {_suggest_alternative(value)}"
    )


def _type_name_with_article(kind: type) -> str:
    name = kind.__name__
    return f"{'an' if name[0] in 'aeiouAEIOU' else 'a'} {name}"


def _suggest_alternative(value: object) -> str:
    if isinstance(value, (dict, set)):
        return "a column takes one value a row: give each part a column or row of its own, or send text (json.dumps)"
    if isinstance(value, date):
        return "send a datetime with a time zone, or text: value.isoformat()"
    return "a column takes numbers, text, booleans, times, bytes, arrays of numbers or None: send text, as str(value)"
