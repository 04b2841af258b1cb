"""Convert a file's rows to readings according to its plan, one column at a time."""

from __future__ import annotations

import functools
import itertools
import math
import re
from array import array
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import RejectError
from edgewater.file_formats.plan import (
    CHUNK_ROWS,
    ColumnPlan,
    DeviceReadings,
    FileBatch,
    FilePosition,
    Plan,
    RejectedRow,
)
from edgewater.protocol.reading_values import NO_READING, ReadingValue, check_text, looks_like_id, to_reading_value

from .arrow_cells import ArrowCells, select_cells
from .blocks import Block, blocks
from .number_formats import (
    BOOLEAN_WORDS,
    MISSING_MARKERS,
    cell_shape,
    count_shapes,
    is_infinity,
    is_number,
    normalize_number,
    normalize_sign,
    split_unit,
    strip_affixes,
)
from .timestamp_parser import TimestampParser

_CACHE_SIZE_MAX = 50_000
_EXACT_MAX = float(1 << 53)
"""A float holds every integer below this exactly."""
_PLAIN_SHAPES = {mark: re.compile(rf"-?9{{1,15}}([{mark}]9{{1,17}})?|") for mark in ".,"}
"""For each decimal separator, matches the shape (each digit replaced by 9) of an empty cell or a plain number."""
_Converted = tuple["array[float]", list["array[int]"]]
"""A column's numbers, and the same rows of the arrays beside it."""


class CellCache(dict[str, ReadingValue]):
    """A cache from the text of a cell to its reading, because the cells of a column often repeat."""

    def __init__(self, column: ColumnPlan) -> None:
        self.column = column

    def __missing__(self, cell: str) -> ReadingValue:
        if len(self) >= _CACHE_SIZE_MAX:
            self.clear()
        value = self[cell] = _parse_cell(cell, self.column)
        return value


@functools.cache
def _parse_missing_markers(texts: str) -> frozenset[float]:
    return frozenset(map(float, texts.split()))


def _is_missing(text: str, column: ColumnPlan) -> bool:
    if text.lower() in MISSING_MARKERS:
        return text not in column.state_words
    return not text or text in column.missing_words


def _parse_cell(cell: str, column: ColumnPlan) -> ReadingValue:
    """Convert a cell to a reading. Raise RejectError if that is not possible."""
    if column.exact and column.texts:
        return ReadingValue(None, check_text(cell)) if cell else NO_READING

    text = cell.strip()
    if _is_missing(text, column):
        return NO_READING
    if column.keeps_words:
        return ReadingValue(None, check_text(text))
    if column.texts:
        return to_reading_value(text)

    reading = _parse_number(text, column)
    if column.keeps_spellings and not column.exact and reading.number is not None and looks_like_id(text):
        return ReadingValue(reading.number, text)
    return reading


def _parse_number(text: str, column: ColumnPlan) -> ReadingValue:
    """Convert a cell of a numeric column by the column's rules for units and separators."""
    text = normalize_sign(strip_affixes(text, column.affixes))
    if is_infinity(text) and not column.keeps_spellings:
        return ReadingValue(float(text), None)

    number, unit = split_unit(cell_shape(text))
    if not is_number(number):
        # This covers cells such as 1e300 or inf in a numeric column.
        return _convert_digits(text)

    plain = normalize_number(text[: len(number)], column.decimal)
    if column.missing and float(plain) in _parse_missing_markers(column.missing):
        return NO_READING
    if column.factors and unit:
        if unit not in column.factors:
            return to_reading_value(text)
        return to_reading_value(float(plain) * column.factors[unit])
    reading = _convert_digits(plain)
    return reading if column.exact else keep_large_digits(reading, plain)


def _convert_digits(digits: str) -> ReadingValue:
    """Convert what is left of a cell without its unit and separators. Only the whole cell can be an id."""
    reading = to_reading_value(digits, numbers_in_text=True)
    if reading.number is None or (abs(reading.number) >= _EXACT_MAX and digits.lstrip("+-").isdigit()):
        return reading
    return ReadingValue(reading.number, None)


def keep_large_digits(reading: ReadingValue, digits: str) -> ReadingValue:
    """Add the text of an integer above 2^53, even if a float holds this one, so that no id of a column lacks it."""
    if reading.text is None and abs(reading.number or 0) > _EXACT_MAX and digits.lstrip("+-").isdigit():
        return ReadingValue(reading.number, digits)
    return reading


def read_batches(
    plan: Plan, path: Path, after: FilePosition | None = None, size: int = CHUNK_ROWS
) -> Iterator[FileBatch]:
    """Yield the readings after position `after` (None: from the start) in file order, up to `size` rows a batch.

    An invalid row or cell is listed in the batch's `rejected`, and all other data is still returned.

    Raises:
        StopError: The file is damaged, or is not the one that the plan was made for.
    """
    after = after or FilePosition()
    times = TimestampParser(plan.time, after.clocks)
    cells = {column.index: CellCache(column) for column in plan.columns}
    size = max(1, min(size, limits.BATCH_ROWS_MAX // max(1, len(plan.columns))))
    for block in blocks(path, plan.table, after, size):
        yield _build_batch(plan, _parse_timestamps(plan, block, times), times, cells)


class TimedBlock(NamedTuple):
    """The rows of a block that have a valid timestamp, their timestamps, and the rejected rows."""

    block: Block
    ts_us: array[int]
    rejected: list[RejectedRow]


def read_timed_blocks(plan: Plan, path: Path, after: FilePosition, size: int = CHUNK_ROWS) -> Iterator[TimedBlock]:
    """Yield the rows after position `after` with parsed timestamps but otherwise unconverted cells."""
    times = TimestampParser(plan.time, after.clocks)
    for block in blocks(path, plan.table, after, size):
        yield _parse_timestamps(plan, block, times)


def series_keys(plan: Plan, block: Block) -> Sequence[str] | None:
    """Return the series of each row, within which the repeated daylight saving hour is resolved, or None for one."""
    indexes = [] if plan.device_index is None else [plan.device_index]
    indexes += plan.name_indexes if plan.time.folds_by_name else ()
    if not indexes or (plan.time.zone == "UTC" and plan.time.parts != ("clock",)):
        return None
    return list(map("\n".join, zip(*(map(str.strip, block.columns[index]) for index in indexes), strict=True)))


def _parse_timestamps(plan: Plan, block: Block, times: TimestampParser) -> TimedBlock:
    rejected = list(block.bad)
    columns = block.columns
    time_columns = [columns[index] for index in plan.time.indexes]
    ts = times.parse_compact(time_columns, series_keys(plan, block)) if block.lines else []
    valid_ts = ts if isinstance(ts, array) else array("q", [us for us in ts if us is not None])
    if len(valid_ts) < len(ts):
        valid_rows = [row for row, us in enumerate(ts) if us is not None]
        rejected += [
            RejectedRow(
                block.lines[row], _row_text(block, row), times.explain_invalid([column[row] for column in time_columns])
            )
            for row, us in enumerate(ts)
            if us is None and any(column[row].strip() for column in columns) and not _is_header(plan, block, row)
        ]
        valid_columns: list[Sequence[str]] = [[column[row] for row in valid_rows] for column in columns]
        block = block._replace(columns=valid_columns, lines=[block.lines[row] for row in valid_rows])
    return TimedBlock(block, valid_ts, rejected)


def _build_batch(plan: Plan, timed_block: TimedBlock, times: TimestampParser, cells: dict[int, CellCache]) -> FileBatch:
    block, ts_us, rejected = timed_block
    devices = None if plan.device_index is None else [cell.strip() for cell in block.columns[plan.device_index]]
    numbers: list[DeviceReadings] = []
    texts: list[DeviceReadings] = []
    for device, rows in _group_by_device(devices, len(ts_us), block, rejected):
        builder = _ReadingsBuilder(plan, device)
        builder.add(block, ts_us, rows, cells, rejected)
        numbers += builder.numbers()
        texts += builder.texts()
    position = FilePosition(row=block.row, line=block.line, clocks=dict(times.states))
    return FileBatch(numbers, texts, rejected, len(ts_us), position)


def reading_name(plan: Plan, column: ColumnPlan, cells: Sequence[str]) -> str:
    """Return the name of the reading in `column`, given the row's cells in the columns `plan.name_indexes`."""
    parts = [cell.strip() for cell in cells if cell.strip()]
    return ".".join(parts if parts and len(plan.columns) == 1 else [*parts, column.name])


def _row_text(block: Block, at: int) -> str:
    """Return a row as text, for error reports."""
    return ",".join(column[at] for column in block.columns)


def _is_header(plan: Plan, block: Block, at: int) -> bool:
    """Return True if the row repeats the header, as happens in concatenated files."""
    return all(column[at].strip() == name for column, name in zip(block.columns, plan.table.header, strict=True))


def _group_by_device(
    devices: Sequence[str] | None, rows: int, block: Block, rejected: list[RejectedRow]
) -> Iterator[tuple[str | None, Sequence[int] | None]]:
    """Yield each device with the indexes of its rows. None instead of indexes means all rows.

    The device is None if the file has no device column. Rows with an empty device cell are added to `rejected`.
    """
    if not rows:
        return
    if devices is None:
        yield None, None
        return
    by_name: dict[str, list[int]] = {}
    for row, name in enumerate(devices):
        by_name.setdefault(name, []).append(row)
    nameless = by_name.pop("", [])
    rejected += [RejectedRow(block.lines[row], _row_text(block, row), "it names no device") for row in nameless]
    if len(by_name) == 1 and len(next(iter(by_name.values()))) == rows:
        yield next(iter(by_name)), None
    else:
        yield from by_name.items()


def _convert_at_once(column: ColumnPlan, cells: Sequence[str], *beside: array[int]) -> _Converted | None:
    """Convert cells that are all plain numbers or missing. Return None if each must be converted separately."""
    if column.keeps_spellings:
        return None
    if isinstance(cells, ArrowCells) and (converted := _convert_with_arrow(column, cells, *beside)):
        return converted
    numbers = _plain_numbers(column, cells)
    return None if numbers is None else _to_floats(numbers, *beside)


def _convert_with_arrow(column: ColumnPlan, cells: ArrowCells, *beside: array[int]) -> _Converted | None:
    if column.plain:
        return cells.to_floats(_EXACT_MAX, (), (), *beside)
    if column.texts or column.affixes or not column.decimal or re.search(r"\d", "".join(column.missing_words)):
        return None
    # A shape without digits is the cell itself.
    words = [shape for shape in count_shapes(cells) if not _PLAIN_SHAPES[column.decimal].fullmatch(shape)]
    if any("9" in word or not _is_missing(word.strip(), column) for word in words):
        return None
    cells = cells.replace(",", ".") if column.decimal == "," else cells
    return cells.to_floats(_EXACT_MAX, words, _parse_missing_markers(column.missing), *beside)


def _plain_numbers(column: ColumnPlan, cells: Sequence[str]) -> Sequence[str] | None:
    """Return the cells in a form that `float()` parses, or None if each cell must be converted separately."""
    if column.plain:
        return cells
    if column.decimal != "," or column.texts or column.missing or column.factors:
        return None
    plain = all(map(_PLAIN_SHAPES[","].fullmatch, count_shapes(cells)))
    return [cell.replace(",", ".") for cell in cells] if plain else None


def _to_floats(cells: Sequence[str], *beside: array[int]) -> _Converted | None:
    """Return the cells that are not empty as floats, and the same rows of `beside`, or None if one is not exact."""
    kept = list(beside)
    try:
        numbers = array("d", map(float, cells))
    except ValueError:
        filled = [bool(cell) for cell in cells]
        try:
            numbers = array("d", map(float, itertools.compress(cells, filled)))
        except ValueError:
            return None
        kept = [array(values.typecode, itertools.compress(values, filled)) for values in beside]
    if numbers and not (min(numbers) > -_EXACT_MAX and max(numbers) < _EXACT_MAX and math.isfinite(math.fsum(numbers))):
        return None
    return numbers, kept


class _ReadingsBuilder:
    """Collects the readings of one device from a block."""

    def __init__(self, plan: Plan, device: str | None) -> None:
        self._plan = plan
        self._device = device
        self._names: dict[str, int] = {}
        self._ts = array("q")
        self._codes = array("i")
        self._values = array("d")
        self._text_ts = array("q")
        self._text_codes = array("i")
        self._texts: list[str] = []

    def add(
        self,
        block: Block,
        ts: array[int],
        rows: Sequence[int] | None,
        cells: dict[int, CellCache],
        rejected: list[RejectedRow],
    ) -> None:
        """Add the given rows of the block, or all of them if `rows` is None."""
        if rows is not None:
            ts = array("q", [ts[row] for row in rows])
        for column in self._plan.columns:
            values = block.columns[column.index]
            if rows is not None:
                values = select_cells(values, rows)
            codes = self._name_codes(column, block, rows, len(ts))
            converted = _convert_at_once(column, values, ts, codes)
            if converted is None:
                self._add_cells(column, ts, codes, values, cells[column.index], (block, rows, rejected))
                continue
            numbers, (kept_ts, kept_codes) = converted
            self._ts += kept_ts
            self._codes += kept_codes
            self._values += numbers

    def _name_codes(self, column: ColumnPlan, block: Block, rows: Sequence[int] | None, count: int) -> array[int]:
        """Return each row's reading name as an index into `_names`, which grows by the names that are new."""
        names = self._names
        index = self._plan.name_index
        if index is None:
            return array("i", [names.setdefault(column.name, len(names))]) * count
        cells = block.columns[index]
        selected = cells if rows is None else [cells[row] for row in rows]
        if self._plan.more_name_indexes or len(self._plan.columns) > 1:
            parts = [block.columns[part] for part in self._plan.name_indexes]
            selected = [
                reading_name(self._plan, column, [part[row] for part in parts])
                for row in (range(count) if rows is None else rows)
            ]
        stripped = selected if column.exact else map(str.strip, selected)
        return array("i", [names.setdefault(cell or column.name, len(names)) for cell in stripped])

    def _add_cells(
        self,
        column: ColumnPlan,
        ts: array[int],
        codes: array[int],
        values: Sequence[str],
        cells: CellCache,
        context: tuple[Block, Sequence[int] | None, list[RejectedRow]],
    ) -> None:
        """Convert and add the cells one at a time. Invalid ones are appended to the rejected rows in `context`."""
        measured = {self._names.get(name) for name in column.measurements.get(self._device or "", ())}
        for index, cell in enumerate(values):
            try:
                number, text = cells[cell]
            except RejectError as error:
                block, rows, rejected = context
                line = block.lines[index if rows is None else rows[index]]
                rejected.append(RejectedRow(line, cell, f"{column.name}: {error}"))
                continue
            if number is not None and codes[index] in measured and cell.strip().lower() in BOOLEAN_WORDS:
                number, text = None, cell.strip()

            if number is not None:
                self._ts.append(ts[index])
                self._codes.append(codes[index])
                self._values.append(number)
            if text is not None:
                self._text_ts.append(ts[index])
                self._text_codes.append(codes[index])
                self._texts.append(text)

    def numbers(self) -> list[DeviceReadings]:
        """Return the numeric readings as a list of one element, or an empty list."""
        return (
            [DeviceReadings(self._device, self._ts, tuple(self._names), self._codes, self._values)] if self._ts else []
        )

    def texts(self) -> list[DeviceReadings]:
        """Return the string readings as a list of one element, or an empty list."""
        if not self._texts:
            return []
        return [DeviceReadings(self._device, self._text_ts, tuple(self._names), self._text_codes, self._texts)]
