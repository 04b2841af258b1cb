"""Formats of other systems that a template cannot say: each function turns a payload into the messages in it.

A message is `device`, `name` (of the reading, or "" where `value` is an object with names), `time` and `value`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from edgewater.errors import DecodeError, quoted

__all__ = [
    "chirpstack",
    "cloudevents",
    "homie",
    "meshtastic",
    "neuron",
    "openmqttgateway",
    "rtl_433",
    "shelly_status",
    "telegraf",
    "things_network",
    "thingsboard",
    "zwave",
]


def _message(device: object, value: object, *, name: str = "", time: object = None) -> dict[str, Any]:
    return {"device": str(device), "name": name, "time": time, "value": value}


def _object(value: object, what: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise DecodeError(f"{what} is {quoted(value)}; it is an object")
    return value


def _objects(value: object, what: str) -> list[dict[str, Any]]:
    return [_object(one, what) for one in (value if isinstance(value, list) else [value])]


def _best(received: Iterable[dict[str, Any]], *names: str) -> dict[str, Any]:
    """How well the gateway that heard the device best heard it."""
    best = max(received, key=lambda one: one.get("rssi", -999), default={})
    return {name.removeprefix("loRa").lower(): best[name] for name in names if name in best}


def shelly_status(topic: str, value: Any, _received_us: int) -> list[Any]:
    """DEVICE/status/switch:0 has the object that DEVICE/events/rpc has under that name."""
    *device, _status, component = topic.split("/")
    return [_message("-".join(device), value, name=component)]


def openmqttgateway(topic: str, value: Any, _received_us: int) -> list[Any]:
    """.../GATEWAY/BTtoMQTT/ID, also of Theengs Gateway; the gateways' own topics are passed over."""
    levels = topic.split("/")
    kind = next((number for number, level in enumerate(levels) if level.endswith("toMQTT")), None)
    if kind is None or levels[kind] in ("SYStoMQTT", "MQTTtoMQTT") or not isinstance(value, dict):
        return []
    return [_message(levels[-1] if kind < len(levels) - 1 else value.get("id", levels[kind - 1]), value)]


def thingsboard(topic: str, value: Any, _received_us: int) -> list[Any]:
    """v1/devices/me/telemetry: values, or {"ts": ..., "values": {...}}; v1/gateway/telemetry has such by device."""
    levels = topic.split("/")
    if levels[-1] != "telemetry":
        return []
    gateway = levels[-2] == "gateway"
    found = []
    for device, said in _object(value, "telemetry").items() if gateway else [(levels[-2], value)]:
        for one in _objects(said, "telemetry"):
            inside = isinstance(one.get("values"), dict)
            found.append(_message(device, one["values"] if inside else one, time=one.get("ts") if inside else None))
    return found


def telegraf(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Telegraf's JSON: {"name", "tags", "fields", "timestamp"}, one or several in `metrics`. Tags tell series apart."""
    found = []
    for one in _objects(value.get("metrics", value) if isinstance(value, dict) else value, "metric"):
        tags = dict(_object(one.get("tags", {}), "tags"))
        device = tags.pop("host", "") or topic.rpartition("/")[2]
        name = ".".join(str(part) for part in (one.get("name"), *(tags[key] for key in sorted(tags))) if part)
        found.append(_message(device, one.get("fields"), name=name, time=one.get("timestamp")))
    return found


def things_network(topic: str, value: Any, _received_us: int) -> list[Any]:
    """v3/APPLICATION/devices/DEVICE/up: what the payload formatter decoded, and how well it was received."""
    uplink = _object(value, "uplink").get("uplink_message")
    if not isinstance(uplink, dict):
        return []
    received = _objects(uplink.get("rx_metadata", []), "rx_metadata")
    time = value.get("received_at") or uplink.get("received_at") or next((one.get("time") for one in received), None)
    decoded = _object(uplink.get("decoded_payload") or {}, "decoded_payload")
    return [_message(topic.split("/")[3], {**_best(received, "rssi", "snr"), **decoded}, time=time)]


def chirpstack(topic: str, value: Any, _received_us: int) -> list[Any]:
    """application/ID/device/EUI/event/up|status|location, of versions 3 and 4."""
    levels, event = topic.split("/"), _object(value, "event")
    time = event.get("time") or event.get("timestamp")
    if levels[-1] == "up":
        received = _best(_objects(event.get("rxInfo", []), "rxInfo"), "rssi", "snr", "loRaSNR")
        said = {**received, **_object(event.get("object") or {}, "object")}
    elif levels[-1] == "status":
        said = {name: event[name] for name in ("margin", "batteryLevel", "externalPowerSource") if name in event}
    elif levels[-1] == "location":
        said = {name: one for name, one in _object(event.get("location", {}), "location").items() if name != "source"}
    else:
        return []
    return [_message(levels[3], said, time=time)]


def cloudevents(topic: str, value: Any, _received_us: int) -> list[Any]:
    """The data of an event; its source is the device."""
    found = []
    for event in _objects(value, "event"):
        data = event.get("data")
        device = str(event.get("source", "")).strip("/") or topic.rpartition("/")[2]
        found.append(_message(device, data, name="" if isinstance(data, dict) else "data", time=event.get("time")))
    return found


def homie(topic: str, value: Any, _received_us: int) -> list[Any]:
    """homie/5/DEVICE/NODE/PROPERTY, before version 5 without the 5; what begins with $ describes, `set` commands."""
    levels = topic.split("/")[1:]
    device, *name = levels[1:] if levels[:1] == ["5"] else levels or [""]
    if len(name) != 2 or any(level.startswith("$") for level in levels):
        return []
    return [_message(device, value, name="/".join(name))]


def neuron(_topic: str, value: Any, _received_us: int) -> list[Any]:
    """A group of EMQX Neuron's tags, in each of its two formats; groups may have tags of one name."""
    said = _object(value, "group")
    values = said.get("values")
    if values is None:
        tags = _objects(said.get("tags", []), "tag")
        values = {str(one.get("name")): one["value"] for one in tags if "value" in one}
    return [_message(said.get("node", ""), values, name=str(said.get("group", "")), time=said.get("timestamp"))]


def meshtastic(_topic: str, value: Any, _received_us: int) -> list[Any]:
    """msh/REGION/2/json/CHANNEL/!GATEWAY: the device is who sent it first, as its eight digits."""
    packet = _object(value, "packet")
    sender, said = packet.get("from"), packet.get("payload")
    if not isinstance(sender, int) or not isinstance(said, dict) or packet.get("type") == "nodeinfo":
        return []
    return [_message(f"{sender:08x}", said, time=packet.get("timestamp"))]


def rtl_433(topic: str, value: Any, _received_us: int) -> list[Any]:
    """rtl_433/HOST/events: a number is unique for its model only."""
    said = _object(value, "event")
    parts = [str(said[name]) for name in ("model", "id") if name in said]
    return [_message("-".join(parts) or topic.split("/")[1], said, time=said.get("time"))] if parts else []


def zwave(topic: str, value: Any, _received_us: int) -> list[Any]:
    """zwave/[LOCATION/]NODE/CLASS/endpoint_0/PROPERTY[/KEY] of Z-Wave JS UI, as an object or a plain value."""
    levels = topic.split("/")
    at = next((number for number, level in enumerate(levels) if level.startswith("endpoint_")), None)
    if at is None or at < 3 or at == len(levels) - 1:
        return []
    name = "/".join(levels[at + 1 :] if levels[at] == "endpoint_0" else levels[at:])
    inside = isinstance(value, dict) and "value" in value
    return [_message(levels[at - 2], value["value"] if inside else value, name=name, time=inside and value.get("time"))]
