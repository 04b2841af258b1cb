"""What the lake has of one device: its last values, and its readings over time on a grid of equal steps.

Each step is merged from partial results (count, sum, lowest, highest), never from means, so sums are the same at every
zoom. Steps below a minute come from the rows themselves, where the lake still has them all; steps of hours from the
hours of each file, which are kept.
**Bounds**: POINTS_MAX steps, READINGS_MAX readings, TIMEOUT_S a query, MEMORY_BYTES for all at once.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from lake.query.engine import Limits, run_own
from lake.query.per_file_cache import by_file
from lake.query.raw_rows import stored_as
from lake.snapshot import Snapshot

__all__ = ["POINTS_MAX", "READINGS_MAX", "last_values", "series", "step_for"]

POINTS_MAX = 800
READINGS_MAX = 30
TIMEOUT_S = 20.0
MEMORY_BYTES = 500_000_000
_MINUTE_S = 60
_HOUR_S = 3600
_DAY_S = 86_400
_STEPS = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, _DAY_S)
_LIMITS = Limits(TIMEOUT_S, MEMORY_BYTES)
_MINUTES, _ROWS = "readings_1m", "readings"
_FIGURES = {
    _MINUTES: ("minute", 'sum("count")::BIGINT', 'sum("sum")', 'min("min")', 'max("max")', '"count" > 0'),
    _ROWS: ("ts", "count(*)", "sum(value)", "min(value)", "max(value)", "NOT isnan(value) AND unset_clock IS NULL"),
}
"""Table -> its time, how many values a step has, their sum, the lowest and the highest, and which rows count."""

_PLACE = ("ts", "epoch", "seq", "row")
"""What says which of two readings was the last."""


def step_for(seconds: float, points: int) -> int:
    """The smallest step, in seconds, with which a time has at most `points` of them."""
    least = seconds / points
    return next((step for step in _STEPS if step >= least), math.ceil(least / _DAY_S) * _DAY_S)


def series(
    snapshot: Snapshot, device: str, start_s: float, end_s: float, points: int, names: Sequence[str] = ()
) -> dict[str, Any]:
    """Readings of `device` (`names`, or all) from `start_s` to `end_s`, both moved to whole minutes: for each the
    beginnings of its steps that have values, with `count`, `sum`, `min` and `max`. RejectError: a time that is none."""
    if not 0 <= start_s < end_s <= datetime(9999, 1, 1, tzinfo=UTC).timestamp():
        raise RejectError("the chart's time must begin before it ends, and lie between the years 1970 and 9999")
    start, end = math.floor(start_s / _MINUTE_S) * _MINUTE_S, math.ceil(end_s / _MINUTE_S) * _MINUTE_S
    step = step_for(end - start, max(1, min(points, POINTS_MAX)))
    if step < _HOUR_S:
        steps = _steps(snapshot, _MINUTES, (device, start, end), max(step, _MINUTE_S), names)
    else:
        steps = _long_steps(snapshot, (device, start, end), step, names)
    if step < _MINUTE_S:
        fine = _steps(snapshot, _ROWS, (device, start, end), step, names)
        if pc.sum(fine["count"]) == pc.sum(steps["count"]):
            steps = fine
        else:
            step = _MINUTE_S  # rows that were removed, or came before there were minutes
    found: dict[str, dict[str, Any]] = {}
    for row in steps.to_pylist():
        one = found.setdefault(row["name"] or "", {"at": [], "count": [], "sum": [], "min": [], "max": []})
        for key, values in one.items():
            values.append(row[key] if key in ("at", "count") else _finite(row[key]))
    shown = [{"name": name, **found[name]} for name in sorted(found)]
    return {
        "from": start,
        "to": end,
        "step": step,
        "readings": shown[:READINGS_MAX],
        "more": max(0, len(shown) - READINGS_MAX),
    }


def _steps(snapshot: Snapshot, table: str, what: tuple[str, int, int], step: int, names: Sequence[str]) -> pa.Table:
    device, start, end = what[0], *(datetime.fromtimestamp(at, UTC) for at in what[1:])
    time, counts = _FIGURES[table][0], _FIGURES[table][-1]
    relation = snapshot.relation(table, [("device", "=", device), (time, ">=", start), (time, "<", end)])
    wanted = f"AND name IN ({', '.join('?' * len(names))})" if names else ""
    sql = (
        f"SELECT {_columns(table, step)} FROM {stored_as(relation)} "  # noqa: S608 - constants
        f"WHERE device = ? AND {time} >= ? AND {time} < ? AND {counts} {wanted} GROUP BY ALL ORDER BY ALL"
    )
    return run_own(relation, sql, [device, start, end, *names], _LIMITS).arrow()


def _columns(table: str, step: int) -> str:
    time, count, total, low, high, _ = _FIGURES[table]
    at = f"(floor(epoch({time}) / {step}) * {step})::BIGINT"
    return f"name, {at} AS at, {count} AS count, {total} AS sum, {low} AS min, {high} AS max"


def _long_steps(snapshot: Snapshot, what: tuple[str, int, int], step: int, names: Sequence[str]) -> pa.Table:
    """Steps of hours: merged from whole hours, and from minutes where `what` begins or ends within an hour."""
    device, start, end = what
    first = min(math.ceil(start / _HOUR_S) * _HOUR_S, end)
    last = max(math.floor(end / _HOUR_S) * _HOUR_S, first)
    pieces = ((start, first, _MINUTE_S), (first, last, _HOUR_S), (last, end, _MINUTE_S))
    rows = pa.concat_tables([_kept(snapshot, device, *piece) for piece in pieces if piece[0] < piece[1]])
    if names:
        rows = rows.filter(pc.is_in(rows["name"], pa.array(names, pa.string())))
    rows = rows.set_column(1, "at", pc.multiply(pc.divide(rows["at"], step), step))
    figures = [("count", "sum"), ("sum", "sum"), ("min", "min"), ("max", "max")]
    merged = rows.group_by(["name", "at"], use_threads=False).aggregate(figures)
    return merged.rename_columns(rows.column_names).sort_by("at")


def _kept(snapshot: Snapshot, device: str, start: int, end: int, step: int) -> pa.Table:
    """Steps of the minute table from each file; kept are the hours of all times, and the minutes of a single hour."""
    hour = start // _HOUR_S * _HOUR_S
    between = [datetime.fromtimestamp(at, UTC) for at in (hour, end if step == _HOUR_S else hour + _HOUR_S)]
    within = [("minute", ">=", between[0]), ("minute", "<", between[1])]
    relation = snapshot.relation(_MINUTES, [("device", "=", device), *within])
    where, parameters = f"device = ? AND {_FIGURES[_MINUTES][-1]}", list[object]([device])
    if step < _HOUR_S:
        where, parameters = f"{where} AND minute >= ? AND minute < ?", [device, *between]
    steps = by_file(relation, snapshot.files(_MINUTES), _columns(_MINUTES, step), where, parameters, _LIMITS)
    return steps.filter(pc.and_(pc.greater_equal(steps["at"], start), pc.less(steps["at"], end)))


def last_values(snapshot: Snapshot, device: str) -> list[dict[str, Any]]:
    """Of each reading of `device` the last value, a number or text, and when it was measured (Unix seconds)."""
    found: list[dict[str, Any]] = []
    for table, prefix, value in ((_MINUTES, "last_", "last"), ("readings_text", "", "value")):
        if table not in snapshot.tables:
            continue
        places = ", ".join(f"'{name}': {prefix}{name}" for name in _PLACE[1:])
        columns = f"name, max({{'ts': epoch({prefix}ts), {places}, 'value': {value}}}) AS newest"
        relation = snapshot.relation(table, [("device", "=", device)])
        newest = by_file(relation, snapshot.files(table), columns, "device = ?", [device], _LIMITS).flatten()
        newest = newest.rename_columns(["name", *_PLACE, "value"]).sort_by([(name, "ascending") for name in _PLACE])
        last = {row["name"] or "": row for row in newest.to_pylist()}
        found += [
            {"name": name, "value": _finite(last[name]["value"]), "at": _finite(last[name]["ts"])}
            for name in sorted(last)
        ]
    return found


def _finite(value: Any) -> Any:
    """JSON has no NaN and no infinities."""
    return None if isinstance(value, float) and not math.isfinite(value) else value
