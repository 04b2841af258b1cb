"""Guess which levels of a topic name the device and the reading, and build filters for groups of topics."""

import enum
import re
from collections import defaultdict
from collections.abc import Collection, Sequence
from collections.abc import Mapping as Map
from typing import NamedTuple

from stream_jobs.ingest.mappings.definition.topic_patterns import topic_matches

from .field_kinds import split_words
from .samples import Keys

_GENERIC = re.compile(
    r"|\$.*|.*[=&].*|v\d|(binary_)?sensors?|analog|digital|state|status|values?|attributes?|attrs|telemetry|tele|stat"
    r"|measurements?|readings?|data|json|csv|txt|raw|out|events?|evt|up|uplink|rx|messages?|msg|updated?|shadow|accepted|delta"
    r"|documents|reports?|reported|metrics?|pub|publish|post|properties|property|info|live|realtime|fmt|dt|current_state"
    r"|from|to|in|tx|heartbeat|loop|all|ingest|create|twin|commands|modify|upload|stream"
    r"|devices?|things?|nodes?|gateways?|gw|machines?|meters?|assets?|id|type",
    re.IGNORECASE,
)
_BEFORE_DEVICE = re.compile(r"devices?|things?|nodes?|machines?|meters?|assets?|id", re.IGNORECASE)
_COLLECTION = re.compile(
    r"home|house|plant|factory|site|building|iot|mqtt|app|application|api|plc|lora|lorawan|ble|modbus|opcua|fleet|topic"
    r"|.*(2|to|[-_])mqtt",
    re.IGNORECASE,
)
_PART = re.compile(
    r"(?:ch|channel|l|phase|port|relay|input|output|[ad][io]|string|pv|mppt)?[-_:]?\d{1,2}", re.IGNORECASE
)
_QUANTITY = re.compile(
    r"temp|temperature|hum|humidity|pressure|voltage|current|power|energy|frequency|battery|climate|environment|env|co"
    r"|air|wind|rain|speed|level|flow|rssi|lux|illuminance|brightness|gps|location|position|vibration|ac|dc|total"
)
_SERIAL = re.compile(r"\d{4}|(?=[a-f]*\d)[0-9a-f]{6}|(?:[0-9a-f]{2}:){3}", re.IGNORECASE)
_MODEL = re.compile(
    r"(dht|bm[ep]|sht|aht|scd|sds|pms|ina|mq|bh|pzem|sdm|esp|pm|no|so)[-_]?\d{1,4}[a-z]?|ds18b20", re.IGNORECASE
)
"""Chips and quantities whose digits do not number a thing."""


class Likeness(enum.IntEnum):
    """The degree to which a level looks like the name of a device."""

    NONE = 0
    WORD = 1
    NUMBERED = 2
    UNIQUE = 3
    """A serial number, or the level after a word such as `devices`."""


class LevelRoles(NamedTuple):
    device: tuple[int, ...]
    """The levels that name the device. There are none if the topic has only words such as `plant` and `events`."""
    reading: tuple[int, ...]
    """The levels that say what is measured."""


def is_generic(level: str) -> bool:
    """Return True for a level such as `state` or `events`, which names neither a device nor a quantity."""
    return _GENERIC.fullmatch(level) is not None


def has_serial(name: str) -> bool:
    return _SERIAL.search(name) is not None


def _is_quantity(level: str) -> bool:
    words = [word for word in split_words(level) if not word.isdecimal()]
    return bool(words) and all(map(_QUANTITY.fullmatch, words)) and not _SERIAL.search(level)


def ends_with_quantity(level: str) -> bool:
    """Return True for a level such as `plug7-voltage`."""
    return any(map(_QUANTITY.fullmatch, split_words(level)[-1:]))


def rate_level(levels: Sequence[str], number: int) -> Likeness:
    level = levels[number]
    before = levels[number - 1] if number else ""
    if is_generic(level) or _is_quantity(level) or _COLLECTION.fullmatch(level):
        return Likeness.NONE
    if _MODEL.fullmatch(level):
        return Likeness.WORD
    if _SERIAL.search(level) or _BEFORE_DEVICE.fullmatch(before):
        return Likeness.UNIQUE
    if _PART.fullmatch(level):
        # The number in `cars/1` names a thing, and the one in `meter7/1` a part.
        return Likeness.NUMBERED if level.isdecimal() and re.fullmatch(r"\D+s", before) else Likeness.NONE
    if re.search(r"\d", level):
        return Likeness.NUMBERED
    return Likeness.WORD


def find_repeated_things(readings: Map[str, set[str]]) -> set[tuple[str, ...]]:
    """Return the starts of topics whose last level has a sibling with mostly the same readings."""
    siblings = defaultdict(list)
    for topic, names in readings.items():
        levels = (*topic.split("/"),)
        for number, level in enumerate(levels):
            if names and not is_generic(level) and not ends_with_quantity(level):
                siblings[levels[:number], levels[number + 1 :]].append((levels[: number + 1], names))

    repeated = set()
    for group in siblings.values():
        for start, names in group:
            for other_start, other_names in group:
                if other_start != start and 2 * len(names & other_names) >= len(names | other_names):
                    repeated.add(start)
                    break
    return repeated


def _can_name_thing(level: str) -> bool:
    return not (_PART.fullmatch(level) or _is_quantity(level) or _COLLECTION.fullmatch(level))


def _is_unique_name(levels: Sequence[str], number: int) -> bool:
    """Return True for a serial number, and for the level after a word such as `devices`."""
    level = levels[number]
    if _can_name_thing(level) and has_serial(level):
        return True
    follows_noun = number > 0 and _BEFORE_DEVICE.fullmatch(levels[number - 1]) is not None
    return follows_noun and not _is_quantity(level)


def guess_levels(levels: Sequence[str], *, needs_reading: bool, device_name: str = "") -> LevelRoles:
    """Return the roles of the levels. `device_name` is what the payload calls its device."""
    specific = [number for number, level in enumerate(levels) if not is_generic(level)]
    names = [number for number in specific if _can_name_thing(levels[number])]
    certain = [number for number in specific if levels[number].lower() == device_name.lower()]
    if not certain:
        certain = [number for number in specific if _is_unique_name(levels, number)]

    quantities = [number for number in specific if _is_quantity(levels[number])]
    if needs_reading and names and names[-1] == specific[-1] and names[-1] not in certain and len(specific) > 1:
        is_numbered_thing = names[-1] < len(levels) - 1 and re.search(r"\d", levels[names[-1]])
        if (len(names) > 1 or not quantities) and not is_numbered_thing:
            names.pop()  # The payload does not say what is measured, so the last name does.

    device = _choose_device_levels(levels, specific, names, certain)
    last = device[-1] if device else -1
    reading = [number for number in specific if number > last and not _COLLECTION.fullmatch(levels[number])]
    return LevelRoles(device, tuple(reading or [number for number in quantities if number not in device]))


def _choose_device_levels(
    levels: Sequence[str], specific: list[int], names: list[int], certain: list[int]
) -> tuple[int, ...]:
    numbered = [number for number in names if re.search(r"\d", levels[number])]
    if certain:
        # A numbered name after a serial number is a device behind a gateway.
        anchor = certain[-1]
        chosen = [anchor, *(number for number in numbered if number > anchor)]
    elif names:
        # In `line1/press`, the last name alone may be a kind of message and not a thing.
        chosen = [number for number in names if number >= (numbered or names)[-1]]
        if names[-1] not in numbered and chosen[-1] + 1 in specific and levels[chosen[-1] + 1].isdecimal():
            chosen.append(chosen[-1] + 1)
    else:
        chosen = [number for number in specific if _PART.fullmatch(levels[number])][:1]

    if chosen and chosen[0] and _PART.fullmatch(levels[chosen[0]]):
        chosen.insert(0, chosen[0] - 1)
    return tuple(chosen)


def format_levels(levels: Collection[int], separator: str = "-") -> str:
    """Return the template that joins these levels."""
    return separator.join(f"{{{number}}}" for number in sorted(levels))


def list_varying_levels(topics: Sequence[str]) -> set[int]:
    columns = zip(*(topic.split("/") for topic in topics), strict=True)
    return {number for number, column in enumerate(columns) if len({*column}) > 1}


def _build_filter(topics: Sequence[str], wildcards: Collection[int]) -> str:
    # The first level stays, or the mapping would subscribe to the topics of unrelated systems.
    wild = list_varying_levels(topics) | ({*wildcards} - {0})
    return "/".join("+" if number in wild else level for number, level in enumerate(topics[0].split("/")))


def build_filters(topics: Sequence[str], roles: LevelRoles, others: Sequence[str]) -> list[tuple[Keys, list[str]]]:
    """Return `topic` and `ignore_topics` of mappings that match `topics` and none of `others`, with their topics."""
    common = _build_filter(topics, {*roles.device, *roles.reading})
    foreign = [topic for topic in others if topic_matches(common, topic)]
    if not foreign:
        return [({"topic": common}, [*topics])]

    by_filter = defaultdict(list)
    for topic in topics:
        narrow = _build_filter([topic], roles.device)
        matches_foreign = any(topic_matches(narrow, other) for other in foreign)
        by_filter[topic if matches_foreign else narrow].append(topic)

    ignored: dict[str, None] = {}
    for other in foreign:
        wide = _build_filter([other], roles.device)
        matches_own = any(topic_matches(wide, topic) for topic in topics)
        ignored[other if matches_own else wide] = None

    # Choose the shorter form: one mapping with exceptions, or one mapping for each narrow filter.
    if len(ignored) < len(by_filter):
        return [({"topic": common, "ignore_topics": [*ignored]}, [*topics])]
    return [({"topic": topic_filter}, matched) for topic_filter, matched in by_filter.items()]
