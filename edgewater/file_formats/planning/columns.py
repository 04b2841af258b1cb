"""Classify the cells of each profiled column (numbers, times, on/off words), and look up columns by name."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from edgewater.errors import SettingsError, quote_value
from edgewater.file_formats.plan import FileOptions
from edgewater.file_formats.reading.cell_kinds import is_time_name
from edgewater.file_formats.reading.number_formats import (
    BOOLEAN_WORDS,
    MISSING_MARKERS,
    cell_shape,
    is_number,
    split_unit,
)
from edgewater.settings.sections import suggest_name
from edgewater.text.date_formats import classify_time

from .ambiguity import Answer
from .column_profile import ColumnProfile, FileProfile

IDENTIFIER_COLUMN_NAMES = re.compile(
    r"(?<![a-z])id(?![a-z])|station|sensor|device|gerät|geraet|node|meter|zähler|address|location|room|raum|site|serial",
    re.IGNORECASE,
)
"""Matches the names of columns that identify a device, station or location."""


class AmbiguousFileError(Exception):
    """The file can be read in several ways. If `survey` is set, it can provide sample rows for each answer."""

    def __init__(self, subject: str, answers: Sequence[Answer], survey: FileProfile | None = None) -> None:
        super().__init__(subject)
        self.subject = subject
        self.answers = tuple(answers)
        self.survey = survey


class ClassifiedColumn:
    """A column with its counts of non-empty cells, numbers and each kind of time."""

    def __init__(self, index: int, name: str, survey: ColumnProfile) -> None:
        self.index = index
        self.name = name
        self.survey = survey
        self.filled = survey.other_cells
        self.kinds: Counter[str] = Counter()
        self.open = False
        self.numbers = 0
        self.switches = 0
        """The number of cells such as on and off, which also become numbers."""

        for shape, count in survey.shapes.items():
            text = shape.strip()
            if not text or text.lower() in MISSING_MARKERS:
                continue
            example, _ = survey.examples[shape]
            if example.strip() == name:  # The header is repeated among the rows.
                continue

            self.filled += count
            if is_number(split_unit(text)[0]):
                self.numbers += count
                continue
            self.switches += count * (text.lower() in BOOLEAN_WORDS)
            kind = classify_time(example)
            self.kinds[kind.what] += count
            self.open |= kind.open

    def is_kind(self, *kinds: str) -> bool:
        """Return True if the cells are times of these kinds, allowing for a few damaged ones."""
        return self._are_most(sum(self.kinds[kind] for kind in kinds))

    @property
    def is_numeric(self) -> bool:
        """Whether the cells are numbers, allowing for a few damaged ones."""
        return not self.has_times and self._are_most(self.numbers)

    @property
    def has_times(self) -> bool:
        """Whether any cell is a date or time other than a plain number."""
        return self.kinds.total() > self.kinds[""]

    def _are_most(self, count: int) -> bool:
        if is_time_name(self.name):
            return 2 * count > self.filled
        return count > 0 and self.filled - count <= max(0.1 * self.filled, self.filled > 2)

    @property
    def examples(self) -> list[str]:
        """One cell of each shape."""
        return [
            cell.strip()
            for cell, _ in self.survey.examples.values()
            if cell.strip().lower() not in MISSING_MARKERS | {""}
        ]

    @property
    def number_examples(self) -> list[str]:
        """The examples that are numbers."""
        return [cell for cell in self.examples if is_number(cell_shape(cell))]


class FileColumns:
    """All columns of a file, with the user's options. Decisions to show to the user are appended to `notes`."""

    def __init__(self, survey: FileProfile, options: FileOptions, notes: list[str]) -> None:
        self.survey = survey
        self.options = options
        self.notes = notes
        self.names = _unique_column_names(survey)
        self.all = [
            ClassifiedColumn(index, name, profile)
            for index, (name, profile) in enumerate(zip(self.names, survey.columns, strict=True))
        ]

    def index(self, name: str, option: str) -> int:
        """Return the index of the column that an option names. Raise SettingsError, with the closest name, if none has
        it.
        """
        header = list(self.survey.table.header) or self.names
        for candidates in (self.names, header):
            if name in candidates:
                return candidates.index(name)
        lowered = [column_name.lower().strip() for column_name in self.names]
        if lowered.count(name.lower().strip()) == 1:
            return lowered.index(name.lower().strip())
        raise SettingsError(
            f"--{option}: {self.survey.file} has no column {quote_value(name)}; "
            f"{suggest_name(name, self.names, 'it has')}"
        )

    def cells(self, column: ClassifiedColumn) -> list[str]:
        """Return the column's non-missing cells from the first 1000 rows."""
        cells = self.survey.head.columns[column.index]
        return [cell.strip() for cell in cells[:1000] if cell.strip().lower() not in MISSING_MARKERS | {""}]

    def numbers(self, column: ClassifiedColumn) -> list[str]:
        """Return those of the column's first cells that are numbers."""
        return [cell for cell in self.cells(column) if is_number(cell_shape(cell))]


def _unique_column_names(profile: FileProfile) -> list[str]:
    """Return a unique name for each column: "Temp 2" for a second Temp, and "column 3" for an unnamed one."""
    header = [*profile.table.header]
    header += [""] * (len(profile.columns) - len(header))
    names: list[str] = []
    header_names = set(header)
    for number, name in enumerate(header, start=1):
        unique_name = name or f"column {number}"
        count = 2
        while unique_name in names:
            unique_name = f"{name} {count}"
            count += 1
            if unique_name in header_names:
                unique_name = names[0]
        names.append(unique_name)
    return names


def is_float(cell: str) -> bool:
    """Return True if the cell is a plain number with at most one separator."""
    return re.fullmatch(r"[+-]?\d+([.,]\d*)?([eE][+-]?\d+)?", cell) is not None
