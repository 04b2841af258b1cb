"""Collect decoded items into the columns of one batch.

Limits: `add()` reports when a batch is full. The item that fills it cannot exceed the wire format's limit, because an
item has at most ITEM_BYTES_MAX.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable
from itertools import chain
from typing import Any

from edgewater import limits
from edgewater.protocol.columns import Column, build_column, dictionary_column, float_column, timestamp_column
from edgewater.protocol.streams import DEVICE, READINGS
from edgewater.protocol.wire import encode_columns

from .decode import ITEM_BYTES_MAX, READINGS_MAX, DecodedItem, UniformMessages
from .rules import READINGS_TEXT, Mapping

__all__ = ["BatchColumns"]

_FULL_BYTES = 128 * 1024
assert _FULL_BYTES + ITEM_BYTES_MAX + READINGS_MAX * 8 + 64 * 1024 < limits.BATCH_BYTES_MAX


class BatchColumns:
    """The rows collected so far for one mapping and stream.

    `stream` is the mapping's stream or `readings_text`. If `shared`, the rows come from several devices and the batch
    has a device column.
    """

    def __init__(self, mapping: Mapping, stream: str, *, shared: bool = False) -> None:
        self._mapping = mapping
        self.stream = stream
        self.shared = shared
        self._devices: dict[str, int] = {}
        self._device_codes: list[int] = []
        self._device_bytes = 0
        self._times = array("q")
        self._names: dict[str, int] = {}
        self._codes: list[int] = []
        self._values = array("d")
        self._texts: dict[str, int] = {}
        self._text_codes: list[int] = []
        self._rows: list[tuple[Any, ...]] = []
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._times)

    def add(self, item: DecodedItem, rows_max: int) -> bool:
        """Add an item, and return True if the batch is now full."""
        self.bytes += item.bytes
        times, names = self._times, self._names
        device_code = self._devices.get(item.device)
        if device_code is None:
            device_code = self._devices[item.device] = len(self._devices)
            self._device_bytes += len(item.device) if self.shared else 0
        if self.stream == READINGS:
            for name, value in item.readings.items():
                times.append(item.time_us)
                self._device_codes.append(device_code)
                self._codes.append(names.setdefault(name, len(names)))
                self._values.append(value)
        elif self.stream == READINGS_TEXT:
            for name, text in item.texts.items():
                times.append(item.time_us)
                self._device_codes.append(device_code)
                self._codes.append(names.setdefault(name, len(names)))
                self._text_codes.append(self._texts.setdefault(text, len(self._texts)))
        else:
            times.append(item.time_us)
            self._device_codes.append(device_code)
            self._rows.append(item.row)
        return len(times) >= rows_max or self.bytes + self._device_bytes >= _FULL_BYTES

    def add_uniform(self, messages: UniformMessages, rows_max: int) -> bool:
        """Add all these messages to a shared batch. If they would fill it, add none and return False."""
        count, width = len(messages.devices), len(messages.readings)
        new_devices = [device for device in dict.fromkeys(messages.devices) if device not in self._devices]
        size = self.bytes + count * messages.bytes
        device_bytes = self._device_bytes + sum(map(len, new_devices))
        if len(self) + count * width >= rows_max or size + device_bytes >= _FULL_BYTES:
            return False
        self.bytes, self._device_bytes = size, device_bytes
        self._devices.update((device, code) for code, device in enumerate(new_devices, len(self._devices)))
        devices = [self._devices[device] for device in messages.devices]
        self._device_codes += _interleave([devices] * width)
        self._times.extend(_interleave([messages.times_us] * width))
        self._codes += [self._names.setdefault(name, len(self._names)) for name in messages.readings] * count
        self._values.extend(_interleave([*messages.readings.values()]))
        return True

    def encode_body(self) -> bytes:
        columns: list[Column] = [timestamp_column("ts", self._times)]
        if self.stream in (READINGS, READINGS_TEXT):
            columns.append(dictionary_column("name", self._codes, tuple(self._names)))
        if self.stream == READINGS:
            columns.append(float_column("value", self._values))
        elif self.stream == READINGS_TEXT:
            columns.append(dictionary_column("value", self._text_codes, tuple(self._texts)))
        else:
            rules = self._mapping.rules[0].columns
            for rule, values in zip(rules, zip(*self._rows, strict=True), strict=True):
                columns.append(build_column(rule.name, rule.type, values))
        if self.shared:
            columns.append(dictionary_column(DEVICE, self._device_codes, tuple(self._devices)))
        return encode_columns(columns)


def _interleave(columns: list[list[Any]]) -> Iterable[Any]:
    return columns[0] if len(columns) == 1 else chain.from_iterable(zip(*columns, strict=True))
