"""Parse text such as `t=21.5 h=40` or `21.5;40` into the object that JSON would give. No I/O.

Values stay text, because mappings read quoted numbers as numbers. A value without a name is named by its position.
"""

import re
from collections.abc import Sequence
from typing import Any

from edgewater.errors import DecodeError, quote_value
from stream_jobs.ingest.mappings.decoding.payloads import parse_payload

_KEYS = {mark: re.compile(rf"(?<![^\s,;&|])([^\W\d][\w.-]*) ?{mark}") for mark in "=:"}
_DECIMAL = re.compile(r"[-+]?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?")
_NUMBER_WITH_COMMA = re.compile(r"[-+]?(?:\d+(?:\.\d{3})*,\d+|\d{1,3}(?:,\d{3})+\.\d+)(?: ?[^\d\s,;|][^,;|]*)?")
_TIME_AND_COLON = re.compile(r"\d{10}(?:\.\d+)?:")
"""The start of a line from collectd. Other colons between digits belong to a time of day or an address."""
_LEADING_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\S+")
_WORDS_OR_BYTES = re.compile(r"[A-Za-z]+ \d[^;|\t]*|(?=.*[A-F])(?:[0-9A-F]{2}[,;])+[0-9A-F]{2}")
"""Text such as `Mar 14, 2026` or `0A,1F,33`, whose commas do not separate decimal numbers."""
_PADDING = " \t\r\n,;&|\"'"


def is_decimal(text: str) -> bool:
    return _DECIMAL.fullmatch(text) is not None


def parse_delimited_text(payload: bytes) -> Any:
    """Return an object, or a list with an object for each line. JSON and single values are returned as they are."""
    text = parse_payload(payload)
    if not isinstance(text, str) or _NUMBER_WITH_COMMA.fullmatch(text):
        return text

    before, *pairs = _KEYS["=" if "=" in text else ":"].split(text)
    if pairs and not before:
        return _name_values(pairs[::2], [value.strip(_PADDING) for value in pairs[1::2]])

    lines = [_split_line(line.strip()) for line in text.splitlines() if line.strip()]
    if all(len(cells) == 1 for cells in lines):
        return text  # No line has a separator, so this is one value.

    objects = _name_cells(lines, has_bars="|" in text)
    return objects if len(objects) > 1 else objects[0]


def _name_cells(lines: list[list[str]], *, has_bars: bool) -> list[dict[str, str]]:
    """Return an object for each line of values, with names from a header, from the line itself, or by position."""
    first, *others = lines
    has_header = others and not any(map(is_decimal, first)) and all(len(cells) == len(first) for cells in others)
    if has_header:
        return [_name_values(first, cells) for cells in others]

    if has_bars and not others:  # FIWARE's Ultralight alternates names and values, as in `t|21.5|h|40`.
        names, values = first[::2], first[1::2]
        if len(names) == len(values) and all(map(str.isidentifier, names)):
            return [_name_values(names, values)]

    return [{str(position): cell for position, cell in enumerate(cells)} for cells in lines]


def _split_line(line: str) -> list[str]:
    if _WORDS_OR_BYTES.fullmatch(line):
        return [line]
    for separator in "\t;|,":
        if separator in line:
            return [cell.strip(' "') for cell in line.split(separator)]
    if _TIME_AND_COLON.match(line):
        return line.split(":")
    if (time := _LEADING_TIME.match(line)) and all(map(is_decimal, line[time.end() :].split())):
        return [time[0], *line[time.end() :].split()]
    # With a leading zero, these are more likely bytes in hexadecimal or the parts of a date.
    is_list = all(map(is_decimal, line.split())) and not re.search(r"(?<!\S)0\d", line)
    return line.split() if is_list else [line]


def _name_values(names: Sequence[str], values: Sequence[str]) -> dict[str, str]:
    fields: dict[str, str] = {}
    for name, value in zip(names, values, strict=True):
        if name in fields:
            raise DecodeError(f"field {quote_value(name)} is there twice")
        fields[name] = value
    return fields
