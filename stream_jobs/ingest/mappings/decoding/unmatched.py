"""Tell a message that lacks all of a mapping's fields from one whose fields are null or empty. No I/O.

Only a message that gives no value gets here, so none of this costs the others anything.
"""

import itertools
import json
from collections.abc import Iterator, Sequence
from typing import Any

from edgewater.errors import quote_value
from stream_jobs.ingest.mappings.definition.rules import MappingRule
from stream_jobs.ingest.mappings.vendors.vendor_records import VendorRecord

from .availability import STATE_TOPIC_ENDS, read_online_state
from .items import Item, to_places
from .payloads import find_field

_NAMES_CHARACTERS_MAX = 200
"""With more, the limit of a dead letter's reason would cut the advice."""
_NAME_CHARACTERS_MAX = 60
_ENVELOPES_MAX = 64


def has_field(value: Any, path: str) -> bool:
    """Return True if `value` has the field at a dotted path, or a null in the place of one of its parents."""
    while path:
        if isinstance(value, dict) and path in value:
            return True
        step, _, path = path.partition(".")
        if isinstance(value, dict):
            is_present = step in value
        else:
            is_present = isinstance(value, list) and step.isdecimal() and len(step) < 6 and int(step) < len(value)
        if not is_present:
            return False
        if (value := find_field(value, step)) is None:
            return True
    return True


def has_column_field(rule: MappingRule, message: Any, reading: str) -> bool:
    """Return True if one of a payload's messages has the field of a column, although that may be null."""
    value = message.value if isinstance(message, Item) else message
    if value is None:
        return False
    if isinstance(message, Item) and not message.outer and has_field(value, rule.items):
        return True  # The object that `items` names is null, and is the parent of all fields.

    fields = value if isinstance(value, dict) else {"value": value}
    paths = [column.path for column in rule.columns]
    if _has_any_field(rule, fields, paths):
        return True

    name = reading or fields.get("name")
    value_path = rule.value or "value"
    if not (rule.value or fields is not value) or not isinstance(name, str):
        return False
    own_paths = [path.removeprefix(f"{name}.") for path in paths]
    if name in paths or own_paths != paths:
        return any(has_field(fields, value_path if path == name else f"{value_path}.{path}") for path in own_paths)
    return False


def _has_any_field(rule: MappingRule, fields: dict[str, Any], paths: Sequence[str]) -> bool:
    scopes = [fields]
    places = to_places(rule.items)
    if type(fields) is VendorRecord:
        scopes += [fields["value"], fields.source]
        places += fields.places

    spellings = [*paths]
    for place, path in itertools.product(places, paths):
        spellings.append(path.replace(".*.", ".").removeprefix(f"{place}."))
    return any(has_field(scope, path) for scope, path in itertools.product(scopes, spellings))


def is_unmatched(rule: MappingRule, topic: str, payload: Any, messages: Sequence[Any]) -> bool:
    """Return True if a payload that has given no row has something else than what the rule reads.

    `messages` are the parts into which it was split.
    """
    if payload is None or payload == []:
        return False  # It clears a retained message, or is a batch of nothing.
    if topic.endswith(STATE_TOPIC_ENDS) and read_online_state(topic, _encode_again(payload)) is not None:
        return False  # The service reads it as the device's availability.
    if rule.items and rule.unpack is None and _has_empty_items(payload, rule.items.split(".")):
        return False
    if not messages:
        return rule.unpack is None and rule.skips is None  # Otherwise the preset knows this kind of message.

    values = [message.value if isinstance(message, Item) else message for message in messages]
    if rule.columns:
        return any(value not in (None, []) for value in values)
    return all(_lacks_readings(rule, value) for value in values)


def _encode_again(payload: Any) -> bytes:
    return json.dumps(payload, default=repr).encode()


def _has_empty_items(value: Any, steps: Sequence[str]) -> bool:
    """Return True if the path of `items` leads to a null or to an empty list, or a `*` to an empty object."""
    if value is None or value == []:
        return True
    if not steps:
        return False

    if steps[0] == "*":
        if not isinstance(value, (dict, list)):
            return False
        children = value.values() if isinstance(value, dict) else value
        return not value or any(_has_empty_items(child, steps[1:]) for child in children)

    plain_steps = [*itertools.takewhile("*".__ne__, steps)]
    path = ".".join(plain_steps)
    return has_field(value, path) and _has_empty_items(find_field(value, path), steps[len(plain_steps) :])


def _lacks_readings(rule: MappingRule, value: Any) -> bool:
    """Return False if the values of a message without readings are null, or the user has dropped them by name."""
    if not isinstance(value, dict) or {*value}.issubset(rule.ignore):
        return False
    if rule.value and type(value) is not VendorRecord and has_field(value, rule.value):
        return False
    if rule.fields:
        return not _has_any_field(rule, value, rule.fields)
    return bool(rule.value and rule.reading.fields) and not has_field(value, rule.value)


def describe_unmatched(rule: MappingRule, payload: Any) -> str:
    """Return the reason for the dead letter, which names the fields that the payload has."""
    if rule.columns:
        key, paths = "columns", [column.path for column in rule.columns]
    elif rule.fields:
        key, paths = "fields", [*rule.fields]
    else:
        key, paths = "value", []
    keys = f"`{key}`"
    if rule.items:
        keys = f"`items` or {keys}" if paths or rule.value else "`items`"

    advice = f"correct {keys}"
    if wrapped_path := _find_wrapped_path(payload, paths):
        advice += f" with paths such as {quote_value(wrapped_path)}"
    return (
        f"nothing in the message is mapped: {_describe_fields(payload)}; {advice}, or set skip_unmatched = true to "
        "skip such messages"
    )


def _describe_fields(payload: Any) -> str:
    while isinstance(payload, list) and payload:
        payload = payload[0]
    if not isinstance(payload, dict):
        return "it has no fields"

    names = ""
    for name in _list_fields(payload):
        if len(names) + len(name) > _NAMES_CHARACTERS_MAX:
            return f"its fields are {names} and more"
        names += f", {name}" if names else name
    return f"its fields are {names}" if names else "it has no fields"


def _list_fields(payload: dict[str, Any]) -> Iterator[str]:
    """Yield the paths of the first two levels, as text that can be stored."""
    for name, value in payload.items():
        paths = (f"{name}.{inner}" for inner in value) if isinstance(value, dict) and value else [name]
        for path in paths:
            yield path[:_NAME_CHARACTERS_MAX].encode("utf-8", "backslashreplace").decode()


def _find_wrapped_path(payload: Any, paths: Sequence[str]) -> str | None:
    """Return the full path of a mapped field that is inside an envelope, such as Kafka Connect's or Debezium's."""
    envelopes = [("", payload)] if isinstance(payload, dict) else []
    for prefix, envelope in itertools.islice(envelopes, _ENVELOPES_MAX):
        for path in paths:
            if prefix and find_field(envelope, path) is not None:
                return f"{prefix}{path}"
        # These hold a schema and a row's earlier state, whose fields may have the same names.
        names = [name for name in envelope if name not in ("schema", "before") and isinstance(envelope[name], dict)]
        envelopes += [(f"{prefix}{name}.", envelope[name]) for name in names]
    return None
