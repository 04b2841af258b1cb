"""A cache of what a mapping makes of each series of line protocol. No I/O.

A series has the same tags and fields in every line, so its device and the names of its readings are computed once. A
line with one number, as InfluxDB exports them, is then not even parsed: all of it but the number and the time is known.

Guarantees: the result is either exactly what the general path in `decode.py` would produce, or None, in which case that
path is used.

Limits: the cache takes about CACHED_BYTES_MAX of memory (see `CacheBudget`). Series share the tags and the names
that they have in common, so that is enough for 75,000 hosts or more.
"""

import re
from collections.abc import Callable
from sys import getsizeof
from typing import Any, NamedTuple

from edgewater.limits import MIB, STRING_BYTES_MAX
from edgewater.protocol.reading_values import convert_declared_string
from edgewater.protocol.streams import READINGS
from edgewater.protocol.time_units import guess_time_unit
from edgewater.system.cache_budget import ENTRY_BYTES, CacheBudget, measure_bytes
from stream_jobs.ingest.mappings.definition.rules import Mapping, MappingRule
from stream_jobs.ingest.mappings.formats.line_protocol import PRECISIONS_NS

from .decoded_items import ITEM_BYTES_MAX, ITEM_READINGS_MAX, READING_BYTES, DecodedItem
from .payload_times import VALID_FROM_US, VALID_UNTIL_US

CACHED_BYTES_MAX = 48 * MIB
_EXACT_FLOAT_LIMIT = float(1 << 53)  # Comparing a float with so large an integer would be slow.
_STRING_CHARACTERS_MAX = STRING_BYTES_MAX // 4
_UNIT_NS_BY_DIGITS = [PRECISIONS_NS[guess_time_unit(10**digits // 10)] for digits in range(20)]
_LINE_END = re.compile(
    rb"""
    ( -?\d{1,15}+ (?:\.\d{1,30}+)?+ (?![iu])  # a float
    | \d{1,15}+ (?=[iu])                      # an integer that a float holds exactly
    | -[1-9]\d{0,14}+ (?=i)
    ) [iu]?
    (?: [ ] ([1-8]\d{0,18}+) )?               # a timestamp that fits into 64 bits
    """,
    re.VERBOSE,
)

DecodePoint = Callable[[str, dict[str, Any]], list[DecodedItem]]
"""The general path, which takes (topic, point). It returns no items if the mapping rejects the point."""


class SeriesLayout(NamedTuple):
    device: str
    fields: tuple[tuple[str, str], ...]
    """Pairs of (reading name, field name)."""
    bytes: int


def can_cache_series(mapping: Mapping) -> bool:
    """Return True if the mapping stores numbers as they are, under names that depend on no value and no time."""
    rule = mapping.rules[0]
    templates = [template for template in (rule.device, rule.reading, rule.prefix) if template is not None]
    has_fixed_names = all(
        path in ("name", "series", "device") or path.startswith("tags.")
        for template in templates
        for path in template.fields
    )
    return has_fixed_names and mapping.stream == READINGS and rule.scales is None and rule.texts is None


class SeriesCache:
    """The fast path for one mapping."""

    def __init__(self, rule: MappingRule, decode_point: DecodePoint) -> None:
        self._converts_strings = bool(rule.values or rule.units)
        self._decimal = rule.decimal
        self._decode_point = decode_point
        self._layouts: dict[tuple[object, ...], SeriesLayout | None] = {}
        self._known_lines: dict[tuple[str, bytes], tuple[str, str, int]] = {}
        """Maps a topic and a line up to its number to the device, the reading's name and its size in a batch."""
        self._shared_parts: dict[Any, Any] = {}
        self._budget = CacheBudget(CACHED_BYTES_MAX, [self._layouts, self._known_lines, self._shared_parts])

    def read_line(self, topic: str, line: bytes, precision: str, received_us: int) -> DecodedItem | None:
        """Return the item of a line with one number and a valid time or none, if `read_point()` has seen its like."""
        start, _, end = line.rpartition(b"=")
        series = self._known_lines.get((topic, start))
        if series is None or (match := _LINE_END.fullmatch(end)) is None:
            return None
        device, name, size = series
        number, digits = match.groups()
        if digits is None:
            return DecodedItem(device, received_us, True, {name: float(number)}, (), size)

        unit_ns = PRECISIONS_NS[precision] if precision else _UNIT_NS_BY_DIGITS[len(digits)]
        time_us = int(digits) * unit_ns // 1000
        if VALID_FROM_US <= time_us < VALID_UNTIL_US:
            return DecodedItem(device, time_us, False, {name: float(number)}, (), size)
        return None  # What becomes of an invalid time depends on the source.

    def read_point(
        self, topic: str, point: dict[str, Any], line: bytes | None, time_us: int | None, received_us: int
    ) -> DecodedItem | None:
        """Return the item of a point. `line` is its text, unless it has another format."""
        fields = point["fields"]
        key = (topic, point["name"], *point["tags"].items(), *fields)
        layout = self._layouts.get(key)
        if layout is None and key not in self._layouts and self._budget.admit():
            layout = self._add_layout(key, topic, point)
            # In a line with one field that is not a string, the value follows the last `=`.
            if layout is not None and line is not None and [*map(type, fields.values())] in ([float], [int]):
                self._add_known_line(topic, line.rpartition(b"=")[0], layout)

        if layout is None:
            return None
        at_us = received_us if time_us is None else time_us
        return self._fill_layout(layout, fields, at_us, time_received=time_us is None)

    def _fill_layout(
        self, layout: SeriesLayout, fields: dict[str, Any], time_us: int, *, time_received: bool
    ) -> DecodedItem | None:
        numbers: dict[str, float] = {}
        texts: dict[str, str] = {}
        size = layout.bytes
        for name, field in layout.fields:
            value = fields[field]
            if type(value) is not str:
                if not -_EXACT_FLOAT_LIMIT < value < _EXACT_FLOAT_LIMIT:
                    return None  # The general path keeps the digits that a float would lose.
                numbers[name] = float(value)
                continue

            if self._converts_strings or len(value) > _STRING_CHARACTERS_MAX:
                return None
            number, text = convert_declared_string(value, self._decimal)
            if number is not None:
                numbers[name] = number
            if text is not None:
                texts[name] = text
                size += READING_BYTES + len(name.encode()) + len(text.encode())

        if size > ITEM_BYTES_MAX or not 0 < len(numbers) + len(texts) <= ITEM_READINGS_MAX:
            return None  # The general path splits a large item, and drops an empty one.
        return DecodedItem(layout.device, time_us, time_received, numbers, (), size, texts)

    def _add_layout(self, key: tuple[Any, ...], topic: str, point: dict[str, Any]) -> SeriesLayout | None:
        layout = self._layouts[tuple(map(self._share, key))] = self._compute_layout(topic, point)
        self._budget.charge(ENTRY_BYTES + getsizeof(key) + getsizeof(layout))
        return layout

    def _add_known_line(self, topic: str, start: bytes, layout: SeriesLayout) -> None:
        key = (self._share(topic), start)
        series = self._known_lines[key] = (layout.device, layout.fields[0][0], layout.bytes)
        self._budget.charge(ENTRY_BYTES + getsizeof(key) + getsizeof(start) + getsizeof(series))

    def _share[Part: str | tuple[object, ...]](self, part: Part) -> Part:
        """Return the cache's one copy of a string, or of a tuple of strings or of their pairs."""
        shared: Part | None = self._shared_parts.get(part)
        if shared is None:
            shared = self._shared_parts[part] = part
            self._budget.charge(ENTRY_BYTES + measure_bytes(part))
        return shared

    def _compute_layout(self, topic: str, point: dict[str, Any]) -> SeriesLayout | None:
        """Decode a point whose values are the fields' indexes, which reveals the field behind each reading."""
        fields = list(point["fields"])
        indexes = {field: float(index) for index, field in enumerate(fields)}
        items = self._decode_point(topic, point | {"fields": indexes})
        if len(items) != 1 or items[0].left_out:
            return None
        item = items[0]
        pairs = tuple((name, fields[int(index)]) for name, index in item.readings.items())
        return SeriesLayout(self._share(item.device), self._share(pairs), item.bytes)
