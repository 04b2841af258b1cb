"""Find the field for each of a mapping's `columns`, however the user has spelled its path. No I/O."""

from typing import Any

from stream_jobs.ingest.mappings.definition.rules import MappingRule
from stream_jobs.ingest.mappings.vendors.vendor_records import VendorRecord

from .items import Item, to_places
from .payloads import find_field


def find_column_fields(rule: MappingRule, value: Any, item: Item | None, reading: str) -> dict[str, Any]:
    """Return an object that has the field of each column at the column's path.

    `item` is what contains `value`, if the payload was split. `reading` is the name that the topic gives to a value.
    """
    message = value if isinstance(value, dict) else {"value": value}
    has_named_value = rule.value or message is not value
    if not has_named_value and item is None:
        return message

    fields = {}
    for column in rule.columns:
        field = find_field(message, column.path)
        if field is None and type(message) is VendorRecord:
            field = message.find_original(column.path)
            if field is None:
                field = _find_in_place(message["value"], message.places, column.path)
        if field is None and has_named_value:
            field = _find_named_value(message, rule.value or "value", reading or message.get("name"), column.path)
        if field is None and item is not None:
            field = _find_in_place(message, to_places(rule.items), column.path)
        fields[column.path] = field

    # The objects around an item complete its row, but give no row by themselves.
    if item is not None and any(field is not None for field in fields.values()):
        return {path: item.find(path) if field is None else field for path, field in fields.items()}
    return fields


def _find_named_value(message: dict[str, Any], value_path: str, name: object, path: str) -> Any:
    """Return the value that would be the reading `path`, as in {"name": "flow", "value": 3}, or a field of it."""
    if not name or not isinstance(name, str):
        return None
    value = find_field(message, value_path)
    return value if path == name else find_field(value, path.removeprefix(f"{name}."))


def _find_in_place(value: Any, places: tuple[str, ...], path: str) -> Any:
    path = path.replace(".*.", ".")
    for place in places:
        if path.startswith(f"{place}."):
            return find_field(value, path.removeprefix(f"{place}."))
    return None
