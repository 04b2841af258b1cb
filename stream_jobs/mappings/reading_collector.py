"""Select, name and convert the values of one object or plain value, as a mapping's rule says. No I/O.

Limits: DEPTH_MAX levels of nesting, READINGS_MAX readings, and NAME_BYTES_MAX in a reading's name.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from edgewater.errors import DecodeError, RejectError, quote_value
from edgewater.protocol.reading_values import ReadingValue, convert_declared_string, to_reading_value

from .decoded_items import READING_BYTES
from .json_fast_path import FlatJsonReader
from .payloads import DEPTH_MAX, find_field
from .rules import MappingRule
from .units import split_unit

__all__ = [
    "NAME_BYTES_MAX",
    "READINGS_MAX",
    "ReadingCollector",
    "TopicRoute",
    "collect_readings",
    "describe_too_many_readings",
]

READINGS_MAX = 50_000
NAME_BYTES_MAX = 128
_LEFT_OUT_MAX = 32_768
"""Sparkplug's arrays of booleans have eight values in a byte."""
_FLOAT_MAX = sys.float_info.max
_FLOAT_MIN = -_FLOAT_MAX


class TopicRoute(NamedTuple):
    """The rule, device and reading name that follow from a topic. A name is "" if it depends on the payload."""

    rule: MappingRule
    device: str
    reading: str
    ignore: frozenset[str]
    flat: FlatJsonReader | None = None
    declares_strings: bool = False


class ReadingCollector:
    """Collects the readings of one item."""

    __slots__ = (
        "_count",
        "_declares_strings",
        "_ignore",
        "_names",
        "_prefix",
        "_scales",
        "_units",
        "_values",
        "bytes",
        "left_out",
        "numbers",
        "texts",
    )

    def __init__(self, route: TopicRoute, left_out: list[str], prefix: str) -> None:
        self._prefix = prefix
        self._units = route.rule.units
        self._scales = route.rule.scales
        self._names = route.rule.names
        self._values = route.rule.values
        self._ignore = route.ignore
        self._declares_strings = route.declares_strings
        self._count = 0
        self.numbers: dict[str, float] = {}
        self.texts: dict[str, str] = {}
        self.left_out = left_out
        self.bytes = 0

    def collect(self, value: Any, path: str, depth: int = 0) -> None:
        """Collect the value at `path` or, recursively, the values in it, named by their paths. Skip invalid values."""
        if value is None or path in self._ignore:
            return
        if isinstance(value, (dict, list)):
            if depth == DEPTH_MAX:
                raise DecodeError(f"field {quote_value(path)} is nested deeper than {DEPTH_MAX} levels")
            prefix = f"{path}." if path else ""
            for name, item in value.items() if isinstance(value, dict) else enumerate(value):
                self.collect(item, f"{prefix}{name}", depth + 1)
            return
        name = self._prefix + self._names.get(path, path)
        try:
            size = len(name) if name.isascii() else len(name.encode())
            if not 1 <= size <= NAME_BYTES_MAX:
                raise DecodeError(
                    f"field {quote_value(path)} has a name of {size} bytes; 1 to {NAME_BYTES_MAX} are allowed"
                )
            if type(value) is float:
                if not _FLOAT_MIN <= value <= _FLOAT_MAX:
                    raise DecodeError(f"field {quote_value(path)} is beyond what float64 can hold")
                number: float | None = value
                text: str | None = None
            else:
                number, text = self._convert(value, path)
            if self._scales is not None and number is not None:
                number = self._scales.apply(name, number)
        except UnicodeEncodeError:
            self._leave_out(f"field {quote_value(path)} has a name that is not UTF-8 text")
            return
        except RejectError as error:
            self._leave_out(str(error))
            return
        if name in self.numbers or name in self.texts:
            raise DecodeError(f"two fields become the reading {quote_value(name)}; rename one with `names`")
        if self._count >= READINGS_MAX:
            raise DecodeError(describe_too_many_readings())
        self._count += number is not None or text is not None
        self.bytes += READING_BYTES + size
        if number is not None:
            self.numbers[name] = number
        if text is not None:
            self.texts[name] = text
            self.bytes += READING_BYTES + size + len(text.encode())

    def _leave_out(self, reason: str) -> None:
        if len(self.left_out) >= _LEFT_OUT_MAX:
            raise DecodeError(f"more than {_LEFT_OUT_MAX} values cannot be readings: {reason}")
        self.left_out.append(reason)

    def _convert(self, value: Any, path: str) -> ReadingValue:
        """Return the reading that a value stands for. Raise RejectError if it cannot be one."""
        if type(value) is bytes:
            raise DecodeError(f"field {quote_value(path)} is binary; a reading is a number or a text")
        if isinstance(value, str):
            if self._units and (parts := split_unit(value))[1] in self._units:
                value = parts[0]
            elif self._declares_strings and value not in self._values:
                return convert_declared_string(value)
        return to_reading_value(self._values.get(value, value), numbers_in_text=True)


def describe_too_many_readings() -> str:
    return f"more than {READINGS_MAX} readings in one message; name those wanted in `fields`"


def collect_readings(
    route: TopicRoute, value: Any, reading: Callable[[], str], left_out: list[str], prefix: str = ""
) -> ReadingCollector:
    """Collect the readings of an object or plain value. `reading()` returns the name for a value that has none."""
    rule = route.rule
    collector = ReadingCollector(route, left_out, prefix)
    if not isinstance(value, dict):
        collector.collect(value, reading())
    elif rule.value and (rule.value in value or rule.reading.fields or find_field(value, rule.value) is not None):
        collector.collect(find_field(value, rule.value), reading())
    else:
        for path in rule.fields or ("",):
            collector.collect(find_field(value, path), path)
    return collector
