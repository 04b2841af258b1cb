"""The device, time and values that a preset finds in a payload. The mapping's keys are applied afterwards. No I/O."""

from collections.abc import Mapping as Map
from types import MappingProxyType
from typing import Any

from edgewater.errors import DecodeError, quote_value
from stream_jobs.ingest.mappings.decoding.items import Item, split_items, to_places
from stream_jobs.ingest.mappings.decoding.payloads import find_field
from stream_jobs.ingest.mappings.definition.topic_patterns import NameTemplate

RECORD_NAME = NameTemplate("{field:name}")
"""The `reading` of a rule whose messages are records, unless the user has set another."""

_NOTHING: Map[str, str] = MappingProxyType({})


class VendorRecord(dict[str, Any]):
    """A message with the fields `device`, `name`, `time` and `value`, which templates and columns may refer to.

    `name` is the name of the reading, or "" if `value` is an object whose fields have their own names.

    Attributes:
        source: The object in the payload that the record was made from.
        places: The paths by which a user may refer to `value`. The last one is its path in `source`.
        undecoded: The encoded values in `source` that nobody has decoded, by path.
        item: The part of a larger record that this one is, if the mapping has `items`.
    """

    __slots__ = ("item", "places", "source", "undecoded")

    def __init__(
        self,
        device: object,
        value: object,
        *,
        name: str = "",
        time: object = None,
        source: Any = None,
        places: tuple[str, ...] = (),
        undecoded: Map[str, str] = _NOTHING,
    ) -> None:
        self["device"] = str(device)
        self["name"] = name
        self["time"] = time
        self["value"] = value
        self.source = source
        self.places = places
        self.undecoded = undecoded
        self.item: Item | None = None

    def find_original(self, path: str) -> Any:
        """Return the field that the user sees at `path`, among the values or around them, or None."""
        value = find_field(self["value"], path) if self.item is None else self.item.find(path)
        return find_field(self.source, path) if value is None else value


def split_record(record: VendorRecord, path: str, *, has_named_items: bool) -> list[VendorRecord]:
    """Return a record for each item at `path` in the record's values, or the record itself if it has no such items.

    If `has_named_items`, an item's `name` and `value` take the place of the record's.
    """
    for place in record.places:
        path = path.removeprefix(f"{place}.")
    items = split_items(record["value"], path)
    if not items or items[0].value is record["value"]:
        return [record]

    places = record.places
    for inner_place in to_places(path):
        places = (inner_place, *(f"{place}.{inner_place}" for place in record.places))

    parts = []
    for item in items:
        time = item.find("time") or record["time"]
        part = VendorRecord(
            record["device"], item.value, name=record["name"], time=time, source=record.source, places=places
        )
        part.item = item
        if has_named_items and isinstance(item.value, dict):
            part.update({key: item.value[key] for key in ("name", "value") if key in item.value})
        parts.append(part)
    return parts


def require_object(value: object, label: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise DecodeError(f"{label} is {quote_value(value)}; it must be an object")
    return value


def require_objects(value: object, label: str) -> list[dict[str, Any]]:
    if isinstance(value, list):
        return [require_object(item, label) for item in value]
    return [require_object(value, label)]
