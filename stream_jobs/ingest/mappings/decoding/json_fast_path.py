"""A fast path for the most common payload: an object without arrays, in JSON or a binary format. No I/O.

A device sends the same fields every time, so the effect of a rule on a layout of fields is computed once and cached.
This is for messages that come alone; `uniform_decoder.py` reads those that come together.

Guarantees: the result is either exactly what the general path in `decode.py` would produce, or None, in which case that
path is used.

Limits: a rule's layouts take about CACHED_BYTES_MAX of memory (see `CacheBudget`), and the meanings of its last
CACHED_STRINGS_MAX strings are kept. A JSON payload has at most PAYLOAD_BYTES_MAX, and a string that many characters.
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import RejectError
from edgewater.limits import MIB, STRING_BYTES_MAX
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.own_times import OWN_TIME_KEYS
from edgewater.system.cache_budget import ENTRY_BYTES, CacheBudget, measure_bytes

from .decoded_items import ITEM_BYTES_MAX, ITEM_READINGS_MAX, READING_BYTES
from .payloads import find_field

CACHED_BYTES_MAX = 32 * MIB
CACHED_STRINGS_MAX = 256
PAYLOAD_BYTES_MAX = 4096
assert 4 * PAYLOAD_BYTES_MAX <= STRING_BYTES_MAX  # No string is too long for a reading, so its conversion cannot fail.
_EXACT_FLOAT_LIMIT = float(1 << 53)
_NEGATIVE_LIMIT = -_EXACT_FLOAT_LIMIT
_BRACE, _QUOTE = b'{"'  # Searching bytes for a number is faster than for other bytes.
_SUPPORTED_TYPES = frozenset({dict, str, float, int, bool, type(None)})
_parse_object = msgspec.json.Decoder(dict[str, Any]).decode

ConvertedString = tuple[float | None, str | None]
"""A string's number and its text. Plain tuples unpack faster."""
ExtractReadings = Callable[[dict[str, Any], str], tuple[dict[str, float], int]]
"""The general path: takes (object, reading name from the topic) and returns the readings and their size.

It raises RejectError if the object needs more than the fast path can do.
"""
ObjectReadings = tuple[dict[str, Any], dict[str, float], dict[str, str], int, bool]
"""An object, its numbers and texts, their size in a batch, and whether it has one of OWN_TIME_KEYS."""


class _ObjectLayout(NamedTuple):
    """A plan for reading all objects that have the same fields and types, at every level."""

    quotes: int
    """The expected number of quote characters. More could mean a duplicate field, which msgspec would silently
    overwrite.
    """
    fields: tuple[tuple[str, int], ...]
    """Pairs of (reading name, index of its value), where the values are in the order of `_flatten()`."""
    bytes: int
    """The size of the readings in a batch, if all are numbers."""
    has_time_key: bool = False
    """Whether it has one of OWN_TIME_KEYS."""


_UNSUPPORTED = _ObjectLayout(-1, (), 0)


class JsonFastPath:
    """The fast path for one rule."""

    def __init__(
        self, read: ExtractReadings, convert_string: Callable[[str], ConvertedString], value_field: str
    ) -> None:
        """If an object has a field at the path `value_field`, the names of its readings come from the topic."""
        self._value_field = value_field
        self._read = read
        self._convert_string = functools.lru_cache(CACHED_STRINGS_MAX)(convert_string)
        self._layouts: dict[tuple[object, ...], _ObjectLayout] = {}
        self._budget = CacheBudget(CACHED_BYTES_MAX, [self._layouts])

    def read(self, payload: bytes, reading: str) -> ObjectReadings | None:
        """Read JSON. Return None if it needs the general path."""
        if not 0 < len(payload) <= PAYLOAD_BYTES_MAX or payload[0] != _BRACE:
            return None
        try:
            document = _parse_object(payload)
        except DECODE_ERRORS:
            return None

        inner_names: Sequence[tuple[str, ...]] = ()
        if payload.rfind(_BRACE) == 0:
            values = [*document.values()]
        else:
            values, inner_names = _flatten(document)
        layout = self._get_layout(document, values, inner_names, reading)
        if payload.count(_QUOTE) != layout.quotes:
            return None  # The layout is not supported, or a field may be there twice.
        return self._extract(document, values, layout)

    def read_parsed(self, document: object, reading: str) -> ObjectReadings | None:
        """Read what the parser of a binary format has returned. Return None if it needs the general path."""
        if type(document) is not dict:
            return None
        values, inner_names = _flatten(document)
        layout = self._get_layout(document, values, inner_names, reading)
        return None if layout is _UNSUPPORTED else self._extract(document, values, layout)

    def _extract(self, document: dict[str, Any], values: list[Any], layout: _ObjectLayout) -> ObjectReadings | None:
        _, fields, size, has_time_key = layout
        numbers = {}
        texts = {}
        for name, index in fields:
            value = values[index]
            if type(value) is str:
                if len(value) > PAYLOAD_BYTES_MAX:
                    return None
                number, text = self._convert_string(value)
                if number is not None:
                    numbers[name] = number
                if text is not None:
                    texts[name] = text
                    size += READING_BYTES + len(name.encode()) + len(text.encode())
                elif number is None:
                    return None  # The string stands for no reading.
                continue

            try:
                number = numbers[name] = float(value)  # Comparing an integer with a float would be slower.
            except OverflowError:
                return None
            if not _NEGATIVE_LIMIT < number < _EXACT_FLOAT_LIMIT:
                return None  # The general path keeps the digits that a float would lose.

        if size > ITEM_BYTES_MAX or (texts and len(numbers) + len(texts) > ITEM_READINGS_MAX):
            return None  # The general path splits the item.
        return document, numbers, texts, size, has_time_key

    def _get_layout(
        self, document: dict[str, Any], values: list[Any], inner_names: Sequence[tuple[str, ...]], reading: str
    ) -> _ObjectLayout:
        """Return the layout of `document`. `values` and `inner_names` are its result of `_flatten()`."""
        # Objects that name their own readings share one layout, however many topics they come from.
        is_named_by_topic = self._value_field in document
        if inner_names and self._value_field and not is_named_by_topic:
            is_named_by_topic = find_field(document, self._value_field) is not None

        # The types tell which values are objects, and so where each tuple of inner names belongs.
        key = (reading if is_named_by_topic else "", *document, *map(type, values), *inner_names)
        layout = self._layouts.get(key)
        if layout is None and self._budget.admit():
            layout = self._layouts[key] = self._compute_layout(document, values, reading)
            self._budget.charge(ENTRY_BYTES + measure_bytes(key) + measure_bytes(layout))
        return layout or _UNSUPPORTED

    def _compute_layout(self, document: dict[str, Any], values: list[Any], reading: str) -> _ObjectLayout:
        """Apply the rule to an object whose values are their own indexes, which reveals the value of each reading."""
        if not _SUPPORTED_TYPES.issuperset(map(type, values)):
            return _UNSUPPORTED

        try:
            readings, size = self._read(_replace_values_with_indexes(document), reading)
        except RejectError:
            return _UNSUPPORTED
        if not 0 < len(readings) <= ITEM_READINGS_MAX:
            return _UNSUPPORTED

        fields = tuple((name, int(index)) for name, index in readings.items())
        has_time_key = any(key in document for key in OWN_TIME_KEYS)
        return _ObjectLayout(_count_quotes(values), fields, size, has_time_key)


def _count_quotes(values: list[Any]) -> int:
    """Return the number of quote characters in an object with these values. Each has a name, which is in quotes too."""
    return 2 * (len(values) + [*map(type, values)].count(str))


def _flatten(document: dict[str, Any]) -> tuple[list[Any], list[tuple[str, ...]]]:
    """Return the values of all levels in breadth-first order, and the field names of each inner object."""
    values = [*document.values()]
    inner_names = []
    for value in values:  # The list is also the queue of the search, so it grows.
        if type(value) is dict:
            inner_names.append(tuple(value))
            values.extend(value.values())
    return values, inner_names


def _replace_values_with_indexes(document: dict[str, Any]) -> dict[str, Any]:
    """Return a copy in which each number, boolean and string is replaced by its index in `_flatten()`."""
    copy = dict(document)
    places = [(copy, name) for name in copy]
    for index, (parent, name) in enumerate(places):  # The list grows, as in `_flatten()`.
        if type(parent[name]) is dict:
            inner = parent[name] = dict(parent[name])
            places.extend((inner, inner_name) for inner_name in inner)
        elif parent[name] is not None:
            parent[name] = float(index)
    return copy
