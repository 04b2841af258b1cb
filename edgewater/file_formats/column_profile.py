"""What all rows of a file show about its columns: how their cells are spelled, and which dates decide an order."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from .blocks import Block, blocks
from .date_formats import day_us
from .number_formats import UNDECIDED, marks_of, shape_of, shapes_counted, unit_of
from .plan import Position, Rejected, Table

__all__ = ["ORDERS", "ColumnSurvey", "Dates", "Survey", "surveyed"]

SHAPES_MAX = 4096
DISTINCT_MAX = 64
_CHANGES_MAX = 60
_DATES_MAX = 100_000
ORDERS = ("dmy", "mdy", "ymd")
_OPEN_DATE = re.compile(r"\s*(\d{1,2}([-/.])\s?\d{1,2}\2\s?(?:\d{4}|\d{1,2}))(?!\d)")


@dataclass(slots=True)
class ColumnSurvey:
    """One column. `shapes`: shape -> how many cells; `examples`: shape -> (cell, line)."""

    shapes: Counter[str] = field(default_factory=Counter)
    examples: dict[str, tuple[str, int]] = field(default_factory=dict)
    distinct: set[str] = field(default_factory=set)
    """Its texts, up to DISTINCT_MAX of them."""
    leading_zero: bool = False
    """Whether a cell as 0.250 shows that its mark is the decimal sign."""
    trailing_zero: bool = False
    """Whether there is one as 1.250."""
    nines: Counter[str] = field(default_factory=Counter)
    """How often there is -999, -9999 and so on, which may mean a missing value."""
    large_negative: str = ""
    """Another cell of that size, as -150."""
    other_cells: int = 0
    """Cells of further shapes than SHAPES_MAX."""

    def add(self, cells: Sequence[str], lines: Sequence[int]) -> None:
        """Take in some more cells."""
        counted = shapes_counted(cells)
        new = counted.keys() - self.examples.keys()
        if new and len(self.examples) + len(new) > SHAPES_MAX:
            self.other_cells += sum(counted.pop(shape) for shape in new)
            new = set()
        self.shapes.update(counted)
        if new:
            wanted = set(new)
            for cell, line, shape in zip(cells, lines, map(shape_of, cells), strict=True):
                if shape in wanted:
                    self.examples[shape] = (cell, line)
                    wanted.discard(shape)
                    if not wanted:
                        break
        if len(self.distinct) < DISTINCT_MAX:
            self.distinct.update(itertools.islice(dict.fromkeys(cells), DISTINCT_MAX))
        if any(map(_LARGE_NEGATIVE.fullmatch, counted)):
            self._look_at_nines(cells)
        if not (self.leading_zero and self.trailing_zero) and not marks_of(self.shapes).proven:
            self._look_at_zeros(cells, counted)

    def _look_at_nines(self, cells: Sequence[str]) -> None:
        for cell, count in Counter(cells).items():
            text = cell.strip()
            if _NINES.fullmatch(text):
                self.nines[re.sub(r"[.,]0*$", "", text).replace(",", ".")] += count
            elif not self.large_negative and _LARGE_NEGATIVE.fullmatch(shape_of(text)):
                self.large_negative = text

    def _look_at_zeros(self, cells: Sequence[str], counted: Counter[str]) -> None:
        if any(UNDECIDED.fullmatch(unit_of(shape.strip())[0]) for shape in counted):
            for cell in set(cells):
                found = _UNDECIDED_CELL.match(cell)
                if found is not None:
                    self.leading_zero |= found[1][0] == "0"
                    self.trailing_zero |= found[2][-1] == "0"


_LARGE_NEGATIVE = re.compile(r"\s*-9{3,}([.,]9+)?\s*")
_NINES = re.compile(r"-9{3,6}([.,](0*|9+))?")
_UNDECIDED_CELL = re.compile(r"\s*[+-]?(\d{1,3})[.,](\d{3})(?!\d)")


@dataclass(slots=True)
class Dates:
    """The dates of a column that do not say their order themselves."""

    failures: Counter[str] = field(default_factory=Counter)
    """Order -> dates that it cannot be."""
    known: set[str] = field(default_factory=set)
    example: tuple[str, int] = ("", 0)
    changes: list[tuple[list[str], list[str], list[str]]] = field(default_factory=list)
    """Where a new date begins: the last two rows of the old one, and the first of the new one."""

    def add(self, index: int, block: Block) -> None:
        """Take in some more rows."""
        cells = block.columns[index]
        ends = {cell[:10]: at for at, cell in enumerate(cells)}
        for at in ends.values():
            match = _OPEN_DATE.match(cells[at])
            if match is None:
                continue
            if match[1] not in self.known:
                self._add_date(match)
                self.example = self.example if self.example[1] else (cells[at], block.lines[at])
            if len(self.changes) < _CHANGES_MAX and 0 < at < len(cells) - 1:
                before, last, after = ([column[row] for column in block.columns] for row in (at - 1, at, at + 1))
                if not after[index].startswith(match[0]):
                    self.changes.append((before, last, after))

    def _add_date(self, match: re.Match[str]) -> None:
        if len(self.known) < _DATES_MAX:
            self.known.add(match[1])
        for order in ORDERS:
            try:
                day_us(match[1], order)
            except ValueError:
                self.failures[order] += 1
            else:
                # 03/04/2024 has its year last: ymd is no way to read it.
                self.failures[order] += order == "ymd" and len(match[1].rpartition(match[2])[2]) > 2

    @property
    def orders(self) -> list[str]:
        """The orders that fit most dates; several where none of the dates decides."""
        least = min(self.failures[order] for order in ORDERS)
        return [order for order in ORDERS if self.failures[order] == least]


@dataclass(slots=True)
class Survey:
    """What was found in a whole file."""

    table: Table
    columns: list[ColumnSurvey]
    dates: dict[int, Dates]
    head: Block
    """The first rows, to show and to try things on."""
    rows: int = 0
    bad: list[Rejected] = field(default_factory=list)
    """The first lines that are no rows."""
    bad_count: int = 0
    file: str = ""
    """Its path, for messages."""
    last_line: int = 0
    """Line of the last row."""


def surveyed(path: Path, table: Table, each: Callable[[Survey, Block], None]) -> Survey:
    """Read the whole file once; `each` is given what was found so far, and the rows found last."""
    header = list(table.header)
    columns = [ColumnSurvey() for _ in header]
    found: Survey | None = None
    dates: dict[int, Dates] = {}
    for block in blocks(path, table, Position(), header=header if table.format == "json" else None):
        columns += [ColumnSurvey() for _ in header[len(columns) :]]
        for index, cells in enumerate(block.columns):
            if cells:
                columns[index].add(cells, block.lines)
                if index in dates or any(map(_OPEN_DATE.match, columns[index].shapes)):
                    dates.setdefault(index, Dates()).add(index, block)
        if found is None and block.lines:
            named = msgspec.structs.replace(table, header=tuple(header))
            found = Survey(named, columns, dates, block, file=str(path))
        if found is not None:
            found.rows += len(block.lines)
            found.bad_count += len(block.bad)
            found.bad += block.bad[: 100 - len(found.bad)]
            found.last_line = block.lines[-1] if block.lines else found.last_line
            each(found, block)
    if found is None:
        return Survey(table, columns, dates, Block([()] * len(header), (), [], 0, 0), file=str(path))
    if len(header) > len(found.head.columns):
        empty = [[""] * len(found.head.lines)] * (len(header) - len(found.head.columns))
        found.head = found.head._replace(columns=[*found.head.columns, *empty])
    found.table = msgspec.structs.replace(table, header=tuple(header))
    return found
