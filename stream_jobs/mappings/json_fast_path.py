"""The commonest payload, read quickly: one JSON object with nothing nested, whose readings are numbers.

A device sends the same fields again and again, so what a rule makes of them is worked out once; and the records
of a Kafka topic are mostly all alike, so they are read as columns. Pure.

**Delivery**: a payload gives exactly what `decode.py` makes of it, or None, and is then left to that.
**Bounds**: SHAPES_MAX sets of fields, of payloads up to PAYLOAD_BYTES_MAX.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decode_errors import UNREADABLE

__all__ = ["FlatObjects"]

SHAPES_MAX = 1024
PAYLOAD_BYTES_MAX = 4096
_EXACT = float(1 << 53)
_NUMBERS = (float, int, bool)
_parse = msgspec.json.Decoder(dict[str, float | int | bool | str | None]).decode

Read = Callable[[dict[str, Any], str], tuple[dict[str, float], int]]
"""(object, the reading that its topic names) -> readings and their bytes; RejectError where there is more to say."""


class _Shape(NamedTuple):
    """Of all objects with the same fields and types."""

    quotes: int
    """How many the payload has. With more, a field may be there twice, of which msgspec would keep the last."""
    fields: tuple[tuple[str, str], ...]
    """(reading, field)"""
    bytes: int


_OTHER = _Shape(-1, (), 0)


class FlatObjects:
    """Those of one rule."""

    def __init__(self, read: Read, value_field: str) -> None:
        """The topic names the reading of an object that has `value_field`."""
        self._value_field = value_field
        self._read = read
        self._shapes: dict[tuple[object, ...], _Shape] = {}

    def read(self, payload: bytes, reading: str) -> tuple[dict[str, Any], dict[str, float], int] | None:
        """The object, its readings and their bytes in a batch."""
        if len(payload) > PAYLOAD_BYTES_MAX or payload[:1] != b"{":
            return None
        try:
            value: dict[str, Any] = _parse(payload)
        except UNREADABLE:
            return None
        quotes, fields, size = self._known_shape(value, reading)
        if payload.count(b'"') != quotes:
            return None
        readings = {}
        for name, field in fields:
            number = value[field]
            if not -_EXACT < number < _EXACT:
                return None
            readings[name] = float(number)
        return value, readings, size

    def read_alike(
        self, payloads: Sequence[bytes], readings: set[str]
    ) -> tuple[list[dict[str, Any]], dict[str, list[float]], int] | None:
        """As `read` for each, where all have one shape: the objects, a column for each reading, and the bytes of one.
        `readings` are those that their topics name."""
        quotes = {payload.count(b'"') for payload in payloads}
        if len(quotes) > 1 or max(map(len, payloads)) > PAYLOAD_BYTES_MAX:
            return None
        try:
            values: list[dict[str, Any]] = [*map(_parse, payloads)]
        except UNREADABLE:
            return None
        shape = self._known_shape(values[0], min(readings))
        if quotes != {shape.quotes} or len({*map(tuple, values)}) > 1:
            return None
        if len(readings) > 1 and self._value_field in values[0]:
            return None
        columns = {field: [*map(itemgetter(field), values)] for field in values[0]}
        if any(len(types := {*map(type, column)}) > 1 and types - {*_NUMBERS} for column in columns.values()):
            return None
        if not all(min(columns[field]) > -_EXACT and max(columns[field]) < _EXACT for _, field in shape.fields):
            return None
        return values, {name: columns[field] for name, field in shape.fields}, shape.bytes

    def _known_shape(self, value: dict[str, Any], reading: str) -> _Shape:
        key = (reading if self._value_field in value else "", *value, *map(type, value.values()))
        shape = self._shapes.get(key)
        if shape is None and len(self._shapes) < SHAPES_MAX:
            shape = self._shapes[key] = self._shape(value, reading)
        return shape or _OTHER

    def _shape(self, value: dict[str, Any], reading: str) -> _Shape:
        """The rule is asked with each field's number as its value: the readings then say where they come from."""
        names = list(value)
        try:
            readings, size = self._read(
                {name: None if value[name] is None else float(n) for n, name in enumerate(names)}, reading
            )
        except RejectError:
            return _OTHER
        fields = tuple((name, names[int(number)]) for name, number in readings.items())
        if not fields or any(type(value[field]) not in _NUMBERS for _, field in fields):
            return _OTHER
        return _Shape(2 * (len(value) + sum(type(one) is str for one in value.values())), fields, size)
