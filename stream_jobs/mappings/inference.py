"""Proposes mappings for messages that were heard: presets for known systems, written-out ones for the rest. Pure.

A system is known by its topics and by what its payloads look like. Of other topics, the levels that only say what kind
of thing follows (`sensor`, `state`) are passed over; of the others the last names the reading where the payload is a
plain value, and the one before it the device. Each topic is taken by one mapping.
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
    """A message."""

    topic: str
    payload: bytes


class Proposal(NamedTuple):
    """The settings file's text, and how many topics it takes and passes over."""

    text: str
    taken: int
    passed_over: int


_Keys = tuple[tuple[str, str], ...]
"""A [[mappings]] table without its name: keys, and their values as TOML."""


# What is known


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
    known = len(levels) > 3 and levels[-1] == "state" and levels[-3] in ESPHOME
    return "/".join([*levels[:-4], "+", "+", "+", "state"]) if known else ""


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
    "zwave": lambda levels, _value: f"{levels[0]}/#" if any(one.startswith("endpoint_") for one in levels) else "",
    "zigbee2mqtt": _zigbee2mqtt,
    "openmqttgateway": _gateway,
    "esphome": _esphome,
    "thingsboard": lambda levels, _v: "v1/#" if levels[0] == "v1" and levels[-1] in ("telemetry", "attributes") else "",
    "senml": _same_topic(is_senml),
    "cloudevents": _same_topic(lambda value: _in(value, "specversion", "source")),
    "neuron": _same_topic(lambda value: _in(value, "node", "group") and (_in(value, "values") or _in(value, "tags"))),
    "telegraf": _same_topic(_telegraf),
}
"""Preset -> the filter to subscribe to for a message of its system, "" for others. The first that knows it counts."""


# The rest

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
"""Texts that stand for 1 and 0."""


def _field(objects: Iterable[dict[str, Any]], names: Sequence[str], kind: Callable[[Any], bool]) -> str:
    """The first of `names`, in any spelling, that an object has with a value of that kind."""
    spelled = {key.lower().replace("-", "_"): key for one in objects for key, value in one.items() if kind(value)}
    return next((spelled[name] for name in names if name in spelled), "")


def _is_time(value: Any) -> bool:
    return time_us(value, "UTC") is not None


def _is_name(value: Any) -> bool:
    return isinstance(value, str) and bool(value)


def _written(levels: Sequence[str], values: Sequence[Any]) -> tuple[_Keys, int | None, int | None]:
    """What a mapping of the topic says, and the levels of its device and of its reading."""
    outer = [
        one for value in values for one in (value if isinstance(value, list) else [value]) if isinstance(one, dict)
    ]
    items = next((key for one in outer for key, value in one.items() if _are_messages(value)), "")
    inner = [message for one in outer for message in one.get(items, ())] if items else []
    objects = [*inner, *outer]
    keys: dict[str, object] = {}
    value = _field(objects, _VALUES, lambda one: not isinstance(one, (dict, list)))
    named = _field([one for one in objects if value in one], _NAMES, _is_name) if value else ""
    by_topic = not objects or (bool(value) and not named and not items)
    device: int | None
    device, reading = _places(levels, by_topic)
    field = _field(outer, _DEVICES, lambda one: isinstance(one, (str, int)) and not isinstance(one, bool))
    several = len({str(one.get(field)) for one in outer}) > 1
    if field and (len(levels) == 1 or (several and field != "id")):
        device = None
        keys["device"] = f"{{field:{field}}}"
        keys["ignore"] = [field]
    if named:
        keys["reading"] = f"{{field:{named}}}"
    elif by_topic:
        keys["reading"] = f"{{{reading}}}"
    if (named or (by_topic and objects)) and value != "value":
        keys["value"] = value
    if items:
        keys["items"] = items
    if time := _field(objects, _TIMES, _is_time):
        keys["time"] = time
    said = {one for one in values if isinstance(one, str)}
    if pair := next((pair for pair in _PAIRS if said & set(pair)), None):
        keys["values"] = {pair[0]: 1, pair[1]: 0}
    return tuple((key, _toml(one)) for key, one in sorted(keys.items())), device, reading if by_topic else None


def _are_messages(value: Any) -> bool:
    """Whether a field has messages of their own: objects that have a value, and a name or a time each."""
    return (
        isinstance(value, list)
        and bool(value)
        and all(
            isinstance(one, dict)
            and _field([one], _VALUES, lambda _one: True) != ""
            and (_field([one], _NAMES, _is_name) or _field([one], _TIMES, _is_time)) != ""
            for one in value
        )
    )


def _places(levels: Sequence[str], by_topic: bool) -> tuple[int, int]:
    """The levels of the device and of the reading."""
    saying = [number for number, level in enumerate(levels) if level.lower() not in _KINDS]
    if not by_topic:
        return saying[-1] if saying else len(levels) - 1, -1
    if len(saying) > 1:
        return saying[-2], saying[-1]
    return saying[0] if saying else 0, len(levels) - 1


def _filter(topics: Sequence[str], free: set[int | None]) -> str:
    """One filter for topics of one length: `free` levels, and those that differ, may be anything."""
    split = [topic.split("/") for topic in topics]
    return "/".join(
        "+" if (number in free and number) or len(set(level)) > 1 else level[0]
        for number, level in enumerate(zip(*split, strict=True))
    )


# The proposal


def propose(heard: Sequence[Heard]) -> Proposal:
    """Mappings for all messages, as a settings file that shows what each topic becomes."""
    by_topic: dict[str, list[Any]] = defaultdict(list)
    for topic, payload in heard:
        try:
            by_topic[topic].append(parsed(payload))
        except DecodeError:
            by_topic[topic].append(None)
    known: dict[tuple[str, str], list[str]] = defaultdict(list)
    others: dict[tuple[int, str, tuple[_Keys, int | None, int | None]], list[str]] = defaultdict(list)
    for topic, values in by_topic.items():
        levels = topic.split("/")
        found = ((name, knows(levels, value)) for value in values for name, knows in _KNOWN.items())
        preset = next(((name, subscribed) for name, subscribed in found if subscribed), None)
        if preset is not None:
            known[preset].append(topic)
        elif any(value is not None for value in values):
            others[(len(levels), levels[0], _written(levels, values))].append(topic)
    tables: list[tuple[str, _Keys]] = [
        (name, (("preset", _toml(name)), *((("topic", _toml(topic)),) if topic != PRESETS[name].topic else ())))
        for name, topic in known
    ]
    for (_, _, (keys, device, reading)), topics in others.items():
        wide = _filter(topics, {device, reading})
        alone = all(topic in topics or not matches(wide, topic) for topic in by_topic)
        for subscribed in [wide] if alone else topics:
            own = (("device", _toml(f"{{{device}}}")),) if device is not None else ()
            said = (("topic", _toml(subscribed)), *own, *keys)
            tables.append((_name(subscribed), said))
    return _shown(tables[:MAPPINGS_MAX], heard)


def _name(topic: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]+", "-", topic).strip("-")[:40] or "all"


def toml_text(text: str) -> str:
    """`text` as a TOML string, in which a terminal finds nothing to obey."""
    return '"' + "".join(_escape(one) if one in '"\\' or not one.isprintable() else one for one in text) + '"'


def _escape(character: str) -> str:
    return f"\\{character}" if character.isprintable() else f"\\U{ord(character):08x}"


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {one}" for key, one in value.items()) + " }"
    return f"[{', '.join(map(toml_text, value))}]" if isinstance(value, list) else toml_text(str(value))


def _shown(tables: Sequence[tuple[str, _Keys]], heard: Sequence[Heard]) -> Proposal:
    parts: list[str] = []
    taken: set[str] = set()
    names: set[str] = set()
    for wanted, keys in tables:
        name = next(one for one in (wanted, *(f"{wanted}-{number}" for number in range(2, 99))) if one not in names)
        names.add(name)
        text = "\n".join(["[[mappings]]", f"name = {_toml(name)}", *(f"{key} = {one}" for key, one in keys)])
        (mapping,) = read_mappings(Path("proposal"), text)
        becomes = _becomes(mapping, heard)
        taken |= becomes.keys()
        lines = [f"#   {_toml(topic)[1:-1]} -> {what}" for topic, what in becomes.items()]
        parts.append("\n".join([*lines, text]))
    passed_over = sorted({topic for topic, _ in heard} - taken)
    if passed_over:
        parts.append("\n".join(["# passed over:", *(f"#   {_toml(topic)[1:-1]}" for topic in passed_over)]))
    return Proposal("\n\n".join(parts) + "\n", len(taken), len(passed_over))


def _becomes(mapping: Mapping, heard: Sequence[Heard]) -> dict[str, str]:
    """Topic -> what its last message becomes."""
    decoder, found = Decoder(mapping, PAYLOAD_BYTES_MAX), {}
    for topic, payload in heard:
        try:
            items = decoder.decode(topic, payload, 0)
        except DecodeError as error:
            found[topic] = f"a dead letter: {_toml(str(error))[1:-1]}"
            continue
        if items:
            found[topic] = _told(items[0]) + (f" ... {len(items)} in all" if len(items) > 1 else "")
    for device, (one, other) in decoder.met.items():
        found[f"{one} and {other}"] = f"both the device {device}: tell them apart with `device`"
    return found


def _told(item: Item) -> str:
    readings = [f"{name} = {value:g}" for name, value in item.readings.items()]
    readings += [f"{name} = {value}" for name, value in item.texts.items()]
    more = f", {len(readings) - SHOWN_READINGS} more" if len(readings) > SHOWN_READINGS else ""
    return _toml(f"{item.device}: {', '.join(readings[:SHOWN_READINGS])}{more}")[1:-1]
