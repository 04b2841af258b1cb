"""Propose a mapping's `format` for sampled messages. No I/O.

Short payloads are valid in several formats: `5` is JSON, MessagePack and CBOR. Text is therefore never taken for a
binary format, and a binary format is proposed only if it alone reads every sample as an object, an array or a float.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoding.units import split_unit
from stream_jobs.kafka.schema_registry import read_schema_id

from .delimited_text import is_decimal
from .parsers import PARSERS
from .sparkplug_nodes import MissingBirthError, SparkplugNodes

_SPARKPLUG_PREFIX = "spBv1.0/"
_COMPRESSIONS = {b"\x1f\x8b\x08": "gzip", b"\x28\xb5\x2f\xfd": "Zstandard", b"\x78\x9c": "zlib"}


class DetectedFormat(NamedTuple):
    format: str | None
    """The value for the mapping's `format`, or None if no format reads any of the payloads."""
    values: list[Any]
    """The decoded payloads, in order, without those that are empty or unreadable."""
    problems: list[DecodeError]
    """The error of each payload that is unreadable."""


def detect_format(topic: str, payloads: Sequence[bytes]) -> DetectedFormat:
    """Return the format of one topic's payloads, and their values.

    A Sparkplug message whose aliases need a birth is valid, but has no value here.
    """
    payloads = [payload for payload in payloads if payload]
    as_json = _parse_all("json", payloads)
    if topic.startswith(_SPARKPLUG_PREFIX) and not any(isinstance(value, dict) for value in as_json.values):
        sparkplug = _parse_all("sparkplug", payloads, lambda payload: _parse_sparkplug(topic, payload))
        if len(sparkplug.problems) < len(payloads):
            return sparkplug

    if as_json.values:
        return _refine_text_format(as_json, payloads)
    if not as_json.problems:
        return as_json  # All payloads are empty.

    binary_formats = []
    for name in ("msgpack", "cbor"):
        result = _parse_all(name, payloads)
        if result.values and not result.problems and all(map(_is_document, result.values)):
            binary_formats.append(result)
    if len(binary_formats) == 1:
        return binary_formats[0]
    return as_json._replace(format=None)


def describe_binary(topic: str, payload: bytes) -> str:
    """Return the next step for a binary payload that a mapping of text has received."""
    if (name := detect_format(topic, [payload]).format) is not None:
        return f'it reads as {name}: write format = "{name}"'
    for magic, compression in _COMPRESSIONS.items():
        if payload.startswith(magic):
            return f"it is compressed with {compression}, which mappings do not read"
    if len(payload) in (4, 8):
        return f'it is not recognized; if it is a big-endian integer, write format = "int{8 * len(payload)}"'
    if read_schema_id(payload):
        return 'it starts with the header of a schema registry: set schema_registry, and format = "avro" or "protobuf"'
    return "it is not recognized as msgpack, cbor or sparkplug; avro and protobuf need their `format` and a schema"


def _parse_all(name: str, payloads: Sequence[bytes], parse: Callable[[bytes], Any] | None = None) -> DetectedFormat:
    result = DetectedFormat(name, [], [])
    for payload in payloads:
        try:
            value = (parse or PARSERS[name])(payload)
        except DecodeError as error:
            result.problems.append(error)
        else:
            if value is not None:
                result.values.append(value)
    return result


def _parse_sparkplug(topic: str, payload: bytes) -> Any:
    try:
        messages = SparkplugNodes(len(payload)).read(topic, payload)
    except MissingBirthError:
        return None
    return messages[0][1] if messages else None


def _refine_text_format(as_json: DetectedFormat, payloads: Sequence[bytes]) -> DetectedFormat:
    if all(isinstance(value, str) for value in as_json.values):
        influx = _parse_all("influx", payloads)
        # `t=21.5 h=40` is valid line protocol, with the measurement `t=21.5` and no tags.
        has_names = all("=" not in point["name"] or point["tags"] for points in influx.values for point in points)
        if has_names and len(influx.values) > len(influx.problems):
            return influx

        text = _parse_all("text", payloads)
        is_mostly_numeric = 2 * sum(map(_has_numbers, text.values)) > len(text.values)
        if _have_same_problems(text, as_json) and is_mostly_numeric:
            return text

    expanded = _parse_all("json-in-string", payloads)
    if _have_same_problems(expanded, as_json) and expanded.values != as_json.values:
        return expanded
    return as_json


def _have_same_problems(first: DetectedFormat, second: DetectedFormat) -> bool:
    return [error.args for error in first.problems] == [error.args for error in second.problems]


def _has_numbers(value: Any) -> bool:
    """Return True if splitting a text has revealed numbers."""
    objects = value if isinstance(value, list) else [value]
    cells: list[str] = []
    for fields in objects:
        if isinstance(fields, dict):
            cells += fields.values()
    return any(is_decimal(split_unit(cell)[0]) or is_decimal(cell) for cell in cells)


def _is_document(value: Any) -> bool:
    """Return True if arbitrary bytes are unlikely to give this value."""
    if isinstance(value, (dict, list)):
        items = value.values() if isinstance(value, dict) else value
        return not all(isinstance(item, bytes) for item in items)
    return isinstance(value, float)
