"""Decode one third-party message into rows, or raise DecodeError with the reason. No I/O.

The mapping's format is JSON unless it names another (see `formats/`). JSON is parsed strictly: a message with malformed
JSON or a duplicate key is rejected. Text that is not JSON is a plain value.

A value that cannot be a reading is skipped and reported, and the other values are still used. A message in which
nothing is mapped yields no rows, which is not an error.

Guarantees: any bytes give either rows or a DecodeError. The same message always gives the same rows, except in
Sparkplug B, where they depend on the births before it.

Limits: the payload size is an argument. A message has at most DEPTH_MAX levels of nesting, READINGS_MAX readings and
ITEMS_MAX objects. A reading's name has at most NAME_BYTES_MAX. An item has at most ITEM_READINGS_MAX readings and
ITEM_BYTES_MAX, so that it fits into a batch; a larger object becomes several items.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Callable, Iterator, Sequence
from collections.abc import Mapping as Map
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import DecodeError, RejectError, quote_value
from edgewater.protocol.reading_values import ReadingValue, convert_declared_string, to_reading_value
from edgewater.protocol.streams import READINGS

from .column_values import CellValue, build_row
from .device_names import DeviceNames
from .formats.detection import describe_binary
from .formats.line_protocol import parse_point
from .formats.parsers import PARSERS
from .formats.sparkplug_nodes import SparkplugNodes
from .items import Item, split_items
from .json_fast_path import FlatJsonReader, ObjectColumns
from .line_fast_path import SeriesCache, can_cache_series
from .payload_times import parse_formatted_time_us, parse_time_us, parse_times_us
from .payloads import DEPTH_MAX, BinaryPayloadError, check_payload_size, find_field
from .rules import Mapping, MappingRule
from .senml import SENML_NAME, is_senml, unpack_senml
from .topic_patterns import FieldGetter, NameTemplate
from .units import split_unit

__all__ = ["DecodedItem", "MessageDecoder", "UniformItems"]

READINGS_MAX = 50_000
ITEMS_MAX = 50_000
ITEM_READINGS_MAX = 1000
NAME_BYTES_MAX = 128
ITEM_BYTES_MAX = 256 * 1024
TOPIC_CACHE_SIZE = 131_072
_CACHED_CHARACTERS_MAX = 256
_ARRAY_OBJECTS_MIN = 6
"""Fewer objects are decoded faster one by one than as columns."""
_LEFT_OUT_MAX = 32_768
"""Sparkplug's arrays of booleans have eight values in a byte."""
_READING_BYTES = 20
_FLOAT_MAX = sys.float_info.max
_FLOAT_MIN = -_FLOAT_MAX


class DecodedItem(msgspec.Struct, frozen=True, gc=False):
    """The result of decoding one object or plain value of a message: readings, or one row of the mapping's columns."""

    device: str
    time_us: int
    time_received: bool
    """Whether `time_us` is the time of receipt, because the payload has no valid time."""
    readings: dict[str, float]
    row: tuple[CellValue, ...]
    bytes: int
    """The approximate size in a batch."""
    texts: Map[str, str] = MappingProxyType({})
    """Readings that are not numbers."""
    left_out: tuple[str, ...] = ()
    """The reasons why fields of the message were skipped. Only the message's first item has them."""

    @property
    def rows(self) -> int:
        """The number of rows that the item becomes."""
        return len(self.readings) + len(self.texts) or 1

    def count_values(self) -> int:
        """Like `rows`, but a value that is stored as both a number and a text counts once."""
        return len(self.readings.keys() | self.texts.keys()) if self.texts else self.rows

    def split(self) -> Iterator[DecodedItem]:
        """Yield items that have the same readings together, and that each fit into a batch."""
        readings: dict[str, float] = {}
        texts: dict[str, str] = {}
        size = 0
        values: list[tuple[str, float | str]] = [*self.readings.items(), *self.texts.items()]
        for name, value in values:
            value_size = _READING_BYTES + len(name.encode()) + (len(value.encode()) if isinstance(value, str) else 0)
            if len(readings) + len(texts) == ITEM_READINGS_MAX or size + value_size > ITEM_BYTES_MAX:
                yield msgspec.structs.replace(self, readings=readings, texts=texts, bytes=size)
                readings = {}
                texts = {}
                size = 0
            if isinstance(value, str):
                texts[name] = value
            else:
                readings[name] = value
            size += value_size
        yield msgspec.structs.replace(self, readings=readings, texts=texts, bytes=size)


class UniformItems(NamedTuple):
    """Items that have the same reading names and nothing but numbers, as columns."""

    devices: list[str]
    times_us: list[int]
    untimed: list[int]
    """The indexes of the items whose time is the time of receipt."""
    readings: dict[str, list[float]]
    bytes: int
    """The approximate size of one item in a batch."""

    def select(self, indexes: Sequence[int]) -> UniformItems:
        """Return the items at these indexes."""
        untimed = {*self.untimed}
        return UniformItems(
            [self.devices[index] for index in indexes],
            [self.times_us[index] for index in indexes],
            [position for position, index in enumerate(indexes) if index in untimed],
            {name: [column[index] for index in indexes] for name, column in self.readings.items()},
            self.bytes,
        )


class _ReadingCollector:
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

    def __init__(self, route: _TopicRoute, left_out: list[str], prefix: str) -> None:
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
            raise DecodeError(_describe_too_many_readings())
        self._count += number is not None or text is not None
        self.bytes += _READING_BYTES + size
        if number is not None:
            self.numbers[name] = number
        if text is not None:
            self.texts[name] = text
            self.bytes += _READING_BYTES + size + len(text.encode())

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


def _describe_too_many_readings() -> str:
    return f"more than {READINGS_MAX} readings in one message; name those wanted in `fields`"


class _TopicRoute(NamedTuple):
    """The rule, device and reading name that follow from a topic. A name is "" if it depends on the payload."""

    rule: MappingRule
    device: str
    reading: str
    ignore: frozenset[str]
    flat: FlatJsonReader | None = None
    declares_strings: bool = False


def _collect_readings(
    route: _TopicRoute, value: Any, reading: Callable[[], str], left_out: list[str], prefix: str = ""
) -> _ReadingCollector:
    """Collect the readings of an object or plain value. `reading()` returns the name for a value that has none."""
    rule = route.rule
    collector = _ReadingCollector(route, left_out, prefix)
    if not isinstance(value, dict):
        collector.collect(value, reading())
    elif rule.value and (rule.value in value or rule.reading.fields or find_field(value, rule.value) is not None):
        collector.collect(find_field(value, rule.value), reading())
    else:
        for path in rule.fields or ("",):
            collector.collect(find_field(value, path), path)
    return collector


def _create_fast_path(rule: MappingRule) -> FlatJsonReader:
    route = _TopicRoute(rule, "", "", _ignored_fields(rule.ignore, rule.time, rule.time_parts))

    def read(value: dict[str, Any], reading: str) -> tuple[dict[str, float], int]:
        collector = _collect_readings(route, value, lambda: reading, [])
        if collector.left_out:
            raise RejectError(collector.left_out[0])
        return collector.numbers, collector.bytes

    return FlatJsonReader(read, rule.value)


@functools.cache
def _ignored_fields(ignore: tuple[str, ...], time: str, time_parts: NameTemplate | None) -> frozenset[str]:
    """Return the fields to skip. The set is cached, so that all topics of a rule share it."""
    return frozenset({*ignore, time, *(time_parts.fields if time_parts else ())} - {""})


def _may_index_array(rule: MappingRule) -> bool:
    """Return True if the rule has a path such as `0.time`, with which an element takes a field from another one."""
    paths = (rule.time, *rule.device.fields, *(rule.identity.fields if rule.identity else ()))
    return any(path[:1].isdecimal() for path in paths)


def _no_fields(path: str) -> object:
    raise AssertionError(f"field {path} of a template without fields")


class MessageDecoder:
    """Decodes the messages of one mapping, and caches the routes of up to TOPIC_CACHE_SIZE topics."""

    def __init__(self, mapping: Mapping, payload_bytes_max: int) -> None:
        self.mapping = mapping
        self.device_names = DeviceNames()
        self.sparkplug = SparkplugNodes(payload_bytes_max) if mapping.format == "sparkplug" else None
        self._payload_bytes_max = payload_bytes_max
        self._routes: dict[str, _TopicRoute | None] = {}
        self._series = SeriesCache(self._extract_series) if can_cache_series(mapping) else None
        self._fast_paths = {
            id(rule): _create_fast_path(rule)
            for rule in mapping.rules
            if mapping.stream == READINGS
            and mapping.format == "json"
            and not (rule.unpack or rule.items or rule.reading.fields or rule.scales)
            and not (rule.prefix or rule.time_parts or rule.time_format or rule.keeps_old_times)
        }

    def decode(self, topic: str, payload: bytes, received_us: int) -> list[DecodedItem]:
        """Return the items of one message, which are none if nothing in it is mapped.

        `received_us` is the time of receipt in microseconds since 1970 UTC. Raise DecodeError with the reason if the
        message is invalid.
        """
        try:
            if self.sparkplug is not None:
                return self._decode_sparkplug(self.sparkplug, topic, payload, received_us)
            route = self._routes.get(topic) or self._get_route(topic)
            if route is None:
                return []
            check_payload_size(payload, self._payload_bytes_max)
            if route.flat is not None and (flat := route.flat.read(payload, route.reading)) is not None:
                rule = route.rule
                fields, readings, size = flat
                device = route.device or self._resolve_device(rule, topic, fields.get)
                at_us = parse_time_us(fields.get(rule.time), rule.timezone, received_us) if rule.time else None
                return [DecodedItem(device, at_us or received_us, at_us is None, readings, (), size)]
            value = PARSERS[self.mapping.format](payload)
        except BinaryPayloadError as error:
            raise BinaryPayloadError(f"{error}; {describe_binary(topic, payload)}") from None
        except DecodeError:
            raise
        except RejectError as error:
            raise DecodeError(str(error)) from None
        return self.decode_value(topic, value, received_us)

    def decode_line(self, topic: str, line: bytes, precision: str, received_us: int) -> list[DecodedItem]:
        """Like `decode()`, for one line of line protocol whose sender is told of errors.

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
            items = self.decode_value(topic, [point], received_us)
        if items and timestamp is not None:
            is_other_unit = bool(precision) and items[0].time_us != timestamp // 1000
            if items[0].time_received or is_other_unit:
                text = quote_value(line.decode())
                raise DecodeError(f"{text} has a time outside the years 2000 to 2099; check the precision")
        return items

    def _extract_series(self, topic: str, point: dict[str, Any]) -> tuple[str, dict[str, float], int] | None:
        try:
            items = self.decode_value(topic, [point], 0)
        except DecodeError:
            return None
        if len(items) != 1 or items[0].left_out:
            return None
        return items[0].device, items[0].readings, items[0].bytes

    def _decode_sparkplug(
        self, nodes: SparkplugNodes, topic: str, payload: bytes, received_us: int
    ) -> list[DecodedItem]:
        """Decode the message even if its topic is ignored, because it counts in its node's sequence."""
        try:
            messages = nodes.read(topic, payload)
        except DecodeError:
            if self.mapping.rule_for(topic) is not None:
                raise
            nodes.cancel_rebirth()
            return []
        return [item for source, value in messages for item in self.decode_value(source, value, received_us)]

    def decode_value(self, topic: str, value: Any, received_us: int) -> list[DecodedItem]:
        """Like `decode()`, for a payload that is already parsed."""
        try:
            route = self._routes.get(topic) or self._get_route(topic)
            if route is None:
                return []
            route, messages = _split_payload(route, topic, value, received_us)
            if len(messages) > ITEMS_MAX:
                raise DecodeError(f"array of {len(messages)} objects; at most {ITEMS_MAX} are taken")
            left_out: list[str] = []
            items: list[DecodedItem] = []
            value_count = 0
            for message in messages:
                item = self._decode_item(route, topic, message, value, received_us, left_out)
                if item is None:
                    continue
                value_count += item.count_values()
                if value_count > READINGS_MAX:
                    raise DecodeError(_describe_too_many_readings())
                if item.bytes > ITEM_BYTES_MAX or len(item.readings) + len(item.texts) > ITEM_READINGS_MAX:
                    items += item.split()
                else:
                    items.append(item)
        except DecodeError:
            raise
        except RejectError as error:
            raise DecodeError(str(error)) from None
        if left_out:
            if not items:
                raise DecodeError(left_out[0])
            items[0] = msgspec.structs.replace(items[0], left_out=tuple(left_out))
        return items

    def decode_uniform(
        self, topics: Sequence[str], payloads: Sequence[bytes], received_us: Sequence[int]
    ) -> UniformItems | None:
        """Decode many messages at once if they are flat objects with the same layout. Otherwise return None."""
        try:
            routes = [route for topic in topics if (route := self._routes.get(topic) or self._get_route(topic))]
            if len(routes) < len(topics) or max(map(len, payloads)) > self._payload_bytes_max:
                return None
            rule = routes[0].rule
            flat = routes[0].flat
            if flat is None or {route.flat for route in routes} != {flat}:
                return None
            if (columns := flat.read_uniform(payloads, (route.reading for route in routes))) is None:
                return None
            return self._to_uniform_items(rule, topics, [route.device for route in routes], columns, received_us)
        except RejectError:
            return None

    def decode_array(self, topic: str, payload: bytes, received_us: int) -> UniformItems | None:
        """Decode a valid message that is an array of flat objects with the same layout. Otherwise return None."""
        if payload.count(b"{") < _ARRAY_OBJECTS_MIN:
            return None
        try:
            route = self._routes.get(topic) or self._get_route(topic)
            if route is None or route.flat is None or len(payload) > self._payload_bytes_max:
                return None
            columns = None if _may_index_array(route.rule) else route.flat.read_array(payload, route.reading)
            if columns is None or is_senml(columns.objects):
                return None
            count = len(columns.objects)
            if count > ITEMS_MAX or count * len(columns.readings) > READINGS_MAX:
                return None
            return self._to_uniform_items(
                route.rule, [topic] * count, [route.device] * count, columns, [received_us] * count
            )
        except RejectError:
            return None

    def _to_uniform_items(
        self,
        rule: MappingRule,
        topics: Sequence[str],
        devices: list[str],
        columns: ObjectColumns,
        received_us: Sequence[int],
    ) -> UniformItems:
        """Add the times to the readings. `devices` are the names from the topics, unless the rule needs fields."""
        if rule.device.fields:
            devices = [
                self._resolve_device(rule, topic, value.get)
                for topic, value in zip(topics, columns.objects, strict=True)
            ]
        if rule.time and rule.time in columns.fields:
            times_us, untimed = parse_times_us(columns.fields[rule.time], rule.timezone, received_us)
        else:
            times_us = [*received_us]
            untimed = [*range(len(devices))]
        return UniformItems(devices, times_us, untimed, columns.readings, columns.bytes)

    def _get_route(self, topic: str) -> _TopicRoute | None:
        cached = self._routes.get(topic, ...)
        if cached is not ...:
            return cached
        rule = self.mapping.rule_for(topic)
        route = None
        if rule is not None:
            device = "" if rule.device.fields else self._resolve_device(rule, topic, _no_fields)
            reading = "" if rule.reading.fields else rule.reading.fill(topic, _no_fields)
            is_typed = self.mapping.format in ("influx", "sparkplug")
            # In these formats the time is outside the values, so a value may have the name of the time field.
            ignore = _ignored_fields(rule.ignore, "" if is_typed else rule.time, rule.time_parts)
            route = _TopicRoute(
                rule, device, reading, ignore, self._fast_paths.get(id(rule)), declares_strings=is_typed
            )
        if len(self._routes) >= TOPIC_CACHE_SIZE:
            self._routes.clear()
        if len(topic) <= _CACHED_CHARACTERS_MAX:
            self._routes[topic] = route
        return route

    def _resolve_device(self, rule: MappingRule, topic: str, field: FieldGetter) -> str:
        name = rule.device.fill(topic, field)
        return self.device_names.resolve(name, name if rule.identity is None else rule.identity.fill(topic, field))

    def _decode_item(
        self, route: _TopicRoute, topic: str, value: Any, payload: Any, received_us: int, left_out: list[str]
    ) -> DecodedItem | None:
        """Decode one object or plain value from `payload`, or return None if nothing in it is mapped."""
        rule = route.rule
        nested = value if isinstance(value, Item) else None
        if nested is not None:
            value = nested.value

        def field(path: str) -> object:
            if nested is not None:
                return nested.find(path)
            field_value = value.get(path) if isinstance(value, dict) else None
            if field_value is None:
                field_value = find_field(value, path)
            return find_field(payload, path) if field_value is None and value is not payload else field_value

        device = route.device or self._resolve_device(rule, topic, field)
        measured_us = _read_time_us(rule, topic, field, received_us) if rule.time else None
        at_us = received_us if measured_us is None else measured_us
        if self.mapping.stream != READINGS:
            row, size = build_row(value if isinstance(value, dict) else {"value": value}, rule, received_us)
            if size > ITEM_BYTES_MAX:
                raise DecodeError(f"row of {size} bytes, more than {ITEM_BYTES_MAX}; map fewer fields")
            if all(cell is None for cell in row):
                return None
            return DecodedItem(device, at_us, measured_us is None, {}, row, size)
        prefix = f"{rule.prefix.fill(topic, field)}." if rule.prefix else ""
        collector = _collect_readings(
            route, value, lambda: route.reading or rule.reading.fill(topic, field), left_out, prefix
        )
        if not collector.numbers and not collector.texts:
            return None
        return DecodedItem(device, at_us, measured_us is None, collector.numbers, (), collector.bytes, collector.texts)


def _read_time_us(rule: MappingRule, topic: str, field: FieldGetter, received_us: int) -> int | None:
    """Return the item's own time, or None if it has no valid one."""
    try:
        value = rule.time_parts.fill(topic, field) if rule.time_parts else field(rule.time)
    except RejectError:
        return None
    return parse_formatted_time_us(value, rule.time_format, rule.timezone, received_us, rule.keeps_old_times)


def _split_payload(route: _TopicRoute, topic: str, value: Any, received_us: int) -> tuple[_TopicRoute, list[Any]]:
    """Return the route to use for the messages in a payload, and those messages."""
    rule = route.rule
    if rule.unpack is not None:
        return route, rule.unpack(topic, value, received_us)
    if rule.items:
        return route, split_items(value, rule.items)
    if not (isinstance(value, list) and value and all(isinstance(element, dict) for element in value)):
        return route, [value]
    if not rule.columns and is_senml(value):
        records = unpack_senml(topic, value, received_us)
        if not rule.device.fields and len({record["device"] for record in records}) > 1:
            # The mapping assigns all records to one device, so prefix the readings to keep them distinct.
            records = [{**record, "name": f"{record['device']}/{record['name']}"} for record in records]
        rule = dataclasses.replace(rule, reading=SENML_NAME, value="value", time="time")
        return route._replace(rule=rule, reading=""), records
    return route, value
