"""Query what counters have counted in each local hour, day or month of a period, with `counter_increase`.

Guarantees: what is not known is None, never 0.
"""

from __future__ import annotations

import bisect
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from edgewater_server.console.devices.device_history import finite_or_none
from lake.internal_snapshot import InternalSnapshot

from .macro_input import Reading, Series, select_counter_rows
from .periods import Period, Window, format_time, list_windows, query_rows

__all__ = ["choose_bar_width", "query_use"]

BARS_MAX = 800
_HOUR_S = 3600
_DAY_S = 86_400
_PENDING_MAX_S = _HOUR_S
"""The time since a counter's last reading is no gap for this long, because the next reading will cover it."""
_INTERVALS = {"5 minutes": "5 minutes", "hour": "1 hour", "day": "1 day", "month": "1 month"}
_NEAR_S = {"5 minutes": 150, "hour": 900, "day": _HOUR_S, "month": _HOUR_S}
_SPREAD_SHARE_MAX = 0.02
"""A use is an estimate if more than this share of it was spread over an end that has no reading within _NEAR_S."""

_Point = list[float]
"""The time and the value of a reading."""


def choose_bar_width(length_s: float, requested: str = "") -> str:
    """Return the `requested` width, or a wider one if that would give more than BARS_MAX bars, or else a usual one."""
    if not requested:
        longest_ranges = {"5 minutes": 3 * _HOUR_S, "hour": 4 * _DAY_S, "day": 100 * _DAY_S}
    elif requested == "hour":
        longest_ranges = {"hour": BARS_MAX * _HOUR_S, "day": BARS_MAX * _DAY_S}
    elif requested == "day":
        longest_ranges = {"day": BARS_MAX * _DAY_S}
    else:
        longest_ranges = {}
    return next((width for width, longest_s in longest_ranges.items() if length_s <= longest_s), "month")


def query_use(snapshot: InternalSnapshot, series: Series, period: Period, width: str) -> dict[Reading, dict[str, Any]]:
    """Return each counter's `bars`, its `total`, and the time `unknown_s` that the total leaves out.

    A bar has `from`, `to`, `use`, and a `quality`: measured, estimated, partial or unknown. Rows outside of the
    time range `needed` cannot change a counter's answer.
    """
    if not series.readings:
        return {}

    every = _INTERVALS[width]
    rows_by_reading: dict[Reading, list[dict[str, Any]]] = defaultdict(list)
    for row in query_rows(snapshot, _build_sql(snapshot, series, period, every)):
        rows_by_reading[row["device"], row["name"]].append(row)

    windows = list_windows(snapshot, period, every)
    return {reading: _describe_use(rows_by_reading[reading], windows, period, width) for reading in series.readings}


def _build_sql(snapshot: InternalSnapshot, series: Series, period: Period, every: str) -> str:
    """Return a SELECT of each window's increase, and of further rows with the readings next to the windows' ends."""
    # Local windows are slow to compute, so `sampled` first reduces the rows. All windows begin at full five minutes.
    return f"""
        WITH numbers AS MATERIALIZED ({select_counter_rows(snapshot, series, period)}),
        sampled AS (
            SELECT device, name, min(ts) AS first_ts, max(ts) AS last_ts,
                arg_min(value, ts) AS first_value, arg_max(value, ts) AS last_value,
                (ts >= {format_time(period.start_s)})::INT + (ts >= {format_time(period.end_s)})::INT AS side
            FROM numbers WHERE isfinite(value) GROUP BY device, name, side, epoch_us(ts) // 300000000
        )
        SELECT device, name, epoch(window_start) AS key, increase, covered_s
        FROM counter_increase(numbers, {period.build_arguments(every)})
        UNION ALL BY NAME
        SELECT device, name, [min([epoch(first_ts), first_value]), max([epoch(last_ts), last_value])] AS points
        FROM sampled GROUP BY device, name, side,
            CASE WHEN side = 1 THEN time_bucket(INTERVAL '{every}', first_ts, current_setting('TimeZone')) END"""  # noqa: S608 - constants


def _describe_use(rows: list[dict[str, Any]], windows: Sequence[Window], period: Period, width: str) -> dict[str, Any]:
    increases = {row["key"]: row for row in rows if finite_or_none(row["increase"]) is not None}
    points = sorted(point for row in rows for point in row["points"] or ())
    last_at = points[-1][0] if points else None
    due_until_s = period.end_s
    if period.is_open and last_at is not None and period.end_s - last_at <= _PENDING_MAX_S:
        due_until_s = last_at

    def is_estimate(use: float | None, span: Window | Period) -> bool:
        spread = sum(_measure_spread(points, at_s, _NEAR_S[width]) for at_s in (span.start_s, span.end_s))
        return use is not None and spread > _SPREAD_SHARE_MAX * abs(use)

    bars = []
    unknown_s = 0
    for window in windows:
        row = increases.get(window.key, {})
        use = _round_use(row.get("increase"))
        missing_s = max(0, round(min(window.end_s, due_until_s) - window.start_s - row.get("covered_s", 0)))
        quality = _rate_bar(use, missing_s, is_estimate=is_estimate(use, window))
        bars.append({"from": window.start_s, "to": window.end_s, "use": use, "quality": quality})
        unknown_s += missing_s

    total = _round_use(sum(row["increase"] for row in increases.values())) if increases else None
    return {
        "every": width,
        "bars": bars,
        "total": total,
        "unknown_s": unknown_s,
        "is_estimated": is_estimate(total, period),
        "last_at": last_at,
        "needed": (period.start_s - 30 * _DAY_S, period.end_s + 30 * _DAY_S),
    }


def _measure_spread(points: Sequence[_Point], at_s: float, near_s: float) -> float:
    """Return about how much use is assumed between a time and the closest reading, or 0 if that is within `near_s`."""
    index = bisect.bisect_left(points, [at_s])
    if index in (0, len(points)):
        return 0

    before_s, before = points[index - 1]
    after_s, after = points[index]
    distance_s = min(at_s - before_s, after_s - at_s)
    if distance_s <= near_s:
        return 0
    rise = after - before if after >= before else after
    return rise * distance_s / (after_s - before_s)


def _round_use(use: float | None) -> float | None:
    """Remove the noise of subtracting and spreading, so that a count of pieces stays whole."""
    return None if finite_or_none(use) is None else float(f"{use:.10g}")


def _rate_bar(use: float | None, missing_s: int, *, is_estimate: bool) -> str:
    if use is None:
        return "unknown"
    if missing_s:
        return "partial"
    return "estimated" if is_estimate else "measured"
