"""Read the values of series from the lake, in the order in which threshold rules evaluate them."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from operator import itemgetter
from typing import NamedTuple

import pyarrow as pa

from edgewater.protocol.streams import IMPORTED
from edgewater.protocol.time_units import us_to_datetime
from lake.internal_snapshot import InternalSnapshot
from lake.query.engine import Relation
from lake.tables.sql_quoting import quote_literal
from lake.transaction_log.records import Column

from .incremental_reader import iter_row_dicts, stream_query_batches
from .timeline import Era, Timeline

__all__ = ["EVENT_TIME_SQL", "IS_LIVE_SQL", "SeriesKey", "SeriesSummary", "ValueReader"]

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
_RECENT_VALUES = 64
"""More values than `times` can count."""
_SUMMARY_ROWS_MAX = 50_000_000
_SUMMARY_PERIOD_MIN = timedelta(hours=1)
_DEVICES_IN_SQL_MAX = 1000
_MICROSECOND = timedelta.resolution

SeriesKey = tuple[str, str]
"""A device and the name of a reading."""
_Value = tuple[int, float, int, Era]


class SeriesSummary(NamedTuple):
    """The range of a series' recent values, and the wall times of its last value and of the _RECENT_VALUES-th last."""

    low: float
    high: float
    last: datetime
    recent: datetime
    received: datetime


class ValueReader:
    """Reads values. `condition` is the SQL that selects the rows which count, for the alias `r`."""

    def __init__(self, timeline: Timeline, *, with_history: bool) -> None:
        self._timeline = timeline
        self.condition = "NOT isnan(r.value)" + ("" if with_history else f" AND {IS_LIVE_SQL}")

    def read(
        self, snapshot: InternalSnapshot, starts: Mapping[SeriesKey, datetime]
    ) -> Iterator[tuple[SeriesKey, Iterable[_Value]]]:
        """Yield each series with its values from a wall time on.

        A value comes as its time, the value, its arrival time and the era of that. Times are ordered microseconds.
        """
        if not starts or "readings" not in snapshot.tables:
            return
        keys = [*starts]
        oldest = min(starts.values())
        columns = [[*range(len(keys))], *zip(*keys, strict=True), [*starts.values()]]
        wanted = pa.table(columns, names=[column.name for column in _START_COLUMNS])
        sql = f"""SELECT w.series, epoch_us({EVENT_TIME_SQL}) AS time, r.value, epoch_us(r.received_at), r.epoch, r.seq
            FROM readings r JOIN wanted w USING (device, name)
            WHERE r.received_at >= ? AND time >= epoch_us(w.start) AND {self.condition}
            ORDER BY w.series, time, r.epoch, r.seq, r."row" """  # noqa: S608 - constants
        relations = [_select_readings_since(snapshot, oldest), Relation("wanted", _START_COLUMNS, None, rows=wanted)]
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
        self, snapshot: InternalSnapshot, readings: Collection[str], devices: Collection[str] | None, period: timedelta
    ) -> dict[SeriesKey, SeriesSummary]:
        """Summarize the values of the last `period` for at least `devices`, or for all if that is None.

        In a large lake the period is shortened to about _SUMMARY_ROWS_MAX rows, since no alarm is raised meanwhile.
        """
        if "readings" not in snapshot.tables:
            return {}
        now = self._timeline.now
        since = max(now - period, min(_find_start_of_newest_rows(snapshot) or now - period, now - _SUMMARY_PERIOD_MIN))
        since = self._timeline.find_earliest(since)
        selected = "r.device IS NOT NULL"
        if devices is not None and len(devices) <= _DEVICES_IN_SQL_MAX:
            selected = f"r.device IN ({', '.join(map(quote_literal, devices))})"
        sql = f"""SELECT device, name, min(value) AS low, max(value) AS high, max(time) AS last,
                list_min(max(time, {_RECENT_VALUES})) AS recent, max(received_at) AS received
            FROM (SELECT device, name, value, received_at, {EVENT_TIME_SQL} AS time FROM readings r
                WHERE r.name IN ({", ".join(map(quote_literal, readings))}) AND {selected}
                AND r.received_at >= ? AND {self.condition}) GROUP BY ALL"""  # noqa: S608 - quoted
        relation = snapshot.relation("readings", [("received_at", ">=", since)])
        return {
            (row.pop("device"), row.pop("name")): SeriesSummary(**row)
            for batch in stream_query_batches([relation], sql, [since])
            for row in iter_row_dicts(batch)
        }


def _find_start_of_newest_rows(snapshot: InternalSnapshot) -> datetime | None:
    """Return the time since which about _SUMMARY_ROWS_MAX readings have arrived, or None if there are fewer."""
    files = snapshot.file_list("readings")
    if "max.received_at" not in files.column_names:
        return None
    files = files.select(["max.received_at", "num_records"]).drop_null().sort_by([("max.received_at", "descending")])
    totals = itertools.accumulate(files["num_records"].to_pylist())
    index = next((index for index, total in enumerate(totals) if total > _SUMMARY_ROWS_MAX), None)
    return None if index is None else files["max.received_at"][index].as_py()


def _select_readings_since(snapshot: InternalSnapshot, start: datetime) -> Relation:
    """Return the readings, limited to the files that may have rows with an event time from `start` on."""
    received_since = snapshot.relation("readings", [("received_at", ">=", start)])
    # Of the files before that, only those with rows from a clock that is ahead are needed.
    ahead = snapshot.relation("readings", [("received_at", ">=", start - _CLOCK_AHEAD_MAX), ("ts", ">=", start)])
    return snapshot.relation_with_files("readings", sorted({*(received_since.files or ()), *(ahead.files or ())}))
