"""The plan for reading a file, the user's options for it, and the batches that reading produces.

A plan is plain data. It is stored with an import, so that a resumed import reads the file in the same way:

    json = msgspec.json.encode(plan)
    plan = msgspec.json.decode(json, type=Plan)
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from edgewater.system.repeated_hour import SeriesOrder

CHUNK_ROWS = 8192
"""The number of rows that are read at a time by default."""


class FileOptions(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The user's options for a file, named like the flags (`--date-order dmy`). An empty value means auto-detect."""

    device_column: str = ""
    """The column that names the device of each row."""
    timezone: str = ""
    """The IANA zone (Europe/Berlin) of timestamps without a zone. The default is UTC."""
    time: tuple[str, ...] = ()
    """The timestamp column, or a date column and a time-of-day column."""
    date_order: str = ""
    """dmy, mdy or ymd, for dates such as 03/04/2024."""
    time_unit: str = ""
    """s, ms, us or ns (since 1970, or since `start`), or days (spreadsheet serial dates)."""
    interval: str = ""
    """The length of an interval in minutes, if a column next to the dates numbers the intervals of each day."""
    start: str = ""
    """The start time of a file whose timestamps count from 0, or the first date of one with only times of day."""
    repeated_hour: str = ""
    """first or second, for a file that begins in the hour that repeats in autumn, and has that hour only once."""
    decimal: str = ""
    """The decimal separator, "." or ","."""
    delimiter: str = ""
    """One character, `tab`, or `spaces` for columns aligned by them."""
    missing: tuple[str, ...] = ()
    """Numbers or words that mean "no reading": -999, MM, or wind=99 for one column. `none` keeps every number."""
    encoding: str = ""
    """The name of a Python codec, such as cp1252. The default is UTF-8."""
    sheet: str = ""
    """The sheet of a workbook."""
    header_line: str = ""
    """The number of the line that names the columns, or 0 if none does. It also selects one of several tables."""
    name_column: str = ""
    """For long format, the column (or columns, as a+b) that names each row's reading, which is in `value_column`."""
    value_column: str = ""
    columns: tuple[str, ...] = ()
    """The only columns to import as readings."""
    texts: tuple[str, ...] = ()
    """The columns to store only as text, with their spelling: 0417 and Off do not become numbers."""
    total_row: str = ""
    """skip or keep, for a first or last row that is the sum of the others."""
    accept: tuple[str, ...] = ()
    """The checks whose findings the user has seen and accepts, such as `same-time`."""


class DayColumns(msgspec.Struct, frozen=True, kw_only=True):
    """The columns of a file that has a row for each day and a column for each time of day."""

    header: tuple[str, ...]
    """The names of the columns as the file has them."""
    times: tuple[tuple[int, str], ...]
    """The position of each such column, and its time of day or the number of its interval, month or day."""
    kept: tuple[int, ...]
    """The positions of the columns that are repeated for each time."""


class TableFormat(msgspec.Struct, frozen=True, kw_only=True):
    """The format of a file, the position of its rows, and its column names."""

    format: str
    """csv, json, excel or parquet, or what a `RowSource` reads."""
    packed: str = ""
    """The compression: gzip, bzip2, xz, zstd, lz4 or zip."""
    member: str = ""
    """The file in a ZIP archive, or the sheet of a workbook."""
    encoding: str = "utf-8"
    delimiter: str = ","
    """One character, `spaces`, `wide` (two or more spaces), or `aligned` (fixed-width columns separated at `cuts`)."""
    cuts: tuple[tuple[int, int], ...] = ()
    quote: str = '"'
    header: tuple[str, ...] = ()
    """The names of all columns in the file."""
    units: tuple[str, ...] = ()
    """The units from a line below the header."""
    first_line: int = 1
    """The line or row number of the first data row."""
    last_line: int = 0
    """The line of the last data row if another table follows, or else 0."""
    footer_line: int = 0
    """The first line of a footer after the data, or 0 if there is none."""
    total_line: int = 0
    """The line of a row of totals, which is skipped, or 0 if there is none."""
    least: int = 0
    """The minimum number of cells in a row. Shorter rows are rejected; others are padded with empty cells."""
    pairs: bool = False
    """Whether an unquoted decimal comma splits each value into two cells."""
    comments: bool = False
    """Whether lines that start with # or // are comments."""
    extent: int = 0
    """The number of bytes to read from the file, or 0 for all."""
    date_pattern: str = ""
    """The date format that a header line declares, such as dd/MM/yyyy HH:mm:ss."""
    export: bool = False
    """Whether the file is an export of Edgewater's own tables. Then `text_columns` are its columns of text values."""
    text_columns: tuple[int, ...] = ()
    escaped: bool = False
    """Whether texts that look like formulas have an apostrophe in front, which is removed."""
    day_columns: DayColumns | None = None
    """If set, each cell of these columns is a row, and `header` names the cells of those rows."""


class ColumnPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The plan for reading one column of readings."""

    name: str
    """The name of the reading."""
    index: int
    """The column's zero-based position in the file."""
    unit: str = ""
    """The unit from the header, a line of units or the cells."""
    factors: dict[str, float] = {}
    """If the cells mix units, such as W and kW, the factor that converts each to `unit`."""
    missing: str = ""
    """Space-separated numbers that mean "no reading", such as -999."""
    missing_words: tuple[str, ...] = ()
    """Words that mean "no reading", such as MM."""
    state_words: tuple[str, ...] = ()
    """Words that are readings here, although they mean "no reading" among numbers, such as none."""
    affixes: tuple[str, ...] = ()
    """Texts to remove before or after a number, such as a currency sign or an unusual unit."""
    decimal: str = "."
    """The decimal separator, or "" to decide for each cell."""
    plain: bool = False
    """Whether `float()` can parse all of its numbers directly."""
    texts: bool = False
    """Whether it holds strings, so that cells of digits are not parsed as numbers."""
    keeps_words: bool = False
    """Whether words such as on and off stay texts too, because the user has asked for texts."""
    keeps_spellings: bool = False
    """Whether it has ids such as 007, which are texts too, or infinities, which are only texts."""
    measurements: dict[str, tuple[str, ...]] = {}
    """For each device ("" without a device column), the readings in which words such as Off are texts, because they
    stand among measurements."""
    exact: bool = False
    """Whether names and texts are taken as they are, even with spaces around them or with a meaning such as n/a."""


class TimePlan(msgspec.Struct, frozen=True, kw_only=True):
    """The location and format of each row's timestamp."""

    indexes: tuple[int, ...]
    """One timestamp column, a date and a time-of-day column, or one column each for year, month, day and so on."""
    parts: tuple[str, ...] = ()
    """The meaning of each column where `indexes` leaves it open, such as year, short_date and hhmm. A clock alone
    counts from the local midnight in `start_us`."""
    order: str = ""
    """The order of day, month and year in ambiguous dates: dmy, mdy or ymd."""
    unit: str = ""
    """The unit of numeric timestamps: s, ms, us, ns, days or ticks (100 ns)."""
    start_us: int = 0
    """The time that the number 0 stands for, in microseconds since 1970."""
    counted: bool = False
    """Whether the numbers count from a start that the user gave."""
    interval_us: int = 0
    """The length of an interval, if the second column numbers the intervals of each day from `first_interval`."""
    first_interval: int = 1
    zone: str = "UTC"
    """The zone of timestamps that do not include one."""
    descending: bool = False
    """Whether the newest row comes first in each series, apart from `opposite_series`."""
    opposite_series: tuple[str, ...] = ()
    """The keys of the series that run through a repeated daylight saving hour in the other direction."""
    twice: tuple[int, ...] = ()
    """The days (since 1970) whose repeated hour occurs twice in the file. Only descending series use it."""
    paired_series: tuple[str, ...] = ()
    """The keys of the series that are sorted by local time, and have each time of a repeated hour twice in a row."""
    second_only: tuple[int, ...] = ()
    """The day on which the file begins, if it does so in the second occurrence of a repeated hour."""
    folds_by_name: bool = False
    """Whether the repeated hour is resolved for each device and name in long format, and not just for each device."""
    first_unclear_line: int = 0
    """In a recording, the first line with a time that a change of the clocks repeats or skips, or 0 if there is none.
    Releases up to 0.6 did not set it, and read such times in another way."""
    has_lists: bool = False
    """In a recording, whether a message lists several times of a series in the repeated hour. Releases up to 0.7 did
    not set it, and read such lists in another way."""
    ordered_topics: tuple[str, ...] = ()
    """In a recording, the topics whose messages are in order, and whose rare series follow that order."""

    @property
    def series_order(self) -> SeriesOrder:
        return SeriesOrder(self.descending, self.opposite_series, self.twice, self.paired_series, self.second_only)


class FilePosition(msgspec.Struct, frozen=True, kw_only=True):
    """The position after a row. Pass it to `read_batches` to resume there. It can be stored like a plan."""

    row: int = 0
    """The number of rows before this position. `Plan.row_count` is the end of the file."""
    line: int = 0
    """The number of lines before this position, in a text file."""
    clocks: dict[str, tuple[int, int, int]] = {}
    """The per-device state that resolves the repeated hour at the end of daylight saving time."""


class DeviceReadings(NamedTuple):
    """The readings of one device. Row i is `ts_us[i]`, `names[codes[i]]`, `values[i]`."""

    device: str | None
    """The device's name in the file, stripped of whitespace, or None if there is no device column."""
    ts_us: array[int]
    """Microseconds since 1970 UTC, as the array('q') that `timestamp_column` accepts."""
    names: tuple[str, ...]
    codes: array[int]
    """Indexes into `names`, as the array('i') that `dictionary_column` accepts."""
    values: Sequence[float] | Sequence[str]
    """An array('d') in `FileBatch.numbers`, and a list of strings in `FileBatch.texts`."""


class RejectedRow(NamedTuple):
    """A row or cell that cannot be imported."""

    row: int
    """The line number in a text file, or the row number in other formats, starting at 1."""
    text: str
    reason: str


class FileBatch(NamedTuple):
    """The readings from a run of consecutive rows, grouped by device."""

    numbers: list[DeviceReadings]
    texts: list[DeviceReadings]
    rejected: list[RejectedRow]
    rows: int
    """The number of rows with a valid timestamp."""
    position: FilePosition
    """The position after the last row."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The plan for converting one file to readings. `plan_file` derives it from the whole file."""

    version: int = 1
    table: TableFormat
    time: TimePlan
    device_index: int | None = None
    name_index: int | None = None
    """For long format, the column that names the readings. With several `columns`, a reading is called name.column."""
    more_name_indexes: tuple[int, ...] = ()
    """Further columns whose cells are appended to the name, each after a dot."""
    columns: tuple[ColumnPlan, ...]
    row_count: int = 0
    first_us: int = 0
    last_us: int = 0
    """`first_us` and `last_us` are the earliest and the latest timestamp in the file."""
    notes: tuple[str, ...] = ()
    """Assumptions to show to the user, such as the zone or the marks for missing values."""
    left_out: tuple[str, ...] = ()
    """Each part of the file that is not imported, with the reason."""
    source: str = ""
    """The definition of the `RowSource` that reads the rows, if the file is no table. `row_count` then counts lines."""
    source_part: str = ""
    """Names the messages that the source takes, if other sources may take other messages of the same file."""
    knows_spellings: bool = False
    """Whether the columns were searched for `keeps_spellings` and `measurements`. Releases up to 0.9 did not search."""

    @property
    def name_indexes(self) -> tuple[int, ...]:
        """All columns that name the readings. There are none in wide format."""
        return () if self.name_index is None else (self.name_index, *self.more_name_indexes)

    @property
    def header(self) -> tuple[str, ...]:
        """The names of all columns in the file."""
        return self.table.header
