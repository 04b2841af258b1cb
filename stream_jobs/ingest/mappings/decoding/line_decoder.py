"""Decode line protocol into rows, for MQTT, Kafka, HTTP, imports and replays alike. No I/O.

Each line is a message of its own, so a bad line costs no other.

The sources differ only in what they do about a timestamp that is not valid. An HTTP client is told of errors, so its
line is rejected. Over MQTT and Kafka, the line gets the time of receipt. An import keeps old times.

Limits: the rejected lines of one call share a few dead letters, so that they do not use up the quota of those.
"""

import dataclasses
import functools
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import DecodeError, quote_value
from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.protocol.fixed_phrases import describe_line
from edgewater.protocol.time_units import guess_time_unit
from stream_jobs.ingest.mappings.definition.rules import ColumnRule, Mapping, MappingRule
from stream_jobs.ingest.mappings.definition.topic_patterns import NameTemplate
from stream_jobs.ingest.mappings.formats.line_protocol import PRECISIONS_NS, BadLineError, parse_point, split_lines
from stream_jobs.ingest.mappings.vendors.vendor_formats import unpack_telegraf

from .decoded_items import DecodedItem
from .line_fast_path import SeriesCache, can_cache_series
from .payload_times import VALID_FROM_US, VALID_UNTIL_US
from .payloads import BinaryPayloadError, check_payload_size, find_field
from .series_names import SeriesCollisions, SeriesNaming

UNTIMED = "it has no time that can be read, and an import never uses the time of receipt"
SEPARATE_LETTERS_MAX = 10
"""The number of dead letters after which further lines that no mapping can read share one."""

DecodeValue = Callable[[str, Any, int], list[DecodedItem]]
"""Applies the mapping to a parsed payload. It takes (topic, payload, time of receipt in microseconds)."""


@dataclasses.dataclass(slots=True)
class RejectedLines:
    """The lines of one dead letter. `number` and `error` are those of the first."""

    number: int
    precision: str
    error: DecodeError
    lines: list[bytes] = dataclasses.field(default_factory=list)
    size: int = 0

    @property
    def payload(self) -> bytes:
        return b"\n".join(self.lines)

    @property
    def reason(self) -> str:
        return f"{describe_line(self.number, self.precision, len(self.lines) - 1)}{self.error}"


class IncompleteLine(NamedTuple):
    """A line that is stored without the values that `item` lists as left out. `place` starts the letter's reason."""

    line: bytes
    item: DecodedItem
    place: str


class DecodedLines(NamedTuple):
    items: list[DecodedItem]
    rejected: list[RejectedLines]
    incomplete: list[IncompleteLine]


class _RejectedLineGroups:
    """Collects rejected lines. Those with the same reason share a dead letter, since one correction replays them."""

    def __init__(self, precision: str, payload_bytes_max: int) -> None:
        self.groups: list[RejectedLines] = []
        self._precision = precision
        self._payload_bytes_max = payload_bytes_max
        self._open_groups: dict[str, RejectedLines] = {}

    def add(self, number: int, line: bytes, error: DecodeError) -> None:
        key = str(error)
        if isinstance(error, (BadLineError, BinaryPayloadError)):
            key = f"line {number}" if len(self.groups) < SEPARATE_LETTERS_MAX else "other lines"

        group = self._open_groups.get(key)
        if group is None or group.size + len(line) > self._payload_bytes_max:
            group = self._open_groups[key] = RejectedLines(number, self._precision, error)
            self.groups.append(group)
        group.lines.append(line)
        group.size += len(line) + 1


class LineDecoder:
    """Decodes the line protocol of one mapping.

    Attributes:
        warnings: The latest warning of each kind. The caller reports and clears them.
    """

    def __init__(
        self, mapping: Mapping, payload_bytes_max: int, decode_value: DecodeValue, *, has_fast_path: bool
    ) -> None:
        self.warnings: dict[str, str] = {}
        self._payload_bytes_max = payload_bytes_max
        self._decode_value = decode_value
        caches_series = has_fast_path and can_cache_series(mapping)
        self._series = SeriesCache(mapping.rules[0], self._try_point) if caches_series else None

        rule = mapping.rules[0]
        self._is_import = rule.keeps_old_times
        self._sender_gets_errors = bool(mapping.http_token)
        has_series_names = ("name" if mapping.preset else "series") in rule.reading.fields
        self._collisions = SeriesCollisions(rule.series) if has_series_names and not rule.series.has_tag_keys else None

    def decode(self, topic: str, payload: bytes, received_us: int, precision: str) -> list[DecodedItem]:
        """Return the items of a message, or raise DecodeError if any line is rejected."""
        items, rejected, _ = self.decode_message(topic, payload, received_us, precision)
        if rejected:
            raise rejected[0].error

        left_out = tuple(reason for item in items for reason in item.left_out)
        if left_out:
            items = [
                msgspec.structs.replace(item, left_out=() if index else left_out) for index, item in enumerate(items)
            ]
        return items

    def decode_message(self, topic: str, payload: bytes, received_us: int, precision: str = "") -> DecodedLines:
        """Like `decode_lines()`, for a whole message. Raise DecodeError if it is too large or not line protocol.

        A message in another format thus stays whole, and can be replayed once the mapping's `format` is corrected.
        """
        check_payload_size(payload, self._payload_bytes_max)
        decoded = self.decode_lines(topic, split_lines(payload), received_us, precision)
        if decoded.rejected and not decoded.items and not _has_point(payload):
            raise decoded.rejected[0].error
        return decoded

    def decode_lines(
        self, topic: str, lines: Iterable[tuple[int, bytes]], received_us: int, precision: str = ""
    ) -> DecodedLines:
        """Return the items of the numbered lines from `split_lines()`, and the lines that are rejected."""
        items: list[DecodedItem] = []
        rejected = _RejectedLineGroups(precision, self._payload_bytes_max)
        incomplete = []
        series = None if self._is_import else self._series

        for number, line in lines:
            # Most lines end here. `decode_line()` would do the same, but its call takes a fifth of their time.
            if series and len(line) <= self._payload_bytes_max:
                if item := series.read_line(topic, line, precision, received_us):
                    items.append(item)
                    continue
                decode = self._parse_line
            else:
                decode = self.decode_line

            try:
                line_items = decode(topic, line, precision, received_us)
            except DecodeError as error:
                rejected.add(number, line, error)
                continue

            items += line_items
            if line_items and line_items[0].left_out:
                incomplete.append(IncompleteLine(line, line_items[0], describe_line(number, precision)))
        return DecodedLines(items, rejected.groups, incomplete)

    def decode_line(self, topic: str, line: bytes, precision: str, received_us: int) -> list[DecodedItem]:
        """Return the items of one line, or raise DecodeError. Without a `precision`, the timestamp's size gives it."""
        if len(line) > self._payload_bytes_max and not self._is_import:
            check_payload_size(line, self._payload_bytes_max)
        item = None if self._series is None else self._series.read_line(topic, line, precision, received_us)
        if item is not None and not (self._is_import and item.time_received):
            return [item]
        return self._parse_line(topic, line, precision, received_us)

    def _parse_line(self, topic: str, line: bytes, precision: str, received_us: int) -> list[DecodedItem]:
        point = parse_point(line)
        timestamp = point["timestamp"]
        time_us = self._to_time_us(timestamp, precision)
        if precision and timestamp is not None:
            point["timestamp"] = timestamp * PRECISIONS_NS[precision]  # A column or a name may use it.
        items = self._decode_point(topic, point, line, time_us, received_us)
        if time_us is None and items:
            self._check_time_of_receipt(timestamp, precision, line)
        return items

    def decode_point(self, topic: str, point: dict[str, Any], time_us: int) -> list[DecodedItem]:
        """Return the items of a point that was read from another format, such as InfluxDB's CSV."""
        return self._decode_point(topic, point, None, time_us, time_us)

    def _decode_point(
        self, topic: str, point: dict[str, Any], line: bytes | None, time_us: int | None, received_us: int
    ) -> list[DecodedItem]:
        if self._series is not None and (item := self._series.read_point(topic, point, line, time_us, received_us)):
            return [item]

        at_us = received_us if time_us is None else time_us
        items = self._apply_mapping(topic, point, received_us)
        return [msgspec.structs.replace(item, time_us=at_us, time_received=time_us is None) for item in items]

    def _apply_mapping(self, topic: str, point: dict[str, Any], received_us: int) -> list[DecodedItem]:
        items = self._decode_value(topic, [point], received_us)
        if self._collisions is not None:
            for item in items:
                if warning := self._collisions.add(item.device, (*item.readings, *item.texts), point):
                    self.warnings["collision"] = warning
        return items

    def _try_point(self, topic: str, point: dict[str, Any]) -> list[DecodedItem]:
        try:
            return self._apply_mapping(topic, point, 0)
        except DecodeError:
            return []  # The caller decodes the point again, and so gets the error.

    def _to_time_us(self, timestamp: int | None, precision: str) -> int | None:
        """Return the line's time, or None if it has no valid one."""
        if timestamp is None:
            return None
        time_us = timestamp * PRECISIONS_NS[precision or guess_time_unit(timestamp)] // 1000
        if VALID_FROM_US <= time_us < VALID_UNTIL_US:
            return time_us
        if self._is_import and TIME_US_MIN <= time_us <= (TIME_US_MAX if precision else VALID_FROM_US):
            return time_us
        return None

    def _check_time_of_receipt(self, timestamp: int | None, precision: str, line: bytes) -> None:
        """Raise DecodeError if a line without a valid time must not get the time of receipt."""
        if self._is_import:
            if precision and timestamp is not None:
                raise DecodeError(f"time {timestamp} is outside the years 1 to 9999")
            raise DecodeError(UNTIMED)
        if timestamp is None:
            return  # The sender leaves the time to the server.

        problem = f"{quote_value(line.decode())} has a time outside the years 2000 to 2099"
        if self._sender_gets_errors:
            raise BadLineError(f"{problem}; check the precision")
        self.warnings["time"] = f"{problem}, so it got the time of receipt; check the sender's clock"


def _has_point(payload: bytes) -> bool:
    for _, line in split_lines(payload):
        try:
            parse_point(line)
        except DecodeError:
            continue
        return True
    return False


def adapt_to_line_protocol(rule: MappingRule, naming: SeriesNaming, *, has_reading: bool) -> MappingRule:
    """Name the readings after the measurement and the tags that the rule keeps and does not use otherwise."""
    used_paths = (*rule.device.fields, *rule.reading.fields, *(rule.prefix.fields if rule.prefix else ()))
    naming = _skip_tags(naming, (*used_paths, *rule.ignore))

    def unpack(_topic: str, points: list[dict[str, Any]] | None, _received_us: int) -> list[Any]:
        messages = [{**point, "series": naming.format_name(point["name"], point["tags"])} for point in points or ()]
        if rule.columns:
            for message in messages:
                _add_column_values(message, rule.columns)
        return messages

    return dataclasses.replace(
        rule,
        time="timestamp",
        value="fields",
        reading=rule.reading if has_reading else NameTemplate("{field:series}"),
        series=naming,
        unpack=unpack,
    )


def adapt_to_telegraf(rule: MappingRule, naming: SeriesNaming) -> MappingRule:
    """Apply `tags`, `tag_keys` and ignored tags to the preset `telegraf`, whose device is the tag `host`."""
    naming = _skip_tags(naming, ("tags.host", *rule.ignore))
    return dataclasses.replace(rule, series=naming, unpack=functools.partial(unpack_telegraf, naming=naming))


def _skip_tags(naming: SeriesNaming, paths: Iterable[str]) -> SeriesNaming:
    tags = frozenset(path.removeprefix("tags.") for path in paths if path.startswith("tags."))
    return dataclasses.replace(naming, skipped_tags=tags)


def _add_column_values(point: dict[str, Any], columns: Iterable[ColumnRule]) -> None:
    """Let a column name a field or a tag by its key, alone or after the measurement. A path in the point wins."""
    values = point["tags"] | point["fields"]
    for column in columns:
        if find_field(point, column.path) is None:
            key = column.path if column.path in values else column.path.removeprefix(f"{point['name']}.")
            if key in values:
                point[column.path] = values[key]
