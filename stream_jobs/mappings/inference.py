"""Propose mappings for sampled messages: presets for known systems, and explicit mappings for the rest. No I/O.

A mapping is a set of rules that turns third-party messages into rows, and a preset is a built-in mapping.

A known system is recognized by its topics and the structure of its payloads. In other topics, generic levels such as
`sensor` and `state` are skipped. If the payload is a plain value, the last remaining level names the reading and the
one before it the device; otherwise the last one names the device. Each topic is matched by one mapping.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from edgewater.errors import DecodeError

from .config import MAPPINGS_MAX, parse_mappings
from .decode import DecodedItem, MessageDecoder
from .payload_times import parse_time_us
from .payloads import parse_payload
from .presets import ESPHOME_COMPONENTS, PRESETS
from .rules import Mapping
from .senml import is_senml
from .topic_patterns import topic_matches

__all__ = ["MappingProposal", "SampledMessage", "format_toml_string", "propose_mappings"]

SHOWN_READINGS = 4
PAYLOAD_BYTES_MAX = 64 * 1024


class SampledMessage(NamedTuple):
    topic: str
    payload: bytes


class MappingProposal(NamedTuple):
    """The text of a settings file, and the numbers of topics that it maps (`taken`) and skips (`passed_over`)."""

    text: str
    taken: int
    passed_over: int


_TomlEntries = tuple[tuple[str, str], ...]
"""The keys of a [[mappings]] table except its name, each with its value in TOML syntax."""


# Recognizing known systems


def _has_fields(value: object, *names: str) -> bool:
    return isinstance(value, dict) and all(name in value for name in names)


def _detect_zigbee2mqtt(levels: Sequence[str], value: Any) -> str:
    return (
        f"{levels[0]}/#"
        if levels[0] == "zigbee2mqtt" or (len(levels) > 1 and _has_fields(value, "linkquality"))
        else ""
    )


def _detect_tasmota(levels: Sequence[str], _value: Any) -> str:
    return f"{levels[0]}/#" if levels[0] in ("tele", "stat") and len(levels) > 2 else ""


def _detect_shelly(levels: Sequence[str], value: Any) -> str:
    if levels[-2:] == ["events", "rpc"] and _has_fields(value, "params"):
        return "/".join([*["+"] * (len(levels) - 2), *levels[-2:]])
    if levels[-2:-1] == ["status"] and re.search(r":\d+$", levels[-1]) and isinstance(value, dict):
        return "/".join(["+"] * (len(levels) - 2) + ["status", "+"])
    return ""


def _detect_esphome(levels: Sequence[str], _value: Any) -> str:
    is_esphome = len(levels) > 3 and levels[-1] == "state" and levels[-3] in ESPHOME_COMPONENTS
    return "/".join([*levels[:-4], "+", "+", "+", "state"]) if is_esphome else ""


def _detect_openmqttgateway(levels: Sequence[str], _value: Any) -> str:
    return f"{levels[0]}/#" if any(level.endswith("toMQTT") for level in levels) else ""


def _detect_by_payload(test: Callable[[Any], bool]) -> Callable[[Sequence[str], Any], str]:
    return lambda levels, value: "/".join(levels) if test(value) else ""


def _is_telegraf(value: Any) -> bool:
    metrics = value.get("metrics", value) if isinstance(value, dict) else None
    return _has_fields(metrics[0] if isinstance(metrics, list) and metrics else metrics, "fields", "tags", "timestamp")


def _detect_by_topic(topic: str) -> Callable[[Sequence[str], Any], str]:
    return lambda levels, _value: topic if topic_matches(topic, "/".join(levels)) else ""


_DETECTORS: dict[str, Callable[[Sequence[str], Any], str]] = {
    "tasmota": _detect_tasmota,
    "shelly1": _detect_by_topic("shellies/#"),
    "shelly": _detect_shelly,
    "victron": _detect_by_topic("N/#"),
    "sparkplug": _detect_by_topic("spBv1.0/#"),
    "things-network": _detect_by_topic("v3/+/devices/#"),
    "chirpstack": _detect_by_topic("application/+/device/#"),
    "ruuvi": _detect_by_topic("ruuvi/+/+"),
    "homie": _detect_by_topic("homie/#"),
    "meshtastic": _detect_by_topic("msh/#"),
    "rtl_433": _detect_by_topic("rtl_433/+/events"),
    "owntracks": _detect_by_topic("owntracks/#"),
    "zwave": lambda levels, _value: f"{levels[0]}/#" if any(level.startswith("endpoint_") for level in levels) else "",
    "zigbee2mqtt": _detect_zigbee2mqtt,
    "openmqttgateway": _detect_openmqttgateway,
    "esphome": _detect_esphome,
    "thingsboard": lambda levels, _v: "v1/#" if levels[0] == "v1" and levels[-1] in ("telemetry", "attributes") else "",
    "senml": _detect_by_payload(is_senml),
    "cloudevents": _detect_by_payload(lambda value: _has_fields(value, "specversion", "source")),
    "neuron": _detect_by_payload(
        lambda value: (
            _has_fields(value, "node", "group") and (_has_fields(value, "values") or _has_fields(value, "tags"))
        )
    ),
    "telegraf": _detect_by_payload(_is_telegraf),
}
"""Maps each preset to a function of (topic levels, payload) that returns the filter to subscribe to, or "" for no
match.

The first match wins.
"""


# Inferring a mapping for other messages

_GENERIC_LEVELS = frozenset(
    (
        "",
        "sensor",
        "sensors",
        "binary_sensor",
        "analog",
        "digital",
        "state",
        "status",
        "value",
        "values",
        "attributes",
        "telemetry",
        "measurements",
        "readings",
        "data",
        "json",
        "raw",
        "out",
        "v1",
        "v2",
        "v3",
    )
)
_TIME_FIELDS = ("time", "timestamp", "ts", "datetime", "date", "dt", "at", "last_seen", "measured_at", "created_at")
_NAME_FIELDS = ("name", "n", "tag", "metric", "key", "measurement", "sensor", "parameter")
_VALUE_FIELDS = ("value", "v", "val", "reading")
_DEVICE_FIELDS = (
    "device_id",
    "deviceid",
    "device",
    "device_name",
    "devicename",
    "node_id",
    "nodeid",
    "node",
    "serial_number",
    "serialnumber",
    "serial",
    "sensor_id",
    "sensorid",
    "station",
    "mac",
    "deveui",
    "id",
)
_BOOLEAN_WORDS = (("online", "offline"), ("open", "closed"))
"""Pairs of strings that stand for 1 and 0."""


def _find_field(objects: Iterable[dict[str, Any]], names: Sequence[str], accepts: Callable[[Any], bool]) -> str:
    """Return the first of `names` that a message has with an acceptable value, in its own spelling, or else ""."""
    by_normalized_name = {
        key.lower().replace("-", "_"): key for message in objects for key, value in message.items() if accepts(value)
    }
    return next((by_normalized_name[name] for name in names if name in by_normalized_name), "")


def _is_time(value: Any) -> bool:
    return parse_time_us(value, "UTC") is not None


def _is_name(value: Any) -> bool:
    return isinstance(value, str) and bool(value)


def _infer_mapping(levels: Sequence[str], values: Sequence[Any]) -> tuple[_TomlEntries, int | None, int | None]:
    """Return the keys of a mapping for this topic, and the topic levels of its device and its reading."""
    outer = [
        element
        for value in values
        for element in (value if isinstance(value, list) else [value])
        if isinstance(element, dict)
    ]
    items = next((key for element in outer for key, value in element.items() if _is_message_list(value)), "")
    inner = [message for element in outer for message in element.get(items, ())] if items else []
    objects = [*inner, *outer]
    keys: dict[str, object] = {}
    value = _find_field(objects, _VALUE_FIELDS, lambda element: not isinstance(element, (dict, list)))
    name_field = (
        _find_field([element for element in objects if value in element], _NAME_FIELDS, _is_name) if value else ""
    )
    reading_in_topic = not objects or (bool(value) and not name_field and not items)
    device: int | None
    device, reading = _guess_levels(levels, reading_in_topic)
    field = _find_field(
        outer, _DEVICE_FIELDS, lambda element: isinstance(element, (str, int)) and not isinstance(element, bool)
    )
    several_devices = len({str(element.get(field)) for element in outer}) > 1
    if field and (len(levels) == 1 or (several_devices and field != "id")):
        device = None
        keys["device"] = f"{{field:{field}}}"
        keys["ignore"] = [field]
    if name_field:
        keys["reading"] = f"{{field:{name_field}}}"
    elif reading_in_topic:
        keys["reading"] = f"{{{reading}}}"
    if (name_field or (reading_in_topic and objects)) and value != "value":
        keys["value"] = value
    if items:
        keys["items"] = items
    if time := _find_field(objects, _TIME_FIELDS, _is_time):
        keys["time"] = time
    strings = {element for element in values if isinstance(element, str)}
    if pair := next((pair for pair in _BOOLEAN_WORDS if strings & set(pair)), None):
        keys["values"] = {pair[0]: 1, pair[1]: 0}
    return (
        tuple((key, _format_toml(element)) for key, element in sorted(keys.items())),
        device,
        reading if reading_in_topic else None,
    )


def _is_message_list(value: Any) -> bool:
    """Return True if `value` is a list of nested messages: objects that each have a value, and a name or a time."""
    return (
        isinstance(value, list)
        and bool(value)
        and all(
            isinstance(item, dict)
            and _find_field([item], _VALUE_FIELDS, lambda _value: True) != ""
            and (_find_field([item], _NAME_FIELDS, _is_name) or _find_field([item], _TIME_FIELDS, _is_time)) != ""
            for item in value
        )
    )


def _guess_levels(levels: Sequence[str], reading_in_topic: bool) -> tuple[int, int]:
    """Return the indexes of the topic levels that name the device and the reading."""
    specific = [number for number, level in enumerate(levels) if level.lower() not in _GENERIC_LEVELS]
    if not reading_in_topic:
        return specific[-1] if specific else len(levels) - 1, -1
    if len(specific) > 1:
        return specific[-2], specific[-1]
    return specific[0] if specific else 0, len(levels) - 1


def _build_filter(topics: Sequence[str], wildcards: set[int | None]) -> str:
    """Return one filter for topics of equal depth, with `+` for levels that differ and for `wildcards` other than 0."""
    split = [topic.split("/") for topic in topics]
    return "/".join(
        "+" if (number in wildcards and number) or len(set(level)) > 1 else level[0]
        for number, level in enumerate(zip(*split, strict=True))
    )


# The proposal


def propose_mappings(messages: Sequence[SampledMessage]) -> MappingProposal:
    """Propose mappings for the messages, as a settings file whose comments show what each topic becomes."""
    by_topic: dict[str, list[Any]] = defaultdict(list)
    for topic, payload in messages:
        try:
            by_topic[topic].append(parse_payload(payload))
        except DecodeError:
            by_topic[topic].append(None)
    by_preset: dict[tuple[str, str], list[str]] = defaultdict(list)
    others: dict[tuple[int, str, tuple[_TomlEntries, int | None, int | None]], list[str]] = defaultdict(list)
    for topic, values in by_topic.items():
        levels = topic.split("/")
        detections = ((name, detect(levels, value)) for value in values for name, detect in _DETECTORS.items())
        preset = next(((name, topic_filter) for name, topic_filter in detections if topic_filter), None)
        if preset is not None:
            by_preset[preset].append(topic)
        elif any(value is not None for value in values):
            others[(len(levels), levels[0], _infer_mapping(levels, values))].append(topic)
    tables: list[tuple[str, _TomlEntries]] = [
        (
            name,
            (
                ("preset", _format_toml(name)),
                *((("topic", _format_toml(topic)),) if topic != PRESETS[name].topic else ()),
            ),
        )
        for name, topic in by_preset
    ]
    for (_, _, (keys, device, reading)), topics in others.items():
        common_filter = _build_filter(topics, {device, reading})
        is_exclusive = all(topic in topics or not topic_matches(common_filter, topic) for topic in by_topic)
        for topic_filter in [common_filter] if is_exclusive else topics:
            device_entry = (("device", _format_toml(f"{{{device}}}")),) if device is not None else ()
            entries = (("topic", _format_toml(topic_filter)), *device_entry, *keys)
            tables.append((_derive_mapping_name(topic_filter), entries))
    return _format_proposal(tables[:MAPPINGS_MAX], messages)


def _derive_mapping_name(topic: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]+", "-", topic).strip("-")[:40] or "all"


def format_toml_string(text: str) -> str:
    """Quote `text` as a TOML string, escaping control characters so that it is safe to print to a terminal."""
    return (
        '"'
        + "".join(
            _escape(character) if character in '"\\' or not character.isprintable() else character for character in text
        )
        + '"'
    )


def _escape(character: str) -> str:
    return f"\\{character}" if character.isprintable() else f"\\U{ord(character):08x}"


def _format_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {item}" for key, item in value.items()) + " }"
    return (
        f"[{', '.join(map(format_toml_string, value))}]" if isinstance(value, list) else format_toml_string(str(value))
    )


def _format_proposal(tables: Sequence[tuple[str, _TomlEntries]], messages: Sequence[SampledMessage]) -> MappingProposal:
    parts: list[str] = []
    mapped_topics: set[str] = set()
    names: set[str] = set()
    for base_name, keys in tables:
        name = next(
            item for item in (base_name, *(f"{base_name}-{number}" for number in range(2, 99))) if item not in names
        )
        names.add(name)
        text = "\n".join(["[[mappings]]", f"name = {_format_toml(name)}", *(f"{key} = {item}" for key, item in keys)])
        (mapping,) = parse_mappings(Path("proposal"), text)
        previews = _preview_topics(mapping, messages)
        mapped_topics |= previews.keys()
        lines = [f"#   {_format_toml(topic)[1:-1]} -> {preview}" for topic, preview in previews.items()]
        parts.append("\n".join([*lines, text]))
    skipped = sorted({topic for topic, _ in messages} - mapped_topics)
    if skipped:
        parts.append("\n".join(["# skipped:", *(f"#   {_format_toml(topic)[1:-1]}" for topic in skipped)]))
    return MappingProposal("\n\n".join(parts) + "\n", len(mapped_topics), len(skipped))


def _preview_topics(mapping: Mapping, messages: Sequence[SampledMessage]) -> dict[str, str]:
    """Return a description of what the mapping makes of each topic's last message."""
    decoder = MessageDecoder(mapping, PAYLOAD_BYTES_MAX)
    previews = {}
    for topic, payload in messages:
        try:
            items = decoder.decode(topic, payload, 0)
        except DecodeError as error:
            previews[topic] = f"a dead letter: {_format_toml(str(error))[1:-1]}"
            continue
        if items:
            previews[topic] = _describe_item(items[0]) + (f" ... {len(items)} in all" if len(items) > 1 else "")
    for device, (first, second) in decoder.name_collisions.items():
        previews[f"{first} and {second}"] = f"both the device {device}: tell them apart with `device`"
    return previews


def _describe_item(item: DecodedItem) -> str:
    readings = [f"{name} = {value:g}" for name, value in item.readings.items()]
    readings += [f"{name} = {value}" for name, value in item.texts.items()]
    more = f", {len(readings) - SHOWN_READINGS} more" if len(readings) > SHOWN_READINGS else ""
    return _format_toml(f"{item.device}: {', '.join(readings[:SHOWN_READINGS])}{more}")[1:-1]
