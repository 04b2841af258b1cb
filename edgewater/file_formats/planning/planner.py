"""Analyse a whole file and return the plan for reading it, or a question that only the user can answer.

1. Check that the text can be decoded (`encoding_question.py`), and detect the table's layout (`table_detection.py`).
2. Read all rows and profile the cells of each column (`column_profile.py`).
3. Choose the time, device, name and value columns (`column_roles.py`), or raise AmbiguousFileError.
4. Parse all timestamps to find their range and the order of the rows.
5. Check the plan against the file (`checks/`). A question's answers are tried before it is asked (`answer_trials.py`).

Stage 4 shares the pass of stage 2 if the first rows already lead to the final choice of time columns.
"""

from __future__ import annotations

import contextlib
import functools
import re
from pathlib import Path
from typing import Protocol

import msgspec

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.file_formats.plan import FileOptions, FilePosition, Plan, TableFormat, TimePlan
from edgewater.file_formats.planning.assumed_zone import assume_zone
from edgewater.file_formats.reading.arrow_cells import integer_range
from edgewater.file_formats.reading.blocks import Block, blocks
from edgewater.file_formats.reading.compression import detect_file_type
from edgewater.file_formats.reading.day_columns import detect_day_columns
from edgewater.file_formats.reading.local_times import LocalTimes
from edgewater.file_formats.reading.reader import series_keys
from edgewater.file_formats.reading.row_source import RowSource
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from edgewater.protocol.fixed_phrases import format_zone_note
from edgewater.system.clock import SystemClock
from edgewater.system.repeated_hour import RepeatedHour
from edgewater.system.series_directions import SeriesDirections
from edgewater.text.plurals import count_of

from .ambiguity import Answer, Question, apply_answer
from .answer_trials import try_answers
from .checks import check_plan
from .checks.evidence import Evidence
from .checks.row_sample import RowSample
from .checks.values import TotalRowError
from .column_profile import FileProfile, profile_file
from .column_roles import assign_column_roles
from .columns import AmbiguousFileError
from .decimal_marks import EarlierRows
from .encoding_question import ask_about_encoding
from .first_hour import choose_first_hour
from .own_exports import read_workbook_zone
from .row_order import add_row_order
from .spellings import add_spellings
from .table_detection import check_single_table, detect_table

_SQL_ADVICE = "the command `edgewater import --sql QUERY` reads any layout that a DuckDB query can describe"

_INFLUX_NOTE = (
    "this is InfluxDB's CSV: --mapping NAME gives it the devices and names of the live rows, and "
    "--name-column _measurement+_field puts the measurement into the names"
)
_LATE_GAP_US = 20 * 60_000_000
"""Timestamps this far into a skipped daylight saving hour are tolerated, because a clock may switch a little late."""


class FileSource(RowSource, Protocol):
    """A source that reads one file. Sources with the same `definition` give the same rows for the same bytes."""

    definition: str

    def plan(self, options: FileOptions) -> Plan | Question:
        """Take the place of `plan_file()`."""


def plan_file(
    path: Path,
    options: FileOptions | None = None,
    *,
    numbers_only: bool = False,
    default_zone: str = "UTC",
    earlier: EarlierRows | None = None,
) -> Plan | Question:
    """Return the plan for reading `path`, based on all of its rows, or a Question if the file is ambiguous.

    To answer a Question, call again with the answer in `options`. With `numbers_only`, each numeric column becomes a
    reading with the column's name, and all other columns are ignored, and the plan is not checked.
    `default_zone` applies to times for which neither the file nor `options` names a zone.
    The `earlier` rows of a file that has grown settle decimal separators that its cells leave open.

    Raises:
        StopError: The file is missing, empty or damaged, or has no table with timestamps. The message says what to do.
    """
    path = Path(path)
    options = options or FileOptions()
    # No query helps with a file that is missing, empty or of another kind.
    if question := ask_about_encoding(path, detect_file_type(path), options.encoding):
        return question
    try:
        return _plan_or_ask(path, options, default_zone, earlier, numbers_only=numbers_only)
    except StopError as error:
        if numbers_only or isinstance(error, SettingsError):
            raise
        raise StopError(f"{error}\n{_SQL_ADVICE}") from None


def _plan_or_ask(
    path: Path, options: FileOptions, default_zone: str, earlier: EarlierRows | None, *, numbers_only: bool
) -> Plan | Question:
    plan_with = functools.partial(_plan, path, default_zone=default_zone, numbers_only=numbers_only, earlier=earlier)
    notes: list[str] = []
    if not options.timezone and (zone := read_workbook_zone(path)):
        options = apply_answer(options, "timezone", zone)
        notes.append(format_zone_note(f"the workbook says that its times are in {zone}"))
    while True:
        try:
            plan = plan_with(options)
        except AmbiguousFileError as ambiguity:
            outcome = try_answers(path, options, ambiguity, plan_with)
            if isinstance(outcome, Question):
                return outcome
            options = apply_answer(options, outcome.field, outcome.value)
            notes.append(f"read with {outcome.option}, because no other choice gives other readings")
        else:
            return msgspec.structs.replace(plan, notes=(*plan.notes, *notes))


def _plan(
    path: Path, options: FileOptions, *, default_zone: str, numbers_only: bool, earlier: EarlierRows | None
) -> Plan:
    table, notes = detect_table(path, options)
    if not numbers_only:
        table = detect_day_columns(table, options, notes)
    if {"_measurement", "_field"} <= set(table.header) and not options.name_column:
        notes.append(_INFLUX_NOTE)

    # The times are scanned with a provisional plan while profiling. If that plan holds, it saves a pass.
    early_scan = _EarlyTimestampScan(options, default_zone, numbers_only)
    profile = profile_file(path, table, early_scan.add)
    if not numbers_only:
        check_single_table(path, profile, options)
    profile.table = _without_footer(profile, notes)
    if not profile.rows:
        raise StopError(f"{path} has no rows below its header")

    plan = assign_column_roles(profile, options, notes, numbers_only=numbers_only, earlier=earlier)
    plan = assume_zone(plan, default_zone)
    stats = early_scan.span if early_scan.span is not None and early_scan.span.applies_to(plan) else None
    plan, sample = _add_time_range(path, plan, options.repeated_hour, stats)
    if numbers_only:
        return plan

    plan = add_spellings(path, plan, profile)
    now_us = SystemClock().time_us()
    try:
        return check_plan(Evidence(path, plan, profile, options, sample, now_us))
    except TotalRowError as total:
        # The total counted as a row so far, so the time range and the checks are repeated without it.
        table = msgspec.structs.replace(plan.table, total_line=total.line)
        plan, sample = _add_time_range(path, msgspec.structs.replace(plan, table=table), options.repeated_hour)
        return check_plan(Evidence(path, plan, profile, options, sample, now_us))


def _without_footer(profile: FileProfile, notes: list[str]) -> TableFormat:
    """Return the table with `footer_line` set if lines of text follow the last row."""
    below = [bad for bad in profile.bad if bad.row > profile.last_line]
    # A truncated row, such as 2024-03-13 08:1, is not a footer.
    is_footer = below and all(re.search(r"[^\W\d_]{2}", bad.text) for bad in below)
    if not is_footer or profile.table.format != "csv" or len(below) > 20:
        return profile.table
    notes.append(f"left out below the table: {count_of(len(below), 'line')}, from {quote_value(below[0].text)}")
    return msgspec.structs.replace(profile.table, footer_line=profile.last_line + 1)


# Stage 4: the timestamps


class _TimestampStats:
    """The range and direction of a file's timestamps under one plan."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.times = TimestampParser(plan.time)
        self.first, self.last = 1 << 63, -(1 << 63)
        self.rows = 0
        self.directions = SeriesDirections()
        self.sample = RowSample(plan.header)

    def add(self, block: Block) -> None:
        if not block.lines:
            self.sample.add(block, [])
            return
        cells = [block.columns[index] for index in self._plan.time.indexes]
        keys = series_keys(self._plan, block)
        timestamps = self.times.parse_compact(cells, keys)
        if self._plan.time.zone != "UTC":
            self.directions.add(keys, timestamps)

        self.sample.add(block, timestamps)
        self.rows = block.row
        if bounds := integer_range(timestamps):
            self.first, self.last = min(self.first, bounds[0]), max(self.last, bounds[1])

    def applies_to(self, plan: Plan) -> bool:
        """Return True if `plan` parses the timestamps in the same way."""
        mine, others = (
            (candidate.time, candidate.device_index, candidate.name_indexes, candidate.table.footer_line)
            for candidate in (self._plan, plan)
        )
        return mine == others


class _EarlyTimestampScan:
    """Parses the timestamps during profiling, with a plan guessed from the first block. This usually saves a pass."""

    def __init__(self, options: FileOptions, default_zone: str, numbers_only: bool) -> None:
        self._default_zone = default_zone
        self._options = options
        self._numbers_only = numbers_only
        self._first: Block | None = None
        self.span: _TimestampStats | None = None

    def add(self, profile: FileProfile, block: Block) -> None:
        if self._first is None:
            self._first = block
            with contextlib.suppress(AmbiguousFileError, StopError):  # Later rows may resolve this.
                plan = assign_column_roles(profile, self._options, [], numbers_only=self._numbers_only)
                self.span = _TimestampStats(assume_zone(plan, self._default_zone))
        if self.span is not None:
            self.span.add(block)


def _scan_timestamps(path: Path, plan: Plan) -> _TimestampStats:
    stats = _TimestampStats(plan)
    for block in blocks(path, plan.table, FilePosition()):
        stats.add(block)
    return stats


def _add_time_range(
    path: Path, plan: Plan, first_hour: str, stats: _TimestampStats | None = None
) -> tuple[Plan, RowSample]:
    """Return the plan with its row count, time range and row order, and a sample. `stats` may be known already."""
    stats = stats or _scan_timestamps(path, plan)
    times = stats.times
    if times.local_times.gap_us > _LATE_GAP_US:
        _raise_wrong_zone(plan, times.local_times)
    if stats.first > stats.last:
        first = next(block for block in blocks(path, plan.table, FilePosition(), size=1) if block.lines)
        reason = times.explain_invalid([first.columns[index][0] for index in plan.time.indexes])
        raise StopError(
            f"{path}: none of its times can be read as {plan.time.unit or 'dates'} (line {first.lines[0]}: {reason}); "
            "write them as 2024-03-13 08:00:00, or choose other columns with --time"
        )

    def scan(time: TimePlan) -> RepeatedHour:
        return _scan_timestamps(path, msgspec.structs.replace(plan, time=time)).times.local_times.repeated_hour

    time = add_row_order(plan.time, stats.directions, times.local_times.repeated_hour, scan)
    if time != plan.time:
        plan = msgspec.structs.replace(plan, time=time)
        stats = _scan_timestamps(path, plan)

    plan = msgspec.structs.replace(plan, first_us=stats.first)
    time = choose_first_hour(plan, stats.times.local_times.repeated_hour, first_hour)
    if time != plan.time:
        plan = msgspec.structs.replace(plan, time=time)
        stats = _scan_timestamps(path, plan)
    return msgspec.structs.replace(plan, row_count=stats.rows, first_us=stats.first, last_us=stats.last), stats.sample


def _raise_wrong_zone(plan: Plan, times: LocalTimes) -> None:
    offset = times.winter_offset_hours
    zone = f"Etc/GMT{-offset:+d}" if offset else "UTC"
    raise AmbiguousFileError(
        f"{times.gap_text} does not exist in {plan.time.zone}, where the clocks went forward: the file's clock "
        "must use another zone",
        [Answer(option=f"--timezone {zone}", field="timezone", value=zone, meaning="winter time all year")],
    )
