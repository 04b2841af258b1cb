"""Build the SQL of a download, and say what retention has taken from its period.

Where raw numbers have expired, minutes or hours stand in for them. Such a file has four more columns, and each number
is counted in one row. An hour belongs to the period in which it begins.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from edgewater.protocol.streams import MINUTES, READINGS, READINGS_TEXT
from edgewater_server.console.reading_kinds.periods import format_time, query_rows
from lake.derived.hours_definition import is_hours_name_taken
from lake.planner.expired_rows import find_complete_from_s, find_hours_complete_from_s, format_local_time
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import HOURS, STORED_HOURS
from lake.tables.sql_quoting import quote_identifier, quote_literal

MINUTE_ROWS_MAX = 250_000
"""More minutes than this are given as hours, which leaves room for the raw rows in a workbook."""
_HOUR_S = 3600


@dataclass(frozen=True, slots=True)
class DownloadRange:
    """The devices and the period of a download. Its ends are whole minutes in Unix seconds."""

    devices: Sequence[str]
    start_s: int
    end_s: int
    readings: Mapping[str, Collection[str]] | None = None
    """The names of the readings, each with those of the devices for which it is wanted. None means all."""

    def build_filter(self, time: str, start_s: int, end_s: int) -> str:
        """Return the condition for the devices' rows in a part of the period."""
        return f"{self._build_series_filter()} AND {time} >= {format_time(start_s)} AND {time} < {format_time(end_s)}"

    def _build_series_filter(self) -> str:
        of_devices = _build_list_test("device", self.devices)
        if self.readings is None:
            return of_devices

        names_by_devices: dict[frozenset[str], list[str]] = defaultdict(list)
        for name, devices in self.readings.items():
            names_by_devices[frozenset(devices)].append(name)

        tests = []
        for devices, names in names_by_devices.items():
            test = _build_list_test("name", names)
            if len(devices) < len(self.devices):
                test += f" AND {_build_list_test('device', devices)}"
            tests.append(test)
        return f"{of_devices} AND ({' OR '.join(tests)})"

    def clamp(self, at_s: int) -> int:
        return min(max(at_s, self.start_s), self.end_s)


def _build_list_test(column: str, values: Collection[str]) -> str:
    return f"{column} IN ({', '.join(map(quote_literal, sorted(values)))})"


class DownloadQuery(NamedTuple):
    """`notes` has a sentence for each way in which the result is less than the rows that once were there."""

    sql: str
    notes: list[str]


class _Summaries(NamedTuple):
    """A part of the period that is given as rows of a minute or of an hour."""

    unit: str
    start_s: int
    end_s: int


def build_readings_query(snapshot: InternalSnapshot, request: DownloadRange) -> DownloadQuery:
    """Return the query for the numbers and texts of the request."""
    summaries = _choose_summaries(snapshot, request)
    raw_from_s = summaries[-1].end_s if summaries else request.start_s
    selects = [
        f"""SELECT ts, device, name, value, NULL::VARCHAR AS text FROM {READINGS}
            WHERE {request.build_filter("ts", raw_from_s, request.end_s)}""",
        f"""SELECT ts, device, name, value AS text FROM {READINGS_TEXT}
            WHERE {request.build_filter("ts", request.start_s, request.end_s)}""",
        *(_select_summaries(snapshot, request, part) for part in summaries),
    ]

    notes = []
    numbers_from_s = find_complete_from_s(snapshot, READINGS)
    if summaries:
        units = " or ".join(sorted({part.unit for part in summaries}, reverse=True))
        notes.append(
            f"Single numbers of this period have expired. Before {format_local_time(snapshot, raw_from_s)}, "
            f"each value is the mean of one {units}."
        )
        hours_from_s = max(find_hours_complete_from_s(snapshot), _round_up_to_hour(request.start_s))
        numbers_from_s = min(find_complete_from_s(snapshot, MINUTES), hours_from_s)
    notes += _explain_missing(snapshot, request, "Numbers", numbers_from_s)
    notes += _explain_missing(snapshot, request, "Texts", find_complete_from_s(snapshot, READINGS_TEXT))
    return DownloadQuery(f"FROM ({' UNION ALL BY NAME '.join(selects)}) ORDER BY ts, device, name", notes)


def _choose_summaries(snapshot: InternalSnapshot, request: DownloadRange) -> list[_Summaries]:
    """Return the parts of the period before its raw numbers, in order."""
    raw_from_s = find_complete_from_s(snapshot, READINGS)
    minutes_from_s = find_complete_from_s(snapshot, MINUTES)
    hours_from_s = find_hours_complete_from_s(snapshot)
    if raw_from_s <= max(request.start_s, min(minutes_from_s, hours_from_s)):
        return []  # No raw number of the period has expired, or nothing has outlived them.

    summaries_end_s = request.clamp(raw_from_s)
    first_hour_s = hours_end_s = _round_up_to_hour(request.start_s)
    if hours_from_s < minutes_from_s:
        hours_end_s = _round_up_to_hour(min(request.clamp(minutes_from_s), summaries_end_s))
    has_all_hours = hours_from_s <= max(first_hour_s, _round_up_to_hour(minutes_from_s))
    if has_all_hours and _has_too_many_minutes(snapshot, request, hours_end_s, summaries_end_s):
        hours_end_s = summaries_end_s // _HOUR_S * _HOUR_S

    if hours_end_s <= first_hour_s:
        return [_Summaries("minute", request.start_s, summaries_end_s)]
    parts = [
        _Summaries("minute", request.start_s, first_hour_s),
        _Summaries("hour", first_hour_s, hours_end_s),
        _Summaries("minute", hours_end_s, summaries_end_s),
    ]
    return [part for part in parts if part.start_s < part.end_s]


def _has_too_many_minutes(snapshot: InternalSnapshot, request: DownloadRange, start_s: int, end_s: int) -> bool:
    if is_hours_name_taken(snapshot):
        return False  # Without the view, only the hours whose minutes have expired are sure to be up to date.
    sql = f"SELECT count(*) AS n FROM {MINUTES}_partials WHERE {request.build_filter('minute', start_s, end_s)}"
    return bool(query_rows(snapshot, sql)[0]["n"] > MINUTE_ROWS_MAX)


def _select_summaries(snapshot: InternalSnapshot, request: DownloadRange, part: _Summaries) -> str:
    hours_table = STORED_HOURS if is_hours_name_taken(snapshot) else HOURS
    table = hours_table if part.unit == "hour" else f"{MINUTES}_partials"
    return f"""SELECT {part.unit} AS ts, device, name, sum("sum") / sum("count") AS value, '{part.unit}' AS period,
            sum("count")::BIGINT AS "count", min("min") AS "min", max("max") AS "max"
        FROM {table} WHERE "count" > 0 AND {request.build_filter(part.unit, part.start_s, part.end_s)}
        GROUP BY {part.unit}, device, name"""


def build_stream_query(snapshot: InternalSnapshot, stream: str, request: DownloadRange) -> DownloadQuery:
    """Return the query for the rows of a stream. Nothing stands in for those that have expired."""
    # Customers may share a stream, and the columns that only others fill would tell what those measure.
    provenance = {column.name for column in snapshot.columns(READINGS)} - {"name", "value"}
    own_names = [column.name for column in snapshot.columns(stream) if column.name not in provenance]
    columns = [quote_identifier(name) for name in ("ts", "device", *own_names)]
    rows = f"FROM {quote_identifier(stream)} WHERE {request.build_filter('ts', request.start_s, request.end_s)}"
    counts_sql = f"SELECT [{', '.join(f'count({column})' for column in columns)}] AS counts {rows}"
    (result,) = query_rows(snapshot, counts_sql)
    filled = [column for column, count in zip(columns, result["counts"], strict=True) if count]

    notes = _explain_missing(snapshot, request, "Rows", find_complete_from_s(snapshot, stream))
    return DownloadQuery(f"SELECT {', '.join(filled or columns[:2])} {rows} ORDER BY ts, device", notes)


def _explain_missing(
    snapshot: InternalSnapshot, request: DownloadRange, subject: str, complete_from_s: int
) -> list[str]:
    if complete_from_s <= request.start_s:
        return []
    return [f"{subject} before {format_local_time(snapshot, complete_from_s)} have expired, and may be missing."]


def _round_up_to_hour(at_s: int) -> int:
    return math.ceil(at_s / _HOUR_S) * _HOUR_S
