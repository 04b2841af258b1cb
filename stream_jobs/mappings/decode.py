"""From one MQTT message to rows, or to the reason why it becomes none. Pure.

JSON is read exactly; damaged JSON and a name twice in one object are refused, and the message with them. What is not
JSON is a plain value. A value that can be no reading is left out and said; the others are taken. A message in which
nothing is mapped becomes no rows, which is not an error.

**Delivery**: any bytes give rows or a DecodeError, nothing else; the same message gives the same rows.
**Bounds**: the payload's size (an argument), DEPTH_MAX levels, READINGS_MAX readings and ITEMS_MAX objects a message,
NAME_BYTES_MAX of a reading's name, ITEM_BYTES_MAX of one item's values.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Callable, Sequence
from collections.abc import Mapping as Map
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import DecodeError, RejectError, quoted
from edgewater.protocol.reading_values import reading_value
from edgewater.protocol.streams import READINGS

from .column_values import Value, row_of
from .json_fast_path import FlatObjects
from .payload_times import time_us
from .payloads import DEPTH_MAX, find, parsed
from .rules import Mapping, Rule
from .senml import SENML_NAME, is_senml, senml
from .topic_patterns import Field, named_device

__all__ = ["Alike", "Decoder", "Item"]

READINGS_MAX = 1000
ITEMS_MAX = 1000
NAME_BYTES_MAX = 128
ITEM_BYTES_MAX = 256 * 1024
TOPICS_REMEMBERED = 131_072
_REMEMBERED_CHARACTERS_MAX = 256
_READING_BYTES = 20
_FLOAT_MAX = sys.float_info.max
_FLOAT_MIN = -_FLOAT_MAX


class Item(msgspec.Struct, frozen=True, gc=False):
    """What one object (or plain value) of a message became: readings, or one row of the mapping's columns."""

    device: str
    time_us: int
    time_received: bool
    """The time is that of receipt: the payload has none, or one that cannot be read."""
    readings: dict[str, float]
    row: tuple[Value, ...]
    bytes: int
    """About what it takes in a batch."""
    texts: Map[str, str] = MappingProxyType({})
    """Readings that are no numbers."""
    left_out: tuple[str, ...] = ()
    """Why fields of the message became no readings; with its first item."""

    @property
    def rows(self) -> int:
        """How many rows it becomes."""
        return len(self.readings) + len(self.texts) or 1


class Alike(NamedTuple):
    """Messages of one item each with the same readings, as columns. `bytes` is that of one item."""

    devices: list[str]
    times_us: list[int]
    times_received: int
    readings: dict[str, list[float]]
    bytes: int


class _Readings:
    """Collects the readings of one item."""

    __slots__ = ("_ignore", "_names", "_values", "bytes", "found", "left_out", "texts")

    def __init__(self, route: _Route, left_out: list[str]) -> None:
        self._names = route.rule.names
        self._values = route.rule.values
        self._ignore = route.ignore
        self.found: dict[str, float] = {}
        self.texts: dict[str, str] = {}
        self.left_out = left_out
        self.bytes = 0

    def take(self, value: Any, path: str, depth: int = 0) -> None:
        """The value at `path`, or every value in it, named by its path. What can be no reading is left out."""
        if value is None or path in self._ignore:
            return
        if isinstance(value, (dict, list)):
            if depth == DEPTH_MAX:
                raise DecodeError(f"field {quoted(path)} is nested deeper than {DEPTH_MAX} levels")
            prefix = f"{path}." if path else ""
            for name, item in value.items() if isinstance(value, dict) else enumerate(value):
                self.take(item, f"{prefix}{name}", depth + 1)
            return
        name = self._names.get(path, path)
        try:
            size = len(name) if name.isascii() else len(name.encode())
            if not 1 <= size <= NAME_BYTES_MAX:
                raise DecodeError(f"field {quoted(path)} has a name of {size} bytes; 1 to {NAME_BYTES_MAX} are allowed")
            if type(value) is float:
                if not _FLOAT_MIN <= value <= _FLOAT_MAX:
                    raise DecodeError(f"field {quoted(path)} is beyond what float64 can hold")
                number: float | None = value
                text: str | None = None
            else:
                number, text = reading_value(self._values.get(value, value), numbers_in_text=True)
        except UnicodeEncodeError:
            self.left_out.append(f"field {quoted(path)} has a name that is not UTF-8 text")
            return
        except RejectError as error:
            self.left_out.append(str(error))
            return
        if name in self.found or name in self.texts:
            raise DecodeError(f"two fields become the reading {quoted(name)}; rename one with `names`")
        if len(self.found) + len(self.texts) >= READINGS_MAX:
            raise DecodeError(f"more than {READINGS_MAX} readings in one message; name those wanted in `fields`")
        self.bytes += _READING_BYTES + size
        if number is not None:
            self.found[name] = number
        if text is not None:
            self.texts[name] = text
            self.bytes += _READING_BYTES + size + len(text.encode())


class _Route(NamedTuple):
    """What a topic says before its payload is looked at; "" where fields of the payload are needed."""

    rule: Rule
    device: str
    reading: str
    ignore: frozenset[str]
    flat: FlatObjects | None = None


def _collected(route: _Route, value: Any, reading: Callable[[], str], left_out: list[str]) -> _Readings:
    """The readings of an object or a plain value; `reading` names one that has no name of its own."""
    rule, collected = route.rule, _Readings(route, left_out)
    if not isinstance(value, dict):
        collected.take(value, reading())
    elif rule.value and (rule.value in value or rule.reading.fields):
        collected.take(value.get(rule.value), reading())
    else:
        for path in rule.fields or ("",):
            collected.take(find(value, path), path)
    return collected


def _flat_objects(rule: Rule) -> FlatObjects:
    route = _Route(rule, "", "", _ignored(rule.ignore, rule.time))

    def read(value: dict[str, Any], reading: str) -> tuple[dict[str, float], int]:
        collected = _collected(route, value, lambda: reading, [])
        if collected.left_out:
            raise RejectError(collected.left_out[0])
        return collected.found, collected.bytes

    return FlatObjects(read, rule.value)


@functools.cache
def _ignored(ignore: tuple[str, ...], time: str) -> frozenset[str]:
    """One set for all topics of a rule."""
    return frozenset({*ignore, time} - {""})


def _no_fields(path: str) -> object:
    raise AssertionError(f"field {path} of a template without fields")


class Decoder:
    """Decodes the messages of one mapping; what it says of a topic is remembered, for TOPICS_REMEMBERED of them."""

    def __init__(self, mapping: Mapping, payload_bytes_max: int) -> None:
        self.mapping = mapping
        self.met: dict[str, tuple[str, str]] = {}
        """Device -> two different names that both became it; for the caller to say and forget."""
        self._payload_bytes_max = payload_bytes_max
        self._routes: dict[str, _Route | None] = {}
        self._named: dict[str, str] = {}
        self._flat = {
            id(rule): _flat_objects(rule)
            for rule in mapping.rules
            if mapping.stream == READINGS and not (rule.unpack or rule.items or rule.reading.fields)
        }

    def decode(self, topic: str, payload: bytes, received_us: int) -> list[Item]:
        """The items of one message, none where nothing in it is mapped; DecodeError with the reason where it cannot
        be read. `received_us` is the time of receipt, microseconds since 1970 UTC."""
        try:
            route = self._routes.get(topic) or self._route(topic)
            if route is None:
                return []
            if len(payload) > self._payload_bytes_max:
                raise DecodeError(f"payload of {len(payload)} bytes; payload_bytes_max is {self._payload_bytes_max}")
            if route.flat is not None and (flat := route.flat.read(payload, route.reading)) is not None:
                rule, (fields, readings, size) = route.rule, flat
                device = route.device or self._device(rule, topic, fields.get)
                at_us = time_us(fields.get(rule.time), rule.timezone, received_us) if rule.time else None
                return [Item(device, at_us or received_us, at_us is None, readings, (), size)]
            value = parsed(payload)
            route, messages = _messages(route, topic, value, received_us)
            if len(messages) > ITEMS_MAX:
                raise DecodeError(f"array of {len(messages)} objects; at most {ITEMS_MAX} are taken")
            left_out: list[str] = []
            found = []
            for message in messages:
                item = self._item(route, topic, message, value, received_us, left_out)
                if item is not None:
                    found.append(item)
        except DecodeError:
            raise
        except RejectError as error:
            raise DecodeError(str(error)) from None
        if left_out:
            if not found:
                raise DecodeError(left_out[0])
            found[0] = msgspec.structs.replace(found[0], left_out=tuple(left_out))
        if len(found) > 1 and sum(item.rows for item in found) > READINGS_MAX:
            raise DecodeError(f"more than {READINGS_MAX} readings in one message; name those wanted in `fields`")
        return found

    def decode_alike(
        self, topics: Sequence[str], payloads: Sequence[bytes], received_us: Sequence[int]
    ) -> Alike | None:
        """What `decode` gives for each of these messages, where they are flat objects of one shape."""
        try:
            routes = [route for topic in topics if (route := self._routes.get(topic) or self._route(topic))]
            if len(routes) < len(topics) or max(map(len, payloads)) > self._payload_bytes_max:
                return None
            rule, flat = routes[0].rule, routes[0].flat
            if flat is None or any(route.flat is not flat for route in routes):
                return None
            if (found := flat.read_alike(payloads, {route.reading for route in routes})) is None:
                return None
            values, readings, size = found
            devices = [
                route.device or self._device(rule, topic, value.get)
                for route, topic, value in zip(routes, topics, values, strict=True)
            ]
        except RejectError:
            return None
        measured = [
            time_us(value.get(rule.time), rule.timezone, received) if rule.time else None
            for value, received in zip(values, received_us, strict=True)
        ]
        times_us = [at_us or received for at_us, received in zip(measured, received_us, strict=True)]
        return Alike(devices, times_us, measured.count(None), readings, size)

    def _route(self, topic: str) -> _Route | None:
        found = self._routes.get(topic, ...)
        if found is not ...:
            return found
        rule = self.mapping.rule_for(topic)
        route = None
        if rule is not None:
            device = "" if rule.device.fields else self._device(rule, topic, _no_fields)
            reading = "" if rule.reading.fields else rule.reading.fill(topic, _no_fields)
            route = _Route(rule, device, reading, _ignored(rule.ignore, rule.time), self._flat.get(id(rule)))
        if len(self._routes) >= TOPICS_REMEMBERED:
            self._routes.clear()
        if len(topic) <= _REMEMBERED_CHARACTERS_MAX:
            self._routes[topic] = route
        return route

    def _device(self, rule: Rule, topic: str, field: Field) -> str:
        """The device's name; where two different ones become the same, that is noted in `met`."""
        text = rule.device.fill(topic, field)
        device = named_device(text)
        whole = text if rule.identity is None else rule.identity.fill(topic, field)
        known = self._named.get(device)
        if known is None:
            if len(self._named) >= TOPICS_REMEMBERED:
                self._named.clear()
            self._named[device] = whole[:_REMEMBERED_CHARACTERS_MAX]
        elif known != whole[:_REMEMBERED_CHARACTERS_MAX]:
            self.met[device] = known, whole
        return device

    def _item(
        self, route: _Route, topic: str, value: Any, around: Any, received_us: int, left_out: list[str]
    ) -> Item | None:
        """What one object or plain value becomes; None: nothing in it is mapped. `around` is the whole payload."""
        rule = route.rule

        def field(path: str) -> object:
            found = value.get(path) if isinstance(value, dict) else None
            if found is None:
                found = find(value, path)
            return find(around, path) if found is None and value is not around else found

        device = route.device or self._device(rule, topic, field)
        measured_us = time_us(field(rule.time), rule.timezone, received_us) if rule.time else None
        at_us = received_us if measured_us is None else measured_us
        if self.mapping.stream != READINGS:
            row, size = row_of(value if isinstance(value, dict) else {"value": value}, rule, received_us)
            if size > ITEM_BYTES_MAX:
                raise DecodeError(f"row of {size} bytes, more than {ITEM_BYTES_MAX}; map fewer fields")
            if all(cell is None for cell in row):
                return None
            return Item(device, at_us, measured_us is None, {}, row, size)
        collected = _collected(route, value, lambda: route.reading or rule.reading.fill(topic, field), left_out)
        if not collected.found and not collected.texts:
            return None
        return Item(device, at_us, measured_us is None, collected.found, (), collected.bytes, collected.texts)


def _messages(route: _Route, topic: str, value: Any, received_us: int) -> tuple[_Route, list[Any]]:
    """The messages in a payload, and how they are read."""
    rule = route.rule
    if rule.unpack is not None:
        return route, rule.unpack(topic, value, received_us)
    if rule.items:
        inner = find(value, rule.items)
        return route, inner if isinstance(inner, list) else [value if inner is None else inner]
    if not (isinstance(value, list) and value and all(isinstance(one, dict) for one in value)):
        return route, [value]
    if not rule.columns and is_senml(value):
        records = senml(topic, value, received_us)
        if not rule.device.fields and len({record["device"] for record in records}) > 1:
            # The mapping has one device for all of them: their readings are told apart.
            records = [{**record, "name": f"{record['device']}/{record['name']}"} for record in records]
        rule = dataclasses.replace(rule, reading=SENML_NAME, value="value", time="time")
        return route._replace(rule=rule, reading=""), records
    return route, value
