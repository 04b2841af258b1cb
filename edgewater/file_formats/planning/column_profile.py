"""Profile every column of a file: the patterns of its cells, and the date orders that its dates allow.

A "shape" is the pattern of a cell, with every digit replaced by 9 (see `number_formats.py`).
"""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from edgewater.file_formats.plan import FilePosition, RejectedRow, TableFormat
from edgewater.file_formats.reading.arrow_cells import ArrowCells
from edgewater.file_formats.reading.blocks import Block, blocks
from edgewater.file_formats.reading.number_formats import (
    AMBIGUOUS_NUMBER,
    analyze_separators,
    cell_shape,
    count_shapes,
    split_unit,
)
from edgewater.text.date_formats import parse_date_us

SHAPES_MAX = 4096
DISTINCT_MAX = 64
_CHANGES_MAX = 60
_DATES_MAX = 100_000
DATE_ORDERS = ("dmy", "mdy", "ymd")
AMBIGUOUS_DATE = re.compile(
    r"""[\s="']*(?:[^\W\d_]{2,10}\.?,?\s|\d\d?:\d\d[:.\d]*(?:\s?[AaPp][Mm])?,?\s+)?"""
    r"(\d{1,2}([-/.])\s?\d{1,2}\2\s?(?:\d{4}|\d{1,2}))(?!\d)"
)
"""Matches a date such as 03/04/2024 at the start of a cell, or after a weekday or a time of day."""


@dataclass(slots=True)
class ColumnProfile:
    """The statistics of one column. `shapes` counts the cells of each shape; `examples` has a (cell, line) for each."""

    shapes: Counter[str] = field(default_factory=Counter)
    examples: dict[str, tuple[str, int]] = field(default_factory=dict)
    distinct: set[str] = field(default_factory=set)
    """A sample of distinct cells. It stops growing once it has DISTINCT_MAX."""
    leading_zero: bool = False
    """Whether there is a cell such as 0.250, which proves that its separator is the decimal one."""
    trailing_zero: bool = False
    """Whether there is a cell such as 1.250."""
    has_padded_integer: bool = False
    """Whether there is a cell such as 007."""
    nines: Counter[str] = field(default_factory=Counter)
    """The counts of -999, -9999 and so on, which may mark missing values."""
    large_negative: str = ""
    """Another negative number of that magnitude, such as -150."""
    other_cells: int = 0
    """The number of cells whose shapes were not recorded because SHAPES_MAX was reached."""

    def add(self, cells: Sequence[str], lines: Sequence[int]) -> None:
        shape_counts = count_shapes(cells)
        new = shape_counts.keys() - self.examples.keys()
        if new and len(self.examples) + len(new) > SHAPES_MAX:
            # Free text has any number of shapes, so the surplus is only counted, which bounds the memory.
            self.other_cells += sum(shape_counts.pop(shape) for shape in new)
            new = set()
        self.shapes.update(shape_counts)

        if new:
            without_example = set(new)
            for cell, line, shape in zip(cells, lines, map(cell_shape, cells), strict=True):
                if shape in without_example:
                    self.examples[shape] = (cell, line)
                    without_example.discard(shape)
                    if not without_example:
                        break

        if len(self.distinct) < DISTINCT_MAX:
            self.distinct.update(itertools.islice(_count_cells(cells), DISTINCT_MAX))
        if not self.has_padded_integer and any(map(_SEVERAL_DIGITS.fullmatch, shape_counts)):
            self.has_padded_integer = any(map(_PADDED_INTEGER.fullmatch, _count_cells(cells, "^[^0-9]*0[0-9]")))
        if any(map(_LARGE_NEGATIVE.fullmatch, shape_counts)):
            self._count_missing_markers(cells)
        if not (self.leading_zero and self.trailing_zero) and not analyze_separators(self.shapes).proven:
            self._check_zeros(cells, shape_counts)

    def _count_missing_markers(self, cells: Sequence[str]) -> None:
        for cell, count in _count_cells(cells, "-999" if self.large_negative else "").items():
            text = cell.strip()
            if _NINES.fullmatch(text):
                self.nines[re.sub(r"[.,]0*$", "", text).replace(",", ".")] += count
            elif not self.large_negative and _LARGE_NEGATIVE.fullmatch(cell_shape(text)):
                self.large_negative = text

    def _check_zeros(self, cells: Sequence[str], shape_counts: Counter[str]) -> None:
        if any(AMBIGUOUS_NUMBER.fullmatch(split_unit(shape.strip())[0]) for shape in shape_counts):
            for cell in _count_cells(cells, "^[^0-9]*0" if self.trailing_zero else ""):
                match = _UNDECIDED_CELL.match(cell)
                if match is not None:
                    self.leading_zero |= match[1][0] == "0"
                    self.trailing_zero |= match[2][-1] == "0"


def _count_cells(cells: Sequence[str], needed: str = "") -> dict[str, int]:
    """Count each distinct cell. Cells without a match of the regular expression `needed` may be left out."""
    if isinstance(cells, ArrowCells):
        return (cells.matching(needed) if needed else cells).counts()
    return Counter(cells)


_LARGE_NEGATIVE = re.compile(r"\s*-9{3,}([.,]9+)?\s*")
_SEVERAL_DIGITS = re.compile(r"\s*99+\s*")
_PADDED_INTEGER = re.compile(r"\s*0[0-9]+\s*")
_NINES = re.compile(r"-9{3,6}([.,](0*|9+))?")
_UNDECIDED_CELL = re.compile(r"\s*[+-]?(\d{1,3})[.,](\d{3})(?!\d)")


def _has_day_like_month(cell: str) -> bool:
    """Return True for a date such as 01/01/2024, which as an example would not show how the orders differ."""
    match = AMBIGUOUS_DATE.match(cell)
    return match is not None and len({*map(int, match[1].split(match[2])[:2])}) == 1


@dataclass(slots=True)
class DateProfile:
    """The statistics of a column's ambiguous dates, such as 03/04/2024."""

    failures: Counter[str] = field(default_factory=Counter)
    """For each date order, the number of dates that are invalid in it."""
    known: set[str] = field(default_factory=set)
    example: tuple[str, int] = ("", 0)
    changes: list[tuple[list[str], list[str], list[str]]] = field(default_factory=list)
    """Samples from where the date changes: the last two rows of the old date and the first row of the new one."""

    def add(self, index: int, block: Block) -> None:
        cells = block.columns[index]
        first = next(filter(None, map(AMBIGUOUS_DATE.match, cells)), None)
        size = 40 if first is not None and first.start(1) else 10
        last_rows = {cell[:size]: last_row for last_row, cell in enumerate(cells)}
        for last_row in last_rows.values():
            match = AMBIGUOUS_DATE.match(cells[last_row])
            if match is None:
                continue
            if match[1] not in self.known:
                self._add_date(match)
                if not self.example[1] or (_has_day_like_month(self.example[0]) and not _has_day_like_month(match[1])):
                    self.example = (cells[last_row], block.lines[last_row])
            if len(self.changes) < _CHANGES_MAX and 0 < last_row < len(cells) - 1:
                before, last, after = (
                    [column[row] for column in block.columns] for row in (last_row - 1, last_row, last_row + 1)
                )
                if match[1] not in after[index][: match.end() + 1]:
                    self.changes.append((before, last, after))

    def _add_date(self, match: re.Match[str]) -> None:
        if len(self.known) < _DATES_MAX:
            self.known.add(match[1])
        for order in DATE_ORDERS:
            try:
                parse_date_us(match[1], order)
            except ValueError:
                self.failures[order] += 1
            else:
                # 03/04/2024 ends with its year, so it cannot be ymd.
                self.failures[order] += order == "ymd" and len(match[1].rpartition(match[2])[2]) > 2

    @property
    def orders(self) -> list[str]:
        """The date orders that fit the most dates. There are several if no date settles the question."""
        fewest_failures = min(self.failures[order] for order in DATE_ORDERS)
        return [order for order in DATE_ORDERS if self.failures[order] == fewest_failures]


@dataclass(slots=True)
class FileProfile:
    """The statistics of a whole file."""

    table: TableFormat
    columns: list[ColumnProfile]
    dates: dict[int, DateProfile]
    head: Block
    """The first block of rows, for samples and trial parsing."""
    rows: int = 0
    bad: list[RejectedRow] = field(default_factory=list)
    """The first malformed lines."""
    bad_count: int = 0
    file: str = ""
    """The file's path, for messages."""
    last_line: int = 0
    """The line number of the last row."""


def profile_file(path: Path, table: TableFormat, on_block: Callable[[FileProfile, Block], None]) -> FileProfile:
    """Read the whole file once and return its profile. Call `on_block` with the profile so far and each block."""
    header = list(table.header)
    columns = [ColumnProfile() for _ in header]
    profile: FileProfile | None = None
    dates: dict[int, DateProfile] = {}

    for block in blocks(path, table, FilePosition(), header=header if table.format == "json" else None):
        columns += [ColumnProfile() for _ in header[len(columns) :]]
        for index, cells in enumerate(block.columns):
            if cells:
                columns[index].add(cells, block.lines)
                if index in dates or any(map(AMBIGUOUS_DATE.match, columns[index].shapes)):
                    dates.setdefault(index, DateProfile()).add(index, block)

        if profile is None and block.lines:
            named = msgspec.structs.replace(table, header=tuple(header))
            profile = FileProfile(named, columns, dates, block, file=str(path))
        if profile is not None:
            profile.rows += len(block.lines)
            profile.bad_count += len(block.bad)
            profile.bad += block.bad[: 100 - len(profile.bad)]
            profile.last_line = block.lines[-1] if block.lines else profile.last_line
            on_block(profile, block)

    if profile is None:
        return FileProfile(table, columns, dates, Block([()] * len(header), (), [], 0, 0), file=str(path))

    # Later JSON records may have added fields that the first block lacks.
    if len(header) > len(profile.head.columns):
        empty = [[""] * len(profile.head.lines)] * (len(header) - len(profile.head.columns))
        profile.head = profile.head._replace(columns=[*profile.head.columns, *empty])
    profile.table = msgspec.structs.replace(table, header=tuple(header))
    return profile
