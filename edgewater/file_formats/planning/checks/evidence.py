"""The facts that the checks share, and the ways in which a check reports a finding."""

from __future__ import annotations

import functools
import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.file_formats.plan import ColumnPlan, FileOptions, Plan
from edgewater.file_formats.planning.ambiguity import Answer
from edgewater.file_formats.planning.assumed_zone import has_assumed_zone
from edgewater.file_formats.planning.column_profile import FileProfile
from edgewater.file_formats.planning.columns import AmbiguousFileError, ClassifiedColumn, FileColumns
from edgewater.file_formats.reading.reader import CellCache

from .census import TextCensus, count_text
from .row_sample import Row, RowSample

CHECK_NAMES = ("extremes", "header", "left-out", "same-time", "series", "texts", "times")
"""The values of `--accept`."""
_NAMES_SHOWN = 6


class Evidence:
    """A plan, the file's profile and a sample of its rows. Checks append to `notes` and `left_out`, or call `ask`."""

    def __init__(
        self, path: Path, plan: Plan, profile: FileProfile, options: FileOptions, sample: RowSample, now_us: int
    ) -> None:
        for name in options.accept:
            if name not in CHECK_NAMES:
                raise SettingsError(f"--accept is {quote_value(name)}; use one of {', '.join(CHECK_NAMES)}")

        self.path = path
        self.plan = plan
        self.profile = profile
        self.options = options
        self.sample = sample
        self.now_us = now_us
        self.notes: list[str] = []
        self.left_out: list[str] = []

        self.columns = FileColumns(profile, options, []).all
        self.time_columns = [self.columns[index] for index in plan.time.indexes]
        self.series_indexes = [*([] if plan.device_index is None else [plan.device_index]), *plan.name_indexes]
        roles = {*plan.time.indexes, *self.series_indexes}
        self.other_columns = [column for column in self.columns if column.index not in roles and column.filled]
        """The non-empty columns that are not the time, the device or the name, whether imported or not."""
        self.numeric_plans = [column for column in plan.columns if not column.texts]

        self.rows = self.pad(sample.rows())
        self.first_rows = self.pad(sample.first)
        self._cells = {column.index: CellCache(column) for column in plan.columns}

    @functools.cached_property
    def census(self) -> TextCensus:
        """The independent count of a text file or sheet."""
        return count_text(self.path, self.plan.table)

    @property
    def is_zone_assumed(self) -> bool:
        """Whether the times are taken as UTC only because neither they nor the user name a zone."""
        return self.plan.time.zone == "UTC" and has_assumed_zone(self.plan)

    def pad(self, rows: Iterable[Row]) -> list[Row]:
        """Return the rows with a cell for each column. Early JSON rows lack the fields that appear later."""
        width = len(self.columns)
        return [
            row if len(row.cells) == width else row._replace(cells=row.cells + ("",) * (width - len(row.cells)))
            for row in rows
        ]

    def series(self, row: Row) -> tuple[str, ...]:
        """Return the cells that give a row's device and name."""
        return tuple([row.cells[index].strip() for index in self.series_indexes])

    def time_text(self, row: Row) -> str:
        """Return a row's time as the file writes it."""
        return " ".join(row.cells[index].strip() for index in self.plan.time.indexes)

    def number(self, column: ColumnPlan, cell: str) -> float | None:
        """Return the number that a cell is imported as, or None if it gives none."""
        try:
            return self._cells[column.index][cell].number
        except RejectError:
            return None

    def numbers(self, column: ColumnPlan, rows: Iterable[Row]) -> list[float]:
        """Return the numbers that these rows give in a column."""
        return [number for row in rows if (number := self.number(column, row.cells[column.index])) is not None]

    def ask(self, check: str, subject: str, answers: Sequence[Answer], otherwise: str) -> None:
        """Raise AmbiguousFileError, or only make a note if the user has accepted this check's findings.

        `otherwise` describes the last answer, which is to import the file as planned.
        """
        if check in self.options.accept:
            self.notes.append(f"{subject} (accepted)")
            return
        accept = option_answer("accept", [check], otherwise)
        raise AmbiguousFileError(subject, [*answers, accept], self.profile)


def option_answer(field: str, values: Sequence[str], meaning: str) -> Answer:
    """Return the answer that gives an option once for each of `values`."""
    flag = "--" + field.replace("_", "-")
    option = " ".join(f"{flag}{'=' if value.startswith('-') else ' '}{shlex.quote(value)}" for value in values)
    return Answer(option=option, field=field, value="\n".join(values), meaning=meaning)


def list_names(columns: Sequence[ClassifiedColumn] | Sequence[ColumnPlan]) -> str:
    """Return "column 'a'" or "columns 'a', 'b' and 3 more"."""
    names = ", ".join(quote_value(column.name) for column in columns[:_NAMES_SHOWN])
    more = f" and {len(columns) - _NAMES_SHOWN} more" if len(columns) > _NAMES_SHOWN else ""
    return f"column{'s' * (len(columns) > 1)} {names}{more}"
