"""Select the rows that a chart gives to `counter_increase`, from the hours that `counter_hours.py` has chosen.

A declared counter keeps every reading within the margin of an event, so that its verdicts are those of the raw rows.
Elsewhere, and for an undeclared counter, the ends of a *stretch* stand for the minutes in which the counter only rises.

Hours and minutes have no `received_at`. So where a corrected clock has left overtaken rows, raw rows replace them.

Limits: overtaken rows count once they have expired from `readings`.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

from collections.abc import Mapping, Sequence

from edgewater.protocol.streams import READINGS
from edgewater_server.console.device_data.local_days import LocalDays
from lake.derived.hours_definition import find_minutes_cutoff
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.future_rows import AHEAD_US, IS_AHEAD_SQL
from lake.tables.sql_quoting import quote_literal

from .counter_events import HOUR_S, STEP_COLUMNS, RuleNeeds, build_doubling_test
from .counter_hours import NeededHours
from .macro_input import Reading, Series, round_down, select_minutes, select_numbers, select_partials
from .periods import Period, format_time

_ONLY_RISES = """lag("max") OVER stretch <= "first" AND "first" = "min"
    AND "max" = "last" AND "last" <= lead("min") OVER stretch"""
_HAS_FALL = 'arg_min("first", first_ts) != min("min") OR arg_max("last", last_ts) != max("max")'
_HOUR = f"epoch_us(minute) // {HOUR_S}000000"


def select_counter_rows(
    snapshot: InternalSnapshot, hours: Mapping[Reading, NeededHours], period: Period, needs: RuleNeeds
) -> str:
    """Return a SELECT of the numbers that a rule needs from the counters' `hours`."""
    series = Series(list(hours))
    start_s = max(min(item.detailed[0] for item in hours.values()) * HOUR_S, find_minutes_cutoff(snapshot) / 1e6)
    end_s = (max(item.detailed[-1] for item in hours.values()) + 1) * HOUR_S
    detailed = _select_items({reading: item.detailed for reading, item in hours.items()}, "BIGINT")
    partials = f"FROM ({select_partials(series, start_s, end_s)}) WHERE (device, name, {_HOUR}) IN ({detailed})"

    is_inside = f"minute >= {format_time(period.start_s)} AND minute < {format_time(period.end_s)}"
    stretch = f"{round_down('minute', str(_choose_stretch(snapshot, period)))}, {is_inside}"
    if not needs.is_exact:
        numbers = select_numbers(series, select_minutes(partials, stretch, _ONLY_RISES), (start_s, end_s), _HAS_FALL)
        return _add_arrivals(f"SELECT *, 60 AS slot_s FROM ({numbers})", series, start_s, end_s)

    eventful = _select_items({reading: item.eventful for reading, item in hours.items()}, "BIGINT")
    is_calm = f"{_ONLY_RISES} AND NOT is_near AND NOT ({build_doubling_test('stretch')})"
    minutes = select_minutes(_mark_margins(partials, eventful, needs), stretch, is_calm)
    numbers = select_numbers(series, minutes, (start_s, end_s), "bool_or(is_near)")

    # No edge and no event is next to a sample, so its time within the hour does not matter.
    samples = _select_items({reading: item.samples for reading, item in hours.items()}, "DOUBLE[]")
    outline = f"""SELECT *, 60 AS slot_s FROM ({numbers}) UNION ALL BY NAME
        SELECT device, name, to_timestamp((item[1] + 0.5) * {HOUR_S}) AS ts, item[2] AS value, {HOUR_S} AS slot_s
        FROM ({samples})"""
    sample_ends_s = [(hour + 1) * HOUR_S for item in hours.values() for hour, _ in item.samples]
    return _add_arrivals(outline, series, start_s, max([end_s, *sample_ends_s]))


def _add_arrivals(outline: str, series: Series, start_s: float, end_s: float) -> str:
    """Return a SELECT of the numbers in `outline`, with `received_at` wherever the macro may skip a row for it.

    Each number stands for the `slot_s` seconds in which it lies. Raw rows replace the numbers of each minute that may
    have an overtaken row, and of the minute with the latest arrival before it.
    """
    raw_rows = f"""SELECT device, name, ts, epoch, seq, "row", value, received_at, {round_down("ts", "60")} AS at_s
        FROM {READINGS} WHERE unset_clock IS NULL AND isfinite(value) AND {series.build_filter("ts", start_s, end_s)}"""
    # Overtaken rows show as falls. Without a fall no raw row is read, and without a fast clock none is grouped.
    falling = """SELECT device, name FROM outline
        QUALIFY value < lag(value) OVER (PARTITION BY device, name ORDER BY ts, epoch, seq, "row")"""
    fast = f"""SELECT DISTINCT device, name FROM ({raw_rows}) SEMI JOIN ({falling}) USING (device, name)
        WHERE {IS_AHEAD_SQL}"""
    arrivals = f"""SELECT device, name, at_s, max(epoch_us(received_at)) AS last_us,
            min(epoch_us(received_at)) FILTER ({IS_AHEAD_SQL}) AS first_ahead_us
        FROM ({raw_rows}) SEMI JOIN ({fast}) USING (device, name) GROUP BY device, name, at_s"""
    # The rows of one minute of a steady clock arrive within about a minute.
    disordered = f"""SELECT device, name, [at_s, arg_max(at_s, last_us) OVER earlier] AS minutes FROM ({arrivals})
        WINDOW earlier AS (PARTITION BY device, name ORDER BY at_s ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
        QUALIFY first_ahead_us < greatest(max(last_us) OVER earlier, last_us - {2 * AHEAD_US})"""
    slots = f"""SELECT device, name, slot_s, at_s // slot_s * slot_s AS at_s
        FROM replaced, (VALUES (60), ({HOUR_S})) lengths(slot_s)"""
    return f"""
        WITH outline AS MATERIALIZED ({outline}),
        replaced AS MATERIALIZED (SELECT device, name, unnest(minutes) AS at_s FROM ({disordered}))
        SELECT * EXCLUDE (slot_s, at_s) FROM (SELECT *, {round_down("ts", "slot_s")} AS at_s FROM outline)
            ANTI JOIN ({slots}) USING (device, name, slot_s, at_s)
        UNION ALL BY NAME SELECT * EXCLUDE (at_s) FROM ({raw_rows}) SEMI JOIN replaced USING (device, name, at_s)"""


def _select_items(lists: Mapping[Reading, Sequence[object]], item_type: str) -> str:
    """Return a SELECT of `device`, `name`, and each `item` of their list of numbers."""
    # A text is parsed much faster than a list of thousands of literals.
    rows = ", ".join(
        f"({quote_literal(device)}, {quote_literal(name)}, '{items}')" for (device, name), items in lists.items()
    )
    return f"SELECT device, name, unnest(items::{item_type}[]) AS item FROM (VALUES {rows}) lists(device, name, items)"


def _mark_margins(partials: str, eventful_hours: str, needs: RuleNeeds) -> str:
    """Return a SELECT of the `partials` with `is_near`, which is true within the margin of an event."""
    in_order = "WINDOW series AS (PARTITION BY device, name ORDER BY at_s)"
    has_fall = '"first" <> "min" OR "last" <> "max" OR lost IS NOT NULL'
    # The rise over skipped hours would look like a leap.
    has_event = f"({needs.is_event}) AND (device, name, {_HOUR}) IN ({eventful_hours})"
    steps = f"SELECT *, {STEP_COLUMNS} FROM (SELECT *, epoch(first_ts) AS at_s FROM ({partials})) {in_order}"
    judged = f"""SELECT *, (sum(changes) OVER series)::BIGINT AS place,
            ({has_fall} OR ({has_event})) IS TRUE AS is_event
        FROM ({steps}) {in_order}"""
    reach = needs.margin + 2  # The event's own minute has up to two changes.
    earlier, later = (f"{step}(if(is_event, place, NULL) IGNORE NULLS) OVER series" for step in ("lag", "lead"))
    return f"""SELECT *, is_event OR (least(place - {earlier}, {later} - place) <= {reach}) IS TRUE AS is_near
        FROM ({judged}) {in_order}"""


def _choose_stretch(snapshot: InternalSnapshot, period: Period) -> int:
    """Return the seconds of which only the ends are needed while a counter rises. No bar begins within them."""
    if period.length_s <= 86_400:
        return 300
    if period.length_s <= 100 * 86_400:
        return 900
    return 3600 if LocalDays(snapshot.timezone, int(period.start_s), int(period.end_s)).has_whole_hours else 900
