"""Decode one third-party message into rows, or raise DecodeError with the reason. No I/O.

The mapping's format is JSON unless it names another (see `formats/`). JSON is parsed strictly: a message with malformed
JSON or a duplicate key is rejected. Text that is not JSON is a plain value.

Every preset and format goes through the same stages:

1. The format parses the payload (`formats/`).
2. The preset or `items` splits it into messages (`vendors/`, `items.py`).
3. This module finds the device and the time of each message (`live_times.py`, `clock_judge.py`).
4. The mapping's keys select, name and convert its values (`reading_collector.py`, or `column_values.py`).

A value that cannot be a reading is listed in the first item's `left_out`, and the other values are still used. A
message that has none of the mapped fields is rejected, unless the mapping has `skip_unmatched` (`unmatched.py`).

Guarantees: any bytes give either rows or a DecodeError. The same message and time of receipt always give the same
rows, except that Sparkplug B depends on earlier births, some presets' devices on who came first
(`device_owners.py`), and times on the verdict that holds for that receipt (`time_verdicts.py`).

Limits: the payload size is an argument. A message has at most DEPTH_MAX levels of nesting, READINGS_MAX readings and
ITEMS_MAX objects. An object that does not fit into a batch becomes several items.
"""

import dataclasses
import functools
import itertools
from typing import Any

import msgspec

from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.names import key_to_device
from edgewater.protocol.reading_values import DecimalMark, looks_like_id, read_grouped_number
from edgewater.protocol.streams import READINGS
from stream_jobs.ingest.mappings.definition.rules import Mapping, MappingRule
from stream_jobs.ingest.mappings.definition.topic_patterns import FieldGetter, NameTemplate
from stream_jobs.ingest.mappings.formats.detection import describe_binary
from stream_jobs.ingest.mappings.formats.encodings import JSON_FORMATS, Encoding, skip_json_header
from stream_jobs.ingest.mappings.formats.sparkplug_nodes import SparkplugNodes
from stream_jobs.ingest.mappings.vendors.senml import is_senml, unpack_senml
from stream_jobs.ingest.mappings.vendors.vendor_records import RECORD_NAME, VendorRecord, split_record

from .clock_judge import ClockJudge
from .column_fields import find_column_fields
from .column_values import CellValue, build_row, fill_key_columns
from .decoded_items import ITEM_BYTES_MAX, ITEM_READINGS_MAX, ITEMS_MAX, DecodedItem, UniformItems
from .device_names import DeviceNames
from .device_owners import DeviceOwners, PresetSender, list_full_names
from .field_keys import FieldKeys
from .item_order import resolve_in_message
from .items import Item, split_items, to_places
from .json_fast_path import JsonFastPath
from .line_decoder import DecodedLines, LineDecoder
from .live_times import MessageTimes, NamedTime, TimeFault, TimeProblem, join_time, read_named_time
from .message_dating import apply_own_times, choose_message_zone
from .partial_letters import fits_into_letter
from .payload_times import DstTime
from .payloads import BinaryPayloadError, check_payload_size, decode_text, find_field
from .reading_collector import READINGS_MAX, LeftOut, ReadingCollector, TopicRoute, describe_too_many_readings
from .record_keys import RecordKeys
from .uniform_decoder import UniformDecoder
from .unmatched import describe_unmatched, has_column_field, is_unmatched

__all__ = ["DecodedItem", "MessageDecoder", "UniformItems"]

TOPIC_CACHE_SIZE = 131_072
_CACHED_CHARACTERS_MAX = 256


def _allows_fast_path(rule: MappingRule) -> bool:
    """Return True if the rule stores the values of one object as they come, under names that no value changes."""
    splits_payload = rule.unpack or rule.items or rule.skips or rule.adds
    computes_names = rule.reading.fields or rule.prefix
    has_special_times = rule.time_parts or rule.time_format
    return not (splits_payload or computes_names or has_special_times or rule.scales or rule.texts)


def _create_fast_path(rule: MappingRule, route_type: type[TopicRoute]) -> JsonFastPath:
    ignore = _ignored_fields(rule.ignore, rule.time, rule.time_parts)
    route = route_type(rule, "", "", ignore, FieldKeys.create(rule))

    def read(value: dict[str, Any], reading: str) -> tuple[dict[str, float], int]:
        left_out = LeftOut()
        collector = ReadingCollector(route, left_out)
        collector.collect_item(value, lambda: reading)
        if left_out.reasons:
            raise RejectError(left_out.reasons[0])
        return collector.numbers, collector.bytes

    return JsonFastPath(read, route.convert_string, rule.value)


@functools.cache
def _ignored_fields(ignore: tuple[str, ...], time: str, time_parts: NameTemplate | None) -> frozenset[str]:
    """Return the fields to skip. The set is cached, so that all topics of a rule share it."""
    return frozenset({*ignore, time, *(time_parts.fields if time_parts else ())} - {""})


def _no_fields(path: str) -> object:
    raise AssertionError(f"field {path} of a template without fields")


class MessageDecoder:
    """Decodes the messages of one mapping, and caches the routes of up to TOPIC_CACHE_SIZE topics."""

    def __init__(
        self,
        mapping: Mapping,
        payload_bytes_max: int,
        only_paths: frozenset[str] | None = None,
        *,
        owners: DeviceOwners | None = None,
        route_type: type[TopicRoute] = TopicRoute,
        schemas_from: MessageDecoder | None = None,
    ) -> None:
        """`only_paths` restricts the result to values that were once left out, as `DecodedItem.left_out_paths`.

        Without `owners`, no device's name is taken yet. `schemas_from` is a decoder of the same mapping, whose fetched
        and parsed schemas this one shares.
        """
        self.mapping = mapping
        self.device_names = DeviceNames(uses_digests=mapping.device_digests)
        self.time_problems: dict[TimeFault, TimeProblem] = {}
        """The latest example of each fault. The caller removes those that it has reported."""
        self._only_paths = only_paths
        self._skips_unmatched = mapping.skip_unmatched or only_paths is not None
        self._route_type = route_type
        self._has_key_column = mapping.has_key_column
        if schemas_from is None:
            self.encoding: Encoding = Encoding(mapping.format, mapping.schema, mapping.payload_decoder)
            self.record_keys: RecordKeys = RecordKeys(mapping)
        else:
            self.encoding = schemas_from.encoding
            self.record_keys = schemas_from.record_keys
        self.skips_json_header = bool(mapping.kafka) and mapping.format in JSON_FORMATS
        self._is_binary = mapping.format in ("msgpack", "cbor", "avro", "protobuf", *mapping.decoders)
        self._keys = {id(rule): FieldKeys.create(rule) for rule in mapping.rules}
        self.sparkplug = SparkplugNodes(payload_bytes_max) if mapping.format == "sparkplug" else None
        self.payload_bytes_max = payload_bytes_max
        self.routes: dict[str, TopicRoute | None] = {}
        self._owners = owners or DeviceOwners()
        self._owned_topics: dict[str, list[str]] = {}
        """The topics whose routes have a device from `_owners`, by that device."""
        self._owners.add_cache(self)
        self.clocks = ClockJudge(self._owners.verdicts, mapping.name, self.time_problems)
        # The fast path for lines converts strings without asking the route.
        self.lines = LineDecoder(mapping, payload_bytes_max, self.decode_value, has_fast_path=route_type is TopicRoute)
        self.uniform = UniformDecoder(self, is_enabled=only_paths is None)

        self._fast_paths: dict[int, JsonFastPath] = {}
        if mapping.stream == READINGS and (mapping.format == "json" or self._is_binary) and only_paths is None:
            for rule in mapping.rules:
                if _allows_fast_path(rule):
                    self._fast_paths[id(rule)] = _create_fast_path(rule, route_type)

    def decode(self, topic: str, payload: bytes, received_us: int, precision: str = "") -> list[DecodedItem]:  # noqa: PLR0912 - a call would slow the fast path
        """Return the items of one message, which are none if it is empty or the mapping skips it.

        `received_us` is the time of receipt in microseconds since 1970 UTC. Raise DecodeError with the reason if the
        message is invalid, or any of its lines. `precision` is the unit of line protocol's timestamps, if it is known.
        """
        try:
            if self.sparkplug is not None:
                return self._decode_sparkplug(self.sparkplug, topic, payload, received_us)
            route = self.routes.get(topic) or self.get_route(topic)
            if route is None:
                return []  # The mapping skips this topic.
            if len(payload) > self.payload_bytes_max:  # This saves a call.
                check_payload_size(payload, self.payload_bytes_max)
            if self.skips_json_header and payload[:1] == b"\0":
                payload = skip_json_header(payload)

            value = self.encoding.parse(payload) if self._is_binary else None
            if route.fast_path is None:
                result = None
            elif self._is_binary:
                result = route.fast_path.read_parsed(value, route.reading)
            else:
                result = route.fast_path.read(payload, route.reading)

            if result is not None:
                rule = route.rule
                fields, numbers, texts, size, has_time_key = result
                device = route.device or self.resolve_device(rule, topic, functools.partial(find_field, fields))
                time: NamedTime = None
                if rule.time:
                    value = find_field(fields, rule.time) if "." in rule.time else fields.get(rule.time)
                    time = read_named_time(value, rule, rule.timezone)
                    if rule.project_zone and type(value) is str and type(time) is int:
                        judge = self.clocks.get_named_judge(rule)
                        if (zone := judge.choose_zone(rule, topic, (device,), value, time, received_us)) != "UTC":
                            time = read_named_time(value, rule, zone)
                elif has_time_key and rule.finds_own_time:
                    time = self.clocks.date_object(rule, device, fields, received_us, payload)

                if time is None:
                    return [DecodedItem(device, received_us, True, numbers, (), size, texts)]
                if type(time) is int:
                    return [DecodedItem(device, time, False, numbers, (), size, texts)]
                if type(time) is DstTime:
                    time_us = time.choose_by_arrival(received_us)
                    return [DecodedItem(device, time_us, False, numbers, (), size, texts, dst_time=time)]
                return self.decode_value(topic, fields, received_us)  # It stores and reports the unreadable text.

            if self.mapping.format == "influx":
                return self.lines.decode(topic, payload, received_us, precision)
            if not self._is_binary:
                value = self.encoding.parse(payload)
                if type(value) is float and (
                    route.rule.texts or route.rule.decimal is DecimalMark.COMMA or payload.strip().isalnum()
                ):
                    value = self._restore_spelling(route.rule, value, payload)
        except BinaryPayloadError as error:
            raise BinaryPayloadError(f"{error}; {describe_binary(topic, payload)}") from None
        except DecodeError:
            raise
        except RejectError as error:
            raise DecodeError(str(error)) from None

        items = self.decode_value(topic, value, received_us, payload)
        if items and items[0].left_out:
            return _check_letter_size(items, payload)
        return items

    def _restore_spelling(self, rule: MappingRule, number: float, payload: bytes) -> float | str:
        """Return the text of a plain value if its spelling matters. JSON takes `1.480` and `12E4` for floats."""
        text = decode_text(payload)
        if rule.decimal is DecimalMark.COMMA and read_grouped_number(text, rule.decimal) is not None:
            return text
        return text if not rule.columns and (rule.texts or looks_like_id(text)) else number

    def decode_lines(self, topic: str, payload: bytes, received_us: int) -> DecodedLines:
        """Like `decode()`, for a message of line protocol whose good lines are used even if it has bad ones."""
        if self.mapping.rule_for(topic) is None:
            return DecodedLines([], [], [])
        try:
            return self.lines.decode_message(topic, payload, received_us)
        except BinaryPayloadError as error:
            raise BinaryPayloadError(f"{error}; {describe_binary(topic, payload)}") from None

    def decode_tombstone(self, topic: str, received_us: int) -> DecodedItem | None:
        """Return the row of NULLs for a deleted Kafka key, or None if the key names no device of the mapping."""
        try:
            route = self.get_route(topic)
        except RejectError as error:
            raise DecodeError(str(error)) from None
        if route is None or not (device := self.find_topic_device(topic)):
            return None

        row, size = self._build_row({}, route.rule, topic, received_us, is_tombstone=True)
        return DecodedItem(device, received_us, True, {}, row, size)

    def _build_row(
        self, fields: dict[str, Any], rule: MappingRule, topic: str, received_us: int, *, is_tombstone: bool = False
    ) -> tuple[tuple[CellValue, ...], int]:
        """Return the cells and their size. The key completes a row, but by itself gives one only for a tombstone."""
        row, size = build_row(fields, rule, received_us)
        if self._has_key_column and (is_tombstone or any(cell is not None for cell in row)):
            row, size = fill_key_columns(row, size, rule, self.record_keys.read_columns(topic), received_us)
        if size > ITEM_BYTES_MAX:
            raise DecodeError(f"row of {size} bytes, more than {ITEM_BYTES_MAX}; map fewer fields")
        return row, size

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

        items = []
        for source, value in messages[:1]:
            items += _check_letter_size(self.decode_value(source, value, received_us), payload)
        for source, value in messages[1:]:
            # These are deaths, or messages that came too early and have been dead letters since.
            later_items = self.decode_value(source, value, received_us)
            items += [msgspec.structs.replace(item, left_out_paths=()) for item in later_items]
        return items

    def decode_value(self, topic: str, value: Any, received_us: int, sent: bytes | None = None) -> list[DecodedItem]:
        """Like `decode()`, for a payload that is already parsed. `sent` is that payload."""
        try:
            route = self.routes.get(topic) or self.get_route(topic)
            if route is None:
                return []
            route, messages = _split_payload(route, topic, value, received_us)
            if route.rule.skips is not None:
                messages = [*itertools.filterfalse(route.rule.skips, messages)]
            if route.rule.adds is not None and self.mapping.stream == READINGS:
                # These come last, because dead letters refer to the other messages by their indexes.
                messages = messages + [added for message in messages for added in route.rule.adds(topic, message)]
            if len(messages) > ITEMS_MAX:
                raise DecodeError(f"array of {len(messages)} objects; at most {ITEMS_MAX} are taken")

            items = self._decode_messages(route, topic, messages, value, received_us, sent)
        except DecodeError:
            raise
        except RejectError as error:
            raise DecodeError(str(error)) from None

        if not items and not self._skips_unmatched and is_unmatched(route.rule, topic, value, messages):
            raise DecodeError(describe_unmatched(route.rule, value))
        return items

    def _decode_messages(
        self, route: TopicRoute, topic: str, messages: list[Any], payload: Any, received_us: int, sent: bytes | None
    ) -> list[DecodedItem]:
        """Decode the objects or plain values into which `payload` was split."""
        left_out = LeftOut(self._only_paths)
        rule = route.rule
        times = MessageTimes() if rule.time else None

        items: list[DecodedItem] = []
        origins: list[int] = []
        value_count = 0
        for index, message in enumerate(messages):
            item = self._decode_item(route, topic, message, payload, received_us, left_out, times)
            left_out.index += 1
            if item is None:
                continue

            value_count += item.count_values() if item.texts else len(item.readings) or 1
            if value_count > READINGS_MAX:
                raise DecodeError(describe_too_many_readings())
            if item.bytes > ITEM_BYTES_MAX or len(item.readings) + len(item.texts) > ITEM_READINGS_MAX:
                items += item.split()
                origins += [index] * (len(items) - len(origins))
            else:
                items.append(item)
                origins.append(index)

        if times is None and rule.finds_own_time:
            items = apply_own_times(self.clocks, rule, items, origins, messages, payload, received_us, sent)
        elif times is not None and times.values:
            zone = choose_message_zone(self.clocks, rule, topic, [item.device for item in items], times, received_us)
            if zone != "UTC":
                local_route = route._replace(rule=dataclasses.replace(rule, timezone=zone, project_zone=""))
                return self._decode_messages(local_route, topic, messages, payload, received_us, sent)

        if len(items) > 1 and rule.timezone != "UTC":
            items = resolve_in_message(items, rule.timezone)
        if left_out.reasons:
            if not items:
                raise DecodeError(left_out.reasons[0])
            items[0] = msgspec.structs.replace(
                items[0], left_out=tuple(left_out.reasons), left_out_paths=tuple(left_out.paths)
            )
        return items

    def find_topic_device(self, topic: str) -> str:
        """Return the device that the topic alone names, or "" if there is none."""
        try:
            route = self.get_route(topic)
            if route is None or route.rule.device.fields:
                return ""
            return route.device or self._owners.find_device(self._identify_sender(route.rule, topic, _no_fields))
        except RejectError:
            return ""  # `decode()` reports the reason.

    def find_topic_name(self, topic: str, device: str) -> str:
        """Return how an MQTT topic spells the device that it has given, or "" if the name came from elsewhere."""
        route = self.routes.get(topic)
        if route is None or self.mapping.kafka or self.mapping.http_token:
            return ""

        rule = route.rule
        name = rule.device.select_levels(topic)
        if name and rule.identity is not None and device in list_full_names(rule.identity(topic)):
            return rule.identity(topic)  # The short name is another sender's.
        return name

    def forget_sender(self, device: str) -> None:
        """Forget who has used the name, so that a sender whose rows are not stored takes it from nobody."""
        self.device_names.forget(device)
        self.clocks.forget_evidence(device)
        if self.mapping.has_owners:
            self._owners.release(self.mapping.preset, device)

    def drop_device(self, device: str) -> None:
        """Remove the routes to a device whose name has been freed."""
        for topic in self._owned_topics.pop(device, ()):
            self.routes.pop(topic, None)

    def get_route(self, topic: str) -> TopicRoute | None:
        cached = self.routes.get(topic, ...)  # None is cached too, for a topic that is skipped.
        if cached is not ...:
            return cached

        route = self._compute_route(topic)
        if len(self.routes) >= TOPIC_CACHE_SIZE:
            self.routes.clear()
            self._owned_topics.clear()
        if len(topic) <= _CACHED_CHARACTERS_MAX:
            self.routes[topic] = route
        return route

    def _compute_route(self, topic: str) -> TopicRoute | None:
        rule = self.mapping.rule_for(topic)
        if rule is None:
            return None

        # A sender takes a name only with its first row, and `resolve_device()` then completes the route.
        device = "" if rule.device.fields or rule.identity else self.resolve_device(rule, topic, _no_fields)
        reading = "" if rule.reading.fields else rule.reading.fill(topic, _no_fields)
        is_typed = self.mapping.format in ("influx", "sparkplug")
        # In these formats the time is outside the values, so a value may have the name of the time field.
        ignore = _ignored_fields(rule.ignore, "" if is_typed else rule.time, rule.time_parts)

        return self._route_type(
            rule,
            device,
            reading,
            ignore,
            self._keys[id(rule)],
            self._fast_paths.get(id(rule)),
            declares_strings=is_typed,
            keeps_empty_texts=self.mapping.format != "text",
        )

    def resolve_device(self, rule: MappingRule, topic: str, field: FieldGetter) -> str:
        if self.mapping.device_is_key:
            if (key := self.mapping.key_for_topic(topic)) or rule.columns:
                return key_to_device(key)
            raise RejectError('the record has no key to name its device; set `device`, as in device = "{field:id}"')
        if rule.identity is None:
            return self.device_names.resolve(rule.device.fill(topic, field))

        route = self.routes.get(topic)
        if route is not None and route.device:
            return route.device  # An earlier item of the message has completed the route.
        device = self._owners.claim_device(self._identify_sender(rule, topic, field))
        if route is not None:
            self._owned_topics.setdefault(device, []).append(topic)
            self.routes[topic] = route._replace(device=device)
        return device

    def _identify_sender(self, rule: MappingRule, topic: str, field: FieldGetter) -> PresetSender:
        assert rule.identity is not None
        name = rule.device.fill(topic, field)
        return self.device_names.describe_sender(self.mapping.preset, name, rule.identity(topic))

    def _decode_item(
        self,
        route: TopicRoute,
        topic: str,
        value: Any,
        payload: Any,
        received_us: int,
        left_out: LeftOut,
        times: MessageTimes | None,
    ) -> DecodedItem | None:
        """Decode one object or plain value from `payload`, or return None if nothing in it is mapped.

        `times` is None if the rule names no time.
        """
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
            if field_value is None and value is not payload:
                field_value = find_field(payload, path)
            if field_value is None and type(value) is VendorRecord and path != "time":
                field_value = value.find_original(path)
            return field_value

        device = route.device
        if not device and rule.identity is None:
            device = self.resolve_device(rule, topic, field)
        measured_us: int | DstTime | None = None
        unreadable = ""
        if times is not None:
            measured_us, unreadable = self._read_item_time(rule, topic, field, times)

        dst_time = None
        if type(measured_us) is DstTime:
            dst_time = measured_us
            measured_us = dst_time.choose_by_arrival(received_us)
        at_us = received_us if measured_us is None else measured_us

        if self.mapping.stream != READINGS:
            undecoded = value.undecoded if type(value) is VendorRecord else ()
            if left_out.wanted is not None and not any(map(left_out.is_wanted, undecoded)):
                return None  # In a replay of left-out values, this row is stored already.

            row, size = self._build_row(
                find_column_fields(rule, value, nested, route.reading), rule, topic, received_us
            )
            if all(cell is None for cell in row):
                for path in undecoded:
                    left_out.add_undecoded(rule, path)
                if undecoded or self._skips_unmatched or not has_column_field(rule, nested or value, route.reading):
                    return None
                row, size = self._build_row({}, rule, topic, received_us, is_tombstone=True)
            device = device or self.resolve_device(rule, topic, field)
            return DecodedItem(device, at_us, measured_us is None, {}, row, size, dst_time=dst_time)

        prefix = f"{rule.prefix.fill(topic, field)}." if rule.prefix else ""
        places = to_places(rule.items) if nested is not None and nested.outer else ()
        collector = ReadingCollector(route, left_out, prefix)
        collector.collect_item(value, lambda: route.reading or rule.reading.fill(topic, field), places)
        if not collector.numbers and not collector.texts:
            return None
        device = device or self.resolve_device(rule, topic, field)
        # In a replay of left-out values, the text is stored already.
        if unreadable and times and left_out.wanted is None and times.take_text(device, prefix, unreadable):
            collector.keep_time_text("time" if rule.time_parts else rule.time, unreadable)
        return DecodedItem(
            device,
            at_us,
            measured_us is None,
            collector.numbers,
            (),
            collector.bytes,
            collector.texts,
            dst_time=dst_time,
        )

    def _read_item_time(
        self, rule: MappingRule, topic: str, field: FieldGetter, times: MessageTimes
    ) -> tuple[int | DstTime | None, str]:
        """Return the time that the rule names, or None for the time of receipt, and its text if it is unreadable."""
        value = join_time(rule.time_parts, topic, field) if rule.time_parts else field(rule.time)
        time = read_named_time(value, rule, rule.timezone)
        if time is TimeFault.UNREADABLE:
            self.time_problems[TimeFault.UNREADABLE] = TimeProblem(TimeFault.UNREADABLE, rule, topic, str(value))
            return None, str(value)

        if rule.project_zone and type(time) is int and (type(value) is str or rule.time_format):
            times.values[time] = value
        return time, ""


def _check_letter_size(items: list[DecodedItem], payload: bytes) -> list[DecodedItem]:
    """Return the items. Reject the whole message if no dead letter could list what was left out of it."""
    if items and items[0].left_out and not fits_into_letter(items[0].left_out_paths, payload):
        raise DecodeError(f"{len(items[0].left_out)} values cannot be readings: {items[0].left_out[0]}")
    return items


def _split_payload(route: TopicRoute, topic: str, value: Any, received_us: int) -> tuple[TopicRoute, list[Any]]:
    """Return the route to use for the messages in a payload, and those messages."""
    rule = route.rule
    if rule.unpack is not None:
        # An empty payload only clears a retained message.
        records = [] if value is None else rule.unpack(topic, value, received_us)
        if rule.items:
            has_named_items = rule.reading is not RECORD_NAME
            records = [
                part for record in records for part in split_record(record, rule.items, has_named_items=has_named_items)
            ]
        return route, records

    if rule.items:
        return route, split_items(value, rule.items)
    is_list_of_objects = isinstance(value, list) and value and all(isinstance(element, dict) for element in value)
    if not is_list_of_objects:
        return route, [value]

    if not rule.columns and is_senml(value):
        records = unpack_senml(topic, value, received_us)
        if not rule.device.fields and len({record["device"] for record in records}) > 1:
            # The mapping assigns all records to one device, so prefix the readings to keep them distinct.
            for record in records:
                record["name"] = f"{record['device']}/{record['name']}"
        rule = dataclasses.replace(rule, reading=RECORD_NAME, value="value", time="time")
        return route._replace(rule=rule, reading=""), records
    return route, value
