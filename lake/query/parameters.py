"""Send a query's parameters as JSON without losing their types.

JSON has no NaN, times or exact decimals. So each value travels as text with the name of its type, and DuckDB gets an
equal Python object on the server.

Example:
    >>> from datetime import date
    >>> decode_parameters(encode_parameters([date(2026, 1, 2), "2026-01-02", float("nan")]))
    [datetime.date(2026, 1, 2), '2026-01-02', nan]
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from edgewater.errors import RejectError, quote_value
from lake.query.fixed_interval import FixedInterval
from lake.query.numpy_times import convert_numpy_times

_MICROSECOND = timedelta(microseconds=1)
_SCALARS: dict[str, tuple[Any, Callable[[Any], str], Callable[[str], object]]] = {
    "null": (type(None), lambda _: "", lambda _: None),
    "bool": (bool, lambda value: str(int(value)), lambda text: bool(int(text))),
    "int": (int, int.__repr__, int),
    "float": (float, float.__repr__, float),
    "str": (str, str.__str__, str),
    "bytes": (bytes | bytearray | memoryview, lambda value: value.hex(), bytes.fromhex),
    "decimal": (Decimal, str, Decimal),
    "datetime": (datetime, datetime.isoformat, datetime.fromisoformat),
    "date": (date, date.isoformat, date.fromisoformat),
    "time": (time, time.isoformat, time.fromisoformat),
    "timedelta": (timedelta, lambda value: str(value // _MICROSECOND), lambda text: int(text) * _MICROSECOND),
    "seconds": (FixedInterval, lambda value: str(value.seconds), lambda text: FixedInterval(int(text))),
    "uuid": (UUID, str, UUID),
}
"""The class, the encoder and the decoder of each type. A subclass comes before its base class."""


class Parameter(msgspec.Struct, frozen=True, omit_defaults=True):
    """A scalar has `text`, and a list has `items`. The `items` of a dict are its keys and values in turn."""

    type: str
    text: str = ""
    items: list[Parameter] = []


def encode_parameters(
    values: Sequence[object] | Mapping[str, object] | None,
) -> list[Parameter] | dict[str, Parameter] | None:
    """Encode positional or named parameters. Raise RejectError for a type that DuckDB does not accept."""
    if not values:
        return None
    if isinstance(values, Mapping):
        return {str(name): _encode(convert_numpy_times(value)) for name, value in values.items()}
    return [_encode(convert_numpy_times(value)) for value in values]


def _encode(value: Any) -> Parameter:
    # numpy and pandas need not be installed, so their types are recognized by name.
    class_name = type(value).__name__
    if class_name in ("NaTType", "NAType"):
        value = None
    elif class_name == "ndarray":
        value = value.tolist()
    if isinstance(value, list | tuple):
        return Parameter("list", items=[_encode(item) for item in value])
    if isinstance(value, dict):
        return Parameter("dict", items=[_encode(item) for pair in value.items() for item in pair])
    for name, (kind, encode, _) in _SCALARS.items():
        if isinstance(value, kind):
            return Parameter(name, encode(value))
    raise RejectError(
        f"the parameter {quote_value(value)} has the type {class_name}, which SQL does not have; convert it to a "
        "plain Python number, string, time or list"
    )


def decode_parameters(sent: list[Parameter] | dict[str, Parameter] | None) -> list[object] | dict[str, object] | None:
    """Reverse `encode_parameters()`. Raise RejectError if a parameter is malformed."""
    try:
        if isinstance(sent, dict):
            return {name: _decode(parameter) for name, parameter in sent.items()}
        return None if sent is None else [_decode(parameter) for parameter in sent]
    except (KeyError, TypeError, ValueError, ArithmeticError, RecursionError) as error:
        raise RejectError(f"the console cannot understand a parameter: {quote_value(error)}") from None


def _decode(parameter: Parameter) -> object:
    items = [_decode(item) for item in parameter.items]
    if parameter.type == "list":
        return items
    if parameter.type == "dict":
        return dict(zip(items[::2], items[1::2], strict=True))
    return _SCALARS[parameter.type][2](parameter.text)
