"""Which columns are readings, what they are called, and how their numbers are spelled."""

from __future__ import annotations

import itertools
import re
import shlex
from collections import Counter
from collections.abc import Sequence

from edgewater.errors import SettingsError, StopError, quoted

from .ambiguity import Answer
from .columns import NAMES_OF_THINGS, SWITCHES, Column, Columns, Doubt, is_float
from .number_formats import MISSING, UNDECIDED, Marks, factors_of, is_number, marks_of, plain_number, unit_of
from .plan import ColumnPlan, TimePlan

__all__ = ["ReadingColumns"]

_NAMES_OF_READINGS = re.compile(
    r"parameter|variable|metric|measurement|quantity|attribute|pollutant|field|channel|series|tag_?name|m(ess)?gr(ö|oe)ss?ß?e|kanal|"
    r"grandeur|datapoint|data point|\bkey\b|observed.?property|measurand",
    re.IGNORECASE,
)
_NAMES_OF_SENSORS = re.compile(
    r"sensor|entity|\bname\b|_name\b|point|signal|item|^id$|messstelle|capteur", re.IGNORECASE
)
_VALUE = re.compile(r"value|state|reading|wert|messwert|valeur|valor|waarde|result|measure|_value|val", re.IGNORECASE)
_ROW_NUMBER = frozenset({"", "#", "unnamed: 0"})
_UNIT_IN_NAME = re.compile(r"[(\[]\s*\*?([^()\[\]]{1,12}?)\s*[)\]]|,\s*([^\s,()]{1,8})(?=\s|$)")


class ReadingColumns:
    """Chooses them among the columns of a file."""

    def __init__(self, columns: Columns) -> None:
        self._columns = columns
        self._options = columns.options
        self._survey = columns.survey
        self._notes = columns.notes
        self._are_texts = columns.survey.table.format == "csv"

    def chosen(self, taken: set[int]) -> tuple[int | None, list[Column]]:
        """The column that names readings, where there is one, and those with values."""
        rest = [each for each in self._columns.all if each.index not in taken and each.filled]
        options = self._options
        if options.name_column:
            name = self._columns.index(options.name_column, "name-column")
            if options.value_column:
                return name, [self._columns.all[self._columns.index(options.value_column, "value-column")]]
            numbers = [each for each in rest if each.index != name and each.numbers > 0.5 * each.filled]
            if len(numbers) != 1:
                raise SettingsError(
                    f"--name-column {quoted(options.name_column)}: name the values' --value-column, too"
                )
            return name, numbers
        found = self._long_format(rest)
        if found is not None:
            name_column, value = found
            others = [each.name for each in rest if each not in found]
            if others:
                self._notes.append(
                    f"each row is a reading named by {quoted(name_column.name)}; left out: {', '.join(others)}"
                )
            return name_column.index, [value]
        if options.columns:
            return None, [self._columns.all[self._columns.index(name, "columns")] for name in options.columns]
        if rest and self._is_row_number(rest[0]):
            self._notes.append(f"left out: column {rest[0].index + 1}, which numbers the rows")
            rest = rest[1:]
        return None, rest

    def of_numbers(self, taken: set[int]) -> list[Column]:
        """The columns of numbers, or those that the user wants. StopError: there are none."""
        wanted = [self._columns.all[self._columns.index(name, "columns")] for name in self._options.columns]
        for each in wanted:
            if each.index in taken:
                raise StopError(f"--columns: {quoted(each.name)} is already the time or the device")
            if each.filled and not each.numbers + each.switches:
                raise StopError(f"--columns: {quoted(each.name)} has no number, but {quoted(each.examples[0])}")
        header = self._survey.table.header
        found = wanted or [
            each
            for each in self._columns.all
            if each.index not in taken and header[each.index] and 2 * (each.numbers + each.switches) >= each.filled > 0
        ]
        if not found:
            names = ", ".join(self._columns.names[:20])
            raise StopError(f"{self._survey.file} has no numeric column beside the time; the columns are: {names}")
        return found

    def ask_for_devices(self, time: TimePlan, values: Sequence[Column]) -> None:
        """Doubt where rows of one time are told apart by a column: readings of several things would become one's."""
        head = self._survey.head.columns
        rows: dict[tuple[str, ...], list[int]] = {}
        for at, moment in enumerate(zip(*(head[index] for index in time.indexes), strict=True)):
            if moment[0]:
                rows.setdefault(moment, []).append(at)
        shared = [found for found in rows.values() if len(found) > 1]
        if len(shared) < 2 or 2 * len(shared) < len(rows):
            return
        for each in values:
            if not NAMES_OF_THINGS.search(each.name) and each.numbers > 0.5 * each.filled:
                continue
            texts = head[each.index]
            groups = [{texts[at] for at in found} for found in shared]
            if all(len(group) == len(found) for group, found in zip(groups, shared, strict=True)) and (
                len(groups[0] & groups[1]) * 2 > len(groups[0])
            ):
                name = shlex.quote(each.name)
                answers = [
                    Answer(
                        option=f"--device-column {name}",
                        field="device_column",
                        value=each.name,
                        meaning=f"each {each.name} is a device",
                    )
                ]
                if sum(other.numbers > 0.5 * other.filled for other in values if other is not each) == 1:
                    answers.append(
                        Answer(
                            option=f"--name-column {name}",
                            field="name_column",
                            value=each.name,
                            meaning=f"each {each.name} is a reading of one device",
                        )
                    )
                when = " ".join(head[index][shared[0][0]] for index in time.indexes)
                subject = f"{len(shared[0])} rows have the time {when}, told apart by {quoted(each.name)}"
                raise Doubt(subject, answers, self._survey)

    def _long_format(self, rest: Sequence[Column]) -> tuple[Column, Column] | None:
        values = [each for each in rest if _VALUE.fullmatch(each.name.strip())]
        if len(values) != 1:
            return None
        texts = [each for each in rest if each is not values[0] and each.numbers < 0.5 * each.filled]
        names = [each for each in texts if _NAMES_OF_READINGS.search(each.name)]
        if len(names) > 1:
            names = [each for each in names if len(each.survey.distinct) > 1] or names[:1]
        if not names and not self._options.device_column:
            names = [
                each for each in texts if _NAMES_OF_SENSORS.search(each.name) and len(each.survey.distinct - {""}) > 1
            ]
        return (names[0], values[0]) if len(names) == 1 else None

    def _is_row_number(self, column: Column) -> bool:
        if column.index or self._survey.table.header[0].strip().lower() not in _ROW_NUMBER:
            return False
        cells = self._columns.cells(column)
        return all(cell.isdigit() for cell in cells) and all(int(b) - int(a) == 1 for a, b in itertools.pairwise(cells))

    def planned(self, columns: Sequence[Column]) -> tuple[ColumnPlan, ...]:
        marks = {each.index: marks_of(shape.strip() for shape in each.survey.shapes) for each in columns}
        proven = Counter(mark for each in marks.values() if len(each.proven) == 1 for mark in each.proven)
        return tuple(
            self._value_column(each, marks[each.index], self._decimal(each, marks[each.index], proven))
            for each in columns
        )

    def _value_column(self, column: Column, marks: Marks, decimal: str) -> ColumnPlan:
        survey = column.survey
        words = sum(
            count
            for shape, count in survey.shapes.items()
            if shape.strip().lower() not in MISSING | SWITCHES | {""} and not is_number(unit_of(shape.strip())[0])
        )
        units = marks.units - {""}
        line_units = self._survey.table.units
        unit = next(iter(units)) if len(units) == 1 else ""
        factors: dict[str, float] = {}
        if len(units) > 1:
            factors = factors_of(units)
            unit = next(iter(factors), "")
            mixed = ", ".join(sorted(units))
            what = f"all are given in {unit}" if factors else "its cells are kept as texts"
            self._notes.append(f"column {quoted(column.name)} has {mixed}: {what}")
        unit = unit or (line_units[column.index] if column.index < len(line_units) else "") or _unit_in(column.name)
        plain = decimal == "." and all(
            re.fullmatch(r"-?9{1,15}(\.9{1,17})?|", shape) and not (UNDECIDED.fullmatch(shape) and "," in shape)
            for shape in survey.shapes
        )
        missing = self._missing(column)
        texts = words + survey.other_cells > 0.5 * column.filled or _are_codes(column)
        return ColumnPlan(
            name=column.name,
            index=column.index,
            unit=unit,
            decimal=decimal,
            factors=factors,
            missing=missing,
            plain=plain and not survey.other_cells and not missing,
            texts=texts or (len(units) > 1 and not factors),
        )

    def _missing(self, column: Column) -> str:
        """The numbers that mean "no reading". Doubt: one may be a reading."""
        survey, given = column.survey, self._options.missing
        if given:
            marks = [mark.replace(",", ".") for mark in given if mark != "none"]
            if not all(map(is_float, marks)):
                raise SettingsError(f"--missing is {quoted(', '.join(given))}; give numbers as -999, or none")
            return " ".join(marks)
        if not survey.nines:
            return ""
        marks = sorted(survey.nines)
        if survey.large_negative:
            answers = [
                Answer(
                    option=f"--missing={marks[0]}", field="missing", value="\n".join(marks), meaning="no reading there"
                ),
                Answer(option="--missing none", field="missing", value="none", meaning=f"{marks[0]} is a reading"),
            ]
            name, other = quoted(column.name), survey.large_negative
            raise Doubt(f"column {name} has {marks[0]}, and numbers as {other}", answers, self._survey)
        text = f"{' and '.join(marks)} taken as a mark for a missing value"
        self._notes.append(f"column {quoted(column.name)}: {text} (--missing none)")
        return " ".join(marks)

    def _decimal(self, column: Column, marks: Marks, proven: Counter[str]) -> str:
        """The decimal sign of a column, from its own cells, then from those of the file's other columns."""
        if self._options.decimal:
            if self._options.decimal not in {".", ","}:
                raise SettingsError(f"--decimal is {quoted(self._options.decimal)}; use . or ,")
            return self._options.decimal if self._are_texts or self._options.decimal == "." else ""
        if not self._are_texts:
            return self._decimal_beside_numbers(column, marks)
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
            if marks.bare and (steps := _sign_by_steps(self._columns.cells(column), mark)):
                return steps
            if len(proven) == 1:
                return next(iter(proven))
            if mark == "." and not marks.bare and self._survey.table.delimiter == ",":
                return mark
        raise self._which_sign(column)

    def _decimal_beside_numbers(self, column: Column, marks: Marks) -> str:
        """Numbers of a spreadsheet have a point here; but some cells were typed as texts, and may have a comma."""
        if "," in marks.open and "," not in marks.proven:
            raise self._which_sign(column)
        return "" if "," in marks.proven else "."

    def _which_sign(self, column: Column) -> Doubt:
        cell, line = next(
            found
            for shape, found in column.survey.examples.items()
            if UNDECIDED.fullmatch(unit_of(shape.strip())[0]) and (self._are_texts or "," in shape)
        )
        text = cell.strip()
        digits = re.sub(r"[^\d.,+-]", "", text)
        mark = "." if "." in digits else ","
        meanings = {mark: digits.replace(",", "."), "," if mark == "." else ".": digits.replace(mark, "")}
        answers = [
            Answer(option=f"--decimal {sign}", field="decimal", value=sign, meaning=f"{text} is {meanings[sign]}")
            for sign in (".", ",")
        ]
        subject = f"line {line}, column {quoted(column.name)} has {text}, and no cell says what its mark is"
        return Doubt(subject, answers, self._survey)


def _sign_by_steps(cells: Sequence[str], mark: str) -> str:
    """The decimal sign by which a series goes on where 980 and 1,021 follow each other; "" where that says nothing."""
    other = "," if mark == "." else "."
    votes: Counter[str] = Counter()
    for one, two in itertools.pairwise(cells):
        if (mark in one) != (mark in two):
            sizes = {}
            for sign in (mark, other):
                a, b = (abs(float(plain_number(cell, sign))) if is_float(cell) else 0.0 for cell in (one, two))
                sizes[sign] = max(a, b) / min(a, b) if min(a, b) > 0 else 0.0
            near = [sign for sign in sizes if 0 < sizes[sign] < 3]
            far = [sign for sign in sizes if sizes[sign] > 100]
            votes[near[0] if len(near) == len(far) == 1 else ""] += 1
    return next(iter(votes)) if len(votes) == 1 else ""


def _unit_in(name: str) -> str:
    for found in _UNIT_IN_NAME.finditer(name):
        text = (found[1] or found[2]).strip()
        if unit_of("9" + text)[1]:
            return text
    return ""


def _are_codes(column: Column) -> bool:
    """Whether its cells are names of something, as 00E80000 and 00380000 are."""
    codes = [cell for cell in column.examples if re.fullmatch(r"[0-9A-Fa-f]{4,}", cell)]
    return (
        len({len(cell) for cell in codes}) == 1
        and len(codes) == len(column.examples)
        and any(not cell.isdigit() for cell in codes)
    )
