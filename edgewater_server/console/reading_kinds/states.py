"""Query how long each state lasted in the windows of a period, with `time_in_state`.

Limits: a series' STATES_MAX longest states keep their names, and the others count as one, whose name is None.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from edgewater_server.console.device_data.device_history import finite_or_none
from lake.snapshots.internal_snapshot import InternalSnapshot

from .macro_input import Reading, Series, select_state_rows
from .periods import Period, Window, list_windows, query_rows

STATES_MAX = 12
TEXT_CHARACTERS_MAX = 200

_Rows = list[dict[str, Any]]


def query_states(
    snapshot: InternalSnapshot, series: Series, period: Period, step_s: int
) -> dict[Reading, dict[str, Any]]:
    """Return each series' `steps`, the `durations` of its states, and the time `unknown_s` without a state.

    A step has `from`, `to` and its own `durations`. If the series `is_numeric`, a step with a state also has the
    time-weighted `mean`, `min` and `max`.
    """
    if not series.readings:
        return {}

    every = f"{step_s} seconds"
    rows_by_reading: dict[Reading, dict[float, _Rows]] = defaultdict(lambda: defaultdict(list))
    for row in query_rows(snapshot, _build_sql(snapshot, series, period, every)):
        rows_by_reading[row["device"], row["name"]][row["key"]].append(row)

    windows = list_windows(snapshot, period, every)
    return {reading: _describe_states(rows_by_reading[reading], windows, period) for reading in series.readings}


def _build_sql(snapshot: InternalSnapshot, series: Series, period: Period, every: str) -> str:
    return f"""
        WITH reports AS ({select_state_rows(snapshot, series, period)}),
        durations AS (
            SELECT *, try_cast(state AS DOUBLE) AS number,
                sum(duration_s) OVER (PARTITION BY device, name, state) AS total_s
            FROM time_in_state(reports, {period.build_arguments(every)})
        ), ranked AS (
            SELECT *, dense_rank() OVER (PARTITION BY device, name ORDER BY total_s DESC, state) AS place FROM durations
        )
        SELECT device, name, epoch(window_start) AS key,
            CASE WHEN place <= {STATES_MAX} THEN left(state, {TEXT_CHARACTERS_MAX}) END AS label,
            sum(duration_s) AS seconds, bool_and(coalesce(isfinite(number), false)) AS is_numeric,
            sum(number * duration_s) AS integral, min(number) AS min, max(number) AS max
        FROM ranked GROUP BY ALL ORDER BY label"""  # noqa: S608 - constants


def _describe_states(rows: Mapping[float, _Rows], windows: Sequence[Window], period: Period) -> dict[str, Any]:
    all_rows = [row for window_rows in rows.values() for row in window_rows]
    is_numeric = bool(all_rows) and all(row["is_numeric"] for row in all_rows)
    totals: dict[str | None, float] = defaultdict(float)
    for row in all_rows:
        totals[row["label"]] += row["seconds"]

    return {
        "steps": [_describe_step(window, rows.get(window.key, []), is_numeric=is_numeric) for window in windows],
        "durations": sorted(totals.items(), key=lambda item: -item[1]),
        "unknown_s": round(period.length_s - sum(totals.values())),
        "is_numeric": is_numeric,
    }


def _describe_step(window: Window, rows: _Rows, *, is_numeric: bool) -> dict[str, Any]:
    durations = [(row["label"], row["seconds"]) for row in rows]
    step = {"from": window.start_s, "to": window.end_s, "durations": durations}
    if not (is_numeric and rows):
        return step

    lowest = min(row["min"] for row in rows)
    highest = max(row["max"] for row in rows)
    mean = sum(row["integral"] for row in rows) / sum(row["seconds"] for row in rows)
    # Rounding must not move a value that stays on its limit beyond it.
    return {**step, "mean": lowest if lowest == highest else finite_or_none(mean), "min": lowest, "max": highest}
