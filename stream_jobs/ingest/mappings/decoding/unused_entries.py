"""Find the entries of a mapping that do nothing to a message, by decoding it again without each. No I/O."""

import dataclasses
from collections.abc import Iterator
from typing import Any

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.definition.rules import Mapping, MappingRule

from .decode import MessageDecoder
from .payloads import PAYLOAD_BYTES_MAX

_WORK_BYTES_MAX = 20_000_000
"""The entries after this many decoded bytes are not examined."""


def find_unused_entries(mapping: Mapping, topic: str, payload: bytes, received_us: int) -> dict[str, list[str]]:
    """Return the entries of `items`, `fields`, `ignore`, `names`, `texts` and `scale` that match nothing, by key."""
    rule = mapping.rule_for(topic)
    if rule is None:
        return {}

    def decode(**changes: Any) -> list[Any] | None:
        changed = dataclasses.replace(mapping, rules=(dataclasses.replace(rule, **changes),), skip_unmatched=True)
        try:
            return MessageDecoder(changed, PAYLOAD_BYTES_MAX).decode(topic, payload, received_us)
        except DecodeError:
            return None

    rows = decode()
    unused: dict[str, list[str]] = {}
    for number, (key, entry, changes) in enumerate(_list_experiments(mapping, rule)):
        if number * len(payload) > _WORK_BYTES_MAX:
            break
        # An entry of `fields` is tried alone, because its field may also be inside another entry's.
        is_unused = decode(**changes) == ([] if key == "fields" else rows)
        if is_unused:
            unused.setdefault(key, []).append(entry)
    return unused


def _list_experiments(mapping: Mapping, rule: MappingRule) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield each entry with its key, and with the changes to the rule that test it."""
    if rule.items and not (mapping.preset and rule.unpack is None):
        yield "items", rule.items, {"items": ""}
    for entry in rule.fields:
        yield "fields", entry, {"fields": (entry,)}
    for index in range(rule.preset_ignore_count, len(rule.ignore)):
        # Tags are applied when the mapping is read, so an experiment would not show their effect.
        if not rule.ignore[index].startswith("tags."):
            yield "ignore", rule.ignore[index], {"ignore": rule.ignore[:index] + rule.ignore[index + 1 :]}
    for entry in rule.names:
        yield "names", entry, {"names": {field: name for field, name in rule.names.items() if field != entry}}
    if rule.texts is not None:
        for entry in rule.texts.entries:
            yield "texts", entry, {"texts": rule.texts.without(entry)}
    if rule.scales is not None:
        for entry in rule.scales.list_keys():
            yield "scale", entry, {"scales": rule.scales.without(entry)}
