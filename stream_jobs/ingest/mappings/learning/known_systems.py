"""Recognize the systems that have a preset, by their topics and the structure of their payloads."""

import re
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Any

from stream_jobs.ingest.mappings.definition.presets import ESPHOME_COMPONENTS
from stream_jobs.ingest.mappings.definition.topic_patterns import topic_matches
from stream_jobs.ingest.mappings.vendors.senml import is_senml


def _has_fields(value: object, *names: str) -> bool:
    return isinstance(value, dict) and all(name in value for name in names)


def _detect_zigbee2mqtt(levels: Sequence[str], value: Any) -> str:
    is_zigbee2mqtt = levels[0] == "zigbee2mqtt" or (len(levels) > 1 and _has_fields(value, "linkquality"))
    return f"{levels[0]}/#" if is_zigbee2mqtt else ""


def _detect_tasmota(levels: Sequence[str], _value: Any) -> str:
    is_tasmota = levels[0] in ("tele", "stat") and len(levels) > 2 and levels[-1].isupper()
    return f"{levels[0]}/#" if is_tasmota else ""


def _detect_victron(levels: Sequence[str], value: Any) -> str:
    return "N/#" if levels[0] == "N" and (value is None or _has_fields(value, "value")) else ""


def _detect_thingsboard(levels: Sequence[str], _value: Any) -> str:
    return "v1/#" if re.fullmatch("v1/(devices/[^/]+|gateway)/(telemetry|attributes)", "/".join(levels)) else ""


def _detect_shelly(levels: Sequence[str], value: Any) -> str:
    if levels[-2:] == ["events", "rpc"] and _has_fields(value, "params"):
        return "/".join([*["+"] * (len(levels) - 2), *levels[-2:]])
    if levels[-2:-1] == ["status"] and re.search(r":\d+$", levels[-1]) and isinstance(value, dict):
        return "/".join(["+"] * (len(levels) - 2) + ["status", "+"])
    # Of a sleeping or idle device, the broker has only this retained message.
    if len(levels) == 2 and levels[0].lower().startswith("shelly") and levels[1] == "online":
        return "+/online"
    return ""


def _detect_esphome(levels: Sequence[str], value: Any) -> str:
    # Home Assistant's own topics have the same shape, but the device is in another level. Only a light sends JSON.
    if levels[-4:-3] == ["homeassistant"] or (isinstance(value, (dict, list)) and levels[-3:-2] != ["light"]):
        return ""
    is_esphome = len(levels) > 3 and levels[-1] == "state" and levels[-3] in ESPHOME_COMPONENTS
    return "/".join([*levels[:-4], "+", "+", "+", "state"]) if is_esphome else ""


def _detect_openmqttgateway(levels: Sequence[str], _value: Any) -> str:
    return f"{levels[0]}/#" if any(level.endswith("toMQTT") for level in levels) else ""


def _detect_by_payload(test: Callable[[Any], bool]) -> Callable[[Sequence[str], Any], str]:
    return lambda levels, value: "/".join(levels) if test(value) else ""


def _is_telegraf(value: Any) -> bool:
    if not isinstance(value, dict):
        return False

    metric = value.get("metrics", value)
    if isinstance(metric, list) and metric:
        metric = metric[0]
    return _has_fields(metric, "fields", "tags", "timestamp")


def _detect_by_topic(topic: str, *fields: str) -> Callable[[Sequence[str], Any], str]:
    """Return a detector for a filter. If there are `fields`, the payload must have one of them."""

    def detect(levels: Sequence[str], value: Any) -> str:
        is_confirmed = not fields or any(_has_fields(value, field) for field in fields)
        return topic if is_confirmed and topic_matches(topic, "/".join(levels)) else ""

    return detect


_DETECTORS: dict[str, Callable[[Sequence[str], Any], str]] = {
    "tasmota": _detect_tasmota,
    "shelly1": _detect_by_topic("shellies/#"),
    "shelly": _detect_shelly,
    "victron": _detect_victron,
    "sparkplug": _detect_by_topic("spBv1.0/#"),
    "things-network": _detect_by_topic("v3/+/devices/#"),
    "chirpstack": _detect_by_topic("application/+/device/#"),
    "ruuvi": _detect_by_topic("ruuvi/+/+", "gw_mac", "gwts"),
    "homie": _detect_by_topic("homie/#"),
    "meshtastic": _detect_by_topic("msh/#", "from", "sender"),
    "rtl_433": _detect_by_topic("rtl_433/+/events", "model"),
    "owntracks": _detect_by_topic("owntracks/#", "_type", "tst"),
    "zwave": lambda levels, _value: f"{levels[0]}/#" if any(level.startswith("endpoint_") for level in levels) else "",
    "zigbee2mqtt": _detect_zigbee2mqtt,
    "openmqttgateway": _detect_openmqttgateway,
    "esphome": _detect_esphome,
    "thingsboard": _detect_thingsboard,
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


def detect_preset(topic: str, values: Sequence[Any]) -> tuple[str, str] | None:
    """Return the preset for a topic with these payloads, and the filter to subscribe to."""
    levels = topic.split("/")
    for value in values or [None]:
        for name, detect in _DETECTORS.items():
            if topic_filter := detect(levels, value):
                return name, topic_filter
    return None


_DEVICE_DEPTHS = {"shelly1": 2, "rtl_433": 2, "things-network": 4, "chirpstack": 4, "owntracks": 3}
"""For presets whose senders publish everything below one topic, the number of levels in that topic."""
_SHELLY_BRANCHES = ("online", "status", "events", "rpc", "command", "announce", "debug")


def list_device_branches(preset: str, topic: str) -> list[str]:
    """Return the topics at and below which the firmware publishes that has sent this recognized topic."""
    levels = topic.split("/")
    branches = []
    if preset in _DEVICE_DEPTHS:
        branches = [levels[: _DEVICE_DEPTHS[preset]]]
    elif preset == "tasmota":
        branches = [[prefix, *levels[1:-1]] for prefix in ("tele", "stat")]
    elif preset == "victron":
        branches = [[prefix, levels[1]] for prefix in ("N", "R", "W")]
    elif preset == "shelly":
        device = levels[:-1] if levels[-1] == "online" else levels[:-2]
        branches = [[*device, name] for name in _SHELLY_BRANCHES]
    elif preset == "esphome":
        branches = [[*levels[:-3], name] for name in ("status", "debug", *ESPHOME_COMPONENTS)]
    elif preset == "zigbee2mqtt":
        branches = [[levels[0], "bridge"], [*levels, "availability"]]
    elif preset == "ruuvi":
        branches = [[*levels[:2], "gw_status"]]
    elif preset == "openmqttgateway":
        gateway = [*takewhile(lambda level: not level.endswith("toMQTT"), levels)]
        names = (levels[len(gateway)], "LWT", "version", "commands", "SYStoMQTT", "RLStoMQTT")
        branches = [[*gateway, name] for name in names]
    elif preset == "zwave":
        command_class = [*takewhile(lambda level: not level.startswith("endpoint_"), levels)]
        branches = [command_class[:-1], [levels[0], "_CLIENTS"], [levels[0], "_EVENTS"], [levels[0], "driver"]]
    return ["/".join(branch) for branch in branches]
