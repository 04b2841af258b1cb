"""Decode line protocol into rows, either a whole message or one line of a request. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

from edgewater.errors import DecodeError, quote_value

from .decoded_items import DecodedItem
from .formats.line_protocol import add_series_names, parse_line_protocol, parse_point
from .line_fast_path import SeriesCache, can_cache_series
from .payload_times import parse_time_us
from .payloads import check_payload_size
from .rules import Mapping, MappingRule
from .topic_patterns import NameTemplate

__all__ = ["LineDecoder", "adapt_to_line_protocol"]

DecodeValue = Callable[[str, Any, int], list[DecodedItem]]
"""Applies the mapping to a parsed payload. It takes (topic, payload, time of receipt in microseconds)."""


class LineDecoder:
    """Decodes the line protocol of one mapping."""

    def __init__(self, mapping: Mapping, payload_bytes_max: int, decode_value: DecodeValue) -> None:
        self._payload_bytes_max = payload_bytes_max
        self._decode_value = decode_value
        self._series = SeriesCache(self._extract_series) if can_cache_series(mapping) else None

    def decode(self, topic: str, payload: bytes, received_us: int) -> list[DecodedItem]:
        """Return the items of a message whose topic and size the caller has checked."""
        return self._decode_value(topic, parse_line_protocol(payload), received_us)

    def decode_line(self, topic: str, line: bytes, precision: str, received_us: int) -> list[DecodedItem]:
        """Like `decode()`, for one line whose sender is told of errors.

        A timestamp that is not valid is therefore an error, and is not replaced with the time of receipt.
        """
        check_payload_size(line, self._payload_bytes_max)
        point = parse_point(line, precision)
        timestamp = point["timestamp"]
        if self._series is not None and (series := self._series.read(topic, point, len(line))) is not None:
            layout, readings = series
            at_us = parse_time_us(timestamp, "UTC")
            items = [DecodedItem(layout.device, at_us or received_us, at_us is None, readings, (), layout.bytes)]
        else:
            items = self._decode_value(topic, [point], received_us)
        if items and timestamp is not None:
            is_other_unit = bool(precision) and items[0].time_us != timestamp // 1000
            if items[0].time_received or is_other_unit:
                text = quote_value(line.decode())
                raise DecodeError(f"{text} has a time outside the years 2000 to 2099; check the precision")
        return items

    def _extract_series(self, topic: str, point: dict[str, Any]) -> tuple[str, dict[str, float], int] | None:
        try:
            items = self._decode_value(topic, [point], 0)
        except DecodeError:
            return None
        if len(items) != 1 or items[0].left_out:
            return None
        return items[0].device, items[0].readings, items[0].bytes


def adapt_to_line_protocol(rule: MappingRule, *, has_reading: bool) -> MappingRule:
    """Name the readings after the measurement and every tag that the rule does not use otherwise, or ignore."""
    used_fields = {
        *rule.device.fields,
        *rule.reading.fields,
        *(rule.prefix.fields if rule.prefix else ()),
        *rule.ignore,
    }
    return dataclasses.replace(
        rule,
        time="timestamp",
        value="fields",
        reading=rule.reading if has_reading else NameTemplate("{field:series}"),
        unpack=lambda _topic, points, _received_us: add_series_names(points, used_fields),
    )
