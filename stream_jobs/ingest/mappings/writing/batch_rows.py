"""Collect decoded items into the columns of one batch.

Limits: `add()` and `add_uniform()` report when a batch is full. The item that fills it cannot exceed the wire
format's limit, because an item has at most ITEM_BYTES_MAX.
"""

import itertools
import operator
import struct
from array import array
from collections import defaultdict
from collections.abc import Mapping as Map
from typing import Any

from edgewater import limits
from edgewater.protocol.columns import (
    Column,
    build_column,
    choose_code_type,
    dictionary_column,
    float_column,
    timestamp_column,
)
from edgewater.protocol.sibling_columns import OddCell
from edgewater.protocol.streams import DEVICE, READINGS
from edgewater.protocol.wire import encode_columns
from stream_jobs.ingest.mappings.decoding.column_values import ROW_COLUMNS_MAX, name_sibling
from stream_jobs.ingest.mappings.decoding.decoded_items import (
    ITEM_BYTES_MAX,
    ITEM_READINGS_MAX,
    DecodedItem,
    UniformItems,
)
from stream_jobs.ingest.mappings.definition.rules import READINGS_TEXT, Mapping

_FULL_BYTES = 128 * 1024
assert _FULL_BYTES + ITEM_BYTES_MAX + ITEM_READINGS_MAX * 8 + 64 * 1024 < limits.BATCH_BYTES_MAX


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
        self._device_bytes = 0
        self._device_codes: list[int] = []
        self._times: list[int] = []
        self._row_counts: list[int] = []
        """The number of rows of each item. Its device and its time are repeated only when the batch is encoded."""
        self._row_count = 0
        self._names = _create_dictionary()
        self._codes: list[int] = []
        self._values: list[float] = []
        self._texts = _create_dictionary()
        self._text_codes: list[int] = []
        self._cells: list[list[Any]] = [[] for _ in mapping.rules[0].columns]
        self._odd_cells: dict[tuple[int, str], dict[int, Any]] = {}
        """The odd values by row number, for each index of a column and type of its sibling."""
        self.bytes = 0

    def __len__(self) -> int:
        return self._row_count

    def add(self, item: DecodedItem, rows_max: int) -> bool:
        """Add an item, and return True if the batch is now full."""
        self.bytes += item.bytes
        names = self._names

        device_code = self._devices.get(item.device)
        if device_code is None:
            device_code = self._devices[item.device] = len(self._devices)
            if self.shared:
                self._device_bytes += len(item.device)

        is_full = False
        if self.stream == READINGS:
            row_count = len(item.readings)
            for name, value in item.readings.items():
                self._codes.append(names[name])
                self._values.append(value)
        elif self.stream == READINGS_TEXT:
            row_count = len(item.texts)
            for name, text in item.texts.items():
                self._codes.append(names[name])
                self._text_codes.append(self._texts[text])
        else:
            row_count = 1
            row = item.row
            if OddCell in map(type, row):
                row = self._set_odd_cells_aside(row)
            for column, cell in zip(self._cells, row, strict=True):
                column.append(cell)
            # The next row could add a sibling for every column.
            is_full = bool(self._odd_cells) and len(self._odd_cells) + 2 * len(item.row) > ROW_COLUMNS_MAX

        self._times.append(item.time_us)
        self._device_codes.append(device_code)
        self._row_counts.append(row_count)
        self._row_count += row_count
        return is_full or self._row_count >= rows_max or self.bytes + self._device_bytes >= _FULL_BYTES

    def _set_odd_cells_aside(self, row: tuple[Any, ...]) -> tuple[Any, ...]:
        """Keep the odd cells of the next row for their sibling columns, and return it with nulls in their place."""
        cells = list(row)
        for index, cell in enumerate(row):
            if isinstance(cell, OddCell):
                self._odd_cells.setdefault((index, cell.type), {})[len(self)] = cell.value
                cells[index] = None
        return tuple(cells)

    def _get_columns(self, items: UniformItems) -> Map[str, list[Any]]:
        return items.texts if self.stream == READINGS_TEXT else items.readings

    def count_fitting(self, items: UniformItems, item_bytes_max: int, rows_max: int) -> int:
        """Return a number of these items of which only the last one can fill the batch. It is at least 1.

        No item is larger than `item_bytes_max`, with the name of its device.
        """
        by_rows = (rows_max - len(self)) // (len(self._get_columns(items)) or 1)
        by_bytes = (_FULL_BYTES - self.bytes - self._device_bytes) // item_bytes_max
        return max(1, min(by_rows, by_bytes))

    def add_uniform(self, items: UniformItems, part: slice[int, int], rows_max: int) -> bool:
        """Add a part of the items that `count_fitting()` allows, and return True if the batch is now full."""
        devices = items.devices[part]
        width = len(self._get_columns(items)) or 1
        self.bytes += items.count_bytes(part)

        try:
            device_codes = [*map(self._devices.__getitem__, devices)]
        except KeyError:  # Most devices are known, so looking them up without a check is faster.
            new_devices = [device for device in dict.fromkeys(devices) if device not in self._devices]
            if self.shared:
                self._device_bytes += sum(map(len, new_devices))
            self._devices.update(zip(new_devices, itertools.count(len(self._devices))))
            device_codes = [*map(self._devices.__getitem__, devices)]

        self._device_codes += device_codes
        self._times += items.times_us[part]
        self._row_counts += [width] * len(devices)
        self._row_count += width * len(devices)
        if items.cells:
            for column, cells in zip(self._cells, items.cells, strict=True):
                column.extend(cells[part])
        else:
            self._add_readings(items, part, len(devices))
        return len(self) >= rows_max or self.bytes + self._device_bytes >= _FULL_BYTES

    def _add_readings(self, items: UniformItems, part: slice, count: int) -> None:
        columns = self._get_columns(items)
        if items.names:
            self._codes += [self._names[name] for name in items.names[part]]
        else:
            self._codes += [self._names[name] for name in columns] * count

        values = _interleave([column[part] for column in columns.values()])
        if self.stream == READINGS_TEXT:
            self._text_codes += map(self._texts.__getitem__, values)
        else:
            self._values += values

    def encode_body(self) -> bytes:
        columns: list[Column] = [timestamp_column("ts", self._repeat_for_rows("q", self._times))]
        if self.stream in (READINGS, READINGS_TEXT):
            columns.append(_build_dictionary("name", self._codes, self._names))
        if self.stream == READINGS:
            columns.append(float_column("value", _to_array("d", self._values)))
        elif self.stream == READINGS_TEXT:
            columns.append(_build_dictionary("value", self._text_codes, self._texts))
        else:
            rules = self._mapping.rules[0].columns
            for rule, values in zip(rules, self._cells, strict=True):
                columns.append(build_column(rule.name, rule.type, values))
            for (index, sibling_type), odd_values in self._odd_cells.items():
                cells = [odd_values.get(number) for number in range(len(self))]
                columns.append(build_column(name_sibling(rules, index, sibling_type), sibling_type, cells))

        if self.shared:
            codes = self._repeat_for_rows(choose_code_type(len(self._devices)), self._device_codes)
            columns.append(dictionary_column(DEVICE, codes, tuple(self._devices)))
        return encode_columns(columns)

    def _repeat_for_rows(self, typecode: str, values: list[int]) -> array[Any]:
        """Turn a value for each item into a value for each row."""
        if self._row_counts.count(1) == len(values):
            return _to_array(typecode, values)
        packed = map(struct.Struct(typecode).pack, values)
        return array(typecode, b"".join(map(operator.mul, packed, self._row_counts, strict=True)))


def _create_dictionary() -> dict[str, int]:
    """Return a dictionary that gives each new entry the next code."""
    return defaultdict(itertools.count().__next__)


def _to_array(typecode: str, values: list[Any]) -> array[Any]:
    # `array` converts a number several times slower than `struct` does, whether it is appended or comes in a list.
    return array(typecode, struct.pack(f"{len(values)}{typecode}", *values))


def _build_dictionary(name: str, codes: list[int], entries: dict[str, int]) -> Column:
    """Build a dictionary column from an array, which spares it the search for nulls."""
    return dictionary_column(name, _to_array(choose_code_type(len(entries)), codes), tuple(entries))


def _interleave(columns: list[list[Any]]) -> list[Any]:
    """Return the first value of each column, then the second of each, and so on."""
    if len(columns) == 1:
        return columns[0]
    values = columns[0] * len(columns)
    for index, column in enumerate(columns):
        values[index :: len(columns)] = column
    return values
