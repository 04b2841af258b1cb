"""Choose the decimal separator of each column of readings."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple

from edgewater.errors import SettingsError, quote_value
from edgewater.file_formats.plan import Plan
from edgewater.file_formats.reading.number_formats import (
    AMBIGUOUS_NUMBER,
    SeparatorEvidence,
    analyze_separators,
    normalize_number,
    split_unit,
)

from .ambiguity import Answer
from .columns import AmbiguousFileError, ClassifiedColumn, FileColumns, is_float


class EarlierRows(NamedTuple):
    """The beginning of a file that has grown: the plan that has read it, and its last complete line."""

    plan: Plan
    last_line: int


class DecimalMarkChooser:
    """Chooses a column's separator by its own cells, the user's option, the earlier rows and the other columns."""

    def __init__(self, columns: FileColumns, earlier: EarlierRows | None) -> None:
        self._columns = columns
        self._earlier = earlier
        self._survey = columns.survey
        self._is_csv = columns.survey.table.format == "csv"

    def choose(self, column: ClassifiedColumn, marks: SeparatorEvidence, proven: Collection[str]) -> str:
        """Return the separator, or "" if each cell decides. `proven` has the separators that any column proves.

        Raises:
            AmbiguousFileError: The user must decide.
        """
        if self._columns.options.decimal:
            return self._apply_option(column, marks)
        if not self._is_csv:
            return self._decimal_in_typed_format(column, marks)
        if (own := _find_proven_mark(column, marks)) is not None:
            return own
        if not marks.open:
            return "."
        if len(marks.open) == 1 and not marks.proven and (mark := self._infer_mark(column, marks, proven)):
            return mark
        raise self._separator_ambiguity(column)

    def _apply_option(self, column: ClassifiedColumn, marks: SeparatorEvidence) -> str:
        """Return the user's separator, unless the column's own cells contradict it."""
        given = self._columns.options.decimal
        if given not in {".", ","}:
            raise SettingsError(f"--decimal is {quote_value(given)}; use . or ,")
        if not self._is_csv and given == ",":
            return ""

        own = _find_proven_mark(column, marks)
        if own is None or own == given or self._find_earlier_mark(column) == given:
            return given
        name = quote_value(column.name)
        self._columns.notes.append(f"column {name} keeps the decimal separator that its cells show (--decimal)")
        return own if self._is_csv else ""

    def _infer_mark(self, column: ClassifiedColumn, marks: SeparatorEvidence, proven: Collection[str]) -> str | None:
        """Judge cells such as 1,234, which fit both meanings of their separator, by indirect evidence."""
        (mark,) = marks.open
        other = "," if mark == "." else "."
        has_comma_delimiter = self._survey.table.delimiter == ","
        if marks.large:
            # Thousands are not grouped in only some of the large numbers.
            return mark
        if marks.bare and column.survey.trailing_zero:
            # A program that writes 12 without decimals would not write 1,230 for 1.23.
            return other
        if marks.bare and (steps := _separator_by_continuity(self._columns.cells(column), mark)):
            return steps

        if len(proven) == 1:
            if mark == "," and "." in proven and not has_comma_delimiter:
                # Files with decimal commas have points too, as in the version 1.10.
                return self._find_earlier_mark(column)
            return next(iter(proven))
        if mark == "." and not marks.bare and has_comma_delimiter:
            return mark
        return None

    def _find_earlier_mark(self, column: ClassifiedColumn) -> str | None:
        """Return the separator with which the earlier rows were read, if their values depend on that choice."""
        if self._earlier is None:
            return None
        plan, last_line = self._earlier
        mark = next((earlier.decimal for earlier in plan.columns if earlier.index == column.index), None)
        examples = column.survey.examples
        marks = analyze_separators(shape.strip() for shape, (_, line) in examples.items() if line <= last_line)
        return mark if marks.open or marks.proven - {mark} else None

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


def _find_proven_mark(column: ClassifiedColumn, marks: SeparatorEvidence) -> str | None:
    """Return the separator that the column's cells leave no doubt about, or "" if each cell proves its own."""
    if len(marks.proven) == 1:
        return next(iter(marks.proven))
    if marks.proven:
        return None if marks.open else ""
    if len(marks.open) == 1 and column.survey.leading_zero:
        return next(iter(marks.open))  # Thousands are not written as 0,123.
    return None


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
