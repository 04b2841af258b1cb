"""List the devices that have rows in the lake, with their last measurement time, row count and reading names.

Limits: rows are counted only in the newest files, up to about `ROWS_READ_MAX`. They come from `readings_1m` (not
from `readings`), `readings_text` and at most `TABLES_READ_MAX` tables of other streams. Files with times after
the lake's last arrival have a budget of their own. A device that is in none of those files is looked up in the older
ones, or in their summaries, and has a count of 0. If its readings have expired too, it is read from the hours.

A row that is ahead (see `tables/future_rows.py`) counts at its arrival. Minutes have no arrival times, so they are
compared with the raw readings, but only while they are ahead of the last arrival.
"""

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.protocol.streams import READINGS
from lake.query.caches.per_file_cache import query_per_file
from lake.query.engine import QueryLimits, run_query
from lake.query.errors import QueryTooLargeError
from lake.query.raw_rows import raw_rows_source
from lake.query.relations import Relation
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.snapshot_files import sort_newest_first
from lake.tables.future_rows import AHEAD_US, SEEN_AT_SQL
from lake.tables.schema import BUILTIN_TABLES, STORED_HOURS
from lake.tables.sql_quoting import quote_literal
from lake.views.file_summaries import list_complete_summaries, measure_time_range
from lake.views.latest_view import build_candidates

ROWS_READ_MAX = 10_000_000
TABLES_READ_MAX = 20
_LIMITS = QueryLimits(None, 500_000_000)
_READINGS = (("readings_1m", "last_ts", "sum(count)"), ("readings_text", "ts", "count(*)"))


@dataclass(slots=True)
class SeenDevice:
    """A summary of one device's rows. `readings` has the names of its readings and of its other streams' tables."""

    device: str
    last_at: float | None = None
    """The time in seconds since 1970. Creating datetimes would take longer than the query."""
    rows: int = 0
    readings: list[str] = field(default_factory=list)


def list_seen_devices(snapshot: InternalSnapshot) -> tuple[dict[str, SeenDevice], datetime | None]:
    """Return all devices by name, and the time from which rows were counted. That time is None if all rows were."""
    devices: dict[str, SeenDevice] = {}
    since: datetime | None = None
    row_budget = ROWS_READ_MAX

    for table, time, count, name in _list_sources(snapshot):
        future = find_start_of_future(snapshot, READINGS if table == "readings_1m" else table)
        usual, ahead = _split_files(snapshot.file_list(table), time, future)
        usual, before = _select_newest_files(usual, time, row_budget)
        ahead, ahead_before = _select_newest_files(ahead, time, row_budget)
        row_budget -= pc.sum(usual["num_records"]).as_py() or 0
        since = max(filter(None, (since, before, ahead_before)), default=None)

        relation = snapshot.stored_relation(table, pa.concat_tables([ahead, usual]))
        _add_summaries(devices, _summarize_rows(relation, snapshot.files(table), time, count, name))

        if table == "readings_1m" and future is not None:
            # Minutes do not say when their rows arrived, so the raw readings decide for a clock that is ahead.
            future_s = future.timestamp()
            early = [device for device, summary in devices.items() if (summary.last_at or 0) > future_s]
            for device, seen_at in query_seen_times(snapshot, early).items():
                devices[device].last_at = seen_at.timestamp()

    if since is not None:
        devices |= _summarize_quiet_devices(snapshot, devices.keys())
    devices |= _summarize_expired_devices(snapshot, devices.keys(), counts_rows=since is None)
    return devices, since


def _summarize_quiet_devices(snapshot: InternalSnapshot, known: Collection[str]) -> dict[str, SeenDevice]:
    """Return the time and the readings of the devices that have raw rows, but are not `known`."""
    devices: dict[str, SeenDevice] = {}
    for source, _, _, name in _list_sources(snapshot):
        table = READINGS if source == "readings_1m" else source  # Minutes have no summaries.
        if table not in snapshot.tables or not (quiet := _list_other_devices(snapshot, table, known)):
            continue

        summaries = list_complete_summaries(snapshot, table)
        files = [summaries.get(file, file) for file in snapshot.files(table)]
        # The cache of results goes by the relation's name, and drops those of files that the relation lacks.
        relation = replace(snapshot.relation_with_files(table, files), name=f"{table} summarized", evolved=True)
        where = _match_devices(quiet)
        if table == READINGS:
            where += " AND value IS NOT NULL AND unset_clock IS NULL"  # As in the minutes.

        _add_summaries(devices, _summarize_rows(relation, files, "ts", "0", name, where))
    return devices


def _summarize_expired_devices(
    snapshot: InternalSnapshot, known: Collection[str], *, counts_rows: bool
) -> dict[str, SeenDevice]:
    """Summarize the devices of the hourly rollup that are not `known`. Their time is the start of an hour."""
    devices: dict[str, SeenDevice] = {}
    if STORED_HOURS not in snapshot.tables or snapshot.progress.read_retention(READINGS).cutoff <= 0:
        return devices

    if expired := _list_other_devices(snapshot, STORED_HOURS, known):
        relation = snapshot.stored_relation(STORED_HOURS, snapshot.file_list(STORED_HOURS))
        count = "sum(count)" if counts_rows else "0"
        files = snapshot.files(STORED_HOURS)
        _add_summaries(devices, _summarize_rows(relation, files, "hour", count, "name", _match_devices(expired)))
    return devices


def _list_other_devices(snapshot: InternalSnapshot, table: str, known: Collection[str]) -> list[str]:
    return [device for device in snapshot.distinct_values(table, "device") if device not in known]


def _match_devices(devices: Collection[str]) -> str:
    return f"device IN ({', '.join(map(quote_literal, devices))})"


def _list_sources(snapshot: InternalSnapshot) -> list[tuple[str, str, str, str]]:
    """Return each table to read, its time column, and the SQL for its number of rows and for a reading's name."""
    sources = [(table, time, count, "name") for table, time, count in _READINGS if table in snapshot.tables]
    streams = [name for name in snapshot.tables if name not in BUILTIN_TABLES and _is_raw_stream_table(snapshot, name)]
    return sources + [(table, "ts", "count(*)", quote_literal(table)) for table in streams[:TABLES_READ_MAX]]


def _summarize_rows(
    relation: Relation, live_files: Collection[str], time: str, count: str, name: str, where: str = "true"
) -> pa.Table:
    """Return the last time and the number of rows for each device and reading, in the order of their names."""
    has_arrivals = any(column.name == "received_at" and column.type == "timestamp" for column in relation.columns)
    seen = SEEN_AT_SQL if has_arrivals else time
    newest = f"max({seen}) FILTER (epoch_us({seen}) BETWEEN {TIME_US_MIN} AND {TIME_US_MAX})"
    columns = f"device, {name} AS name, epoch({newest}) AS last, ({count})::BIGINT AS rows"

    try:
        rows = query_per_file(relation, live_files, columns, where, (), _LIMITS)
    except QueryTooLargeError:
        sql = f"SELECT {columns} FROM {raw_rows_source(relation)} WHERE {where} GROUP BY ALL"  # noqa: S608 - quoted
        rows = run_query([relation], sql).arrow()

    merged = rows.group_by(["device", "name"]).aggregate([("last", "max"), ("rows", "sum")])
    return merged.sort_by([("device", "ascending"), ("name", "ascending")])


def _add_summaries(devices: dict[str, SeenDevice], summaries: pa.Table) -> None:
    columns = [column.to_pylist() for column in summaries.columns]
    for device, reading, last_at, row_count in zip(*columns, strict=True):
        name = device or ""
        summary = devices.get(name)
        if summary is None:
            devices[name] = SeenDevice(name, last_at, row_count, [reading or ""])
        else:
            summary.last_at = max(filter(None, (summary.last_at, last_at)), default=None)
            summary.rows += row_count
            summary.readings.append(reading or "")


def find_start_of_future(snapshot: InternalSnapshot, table: str) -> datetime | None:
    """Return the time after which a timestamp is ahead of all arrivals in `table`, or None if it has none."""
    files = snapshot.file_list(table)
    arrivals = [files["max.received_at"]] if "max.received_at" in files.column_names else []
    if (uncommitted := snapshot.uncommitted_rows(table)) is not None:
        arrivals.append(uncommitted["received_at"])

    last_us = max(
        (measure_time_range(times).high_us for times in arrivals if pa.types.is_timestamp(times.type)), default=0
    )
    if not 0 < last_us < TIME_US_MAX - AHEAD_US:
        return None
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=last_us + AHEAD_US)


def query_seen_times(snapshot: InternalSnapshot, devices: Collection[str]) -> dict[str, datetime]:
    """Return the time of the newest raw reading of each of `devices`. A row that is ahead counts at its arrival."""
    if not devices:
        return {}
    relations, candidates = build_candidates(snapshot, READINGS, snapshot.files(READINGS), devices)
    sql = f"""SELECT device, max({SEEN_AT_SQL}) AS seen FROM ({candidates}) WHERE value IS NOT NULL
        AND unset_clock IS NULL AND epoch_us({SEEN_AT_SQL}) BETWEEN {TIME_US_MIN} AND {TIME_US_MAX} GROUP BY device"""  # noqa: S608
    return {row["device"]: row["seen"] for row in run_query(relations, sql, is_checked=True).dicts()}


def _split_files(files: pa.Table, column: str, future: datetime | None) -> tuple[pa.Table, pa.Table]:
    """Return the files without and with a time after `future`. The latter may be old, although they look newest."""
    high = f"max.{column}"
    if future is None or high not in files.column_names:
        return files, files.slice(0, 0)
    is_ahead = pc.fill_null(pc.greater(files[high], pa.scalar(future).cast(files[high].type)), False)
    return files.filter(pc.invert(is_ahead)), files.filter(is_ahead)


def _is_raw_stream_table(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True if the table stores a stream as devices sent it."""
    return {"ts", "device", "received_at", "unset_clock"} <= {column.name for column in snapshot.columns(table)}


def _select_newest_files(files: pa.Table, column: str, rows: int) -> tuple[pa.Table, datetime | None]:
    """Return the newest files with up to `rows` rows (at least one file), and the latest time in the others."""
    high = f"max.{column}"
    if high not in files.column_names or (pc.sum(files["num_records"]).as_py() or 0) <= rows:
        return files, None

    ordered = sort_newest_first(files, column)
    count = 0
    row_budget = rows
    for records in ordered["num_records"].to_pylist():
        row_budget -= records or 0
        if row_budget < 0 and count:
            break
        count += 1

    latest_unread = ordered[high][count].as_py() if count < files.num_rows else None
    return ordered.slice(0, count), latest_unread
