"""Find out what a mapping does with each value of a payload, by changing the value and decoding the payload again.

This needs no knowledge of the mapping, so it also sees what a preset's code drops.

Limits: tracing takes time quadratic in a payload's values. A tracer stops after WORK_MAX such steps.
"""

import dataclasses
import re
from collections import Counter
from collections.abc import Sequence
from typing import Any, NamedTuple

from edgewater.errors import DecodeError
from edgewater.protocol.reading_values import looks_like_id
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.decoding.device_names import advise_on_collision, describe_twins
from stream_jobs.ingest.mappings.decoding.payloads import PAYLOAD_BYTES_MAX
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .samples import LeafPath, Sample, list_leaves

WORK_MAX = 2_000_000


class Row(NamedTuple):
    device: str
    time_us: int | None
    """None for the time of receipt."""
    name: str
    value: Any


class Use(NamedTuple):
    """The parts of the rows that depend on one value of a payload."""

    is_time: bool = False
    is_name: bool = False
    """Whether it is part of a device's or a reading's name, or decides which rows there are."""
    stored_in: tuple[int, ...] = ()
    """The indexes of the rows that have it as their value."""


class Trace(NamedTuple):
    sample: Sample
    rows: list[Row]
    leaves: list[tuple[LeafPath, Any, Use]]


def _list_rows(items: Sequence[DecodedItem]) -> list[Row]:
    rows = []
    for item in items:
        time_us = None if item.time_received else item.time_us
        for name, value in (*item.readings.items(), *item.texts.items(), *enumerate(item.row)):
            rows.append(Row(item.device, time_us, str(name), value))
    return rows


def decode_samples(mapping: Mapping, samples: Sequence[Sample], now_us: int) -> tuple[list[list[Row]], dict[int, str]]:
    """Decode the samples in order, as the service would. Return the rows of each, and the errors by sample index."""
    decoder = MessageDecoder(mapping, PAYLOAD_BYTES_MAX)
    rows = []
    errors = {}
    for number, sample in enumerate(samples):
        try:
            items = decoder.decode(sample.topic, sample.payload, now_us)
        except DecodeError as error:
            items = []
            errors[number] = f"a dead letter: {error}"

        if items and items[0].left_out:
            errors[number] = f"incomplete: {items[0].left_out[0]}"
        for device, (first, second) in decoder.device_names.collisions.items():
            errors[number] = (
                f"ambiguous: {first} and {second} are both the device {device}: {advise_on_collision(device)}"
            )
        for device, twin in decoder.device_names.twins.items():
            errors[number] = f"ambiguous: {describe_twins(device, twin)}"

        decoder.device_names.collisions.clear()
        decoder.device_names.twins.clear()
        rows.append(_list_rows(items))
    return rows, errors


def _change(value: Any) -> Any:
    if isinstance(value, bool):
        return not value
    if isinstance(value, (int, float)):
        return value + abs(value) // 1000 + 1
    if isinstance(value, str):
        # A number must stay one, because numbers and texts are rows in a different order.
        if looks_like_id(value) or value.lstrip("+-").startswith("0,"):
            # Another first digit would change which of its two rows, the number and the text, the value has.
            return re.sub(r"[0-9](?=[^0-9]*\Z)", lambda last: "2" if last[0] == "1" else "1", value)
        digit = next((character for character in value if character in "0123456789"), "")
        if not digit:
            return f"x{value}"
        return value.replace(digit, "2" if digit == "1" else "1", 1)
    return value


def _replace(value: Any, path: LeafPath, leaf: Any) -> Any:
    if not path:
        return leaf
    copy = value.copy()
    copy[path[0]] = _replace(value[path[0]], path[1:], leaf)
    return copy


def _compare(rows: list[Row], changed: list[Row]) -> Use:
    """Return the use of a value, given the rows from before and after it was changed."""
    if changed == rows:
        return Use()

    series_before = {(row.device, row.name) for row in rows}
    series_after = {(row.device, row.name) for row in changed}
    if series_before != series_after or len(rows) != len(changed):
        return Use(is_name=True)
    if Counter(row.time_us for row in rows) != Counter(row.time_us for row in changed):
        return Use(is_time=True)

    differing = [number for number, row in enumerate(rows) if row != changed[number]]
    if all(rows[number][:3] == changed[number][:3] for number in differing):
        return Use(stored_in=tuple(differing))
    # A word such as "on" has become a text, which moved its row.
    remaining = {*changed}
    return Use(stored_in=tuple(number for number in differing if rows[number] not in remaining))


class Tracer:
    """Traces samples through one mapping. Samples with the same fields and readings share one result."""

    def __init__(self, mapping: Mapping, now_us: int) -> None:
        self._decoder = MessageDecoder(dataclasses.replace(mapping, skip_unmatched=True), PAYLOAD_BYTES_MAX)
        self._now_us = now_us
        self._uses: dict[object, list[Use]] = {}
        self._work = 0
        self.untraced = 0
        """The number of samples that exceeded the limit."""

    def trace(self, sample: Sample) -> Trace | None:
        """Return the use of each value in a sample, or None if it is a dead letter or exceeds the limit."""
        rows = self._decode(sample.topic, sample.value)
        if rows is None:
            return None

        leaves = [*list_leaves(sample.value)]
        shape = (*(path for path, _ in leaves), *((row.name, row.time_us is None) for row in rows))
        if shape not in self._uses:
            if self._work > WORK_MAX or len(leaves) * len(rows) > WORK_MAX:
                self.untraced += 1
                return None
            self._work += len(leaves) ** 2
            self._uses[shape] = [self._find_use(sample, rows, path, value) for path, value in leaves]
        return Trace(sample, rows, [(*leaf, use) for leaf, use in zip(leaves, self._uses[shape], strict=True)])

    def _find_use(self, sample: Sample, rows: list[Row], path: LeafPath, value: Any) -> Use:
        changed_payload = _replace(sample.value, path, _change(value))
        changed_rows = self._decode(sample.topic, changed_payload)
        if changed_rows is None:
            return Use(is_name=True)  # The change made a dead letter, so the value decides which rows there are.
        return _compare(rows, changed_rows)

    def _decode(self, topic: str, value: Any) -> list[Row] | None:
        try:
            return _list_rows(self._decoder.decode_value(topic, value, self._now_us))
        except DecodeError:
            return None
