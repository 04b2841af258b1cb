"""A fast path for the most common payload: a flat JSON object whose readings are numbers. No I/O.

A device sends the same fields every time, so the effect of a rule on a set of fields is computed once and cached. The
elements of an array and the records of a Kafka topic mostly have the same fields too, so they are read as columns.

Guarantees: the result is either exactly what the general path in `decode.py` would produce, or None, in which case that
path is used.

Limits: the cache takes about CACHED_BYTES_MAX of memory (see `CacheBudget`), and a payload that is one object has
at most PAYLOAD_BYTES_MAX.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import RejectError
from edgewater.limits import MIB
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.system.cache_budget import ENTRY_BYTES, CacheBudget, measure_bytes

__all__ = ["FlatJsonReader", "ObjectColumns"]

CACHED_BYTES_MAX = 32 * MIB
PAYLOAD_BYTES_MAX = 4096
_EXACT_FLOAT_LIMIT = float(1 << 53)
_NUMBERS = (float, int, bool)
_FlatObject = dict[str, float | int | bool | str | None]
_parse = msgspec.json.Decoder(_FlatObject).decode
_parse_array = msgspec.json.Decoder(list[_FlatObject]).decode

ExtractReadings = Callable[[dict[str, Any], str], tuple[dict[str, float], int]]
"""The general path: takes (object, reading name from the topic) and returns the readings and their size.

It raises RejectError if the object needs more than the fast path can do.
"""


class _ObjectLayout(NamedTuple):
    """A plan for reading all objects that have the same fields and types."""

    quotes: int
    """The expected number of quote characters. More could mean a duplicate field, which msgspec would silently
    overwrite.
    """
    fields: tuple[tuple[str, str], ...]
    """Pairs of (reading name, field name)."""
    bytes: int


_UNSUPPORTED = _ObjectLayout(-1, (), 0)


class ObjectColumns(NamedTuple):
    """Objects that have the same layout, with a column for each field and for each reading."""

    objects: list[dict[str, Any]]
    fields: dict[str, list[Any]]
    readings: dict[str, list[float]]
    bytes: int
    """The size of one object's readings in a batch."""


class FlatJsonReader:
    """The fast path for one rule."""

    def __init__(self, read: ExtractReadings, value_field: str) -> None:
        """If an object has the field `value_field`, the name of its reading comes from the topic."""
        self._value_field = value_field
        self._read = read
        self._shapes: dict[tuple[object, ...], _ObjectLayout] = {}
        self._budget = CacheBudget(CACHED_BYTES_MAX, [self._shapes])

    def read(self, payload: bytes, reading: str) -> tuple[dict[str, Any], dict[str, float], int] | None:
        """Return the object, its readings and their size in a batch, or None if the fast path does not apply."""
        if len(payload) > PAYLOAD_BYTES_MAX or payload[:1] != b"{":
            return None
        try:
            value: dict[str, Any] = _parse(payload)
        except DECODE_ERRORS:
            return None

        quotes, fields, size = self._get_layout(value, reading)
        if payload.count(b'"') != quotes:
            return None  # The layout is not supported, or a field may be there twice.

        readings = {}
        for name, field in fields:
            number = value[field]
            if not -_EXACT_FLOAT_LIMIT < number < _EXACT_FLOAT_LIMIT:
                return None  # The general path keeps the digits that a float would lose.
            readings[name] = float(number)
        return value, readings, size

    def read_uniform(self, payloads: Sequence[bytes], readings: Iterable[str]) -> ObjectColumns | None:
        """Read payloads that all have the same layout, or return None if they do not.

        `readings` are the reading names from the payloads' topics.
        """
        if max(map(len, payloads)) > PAYLOAD_BYTES_MAX:
            return None
        try:
            objects = [*map(_parse, payloads)]
        except DECODE_ERRORS:
            return None

        names = {*readings} if self._value_field in objects[0] else {""}
        if len(names) != 1:
            return None  # The topics give the value different names.
        return self._to_columns(objects, b"".join(payloads), names.pop())

    def read_array(self, payload: bytes, reading: str) -> ObjectColumns | None:
        """Read an array of objects that all have the same layout, or return None if the payload is anything else."""
        try:
            objects = _parse_array(payload)
        except DECODE_ERRORS:
            return None
        # The layout is cached with the names of its fields, so they must be as short as those of a single object.
        if not objects or sum(map(len, objects[0])) + len(objects[0]) > PAYLOAD_BYTES_MAX // 4:
            return None
        return self._to_columns(objects, payload, reading)

    def _to_columns(self, objects: list[dict[str, Any]], text: bytes, reading: str) -> ObjectColumns | None:
        """Return the columns of the objects that were parsed from `text`, or None if their layouts differ."""
        layout = self._get_layout(objects[0], reading)
        names = [*objects[0]]
        # No object with these fields and types has fewer quotes than the layout, so the total is enough to check.
        if text.count(b'"') != layout.quotes * len(objects) or [*chain.from_iterable(objects)] != names * len(objects):
            return None

        values = [*chain.from_iterable(map(dict.values, objects))]
        fields = {name: values[index :: len(names)] for index, name in enumerate(names)}
        for column in fields.values():
            types = {*map(type, column)}
            if len(types) > 1 and not types.issubset(_NUMBERS):
                return None  # The layout of the first object does not hold for all.

        readings = {name: fields[field] for name, field in layout.fields}
        if any(min(column) <= -_EXACT_FLOAT_LIMIT or max(column) >= _EXACT_FLOAT_LIMIT for column in readings.values()):
            return None  # The general path keeps the digits that a float would lose.
        return ObjectColumns(objects, fields, readings, layout.bytes)

    def _get_layout(self, value: dict[str, Any], reading: str) -> _ObjectLayout:
        key = (reading if self._value_field in value else "", *value, *map(type, value.values()))
        layout = self._shapes.get(key)
        if layout is None and self._budget.admit():
            layout = self._shapes[key] = self._compute_layout(value, reading)
            self._budget.charge(ENTRY_BYTES + measure_bytes(key) + measure_bytes(layout))
        return layout or _UNSUPPORTED

    def _compute_layout(self, value: dict[str, Any], reading: str) -> _ObjectLayout:
        """Apply the rule to an object whose values are the fields' indexes, which reveals the field behind each
        reading.
        """
        names = list(value)
        indexes = {name: None if value[name] is None else float(index) for index, name in enumerate(names)}
        try:
            readings, size = self._read(indexes, reading)
        except RejectError:
            return _UNSUPPORTED

        fields = tuple((name, names[int(number)]) for name, number in readings.items())
        if not fields or any(type(value[field]) not in _NUMBERS for _, field in fields):
            return _UNSUPPORTED

        string_count = sum(type(field_value) is str for field_value in value.values())
        quotes = 2 * (len(value) + string_count)
        return _ObjectLayout(quotes, fields, size)
