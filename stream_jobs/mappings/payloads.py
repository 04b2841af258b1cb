"""A payload as JSON, read exactly, or as the plain value that it is; and its fields by their path. Pure."""

from __future__ import annotations

import json
from typing import Any

from edgewater.errors import DecodeError, quoted

__all__ = ["DEPTH_MAX", "find", "parsed"]

DEPTH_MAX = 16


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) != len(pairs):
        seen: set[str] = set()
        for name, _ in pairs:
            if name in seen:
                raise DecodeError(f"field {quoted(name)} is there twice")
            seen.add(name)
    return found


_CONSTANTS = {"NaN": None, "Infinity": "Infinity", "-Infinity": "-Infinity"}
"""What Python's and JavaScript's writers add to JSON; as text, infinity is no number that is too long."""
_AROUND = " \t\r\n\0\ufeff"
"""What stands around a payload: firmware written in C may send the zero byte that ends its text."""
_json = json.JSONDecoder(object_pairs_hook=_object, parse_constant=_CONSTANTS.__getitem__)


def parsed(payload: bytes) -> Any:
    """The payload as JSON has it; other text as it is, None for an empty payload, which clears a retained message."""
    try:
        text = payload.decode().strip(_AROUND)
    except UnicodeDecodeError as error:
        raise DecodeError(f"payload is not UTF-8 text (byte {error.start})") from None
    if not text:
        return None
    try:
        value, end = _json.raw_decode(text)
        if end == len(text):
            return value
        raise json.JSONDecodeError("Extra data", text, end)
    except RecursionError:
        raise DecodeError(f"payload is nested deeper than {DEPTH_MAX} levels") from None
    except ValueError as error:
        if text[0] not in '{["':
            return text
        where = f" ({error.msg} at character {error.pos})" if isinstance(error, json.JSONDecodeError) else ""
        raise DecodeError(f"payload is neither JSON{where} nor a plain value") from None


def find(value: Any, path: str) -> Any:
    """The field at `a.b.0`, or None."""
    while path:
        if isinstance(value, dict):
            if path in value:
                return value[path]
            first, _, path = path.partition(".")
            value = value.get(first)
        elif isinstance(value, list):
            first, _, path = path.partition(".")
            value = value[int(first)] if first.isdecimal() and len(first) < 6 and int(first) < len(value) else None
        else:
            return None
    return value
