"""Propose mappings for sampled messages: presets for known systems, and explicit mappings for the rest. No I/O.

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

from .config import MAPPINGS_MAX, read_mappings
from .decode import Decoder, Item
from .payload_times import time_us
from .payloads import parsed
from .presets import ESPHOME, PRESETS
from .rules import Mapping
from .senml import is_senml
from .topic_patterns import matches

__all__ = ["Heard", "Proposal", "propose", "toml_text"]

SHOWN_READINGS = 4
PAYLOAD_BYTES_MAX = 64 * 1024


class Heard(NamedTuple):
    topic: str
    payload: bytes


class Proposal(NamedTuple):
    """The text of a settings file, and the numbers of topics that it maps (`taken`) and skips (`passed_over`)."""

    text: str
    taken: int
    passed_over: int


_Keys = tuple[tuple[str, str], ...]
"""The keys of a [[mappings]] table except its name, each with its value in TOML syntax."""


# Recognizing known systems


def _in(value: object, *names: str) -> bool:
    return isinstance(value, dict) and all(name in value for name in names)


def _zigbee2mqtt(levels: Sequence[str], value: Any) -> str:
    return f"{levels[0]}/#" if levels[0] == "zigbee2mqtt" or (len(levels) > 1 and _in(value, "linkquality")) else ""


def _tasmota(levels: Sequence[str], _value: Any) -> str:
    return f"{levels[0]}/#" if levels[0] in ("tele", "stat") and len(levels) > 2 else ""


def _shelly(levels: Sequence[str], value: Any) -> str:
    if levels[-2:] == ["events", "rpc"] and _in(value, "params"):
        return "/".join([*["+"] * (len(levels) - 2), *levels[-2:]])
    if levels[-2:-1] == ["status"] and re.search(r":\d+$", levels[-1]) and isinstance(value, dict):
        return "/".join(["+"] * (len(levels) - 2) + ["status", "+"])
    return ""


def _esphome(levels: Sequence[str], _value: Any) -> str:
    is_esphome = len(levels) > 3 and levels[-1] == "state" and levels[-3] in ESPHOME
    return "/".join([*levels[:-4], "+", "+", "+", "state"]) if is_esphome else ""


def _gateway(levels: Sequence[str], _value: Any) -> str:
    return f"{levels[0]}/#" if any(level.endswith("toMQTT") for level in levels) else ""


def _same_topic(test: Callable[[Any], bool]) -> Callable[[Sequence[str], Any], str]:
    return lambda levels, value: "/".join(levels) if test(value) else ""


def _telegraf(value: Any) -> bool:
    metrics = value.get("metrics", value) if isinstance(value, dict) else None
    return _in(metrics[0] if isinstance(metrics, list) and metrics else metrics, "fields", "tags", "timestamp")


def _under(topic: str) -> Callable[[Sequence[str], Any], str]:
    return lambda levels, _value: topic if matches(topic, "/".join(levels)) else ""


_KNOWN: dict[str, Callable[[Sequence[str], Any], str]] = {
    "tasmota": _tasmota,
    "shelly1": _under("shellies/#"),
    "shelly": _shelly,
    "victron": _under("N/#"),
    "sparkplug": _under("spBv1.0/#"),
    "things-network": _under("v3/+/devices/#"),
    "chirpstack": _under("application/+/device/#"),
    "ruuvi": _under("ruuvi/+/+"),
    "homie": _under("homie/#"),
    "meshtastic": _under("msh/#"),
    "rtl_433": _under("rtl_433/+/events"),
    "owntracks": _under("owntracks/#"),
    "zwave": lambda levels, _value: f"{levels[0]}/#" if any(level.startswith("endpoint_") for level in levels) else "",
    "zigbee2mqtt": _zigbee2mqtt,
    "openmqttgateway": _gateway,
    "esphome": _esphome,
    "thingsboard": lambda levels, _v: "v1/#" if levels[0] == "v1" and levels[-1] in ("telemetry", "attributes") else "",
    "senml": _same_topic(is_senml),
    "cloudevents": _same_topic(lambda value: _in(value, "specversion", "source")),
    "neuron": _same_topic(lambda value: _in(value, "node", "group") and (_in(value, "values") or _in(value, "tags"))),
    "telegraf": _same_topic(_telegraf),
}
"""Maps each preset to a function of (topic levels, payload) that returns the filter to subscribe to, or "" for no
match.

The first match wins.
"""


# Inferring a mapping for other messages

_KINDS = frozenset(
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
_TIMES = ("time", "timestamp", "ts", "datetime", "date", "dt", "at", "last_seen", "measured_at", "created_at")
_NAMES = ("name", "n", "tag", "metric", "key", "measurement", "sensor", "parameter")
_VALUES = ("value", "v", "val", "reading")
_DEVICES = (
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
_PAIRS = (("online", "offline"), ("open", "closed"))
"""Pairs of strings that stand for 1 and 0."""


def _field(objects: Iterable[dict[str, Any]], names: Sequence[str], accepts: Callable[[Any], bool]) -> str:
    """Return the first of `names` that a message has with an acceptable value, in its own spelling, or else ""."""
    by_normalized_name = {
        key.lower().replace("-", "_"): key for message in objects for key, value in message.items() if accepts(value)
    }
    return next((by_normalized_name[name] for name in names if name in by_normalized_name), "")


def _is_time(value: Any) -> bool:
    return time_us(value, "UTC") is not None


def _is_name(value: Any) -> bool:
    return isinstance(value, str) and bool(value)


def _written(levels: Sequence[str], values: Sequence[Any]) -> tuple[_Keys, int | None, int | None]:
    """Return the keys of a mapping for this topic, and the topic levels of its device and its reading."""
    outer = [
        element
        for value in values
        for element in (value if isinstance(value, list) else [value])
        if isinstance(element, dict)
    ]
    items = next((key for element in outer for key, value in element.items() if _are_messages(value)), "")
    inner = [message for element in outer for message in element.get(items, ())] if items else []
    objects = [*inner, *outer]
    keys: dict[str, object] = {}
    value = _field(objects, _VALUES, lambda element: not isinstance(element, (dict, list)))
    name_field = _field([element for element in objects if value in element], _NAMES, _is_name) if value else ""
    reading_in_topic = not objects or (bool(value) and not name_field and not items)
    device: int | None
    device, reading = _places(levels, reading_in_topic)
    field = _field(outer, _DEVICES, lambda element: isinstance(element, (str, int)) and not isinstance(element, bool))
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
    if time := _field(objects, _TIMES, _is_time):
        keys["time"] = time
    strings = {element for element in values if isinstance(element, str)}
    if pair := next((pair for pair in _PAIRS if strings & set(pair)), None):
        keys["values"] = {pair[0]: 1, pair[1]: 0}
    return (
        tuple((key, _toml(element)) for key, element in sorted(keys.items())),
        device,
        reading if reading_in_topic else None,
    )


def _are_messages(value: Any) -> bool:
    """Return True if `value` is a list of nested messages: objects that each have a value, and a name or a time."""
    return (
        isinstance(value, list)
        and bool(value)
        and all(
            isinstance(item, dict)
            and _field([item], _VALUES, lambda _value: True) != ""
            and (_field([item], _NAMES, _is_name) or _field([item], _TIMES, _is_time)) != ""
            for item in value
        )
    )


def _places(levels: Sequence[str], reading_in_topic: bool) -> tuple[int, int]:
    """Return the indexes of the topic levels that name the device and the reading."""
    specific = [number for number, level in enumerate(levels) if level.lower() not in _KINDS]
    if not reading_in_topic:
        return specific[-1] if specific else len(levels) - 1, -1
    if len(specific) > 1:
        return specific[-2], specific[-1]
    return specific[0] if specific else 0, len(levels) - 1


def _filter(topics: Sequence[str], wildcards: set[int | None]) -> str:
    """Return one filter for topics of equal depth, with `+` for levels that differ and for `wildcards` other than 0."""
    split = [topic.split("/") for topic in topics]
    return "/".join(
        "+" if (number in wildcards and number) or len(set(level)) > 1 else level[0]
        for number, level in enumerate(zip(*split, strict=True))
    )


# The proposal


def propose(messages: Sequence[Heard]) -> Proposal:
    """Propose mappings for the messages, as a settings file whose comments show what each topic becomes."""
    by_topic: dict[str, list[Any]] = defaultdict(list)
    for topic, payload in messages:
        try:
            by_topic[topic].append(parsed(payload))
        except DecodeError:
            by_topic[topic].append(None)
    by_preset: dict[tuple[str, str], list[str]] = defaultdict(list)
    others: dict[tuple[int, str, tuple[_Keys, int | None, int | None]], list[str]] = defaultdict(list)
    for topic, values in by_topic.items():
        levels = topic.split("/")
        detections = ((name, detect(levels, value)) for value in values for name, detect in _KNOWN.items())
        preset = next(((name, topic_filter) for name, topic_filter in detections if topic_filter), None)
        if preset is not None:
            by_preset[preset].append(topic)
        elif any(value is not None for value in values):
            others[(len(levels), levels[0], _written(levels, values))].append(topic)
    tables: list[tuple[str, _Keys]] = [
        (name, (("preset", _toml(name)), *((("topic", _toml(topic)),) if topic != PRESETS[name].topic else ())))
        for name, topic in by_preset
    ]
    for (_, _, (keys, device, reading)), topics in others.items():
        common_filter = _filter(topics, {device, reading})
        is_exclusive = all(topic in topics or not matches(common_filter, topic) for topic in by_topic)
        for topic_filter in [common_filter] if is_exclusive else topics:
            device_entry = (("device", _toml(f"{{{device}}}")),) if device is not None else ()
            entries = (("topic", _toml(topic_filter)), *device_entry, *keys)
            tables.append((_name(topic_filter), entries))
    return _shown(tables[:MAPPINGS_MAX], messages)


def _name(topic: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]+", "-", topic).strip("-")[:40] or "all"


def toml_text(text: str) -> str:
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


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {item}" for key, item in value.items()) + " }"
    return f"[{', '.join(map(toml_text, value))}]" if isinstance(value, list) else toml_text(str(value))


def _shown(tables: Sequence[tuple[str, _Keys]], messages: Sequence[Heard]) -> Proposal:
    parts: list[str] = []
    mapped_topics: set[str] = set()
    names: set[str] = set()
    for base_name, keys in tables:
        name = next(
            item for item in (base_name, *(f"{base_name}-{number}" for number in range(2, 99))) if item not in names
        )
        names.add(name)
        text = "\n".join(["[[mappings]]", f"name = {_toml(name)}", *(f"{key} = {item}" for key, item in keys)])
        (mapping,) = read_mappings(Path("proposal"), text)
        previews = _becomes(mapping, messages)
        mapped_topics |= previews.keys()
        lines = [f"#   {_toml(topic)[1:-1]} -> {preview}" for topic, preview in previews.items()]
        parts.append("\n".join([*lines, text]))
    skipped = sorted({topic for topic, _ in messages} - mapped_topics)
    if skipped:
        parts.append("\n".join(["# skipped:", *(f"#   {_toml(topic)[1:-1]}" for topic in skipped)]))
    return Proposal("\n\n".join(parts) + "\n", len(mapped_topics), len(skipped))


def _becomes(mapping: Mapping, messages: Sequence[Heard]) -> dict[str, str]:
    """Return a description of what the mapping makes of each topic's last message."""
    decoder = Decoder(mapping, PAYLOAD_BYTES_MAX)
    previews = {}
    for topic, payload in messages:
        try:
            items = decoder.decode(topic, payload, 0)
        except DecodeError as error:
            previews[topic] = f"a dead letter: {_toml(str(error))[1:-1]}"
            continue
        if items:
            previews[topic] = _told(items[0]) + (f" ... {len(items)} in all" if len(items) > 1 else "")
    for device, (first, second) in decoder.met.items():
        previews[f"{first} and {second}"] = f"both the device {device}: tell them apart with `device`"
    return previews


def _told(item: Item) -> str:
    readings = [f"{name} = {value:g}" for name, value in item.readings.items()]
    readings += [f"{name} = {value}" for name, value in item.texts.items()]
    more = f", {len(readings) - SHOWN_READINGS} more" if len(readings) > SHOWN_READINGS else ""
    return _toml(f"{item.device}: {', '.join(readings[:SHOWN_READINGS])}{more}")[1:-1]
