"""Read the values of series from the lake, in the order in which threshold rules evaluate them."""

import itertools
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from operator import attrgetter, itemgetter
from typing import NamedTuple

import pyarrow as pa

from edgewater.protocol.reading_values import is_id_with_text
from edgewater.protocol.streams import IMPORTED, READINGS, READINGS_TEXT
from edgewater.protocol.time_units import us_to_datetime
from edgewater_server.alarms.definition.config_types import AlarmRule
from edgewater_server.alarms.definition.id_values import IdNumber
from edgewater_server.alarms.evaluation.incremental_reader import iter_row_dicts, stream_query_batches
from edgewater_server.alarms.evaluation.timeline import Era, Timeline
from edgewater_server.alarms.evaluation.value_sources import (
    get_arrival_column,
    is_stream,
    select_readings,
    select_values,
)
from lake.query.engine import Relation
from lake.query.macros.series_spans import UNAVAILABLE_TEXTS
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_literal
from lake.transaction_log.records import Column
from lake.views.inheritance import build_gateway_sql

_CLOCK_AHEAD_MAX = timedelta(minutes=1)
EVENT_TIME_SQL = """CASE WHEN r.unset_clock IS NULL AND r.ts BETWEEN '1970-01-02' AND r.received_at + INTERVAL 1 MINUTE
    THEN r.ts ELSE r.received_at END"""
"""The time at which a row is evaluated: its timestamp, or its arrival time if the device's clock is clearly wrong."""
IS_LIVE_SQL = f"r.function IS DISTINCT FROM '{IMPORTED}'"
"""False for imported history."""
_IS_SPELLING_SQL = r"""r.value IS NULL AND regexp_matches(r.text, '^\s*[+-]?\.?[0-9]')
    AND count(r.value) OVER (PARTITION BY w.series, r.ts) > 0"""
"""True for a text that only keeps the spelling of a number with the same timestamp, as `007` and `7 %` do for 7."""
_TWINS_SQL = "w.series, r.ts, coalesce(r.value, TRY_CAST(r.text AS DOUBLE))"
_TWIN_TEXT_SQL = f"""coalesce(r.text, (list(r.text) FILTER (r.text IS NOT NULL) OVER (
        PARTITION BY {_TWINS_SQL} ORDER BY r.epoch, r.seq, r."row"
        ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING
    ))[row_number() OVER (PARTITION BY {_TWINS_SQL}, r.value IS NULL ORDER BY r.epoch, r.seq, r."row")])"""
"""A row's text, or the spelling of its number. Equal numbers with one timestamp get their spellings in order."""
_TWIN_DELAY_MAX = timedelta(seconds=10)
_START_COLUMNS = (
    Column("series", "long"),
    Column("device", "string"),
    Column("name", "string"),
    Column("start", "timestamp"),
)
_JOB_ROW_AHEAD_MAX = timedelta(days=1)
_RECENT_VALUES = 64
"""More values than `times` can count. A value may have a row in each table."""
_SUMMARY_ROWS_MAX = 50_000_000
_SUMMARY_PERIOD_MIN = timedelta(hours=1)
_DEVICES_IN_SQL_MAX = 1000
_MICROSECOND = timedelta.resolution

_Value = tuple[int, float | str, int, Era]


class SeriesKey(NamedTuple):
    """Identifies the values of one device's reading or column. It is stored as an array, in the order of its fields."""

    device: str
    reading: str
    """The name of a reading, or of a column of `stream`."""
    stream: str
    """Empty for a reading."""


class _Row(NamedTuple):
    """A row of the query for values. `series` is the index of its key."""

    series: int
    time_us: int
    number: float | None
    received_us: int
    epoch: int
    seq: int
    text: str | None


class SeriesSummary(NamedTuple):
    """The range of a series' recent values, and the wall times of its last value and of the _RECENT_VALUES-th last."""

    low: float
    high: float
    has_watched_text: bool
    last: datetime
    recent: datetime
    received: datetime


class ValueSource(NamedTuple):
    """A reading or a column of `stream`, or all readings or rows if `name` is empty."""

    stream: str
    name: str = ""
    with_text: bool = True


class Arrival(NamedTuple):
    """The latest time at which a value was measured, and the latest at which one arrived."""

    measured_at: datetime
    received_at: datetime


class ValueReader:
    """Reads numbers other than NaN, and the texts of states. Imported values count only `with_history`."""

    def __init__(self, timeline: Timeline, *, with_history: bool) -> None:
        self._timeline = timeline
        self._condition = "r.device IS NOT NULL" + ("" if with_history else f" AND {IS_LIVE_SQL}")
        self.set_state_rules([])

    def set_state_rules(self, rules: list[AlarmRule]) -> None:
        """Read texts too for the readings and columns of these rules."""
        self.state_names = defaultdict[str, set[str]](set)
        self._watched_texts: set[str] = set()
        self._normal_texts: dict[str, set[str]] = {}
        """The texts that all rules with `not_equals` accept, by the name of their reading or column."""
        for rule in rules:
            self.state_names[rule.stream].add(rule.reading)
            texts = {value for value in rule.equals if isinstance(value, str)}
            if rule.is_negated:
                self._normal_texts[rule.reading] = texts & self._normal_texts.get(rule.reading, texts)
            else:
                self._watched_texts |= texts

    def is_watched_text(self, name: str, value: float | str) -> bool:
        """Return True if `value` is a text that may trigger a rule on the reading `name`."""
        if not isinstance(value, str):
            return False
        return value in self._watched_texts or (name in self._normal_texts and value not in self._normal_texts[name])

    def format_range_columns(self) -> str:
        """Return the aggregates `low`, `high` and `has_watched_text`. Without numbers, the range is empty."""
        is_watched = _format_membership("r.text", self._watched_texts)
        for name, texts in self._normal_texts.items():
            is_normal = _format_membership("r.text", texts)
            is_watched += f" OR (r.name = {quote_literal(name)} AND r.text IS NOT NULL AND NOT ({is_normal}))"
        return f"""coalesce(min(r.value), 'inf'::DOUBLE) AS low, coalesce(max(r.value), '-inf'::DOUBLE) AS high,
            coalesce(bool_or({is_watched}), false) AS has_watched_text"""

    def _list_tables(self, snapshot: InternalSnapshot, stream: str, names: Iterable[str]) -> list[str]:
        return _list_tables(snapshot, stream, with_text=not self.state_names[stream].isdisjoint(names))

    def select(self, snapshot: InternalSnapshot, stream: str, tables: list[str], names: Collection[str]) -> str:
        """Return a SELECT of the values of these readings in `tables`, or of these columns of an existing `stream`."""
        is_state = _format_membership("r.name", self.state_names[stream].intersection(names))
        condition = f"{self._condition} AND (NOT isnan(r.value) OR (r.text IS NOT NULL AND {is_state}))"
        if stream and get_arrival_column(snapshot, stream) == "ts":
            # Without an arrival time to go by, a row from the far future would stay its series' last value for good.
            horizon = self._timeline.now + _JOB_ROW_AHEAD_MAX
            condition += f" AND r.ts < {quote_literal(horizon.isoformat())}::TIMESTAMPTZ"
        return f"FROM ({_select_from(snapshot, stream, tables, names)}) r WHERE {condition}"

    def read(
        self, snapshot: InternalSnapshot, starts: Mapping[SeriesKey, datetime]
    ) -> Iterator[tuple[SeriesKey, Iterable[_Value]]]:
        """Yield each series with its values from a wall time on.

        A value comes as its time, the value, its arrival time and the era of that. Times are ordered microseconds.
        One that is stored as both a number and a text comes once, as the number, which is an `IdNumber` for an id.
        """
        starts_by_stream = defaultdict[str, dict[SeriesKey, datetime]](dict)
        for key, start in starts.items():
            starts_by_stream[key.stream][key] = start
        for stream, stream_starts in starts_by_stream.items():
            if tables := self._list_tables(snapshot, stream, (key.reading for key in stream_starts)):
                yield from self._read_tables(snapshot, stream, tables, stream_starts)

    def _read_tables(
        self, snapshot: InternalSnapshot, stream: str, tables: list[str], starts: Mapping[SeriesKey, datetime]
    ) -> Iterator[tuple[SeriesKey, Iterable[_Value]]]:
        keys = [*starts]
        devices, names, _ = zip(*keys, strict=True)
        # The two rows of a value are in different batches, and may have arrived at slightly different times.
        margin = _TWIN_DELAY_MAX if len(tables) > 1 else timedelta()
        oldest = min(starts.values()) - margin
        columns = [[*range(len(keys))], devices, names, [*starts.values()]]
        start_rows = pa.table(columns, names=[column.name for column in _START_COLUMNS])

        sql = f"""SELECT w.series, epoch_us({EVENT_TIME_SQL}) AS time, r.value, epoch_us(r.received_at), r.epoch, r.seq,
                {_TWIN_TEXT_SQL if margin else "r.text"}
            FROM ({self.select(snapshot, stream, tables, {*names})}) r JOIN edgewater_wanted w USING (device, name)
            WHERE r.received_at >= ? AND time >= epoch_us(w.start) - {margin // _MICROSECOND}
            {f"QUALIFY time >= epoch_us(w.start) AND NOT ({_IS_SPELLING_SQL})" if margin else ""}
            ORDER BY w.series, time, r.epoch, r.seq, r."row" """  # noqa: S608 - constants
        relations = [
            *(_select_files_since(snapshot, table, oldest) for table in tables),
            Relation("edgewater_wanted", _START_COLUMNS, None, rows=start_rows),
        ]
        rows = itertools.chain.from_iterable(
            zip(*(column.to_pylist() for column in batch.columns), strict=True)
            for batch in stream_query_batches(relations, sql, [oldest - _CLOCK_AHEAD_MAX])
        )

        era = self._timeline.era
        for index, values in itertools.groupby(rows, itemgetter(0)):
            if self._timeline.has_steps:
                converted = self._convert_times(devices[index], map(_Row._make, values))
                yield keys[index], sorted(converted, key=lambda item: (item[0], item[3].stepped))
            else:
                # Making a _Row of each would slow a replay by a fifth.
                unconverted = (
                    (time_us, _get_value(number, text), received_us, era)
                    for _, time_us, number, received_us, _, _, text in values
                )
                yield keys[index], unconverted

    def _convert_times(self, device: str, rows: Iterable[_Row]) -> Iterator[_Value]:
        for (received_us, epoch, seq), batch in itertools.groupby(rows, attrgetter("received_us", "epoch", "seq")):
            position = None if seq is None else ((device, epoch), seq)
            era = self._timeline.find_era(us_to_datetime(received_us), position)
            back_us = era.back // _MICROSECOND
            for row in batch:
                yield row.time_us + back_us, _get_value(row.number, row.text), received_us + back_us, era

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
        tables = self._list_tables(snapshot, stream, names)
        if not tables:
            return {}

        starts = {table: self._find_summary_start(snapshot, table, period) for table in tables}
        since = min(starts.values())
        relations = [_select_arrived_since(snapshot, table, start) for table, start in starts.items()]

        selected = "true"
        if devices is not None and len(devices) <= _DEVICES_IN_SQL_MAX:
            listed = ", ".join(map(quote_literal, devices))
            selected = f"(r.device IN ({listed}) OR {build_gateway_sql('r.device')} IN ({listed}))"
        sql = f"""SELECT device, name, {self.format_range_columns()}, max(time) AS last,
                list_min(max(time, {_RECENT_VALUES * len(tables)})) AS recent, max(received_at) AS received
            FROM (SELECT device, name, value, text, received_at, {EVENT_TIME_SQL} AS time
                FROM ({self.select(snapshot, stream, tables, names)}) r WHERE {selected} AND r.received_at >= ?) r
            GROUP BY ALL"""  # noqa: S608 - quoted

        summaries = {}
        for batch in stream_query_batches(relations, sql, [since]):
            for row in iter_row_dicts(batch):
                key = SeriesKey(row.pop("device"), row.pop("name"), stream)
                summaries[key] = SeriesSummary(**row)
        return summaries

    def _find_summary_start(self, snapshot: InternalSnapshot, table: str, period: timedelta) -> datetime:
        now = self._timeline.now
        newest_since = _find_start_of_newest_rows(snapshot, table) or now - period
        return self._timeline.find_earliest(max(now - period, min(newest_since, now - _SUMMARY_PERIOD_MIN)))


def read_latest_times(
    snapshot: InternalSnapshot, keys: Collection[SeriesKey], since: datetime, *, with_text: bool
) -> dict[SeriesKey, datetime]:
    """Return the time of the latest live value of those series that have received one since `since`."""
    is_value = _format_is_value(with_text=with_text)
    latest: dict[SeriesKey, datetime] = {}
    for stream in {key.stream for key in keys}:
        tables = _list_tables(snapshot, stream, with_text=with_text)
        if not tables:
            continue

        devices = [key.device for key in keys if key.stream == stream]
        source = _select_from(snapshot, stream, tables, {key.reading for key in keys if key.stream == stream})
        sql = f"""SELECT device, name, max({EVENT_TIME_SQL}) AS latest FROM ({source}) r
            WHERE received_at >= ? AND device IN ? AND ({is_value}) AND {IS_LIVE_SQL} GROUP BY ALL"""  # noqa: S608 - quoted
        relations = [_select_arrived_since(snapshot, table, since) for table in tables]
        for batch in stream_query_batches(relations, sql, [since, devices]):
            for row in iter_row_dicts(batch):
                latest[SeriesKey(row["device"], row["name"], stream)] = row["latest"]
    return latest


def read_latest_arrivals(
    snapshot: InternalSnapshot, source: ValueSource, devices: list[str], since: datetime
) -> dict[str, Arrival]:
    """Return the times of the latest live values of those devices that have received one since `since`."""
    stream, name, with_text = source
    tables = _list_tables(snapshot, stream, with_text=with_text)
    if not tables:
        return {}

    if name or stream:
        values = _select_from(snapshot, stream, tables, [name or "device"])
    else:
        values = select_readings(tables, None)
    is_value = "true" if stream and not name else _format_is_value(with_text=with_text)
    sql = f"""SELECT device, max({EVENT_TIME_SQL}) AS measured_at, max(received_at) AS received_at FROM ({values}) r
        WHERE r.received_at >= ? AND device IN ? AND ({is_value}) AND {IS_LIVE_SQL} GROUP BY device"""  # noqa: S608 - quoted
    relations = [_select_arrived_since(snapshot, table, since) for table in tables]

    arrivals: dict[str, Arrival] = {}
    for batch in stream_query_batches(relations, sql, [since, devices]):
        arrivals |= {row["device"]: Arrival(row["measured_at"], row["received_at"]) for row in iter_row_dicts(batch)}
    return arrivals


def _format_is_value(*, with_text: bool) -> str:
    is_text = f"NOT {_format_membership('lower(text)', UNAVAILABLE_TEXTS)}"
    return f"NOT isnan(value) OR {is_text}" if with_text else "NOT isnan(value)"


def _get_value(number: float | None, text: str | None) -> float | str:
    if number is None:
        return text or ""
    if text is not None and is_id_with_text(text):
        return IdNumber.with_text(number, text)
    return number


def _format_membership(column: str, texts: Collection[str]) -> str:
    return f"{column} IN ({', '.join(map(quote_literal, sorted(texts)))})" if texts else "false"


def _list_tables(snapshot: InternalSnapshot, stream: str, *, with_text: bool) -> list[str]:
    """Return the existing tables that have the values of `stream`, or the readings if that is empty."""
    if stream:
        return [stream] if is_stream(snapshot, stream) else []
    tables = [READINGS, READINGS_TEXT] if with_text else [READINGS]
    return [table for table in tables if table in snapshot.tables]


def _select_from(snapshot: InternalSnapshot, stream: str, tables: list[str], names: Iterable[str]) -> str:
    return select_values(snapshot, stream, names) if stream else select_readings(tables, names)


def _select_arrived_since(snapshot: InternalSnapshot, table: str, since: datetime) -> Relation:
    return snapshot.relation(table, [(get_arrival_column(snapshot, table), ">=", since)])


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
