"""Unpack the events of the LoRaWAN servers The Things Stack and ChirpStack, from MQTT or from their webhooks. No I/O.

The values of an uplink are what the server's payload formatter has decoded, and the signal quality. Joins,
acknowledgements and the like give no records.
"""

import base64
import re
from collections.abc import Iterable
from typing import Any

from edgewater.errors import DecodeError, quote_value
from stream_jobs.ingest.mappings.decoding.payloads import find_field, parse_payload

from .vendor_records import VendorRecord, require_object, require_objects

_STATUS_FIELDS = ("margin", "batteryLevel", "externalPowerSource")
_UPLINK_FIELDS = ("object", "objectJSON", "data", "fPort")
_BASE64_EUI = re.compile(r"[A-Za-z0-9+/]{11}=")


def _find_best_signal(receptions: Iterable[dict[str, Any]], *names: str) -> dict[str, Any]:
    """Return the signal quality fields `names` of the gateway that received the device with the highest RSSI."""
    best = max(receptions, key=_get_rssi, default={})
    return {name.removeprefix("loRa").lower(): best[name] for name in names if name in best}


def _get_rssi(reception: dict[str, Any]) -> float:
    rssi = reception.get("rssi")
    return rssi if isinstance(rssi, (int, float)) else -999


def _find_undecoded(event: dict[str, Any], path: str, decoded: dict[str, Any]) -> dict[str, str]:
    encoded = find_field(event, path)
    return {path: str(encoded)} if encoded and not decoded else {}


def unpack_things_network(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack v3/APPLICATION/devices/DEVICE/up, or a request of the webhook."""
    event = require_object(value, "uplink")
    uplink = event.get("uplink_message")
    if not isinstance(uplink, dict):
        if event and "end_device_ids" not in event:
            raise DecodeError(f"{quote_value(event)} has no `uplink_message`, so it is not from The Things Stack")
        return []  # This is another event, such as a join.

    levels = topic.split("/")
    if len(levels) == 5 and levels[2] == "devices" and levels[4] == "up":
        device: Any = levels[3]
    else:  # A webhook has any path.
        device = require_object(event.get("end_device_ids"), "end_device_ids").get("device_id")
    receptions = require_objects(uplink.get("rx_metadata", []), "rx_metadata")
    time = (
        event.get("received_at")
        or uplink.get("received_at")
        or next((reception.get("time") for reception in receptions), None)
    )

    decoded = require_object(uplink.get("decoded_payload") or {}, "decoded_payload")
    record = VendorRecord(
        device,
        _find_best_signal(receptions, "rssi", "snr") | decoded,
        time=time,
        source=event,
        places=("decoded_payload", "uplink_message.decoded_payload"),
        undecoded=_find_undecoded(event, "uplink_message.frm_payload", decoded),
    )
    return [record]


def unpack_chirpstack(topic: str, value: Any, _received_us: int) -> list[Any]:
    """Unpack application/ID/device/EUI/event/up|status|location of ChirpStack 3 and 4, or a request of the webhook."""
    event = require_object(value, "event")
    levels = topic.split("/")
    if len(levels) == 6 and levels[2] == "device" and levels[4] == "event":
        device, kind = levels[3], levels[5]
    else:
        device, kind = _find_device_eui(event), _classify_event(event)
    time = event.get("time") or event.get("timestamp") or event.get("publishedAt")
    event = _drop_unknown_battery_level(event)

    if kind == "up":
        return [_unpack_chirpstack_uplink(device, event, time)]
    if kind == "status":
        return [VendorRecord(device, _select_status(event), time=time, source=event)]
    if kind == "location":
        location = require_object(event.get("location", {}), "location")
        readings = {name: coordinate for name, coordinate in location.items() if name != "source"}
        return [VendorRecord(device, readings, time=time, source=event, places=("location",))]
    return []


def _drop_unknown_battery_level(event: dict[str, Any]) -> dict[str, Any]:
    """Remove the 0 that ChirpStack sends for a device that cannot measure its battery, or has external power.

    It is removed from the event itself, because `fields` and `columns` can name any part of that.
    """
    if event.get("batteryLevelUnavailable") or event.get("externalPowerSource"):
        return {name: value for name, value in event.items() if name != "batteryLevel"}
    return event


def _select_status(event: dict[str, Any]) -> dict[str, Any]:
    return {name: event[name] for name in _STATUS_FIELDS if name in event}


def _unpack_chirpstack_uplink(device: str, event: dict[str, Any], time: object) -> VendorRecord:
    signal = _find_best_signal(require_objects(event.get("rxInfo", []), "rxInfo"), "rssi", "snr", "loRaSNR")
    decoded = event.get("object")
    if not decoded:
        # Version 3 sends the object as text.
        decoded = event.get("objectJSON")
        if isinstance(decoded, str):
            decoded = parse_payload(decoded.encode("utf-8", "surrogatepass"))
    decoded = require_object(decoded or {}, "object")
    undecoded = _find_undecoded(event, "data", decoded)
    readings = signal | _select_status(event) | decoded
    return VendorRecord(device, readings, time=time, source=event, places=("objectJSON", "object"), undecoded=undecoded)


def _find_device_eui(event: dict[str, Any]) -> str:
    """Return the device as MQTT topics have it, in hexadecimal. Version 3 may send it as base64."""
    eui = find_field(event, "deviceInfo.devEui") or event.get("devEUI")
    if not isinstance(eui, str):
        raise DecodeError(f"{quote_value(event)} has no deviceInfo.devEui, so it is not an event of ChirpStack")
    return base64.b64decode(eui).hex() if _BASE64_EUI.fullmatch(eui) else eui


def _classify_event(event: dict[str, Any]) -> str:
    """Return "up", "status", "location" or "" for another event.

    The webhook also says this in `?event=`, but a dead letter keeps only the body, and a replay must agree.
    """
    if "integrationName" in event or "gwCnt" in event:  # These have an `object` and a `margin` of their own.
        return ""
    if any(name in event for name in _UPLINK_FIELDS):  # An uplink may also have the fields of the other kinds.
        return "up"
    if "location" in event:
        return "location"
    if any(name in event for name in _STATUS_FIELDS):
        return "status"
    # A join of version 3 has `rxInfo` too, but no frame counter.
    is_empty_uplink = "rxInfo" in event and ("fCnt" in event or "deviceInfo" in event)
    return "up" if is_empty_uplink else ""
