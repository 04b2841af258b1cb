"""Choose the columns that hold readings, and detect their names, units and number formats."""

from __future__ import annotations

import itertools
import re
import shlex
from collections import Counter
from collections.abc import Sequence

from edgewater.errors import SettingsError, StopError, quote_value

from .ambiguity import Answer
from .columns import BOOLEAN_WORDS, IDENTIFIER_COLUMN_NAMES, AmbiguousFileError, ClassifiedColumn, FileColumns, is_float
from .number_formats import (
    AMBIGUOUS_NUMBER,
    MISSING_MARKERS,
    SeparatorEvidence,
    analyze_separators,
    conversion_factors,
    is_number,
    normalize_number,
    split_unit,
)
from .plan import ColumnPlan, TimePlan

__all__ = ["ValueColumnPlanner"]

_READING_NAME_COLUMN = re.compile(
    r"parameter|variable|metric|measurement|quantity|attribute|pollutant|field|channel|series|tag_?name|m(ess)?gr(ö|oe)ss?ß?e|kanal|"
    r"grandeur|datapoint|data point|\bkey\b|observed.?property|measurand",
    re.IGNORECASE,
)
_SENSOR_NAME_COLUMN = re.compile(
    r"sensor|entity|\bname\b|_name\b|point|signal|item|^id$|messstelle|capteur", re.IGNORECASE
)
_VALUE = re.compile(r"value|state|reading|wert|messwert|valeur|valor|waarde|result|measure|_value|val", re.IGNORECASE)
_ROW_NUMBER = frozenset({"", "#", "unnamed: 0"})
_UNIT_IN_NAME = re.compile(r"[(\[]\s*\*?([^()\[\]]{1,12}?)\s*[)\]]|,\s*([^\s,()]{1,8})(?=\s|$)")


class ValueColumnPlanner:
    """Chooses and plans the value columns of a file. With `numbers_only`, words never outvote a column's numbers."""

    def __init__(self, columns: FileColumns, *, numbers_only: bool) -> None:
        self._numbers_only = numbers_only
        self._columns = columns
        self._options = columns.options
        self._survey = columns.survey
        self._notes = columns.notes
        self._is_csv = columns.survey.table.format == "csv"

    def choose_columns(self, used_indexes: set[int]) -> tuple[int | None, list[ClassifiedColumn]]:
        """Return the index of the column that names the readings (None for wide format), and the value columns."""
        remaining = [column for column in self._columns.all if column.index not in used_indexes and column.filled]
        options = self._options
        if options.name_column:
            name = self._columns.index(options.name_column, "name-column")
            if options.value_column:
                return name, [self._columns.all[self._columns.index(options.value_column, "value-column")]]
            numbers = [column for column in remaining if column.index != name and column.numbers > 0.5 * column.filled]
            if len(numbers) != 1:
                raise SettingsError(
                    f"--name-column {quote_value(options.name_column)}: name the values' --value-column, too"
                )
            return name, numbers
        long_format = self._detect_long_format(remaining)
        if long_format is not None:
            name_column, value = long_format
            others = [column.name for column in remaining if column not in long_format]
            if others:
                self._notes.append(
                    f"each row is a reading named by {quote_value(name_column.name)}; left out: {', '.join(others)}"
                )
            return name_column.index, [value]
        if options.columns:
            return None, [self._columns.all[self._columns.index(name, "columns")] for name in options.columns]
        if remaining and self._is_row_number(remaining[0]):
            self._notes.append(f"left out: column {remaining[0].index + 1}, which numbers the rows")
            remaining = remaining[1:]
        return None, remaining

    def choose_numeric_columns(self, used_indexes: set[int]) -> list[ClassifiedColumn]:
        """Return the columns that the user requested, or else all numeric ones. Raise StopError if there are none."""
        requested = [self._columns.all[self._columns.index(name, "columns")] for name in self._options.columns]
        for column in requested:
            if column.index in used_indexes:
                raise StopError(f"--columns: {quote_value(column.name)} is already the time or the device")
            if column.filled and not column.numbers + column.switches:
                raise StopError(
                    f"--columns: {quote_value(column.name)} has no number, but {quote_value(column.examples[0])}"
                )
        header = self._survey.table.header
        numeric = requested or [
            column
            for column in self._columns.all
            if column.index not in used_indexes
            and header[column.index]
            and 2 * (column.numbers + column.switches) >= column.filled > 0
        ]
        if not numeric:
            names = ", ".join(self._columns.names[:20])
            raise StopError(f"{self._survey.file} has no numeric column beside the time; the columns are: {names}")
        return numeric

    def check_for_device_column(self, time: TimePlan, values: Sequence[ClassifiedColumn]) -> None:
        """Raise AmbiguousFileError if rows share timestamps and a column tells them apart.

        Otherwise the readings of several devices would be imported as those of one.
        """
        head = self._survey.head.columns
        rows: dict[tuple[str, ...], list[int]] = {}
        for row, timestamp in enumerate(zip(*(head[index] for index in time.indexes), strict=True)):
            if timestamp[0]:
                rows.setdefault(timestamp, []).append(row)
        shared = [row_indexes for row_indexes in rows.values() if len(row_indexes) > 1]
        if len(shared) < 2 or 2 * len(shared) < len(rows):
            return
        for column in values:
            if not IDENTIFIER_COLUMN_NAMES.search(column.name) and column.numbers > 0.5 * column.filled:
                continue
            texts = head[column.index]
            groups = [{texts[row] for row in row_indexes} for row_indexes in shared]
            if all(len(group) == len(row_indexes) for group, row_indexes in zip(groups, shared, strict=True)) and (
                len(groups[0] & groups[1]) * 2 > len(groups[0])
            ):
                name = shlex.quote(column.name)
                answers = [
                    Answer(
                        option=f"--device-column {name}",
                        field="device_column",
                        value=column.name,
                        meaning=f"each {column.name} is a device",
                    )
                ]
                if sum(other.numbers > 0.5 * other.filled for other in values if other is not column) == 1:
                    answers.append(
                        Answer(
                            option=f"--name-column {name}",
                            field="name_column",
                            value=column.name,
                            meaning=f"each {column.name} is a reading of one device",
                        )
                    )
                when = " ".join(head[index][shared[0][0]] for index in time.indexes)
                subject = f"{len(shared[0])} rows have the time {when}, told apart by {quote_value(column.name)}"
                raise AmbiguousFileError(subject, answers, self._survey)

    def _detect_long_format(self, rest: Sequence[ClassifiedColumn]) -> tuple[ClassifiedColumn, ClassifiedColumn] | None:
        values = [column for column in rest if _VALUE.fullmatch(column.name.strip())]
        if len(values) != 1:
            return None
        texts = [column for column in rest if column is not values[0] and column.numbers < 0.5 * column.filled]
        names = [column for column in texts if _READING_NAME_COLUMN.search(column.name)]
        if len(names) > 1:
            names = [column for column in names if len(column.survey.distinct) > 1] or names[:1]
        if not names and not self._options.device_column:
            names = [
                column
                for column in texts
                if _SENSOR_NAME_COLUMN.search(column.name) and len(column.survey.distinct - {""}) > 1
            ]
        return (names[0], values[0]) if len(names) == 1 else None

    def _is_row_number(self, column: ClassifiedColumn) -> bool:
        if column.index or self._survey.table.header[0].strip().lower() not in _ROW_NUMBER:
            return False
        cells = self._columns.cells(column)
        return all(cell.isdigit() for cell in cells) and all(int(b) - int(a) == 1 for a, b in itertools.pairwise(cells))

    def plan_columns(self, columns: Sequence[ClassifiedColumn]) -> tuple[ColumnPlan, ...]:
        marks = {
            column.index: analyze_separators(shape.strip() for shape in column.survey.shapes) for column in columns
        }
        proven = Counter(mark for column in marks.values() if len(column.proven) == 1 for mark in column.proven)
        return tuple(
            self._plan_column(
                column, marks[column.index], self._detect_decimal_separator(column, marks[column.index], proven)
            )
            for column in columns
        )

    def _plan_column(self, column: ClassifiedColumn, marks: SeparatorEvidence, decimal: str) -> ColumnPlan:
        profile = column.survey
        words = sum(
            count
            for shape, count in profile.shapes.items()
            if shape.strip().lower() not in MISSING_MARKERS | BOOLEAN_WORDS | {""}
            and not is_number(split_unit(shape.strip())[0])
        )
        units = marks.units - {""}
        line_units = self._survey.table.units
        unit = next(iter(units)) if len(units) == 1 else ""
        factors: dict[str, float] = {}
        if len(units) > 1:
            factors = conversion_factors(units)
            unit = next(iter(factors), "")
            mixed = ", ".join(sorted(units))
            handling = f"all are given in {unit}" if factors else "its cells are kept as texts"
            self._notes.append(f"column {quote_value(column.name)} has {mixed}: {handling}")
        unit = (
            unit or (line_units[column.index] if column.index < len(line_units) else "") or _unit_from_name(column.name)
        )
        plain = decimal == "." and all(
            re.fullmatch(r"-?9{1,15}(\.9{1,17})?|", shape) and not (AMBIGUOUS_NUMBER.fullmatch(shape) and "," in shape)
            for shape in profile.shapes
        )
        missing = self._detect_missing_markers(column)
        is_mostly_words = words + profile.other_cells > 0.5 * column.filled
        texts = (is_mostly_words and not self._numbers_only) or _has_hex_identifiers(column)
        return ColumnPlan(
            name=column.name,
            index=column.index,
            unit=unit,
            decimal=decimal,
            factors=factors,
            missing=missing,
            plain=plain and not profile.other_cells and not missing,
            texts=texts or (len(units) > 1 and not factors),
        )

    def _detect_missing_markers(self, column: ClassifiedColumn) -> str:
        """Return the numbers that mean "no reading". Raise AmbiguousFileError if they could be real readings."""
        profile, given = column.survey, self._options.missing
        if given:
            marks = [mark.replace(",", ".") for mark in given if mark != "none"]
            if not all(map(is_float, marks)):
                raise SettingsError(f"--missing is {quote_value(', '.join(given))}; give numbers as -999, or none")
            return " ".join(marks)
        if not profile.nines:
            return ""
        marks = sorted(profile.nines)
        if profile.large_negative:
            answers = [
                Answer(
                    option=f"--missing={marks[0]}", field="missing", value="\n".join(marks), meaning="no reading there"
                ),
                Answer(option="--missing none", field="missing", value="none", meaning=f"{marks[0]} is a reading"),
            ]
            name, other = quote_value(column.name), profile.large_negative
            raise AmbiguousFileError(f"column {name} has {marks[0]}, and numbers as {other}", answers, self._survey)
        text = f"{' and '.join(marks)} taken as a mark for a missing value"
        self._notes.append(f"column {quote_value(column.name)}: {text} (--missing none)")
        return " ".join(marks)

    def _detect_decimal_separator(
        self, column: ClassifiedColumn, marks: SeparatorEvidence, proven: Counter[str]
    ) -> str:
        """Return a column's decimal separator, judging first by its own cells and then by the other columns."""
        if self._options.decimal:
            if self._options.decimal not in {".", ","}:
                raise SettingsError(f"--decimal is {quote_value(self._options.decimal)}; use . or ,")
            return self._options.decimal if self._is_csv or self._options.decimal == "." else ""
        if not self._is_csv:
            return self._decimal_in_typed_format(column, marks)
        if len(marks.proven) == 1:
            return next(iter(marks.proven))
        if not marks.proven and not marks.open:
            return "."
        if marks.proven and not marks.open:
            return ""
        if len(marks.open) == 1 and not marks.proven:
            mark = next(iter(marks.open))
            other = "," if mark == "." else "."
            if column.survey.leading_zero or marks.large:
                return mark
            if marks.bare and column.survey.trailing_zero:
                return other
            if marks.bare and (steps := _separator_by_continuity(self._columns.cells(column), mark)):
                return steps
            if len(proven) == 1:
                return next(iter(proven))
            if mark == "." and not marks.bare and self._survey.table.delimiter == ",":
                return mark
        raise self._separator_ambiguity(column)

    def _decimal_in_typed_format(self, column: ClassifiedColumn, marks: SeparatorEvidence) -> str:
        """Return the separator for a non-CSV file. Real numbers have a point, but cells entered as text may have a
        comma.
        """
        if "," in marks.open and "," not in marks.proven:
            raise self._separator_ambiguity(column)
        return "" if "," in marks.proven else "."

    def _separator_ambiguity(self, column: ClassifiedColumn) -> AmbiguousFileError:
        cell, line = next(
            example
            for shape, example in column.survey.examples.items()
            if AMBIGUOUS_NUMBER.fullmatch(split_unit(shape.strip())[0]) and (self._is_csv or "," in shape)
        )
        text = cell.strip()
        digits = re.sub(r"[^\d.,+-]", "", text)
        mark = "." if "." in digits else ","
        meanings = {mark: digits.replace(",", "."), "," if mark == "." else ".": digits.replace(mark, "")}
        answers = [
            Answer(option=f"--decimal {sign}", field="decimal", value=sign, meaning=f"{text} is {meanings[sign]}")
            for sign in (".", ",")
        ]
        subject = (
            f"line {line}, column {quote_value(column.name)} has {text}, "
            "and no cell shows which decimal separator is used"
        )
        return AmbiguousFileError(subject, answers, self._survey)


def _separator_by_continuity(cells: Sequence[str], mark: str) -> str:
    """Return the decimal separator under which neighbours such as 980 and 1,021 are close, or "" if inconclusive."""
    other = "," if mark == "." else "."
    votes: Counter[str] = Counter()
    for previous, current in itertools.pairwise(cells):
        if (mark in previous) != (mark in current):
            sizes = {}
            for sign in (mark, other):
                a, b = (
                    abs(float(normalize_number(cell, sign))) if is_float(cell) else 0.0 for cell in (previous, current)
                )
                sizes[sign] = max(a, b) / min(a, b) if min(a, b) > 0 else 0.0
            near = [sign for sign in sizes if 0 < sizes[sign] < 3]
            far = [sign for sign in sizes if sizes[sign] > 100]
            votes[near[0] if len(near) == len(far) == 1 else ""] += 1
    return next(iter(votes)) if len(votes) == 1 else ""


def _unit_from_name(name: str) -> str:
    for match in _UNIT_IN_NAME.finditer(name):
        text = (match[1] or match[2]).strip()
        if split_unit("9" + text)[1]:
            return text
    return ""


def _has_hex_identifiers(column: ClassifiedColumn) -> bool:
    """Return True if the cells are hexadecimal identifiers, such as 00E80000 and 00380000."""
    codes = [cell for cell in column.examples if re.fullmatch(r"[0-9A-Fa-f]{4,}", cell)]
    return (
        len({len(cell) for cell in codes}) == 1
        and len(codes) == len(column.examples)
        and any(not cell.isdigit() for cell in codes)
    )
