"""Date the items of a whole message, or the columns of many, by the verdicts of `clock_judge.py`. No I/O."""

import itertools
from collections.abc import Hashable, Sequence
from typing import Any

import msgspec

from edgewater.protocol.own_times import OWN_TIME_KEYS
from stream_jobs.ingest.mappings.definition.rules import MappingRule

from .clock_judge import ClockJudge
from .decoded_items import DecodedItem
from .field_judge import OUTER_PREFIX
from .items import Item
from .live_times import MessageTimes, is_unreadable
from .payload_times import ParsedTimes, is_bare_time, parse_times_us

_OWN_TIME_KEYS = frozenset(OWN_TIME_KEYS)


def apply_own_times(
    judge: ClockJudge,
    rule: MappingRule,
    items: list[DecodedItem],
    origins: list[int],
    messages: list[Any],
    document: Any,
    received_us: int,
    payload: bytes | None,
) -> list[DecodedItem]:
    """Return the items with the times that nobody has named.

    `document` was split into `messages`, and `origins` has the index of each item's message.
    """
    if not rule.items and type(document) is not list:
        if not items or type(document) is not dict or _OWN_TIME_KEYS.isdisjoint(document):
            return items
        time_us = judge.date_object(rule, items[0].device, document, received_us, payload or repr(document))
        if time_us is None:
            return items
        return [msgspec.structs.replace(item, time_us=time_us, time_received=False) for item in items]

    values = [message.value if type(message) is Item else message for message in messages]
    objects = [value if type(value) is dict else {} for value in values]
    columns = {}
    if not all(map(_OWN_TIME_KEYS.isdisjoint, objects)):
        keys = [key for key in OWN_TIME_KEYS if any(key in fields for fields in objects)]
        columns = {key: [fields.get(key) for fields in objects] for key in keys}
    if rule.items and type(document) is dict:
        columns |= {OUTER_PREFIX + key: [document[key]] * len(objects) for key in OWN_TIME_KEYS if key in document}
    if not columns:
        return items

    devices = [""] * len(objects)
    for item, origin in zip(items, origins, strict=True):
        devices[origin] = item.device
    times_us = judge.date_columns(
        rule,
        devices,
        columns,
        [received_us] * len(objects),
        [payload or repr(document)] * len(objects),
        has_several_samples=[*map(type, values[:2])] == [dict, dict],
    )
    return [
        msgspec.structs.replace(item, time_us=times_us[origin], time_received=False) if origin in times_us else item
        for item, origin in zip(items, origins, strict=True)
    ]


def choose_message_zone(
    judge: ClockJudge, rule: MappingRule, topic: str, devices: Sequence[str], times: MessageTimes, received_us: int
) -> str:
    """Return the zone of all bare times in a message whose rule has a `project_zone`."""
    utc_us = times.find_newest(received_us, rule)
    distinct_devices = [*dict.fromkeys(devices)]
    named_judge = judge.get_named_judge(rule)
    return named_judge.choose_zone(rule, topic, distinct_devices, times.values[utc_us], utc_us, received_us)


def read_time_columns(
    judge: ClockJudge,
    rule: MappingRule,
    topics: Sequence[str],
    devices: Sequence[str],
    fields: dict[str, list[Any]],
    received_us: Sequence[int],
    payloads: Sequence[Hashable],
    *,
    is_one_message: bool,
) -> ParsedTimes | None:
    """Return the time of each object, whose fields are in columns. Return None if only `decode()` can date them."""
    if not rule.time or rule.time not in fields:
        columns = {key: fields[key] for key in OWN_TIME_KEYS if key in fields} if rule.finds_own_time else {}
        has_several_samples = is_one_message and len(received_us) > 1
        own_us = judge.date_columns(
            rule, devices, columns, received_us, payloads, has_several_samples=has_several_samples
        )
        indexes = range(len(received_us))
        if not own_us:
            return ParsedTimes([*received_us], [*indexes])
        if len(own_us) == len(indexes):
            return ParsedTimes([own_us[index] for index in indexes], [])
        untimed = [*itertools.filterfalse(own_us.__contains__, indexes)]
        return ParsedTimes([*map(own_us.get, indexes, received_us, strict=True)], untimed)

    values = fields[rule.time]
    has_texts = type(values[0]) is str
    if has_texts and rule.ignores_bare_times:
        bare_texts = {*filter(is_bare_time, {*values})}
        values = [None if text in bare_texts else text for text in values]

    parsed = parse_times_us(values, rule.timezone, received_us, rule.keeps_old_times)
    if parsed.has_repeated_time and is_one_message:
        return None  # `decode()` looks at the order of the items.
    if not has_texts:
        return parsed
    if any(is_unreadable(text, rule) for text in {values[index] for index in parsed.invalid_indexes}):
        return None
    if not rule.project_zone or not any(map(is_bare_time, {*values})):
        return parsed

    named_judge = judge.get_named_judge(rule)
    if named_judge.is_settled(devices, "UTC", parsed.times_us, received_us):
        return parsed

    valid = [*itertools.filterfalse({*parsed.invalid_indexes}.__contains__, range(len(values)))]
    if is_one_message and valid:
        times = MessageTimes()
        times.values = {parsed.times_us[index]: values[index] for index in valid}
        return parsed if choose_message_zone(judge, rule, topics[0], devices, times, received_us[0]) == "UTC" else None

    choose_zone = named_judge.choose_zone
    for index in valid:
        utc_us = parsed.times_us[index]
        if choose_zone(rule, topics[index], (devices[index],), values[index], utc_us, received_us[index]) != "UTC":
            return None
    return parsed
