"""Detect numeric timestamps: Unix time, elapsed time, spreadsheet dates, .NET ticks and dates such as 20240313."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from typing import NamedTuple

from edgewater.errors import SettingsError, quote_value
from edgewater.file_formats.plan import TimePlan
from edgewater.file_formats.reading.cell_kinds import is_time_name
from edgewater.file_formats.reading.numeric_times import MICROSECONDS_PER_UNIT
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from edgewater.text.date_formats import DAY_US

from .ambiguity import Answer
from .columns import AmbiguousFileError, ClassifiedColumn, FileColumns, is_float
from .compact_times import is_named_as_date

_SPREADSHEET_ZERO_US = -25_569 * DAY_US
"""1899-12-30, from which spreadsheets count days."""
_TICKS_ZERO_US = -62_135_596_800_000_000
"""The year 1, from which .NET counts ticks."""
_PLAUSIBLE_RANGE_S = (631_152_000, 4_102_444_800)
"""The years 1990 and 2100 in Unix seconds."""
_HOUR_NAME = re.compile(r"hour|stunde|heure|hora\b|uhr|\bhh\b|\bstd\b", re.IGNORECASE)


class TimeScale(NamedTuple):
    """How numbers become times, in the fields of `TimePlan`. Without a unit, the cells are read as dates."""

    unit: str = ""
    start_us: int = 0
    counted: bool = False


class NumericTimeDetector:
    """Decides whether and how the numeric columns of a file are timestamps."""

    def __init__(self, columns: FileColumns) -> None:
        self._columns = columns
        self._options = columns.options

    def is_epoch(self, column: ClassifiedColumn, *, named: bool) -> bool:
        """Return True if the column holds absolute timestamps. With `named`, its name must also suggest a time."""
        if not column.is_numeric or (named and not is_time_name(column.name)):
            return False
        cells = column.number_examples
        return (
            _unit_by_magnitude(cells) != ""
            or _is_compact(cells, (10, 12, 14))
            or (named and _is_spreadsheet_days(self._columns.numbers(column)))
        )

    def has_serial_dates(self, column: ClassifiedColumn) -> bool:
        """Return True if the numbers are the days of a spreadsheet, with times of day."""
        return _is_spreadsheet_days(self._columns.numbers(column))

    def is_compact_day(self, column: ClassifiedColumn) -> bool:
        """Return True if the column has dates such as 20240313."""
        return (
            column.is_numeric
            and _is_compact(column.number_examples, (8,))
            and (_is_compact(self._columns.numbers(column), (8,)))
        )

    def is_hour(self, column: ClassifiedColumn) -> bool:
        """Return True if the column has hours such as 8, 24 or 0815."""
        cells = self._columns.cells(column)
        return bool(cells and _HOUR_NAME.search(column.name)) and all(
            cell.isdigit() and int(cell) <= 2400 and len(cell) <= 4 for cell in cells
        )

    def is_year(self, column: ClassifiedColumn) -> bool:
        """Return True if the column has consecutive years."""
        cells = self._columns.cells(column)
        years = [int(cell) for cell in cells if cell.isdigit() and 1800 <= int(cell) <= 2200]
        steps = {b - a for a, b in itertools.pairwise(years)}
        return (
            bool(cells) and len(years) == len(cells) and is_time_name(column.name) and (steps <= {1} or steps <= {-1})
        )

    def detect_unit(self, column: ClassifiedColumn) -> TimeScale:
        """Return the column's unit, the time that 0 stands for, and whether that time came from `--start`."""
        cells = self._columns.numbers(column)
        if self._options.start:
            return self._unit_from_start_option(column)
        if unit := self._options.time_unit:
            if unit not in MICROSECONDS_PER_UNIT:
                raise SettingsError(
                    f"--time-unit is {quote_value(unit)}; use one of {', '.join(MICROSECONDS_PER_UNIT)}"
                )
            return TimeScale(unit, _epoch_for_unit(unit))

        # A single Unix time, such as 2003121408, can look like a date and an hour.
        is_compact = _is_compact(column.number_examples, (8, 10, 12, 14)) and (not cells or spells_dates(cells))
        if is_compact or self.is_year(column):
            return TimeScale()  # Digits such as 20240313 spell a date and count nothing.

        unit = _unit_by_magnitude(column.number_examples)
        if _are_rounded(column.number_examples, unit):
            raise self._rounding_ambiguity(column, unit)
        if not unit and _is_spreadsheet_days(cells):
            unit = "days"
        if not unit:
            raise self._elapsed_time_ambiguity(column, cells)
        return TimeScale(unit, _epoch_for_unit(unit))

    def _rounding_ambiguity(self, column: ClassifiedColumn, unit: str) -> AmbiguousFileError:
        return AmbiguousFileError(
            f"column {quote_value(column.name)} has times such as {column.number_examples[0]}: "
            "a spreadsheet or program has "
            "rounded them, so the exact times are lost. It is best to export the file again",
            [
                Answer(option="--time COLUMN", field="time", meaning="another column has the times"),
                Answer(
                    option=f"--time-unit {unit or 's'}",
                    field="time_unit",
                    value=unit or "s",
                    meaning="use them as they are: many rows then share a timestamp",
                ),
            ],
            self._columns.survey,
        )

    def _unit_from_start_option(self, column: ClassifiedColumn) -> TimeScale:
        zone = self._options.timezone
        try:
            start = TimestampParser(TimePlan(indexes=(0,), zone=zone or "UTC")).parse([[self._options.start]])[0]
        except ValueError:
            start = None
        if start is None:
            raise SettingsError(f"--start is {quote_value(self._options.start)}; write it as 2024-03-13T08:00:00")
        unit = self._options.time_unit or _unit_from_column_name(column.name)
        return TimeScale(unit, start, counted=True)

    def _elapsed_time_ambiguity(self, column: ClassifiedColumn, cells: Sequence[str]) -> AmbiguousFileError:
        unit = _unit_from_column_name(column.name)
        answers = [
            Answer(
                option="--start TIME",
                field="start",
                value="",
                meaning=f"when it began: the numbers are {unit} since then, as --start 2024-03-13T08:00:00",
            )
        ]

        numbers = [float(cell.replace(",", ".")) for cell in cells[:2] if is_float(cell)]
        # As spreadsheet dates, these are the years 1954 to 2119.
        if numbers and all(20_000 <= number <= 80_000 for number in numbers):
            days = Answer(
                option="--time-unit days", field="time_unit", value="days", meaning="spreadsheet serial dates"
            )
            answers.insert(0 if is_named_as_date(column) else 1, days)

        # A few rows may be from before the clock was set.
        units = Counter(_unit_by_magnitude([cell]) for cell in cells[:200])
        for usual, count in units.most_common(1):
            if usual and usual != "ticks" and 2 * count > units.total():
                meaning = f"most are {usual} since 1970"
                answers.insert(
                    0, Answer(option=f"--time-unit {usual}", field="time_unit", value=usual, meaning=meaning)
                )

        return AmbiguousFileError(
            f"column {quote_value(column.name)} counts from a start ({', '.join(cells[:3])}, ...)",
            answers,
            self._columns.survey,
        )


def _epoch_for_unit(unit: str) -> int:
    return {"days": _SPREADSHEET_ZERO_US, "ticks": _TICKS_ZERO_US}.get(unit, 0)


def _unit_by_magnitude(cells: Sequence[str]) -> str:
    """Return the unit (s, ms, us, ns or ticks) in which all cells lie between 1990 and 2100, or ""."""
    for unit in ("s", "ms", "us", "ticks", "ns"):
        low, high = (
            Decimal(limit * 1_000_000 - _epoch_for_unit(unit)) / MICROSECONDS_PER_UNIT[unit]
            for limit in _PLAUSIBLE_RANGE_S
        )
        if unit == "s":
            low = Decimal(900_000_000)
        if cells and all(is_float(cell) and low <= Decimal(cell.replace(",", ".")) < high for cell in cells):
            return unit
    return ""


def _are_rounded(cells: Sequence[str], unit: str) -> bool:
    """Return True if numbers such as 1.71032E+12 have too few digits to distinguish seconds."""
    matches = [re.fullmatch(r"(\d+)[.,]?(\d*)[eE]\+?(\d+)", cell) for cell in cells]
    if not any(matches):
        return False
    digits = max(len(match[1] + match[2]) for match in matches if match is not None)
    exponent = max(int(match[3]) for match in matches if match is not None)
    return digits <= exponent - {"ms": 3, "us": 6, "ticks": 7, "ns": 9}.get(unit, 0)


def spells_dates(numbers: Sequence[str]) -> bool:
    """Return True if most of the numbers are dates such as 20240313 or 2024031308, which count nothing."""
    distinct = {*numbers}
    return 2 * sum(_is_compact([number], (8, 10, 12, 14)) for number in distinct) > len(distinct)


def _is_compact(cells: Sequence[str], lengths: Sequence[int]) -> bool:
    """Return True if all cells are dates such as 20240313 or 202403130800."""
    if not cells or any(not cell.partition(".")[0].isdigit() for cell in cells):
        return False
    integer_lengths = {len(cell.partition(".")[0]) for cell in cells}
    if (
        len(integer_lengths) != 1
        or not integer_lengths <= set(lengths)
        or (integer_lengths != {14} and any("." in cell for cell in cells))
    ):
        return False
    try:
        times = [TimestampParser(TimePlan(indexes=(0,))).parse([[cell]])[0] for cell in cells]
        return None not in times and all(1950 <= int(cell[:4]) <= 2100 for cell in cells)
    except ValueError:
        return False


def _is_spreadsheet_days(cells: Sequence[str]) -> bool:
    """Return True for spreadsheet serial dates, recognized by fractions that correspond to whole seconds."""
    chance_of_coincidence = 1.0
    for cell in cells[:100]:
        if not is_float(cell) or not 20_000 <= float(cell.replace(",", ".")) <= 80_000:
            return False
        fraction = cell.replace(",", ".").partition(".")[2]
        if len(fraction) < 5:
            continue
        seconds = Decimal("0." + fraction) * 86_400
        tolerance = Decimal(86_400) / Decimal(10) ** len(fraction)
        if abs(seconds - round(seconds)) > max(tolerance, Decimal("0.0001")):
            return False
        chance_of_coincidence *= min(1.0, float(2 * tolerance))
    return chance_of_coincidence < 1e-3


def _unit_from_column_name(name: str) -> str:
    lowered = name.lower()
    if re.search(r"(?<![a-z])(ms|msec|millis\w*)(?![a-z])", lowered):
        return "ms"
    if re.search(r"(?<![a-z])(us|µs|micros\w*)(?![a-z])", lowered):
        return "us"
    return "days" if re.search(r"(?<![a-z])(days?|tage?)(?![a-z])", lowered) else "s"
