"""The columns of a surveyed file, with what the shapes of their cells mean, and what the user has said about them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from edgewater.errors import SettingsError, quoted
from edgewater.settings.sections import nearest

from .ambiguity import Answer
from .column_profile import ColumnSurvey, Survey
from .csv_dialect import is_time_name
from .date_formats import kind_of
from .number_formats import MISSING, is_number, shape_of, unit_of
from .plan import Options

__all__ = ["NAMES_OF_THINGS", "SWITCHES", "Column", "Columns", "Doubt", "is_float"]


NAMES_OF_THINGS = re.compile(
    r"(?<![a-z])id(?![a-z])|station|sensor|device|gerät|geraet|node|meter|zähler|address|location|room|raum|site|serial",
    re.IGNORECASE,
)
"""Of columns that say which of several things a row is about."""


SWITCHES = frozenset({"on", "off", "true", "false", "yes", "no"})


class Doubt(Exception):  # noqa: N818 - no error: the user is asked
    """Two plans fit; `survey` is there when the answers can be shown on it."""

    def __init__(self, subject: str, answers: Sequence[Answer], survey: Survey | None = None) -> None:
        super().__init__(subject)
        self.subject = subject
        self.answers = tuple(answers)
        self.survey = survey


class Column:
    """A column with what its shapes mean."""

    def __init__(self, index: int, name: str, survey: ColumnSurvey) -> None:
        self.index = index
        self.name = name
        self.survey = survey
        self.filled = survey.other_cells
        self.kinds: Counter[str] = Counter()
        self.open = False
        self.numbers = 0
        self.switches = 0
        """Cells as on and off, which are numbers, too."""
        for shape, count in survey.shapes.items():
            text = shape.strip()
            if not text or text.lower() in MISSING or survey.examples[shape][0].strip() == name:
                continue
            self.filled += count
            if is_number(unit_of(text)[0]):
                self.numbers += count
                continue
            self.switches += count * (text.lower() in SWITCHES)
            kind = kind_of(survey.examples[shape][0])
            self.kinds[kind.what] += count
            self.open |= kind.open

    def is_kind(self, *kinds: str) -> bool:
        """Whether its cells are of these kinds of time, but for some that are damaged."""
        return self._are_most(sum(self.kinds[kind] for kind in kinds))

    @property
    def is_numeric(self) -> bool:
        """Whether its cells are numbers, but for some that are damaged."""
        return not self.has_times and self._are_most(self.numbers)

    @property
    def has_times(self) -> bool:
        """Whether any of its cells is a time that is no plain number."""
        return self.kinds.total() > self.kinds[""]

    def _are_most(self, count: int) -> bool:
        if is_time_name(self.name):
            return 2 * count > self.filled
        return count > 0 and self.filled - count <= max(0.1 * self.filled, self.filled > 2)

    @property
    def examples(self) -> list[str]:
        """A cell of each shape."""
        return [cell.strip() for cell, _ in self.survey.examples.values() if cell.strip().lower() not in MISSING | {""}]

    @property
    def number_examples(self) -> list[str]:
        """Those of them that are numbers."""
        return [cell for cell in self.examples if is_number(shape_of(cell))]


class Columns:
    """All of them; `notes` grows with each decision that is worth a line."""

    def __init__(self, survey: Survey, options: Options, notes: list[str]) -> None:
        self.survey = survey
        self.options = options
        self.notes = notes
        self.names = _named(survey)
        self.all = [
            Column(index, name, each) for index, (name, each) in enumerate(zip(self.names, survey.columns, strict=True))
        ]

    def index(self, name: str, option: str) -> int:
        """Where the column is that an option names; SettingsError names the nearest one."""
        header = list(self.survey.table.header) or self.names
        for known in (self.names, header):
            if name in known:
                return known.index(name)
        lowered = [each.lower().strip() for each in self.names]
        if lowered.count(name.lower().strip()) == 1:
            return lowered.index(name.lower().strip())
        raise SettingsError(
            f"--{option}: {self.survey.file} has no column {quoted(name)}; {nearest(name, self.names, 'it has')}"
        )

    def cells(self, column: Column) -> list[str]:
        """The first of its cells that are not empty."""
        cells = self.survey.head.columns[column.index]
        return [cell.strip() for cell in cells[:1000] if cell.strip().lower() not in MISSING | {""}]

    def numbers(self, column: Column) -> list[str]:
        """Those of them that are numbers."""
        return [cell for cell in self.cells(column) if is_number(shape_of(cell))]


def _named(survey: Survey) -> list[str]:
    """A name for each column: "Temp 2" for the second Temp, "column 3" for one without."""
    header = [*survey.table.header]
    header += [""] * (len(survey.columns) - len(header))
    names: list[str] = []
    taken = set(header)
    for at, name in enumerate(header, start=1):
        wanted = name or f"column {at}"
        count = 2
        while wanted in names:
            wanted = f"{name} {count}"
            count += 1
            if wanted in taken:
                wanted = names[0]
        names.append(wanted)
    return names


def is_float(cell: str) -> bool:
    """Whether a cell is a plain number, with one mark at most."""
    return re.fullmatch(r"[+-]?\d+([.,]\d*)?([eE][+-]?\d+)?", cell) is not None
