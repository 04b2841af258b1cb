"""Parse MessagePack, CBOR and JSON inside strings into the values that JSON would give. No I/O.

Keys become strings, and timestamps become ISO 8601. A value that JSON has no equivalent for becomes `bytes`, which the
mapping reports as left out.

Limits: DEPTH_MAX levels of nesting. No value is larger than its encoding, because CBOR's references are not followed.
"""

import datetime as dt
import io
from collections.abc import Callable
from typing import Any

import msgspec

from edgewater.errors import DecodeError, quote_value
from edgewater.protocol.decode_errors import DECODE_ERRORS
from stream_jobs.ingest.mappings.decoding.payloads import DEPTH_MAX, parse_payload, to_json_float

_UNSUPPORTED = b""
_BIGNUM_BYTES_MAX = 32
_SENML_LABELS = {
    -1: "bver", -2: "bn", -3: "bt", -4: "bu", -5: "bv", -6: "bs",
    0: "n", 1: "u", 2: "v", 3: "vs", 4: "vb", 5: "s", 6: "t", 7: "ut", 8: "vd",
}  # fmt: skip
"""RFC 8428, section 6."""


def parse_json_in_string(payload: bytes) -> Any:
    """Parse JSON, and replace each string that holds a JSON object or array with that object or array."""
    return _expand_strings(parse_payload(payload), 0)


def _expand_strings(value: Any, depth: int) -> Any:
    if isinstance(value, str) and value.lstrip().startswith(("{", "[", '"{', '"[')):
        try:
            inner = parse_payload(value.encode())
        except DecodeError, UnicodeEncodeError:
            return value  # Text such as "[warning] low" only looks like JSON.
        return _expand_strings(inner, depth)
    if isinstance(value, dict):
        _check_depth(depth)
        return {name: _expand_strings(item, depth + 1) for name, item in value.items()}
    if isinstance(value, list):
        _check_depth(depth)
        return [_expand_strings(item, depth + 1) for item in value]
    return value


def parse_msgpack(payload: bytes) -> Any:
    if not payload:
        return None
    try:
        value = msgspec.msgpack.decode(payload)
    except DECODE_ERRORS as error:
        raise DecodeError(f"payload is not MessagePack ({error})") from None
    return _to_json_value(value, 0)


def parse_cbor(payload: bytes) -> Any:
    import cbor2

    if not payload:
        return None

    file = io.BytesIO(payload)
    try:
        value = cbor2.CBORDecoder(
            file, semantic_decoders=_CBOR_TAGS, max_depth=2 * DEPTH_MAX, allow_duplicate_keys=False
        ).decode()
    except cbor2.CBORError as error:
        raise DecodeError(f"payload is not CBOR ({str(error)[:200]})") from None

    if file.tell() != len(payload):
        raise DecodeError(f"payload is not CBOR (extra data at byte {file.tell()})")
    return _to_json_value(_name_senml_labels(value), 0)


def _decode_bignum(value: Any) -> int | None:
    if isinstance(value, bytes) and len(value) <= _BIGNUM_BYTES_MAX:
        return int.from_bytes(value)
    return None


def _decode_decimal_fraction(value: Any, _immutable: bool) -> float | bytes:
    match value:
        case [int(exponent), int(mantissa)] if abs(exponent) < 200:
            return float(f"{mantissa:d}e{exponent:d}")
    return _UNSUPPORTED


class _CborTags(dict[int, Callable[[Any, bool], Any]]):
    """Has a decoder for every tag, so that cbor2 compiles no regular expression and follows no reference."""

    def __missing__(self, tag: int) -> Callable[[Any, bool], Any]:
        return lambda _value, _immutable: _UNSUPPORTED


_CBOR_TAGS = _CborTags(
    {
        # Times, URIs, dates, the marks of values that may be referred to, and the mark of a CBOR document.
        **dict.fromkeys((0, 1, 32, 1004, 28, 256, 55799), lambda value, _immutable: value),
        2: lambda value, _immutable: _UNSUPPORTED if (number := _decode_bignum(value)) is None else number,
        3: lambda value, _immutable: _UNSUPPORTED if (number := _decode_bignum(value)) is None else -1 - number,
        4: _decode_decimal_fraction,
    }
)


def _name_senml_labels(value: Any) -> Any:
    """Give a SenML pack, whose labels are integers in CBOR, the labels that it has in JSON."""
    if not (isinstance(value, list) and value and all(isinstance(record, dict) for record in value)):
        return value
    is_named = isinstance(value[0].get(-2, value[0].get(0)), str)
    if not is_named or not all(record.keys() <= _SENML_LABELS.keys() for record in value):
        return value
    return [{_SENML_LABELS[label]: item for label, item in record.items()} for record in value]


def _to_json_value(value: Any, depth: int) -> Any:
    if value is None or isinstance(value, (str, int, bytes)):
        return value
    if isinstance(value, float):
        return to_json_float(value)

    if isinstance(value, list):
        _check_depth(depth)
        return [_to_json_value(item, depth + 1) for item in value]
    if isinstance(value, dict):
        _check_depth(depth)
        fields = {}
        for key, item in value.items():
            if type(key) not in (str, int):
                raise DecodeError(f"a key is {type(key).__name__}; keys are text or integers")
            if str(key) in fields:
                raise DecodeError(f"field {quote_value(str(key))} is there twice")
            fields[str(key)] = _to_json_value(item, depth + 1)
        return fields

    if isinstance(value, dt.datetime):
        return value.isoformat()
    return _UNSUPPORTED


def _check_depth(depth: int) -> None:
    if depth >= DEPTH_MAX:
        raise DecodeError(f"payload is nested deeper than {DEPTH_MAX} levels")
