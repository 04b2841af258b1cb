"""Choose the columns that hold readings, and detect their names, units and number formats."""

from __future__ import annotations

import itertools
import re
import shlex
from collections.abc import Sequence

import msgspec

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.file_formats.plan import ColumnPlan
from edgewater.file_formats.reading.number_formats import (
    AMBIGUOUS_NUMBER,
    BOOLEAN_WORDS,
    MISSING_MARKERS,
    STATE_WORDS,
    SeparatorEvidence,
    analyze_separators,
    cell_shape,
    conversion_factors,
    is_number,
    split_unit,
)

from .ambiguity import Answer
from .cell_cleanup import clean_column, detect_affixes, find_list
from .column_names import is_measurement
from .columns import AmbiguousFileError, ClassifiedColumn, FileColumns, is_float
from .decimal_marks import DecimalMarkChooser, EarlierRows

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

    def __init__(self, columns: FileColumns, *, numbers_only: bool, earlier: EarlierRows | None) -> None:
        self._numbers_only = numbers_only
        self._columns = columns
        self._options = columns.options
        self._survey = columns.survey
        self._notes = columns.notes
        self._text_indexes = {columns.index(name, "texts") for name in columns.options.texts}
        self._decimal_marks = DecimalMarkChooser(columns, earlier)

    def choose_columns(self, used_indexes: set[int]) -> tuple[tuple[int, ...], list[ClassifiedColumn]]:
        """Return the indexes of the columns that name the readings (none for wide format), and the value columns."""
        remaining = [column for column in self._columns.all if column.index not in used_indexes and column.filled]
        options = self._options
        requested = [self._columns.all[self._columns.index(name, "columns")] for name in options.columns]
        if options.name_column:
            is_one = options.name_column.lower() in {name.lower() for name in self._columns.names}
            parts = [options.name_column] if is_one else options.name_column.split("+")
            names = tuple(self._columns.index(part, "name-column") for part in parts)
            if options.value_column:
                return names, [self._columns.all[self._columns.index(options.value_column, "value-column")]]
            return names, requested or self._values_beside_names(
                [other for other in remaining if other.index not in names]
            )
        long_format = self._detect_long_format(remaining)
        if long_format is not None:
            name_column, value = long_format
            return (name_column.index,), [other for other in requested if other is not name_column] or [value]
        if not requested and remaining and self._is_row_number(remaining[0]):
            remaining = remaining[1:]
        return (), requested or remaining

    def _values_beside_names(self, columns: Sequence[ClassifiedColumn]) -> list[ClassifiedColumn]:
        """Return the value columns for `--name-column`: the one called value, or else all with measurements."""
        numbers = [column for column in columns if column.numbers > 0.5 * column.filled]
        values = [column for column in columns if _VALUE.fullmatch(column.name.strip()) and column.numbers]
        chosen = values[:1] or [column for column in numbers if is_measurement(column)] or numbers
        if not chosen:
            raise SettingsError(
                f"--name-column {quote_value(self._options.name_column)}: name the values' --value-column, too"
            )
        return chosen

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

    def _detect_long_format(self, rest: Sequence[ClassifiedColumn]) -> tuple[ClassifiedColumn, ClassifiedColumn] | None:
        values = [column for column in rest if _VALUE.fullmatch(column.name.strip())]
        if len(values) != 1:
            return None
        texts = [column for column in rest if column is not values[0] and column.numbers < 0.5 * column.filled]
        names = [column for column in texts if _READING_NAME_COLUMN.search(column.name)]
        if len(names) > 1:
            names = [column for column in names if len(column.survey.distinct) > 1] or names[:1]
        names = names or [column for column in texts if column.name == "name"]
        if not names and not self._options.device_column:
            names = [
                column
                for column in texts
                if _SENSOR_NAME_COLUMN.search(column.name) and len(column.survey.distinct - {""}) > 1
            ]
        return (names[0], values[0]) if len(names) == 1 else None

    def _is_row_number(self, column: ClassifiedColumn) -> bool:
        if column.index or 0 in self._text_indexes or self._survey.table.header[0].strip().lower() not in _ROW_NUMBER:
            return False
        cells = self._columns.cells(column)
        return all(cell.isdigit() for cell in cells) and all(int(b) - int(a) == 1 for a, b in itertools.pairwise(cells))

    def plan_columns(self, columns: Sequence[ClassifiedColumn], *, is_long: bool) -> tuple[ColumnPlan, ...]:
        """Return the plan of each value column. In long format, one column can hold numeric and other readings."""
        for index in sorted(self._text_indexes - {column.index for column in columns}):
            if self._columns.all[index].filled:
                raise SettingsError(
                    f"--texts: column {quote_value(self._columns.names[index])} is not imported as a reading; "
                    "choose the roles with --time and --columns, or leave the option out"
                )

        # The cells of a text column say nothing about the numbers of the others.
        others = [column for column in columns if column.index not in self._text_indexes]
        plans = {plan.index: plan for plan in self._plan_by_content(others, is_long=is_long)}
        return tuple(plans.get(column.index) or self._plan_texts(column) for column in columns)

    def _plan_texts(self, column: ClassifiedColumn) -> ColumnPlan:
        numbers = [mark for mark in self._given_marks(column.name, numbers=True) if mark != "none"]
        return ColumnPlan(
            name=column.name,
            index=column.index,
            missing_words=(*self._missing_words(column), *numbers),
            state_words=self._find_state_words(column),
            texts=True,
            keeps_words=True,
        )

    def _plan_by_content(self, columns: Sequence[ClassifiedColumn], *, is_long: bool) -> list[ColumnPlan]:
        words = {column.index: self._missing_words(column) for column in columns}
        columns = [clean_column(column, words[column.index], ()) for column in columns]
        affixes = {column.index: () if self._numbers_only else detect_affixes(column) for column in columns}
        columns = [clean_column(column, (), affixes[column.index]) for column in columns]

        marks = {
            column.index: analyze_separators(shape.strip() for shape in column.survey.shapes) for column in columns
        }
        # In long format, lists among numbers belong to some of the readings only.
        lists = {column.index: find_list(column, mixed=not is_long) for column in columns if not self._numbers_only}
        proven: set[str] = set()
        for index, separators in marks.items():
            # The commas of a list say nothing about the file's decimal separator.
            if len(separators.proven) == 1 and not lists.get(index):
                proven.update(separators.proven)

        plans = []
        for column in columns:
            if example := lists.get(column.index):
                self._notes.append(
                    f"column {quote_value(column.name)}: cells such as {quote_value(example)} are taken as "
                    "lists and stored as texts"
                )
                plans.append(
                    ColumnPlan(name=column.name, index=column.index, missing_words=words[column.index], texts=True)
                )
                continue

            decimal = self._decimal_marks.choose(column, marks[column.index], proven)
            plan = self._plan_column(column, marks[column.index], decimal, is_long=is_long)
            if words[column.index] or affixes[column.index]:
                plan = msgspec.structs.replace(
                    plan, missing_words=words[column.index], affixes=affixes[column.index], plain=False
                )
            if plan.affixes:
                self._notes.append(f"column {quote_value(column.name)}: {' and '.join(plan.affixes)} taken as its unit")
                plan = msgspec.structs.replace(plan, unit=plan.unit or "".join(plan.affixes))
            plans.append(plan)

        self._note_missing_marks(plans)
        return plans

    def _note_missing_marks(self, plans: Sequence[ColumnPlan]) -> None:
        """Add one note for all marks that were detected, and not given by the user."""
        detected = [plan for plan in plans if plan.missing and not self._given_marks(plan.name, numbers=True)]
        if detected:
            marks = " and ".join(dict.fromkeys(mark for plan in detected for mark in plan.missing.split()))
            place = f"column {quote_value(detected[0].name)}" if len(detected) == 1 else f"{len(detected)} columns"
            self._notes.append(f"{place}: {marks} taken as a mark for a missing value (--missing none)")

    def _given_marks(self, name: str, *, numbers: bool) -> list[str]:
        """Return the numbers (with `none`) or the words that `--missing` gives for all columns or for this one."""
        marks = []
        for given in self._options.missing:
            owner, _, mark = given.rpartition("=")
            if owner and is_float(mark):
                is_mine = self._columns.names[self._columns.index(owner, "missing")] == name
            else:
                is_mine, mark = (owner == name, mark) if owner in self._columns.names else (True, given)
            if is_mine and numbers == (is_float(mark) or mark == "none"):
                marks.append(mark)
        return marks

    def _missing_words(self, column: ClassifiedColumn) -> tuple[str, ...]:
        shapes = {shape.strip() for shape in column.survey.shapes}
        return tuple(word for word in self._given_marks(column.name, numbers=False) if cell_shape(word) in shapes)

    def _plan_column(
        self, column: ClassifiedColumn, marks: SeparatorEvidence, decimal: str, *, is_long: bool
    ) -> ColumnPlan:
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
        if not unit and column.index < len(line_units):
            unit = line_units[column.index]
        unit = unit or _unit_from_name(column.name)

        plain = decimal == "." and all(
            re.fullmatch(r"-?9{1,15}(\.9{1,17})?|", shape) and not (AMBIGUOUS_NUMBER.fullmatch(shape) and "," in shape)
            for shape in profile.shapes
        )

        missing = self._detect_missing_markers(column)
        is_mostly_words = words + profile.other_cells > 0.5 * column.filled and not (is_long and column.numbers)
        texts = (is_mostly_words and not self._numbers_only) or _has_hex_identifiers(column)
        has_states = (is_mostly_words or (is_long and words > 0)) and not self._numbers_only

        return ColumnPlan(
            name=column.name,
            index=column.index,
            unit=unit,
            decimal=decimal,
            factors=factors,
            missing=missing,
            state_words=self._find_state_words(column) if has_states else (),
            plain=plain and not profile.other_cells and not missing,
            texts=texts or (len(units) > 1 and not factors),
        )

    def _find_state_words(self, column: ClassifiedColumn) -> tuple[str, ...]:
        """Return the column's cells such as `none`, and note how to leave them out."""
        cells = {shape.strip() for shape in column.survey.shapes}
        words = sorted(
            cell
            for cell in cells
            if cell.lower() in STATE_WORDS and f"{column.name}={cell}" not in self._options.missing
        )
        for word in words:
            option = shlex.quote(f"{column.name}={word}")
            self._notes.append(
                f"column {quote_value(column.name)}: {quote_value(word)} taken as a text (--missing {option})"
            )
        return tuple(words)

    def _detect_missing_markers(self, column: ClassifiedColumn) -> str:
        """Return the numbers that mean "no reading". Raise AmbiguousFileError if they could be real readings."""
        profile = column.survey
        given = self._given_marks(column.name, numbers=True)
        marks = sorted(profile.nines)
        if given:
            # A mark for this column alone comes on top of those that are detected.
            is_own = not any(mark in self._options.missing for mark in given) and not profile.large_negative
            given = [mark.replace(",", ".") for mark in given if mark != "none"]
            return " ".join(dict.fromkeys([*given, *(marks if is_own else [])]))

        if not marks:
            return ""
        if profile.large_negative:
            answers = [
                Answer(
                    option=f"--missing={marks[0]}", field="missing", value="\n".join(marks), meaning="no reading there"
                ),
                Answer(option="--missing none", field="missing", value="none", meaning=f"{marks[0]} is a reading"),
            ]
            name = quote_value(column.name)
            other = profile.large_negative
            raise AmbiguousFileError(f"column {name} has {marks[0]}, and numbers as {other}", answers, self._survey)
        return " ".join(marks)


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
