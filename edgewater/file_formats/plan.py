"""A plan says how one file becomes readings. It is plain data, so that an import that goes on reads as it began.

json = msgspec.json.encode(plan)
plan = msgspec.json.decode(json, type=Plan)
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

__all__ = ["Batch", "ColumnPlan", "Options", "Plan", "Position", "Readings", "Rejected", "Table", "TimePlan"]


class Options(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What the user says about a file, as options of the same names (`--date-order dmy`). Empty: found out."""

    device_column: str = ""
    """Column whose cells name the device of each row."""
    timezone: str = ""
    """IANA name (Europe/Berlin) for times that do not say their own; UTC when neither does."""
    time: tuple[str, ...] = ()
    """Column of the time, or two: the date's and that of the time of day."""
    date_order: str = ""
    """dmy, mdy or ymd, for dates such as 03/04/2024."""
    time_unit: str = ""
    """s, ms, us, ns (since 1970, or since `start`), or days (as spreadsheets count)."""
    interval: str = ""
    """Minutes of the intervals of a day, where a column numbers them beside one of dates."""
    start: str = ""
    """The time at which a file began that counts from 0."""
    decimal: str = ""
    """Decimal sign: . or ,"""
    delimiter: str = ""
    """One character, `tab`, or `spaces` for columns aligned by them."""
    missing: tuple[str, ...] = ()
    """Numbers that mean "no reading", as -999; `none` where all numbers are readings."""
    encoding: str = ""
    """A name that Python knows, as cp1252."""
    sheet: str = ""
    """Sheet of a workbook."""
    name_column: str = ""
    """Column that names the reading of each row; its value is in `value_column`."""
    value_column: str = ""
    columns: tuple[str, ...] = ()
    """Take only these as readings."""


class Table(msgspec.Struct, frozen=True, kw_only=True):
    """Where the rows are in a file, and what their columns are called there."""

    format: str
    """csv, json, excel or parquet."""
    packed: str = ""
    """gzip, bzip2, xz or zip."""
    member: str = ""
    """File in a ZIP, or sheet of a workbook."""
    encoding: str = "utf-8"
    delimiter: str = ","
    """One character, `spaces`, `wide` for two or more of them, or `aligned` for columns that begin where `cuts` say."""
    cuts: tuple[tuple[int, int], ...] = ()
    quote: str = '"'
    header: tuple[str, ...] = ()
    """All columns, as the file names them."""
    units: tuple[str, ...] = ()
    """From a line below the header."""
    first_line: int = 1
    """Line (or row) of the first row."""
    footer_line: int = 0
    """Line behind the last row, where remarks follow; 0: none do."""
    least: int = 0
    """Cells that a row has at least; the others are empty."""
    pairs: bool = False
    """Whether a decimal comma that nobody quoted makes two cells of each value."""
    comments: bool = False
    """Whether lines that begin with # are remarks."""
    extent: int = 0
    """Bytes of the file that are read; 0: all."""
    date_pattern: str = ""
    """As a line of the header names it: dd/MM/yyyy HH:mm:ss."""


class ColumnPlan(msgspec.Struct, frozen=True, kw_only=True):
    """One column that is taken as readings."""

    name: str
    """Of the reading."""
    index: int
    """Place in the file's rows, from 0."""
    unit: str = ""
    """As in the header, a unit line or the cells."""
    factors: dict[str, float] = {}
    """Where cells have several units, as W and kW: how much each is of `unit`."""
    missing: str = ""
    """Numbers that mean "no reading", as -999, with spaces between them."""
    decimal: str = "."
    """Decimal sign; empty where each cell shows its own."""
    plain: bool = False
    """Whether all of its numbers are spelled as Python reads them."""
    texts: bool = False
    """Whether it holds names and words: digits among them are no numbers."""


class TimePlan(msgspec.Struct, frozen=True, kw_only=True):
    """Where the time of a row is, and how it is spelled."""

    indexes: tuple[int, ...]
    """One column; two of date and time of day; or one each for year, month, day and so on."""
    order: str = ""
    """Of day, month and year in dates that leave it open: dmy, mdy, ymd."""
    unit: str = ""
    """For numbers: s, ms, us, ns, days, ticks (100 ns)."""
    start_us: int = 0
    """What 0 means, since 1970."""
    counted: bool = False
    """Whether the numbers count from a start that the user gave."""
    interval_us: int = 0
    """Length of the intervals of a day that the second column numbers from `first_interval` on."""
    first_interval: int = 1
    zone: str = "UTC"
    """Of times that do not say their own."""
    descending: bool = False
    """Whether the newest row comes first."""
    twice: tuple[int, ...] = ()
    """Days since 1970 on which an hour stands twice in the file; asked only where the newest row comes first."""


class Position(msgspec.Struct, frozen=True, kw_only=True):
    """Behind some row of a file: give it back to `read_batches` to go on there. Plain data, as the plan."""

    row: int = 0
    """Rows before it; `Plan.row_count` is the end."""
    line: int = 0
    """Lines before it, in a text file."""
    clocks: dict[str, tuple[int, int, int]] = {}
    """What the order of rows has told so far about an hour that comes twice; by device."""


class Readings(NamedTuple):
    """Readings of one device: row i is `ts_us[i]`, `names[codes[i]]`, `values[i]`."""

    device: str | None
    """As the file has it, trimmed; None where no column names devices."""
    ts_us: array[int]
    """Microseconds since 1970 UTC: array('q'), as `protocol.columns.timestamps` takes it."""
    names: tuple[str, ...]
    codes: array[int]
    """array('i'), as `protocol.columns.dictionary` takes it."""
    values: Sequence[float] | Sequence[str]
    """array('d') in `Batch.numbers`, a list of texts in `Batch.texts`."""


class Rejected(NamedTuple):
    """A row or cell that cannot be taken."""

    row: int
    """Line in a text file, row in others; from 1."""
    text: str
    reason: str


class Batch(NamedTuple):
    """What some rows of the file say, by device."""

    numbers: list[Readings]
    texts: list[Readings]
    rejected: list[Rejected]
    rows: int
    """How many rows of the file these are."""
    position: Position
    """Behind them."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """How one file becomes readings; made by `plan_of` from the whole file."""

    version: int = 1
    table: Table
    time: TimePlan
    device_index: int | None = None
    name_index: int | None = None
    """Long format: the column that names readings; `columns` is then the one of their values."""
    columns: tuple[ColumnPlan, ...]
    row_count: int = 0
    first_us: int = 0
    last_us: int = 0
    """Earliest and latest time in the file."""
    notes: tuple[str, ...] = ()
    """Decisions that are worth a line: what is left out, which zone was taken and why."""

    @property
    def header(self) -> tuple[str, ...]:
        """All columns, as the file names them."""
        return self.table.header
