"""Unpack the vendor formats that templates cannot describe. Each function splits a payload into records.

A message that is known to have no values, such as a command, gives no records. One that is not understood raises
DecodeError, so that it is kept as a dead letter.
"""

from typing import Any

from edgewater.errors import DecodeError, quote_value
from stream_jobs.ingest.mappings.decoding.series_names import SeriesNaming

from .vendor_records import VendorRecord, require_object, require_objects


def unpack_availability(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack Shelly's DEVICE/online or ESPHome's DEVICE/status. Other payloads there belong to other systems."""
    *device, name = topic.split("/")
    is_availability = isinstance(value, bool) if name == "online" else value in ("online", "offline")
    return [VendorRecord("-".join(device), value, name=name)] if is_availability else []


def unpack_shelly_status(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack DEVICE/status/switch:0, whose payload is the object that DEVICE/events/rpc has under that name."""
    *device, _status, component = topic.split("/")
    return [VendorRecord("-".join(device), value, name=component)]


def unpack_openmqttgateway(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack .../GATEWAY/BTtoMQTT/ID of OpenMQTTGateway and Theengs Gateway. The gateways' own topics are skipped."""
    levels = topic.split("/")
    protocol_level = next((number for number, level in enumerate(levels) if level.endswith("toMQTT")), None)
    if protocol_level is None or levels[protocol_level] in ("SYStoMQTT", "MQTTtoMQTT"):
        return []

    has_device_level = protocol_level < len(levels) - 1
    if not isinstance(value, dict):
        # With `valueAsATopic` and the like, a gateway repeats the fields of an object as plain values below its topic.
        if value is None or has_device_level:
            return []
        require_object(value, "the payload")

    if has_device_level:
        return [VendorRecord(levels[-1], value)]
    gateway = levels[protocol_level - 1]
    return [VendorRecord(value.get("id", gateway), value)]


def unpack_thingsboard(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack v1/devices/me/telemetry, which has either values or {"ts": ..., "values": {...}}.

    v1/gateway/telemetry has the same for each of several devices.
    """
    levels = topic.split("/")
    if levels[-1] != "telemetry":
        return []

    sender = levels[-2] if len(levels) > 1 else ""
    by_device = require_object(value, "telemetry") if sender == "gateway" else {sender: value}

    messages = []
    for device, telemetry in by_device.items():
        for entry in require_objects(telemetry, "telemetry"):
            if isinstance(entry.get("values"), dict):
                record = VendorRecord(device, entry["values"], time=entry.get("ts"), source=entry, places=("values",))
            else:
                record = VendorRecord(device, entry)
            messages.append(record)
    return messages


_ALL_TAGS = SeriesNaming()


def unpack_telegraf(topic: str, value: Any, _received_us: int, naming: SeriesNaming = _ALL_TAGS) -> list[Any]:
    """Unpack Telegraf's {"name", "tags", "fields", "timestamp"}, alone or as a list in `metrics`.

    The tag `host` is the device. The other tags become part of the reading's name, to keep the series apart.
    """
    if isinstance(value, dict):
        value = value.get("metrics", value)

    messages = []
    for metric in require_objects(value, "metric"):
        tags = dict(require_object(metric.get("tags", {}), "tags"))
        device = tags.pop("host", "") or topic.rpartition("/")[2]
        name = naming.format_name(metric.get("name"), tags)
        if metric and "fields" not in metric:
            raise DecodeError(f"the metric {quote_value(metric)} has no `fields`, so it is not in Telegraf's format")

        places = (str(metric.get("name")), "metrics.fields", "fields")
        messages.append(
            VendorRecord(
                device, metric.get("fields"), name=name, time=metric.get("timestamp"), source=metric, places=places
            )
        )
    return messages


def unpack_cloudevents(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack the `data` of each event, with its `source` as the device."""
    messages = []
    for event in require_objects(value, "event"):
        data = event.get("data")
        device = str(event.get("source", "")).strip("/") or topic.rpartition("/")[2]
        if event and event.keys().isdisjoint(("data", "data_base64", "specversion")):
            raise DecodeError(f"{quote_value(event)} has neither `data` nor `specversion`, so it is not a CloudEvent")

        encoded = event.get("data_base64")
        record = VendorRecord(
            device,
            data,
            name="" if isinstance(data, dict) else "data",
            time=event.get("time"),
            source=event,
            places=("data",),
            undecoded={"data_base64": str(encoded)} if encoded and data is None else {},
        )
        messages.append(record)
    return messages


def unpack_homie(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack homie/5/DEVICE/NODE/PROPERTY (without the 5 in older versions). Skip `$` metadata and `set` commands."""
    levels = topic.split("/")[1:]
    if levels[:1] == ["5"]:
        levels = levels[1:]
    if len(levels) != 3 or any(level.startswith("$") for level in levels):
        return []

    device, *name = levels
    return [VendorRecord(device, value, name="/".join(name))]


def unpack_neuron(_topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack a tag group of EMQX Neuron in either format. The group prefixes the readings, as tag names may repeat."""
    group = require_object(value, "group")
    values = group.get("values")
    if group and group.keys().isdisjoint(("values", "tags", "errors")):
        raise DecodeError(f"{quote_value(group)} has neither `values` nor `tags`, so it is not a group of Neuron")

    if values is None:
        tags = require_objects(group.get("tags", []), "tag")
        values = {str(tag.get("name")): tag["value"] for tag in tags if "value" in tag}
    name = str(group.get("group", ""))
    time = group.get("timestamp")
    return [VendorRecord(group.get("node", ""), values, name=name, time=time, source=group, places=("values",))]


def unpack_meshtastic(_topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack msh/REGION/2/json/CHANNEL/!GATEWAY. The device is the original sender, as eight hexadecimal digits.

    Each gateway that hears a packet publishes it. The reading `packet_id` tells those copies from new packets.
    """
    packet = require_object(value, "packet")
    sender = packet.get("from")
    readings = packet.get("payload")
    if not packet or packet.get("type") in ("nodeinfo", "sendtext", "sendposition") or _is_meshtastic_waypoint(packet):
        return []
    if not isinstance(sender, int):
        raise DecodeError(f"field from is {quote_value(sender)}; a packet of Meshtastic has its sender's number there")

    if readings not in (None, {}, []) and packet.get("id") is not None:
        fields = readings if isinstance(readings, dict) else {"payload": readings}
        readings = {**fields, "packet_id": packet["id"]}

    name = "" if isinstance(readings, dict) else "payload"
    time = packet.get("timestamp")
    return [VendorRecord(f"{sender:08x}", readings, name=name, time=time, source=packet, places=("payload",))]


def _is_meshtastic_waypoint(packet: dict[str, Any]) -> bool:
    """Return True for a place that the sender has marked on a map, which is not the sender's position."""
    if packet.get("type") == "position":
        # Older firmware gives waypoints this type too. Only they have the field `locked_to`.
        payload = packet.get("payload")
        return isinstance(payload, dict) and "locked_to" in payload
    return packet.get("type") == "waypoint"


def is_owntracks_waypoint(message: Any) -> bool:
    """Return True for the definition of a region, whose `lat` and `lon` are its center and not the phone's position."""
    return isinstance(message, dict) and message.get("_type") == "waypoint"


def unpack_rtl_433(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack rtl_433/HOST/events. The device is the model and the id, because ids are unique only within a model."""
    event = require_object(value, "event")
    parts = [str(event[name]) for name in ("model", "id") if name in event]
    if parts:
        return [VendorRecord("-".join(parts) or topic.split("/")[1], event, time=event.get("time"))]
    # The receiver's own log, statistics and changes of frequency are on the same topic.
    if event and event.keys().isdisjoint(("msg", "frames", "center_frequency")):
        raise DecodeError(f"the event {quote_value(event)} has neither `model` nor `id`, so its device is not known")
    return []


def unpack_zwave(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack zwave/[LOCATION/]NODE/CLASS/endpoint_0/PROPERTY[/KEY] of Z-Wave JS UI, as an object or a plain value."""
    levels = topic.split("/")
    endpoint = next((number for number, level in enumerate(levels) if level.startswith("endpoint_")), None)
    if endpoint is None or endpoint < 3 or endpoint == len(levels) - 1:
        return []

    device = levels[endpoint - 2]
    name = "/".join(levels[endpoint + 1 :] if levels[endpoint] == "endpoint_0" else levels[endpoint:])
    if isinstance(value, dict) and "value" in value:
        return [
            VendorRecord(device, value["value"], name=name, time=value.get("time"), source=value, places=("value",))
        ]
    return [VendorRecord(device, value, name=name, time=False)]
