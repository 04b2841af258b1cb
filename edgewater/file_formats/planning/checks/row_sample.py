"""Keep a bounded sample of a file's rows while its timestamps are parsed.

Rows are chosen by a hash of their time, so rows that share a time are sampled together, however far apart they are in
the file. A small file is kept whole.
"""

from __future__ import annotations

import functools
import re
from array import array
from collections.abc import Sequence
from datetime import date
from typing import NamedTuple

from edgewater.file_formats.plan import RejectedRow
from edgewater.file_formats.reading.arrow_cells import find_small_remainders, integer_range
from edgewater.file_formats.reading.blocks import Block, take_rows
from edgewater.text.date_formats import DAY_US

from .census import count_digits

HOUR_US = DAY_US // 24
CELLS_MAX = 100_000
ROWS_MAX = 4096
_ROWS_MIN = 128
_UNTIMED_ROWS_MAX = 1000
_MODULUS = 618_031
"""A second divided by this is close to the golden ratio, which spreads regular times evenly over the remainders."""


class Row(NamedTuple):
    """A row of the file with its line number and its time."""

    line: int
    us: int
    cells: tuple[str, ...]


class RowSample:
    """The sampled rows of a file, its first and last rows, and the rows that have no valid time."""

    def __init__(self, header: Sequence[str]) -> None:
        self._header = [name.strip() for name in header]
        self._size = max(_ROWS_MIN, min(ROWS_MAX, CELLS_MAX // max(1, len(header))))
        self._limit = _MODULUS
        self._rows: list[Row] = []
        self.count = 0
        """The number of rows with a valid time."""
        self.first: list[Row] = []
        """The first rows, without gaps."""
        self.last: Row | None = None
        self.nights: list[Row] = []
        """Rows at the full hours that some country repeats when its clocks go back."""
        self.untimed: list[Row] = []
        """The first rows without a valid time, other than blank ones and repetitions of the header."""
        self.untimed_count = 0
        self.malformed: list[RejectedRow] = []
        """The first lines that could not be split into the table's cells."""
        self.malformed_count = self.malformed_digits = 0

    def rows(self) -> list[Row]:
        """Return the sampled rows in file order."""
        self._trim()
        return sorted(self._rows)

    def add(self, block: Block, times: Sequence[int | None]) -> None:
        """Add a block, given the time of each of its rows."""
        self.malformed += block.bad[: _UNTIMED_ROWS_MAX - len(self.malformed)]
        self.malformed_count += len(block.bad)
        self.malformed_digits += sum(count_digits(bad.text) for bad in block.bad)

        def take(indexes: Sequence[int]) -> list[Row]:
            rows = take_rows(block, indexes) if indexes else []
            return [Row(block.lines[at], times[at] or 0, cells) for at, cells in zip(indexes, rows, strict=True)]

        timed: Sequence[int] = range(len(times))
        if not isinstance(times, array) and None in times:
            timed = [at for at, us in enumerate(times) if us is not None]
            untimed = [at for at, us in enumerate(times) if us is None]
            if len(self.untimed) < _UNTIMED_ROWS_MAX:
                rows = [row for row in take(untimed) if self._has_content(row)]
                self.untimed += rows[:_UNTIMED_ROWS_MAX]
                self.untimed_count += len(rows)
            else:
                self.untimed_count += len(untimed)
        if not timed:
            return
        self.count += len(timed)
        self.first += take(timed[: min(self._size, 1000) - len(self.first)])
        (self.last,) = take(timed[-1:])
        if len(self.nights) < self._size and _has_repeated_hour(times):
            hours = _repeated_hours()
            self.nights += take([at for at in timed if times[at] in hours][: self._size])
        chosen = find_small_remainders(times, _MODULUS, self._limit)
        self._rows += take(sorted(chosen, key=lambda at: (times[at] or 0) % _MODULUS)[: self._size])
        # Sorting after every block would cost more than taking a few rows too many.
        if len(self._rows) >= self._size * 5 // 4:
            self._trim()

    def _trim(self) -> None:
        if len(self._rows) >= self._size:
            self._rows.sort(key=lambda row: row.us % _MODULUS)
            del self._rows[self._size :]
            self._limit = self._rows[-1].us % _MODULUS

    def _has_content(self, row: Row) -> bool:
        cells = [cell.strip() for cell in row.cells]
        return cells != self._header and any(re.search(r"\w", cell) for cell in cells)


def _has_repeated_hour(times: Sequence[int | None]) -> bool:
    hours = _repeated_hours()
    # The range of an array is found much faster than its items are looked up, and it rarely includes such an hour.
    if isinstance(times, array) and (found := integer_range(times)):
        earliest, latest = found
        if not any(earliest <= hour <= latest for hour in hours):
            return False
    return not hours.isdisjoint(times)


@functools.cache
def _repeated_hours() -> frozenset[int]:
    """Return 01:00 to 03:00 of the Sundays on which clocks go back in Europe, North America and Australia."""
    hours: set[int] = set()
    for year in range(1980, 2070):
        for earliest in (date(year, 10, 25), date(year, 11, 1), date(year, 4, 1)):
            day = (earliest - date(1970, 1, 1)).days + 6 - earliest.weekday()
            hours.update(day * DAY_US + hour * HOUR_US for hour in (1, 2, 3))
    return frozenset(hours)
