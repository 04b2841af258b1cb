"""Select the rows that a chart gives to `counter_increase`, from the hours that `counter_hours.py` has chosen.

A declared counter keeps every reading within the margin of an event, so that its verdicts are those of the raw rows.
Elsewhere, and for an undeclared counter, the ends of a *stretch* stand for the minutes in which the counter only rises.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

from __future__ import annotations

from collections.abc import Mapping

from edgewater_server.console.devices.local_days import LocalDays
from lake.derived.hours_definition import find_minutes_cutoff
from lake.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_literal

from .counter_hours import HOUR_S, NeededHours, build_change_count, build_event_test
from .macro_input import Reading, Series, round_down, select_minutes, select_numbers, select_partials
from .periods import Period, format_time

__all__ = ["select_counter_rows"]

_ONLY_RISES = """lag("max") OVER stretch <= "first" AND "first" = "min"
    AND "max" = "last" AND "last" <= lead("min") OVER stretch"""
_HAS_FALL = 'arg_min("first", first_ts) != min("min") OR arg_max("last", last_ts) != max("max")'
_HOUR = f"epoch_us(minute) // {HOUR_S}000000"


def select_counter_rows(
    snapshot: InternalSnapshot, hours: Mapping[Reading, NeededHours], period: Period, margin: int | None
) -> str:
    """Return a SELECT of the numbers in `hours`. With a `margin`, that many changes around each event are complete."""
    series = Series(list(hours))
    start_s = max(min(item.all[0] for item in hours.values()) * HOUR_S, find_minutes_cutoff(snapshot) / 1e6)
    end_s = (max(item.all[-1] for item in hours.values()) + 1) * HOUR_S
    all_hours = _select_hour_list({reading: item.all for reading, item in hours.items()})
    partials = f"""FROM ({select_partials(series, start_s, end_s)})
        WHERE (device, name, {_HOUR}) IN ({all_hours})"""

    is_inside = f"minute >= {format_time(period.start_s)} AND minute < {format_time(period.end_s)}"
    stretch = f"{round_down('minute', str(_choose_stretch(snapshot, period)))}, {is_inside}"
    if margin is None:
        return select_numbers(series, select_minutes(partials, stretch, _ONLY_RISES), (start_s, end_s), _HAS_FALL)

    eventful_hours = _select_hour_list({reading: item.eventful for reading, item in hours.items()})
    marked = _mark_margins(partials, eventful_hours, margin)
    minutes = select_minutes(marked, stretch, f"{_ONLY_RISES} AND NOT is_near")
    return select_numbers(series, minutes, (start_s, end_s), "bool_or(is_near)")


def _select_hour_list(hours: Mapping[Reading, list[int]]) -> str:
    # A text is parsed much faster than a list of thousands of literals.
    rows = ", ".join(
        f"({quote_literal(device)}, {quote_literal(name)}, '{numbers}')" for (device, name), numbers in hours.items()
    )
    return f"SELECT device, name, unnest(hours::BIGINT[]) FROM (VALUES {rows}) listed(device, name, hours)"


def _mark_margins(partials: str, eventful_hours: str, margin: int) -> str:
    """Return a SELECT of the `partials` with `is_near`, which is true within `margin` changes of an event."""
    in_order = "WINDOW series AS (PARTITION BY device, name ORDER BY first_ts)"
    has_fall = '"first" <> "min" OR "last" <> "max" OR lag("max") OVER series > "min"'
    # The rise over skipped hours would look like a leap.
    has_leap = f"{build_event_test('series')} AND (device, name, {_HOUR}) IN ({eventful_hours})"
    steps = f"""SELECT *, "max" - coalesce(lag("max") OVER series, "min") AS rise,
            {build_change_count("series")} AS changes
        FROM ({partials}) {in_order}"""
    judged = f"""SELECT *, sum(changes) OVER series AS place, {has_fall} OR ({has_leap}) AS is_event
        FROM ({steps}) {in_order}"""
    return f"""SELECT *, bool_or(is_event) OVER (
            PARTITION BY device, name ORDER BY place RANGE BETWEEN {margin} PRECEDING AND {margin} FOLLOWING) AS is_near
        FROM ({judged})"""


def _choose_stretch(snapshot: InternalSnapshot, period: Period) -> int:
    """Return the seconds of which only the ends are needed while a counter rises. No bar begins within them."""
    if period.length_s <= 86_400:
        return 300
    if period.length_s <= 100 * 86_400:
        return 900
    return 3600 if LocalDays(snapshot.timezone, int(period.start_s), int(period.end_s)).has_whole_hours else 900
