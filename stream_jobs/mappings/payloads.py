"""Parse a payload as strict JSON or as a plain value, and look up its fields by path. No I/O."""

from __future__ import annotations

import json
from typing import Any

from edgewater.errors import DecodeError, quote_value

__all__ = ["DEPTH_MAX", "find_field", "parse_payload"]

DEPTH_MAX = 16


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object, and raise DecodeError if a key occurs twice."""
    fields = dict(pairs)
    if len(fields) != len(pairs):
        seen: set[str] = set()
        for name, _ in pairs:
            if name in seen:
                raise DecodeError(f"field {quote_value(name)} is there twice")
            seen.add(name)
    return fields


_CONSTANTS = {"NaN": None, "Infinity": "Infinity", "-Infinity": "-Infinity"}
"""The non-standard constants that Python and JavaScript write. Infinity stays a string, to distinguish it from an
overflow.
"""
_PADDING = " \t\r\n\0\ufeff"
"""The characters that are stripped from a payload. Firmware written in C may send its string's terminating zero byte.
"""
_json = json.JSONDecoder(object_pairs_hook=_build_object, parse_constant=_CONSTANTS.__getitem__)


def parse_payload(payload: bytes) -> Any:
    """Return the parsed JSON, or the text itself if it is not JSON. Raise DecodeError if the payload is malformed.

    An empty payload, which clears a retained message, gives None.
    """
    try:
        text = payload.decode().strip(_PADDING)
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


def find_field(value: Any, path: str) -> Any:
    """Return the field at a dotted path such as `a.b.0`, or None."""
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
