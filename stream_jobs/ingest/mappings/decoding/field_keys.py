"""Match the entries of `fields`, `ignore` and `names` with fields, however the user has spelled their paths. No I/O.

The values of a message are often inside an envelope. In Telegraf's {"name": "disk", "fields": {"used": 1}, ...}, the
reading `disk.sda.used` is also `used`, `fields.used` and `disk.used`. Here `fields` and `disk` are the *places* of the
values, and `used` is the *field*.
"""

import functools
from collections.abc import Iterable

from stream_jobs.ingest.mappings.definition.rules import MappingRule

_CACHED_PLACES_MAX = 1024


class _Paths:
    """A set of paths, each of which also covers the fields nested in it."""

    def __init__(self, paths: Iterable[str]) -> None:
        self._paths = frozenset(paths)
        self._prefixes = tuple(f"{path}." for path in self._paths)

    def covers(self, path: str) -> bool:
        return path in self._paths or path.startswith(self._prefixes)


def _strip_places(entry: str, places: tuple[str, ...]) -> list[str]:
    """Return the fields that `entry` names inside any of the places. A `*` for the elements of a list is optional."""
    entry = entry.replace(".*.", ".")
    return [entry.removeprefix(f"{place}.") for place in places if entry.startswith(f"{place}.")]


class PlacedKeys:
    """The entries of a rule, for values that are at `places`.

    Attributes:
        fields: The entries of `fields`, each followed by the fields that it names inside a place.
        outer_fields: The entries of `fields` that may be beside the values instead of among them.
    """

    def __init__(self, rule: MappingRule, places: tuple[str, ...]) -> None:
        self.places = places
        self.fields = [(entry, *_strip_places(entry, places)) for entry in rule.fields]
        whole_places = [entry for entry in rule.fields if any(map(_Paths([entry]).covers, places))]
        self.selects_all = not rule.fields or bool(whole_places)
        self._selected = _Paths(path for paths in self.fields for path in paths)
        used_otherwise = {*whole_places, *rule.device.fields, *rule.reading.fields, rule.time}
        self.outer_fields = [paths[0] for paths in self.fields if len(paths) == 1 and paths[0] not in used_otherwise]

        # A preset's own entries have one spelling, so that its rows do not depend on these rules.
        ignored = rule.ignore[rule.preset_ignore_count :]
        self._ignored = _Paths(ignored)
        self._ignored_inside = _Paths(field for entry in ignored for field in _strip_places(entry, places))

        self._names: dict[str, str] = {}
        for entry, name in rule.names.items():
            for field in _strip_places(entry, places):
                self._names[field] = name
        self._names |= rule.names

    def selects(self, path: str, field: str) -> bool:
        """Return True if `fields` keeps this field, whose reading is named `path`."""
        return self.selects_all or self._selected.covers(path) or self._selected.covers(field)

    def ignores(self, path: str, field: str) -> bool:
        """Return True if `ignore` drops this field, whose reading is named `path`."""
        return self._ignored.covers(path) or self._ignored.covers(field) or self._ignored_inside.covers(field)

    def ignores_inside(self, field: str) -> bool:
        """Return True if `ignore` drops this field by its path in a place."""
        return self._ignored_inside.covers(field)

    def find_name(self, field: str) -> str | None:
        """Return the new name of a field, which replaces only the field's part of the reading's name."""
        return self._names.get(field) if field else None


class FieldKeys:
    """The entries of one rule. `for_places(places)` returns them as PlacedKeys."""

    def __init__(self, rule: MappingRule) -> None:
        self.for_places = functools.lru_cache(_CACHED_PLACES_MAX)(functools.partial(PlacedKeys, rule))

    @classmethod
    def create(cls, rule: MappingRule) -> FieldKeys | None:
        """Return None if the rule has no entries, so that its messages need no matching."""
        has_entries = rule.fields or rule.ignore[rule.preset_ignore_count :] or rule.names or rule.scales or rule.texts
        return cls(rule) if has_entries else None
