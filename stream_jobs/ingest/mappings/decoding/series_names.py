"""Name a series of InfluxDB or Telegraf after its measurement and tags, and notice when two get one name. No I/O.

Guarantees: a name depends only on the point and the mapping.

Limits: collisions are noticed among the last READINGS_MAX readings.
"""

import dataclasses
from collections.abc import Iterable
from collections.abc import Mapping as Map
from typing import Any

from edgewater.errors import quote_value

READINGS_MAX = 65_536


@dataclasses.dataclass(frozen=True, slots=True)
class SeriesNaming:
    """The tags that are part of a series' name, and their form."""

    kept_tags: frozenset[str] | None = None
    """The mapping's `tags`, or None for all tags."""
    has_tag_keys: bool = False
    skipped_tags: frozenset[str] = frozenset()
    """The tags that the mapping ignores or uses otherwise, such as for the device."""

    def select_tags(self, tags: Map[str, Any]) -> list[tuple[str, Any]]:
        """Return the keys and values of the tags in the name, sorted by key."""
        keys = tags.keys() if self.kept_tags is None else tags.keys() & self.kept_tags
        return [(key, tags[key]) for key in sorted(keys) if key not in self.skipped_tags]

    def format_name(self, measurement: Any, tags: Map[str, Any]) -> str:
        parts = [str(measurement)] if measurement else []
        for key, value in self.select_tags(tags):
            if value:
                parts.append(f"{key}={value}" if self.has_tag_keys else str(value))
        return ".".join(parts)


class SeriesCollisions:
    """Finds series that differ only in what their names omit, such as `door,from=hall` and `door,to=hall`."""

    def __init__(self, naming: SeriesNaming) -> None:
        self._naming = naming
        self._series_by_reading: dict[int, tuple[int, str]] = {}

    def add(self, device: str, readings: Iterable[str], point: Map[str, Any]) -> str:
        """Remember the series of these readings. Return a warning if another series has one of them, or else ""."""
        if len(self._series_by_reading) >= READINGS_MAX:
            self._series_by_reading.clear()
        measurement = point["name"]
        tags = self._naming.select_tags(point["tags"])
        name = ".".join([measurement, *[value for _, value in tags]])
        text = ",".join([measurement, *map("=".join, tags)])

        # A series may be as long as a line, so only hashes and the start of its text are kept.
        series = (hash(text), text[:100])
        for reading in readings:
            other = self._series_by_reading.setdefault(hash((device, name, reading)), series)
            if other != series:
                return (
                    f"the series {quote_value(other[1])} and {quote_value(text)} of {device} are both stored as "
                    f"{quote_value(reading)}; tell them apart with tag_keys = true, which renames the readings"
                )
        return ""
