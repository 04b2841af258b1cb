"""Decode messages of one shape together: those in a run from MQTT, the records of Kafka, or an array's objects. No I/O.

Guarantees: the items are exactly those that `MessageDecoder.decode()` gives. Whatever needs more, such as a dead letter
or a local time, is left to that method. The messages of each device keep their order, also across topics.
"""

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.streams import READINGS
from stream_jobs.ingest.mappings.definition.rules import Mapping, MappingRule
from stream_jobs.ingest.mappings.definition.topic_patterns import FieldGetter
from stream_jobs.ingest.mappings.formats.encodings import Encoding, skip_json_header
from stream_jobs.ingest.mappings.vendors.senml import is_senml

from .clock_judge import ClockJudge
from .decoded_items import ITEMS_MAX, UniformItems, make_picker
from .json_fast_path import PAYLOAD_BYTES_MAX
from .json_shapes import JsonShape, ObjectColumns
from .message_dating import read_time_columns
from .ordered_groups import group_in_order
from .payloads import parse_payload
from .reading_collector import READINGS_MAX, TopicRoute
from .record_columns import convert_objects, parse_json_objects, parse_objects, read_device_and_time_fields
from .record_keys import RecordKeys
from .shape_learner import Forecast, LearnedShape, ShapeLearner, allows_shapes

RUN_MESSAGES_MIN = 8
"""Fewer messages are decoded faster one by one than as columns."""
_ARRAY_OBJECTS_MIN = 6
_split_array = msgspec.json.Decoder(list[msgspec.Raw]).decode


class _GeneralDecoder(Protocol):
    mapping: Mapping
    clocks: ClockJudge
    encoding: Encoding
    record_keys: RecordKeys
    skips_json_header: bool
    payload_bytes_max: int
    routes: dict[str, TopicRoute | None]

    def get_route(self, topic: str) -> TopicRoute | None: ...

    def resolve_device(self, rule: MappingRule, topic: str, field: FieldGetter) -> str: ...


class RunPart(NamedTuple):
    """Some messages of a run, with an item for each, or with None if they need the general decoder."""

    indexes: Sequence[int]
    items: UniformItems | None = None


class _Run(NamedTuple):
    topics: Sequence[str]
    payloads: Sequence[bytes]
    received_us: Sequence[int]
    objects: Sequence[Any]
    names: Sequence[str]


class UniformDecoder:
    """Decodes columns for the decoder of one mapping."""

    def __init__(self, general: _GeneralDecoder, *, is_enabled: bool) -> None:
        self._general = general
        self._learner = ShapeLearner()
        self._payload_bytes_max = min(PAYLOAD_BYTES_MAX, general.payload_bytes_max)
        mapping = general.mapping
        self._rule_ids: set[int] = set()
        """The rules that allow shapes."""
        has_object_rows = mapping.stream != READINGS and mapping.format not in ("influx", "sparkplug")
        if is_enabled and (mapping.format == "json" or has_object_rows):
            self._rule_ids = {id(rule) for rule in mapping.rules if allows_shapes(rule)}

    # Runs of MQTT messages

    def decode_run(
        self,
        topics: Sequence[str],
        payloads: Sequence[bytes],
        received_us: Sequence[int],
        needs_general: Callable[[str], bool],
    ) -> Iterator[RunPart]:
        """Yield all messages in parts. The caller must finish each part before it asks for the next.

        `needs_general` tells the topics that must not have a shape.
        """
        if not self._rule_ids or self._general.mapping.stream != READINGS:
            yield RunPart(range(len(topics)))
            return

        forecasts = self._learner.forecasts
        shapes: list[JsonShape | None] = []
        objects = []
        names = []
        for topic, payload in zip(topics, payloads, strict=True):
            forecast = forecasts.get(topic) or self._learner.add_forecast(topic)
            shape = forecast.shape
            try:
                decoded = None if shape is None else shape.decode(payload)
            except DECODE_ERRORS:
                decoded = None
            if decoded is None:
                shape, decoded = self._handle_miss(forecast, topic, payload, needs_general)
            else:
                forecast.has_hit = True
            shapes.append(shape)
            objects.append(decoded)
            names.append(forecast.name)

        run = _Run(topics, payloads, received_us, objects, names)
        for shape, indexes in group_in_order(shapes, map(self._find_device, topics)):
            if shape is None or len(indexes) < RUN_MESSAGES_MIN:
                yield RunPart(indexes)
            elif (items := self._decode_group(shape, _select(run, indexes))) is not None:
                yield RunPart(indexes, items)
            else:
                yield from self._decode_by_kind(shape, run, indexes)

    def _handle_miss(
        self, forecast: Forecast, topic: str, payload: bytes, needs_general: Callable[[str], bool]
    ) -> tuple[JsonShape | None, Any]:
        """Return the shape and the object of a payload that was not foreseen, or None twice."""
        # A topic's first message takes the general decoder, so that senders get their names in the order of arrival.
        route = self._general.routes.get(topic)
        if route is None or not forecast.note_miss():
            return None, None
        if id(route.rule) not in self._rule_ids or needs_general(topic):
            return None, None
        if (learned := self._learner.learn(route, payload)) is None:
            return None, None

        forecast.shape = learned.shape
        forecast.name = learned.name
        try:
            return learned.shape, learned.shape.decode(payload)
        except DECODE_ERRORS:
            return None, None  # The general decoder accepts more, such as NaN.

    def _find_device(self, topic: str) -> str | None:
        """Return the topic's device, "" if the topic is skipped, or None if only decoding will tell."""
        route = self._general.routes.get(topic, ...)
        if route is ...:
            return None
        return "" if route is None else route.device or None

    def _decode_by_kind(self, shape: JsonShape, run: _Run, indexes: Sequence[int]) -> Iterator[RunPart]:
        """Divide messages of one shape further, because some are odd, or their strings stand for different things."""
        group = _select(run, indexes)
        kinds = [*map(shape.classify, group.objects, group.payloads, strict=True)]
        for kind, positions in group_in_order(kinds, map(self._find_device, group.topics)):
            items = None
            if kind is not None and RUN_MESSAGES_MIN <= len(positions) < len(indexes):
                items = self._decode_group(shape, _select(group, positions))
            yield RunPart([indexes[position] for position in positions], items)

    def _decode_group(self, shape: JsonShape, group: _Run) -> UniformItems | None:
        routes: list[Any] = [*map(self._general.routes.get, group.topics)]
        if None in routes or max(map(len, group.payloads)) > self._payload_bytes_max:
            return None
        rule = routes[0].rule
        devices = [route.device for route in routes]
        if rule.identity is not None and not all(devices):
            return None  # A sender has yet to take its name.

        if (columns := shape.read_columns(group.objects, b" ".join(group.payloads))) is None:
            return None
        items = self._to_items(rule, group.topics, devices, columns, group.received_us, group.payloads)
        return None if items is None else items.name_reading(group.names)

    # Kafka's records

    def decode_records(
        self, topics: Sequence[str], payloads: Sequence[bytes], received_us: Sequence[int]
    ) -> UniformItems | None:
        """Decode all messages if they have one shape and the same size in a batch. Otherwise return None.

        So a chunk that is read again ends at the same record, whether or not it is decoded as columns.
        """
        general = self._general
        has_one_route = _has_one_route(general.mapping)
        routed_topics = [general.mapping.kafka] if has_one_route else topics
        try:
            routes = [
                route for topic in routed_topics if (route := general.routes.get(topic) or general.get_route(topic))
            ]
            devices = general.record_keys.name_devices(topics) if has_one_route else [route.device for route in routes]
        except RejectError:
            return None  # `decode()` finds the message that is at fault, and the reason.
        if len(routes) < len(routed_topics) or max(map(len, payloads)) > self._payload_bytes_max:
            return None  # A topic is skipped, or a payload is too large.

        rule = routes[0].rule
        if id(rule) not in self._rule_ids or any(route.rule is not rule for route in routes):
            return None
        if general.skips_json_header and payloads[0][:1] == b"\0":
            payloads = [*map(skip_json_header, payloads)]
        if rule.columns:
            return self._decode_rows(rule, topics, devices, payloads, received_us)

        learned = self._learner.learn(routes[0], payloads[0])
        if learned is None or learned.shape.has_strings:
            return None
        if learned.depends_on_topic and len({route.reading for route in routes}) > 1:
            return None
        try:
            objects = [*map(learned.shape.decode, payloads)]
        except DECODE_ERRORS:
            return None
        if (columns := learned.shape.read_columns(objects, b" ".join(payloads))) is None:
            return None
        items = self._to_items(rule, topics, devices, columns, received_us, payloads)
        return None if items is None else items.name_reading([learned.name])

    def _decode_rows(
        self,
        rule: MappingRule,
        topics: Sequence[str],
        devices: list[str],
        payloads: Sequence[bytes],
        received_us: Sequence[int],
    ) -> UniformItems | None:
        """Like `decode_records()`, for a mapping with `columns`."""
        general = self._general
        mapping = general.mapping
        if mapping.preset or mapping.ends_offline or rule.value or rule.items:
            return None
        is_json = mapping.format == "json"
        objects = parse_json_objects(payloads) if is_json else parse_objects(general.encoding.parse, payloads)
        if objects is None or (fields := read_device_and_time_fields(rule, objects)) is None:
            return None
        if (columns := convert_objects(rule, objects, general.record_keys, topics, received_us)) is None:
            return None

        items = self._to_items(
            rule, topics, devices, ObjectColumns(len(objects), fields, {}, {}, 0), received_us, payloads
        )
        if items is None:
            return None
        return items._replace(cells=columns.cells, row_bytes=columns.row_bytes, has_odd_cells=columns.has_odd_cells)

    # Arrays

    def decode_array(self, topic: str, payload: bytes, received_us: int) -> UniformItems | None:
        """Decode a valid message that is an array of objects with one shape and only numbers. Otherwise return None."""
        general = self._general
        if payload.count(b"{") < _ARRAY_OBJECTS_MIN or len(payload) > general.payload_bytes_max:
            return None
        try:
            route = general.routes.get(topic) or general.get_route(topic)
        except RejectError:
            return None  # `decode()` reports the reason.
        if route is None or id(route.rule) not in self._rule_ids or not _has_independent_elements(route.rule):
            return None

        forecast = self._learner.forecasts.get(topic) or self._learner.add_forecast(topic)
        columns = _read_array(forecast.elements, payload)
        if columns is None:  # Learning costs little beside a whole array.
            self._learn_elements(forecast, route, payload)
            columns = _read_array(forecast.elements, payload)
        if columns is None or forecast.elements is None:
            return None

        count = columns.length
        if count > ITEMS_MAX or count * len(columns.readings) > READINGS_MAX:
            return None
        items = self._to_items(
            route.rule,
            [topic] * count,
            [route.device] * count,
            columns,
            [received_us] * count,
            [payload] * count,
            is_one_message=True,
        )
        return None if items is None else items.name_reading([forecast.elements.name])

    def _learn_elements(self, forecast: Forecast, route: TopicRoute, payload: bytes) -> None:
        try:
            first = b"".join(_split_array(payload)[:1])
            if not first.startswith(b"{") or is_senml([parse_payload(first)]):
                return
        except (DecodeError, *DECODE_ERRORS):
            return

        learned = self._learner.learn(route, first)
        if learned is not None and not learned.shape.has_strings:
            forecast.elements = learned

    # Devices and times

    def _to_items(
        self,
        rule: MappingRule,
        topics: Sequence[str],
        devices: list[str],
        columns: ObjectColumns,
        received_us: Sequence[int],
        payloads: Sequence[bytes],
        *,
        is_one_message: bool = False,
    ) -> UniformItems | None:
        """Add the devices and the times to the readings. `devices` are those of the topics' routes."""
        if not all(devices):
            try:
                devices = self._resolve_devices(rule, topics, columns.fields)
            except RejectError:
                return None  # `decode()` reports the reason.

        times = read_time_columns(
            self._general.clocks,
            rule,
            topics,
            devices,
            columns.fields,
            received_us,
            payloads,
            is_one_message=is_one_message,
        )
        if times is None:
            return None
        return UniformItems(
            devices, times.times_us, times.invalid_indexes, columns.readings, columns.bytes, texts=columns.texts
        )

    def _resolve_devices(self, rule: MappingRule, topics: Sequence[str], fields: dict[str, list[Any]]) -> list[str]:
        paths = [path for path in rule.device.fields if path in fields]

        @functools.lru_cache(None, typed=True)
        def resolve(topic: str, *values: object) -> str:
            return self._general.resolve_device(rule, topic, dict(zip(paths, values, strict=True)).get)

        return [*map(resolve, topics, *(fields[path] for path in paths), strict=True)]


def _has_one_route(mapping: Mapping) -> bool:
    """Return True if the keys of Kafka records decide only their devices. A new key then needs no route of its own."""
    rule = mapping.rules[0]
    depends_on_key = mapping.topic_in_key or mapping.ignore_topics or rule.reading.uses_levels_from(1)
    return mapping.device_is_key and bool(rule.columns) and not depends_on_key


def _select(run: _Run, indexes: Sequence[int]) -> _Run:
    if len(indexes) == len(run.topics):
        return run
    return _Run(*map(make_picker(indexes), run))


def _read_array(elements: LearnedShape | None, payload: bytes) -> ObjectColumns | None:
    if elements is None:
        return None
    try:
        objects = elements.shape.decode_array(payload)
    except DECODE_ERRORS:
        return None
    return elements.shape.read_columns(objects, payload)


def _has_independent_elements(rule: MappingRule) -> bool:
    """Return True if each object of an array is a message. With a path such as `0.time`, it depends on another one."""
    paths = (rule.time, *rule.device.fields)
    return not (rule.columns or rule.items or any(path[:1].isdecimal() for path in paths))
