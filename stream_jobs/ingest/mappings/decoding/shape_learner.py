"""Learn from the general decoder what a rule does with a payload's shape, and remember each topic's last shape. No I/O.

The rule is applied to a copy of the payload whose values are their own numbers, which reveals where each reading, the
time and the device come from. So the rules for selecting and naming values are not repeated here.

Limits: the shapes and forecasts of a mapping take about CACHED_BYTES_MAX of memory (see `CacheBudget`). For each rule,
the meanings of the last CACHED_STRINGS_MAX short strings are kept.
"""

import functools
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import DecodeError, RejectError
from edgewater.limits import KIB, MIB
from edgewater.protocol.own_times import OWN_TIME_KEYS
from edgewater.protocol.reading_values import DecimalMark
from edgewater.system.cache_budget import ENTRY_BYTES, CacheBudget, measure_bytes
from stream_jobs.ingest.mappings.definition.rules import MappingRule

from .decoded_items import ITEM_BYTES_MAX, ITEM_READINGS_MAX
from .items import Item, split_items, to_places
from .json_fast_path import PAYLOAD_BYTES_MAX, ConvertedString
from .json_shapes import JsonShape, ShapePlan
from .payloads import DEPTH_MAX, find_field, parse_payload
from .reading_collector import LeftOut, ReadingCollector, TopicRoute

CACHED_BYTES_MAX = 32 * MIB
CACHED_STRINGS_MAX = 4096
_CACHED_CHARACTERS_MAX = 64
_FORECAST_BYTES = 200
_SHAPE_BYTES = 4 * KIB
_SHAPE_BYTES_PER_PLAN_BYTE = 8
"""Each object in a shape has a class of its own."""
_LESSON_DISTANCE_MIN = 16
_LESSON_DISTANCE_MAX = 4096
"""The misses from one lesson to the next. Learning costs more than decoding, so it backs off while it gives no hit."""


class LearnedShape(NamedTuple):
    shape: JsonShape
    depends_on_topic: bool
    name: str
    """The name of the only reading, if the topic gives it. The shape calls it "", so that many topics can share it."""


class Forecast(msgspec.Struct, gc=False):
    """The shape that a topic has had, and so probably has next.

    Attributes:
        name: As in LearnedShape.
        elements: The shape of the objects, if the topic has had an array.
        has_hit: Whether a payload has had the shape since the last miss.
    """

    shape: JsonShape | None = None
    name: str = ""
    elements: LearnedShape | None = None
    has_hit: bool = False
    lesson_distance: int = 0
    misses_until_lesson: int = 1

    def note_miss(self) -> bool:
        """Count a payload of another shape, and return True if that one should be learned."""
        self.misses_until_lesson -= 1
        if self.has_hit:
            self.has_hit = False
            self.lesson_distance = 0
            self.misses_until_lesson = min(self.misses_until_lesson, _LESSON_DISTANCE_MIN - 1)
        if self.misses_until_lesson:
            return False

        self.lesson_distance = min(max(2 * self.lesson_distance, _LESSON_DISTANCE_MIN), _LESSON_DISTANCE_MAX)
        self.misses_until_lesson = self.lesson_distance
        return True


def allows_shapes(rule: MappingRule) -> bool:
    """Return True if the names and types of a payload's fields are enough to tell which readings it has."""
    depends_on_values = rule.unpack or rule.skips or rule.reading.fields or rule.prefix
    has_special_times = rule.time_parts or rule.time_format or (rule.items and rule.finds_own_time)
    return not (depends_on_values or has_special_times or rule.scales or rule.texts)


class ShapeLearner:
    """The shapes of one mapping, and its `forecasts` by topic."""

    def __init__(self) -> None:
        self.forecasts: dict[str, Forecast] = {}
        self._shapes: dict[tuple[int, ShapePlan], JsonShape | None] = {}
        self._converters: dict[int, Callable[[str], ConvertedString]] = {}
        self._budget = CacheBudget(CACHED_BYTES_MAX, [self._shapes, self.forecasts])

    def add_forecast(self, topic: str) -> Forecast:
        """Return a new forecast, which is kept if there is room."""
        if not self._budget.admit():
            return Forecast(misses_until_lesson=_LESSON_DISTANCE_MAX)  # Otherwise each message would be a lesson.

        forecast = self.forecasts[topic] = Forecast()
        self._budget.charge(_FORECAST_BYTES + measure_bytes(topic))
        return forecast

    def learn(self, route: TopicRoute, payload: bytes) -> LearnedShape | None:
        """Return the shape of an object or a number, or None if only the general decoder can read such payloads."""
        if len(payload) > PAYLOAD_BYTES_MAX:
            return None
        try:
            document = parse_payload(payload)
            if type(document) not in (dict, float, int, bool):
                return None
            if type(document) is not dict and route.rule.decimal is DecimalMark.COMMA:
                return None  # The shape of a plain number would take the next payload, 1.480, for 1.48.
            plan, depends_on_topic = _make_plan(route, document)
        except DecodeError, RejectError:
            return None

        name = ""
        if depends_on_topic and len(plan.readings) == 1:
            ((name, leaf),) = plan.readings
            plan = plan._replace(readings=(("", leaf),))
        shape = self._get_shape(route, plan)
        return None if shape is None else LearnedShape(shape, depends_on_topic, name)

    def _get_shape(self, route: TopicRoute, plan: ShapePlan) -> JsonShape | None:
        key = (id(route.rule), plan)
        if key not in self._shapes and self._budget.admit():
            self._budget.charge(ENTRY_BYTES + _SHAPE_BYTES + _SHAPE_BYTES_PER_PLAN_BYTE * measure_bytes(plan))
            if id(route.rule) not in self._converters:
                self._converters[id(route.rule)] = _cache_short_strings(route.convert_string)
            try:
                self._shapes[key] = JsonShape(plan, self._converters[id(route.rule)])
            except ValueError:
                self._shapes[key] = None  # A name has a quote, a backslash or a control character.
        return self._shapes.get(key)


def _cache_short_strings(convert: Callable[[str], ConvertedString]) -> Callable[[str], ConvertedString]:
    cached = functools.lru_cache(CACHED_STRINGS_MAX)(convert)
    return lambda string: cached(string) if len(string) <= _CACHED_CHARACTERS_MAX else convert(string)


def _make_plan(route: TopicRoute, document: Any) -> tuple[ShapePlan, bool]:
    """Return the plan, and whether the topic names its readings. Raise RejectError if the document can have none."""
    rule = route.rule
    probe, outline = _number_leaves(document, [], 0)
    items = split_items(probe, rule.items) if rule.items else [Item(probe)]
    if len(items) != 1:
        raise RejectError("the payload is not one item")
    (item,) = items
    if rule.adds is not None and (not rule.adds_from or find_field(item.value, rule.adds_from) is not None):
        raise RejectError("the values may add further items")

    depends_on_topic = False

    def name_by_topic() -> str:
        nonlocal depends_on_topic
        depends_on_topic = True
        return route.reading

    left_out = LeftOut()
    collector = ReadingCollector(route, left_out)
    collector.collect_item(item.value, name_by_topic, to_places(rule.items) if item.outer else ())
    # A string may become both a number and a text.
    is_too_large = 2 * len(collector.numbers) > ITEM_READINGS_MAX or 4 * collector.bytes > ITEM_BYTES_MAX
    if left_out.reasons or not collector.numbers or is_too_large:
        raise RejectError("the payload does not give exactly one item")

    readings = tuple((name, int(leaf)) for name, leaf in collector.numbers.items())
    return ShapePlan(outline, readings, _locate_fields(rule, item)), depends_on_topic


def _locate_fields(rule: MappingRule, item: Item) -> tuple[tuple[str, int], ...]:
    """Return the leaves of the fields that may give the time or the device, if the item has them."""
    paths = [*rule.device.fields]
    if rule.time:
        paths.append(rule.time)
    elif rule.finds_own_time:
        paths += OWN_TIME_KEYS

    leaves = {}
    for path in paths:
        leaf = item.find(path) if rule.items else find_field(item.value, path)
        if type(leaf) is float:
            leaves[path] = int(leaf)
        elif leaf is not None:
            raise RejectError("a time or a device is not a plain value")
    return tuple(leaves.items())


def _number_leaves(value: Any, leaves: list[Any], depth: int) -> tuple[Any, Any]:
    """Return a copy in which each leaf is replaced by its index in `leaves`, and the outline as in ShapePlan."""
    if value is None:
        return None, None
    if type(value) not in (dict, list):
        leaves.append(value)
        return float(len(leaves) - 1), str if type(value) is str else float
    if depth == DEPTH_MAX:
        raise RejectError("the payload is nested too deeply")

    copy = {}
    outline: list[Any] = [type(value)]
    for name, inner in value.items() if type(value) is dict else enumerate(value):
        copy[name], inner_outline = _number_leaves(inner, leaves, depth + 1)
        outline.append((name, inner_outline))
    return copy if type(value) is dict else [*copy.values()], tuple(outline)
