"""Split a payload into the items at a path such as `devices.*.tags`, and look up their fields. No I/O.

A `*` stands for each object or list inside a list or an object. A field that an item lacks is looked up in the objects
around it, and `../id` skips the item's own `id`.
"""

import functools
from typing import Any, NamedTuple

from stream_jobs.ingest.mappings.definition.topic_patterns import KEY_FIELD

from .payloads import find_field


class Item(NamedTuple):
    """One message inside a payload."""

    value: Any
    outer: tuple[Any, ...] = ()
    """The values around it, from the nearest one to the payload."""
    key: str = ""
    """The object keys that `*` stood for, joined by dots."""

    def find(self, path: str) -> Any:
        """Return the field at `path` in the item or around it, or None."""
        if type(self.value) is dict and (own := self.value.get(path)) is not None and path[:1] not in ".{":
            return own
        if path == KEY_FIELD:
            return self.key or None

        scopes = (self.value, *self.outer)
        while path.startswith("../"):
            path = path.removeprefix("../")
            scopes = scopes[1:]
        for scope in scopes:
            if (value := find_field(scope, path)) is not None:
                return value
        return None


def split_items(payload: Any, path: str) -> list[Item]:
    """Return the items at `path`. A payload without that path is one item, unless the path has a `*`."""
    steps = path.split(".")
    if "*" not in steps:
        inner = find_field(payload, path)
        if inner is None:
            return [Item(payload)]
        values = inner if isinstance(inner, list) else [inner]
        return [Item(value, (payload,)) for value in values]

    items = [Item(payload)]
    while "*" in steps:
        star = steps.index("*")
        before = ".".join(steps[:star])
        steps = steps[star + 1 :]
        items = [child for item in items for child in _list_children(item, before)]
    return [element for item in items for element in _list_elements(item, ".".join(steps))]


@functools.cache
def to_places(path: str) -> tuple[str, ...]:
    """Return the path by which a user refers to the items at `path`, which has no `*`. It is empty for `*` alone."""
    place = ".".join(step for step in path.split(".") if step != "*")
    return (place,) if place else ()


def _list_children(item: Item, path: str) -> list[Item]:
    parent = find_field(item.value, path)
    outer = (item.value, *item.outer)
    if isinstance(parent, dict):
        prefix = f"{item.key}." if item.key else ""
        return [
            Item(value, outer, f"{prefix}{key}") for key, value in parent.items() if isinstance(value, (dict, list))
        ]
    if isinstance(parent, list):
        return [Item(value, outer, item.key) for value in parent if isinstance(value, (dict, list))]
    return []


def _list_elements(item: Item, path: str) -> list[Item]:
    """Return the value at `path` as one item or, if it is a list of objects or lists, as one item for each."""
    value = find_field(item.value, path)
    if value is None:
        return []

    outer = (item.value, *item.outer) if path else item.outer
    if isinstance(value, list) and all(isinstance(element, (dict, list)) for element in value):
        return [Item(element, outer, item.key) for element in value]
    return [Item(value, outer, item.key)]
