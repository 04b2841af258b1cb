"""Parse a payload as strict JSON or as a plain value, and look up its fields by path. No I/O."""

import json
import math
import re
from typing import Any

from edgewater.errors import DecodeError, quote_value
from edgewater.limits import KIB

DEPTH_MAX = 16
PAYLOAD_BYTES_MAX = 500 * KIB
"""A dead letter keeps more than this, so a payload that was cut there is too large to be replayed."""
_BINARY = re.compile(r"[\x00\x01\x05-\x08\x0e-\x1a]|\A[\x00-\x1f]+\Z")
"""Control characters, except for those that terminals, serial devices and barcode readers put into text."""


class BinaryPayloadError(DecodeError):
    """A payload that should be text is binary."""


def check_payload_size(payload: bytes, bytes_max: int) -> None:
    if len(payload) > bytes_max:
        raise DecodeError(f"payload of {len(payload)} bytes; payload_bytes_max is {bytes_max}")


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


def to_json_float(number: float) -> float | str | None:
    """Return the value that `parse_payload()` gives for this float, which differs for NaN and the infinities."""
    return number if math.isfinite(number) else _CONSTANTS[json.dumps(number)]


def decode_text(payload: bytes) -> str:
    """Return the payload as text without padding. Raise BinaryPayloadError if it is not UTF-8, or starts with NUL."""
    if payload[:1] == b"\0":  # Without its zeros, the long 50 would be the text "2".
        raise BinaryPayloadError("payload starts with a zero byte, so it is binary")
    try:
        return payload.decode().strip(_PADDING)
    except UnicodeDecodeError as error:
        raise BinaryPayloadError(f"payload is not UTF-8 text (byte {error.start}), so it is binary") from None


def parse_payload(payload: bytes) -> Any:
    """Return the parsed JSON, or the text itself if it is not JSON. Raise DecodeError if the payload is malformed.

    An empty payload, which clears a retained message, gives None.
    """
    text = decode_text(payload)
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
        if _BINARY.search(text):
            raise BinaryPayloadError("payload has control characters, so it is binary") from None
        if text[0] not in '{["':
            return text  # It was not meant to be JSON.
        where = ""
        if isinstance(error, json.JSONDecodeError):
            where = f" ({error.msg.removesuffix(' at')} at character {error.pos})"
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
