"""Query the latest values of one device, and its readings downsampled into time buckets of equal length (steps).

Each bucket is merged from partial aggregates (count, sum, min, max) and never from means, so totals are the same at
every zoom level. Buckets shorter than a minute come from the raw rows, if the lake still has all of them. Buckets of an
hour or more come from `readings_1h`. Buckets of a day or more start at midnight in the snapshot's time zone.

Limits: POINTS_MAX buckets, READINGS_MAX readings, TIMEOUT_S per query, and MEMORY_BYTES for all queries together.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from lake.derived.hours import HOURS_INPUTS, select_hours
from lake.derived.hours_definition import find_minutes_cutoff
from lake.planner.expired_rows import find_complete_from_s, find_hours_complete_from_s, format_local_time
from lake.query.caches.per_file_cache import query_per_file
from lake.query.engine import QueryLimits, run_internal_query, run_query
from lake.query.raw_rows import raw_rows_source
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.future_rows import IS_AHEAD_SQL, SEEN_AT_SQL
from lake.tables.schema import HOURS, STORED_HOURS
from lake.views.latest_view import WINNER_FIRST, build_candidates

from .local_days import LocalDays

POINTS_MAX = 800
READINGS_MAX = 30
TIMEOUT_S = 20.0
MEMORY_BYTES = 500_000_000
_MINUTE_S = 60
_HOUR_S = 3600
_DAY_S = 86_400
_STEPS = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, _DAY_S)
_LIMITS = QueryLimits(TIMEOUT_S, MEMORY_BYTES)
_MINUTES = "readings_1m"
_ROWS = "readings"
_AGGREGATE_SQL = {
    _MINUTES: ("minute", 'sum("count")::BIGINT', 'sum("sum")', 'min("min")', 'max("max")', '"count" > 0'),
    HOURS: ("hour", 'sum("count")::BIGINT', 'sum("sum")', 'min("min")', 'max("max")', '"count" > 0'),
    _ROWS: ("ts", "count(*)", "sum(value)", "min(value)", "max(value)", "NOT isnan(value) AND unset_clock IS NULL"),
}
"""For each table: its time column, the SQL for a bucket's count, sum, min and max, and the filter for valid rows."""

_ORDER_COLUMNS = ("ts", "epoch", "seq", "row")
"""The columns that decide which of two readings is the later one."""


def choose_step(seconds: float, points: int) -> int:
    """Return the shortest bucket length, in seconds, that divides `seconds` into at most `points` buckets."""
    minimum = seconds / points
    return next((step for step in _STEPS if step >= minimum), math.ceil(minimum / _DAY_S) * _DAY_S)


def round_range(start_s: float, end_s: float) -> tuple[int, int]:
    """Widen a time range to whole minutes. Raise RejectError if it is invalid."""
    if not 0 <= start_s < end_s <= datetime(9999, 1, 1, tzinfo=UTC).timestamp():
        raise RejectError("the time range must start before it ends, and lie between the years 1970 and 9999")
    return math.floor(start_s / _MINUTE_S) * _MINUTE_S, math.ceil(end_s / _MINUTE_S) * _MINUTE_S


def query_series(
    snapshot: InternalSnapshot,
    device: str,
    start_s: float,
    end_s: float,
    points: int,
    names: Sequence[str] = (),
    step_s: int | None = None,
) -> dict[str, Any]:
    """Return the readings `names` (default: all) of `device`, in buckets. The range is widened to whole minutes.

    Each reading has the lists `at` (the starts of its non-empty buckets), `count`, `sum`, `min` and `max`. The buckets
    are `step_s` long, or else as short as `points` allows. Raise RejectError if the time range is invalid.
    """
    start, end = round_range(start_s, end_s)
    step = step_s or choose_step(end - start, max(1, min(points, POINTS_MAX)))
    step, lines = query_lines(snapshot, ([device], start, end), step, names)
    readings = [{"name": name, **lines[device, name]} for _, name in sorted(lines)]
    return {
        "from": start,
        "to": end,
        "step": step,
        "readings": readings[:READINGS_MAX],
        "more": max(0, len(readings) - READINGS_MAX),
        **({"note": note} if (note := explain_expired_range(snapshot, start)) else {}),
    }


def explain_expired_range(snapshot: InternalSnapshot, start: int) -> str:
    """Return what the charts of a range that begins at `start` lack because of retention, or ""."""
    minutes_from = find_complete_from_s(snapshot, _MINUTES)
    if start >= minutes_from:
        return ""

    charts_from = min(find_hours_complete_from_s(snapshot), minutes_from)
    sentences = []
    if start < charts_from:
        sentences.append(f"Values before {format_local_time(snapshot, charts_from)} have expired, and may be missing.")
    if charts_from < minutes_from:
        sentences.append(
            f"Before {format_local_time(snapshot, minutes_from)}, only whole hours are left, "
            "and the use of counters and the states are unknown."
        )
    return " ".join(sentences)


def query_lines(
    snapshot: InternalSnapshot,
    device_range: tuple[Sequence[str], int, int],
    step: int,
    names: Sequence[str],
    only: Sequence[tuple[str, str]] = (),
) -> tuple[int, dict[tuple[str, str], dict[str, list[Any]]]]:
    """Return the step that was used, and the lists of `query_series()` by device and reading name.

    `device_range` has the devices, and a start and an end that are whole minutes. `only` limits the result to some
    pairs of a device and a name. The step is a minute if a shorter one was requested but is not available, and
    an hour if only hours are left at the start.
    """
    minutes_from = find_complete_from_s(snapshot, _MINUTES)
    if device_range[1] < minutes_from and find_hours_complete_from_s(snapshot) < minutes_from:
        step = max(step, _HOUR_S)

    if step < _HOUR_S:
        steps = _query_buckets(snapshot, snapshot.get_source(_MINUTES), device_range, max(step, _MINUTE_S), names)
    else:
        steps = _query_long_buckets(snapshot, device_range, step, names)
    if step < _MINUTE_S:
        fine = _query_buckets(snapshot, _ROWS, device_range, step, names)
        if pc.sum(fine["count"]) == pc.sum(steps["count"]):
            steps = fine
        else:
            step = _MINUTE_S  # The raw rows do not match the minute table: some were deleted, or predate it.
    if only:  # Rows are expensive in Python, and there may be many more combinations than lines.
        pairs = pc.binary_join_element_wise(steps["device"], steps["name"], "\0")
        steps = steps.filter(pc.is_in(pairs, pa.array(map("\0".join, only), pa.string())))
    return step, _split_into_lines(steps)


def _split_into_lines(buckets: pa.Table) -> dict[tuple[str, str], dict[str, list[Any]]]:
    columns = {"at": buckets["at"], "count": buckets["count"]}
    columns |= {key: pc.if_else(pc.is_finite(buckets[key]), buckets[key], None) for key in ("sum", "min", "max")}
    rows = pa.table({"device": buckets["device"], "name": buckets["name"].fill_null(""), **columns})
    # Without threads, the lists keep the order of the rows.
    lines = rows.group_by(["device", "name"], use_threads=False).aggregate([(key, "list") for key in columns])
    return {(line["device"], line["name"]): {key: line[f"{key}_list"] for key in columns} for line in lines.to_pylist()}


def _query_buckets(
    snapshot: InternalSnapshot,
    table: str,
    device_range: tuple[Sequence[str], int, int],
    step: int,
    names: Sequence[str],
    days: LocalDays | None = None,
    condition: str = "true",
) -> pa.Table:
    """Return the buckets of a table's rows that meet `condition`. With `days`, their starts are in local seconds."""
    devices = device_range[0]
    start, end = (datetime.fromtimestamp(at, UTC) for at in device_range[1:])
    time = _AGGREGATE_SQL[table][0]
    row_filter = f"{_AGGREGATE_SQL[table][-1]} AND {condition}"
    device_filter = f"device IN ({', '.join('?' * len(devices))})"
    name_filter = f"AND name IN ({', '.join('?' * len(names))})" if names else ""
    select = f"SELECT {_build_bucket_columns(table, step, days)}"
    rest = (
        f"WHERE {device_filter} AND {time} >= ? AND {time} < ? AND {row_filter} {name_filter} GROUP BY ALL ORDER BY ALL"
    )
    parameters = [*devices, start, end, *names]
    if table == HOURS:
        hours = select_hours(snapshot)  # A user's table may have taken the name of the view.
        return snapshot.query_with([], f"{select} FROM ({hours}) {rest}", HOURS_INPUTS, _LIMITS, parameters).arrow()
    between_devices = [("device", ">=", min(devices)), ("device", "<", max(devices) + "\0")]
    relation = snapshot.relation(table, [*between_devices, (time, ">=", start), (time, "<", end)])
    return run_internal_query(
        relation, f"{select} FROM {raw_rows_source(relation)} {rest}", parameters, _LIMITS
    ).arrow()


def _build_bucket_columns(table: str, step: int, days: LocalDays | None) -> str:
    time, count, total, low, high, _ = _AGGREGATE_SQL[table]
    seconds = f"(epoch_us({time}) // 1000000)"
    if days is not None:
        seconds = days.build_local_seconds(seconds)
    at = f"(floor({seconds} / {step}) * {step})::BIGINT"
    return f"device, name, {at} AS at, {count} AS count, {total} AS sum, {low} AS min, {high} AS max"


def _query_long_buckets(
    snapshot: InternalSnapshot, device_range: tuple[Sequence[str], int, int], step: int, names: Sequence[str]
) -> pa.Table:
    """Return buckets of an hour or more. They are merged from full hours, and from minutes at the range's edges."""
    devices, start, end = device_range
    # Hours may have been given a shorter life than their minutes.
    kept_from = max(start, snapshot.progress.read_retention(STORED_HOURS).cutoff / 1e6)
    first = min(math.ceil(kept_from / _HOUR_S) * _HOUR_S, end)
    last = max(math.floor(end / _HOUR_S) * _HOUR_S, first)
    days = LocalDays(snapshot.timezone, start, end) if step >= _DAY_S and snapshot.timezone != "UTC" else None

    minutes = snapshot.get_source(_MINUTES)  # The readings give the same buckets as a view over them, and cost less.
    ranges = [(minutes, start, first, "true"), (minutes, last, end, "true")]
    whole_until = last
    if days is not None and not days.has_whole_hours:
        # An hour that midnight divides comes from its minutes, unless they have expired.
        minutes_from = math.ceil(find_minutes_cutoff(snapshot) / 1e6 / _HOUR_S) * _HOUR_S
        whole_until = min(max(minutes_from, first), last)
        ranges.append((HOURS, whole_until, last, f"NOT {_is_in_divided_hour(HOURS, step, days)}"))
        ranges.append((minutes, whole_until, last, _is_in_divided_hour(minutes, step, days)))
    ranges.append((HOURS, first, whole_until, "true"))

    rows = pa.concat_tables(
        _query_buckets(snapshot, table, (devices, low, high), step, names, days, condition)
        for table, low, high, condition in ranges
        if low < high
    )
    aggregates = [("count", "sum"), ("sum", "sum"), ("min", "min"), ("max", "max")]
    merged = rows.group_by(["device", "name", "at"], use_threads=False).aggregate(aggregates)
    merged = merged.rename_columns(rows.column_names).sort_by("at")
    if days is None:
        return merged
    return merged.set_column(merged.column_names.index("at"), "at", days.convert_to_unix(merged["at"]))


def _is_in_divided_hour(table: str, step: int, days: LocalDays) -> str:
    """Return SQL that is true for the rows of those hours of UTC in which one bucket ends and the next begins."""
    hour = f"(epoch_us({_AGGREGATE_SQL[table][0]}) // {_HOUR_S}000000 * {_HOUR_S})"
    return f"(({days.build_local_seconds(hour)} + {step}) % {step} > {step - _HOUR_S})"


def query_last_values(snapshot: InternalSnapshot, device: str) -> list[dict[str, Any]]:
    """Return the latest value (number or text) of each reading of `device`, with its time in Unix seconds."""
    values: list[dict[str, Any]] = []
    for table in (snapshot.get_source(_MINUTES), "readings_text"):
        if table not in snapshot.tables:
            continue
        newest = _query_newest_per_file(snapshot, table, device).flatten()
        newest = newest.rename_columns(["name", *_ORDER_COLUMNS, "value"]).sort_by(
            [(name, "ascending") for name in _ORDER_COLUMNS]
        )
        last = {row["name"] or "": row for row in newest.to_pylist()}
        last |= _query_readings_ahead(snapshot, _ROWS if table == _MINUTES else table, device)
        values += [
            {"name": name, "value": finite_or_none(last[name]["value"]), "at": finite_or_none(last[name]["ts"])}
            for name in sorted(last)
        ]
    return values


def _query_newest_per_file(snapshot: InternalSnapshot, table: str, device: str) -> pa.Table:
    """Return the name and the newest row of each reading in each file."""
    prefix, value = ("last_", "last") if table == _MINUTES else ("", "value")
    order_fields = ", ".join(f"'{name}': {prefix}{name}" for name in _ORDER_COLUMNS[1:])
    columns = f"name, max({{'ts': epoch({prefix}ts), {order_fields}, 'value': {value}}}) AS newest"
    if table == _ROWS:
        return _query_with_summaries(snapshot, table, device, columns, "value IS NOT NULL AND unset_clock IS NULL")
    relation = snapshot.relation(table, [("device", "=", device)])
    return query_per_file(relation, snapshot.files(table), columns, "device = ?", [device], _LIMITS)


def _query_with_summaries(snapshot: InternalSnapshot, table: str, device: str, columns: str, where: str) -> pa.Table:
    """Run `query_per_file()` on a device's rows. Of a file with a summary, only the candidates of `latest` are read."""
    summaries = snapshot.summaries(table)
    relation = snapshot.relation(table, [("device", "=", device)])
    files = [summaries.get(file, file) for file in relation.files or []]
    relation = replace(relation, name=f"{table}_summarized", files=files, evolved=True)
    live = [summaries.get(file, file) for file in snapshot.files(table)]
    return query_per_file(relation, live, columns, f"device = ? AND {where}", [device], _LIMITS)


def _query_readings_ahead(snapshot: InternalSnapshot, table: str, device: str) -> dict[str, dict[str, Any]]:
    """Return the row of `latest` for each reading that has a row from the future. Minutes have no arrival times."""
    # Few devices have such a row, and this check is cached for each file.
    if not _query_with_summaries(snapshot, table, device, "name", IS_AHEAD_SQL).num_rows:
        return {}
    files = snapshot.relation(table, [("device", "=", device)]).files or []
    relations, candidates = build_candidates(snapshot, table, files, [device])
    sql = f"""SELECT name, first({{'value': value, 'ts': epoch({SEEN_AT_SQL})}} ORDER BY {WINNER_FIRST}) AS winner
        FROM ({candidates}) WHERE value IS NOT NULL AND unset_clock IS NULL
        GROUP BY name HAVING bool_or({IS_AHEAD_SQL})"""  # noqa: S608 - constants
    return {
        row["name"] or "": row["winner"] for row in run_query(relations, sql, None, _LIMITS, is_checked=True).dicts()
    }


def finite_or_none(value: Any) -> Any:
    """Replace NaN and infinities with None, because JSON cannot represent them."""
    return None if isinstance(value, float) and not math.isfinite(value) else value
