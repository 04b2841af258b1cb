"""A fast path for the most common line of line protocol, whose fields are all numbers. No I/O.

A series has the same tags and fields in every line, so its device and the names of its readings are computed once.

Guarantees: the result is either exactly what the general path in `decode.py` would produce, or None, in which case that
path is used.

Limits: series are cached until their topics and first lines have CACHED_BYTES_MAX together.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from edgewater.limits import MIB
from edgewater.protocol.streams import READINGS

from .rules import Mapping

__all__ = ["SeriesCache", "SeriesLayout", "can_cache_series"]

CACHED_BYTES_MAX = 2 * MIB
_EXACT_FLOAT_LIMIT = 1 << 53

ExtractSeries = Callable[[str, dict[str, Any]], tuple[str, dict[str, float], int] | None]
"""The general path: takes (topic, point) and returns the device, the readings and their size in a batch.

It returns None if the point needs more than the fast path can do.
"""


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
    return has_fixed_names and mapping.stream == READINGS and rule.scales is None and not rule.keeps_old_times


class SeriesCache:
    """The fast path for one mapping."""

    def __init__(self, extract: ExtractSeries) -> None:
        self._extract = extract
        self._layouts: dict[tuple[object, ...], SeriesLayout | None] = {}
        self._bytes = 0

    def read(self, topic: str, point: dict[str, Any], line_bytes: int) -> tuple[SeriesLayout, dict[str, float]] | None:
        """Return the point's layout and readings, or None if the fast path does not apply."""
        fields = point["fields"]
        for value in fields.values():
            if type(value) is str or not -_EXACT_FLOAT_LIMIT < value < _EXACT_FLOAT_LIMIT:
                return None
        key = (topic, point["name"], *point["tags"].items(), *fields)
        layout = self._layouts.get(key)
        if layout is None and key not in self._layouts and self._bytes < CACHED_BYTES_MAX:
            self._bytes += len(topic) + line_bytes
            layout = self._layouts[key] = self._compute_layout(topic, point)
        if layout is None:
            return None
        return layout, {name: float(fields[field]) for name, field in layout.fields}

    def _compute_layout(self, topic: str, point: dict[str, Any]) -> SeriesLayout | None:
        """Decode a point whose values are the fields' indexes, which reveals the field behind each reading."""
        fields = list(point["fields"])
        series = self._extract(topic, point | {"fields": {field: float(index) for index, field in enumerate(fields)}})
        if series is None:
            return None
        device, readings, size = series
        return SeriesLayout(device, tuple((name, fields[int(index)]) for name, index in readings.items()), size)
