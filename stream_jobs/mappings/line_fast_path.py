"""A cache of what a mapping makes of each series of line protocol whose fields are all numbers. No I/O.

A series has the same tags and fields in every line, so its device and the names of its readings are computed once. A
line with one field, as InfluxDB exports them, is then not even parsed: all of it but the number and the time is known.

Guarantees: the result is either exactly what the general path in `decode.py` would produce, or None, in which case that
path is used.

Limits: series are cached until their topics and first lines have CACHED_BYTES_MAX together.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from edgewater.limits import MIB
from edgewater.protocol.streams import READINGS

from .decoded_items import DecodedItem
from .rules import Mapping

__all__ = ["SeriesCache", "SeriesLayout", "can_cache_series"]

CACHED_BYTES_MAX = 2 * MIB
_MISSED_BYTES_MAX = 10 * CACHED_BYTES_MAX
"""A full cache starts anew after this much, because series come and go, as those of containers do."""
_EXACT_FLOAT_LIMIT = 1 << 53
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
    return has_fixed_names and mapping.stream == READINGS and rule.scales is None


class SeriesCache:
    """The fast path for one mapping."""

    def __init__(self, decode_point: DecodePoint) -> None:
        self._decode_point = decode_point
        self._layouts: dict[tuple[object, ...], SeriesLayout | None] = {}
        self._layouts_by_line_start: dict[tuple[str, bytes], SeriesLayout] = {}
        self._bytes = 0

    def read_line(self, topic: str, line: bytes) -> tuple[SeriesLayout, dict[str, float], int | None] | None:
        """Return the layout, reading and timestamp of a line with one number, if `read_point()` has seen its like."""
        start, _, end = line.rpartition(b"=")
        layout = self._layouts_by_line_start.get((topic, start))
        if layout is None or (match := _LINE_END.fullmatch(end)) is None:
            return None
        number, timestamp = match.groups()
        return layout, {layout.fields[0][0]: float(number)}, None if timestamp is None else int(timestamp)

    def read_point(
        self, topic: str, point: dict[str, Any], size: int, line: bytes | None
    ) -> tuple[SeriesLayout, dict[str, float]] | None:
        """Return the layout and readings of a point. `line` is its text, unless it comes from another format."""
        fields = point["fields"]
        for value in fields.values():
            if type(value) is str or not -_EXACT_FLOAT_LIMIT < value < _EXACT_FLOAT_LIMIT:
                return None

        key = (topic, point["name"], *point["tags"].items(), *fields)
        layout = self._layouts.get(key)
        if layout is None and key not in self._layouts and self._reserve(len(topic) + size):
            layout = self._layouts[key] = self._compute_layout(topic, point)
            if layout is not None and line is not None and len(fields) == 1:
                self._layouts_by_line_start[topic, line.rpartition(b"=")[0]] = layout
        if layout is None:
            return None
        return layout, {name: float(fields[field]) for name, field in layout.fields}

    def _reserve(self, size: int) -> bool:
        """Return True if the cache has room for another series."""
        if self._bytes >= _MISSED_BYTES_MAX:
            self._layouts.clear()
            self._layouts_by_line_start.clear()
            self._bytes = 0
        self._bytes += size
        return self._bytes <= CACHED_BYTES_MAX

    def _compute_layout(self, topic: str, point: dict[str, Any]) -> SeriesLayout | None:
        """Decode a point whose values are the fields' indexes, which reveals the field behind each reading."""
        fields = list(point["fields"])
        indexes = {field: float(index) for index, field in enumerate(fields)}
        items = self._decode_point(topic, point | {"fields": indexes})
        if len(items) != 1 or items[0].left_out:
            return None
        item = items[0]
        pairs = tuple((name, fields[int(index)]) for name, index in item.readings.items())
        return SeriesLayout(item.device, pairs, item.bytes)
