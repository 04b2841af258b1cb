"""Parse SenML (RFC 8428), in which a record inherits the base name, time, unit and value from earlier records.

    [{"bn": "urn:dev:ow:10e2073a01080063:", "bt": 1276020076, "n": "voltage", "v": 120.1},
     {"n": "current", "t": -5, "v": 1.2}]

The base name gives the device, and the name gives the reading. Without a base name, a name that is a device URN gives
both. A record's sum is the reading NAME.sum.
"""

import math
import re
from typing import Any

from edgewater.errors import DecodeError, quote_value

from .vendor_records import VendorRecord

_RELATIVE_BELOW_S = 1 << 28
"""RFC 8428, 4.5.3: a smaller time is relative to now."""
_URN = re.compile(r"urn:dev:[a-z0-9]+:", re.IGNORECASE)
_TOO_LARGE = "a SenML record has a time, value or sum beyond what float64 can hold"
_VALUE_KEYS = ("v", "vb", "vs", "vd")
_RECORD_KEYS = frozenset({*_VALUE_KEYS, "s", "bn", "bt", "bu", "bv"})
"""Every record has at least one of these keys."""


def is_senml(value: Any) -> bool:
    """Return True if the payload is a SenML pack: an array of records whose first has a name or a base name."""
    if not (isinstance(value, list) and value and isinstance(value[0], dict)):
        return False
    first = value[0]
    named = isinstance(first.get("bn", first.get("n")), str)
    return named and all(isinstance(record, dict) and not record.keys().isdisjoint(_RECORD_KEYS) for record in value)


def _get_number(record: dict[str, Any], key: str, default: float) -> float:
    value = record.get(key, default)
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise DecodeError(f"SenML field {key} is {quote_value(value)}; it is a number")
    return value


def _get_text(record: dict[str, Any], key: str, default: str) -> str:
    value = record.get(key, default)
    if not isinstance(value, str):
        raise DecodeError(f"SenML field {key} is {quote_value(value)}; it is text")
    return value


def unpack_senml(topic: str, value: Any, received_us: int) -> list[Any]:
    """Resolve the records into messages with `device`, `name`, `value` and `time`.

    If the names do not give a device, it is the last level of the topic.
    """
    records = value if isinstance(value, list) else [value]
    try:
        return _resolve_records(topic, records, received_us)
    except OverflowError:
        raise DecodeError(_TOO_LARGE) from None


def _resolve_records(topic: str, records: list[Any], received_us: int) -> list[VendorRecord]:
    messages = []
    base_name = ""
    base_time = 0.0
    base_value = 0.0
    base_sum = 0
    base_unit = ""

    for record in records:
        if not isinstance(record, dict):
            raise DecodeError(f"{quote_value(record)} is not a SenML record")
        base_name = _get_text(record, "bn", base_name)
        base_unit = _get_text(record, "bu", base_unit)
        base_time = _get_number(record, "bt", base_time)
        base_value = _get_number(record, "bv", base_value)
        base_sum = record.get("bs", base_sum)

        key = next((key for key in _VALUE_KEYS if key in record), None)
        if key is None and "s" not in record:
            continue  # The record only sets base fields.

        device, name = _split_name(base_name, _get_text(record, "n", ""), _get_text(record, "u", base_unit))
        time_s = base_time + _get_number(record, "t", 0)
        if not math.isfinite(time_s):
            raise DecodeError(_TOO_LARGE)
        time_us = None
        if time_s:
            time_us = round(time_s * 1e6)
            if time_s < _RELATIVE_BELOW_S:
                time_us += received_us
        device = device or topic.rpartition("/")[2]

        if key is not None:
            measured = record[key]
            if key == "v" and base_value:
                measured = _get_number(record, "v", 0) + base_value
            messages.append(VendorRecord(device, measured, name=name, time=time_us, source=record, places=(key,)))
        if (total := record.get("s")) is not None:
            if isinstance(total, (int, float)) and isinstance(base_sum, (int, float)):
                total += base_sum
            messages.append(VendorRecord(device, total, name=f"{name}.sum", time=time_us, places=("s",)))
    return messages


def _split_name(base: str, name: str, unit: str) -> tuple[str, str]:
    """Return (device, reading) for a record's base name and name. The device is "" if neither contains one."""
    urn = None if base else _URN.match(name)
    if urn is not None:
        # urn:dev:ow:10e2073a01080063 or urn:dev:ow:10e2073a01080063:temperature
        base, _, name = name[urn.end() :].partition(":")
    return _URN.sub("", base).strip(":/_-. "), name.strip("/") or unit or "value"
