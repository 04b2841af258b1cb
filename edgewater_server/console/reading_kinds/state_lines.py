"""Query the states that a chart draws as lines. Those with too many numbers for `time_in_state` come from minutes.

Of such a state, each minute's last number holds until the next minute's first. The minute's other numbers share the
time between its first and its last equally. That is exact for up to two numbers in a minute, and for regular ones.

Limits: in a state that comes from minutes, an `unavailable` between two numbers of one minute is not seen. Hours have
no last value, so a state is unknown where its minutes have expired.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from edgewater.protocol.streams import MINUTES, READINGS, READINGS_TEXT
from edgewater_server.console.device_data.device_history import finite_or_none, query_lines
from lake.query.macros.series_spans import is_unavailable
from lake.snapshots.internal_snapshot import InternalSnapshot

from .macro_input import CONTEXT_S, Reading, Series, find_start, select_partials
from .periods import Period, Window, list_windows, query_rows
from .states import query_states

EXACT_NUMBERS_MAX = 20_000
"""With steps of an hour or more, a series with more numbers in the period comes from minutes."""
EXACT_NUMBERS_SHORT_STEPS_MAX = 250_000
"""The same for shorter steps of whole minutes, in which the error of one minute is easier to see."""
_US = 1_000_000
_HALF_DAY_S = 43_200


def query_state_lines(
    snapshot: InternalSnapshot, series: Series, period: Period, step_s: int
) -> dict[Reading, dict[str, Any]]:
    """Return the same as `query_states()`, but the `durations` of a state that comes from minutes name no values."""
    start_s = find_start(snapshot, period, [MINUTES, READINGS_TEXT])
    dense = _find_dense_readings(snapshot, series, period, step_s, start_s)
    others = [reading for reading in series.readings if reading not in dense]
    histories = query_states(snapshot, replace(series, readings=others), period, step_s)

    windows = list_windows(snapshot, period, f"{step_s} seconds") if dense else []
    for reading in dense:  # One at a time, so that twelve need no more memory than one.
        rows = query_rows(snapshot, _build_sql(snapshot, Series([reading]), start_s, windows))
        histories[reading] = _describe_history({row["place"]: row for row in rows}, windows, period)
    return {reading: histories[reading] for reading in series.readings}


def _find_dense_readings(
    snapshot: InternalSnapshot, series: Series, period: Period, step_s: int, start_s: float
) -> set[Reading]:
    """Return the readings that have too many numbers, and no text that is a state."""
    if series.stream or not series.readings or step_s % 60 or not period.length_s:
        return set()

    numbers_max = EXACT_NUMBERS_MAX if step_s >= 3600 else EXACT_NUMBERS_SHORT_STEPS_MAX
    counts = _count_numbers(snapshot, series, max(period.start_s, start_s), period.end_s)
    dense = {reading for reading, count in counts.items() if count > numbers_max}
    if not dense:
        return dense

    sql = f"""SELECT DISTINCT device, name FROM ({_select_texts(series, start_s, period.end_s)})
        WHERE NOT {is_unavailable("value")}"""
    return dense - {(row["device"], row["name"]) for row in query_rows(snapshot, sql)}


def _count_numbers(snapshot: InternalSnapshot, series: Series, start_s: float, end_s: float) -> dict[Reading, int]:
    """Count the numbers of the minutes in a range. A view would read each of them, so it leaves that to the hours."""
    if not snapshot.minutes_are_view:
        sql = f'SELECT device, name, sum("count") AS n FROM ({select_partials(series, start_s, end_s)}) GROUP BY ALL'
        return {(row["device"], row["name"]): row["n"] for row in query_rows(snapshot, sql)}

    start, end = _round_up(start_s), _round_up(end_s)
    if start >= end:
        return {}
    devices = sorted({device for device, _ in series.readings})
    names = sorted({name for _, name in series.readings})
    _, lines = query_lines(snapshot, (devices, start, end), _HALF_DAY_S, names, series.readings)
    return {reading: sum(line["count"]) for reading, line in lines.items()}


def _round_up(at_s: float) -> int:
    """Return the start of the first minute that does not begin before `at_s`."""
    return math.ceil(at_s / 60) * 60


def _select_texts(series: Series, start_s: float, end_s: float) -> str:
    return f"""FROM {READINGS_TEXT}
        WHERE value IS NOT NULL AND unset_clock IS NULL AND {series.build_filter("ts", start_s, end_s)}"""


def _compute_minutes(series: Series, start_s: float, end_s: float) -> str:
    """Return the same as `_select_minutes()` from the readings. The view would have a partial row for each of them."""
    start = _round_up(start_s)
    rows = f"""FROM {READINGS}
        WHERE value IS NOT NULL AND unset_clock IS NULL AND {series.build_filter("ts", start, _round_up(end_s))}"""
    # Ordering all rows by (ts, epoch, seq, row) is slow, so only those with a minute's last time are compared.
    return f"""
        WITH totals AS MATERIALIZED (
            SELECT (epoch_us(ts) - {start * _US}) // {60 * _US} AS place, min(ts) AS first_ts, max(ts) AS last_ts,
                count(number) AS "count", sum(number) AS "sum", min(number) AS "min", max(number) AS "max"
            FROM (SELECT ts, if(isnan(value), NULL, value) AS number {rows}) GROUP BY place HAVING "count" > 0
        ), ends AS (
            SELECT ts AS last_ts,
                unnest(max(struct_pack(last_epoch := epoch, last_seq := seq, last_row := "row", "last" := value)))
            FROM ({rows}) SEMI JOIN totals ON ts = totals.last_ts GROUP BY ts
        )
        SELECT make_timestamptz({start * _US} + place * {60 * _US}) AS minute, * EXCLUDE (place)
        FROM totals JOIN ends USING (last_ts)"""


def _select_minutes(series: Series, start_s: float, end_s: float) -> str:
    """Return a SELECT of one series' minutes. Merging is slow, and only those with several partial rows need it."""
    partials = select_partials(series, start_s, end_s)
    divided = f"(SELECT minute FROM ({partials}) GROUP BY minute HAVING count(*) > 1) USING (minute)"
    last = 'last_ts, last_epoch, last_seq, last_row, "last"'
    return f"""
        SELECT minute, first_ts, "count", "sum", "min", "max", {last} FROM ({partials}) ANTI JOIN {divided}
        UNION ALL SELECT minute, min(first_ts), sum("count")::BIGINT, sum("sum"), min("min"), max("max"),
            unnest(max(struct_pack({last})))
        FROM ({partials}) SEMI JOIN {divided} GROUP BY minute"""


def _build_sql(snapshot: InternalSnapshot, series: Series, start_s: float, windows: Sequence[Window]) -> str:
    """Return the query for one series. It has a row for each window with a state, by its `place` in `windows`."""
    end_s = windows[-1].end_s
    starts_us = [round(window.start_s * _US) for window in windows]
    ends_us = [round(window.end_s * _US) for window in windows]

    # A join on overlapping ranges is slow, so a span meets a window in the first cell of time that they share.
    cell_us = round(max(window.end_s - window.start_s for window in windows) * _US)

    def list_cells(from_us: str, to_us: str) -> str:
        first = f"greatest({from_us}, {starts_us[0]}) // {cell_us}"
        return f"unnest(generate_series({first}, least({to_us}, {ends_us[-1]}) // {cell_us}))"

    if snapshot.minutes_are_view:
        materialized, minutes = "MATERIALIZED", _compute_minutes(series, start_s, end_s)
    else:
        materialized, minutes = "NOT MATERIALIZED", _select_minutes(series, start_s, end_s)

    # As in `time_in_state`, NaN and infinities are no states.
    return f"""
        WITH minutes AS {materialized} (
            SELECT *, if(isfinite("last"), "last", "sum" / "count") AS held,
                if("count" > 1, ("sum" - held) / ("count" - 1), held) AS inner_mean
            FROM ({minutes}) WHERE isfinite("sum")
        ), outages AS (
            SELECT ts FROM ({_select_texts(series, start_s, end_s)}) texts
            ANTI JOIN minutes ON epoch_us(minute) = epoch_us(ts) // {60 * _US} * {60 * _US} AND ts >= first_ts
                AND (ts, epoch, seq, "row") < (last_ts, last_epoch, last_seq, last_row)
        ), reports AS (
            SELECT epoch_us(first_ts) AS first_us, epoch_us(last_ts) AS last_us, "min", "max", held, inner_mean
            FROM minutes UNION ALL BY NAME SELECT epoch_us(ts) AS first_us FROM outages
        ), spans AS (
            SELECT *,
                least(lead(first_us) OVER (ORDER BY first_us, held IS NULL), last_us + {CONTEXT_S * _US}) AS end_us
            FROM reports QUALIFY held IS NOT NULL
        ), windows AS (
            SELECT unnest(range({len(windows)})) AS place, unnest({starts_us}) AS from_us, unnest({ends_us}) AS to_us
        ), pieces AS (
            SELECT *, greatest(least(last_us, to_us) - greatest(first_us, from_us), 0) AS inner_us,
                greatest(least(end_us, to_us) - greatest(last_us, from_us), 0) AS held_us
            FROM (SELECT *, {list_cells("first_us", "end_us")} AS cell FROM spans WHERE end_us > {starts_us[0]})
            JOIN (SELECT *, {list_cells("from_us", "to_us")} AS cell FROM windows) USING (cell)
            WHERE cell = greatest(first_us, from_us) // {cell_us}
        )
        SELECT place, sum(inner_us + held_us) / {_US} AS seconds,
            sum(inner_mean * inner_us + held * held_us) / sum(inner_us + held_us) AS mean,
            min(if(inner_us > 0, "min", held)) AS min, max(if(inner_us > 0, "max", held)) AS max
        FROM pieces WHERE inner_us + held_us > 0 GROUP BY place"""


def _describe_history(
    rows: Mapping[int, Mapping[str, float]], windows: Sequence[Window], period: Period
) -> dict[str, Any]:
    steps = []
    for place, window in enumerate(windows):
        step: dict[str, Any] = {"from": window.start_s, "to": window.end_s, "durations": []}
        if row := rows.get(place):
            # Rounding must not move a value that stays on its limit beyond it.
            mean = finite_or_none(row["min"] if row["min"] == row["max"] else row["mean"])
            step |= {"durations": [(None, row["seconds"])], "mean": mean, "min": row["min"], "max": row["max"]}
        steps.append(step)

    known_s = sum(row["seconds"] for row in rows.values())
    durations = [(None, known_s)] if rows else []
    return {"steps": steps, "durations": durations, "unknown_s": round(period.length_s - known_s), "is_numeric": True}
