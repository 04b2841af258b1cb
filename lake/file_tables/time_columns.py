"""Read the columns of dates and times in a loaded table, with the planner and the parser of `edgewater import`.

An import knows that some column holds times. Here any column may be something else, so this module first decides
whether its cells are dates at all: they need a year of four digits, and must not look like versions, ids or intervals.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from datetime import date

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from edgewater import limits
from edgewater.errors import RejectError, quote_value
from edgewater.file_formats import FileOptions, Question
from edgewater.file_formats.plan import CHUNK_ROWS, TableFormat, TimePlan
from edgewater.file_formats.planning.column_profile import AMBIGUOUS_DATE, ColumnProfile, DateProfile, FileProfile
from edgewater.file_formats.planning.columns import AmbiguousFileError, FileColumns
from edgewater.file_formats.planning.row_order import add_row_order
from edgewater.file_formats.planning.time_columns import plan_timestamps
from edgewater.file_formats.reading.arrow_cells import ArrowCells
from edgewater.file_formats.reading.blocks import Block
from edgewater.file_formats.reading.number_formats import cell_shape
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from edgewater.protocol.fixed_phrases import is_assumed_zone_note
from edgewater.system.repeated_hour import RepeatedHour
from edgewater.system.series_directions import SeriesDirections
from edgewater.text.date_formats import classify_time

# These patterns match shapes, in which every digit is a 9.
_ISO_DATE = re.compile(r"9999-99-99")
_ISO_MINUTE_WITH_OFFSET = re.compile(r"9999-99-99[T ]99:99[+-]99:99")
_CLOCK = re.compile(r"9?9:99[:.,9]*(\s?[+-]9[9:]*)?|[ T]9?9[.h]99(?!\.9999)[.9]*|(?<=9)T9{4,}|9\s?[AaPp][Mm]")
_INTERVAL = re.compile(
    r"9999.*\s([-\u2013~]|to|bis)\s.*9999|/(9999-|P)|9[:.]99(\s?[AaPp][Mm])?\s([-\u2013~]|to|bis)\s9?9[:.]99(?!\.9)|"
    r"\s9?9[:.]99(\s?[AaPp][Mm])?[-\u2013~]9?9[:.]99|\s9?9:99:99[-\u2013~]9?9:99:99"
)
_DOTTED_NUMBERS = re.compile(r"9+\.9+\.9+")
_PADDED_DATE = re.compile(r"99\.99\.9999|9999\.99\.99")

_IDENTIFIER_NAME = re.compile(
    r"version|firmware|revision|serial|(?<![a-z])(id|fw|sw|ver|rev|build|release|no|nr|number|code|sku)(?![a-z])",
    re.IGNORECASE,
)
_DATE_NAME = re.compile(
    r"(?<![a-z])(date|day|time|from|to|until|since|start|end|on|at|von|bis|ab|fecha|data)(?![a-z])|datum", re.IGNORECASE
)
_YEARS = range(1800, 2201)


class TimeColumns:
    """Converts those columns of one table that hold dates or times.

    Args:
        cells: The cells of each column, without surrounding spaces and with null for a missing value.
        shapes: The shapes of each column's cells.
        options: Its `date_order` and `timezone` apply.
        default_zone: The zone of times for which neither the file nor `options` names one.
    """

    def __init__(
        self,
        cells: Mapping[str, pa.Array],
        shapes: Mapping[str, Collection[str]],
        options: FileOptions,
        default_zone: str,
    ) -> None:
        self._cells = cells
        self._options = options
        self._default_zone = default_zone
        self._filled: dict[str, ArrowCells] = {}
        self._identifiers: set[str] = set()
        for name, column in cells.items():
            if not (shapes[name] and _begins_with_date(column)):
                continue
            if _names_identifiers(name, shapes[name]):
                self._identifiers.add(name)
            else:
                self._filled[name] = ArrowCells(_mark_offsets(column.drop_null(), shapes[name]))

        # The columns are profiled together, because one can show the order of day and month in another.
        self._profile = _profile_columns(self._filled)

    def convert(self, name: str, notes: list[str]) -> pa.Array | None:
        """Return the column as dates or times, or None if it is something else.

        Raise RejectError if the user has to choose the order of day and month, or the zone.
        """
        where = f"column {quote_value(name)}"
        if name in self._identifiers:
            notes.append(f"{where} is text, because its name is that of a version or an id; for dates rename it")
        if name not in self._filled:
            return None

        examples = self._profile.columns[[*self._filled].index(name)].examples
        for shape, (cell, _) in examples.items():
            if not _is_full_date(cell, shape):
                notes.append(f"{where} is text, because it has {quote_value(cell)}")
                return None
        if not (self._options.date_order or _names_dates(name)) and (version := _find_version(examples)):
            notes.append(f"{where} is text, because {version} may be a version; for dates add --date-order dmy")
            return None

        has_clock = any(classify_time(cell).what == "moment" for cell, _ in examples.values())
        time_notes: list[str] = []
        times = self._parse(name, self._plan(name, time_notes, has_clock=has_clock), time_notes)
        if times.null_count:
            row = pc.index(times.is_null(), value=True).as_py()
            notes.append(f"{where} is text, because it has {quote_value(self._filled[name].arrow[row].as_py())}")
            return None
        if not _are_plausible(times, examples):
            notes.append(f"{where} is text, because it has years outside {_YEARS[0]} to {_YEARS[-1]}")
            return None

        notes += [f"{where}: {note}" for note in time_notes]
        values = times.cast(pa.timestamp("us", "UTC")) if has_clock else _to_dates(times)
        cells = self._cells[name]
        return pc.replace_with_mask(pa.nulls(len(cells), values.type), cells.is_valid(), values)

    def _plan(self, name: str, notes: list[str], *, has_clock: bool) -> TimePlan:
        # A date is the same in every zone.
        options = replace(self._options, time=(name,), timezone=self._options.timezone if has_clock else "UTC")
        planner_notes: list[str] = []
        try:
            plan = plan_timestamps(FileColumns(self._profile, options, planner_notes))
        except AmbiguousFileError as error:
            # The profile has no lines of the file, only the cells that are filled.
            subject = re.sub(r"^line \d+ has", "it has", error.subject)
            question = Question(subject=f"column {quote_value(name)}: {subject}", answers=error.answers)
            raise RejectError(f"{question.text()}\nnothing was loaded; choose one of these options") from None

        if any(is_assumed_zone_note(note, plan.zone) for note in planner_notes):
            notes.append(f"times without a zone are taken as {self._default_zone} (--timezone)")
            return replace(plan, zone=self._default_zone)
        return plan

    def _parse(self, name: str, plan: TimePlan, notes: list[str]) -> pa.Array:
        """Return the microseconds since 1970 of the filled cells, with null for an invalid one."""
        columns = [self._filled[name]]
        devices = None if plan.zone == "UTC" else self._list_devices(name)
        parser = TimestampParser(plan)
        times = parser.parse_compact(columns, devices)
        if parser.local_times.gap_text:
            raise RejectError(
                f"column {quote_value(name)}: {parser.local_times.gap_text} does not exist in {plan.zone}, where the "
                "clocks went forward; correct that time, or give the file's zone with --timezone"
            )

        def scan(other_plan: TimePlan) -> RepeatedHour:
            other_parser = TimestampParser(other_plan)
            other_parser.parse_compact(columns, devices)
            return other_parser.local_times.repeated_hour

        hour = parser.local_times.repeated_hour
        if hour.steps_inside:
            directions = SeriesDirections()
            directions.add(devices, times)
            if (ordered := add_row_order(plan, directions, hour, scan)) != plan:
                times = TimestampParser(ordered).parse_compact(columns, devices)
            notes.append("the order of the rows decides which of autumn's two equal hours a time is in")
        return pa.array(times, pa.int64())

    def _list_devices(self, name: str) -> Sequence[str] | None:
        """Return the device of each filled cell, because each device goes through the repeated hour by itself."""
        if "device" not in self._cells:
            return None
        return ArrowCells(self._cells["device"].fill_null("").filter(self._cells[name].is_valid()))


def _begins_with_date(cells: pa.Array) -> bool:
    """Judge by the first cell, so that other columns cost no time."""
    first = cells.drop_null()[0].as_py()
    return _is_full_date(first, cell_shape(first))


def _names_identifiers(name: str, shapes: Collection[str]) -> bool:
    """Return True if the name is that of versions or ids, unless the cells are ISO dates or have a time of day."""
    if all(_ISO_DATE.match(shape) or ":" in shape for shape in shapes):
        return False
    return _IDENTIFIER_NAME.search(_split_words(name)) is not None and not _names_dates(name)


def _names_dates(name: str) -> bool:
    return _DATE_NAME.search(_split_words(name)) is not None


def _split_words(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name)


def _is_full_date(cell: str, shape: str) -> bool:
    """Return True for one date with a year of four digits, which may have a time of day."""
    kind = classify_time(cell).what
    if kind not in ("day", "moment") or (_INTERVAL.search(shape) and not _ISO_MINUTE_WITH_OFFSET.fullmatch(shape)):
        return False
    date_shape, clocks = _CLOCK.subn("", shape)
    # The importer would also read the id 2024-03-13-01 as a date and an hour.
    return "9999" in date_shape and (kind == "day" or clocks > 0)


def _find_version(examples: Mapping[str, tuple[str, int]]) -> str | None:
    """Return a cell such as 1.2.2024 or 2024.1.2, whose numbers are not written with two digits as most dates' are."""
    for shape, (cell, _) in examples.items():
        if _DOTTED_NUMBERS.fullmatch(shape) and not _PADDED_DATE.fullmatch(shape):
            return cell
    return None


def _mark_offsets(cells: pa.Array, shapes: Collection[str]) -> pa.Array:
    """Put a T into times such as 2024-03-13 03:00-05:00, which the importer would read as a range of two hours."""
    if any(map(_ISO_MINUTE_WITH_OFFSET.fullmatch, shapes)):
        return pc.replace_substring_regex(cells, r"^(.{10}) (\d\d:\d\d[+-]\d\d:\d\d)$", r"\1T\2")
    return cells


def _profile_columns(columns: Mapping[str, ArrowCells]) -> FileProfile:
    profiles = []
    dates: dict[int, DateProfile] = {}
    heads: list[Sequence[str]] = []
    for index, cells in enumerate(columns.values()):
        profile = ColumnProfile()
        for start in range(0, len(cells), CHUNK_ROWS):
            chunk = ArrowCells(pa.concat_arrays([cells.arrow.slice(start, CHUNK_ROWS)]))
            lines = range(start + 1, start + 1 + len(chunk))
            profile.add(chunk, lines)
            if any(map(AMBIGUOUS_DATE.match, profile.shapes)):
                # Columns have different rows once their empty cells are gone, so each stands in for all.
                block = Block([chunk] * len(columns), lines, [], lines[-1], lines[-1])
                dates.setdefault(index, DateProfile()).add(index, block)
        profiles.append(profile)
        heads.append(cells.arrow.slice(0, CHUNK_ROWS).to_pylist())
    return FileProfile(TableFormat(format="csv", header=tuple(columns)), profiles, dates, Block(heads, (), [], 0, 0))


def _to_dates(times: pa.Array) -> pa.Array:
    return times.cast(pa.timestamp("us")).cast(pa.date32())


def _are_plausible(times: pa.Array, shapes: Collection[str]) -> bool:
    """Return False for numbers such as 10.11.4322. A day such as 31.12.9999 stands for "no end"."""
    bounds = pc.min_max(times).as_py()
    if bounds["min"] < limits.TIME_US_MIN or bounds["max"] > limits.TIME_US_MAX:
        return False
    if not any(re.fullmatch(r"[-./9]+", shape) and not _ISO_DATE.match(shape) for shape in shapes):
        return True
    days: list[date] = pc.unique(_to_dates(times)).to_pylist()
    return all(day.year in _YEARS or (day.month, day.day) == (12, 31) for day in days)
