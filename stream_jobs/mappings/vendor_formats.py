"""Unpack the vendor formats that templates cannot describe. Each function splits a payload into messages.

A message is a dict with `device`, `name`, `time` and `value`. `name` is the name of the reading, or "" if `value` is an
object whose fields have their own names.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from edgewater.errors import DecodeError, quote_value

from .series_names import SeriesNaming

__all__ = [
    "unpack_chirpstack",
    "unpack_cloudevents",
    "unpack_homie",
    "unpack_meshtastic",
    "unpack_neuron",
    "unpack_openmqttgateway",
    "unpack_rtl_433",
    "unpack_shelly_status",
    "unpack_telegraf",
    "unpack_things_network",
    "unpack_thingsboard",
    "unpack_zwave",
]


def _make_message(device: object, value: object, *, name: str = "", time: object = None) -> dict[str, Any]:
    return {"device": str(device), "name": name, "time": time, "value": value}


def _require_object(value: object, label: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise DecodeError(f"{label} is {quote_value(value)}; it is an object")
    return value


def _require_objects(value: object, label: str) -> list[dict[str, Any]]:
    return [_require_object(item, label) for item in (value if isinstance(value, list) else [value])]


def _best_signal(receptions: Iterable[dict[str, Any]], *names: str) -> dict[str, Any]:
    """Return the signal quality fields `names` of the gateway that received the device with the highest RSSI."""
    best = max(receptions, key=lambda reception: reception.get("rssi", -999), default={})
    return {name.removeprefix("loRa").lower(): best[name] for name in names if name in best}


def unpack_shelly_status(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack DEVICE/status/switch:0, whose payload is the object that DEVICE/events/rpc has under that name."""
    *device, _status, component = topic.split("/")
    return [_make_message("-".join(device), value, name=component)]


def unpack_openmqttgateway(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack .../GATEWAY/BTtoMQTT/ID of OpenMQTTGateway and Theengs Gateway. The gateways' own topics are skipped."""
    levels = topic.split("/")
    protocol_level = next((number for number, level in enumerate(levels) if level.endswith("toMQTT")), None)
    if protocol_level is None or levels[protocol_level] in ("SYStoMQTT", "MQTTtoMQTT") or not isinstance(value, dict):
        return []
    return [
        _make_message(
            levels[-1] if protocol_level < len(levels) - 1 else value.get("id", levels[protocol_level - 1]), value
        )
    ]


def unpack_thingsboard(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack v1/devices/me/telemetry, which has either values or {"ts": ..., "values": {...}}.

    v1/gateway/telemetry has the same for each of several devices.
    """
    levels = topic.split("/")
    if levels[-1] != "telemetry":
        return []
    is_gateway = levels[-2] == "gateway"
    messages = []
    for device, telemetry in _require_object(value, "telemetry").items() if is_gateway else [(levels[-2], value)]:
        for entry in _require_objects(telemetry, "telemetry"):
            is_wrapped = isinstance(entry.get("values"), dict)
            messages.append(
                _make_message(
                    device, entry["values"] if is_wrapped else entry, time=entry.get("ts") if is_wrapped else None
                )
            )
    return messages


_ALL_TAGS = SeriesNaming()


def unpack_telegraf(topic: str, value: Any, _received_us: int, naming: SeriesNaming = _ALL_TAGS) -> list[Any]:
    """Unpack Telegraf's {"name", "tags", "fields", "timestamp"}, alone or as a list in `metrics`.

    The tag `host` is the device. The other tags become part of the reading's name, to keep the series apart.
    """
    messages = []
    for metric in _require_objects(value.get("metrics", value) if isinstance(value, dict) else value, "metric"):
        tags = dict(_require_object(metric.get("tags", {}), "tags"))
        device = tags.pop("host", "") or topic.rpartition("/")[2]
        name = naming.format_name(metric.get("name"), tags)
        messages.append(_make_message(device, metric.get("fields"), name=name, time=metric.get("timestamp")))
    return messages


def unpack_things_network(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack v3/APPLICATION/devices/DEVICE/up into the output of the payload formatter and the signal quality."""
    uplink = _require_object(value, "uplink").get("uplink_message")
    if not isinstance(uplink, dict):
        return []
    receptions = _require_objects(uplink.get("rx_metadata", []), "rx_metadata")
    time = (
        value.get("received_at")
        or uplink.get("received_at")
        or next((reception.get("time") for reception in receptions), None)
    )
    decoded = _require_object(uplink.get("decoded_payload") or {}, "decoded_payload")
    levels = topic.split("/")
    if len(levels) == 5 and levels[2] == "devices" and levels[4] == "up":
        device: Any = levels[3]
    else:  # A webhook has any path.
        device = _require_object(value.get("end_device_ids"), "end_device_ids").get("device_id")
    return [_make_message(device, {**_best_signal(receptions, "rssi", "snr"), **decoded}, time=time)]


def unpack_chirpstack(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack application/ID/device/EUI/event/up|status|location of ChirpStack 3 and 4."""
    levels = topic.split("/")
    event = _require_object(value, "event")
    time = event.get("time") or event.get("timestamp") or event.get("publishedAt")
    if levels[-1] == "up":
        signal = _best_signal(_require_objects(event.get("rxInfo", []), "rxInfo"), "rssi", "snr", "loRaSNR")
        # Version 3 may send the object as text, which the format json-in-string parses.
        parsed = event.get("objectJSON") if isinstance(event.get("objectJSON"), dict) else {}
        readings = {**signal, **_require_object(event.get("object") or parsed, "object")}
    elif levels[-1] == "status":
        readings = {name: event[name] for name in ("margin", "batteryLevel", "externalPowerSource") if name in event}
    elif levels[-1] == "location":
        readings = {
            name: coordinate
            for name, coordinate in _require_object(event.get("location", {}), "location").items()
            if name != "source"
        }
    else:
        return []
    return [_make_message(levels[3], readings, time=time)]


def unpack_cloudevents(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack the `data` of each event, with its `source` as the device."""
    messages = []
    for event in _require_objects(value, "event"):
        data = event.get("data")
        device = str(event.get("source", "")).strip("/") or topic.rpartition("/")[2]
        messages.append(
            _make_message(device, data, name="" if isinstance(data, dict) else "data", time=event.get("time"))
        )
    return messages


def unpack_homie(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack homie/5/DEVICE/NODE/PROPERTY (without the 5 in older versions). Skip `$` metadata and `set` commands."""
    levels = topic.split("/")[1:]
    device, *name = levels[1:] if levels[:1] == ["5"] else levels or [""]
    if len(name) != 2 or any(level.startswith("$") for level in levels):
        return []
    return [_make_message(device, value, name="/".join(name))]


def unpack_neuron(_topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack a tag group of EMQX Neuron in either format. The group prefixes the readings, as tag names may repeat."""
    group = _require_object(value, "group")
    values = group.get("values")
    if values is None:
        tags = _require_objects(group.get("tags", []), "tag")
        values = {str(tag.get("name")): tag["value"] for tag in tags if "value" in tag}
    return [_make_message(group.get("node", ""), values, name=str(group.get("group", "")), time=group.get("timestamp"))]


def unpack_meshtastic(_topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack msh/REGION/2/json/CHANNEL/!GATEWAY. The device is the original sender, as eight hexadecimal digits."""
    packet = _require_object(value, "packet")
    sender = packet.get("from")
    readings = packet.get("payload")
    if not isinstance(sender, int) or not isinstance(readings, dict) or packet.get("type") == "nodeinfo":
        return []
    return [_make_message(f"{sender:08x}", readings, time=packet.get("timestamp"))]


def unpack_rtl_433(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack rtl_433/HOST/events. The device is the model and the id, because ids are unique only within a model."""
    event = _require_object(value, "event")
    parts = [str(event[name]) for name in ("model", "id") if name in event]
    return [_make_message("-".join(parts) or topic.split("/")[1], event, time=event.get("time"))] if parts else []


def unpack_zwave(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack zwave/[LOCATION/]NODE/CLASS/endpoint_0/PROPERTY[/KEY] of Z-Wave JS UI, as an object or a plain value."""
    levels = topic.split("/")
    endpoint = next((number for number, level in enumerate(levels) if level.startswith("endpoint_")), None)
    if endpoint is None or endpoint < 3 or endpoint == len(levels) - 1:
        return []
    name = "/".join(levels[endpoint + 1 :] if levels[endpoint] == "endpoint_0" else levels[endpoint:])
    is_wrapped = isinstance(value, dict) and "value" in value
    return [
        _make_message(
            levels[endpoint - 2],
            value["value"] if is_wrapped else value,
            name=name,
            time=is_wrapped and value.get("time"),
        )
    ]
