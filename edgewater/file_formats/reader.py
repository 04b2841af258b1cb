"""A file's rows as readings, column by column, as its plan says."""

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
from edgewater.protocol.reading_values import NO_READING, ReadingValue, reading_value

from .blocks import Block, blocks
from .number_formats import MISSING, is_number, plain_number, shape_of, shapes_counted, signed, unit_of
from .plan import Batch, ColumnPlan, Plan, Position, Readings, Rejected
from .row_readers import CHUNK_ROWS
from .timestamp_parser import Times

__all__ = ["Cells", "read_batches", "timed"]

_REMEMBERED_MAX = 50_000
_EXACT_MAX = float(1 << 53)
_WITH_COMMA = re.compile(r"-?9{1,15}(,9{1,17})?|")


class Cells(dict[str, ReadingValue]):
    """Cell -> what it is as a reading; the texts of a column repeat."""

    def __init__(self, column: ColumnPlan) -> None:
        self.column = column

    def __missing__(self, cell: str) -> ReadingValue:
        if len(self) >= _REMEMBERED_MAX:
            self.clear()
        found = self[cell] = _value(cell, self.column)
        return found


@functools.cache
def _numbers(texts: str) -> frozenset[float]:
    return frozenset(map(float, texts.split()))


def _value(cell: str, column: ColumnPlan) -> ReadingValue:
    """What a cell is. RejectError: it can be no reading."""
    text = cell.strip()
    if not text or text.lower() in MISSING:
        return NO_READING
    if column.texts:
        return reading_value(text)
    text = signed(text)
    number, unit = unit_of(shape_of(text))
    if not is_number(number):
        # As 1e300 or inf among other numbers.
        return reading_value(text, numbers_in_text=True)
    plain = plain_number(text[: len(number)], column.decimal)
    if column.missing and float(plain) in _numbers(column.missing):
        return NO_READING
    if column.factors and unit:
        return reading_value(float(plain) * column.factors[unit]) if unit in column.factors else reading_value(text)
    return reading_value(plain, numbers_in_text=True)


def read_batches(plan: Plan, path: Path, after: Position | None = None, size: int = CHUNK_ROWS) -> Iterator[Batch]:
    """Yield the readings after position `after` (None: from the start) in file order, up to `size` rows a batch.

    An invalid row or cell is listed in the batch's `rejected`, and all other data is still returned.

    Raises:
        StopError: The file is damaged, or is not the one that the plan was made for.
    """
    after = after or Position()
    times = Times(plan.time, after.clocks)
    cells = {column.index: Cells(column) for column in plan.columns}
    size = max(1, min(size, limits.BATCH_ROWS_MAX // max(1, len(plan.columns))))
    for block in blocks(path, plan.table, after, size):
        yield _batch(plan, _timed(plan, block, times), times, cells)


class Timed(NamedTuple):
    """Rows with their times, and those that have none."""

    block: Block
    ts_us: array[int]
    rejected: list[Rejected]


def timed(plan: Plan, path: Path, after: Position, size: int = CHUNK_ROWS) -> Iterator[Timed]:
    """The rows behind `after` as they stand in the file."""
    times = Times(plan.time, after.clocks)
    for block in blocks(path, plan.table, after, size):
        yield _timed(plan, block, times)


def _timed(plan: Plan, block: Block, times: Times) -> Timed:
    rejected = list(block.bad)
    columns = block.columns
    time_columns = [columns[index] for index in plan.time.indexes]
    devices = None if plan.device_index is None else [cell.strip() for cell in columns[plan.device_index]]
    ts = times.read(time_columns, devices) if block.lines else []
    known = array("q", [us for us in ts if us is not None])
    if len(known) < len(ts):
        kept = [at for at, us in enumerate(ts) if us is not None]
        rejected += [
            Rejected(block.lines[at], _row(block, at), times.reason([column[at] for column in time_columns]))
            for at, us in enumerate(ts)
            if us is None and any(column[at].strip() for column in columns) and not _is_header(plan, block, at)
        ]
        kept_columns: list[Sequence[str]] = [[column[at] for at in kept] for column in columns]
        block = block._replace(columns=kept_columns, lines=[block.lines[at] for at in kept])
    return Timed(block, known, rejected)


def _batch(plan: Plan, found: Timed, times: Times, cells: dict[int, Cells]) -> Batch:
    block, known, rejected = found
    devices = None if plan.device_index is None else [cell.strip() for cell in block.columns[plan.device_index]]
    numbers: list[Readings] = []
    texts: list[Readings] = []
    for device, rows in _by_device(devices, len(known), block, rejected):
        part = _Part(plan, device)
        part.add(block, known, rows, cells, rejected)
        numbers += part.numbers()
        texts += part.texts()
    position = Position(row=block.row, line=block.line, clocks=dict(times.states))
    return Batch(numbers, texts, rejected, len(known), position)


def _row(block: Block, at: int) -> str:
    """A row as text, for the person who looks for it."""
    return ",".join(column[at] for column in block.columns)


def _is_header(plan: Plan, block: Block, at: int) -> bool:
    """Whether a row is the header once more, as in files that were put together."""
    return all(column[at].strip() == name for column, name in zip(block.columns, plan.table.header, strict=True))


def _by_device(
    devices: Sequence[str] | None, rows: int, block: Block, rejected: list[Rejected]
) -> Iterator[tuple[str | None, Sequence[int] | None]]:
    """Each device with its rows; None: all of them."""
    if not rows:
        return
    if devices is None:
        yield None, None
        return
    by_name: dict[str, list[int]] = {}
    for at, name in enumerate(devices):
        by_name.setdefault(name, []).append(at)
    nameless = by_name.pop("", [])
    rejected += [Rejected(block.lines[at], _row(block, at), "it names no device") for at in nameless]
    if len(by_name) == 1 and len(next(iter(by_name.values()))) == rows:
        yield next(iter(by_name)), None
    else:
        yield from by_name.items()


def _plain_numbers(column: ColumnPlan, cells: Sequence[str]) -> Sequence[str] | None:
    """Cells that are nothing but numbers, as Python spells them; None where each has to be looked at."""
    if column.plain:
        return cells
    if column.decimal != "," or column.texts or column.missing or column.factors:
        return None
    plain = all(map(_WITH_COMMA.fullmatch, shapes_counted(cells)))
    return [cell.replace(",", ".") for cell in cells] if plain else None


class _Part:
    """The readings of one device in some rows."""

    def __init__(self, plan: Plan, device: str | None) -> None:
        self._plan = plan
        self._device = device
        self._names: dict[str, int] = {}
        self._ts, self._codes, self._values = array("q"), array("i"), array("d")
        self._text_ts, self._text_codes = array("q"), array("i")
        self._texts: list[str] = []

    def add(
        self,
        block: Block,
        ts: array[int],
        rows: Sequence[int] | None,
        cells: dict[int, Cells],
        rejected: list[Rejected],
    ) -> None:
        """Take in rows of the block."""
        if rows is not None:
            ts = array("q", [ts[at] for at in rows])
        for column in self._plan.columns:
            values = block.columns[column.index]
            if rows is not None:
                values = [values[at] for at in rows]
            codes = self._codes_of(column, block, rows, len(ts))
            numbers = _plain_numbers(column, values)
            if numbers is not None and self._add_plain(ts, codes, numbers):
                continue
            self._add_cells(column, ts, codes, values, cells[column.index], (block, rows, rejected))

    def _codes_of(self, column: ColumnPlan, block: Block, rows: Sequence[int] | None, count: int) -> array[int]:
        names, index = self._names, self._plan.name_index
        if index is None:
            return array("i", [names.setdefault(column.name, len(names))]) * count
        cells = block.columns[index]
        wanted = cells if rows is None else [cells[at] for at in rows]
        return array("i", [names.setdefault(cell.strip() or column.name, len(names)) for cell in wanted])

    def _add_plain(self, ts: array[int], codes: array[int], values: Sequence[str]) -> bool:
        """Add a column of nothing but numbers; False where there is something else."""
        try:
            found = array("d", map(float, values))
        except ValueError:
            filled = [bool(value) for value in values]
            try:
                found = array("d", map(float, itertools.compress(values, filled)))
            except ValueError:
                return False
            ts, codes = array("q", itertools.compress(ts, filled)), array("i", itertools.compress(codes, filled))
        if found and not (min(found) > -_EXACT_MAX and max(found) < _EXACT_MAX and math.isfinite(math.fsum(found))):
            return False
        self._ts += ts
        self._codes += codes
        self._values += found
        return True

    def _add_cells(
        self,
        column: ColumnPlan,
        ts: array[int],
        codes: array[int],
        values: Sequence[str],
        cells: Cells,
        place: tuple[Block, Sequence[int] | None, list[Rejected]],
    ) -> None:
        for at, cell in enumerate(values):
            try:
                number, text = cells[cell]
            except RejectError as error:
                block, rows, rejected = place
                line = block.lines[at if rows is None else rows[at]]
                rejected.append(Rejected(line, cell, f"{column.name}: {error}"))
                continue
            if number is not None:
                self._ts.append(ts[at])
                self._codes.append(codes[at])
                self._values.append(number)
            if text is not None:
                self._text_ts.append(ts[at])
                self._text_codes.append(codes[at])
                self._texts.append(text)

    def numbers(self) -> list[Readings]:
        """Its numbers, when there are any."""
        return [Readings(self._device, self._ts, tuple(self._names), self._codes, self._values)] if self._ts else []

    def texts(self) -> list[Readings]:
        """Its texts, when there are any."""
        if not self._texts:
            return []
        return [Readings(self._device, self._text_ts, tuple(self._names), self._text_codes, self._texts)]
