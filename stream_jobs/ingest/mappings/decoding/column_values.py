"""Convert a third-party message to a row, for mappings that declare their own columns. No I/O.

Numbers and booleans are read as a mapping without columns reads them (`edgewater/protocol/reading_values.py`). A value
that its column's type cannot hold is an odd cell, which is sent in a sibling column.

Limits: a row's columns and their siblings must fit in one batch.
"""

import json
import math
import operator
import re
from collections.abc import Collection, Sequence
from decimal import Decimal
from types import NoneType
from typing import Any

from edgewater import limits
from edgewater.errors import DecodeError, quote_value
from edgewater.protocol.reading_values import convert_message_text, to_reading_value
from edgewater.protocol.sibling_columns import OddCell, choose_sibling, fit_declared_type
from stream_jobs.ingest.mappings.definition.rules import ColumnRule, MappingRule

from .payload_times import parse_time_us, parse_times_us
from .payloads import find_field

ROW_COLUMNS_MAX = limits.BATCH_COLUMNS_MAX - 2
"""The most columns and siblings in a batch, beside `ts` and `device`."""
_INT64_END = 1 << 63
_EXACT_INTEGER_END = 1 << 53
_TIME_BYTES = 8
_CELL_BYTES = 9
_INTEGER = re.compile(r"[+-]?[0-9]+")

CellValue = float | int | str | bool | OddCell | None


def _convert_cell(column: ColumnRule, value: Any, rule: MappingRule, received_us: int) -> CellValue:
    if column.type == "string":
        return _to_text(value, column)
    if column.type == "float64" and type(value) is float and math.isfinite(value):
        return value
    if column.type == "timestamp":
        time_us = parse_time_us(value, rule.timezone, received_us)
        if time_us is None:
            return OddCell("string", _to_text(value, column))
        return time_us

    number = _read_number(value, column, rule)
    if number is None or isinstance(number, OddCell):
        return number
    if column.type == "bool" and number in (0, 1):
        return bool(number)
    cell: CellValue = fit_declared_type(column.type, "int64" if isinstance(number, int) else "float64", number)
    return cell


def _read_number(value: Any, column: ColumnRule, rule: MappingRule) -> int | float | OddCell | None:
    """Return the number that `value` stands for, None if it stands for a missing one, and otherwise its text."""
    if isinstance(value, float):
        number, overflow = to_reading_value(value)
        return number if overflow is None else OddCell("string", overflow)
    if isinstance(value, int) and -_INT64_END <= value < _INT64_END:
        return int(value)
    if isinstance(value, str) and value in rule.values:
        return rule.values[value]

    text = _to_text(value, column)
    reading = convert_message_text(text, rule.decimal)
    if reading.text is None:
        return reading.number
    if reading.number is None:
        return OddCell("string", text)
    if not _INTEGER.fullmatch(text.strip()):
        return reading.number

    # The float may have lost digits of this integer.
    integer = int(Decimal(text))
    return integer if -_INT64_END <= integer < _INT64_END else OddCell("string", text)


def _to_text(value: Any, column: ColumnRule) -> str:
    text = value if isinstance(value, str) else _format_json(value, column)
    if len(_encode_utf8(text, column)) > limits.STRING_BYTES_MAX:
        raise DecodeError(f"column {column.name} gets more than {limits.STRING_BYTES_MAX} bytes of text")
    return text


def _format_json(value: Any, column: ColumnRule) -> str:
    try:
        return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    except ValueError, TypeError, RecursionError:
        raise DecodeError(f"field {quote_value(column.path)} cannot be written as JSON again") from None


def _encode_utf8(text: str, column: ColumnRule) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise DecodeError(f"field {quote_value(column.path)} has a lone surrogate, which is not UTF-8 text") from None


def convert_column(
    column: ColumnRule, values: list[Any], rule: MappingRule, received_us: Sequence[int]
) -> list[CellValue]:
    """Return the cells for one field of many objects: `values` itself, if they fit. Raise DecodeError for a bad one."""
    types = {*map(type, values)}
    if _has_declared_type(column, values, types):
        return values
    if column.type == "float64" and types <= {int, float} and max(map(abs, values)) < _EXACT_INTEGER_END:
        return [*map(float, values)]
    if column.type == "timestamp" and NoneType not in types:
        times = parse_times_us(values, rule.timezone, received_us)
        if not times.invalid_indexes:
            return [*times.times_us]

    return [
        None if value is None else _convert_cell(column, value, rule, at_us)
        for value, at_us in zip(values, received_us, strict=True)
    ]


def _has_declared_type(column: ColumnRule, values: list[Any], types: set[type]) -> bool:
    """Return True if the values are their own cells. `measure_rows()` checks texts further."""
    if NoneType in types:
        types = types - {NoneType}
        values = [value for value in values if value is not None]

    match column.type:
        case "float64" if types == {float}:
            return math.isfinite(sum(values))
        case "int64" if types == {int}:
            return bool(min(values) >= -_INT64_END and max(values) < _INT64_END)
        case "string":
            return types <= {str}
        case "bool":
            return types <= {bool}
    return not types


def measure_rows(
    columns: Sequence[ColumnRule], cells: Sequence[list[Any]], odd_indexes: Collection[int]
) -> list[int] | None:
    """Return each row's size as `build_row()` counts it, or None if that may reject one of the rows.

    `odd_indexes` are those of the columns that have an odd cell.
    """
    if len(columns) + len(odd_indexes) > ROW_COLUMNS_MAX:
        return None

    sizes = [_TIME_BYTES + _CELL_BYTES * len(columns)] * len(cells[0])
    for index in odd_indexes:
        sizes = [size + _measure_sibling(cell) for size, cell in zip(sizes, cells[index], strict=True)]
    for column, values in zip(columns, cells, strict=True):
        if column.type != "string":
            continue
        texts = values if all(values) else [value or "" for value in values]
        try:
            text_sizes = [*map(len, texts if "".join(texts).isascii() else map(str.encode, texts))]
        except UnicodeEncodeError:
            return None
        if max(text_sizes) > limits.STRING_BYTES_MAX:
            return None
        sizes = [*map(operator.add, sizes, text_sizes, strict=True)]
    return sizes


def _measure_sibling(cell: CellValue) -> int:
    if not isinstance(cell, OddCell):
        return 0
    return _CELL_BYTES + (len(cell.value.encode()) if isinstance(cell.value, str) else 0)


def build_row(value: Any, rule: MappingRule, received_us: int) -> tuple[tuple[CellValue, ...], int]:
    """Return an object's cells and their approximate size in a batch. Raise DecodeError if no batch can carry them."""
    cells: list[CellValue] = []
    size = _TIME_BYTES
    odd_cells = 0
    for column in rule.columns:
        field_value = find_field(value, column.path)
        cell = None if field_value is None else _convert_cell(column, field_value, rule, received_us)
        cells.append(cell)
        if isinstance(cell, OddCell):
            odd_cells += 1
            size += _CELL_BYTES
            cell = cell.value
        size += _CELL_BYTES + (len(cell.encode()) if isinstance(cell, str) else 0)

    if odd_cells:
        _check_sibling_count(len(cells), odd_cells)
    return tuple(cells), size


def _check_sibling_count(columns: int, siblings: int) -> None:
    if columns + siblings > ROW_COLUMNS_MAX:
        raise DecodeError(
            f"{columns} columns and {siblings} siblings for values of other types, more than {ROW_COLUMNS_MAX}; "
            "map fewer columns, or declare them as string"
        )


def fill_key_columns(
    row: tuple[CellValue, ...],
    size: int,
    rule: MappingRule,
    keys: Sequence[tuple[int, ColumnRule, Any]],
    received_us: int,
) -> tuple[tuple[CellValue, ...], int]:
    """Return a result of `build_row()` with the values from a Kafka record's key, each with its index and column."""
    cells = list(row)
    for index, column, value in keys:
        if value is None:
            continue
        cell = cells[index] = _convert_cell(column, value, rule, received_us)
        if isinstance(cell, OddCell):
            _check_sibling_count(len(cells), sum(isinstance(other, OddCell) for other in cells))
            size += _CELL_BYTES
            cell = cell.value
        if isinstance(cell, str):
            size += len(cell.encode())
    return tuple(cells), size


def name_sibling(columns: Sequence[ColumnRule], index: int, sibling_type: str) -> str:
    """Return the name of the column that keeps the odd cells of `columns[index]` that have this type."""
    return choose_sibling(columns[index].name, sibling_type, [column.name for column in columns])
