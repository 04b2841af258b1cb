"""Parse InfluxDB's line protocol into the objects that Telegraf writes as JSON. No I/O.

air,room=lab temp=20.5,fan=2i 1773475200000000000
{"name": "air", "tags": {"room": "lab"}, "fields": {"fan": 2, "temp": 20.5}, "timestamp": 1773475200000000000}
"""

import io
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from edgewater.errors import DecodeError, quote_value
from stream_jobs.ingest.mappings.decoding.payloads import decode_text

PRECISIONS_NS = {
    "ns": 1,
    "n": 1,
    "us": 10**3,
    "u": 10**3,
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
}
"""The precisions of InfluxDB 1 and 2, each with its nanoseconds."""

# The library parses one line, and a string may contain line breaks. These patterns only find where a line ends. A
# string must end where a field can, so that a quote that was never closed does not swallow the next lines.
_FIELD = rb'(?:\\=|[^=\n])++=(?:"(?:\\.|[^"\\])*+"(?![^,\s])|[^, \n]*+)'
_FIELDS = re.compile(_FIELD, re.DOTALL)
_LINE = re.compile(
    rb"\s*+(?:#[^\n]*|(?P<line>(?:\\ |[^ \n])++(?: ++(?P<fields>%b(?:,%b)*+))?[^\n]*)|\Z)" % (_FIELD, _FIELD), re.DOTALL
)
_LONG_DIGITS = re.compile(rb"=(-?\d{16,308}+)(?![^, ])")
_BYTE_ORDER_MARK = b"\xef\xbb\xbf"


class BadLineError(DecodeError):
    """A line that is wrong in itself, whatever the mapping."""


def split_lines(payload: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield each line with its number, counted from 1. Comments and empty lines are skipped."""
    payload = payload.removeprefix(_BYTE_ORDER_MARK).rstrip(b" \t\r\n\0")
    if b'"' not in payload:  # Without a string, every line break ends a line.
        for number, padded_line in enumerate(io.BytesIO(payload), 1):
            line = padded_line.strip()
            if line and not line.startswith(b"#"):
                yield number, line
        return

    number = 1
    position = 0
    for match in _LINE.finditer(payload):
        if match["line"] is not None:
            number += payload.count(b"\n", position, match.start("line"))
            position = match.start("line")
            yield number, match["line"].rstrip()


def parse_point(line: bytes) -> dict[str, Any]:
    """Parse a line from `split_lines()`. Raise DecodeError if it is malformed."""
    import line_protocol_parser

    text = decode_text(line)  # The library takes bytes too, but crashes on a string that is not UTF-8.
    if "\0" in text:  # The library would ignore the rest of the line.
        raise BadLineError(f"{quote_value(text)} is not line protocol: it has a zero byte")

    try:
        point = line_protocol_parser.parse_line(text)
    except line_protocol_parser.LineFormatError as error:
        raise BadLineError(f"{quote_value(text)} is not line protocol: {str(error).rstrip('.')}") from None
    if point is None:
        raise BadLineError(f"{quote_value(text)} is not line protocol")
    if _has_repeated_field(line, point):
        raise BadLineError(f"{quote_value(text)} has a field twice")
    if _LONG_DIGITS.search(line):
        _restore_long_integers(line, point["fields"])

    return {
        "name": point["measurement"],
        "tags": dict(sorted(point["tags"].items())),
        "fields": dict(sorted(point["fields"].items())),
        "timestamp": point["time"],
    }


def _restore_long_integers(line: bytes, fields: dict[str, Any]) -> None:
    """Replace each float that has lost digits of an integer without the suffix `i`, as a JSON parser keeps those."""
    import line_protocol_parser

    match = _LINE.match(line)
    for field in _FIELDS.findall(match["fields"] or b"") if match else ():
        digits = _LONG_DIGITS.fullmatch(field, field.rfind(b"="))
        # A real float that is written without an exponent has no more digits than it needs.
        if digits and Decimal(repr(float(digits[1]))) != int(digits[1]):
            (name,) = line_protocol_parser.parse_line(f"m {field.decode().removeprefix(',')}")["fields"]
            fields[name] = int(digits[1])


def _has_repeated_field(line: bytes, point: dict[str, Any]) -> bool:
    if line.count(b"=") == len(point["tags"]) + len(point["fields"]):
        return False  # Every `=` belongs to a tag or a field that was parsed.
    match = _LINE.match(line)
    return match is None or len(point["fields"]) != len(_FIELDS.findall(match["fields"] or b""))


def parse_line_protocol(payload: bytes) -> list[dict[str, Any]] | None:
    """Return an object for each line, or None if there is none. Raise DecodeError if any line is malformed."""
    return [parse_point(line) for _, line in split_lines(decode_text(payload).encode())] or None
