"""SenML (RFC 8428): what a record of a sensor leaves out stands in those before it, as base name, time and unit.

    [{"bn": "urn:dev:ow:10e2073a01080063:", "bt": 1276020076, "n": "voltage", "v": 120.1},
     {"n": "current", "t": -5, "v": 1.2}]

A record's full name tells its device and its reading; without a name before it, the whole name does.
"""

from __future__ import annotations

import re
from typing import Any

from edgewater.errors import DecodeError, quoted

from .topic_patterns import Template

__all__ = ["SENML_NAME", "is_senml", "senml"]

SENML_NAME = Template("{field:name}")

_RELATIVE_BELOW_S = 1 << 28
"""RFC 8428, 4.5.3: a smaller time is relative to now."""
_URN = re.compile(r"urn:dev:[a-z0-9]+:", re.IGNORECASE)
_VALUES = ("v", "vb", "vs", "vd")
_MEANT = frozenset({*_VALUES, "s", "bn", "bt", "bu", "bv"})
"""A record has one of these."""


def is_senml(value: Any) -> bool:
    """Whether the payload is a SenML pack: an array of records, of which the first has a name or a base name."""
    if not (isinstance(value, list) and value and isinstance(value[0], dict)):
        return False
    first = value[0]
    named = isinstance(first.get("bn", first.get("n")), str)
    return named and all(isinstance(one, dict) and not one.keys().isdisjoint(_MEANT) for one in value)


def _number(record: dict[str, Any], key: str, default: float) -> float:
    value = record.get(key, default)
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise DecodeError(f"SenML field {key} is {quoted(value)}; it is a number")
    return value


def _text(record: dict[str, Any], key: str, default: str) -> str:
    value = record.get(key, default)
    if not isinstance(value, str):
        raise DecodeError(f"SenML field {key} is {quoted(value)}; it is text")
    return value


def senml(topic: str, value: Any, received_us: int) -> list[Any]:
    """The records, resolved: `device` (the topic's last level where no name says it), `name`, `value`, and `time`."""
    found = []
    base_name, base_time, base_value, base_unit = "", 0.0, 0.0, ""
    for record in value if isinstance(value, list) else [value]:
        if not isinstance(record, dict):
            raise DecodeError(f"{quoted(record)} is no SenML record")
        base_name, base_unit = _text(record, "bn", base_name), _text(record, "bu", base_unit)
        base_time, base_value = _number(record, "bt", base_time), _number(record, "bv", base_value)
        key = next((key for key in _VALUES if key in record), None)
        if key is None:
            continue
        measured = _number(record, "v", 0) + base_value if key == "v" and base_value else record[key]
        device, name = _names(base_name, _text(record, "n", ""), _text(record, "u", base_unit))
        time_s = base_time + _number(record, "t", 0)
        time_us = None
        if time_s:
            time_us = round(time_s * 1e6) + (received_us if time_s < _RELATIVE_BELOW_S else 0)
        found.append({"device": device or topic.rpartition("/")[2], "name": name, "value": measured, "time": time_us})
    return found


def _names(base: str, name: str, unit: str) -> tuple[str, str]:
    """(device, reading) by a record's base name and name; the device is "" where none of them says it."""
    urn = None if base else _URN.match(name)
    if urn is not None:
        # urn:dev:ow:10e2073a01080063 or urn:dev:ow:10e2073a01080063:temperature
        base, _, name = name[urn.end() :].partition(":")
    return _URN.sub("", base).strip(":/_-. "), name.strip("/") or unit or "value"
