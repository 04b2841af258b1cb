"""Read the values of series from the lake, in the order in which threshold rules evaluate them."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from operator import itemgetter
from typing import NamedTuple

import pyarrow as pa

from edgewater.protocol.streams import IMPORTED, READINGS
from edgewater.protocol.time_units import us_to_datetime
from lake.devices.inheritance import build_gateway_sql
from lake.internal_snapshot import InternalSnapshot
from lake.query.engine import Relation
from lake.tables.sql_quoting import quote_literal
from lake.transaction_log.records import Column

from .incremental_reader import iter_row_dicts, stream_query_batches
from .timeline import Era, Timeline
from .value_sources import get_arrival_column, is_stream, select_values

__all__ = ["EVENT_TIME_SQL", "IS_LIVE_SQL", "SeriesKey", "SeriesSummary", "ValueReader", "read_latest_times"]

_CLOCK_AHEAD_MAX = timedelta(minutes=1)
EVENT_TIME_SQL = """CASE WHEN r.unset_clock IS NULL AND r.ts BETWEEN '1970-01-02' AND r.received_at + INTERVAL 1 MINUTE
    THEN r.ts ELSE r.received_at END"""
"""The time at which a row is evaluated: its timestamp, or its arrival time if the device's clock is clearly wrong."""
IS_LIVE_SQL = f"r.function IS DISTINCT FROM '{IMPORTED}'"
"""False for imported history."""
_START_COLUMNS = (
    Column("series", "long"),
    Column("device", "string"),
    Column("name", "string"),
    Column("start", "timestamp"),
)
_JOB_ROW_AHEAD_MAX = timedelta(days=1)
_RECENT_VALUES = 64
"""More values than `times` can count."""
_SUMMARY_ROWS_MAX = 50_000_000
_SUMMARY_PERIOD_MIN = timedelta(hours=1)
_DEVICES_IN_SQL_MAX = 1000
_MICROSECOND = timedelta.resolution

SeriesKey = tuple[str, str, str]
"""A device, the name of a reading or column, and the column's stream, which is empty for a reading."""
_Value = tuple[int, float, int, Era]


class SeriesSummary(NamedTuple):
    """The range of a series' recent values, and the wall times of its last value and of the _RECENT_VALUES-th last."""

    low: float
    high: float
    last: datetime
    recent: datetime
    received: datetime


class ValueReader:
    """Reads the values that count: numbers other than NaN, and imported ones only `with_history`."""

    def __init__(self, timeline: Timeline, *, with_history: bool) -> None:
        self._timeline = timeline
        self._condition = "r.device IS NOT NULL AND NOT isnan(r.value)" + (
            "" if with_history else f" AND {IS_LIVE_SQL}"
        )

    def select(self, snapshot: InternalSnapshot, stream: str, names: Iterable[str]) -> str:
        """Return a SELECT of the values of these readings, or of these columns of an existing `stream`."""
        condition = self._condition
        if stream and get_arrival_column(snapshot, stream) == "ts":
            # Without an arrival time to go by, a row from the far future would stay its series' last value for good.
            horizon = self._timeline.now + _JOB_ROW_AHEAD_MAX
            condition += f" AND r.ts < {quote_literal(horizon.isoformat())}::TIMESTAMPTZ"
        return f"FROM ({select_values(snapshot, stream, names)}) r WHERE {condition}"

    def read(
        self, snapshot: InternalSnapshot, starts: Mapping[SeriesKey, datetime]
    ) -> Iterator[tuple[SeriesKey, Iterable[_Value]]]:
        """Yield each series with its values from a wall time on.

        A value comes as its time, the value, its arrival time and the era of that. Times are ordered microseconds.
        """
        starts_by_stream = defaultdict[str, dict[SeriesKey, datetime]](dict)
        for key, start in starts.items():
            starts_by_stream[key[2]][key] = start
        for stream, stream_starts in starts_by_stream.items():
            if _is_readable(snapshot, stream):
                yield from self._read_table(snapshot, stream, stream_starts)

    def _read_table(
        self, snapshot: InternalSnapshot, stream: str, starts: Mapping[SeriesKey, datetime]
    ) -> Iterator[tuple[SeriesKey, Iterable[_Value]]]:
        keys = [*starts]
        devices, names, _ = zip(*keys, strict=True)
        oldest = min(starts.values())
        columns = [[*range(len(keys))], devices, names, [*starts.values()]]
        wanted = pa.table(columns, names=[column.name for column in _START_COLUMNS])
        sql = f"""SELECT w.series, epoch_us({EVENT_TIME_SQL}) AS time, r.value, epoch_us(r.received_at), r.epoch, r.seq
            FROM ({self.select(snapshot, stream, {*names})}) r JOIN edgewater_wanted w USING (device, name)
            WHERE r.received_at >= ? AND time >= epoch_us(w.start)
            ORDER BY w.series, time, r.epoch, r.seq, r."row" """  # noqa: S608 - constants
        relations = [
            _select_files_since(snapshot, stream or READINGS, oldest),
            Relation("edgewater_wanted", _START_COLUMNS, None, rows=wanted),
        ]
        rows = itertools.chain.from_iterable(
            zip(*(column.to_pylist() for column in batch.columns), strict=True)
            for batch in stream_query_batches(relations, sql, [oldest - _CLOCK_AHEAD_MAX])
        )
        era = self._timeline.era
        for index, values in itertools.groupby(rows, itemgetter(0)):
            if self._timeline.has_steps:
                yield (
                    keys[index],
                    sorted(self._convert_times(keys[index][0], values), key=lambda item: (item[0], item[3].stepped)),
                )
            else:
                yield keys[index], ((row[1], row[2], row[3], era) for row in values)

    def _convert_times(self, device: str, rows: Iterable[tuple[int, int, float, int, int, int]]) -> Iterator[_Value]:
        for (received_us, epoch, seq), batch in itertools.groupby(rows, itemgetter(3, 4, 5)):
            position = None if seq is None else ((device, epoch), seq)
            era = self._timeline.find_era(us_to_datetime(received_us), position)
            back_us = era.back // _MICROSECOND
            for row in batch:
                yield row[1] + back_us, row[2], received_us + back_us, era

    def summarize(
        self,
        snapshot: InternalSnapshot,
        stream: str,
        names: Collection[str],
        devices: Collection[str] | None,
        period: timedelta,
    ) -> dict[SeriesKey, SeriesSummary]:
        """Summarize the values of the last `period` for at least `devices` and their children, or for all if None.

        In a large lake the period is shortened to about _SUMMARY_ROWS_MAX rows, since no alarm is raised meanwhile.
        """
        if not _is_readable(snapshot, stream):
            return {}

        table = stream or READINGS
        now = self._timeline.now
        newest_since = _find_start_of_newest_rows(snapshot, table) or now - period
        since = max(now - period, min(newest_since, now - _SUMMARY_PERIOD_MIN))
        since = self._timeline.find_earliest(since)
        selected = "true"
        if devices is not None and len(devices) <= _DEVICES_IN_SQL_MAX:
            listed = ", ".join(map(quote_literal, devices))
            selected = f"(r.device IN ({listed}) OR {build_gateway_sql('r.device')} IN ({listed}))"
        sql = f"""SELECT device, name, min(value) AS low, max(value) AS high, max(time) AS last,
                list_min(max(time, {_RECENT_VALUES})) AS recent, max(received_at) AS received
            FROM (SELECT device, name, value, received_at, {EVENT_TIME_SQL} AS time
                FROM ({self.select(snapshot, stream, names)}) r WHERE {selected} AND r.received_at >= ?) GROUP BY ALL"""  # noqa: S608 - quoted
        relation = snapshot.relation(table, [(get_arrival_column(snapshot, table), ">=", since)])
        return {
            (row.pop("device"), row.pop("name"), stream): SeriesSummary(**row)
            for batch in stream_query_batches([relation], sql, [since])
            for row in iter_row_dicts(batch)
        }


def read_latest_times(
    snapshot: InternalSnapshot, keys: Collection[SeriesKey], since: datetime
) -> dict[SeriesKey, datetime]:
    """Return the time of the latest live value of those series that have received one since `since`."""
    latest: dict[SeriesKey, datetime] = {}
    for stream in {key[2] for key in keys if _is_readable(snapshot, key[2])}:
        table = stream or READINGS
        devices = [key[0] for key in keys if key[2] == stream]
        source = select_values(snapshot, stream, {key[1] for key in keys if key[2] == stream})
        sql = f"""SELECT device, name, max({EVENT_TIME_SQL}) AS latest FROM ({source}) r
            WHERE received_at >= ? AND device IN ? AND NOT isnan(value) AND {IS_LIVE_SQL} GROUP BY ALL"""  # noqa: S608 - quoted
        relation = snapshot.relation(table, [(get_arrival_column(snapshot, table), ">=", since)])
        for batch in stream_query_batches([relation], sql, [since, devices]):
            latest |= {(row["device"], row["name"], stream): row["latest"] for row in iter_row_dicts(batch)}
    return latest


def _is_readable(snapshot: InternalSnapshot, stream: str) -> bool:
    return is_stream(snapshot, stream) if stream else READINGS in snapshot.tables


def _find_start_of_newest_rows(snapshot: InternalSnapshot, table: str) -> datetime | None:
    """Return the time since which about _SUMMARY_ROWS_MAX rows have arrived, or None if there are fewer."""
    files = snapshot.file_list(table)
    newest = f"max.{get_arrival_column(snapshot, table)}"
    if newest not in files.column_names:
        return None
    files = files.select([newest, "num_records"]).drop_null().sort_by([(newest, "descending")])
    totals = itertools.accumulate(files["num_records"].to_pylist())
    index = next((index for index, total in enumerate(totals) if total > _SUMMARY_ROWS_MAX), None)
    return None if index is None else files[newest][index].as_py()


def _select_files_since(snapshot: InternalSnapshot, table: str, start: datetime) -> Relation:
    """Return `table`, limited to the files that may have rows with an event time from `start` on."""
    arrival = get_arrival_column(snapshot, table)
    received_since = snapshot.relation(table, [(arrival, ">=", start)])
    # Of the files before that, only those with rows from a clock that is ahead are needed.
    ahead = snapshot.relation(table, [(arrival, ">=", start - _CLOCK_AHEAD_MAX), ("ts", ">=", start)])
    return snapshot.relation_with_files(table, sorted({*(received_since.files or ()), *(ahead.files or ())}))
