"""Convert the typed values of Avro and Protobuf to those that JSON would give. No I/O.

Times and dates become ISO 8601, and a UUID its text. A decimal becomes a number, or its text if a float would lose
digits. Binary data stays `bytes`, as in `documents.py`.
"""

import datetime as dt
from decimal import Decimal
from typing import Any

from edgewater.errors import DecodeError, RejectError
from stream_jobs.ingest.mappings.decoding.payloads import DEPTH_MAX, to_json_float

_UNCHANGED_TYPES = frozenset({str, int, bool, bytes, type(None)})
_DECIMAL_EXPONENT_MAX = 1000
_INT64_END = 1 << 63


class InvalidSchemaError(RejectError):
    """A schema cannot be used. The message starts with "it"."""


def to_json_value(value: Any, depth: int = 0) -> Any:
    """Return the converted value. Objects are changed in place."""
    kind = type(value)
    if kind is dict:
        check_depth(depth)
        for name, item in value.items():
            if type(item) not in _UNCHANGED_TYPES:
                value[name] = to_json_value(item, depth + 1)
        return value
    if kind is float:
        return to_json_float(value)
    if kind in _UNCHANGED_TYPES:
        return value

    if kind is list:
        check_depth(depth)
        return [to_json_value(item, depth + 1) for item in value]
    if kind is Decimal:
        return convert_decimal(value)
    if isinstance(value, (dt.date, dt.time)):
        return value.isoformat()
    return str(value)


def check_depth(depth: int) -> None:
    if depth >= DEPTH_MAX:
        raise DecodeError(f"payload is nested deeper than {DEPTH_MAX} levels")


def convert_decimal(value: Decimal) -> int | float | str:
    if abs(value.adjusted()) > _DECIMAL_EXPONENT_MAX:
        raise DecodeError(f"a decimal has more than {_DECIMAL_EXPONENT_MAX} digits")
    text = format(value, "f")
    if "." not in text:
        return int(text) if abs(value) < _INT64_END else text
    number = float(text)
    return number if Decimal(repr(number)) == value else text
