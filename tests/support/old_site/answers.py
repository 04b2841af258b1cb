"""Compare the site's tables with the truth."""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.support.old_site.project import GRACE, RETENTION
from tests.support.old_site.site import OldSite
from tests.support.old_site.truth import (
    BOILER,
    DAY,
    HOUR,
    INVERTER,
    METERS,
    PRESS,
    TOO_HOT,
    YIELDS,
    Reading,
    day_of,
    round_down,
    start_of,
    summarize,
)

_MINUTE = timedelta(minutes=1)


def find_billed_days(site: OldSite) -> dict[tuple[str, datetime], tuple[int, float]]:
    """Return the count and the highest total of each meter and day, of the rows that came before the day closed."""

    def is_on_time(reading: Reading) -> bool:
        closed_at = start_of(day_of(reading.ts) + DAY) + GRACE
        return reading.received_at <= closed_at <= site.truth.end

    readings = filter(is_on_time, site.truth.select(name="energy"))
    days = summarize(readings, lambda reading: (reading.device, start_of(day_of(reading.ts))))
    return {key: (summary.count, summary.max) for key, summary in days.items()}


def _query_history(site: OldSite, columns: str, table: str, time: str) -> list[tuple[Any, ...]]:
    """Return the sorted rows up to the end of the history, which leaves out what a test has sent since."""
    return site.query(f"SELECT {columns} FROM {table} WHERE {time} < ? ORDER BY ALL", [site.truth.end])


def _check_raw_rows(site: OldSite) -> None:
    rows = set(_query_history(site, "device, name, ts, value", "readings", "ts"))
    kept = {reading[:4] for reading in site.truth.numbers(start=site.truth.end - RETENTION["readings"] + HOUR)}

    assert kept <= rows <= {reading[:4] for reading in site.truth.numbers(start=site.truth.end - 60 * DAY)}
    assert _query_history(site, "count(*)", "readings", "ts") == [(len(rows),)]


def _check_tables_without_retention(site: OldSite) -> None:
    states = [(reading.ts, reading.value) for reading in site.truth.select(PRESS, "state")]
    assert _query_history(site, "ts, value", "readings_text", "ts") == states
    assert _query_history(site, "ts, rms", "vibration", "ts") == [(row.ts, row.value) for row in site.truth.vibration]


def _summarize_by(site: OldSite, period: timedelta) -> set[tuple[Any, ...]]:
    groups = summarize(site.truth.numbers(), lambda row: (row.device, row.name, round_down(row.ts, period)))
    return {(*key, *summary) for key, summary in groups.items()}


def _check_minutes(site: OldSite) -> None:
    last_minute = round_down(site.truth.end, _MINUTE)
    sql = "SELECT device, name, minute, count, sum, min, max FROM readings_1m WHERE minute < ?"
    rows = set(site.query(sql, [last_minute]))
    minutes = {row for row in _summarize_by(site, _MINUTE) if row[2] < last_minute}
    kept_from = site.truth.end - RETENTION["readings_1m"] + HOUR

    assert {row for row in minutes if row[2] >= kept_from} <= rows <= minutes
    assert min(row[2] for row in rows) > site.truth.end - 2 * RETENTION["readings_1m"]


def _check_hours(site: OldSite) -> None:
    last_hour = round_down(site.truth.end, HOUR)
    sql = "SELECT device, name, hour, count, sum, min, max FROM readings_1h WHERE hour < ? ORDER BY ALL"
    assert site.query(sql, [last_hour]) == sorted(row for row in _summarize_by(site, HOUR) if row[2] < last_hour)


def _check_stored_query(site: OldSite) -> None:
    readings = site.truth.select(name="temperature", end=start_of(site.truth.today))
    days = summarize(readings, lambda reading: (reading.device, day_of(reading.ts)))
    rows = site.query("FROM daily_temperatures WHERE day < ? ORDER BY ALL", [site.truth.today])
    assert rows == sorted((*key, *summary) for key, summary in days.items())


def _check_final_query(site: OldSite) -> None:
    expected = sorted((*key, *values) for key, values in find_billed_days(site).items())
    rows = site.query("FROM invoices WHERE day <= ? ORDER BY ALL", [max(row[1] for row in expected)])
    assert rows == expected


def _check_views_with_macros(site: OldSite) -> None:
    rows = site.query("SELECT device, day, kwh FROM energy_by_day")
    expected = {
        (meter, day): site.truth.increase(meter, "energy", start_of(day), start_of(day + DAY))
        for meter in METERS
        for day in {day_of(reading.ts) for reading in site.truth.select(meter, "energy")}
    }
    assert {(meter, day): kwh for meter, day, kwh in rows} == pytest.approx(expected, abs=0.001)


def _check_stored_macro(site: OldSite) -> None:
    rows = site.query("SELECT window_start, increase FROM parts")
    readings = site.truth.select(PRESS, "parts")
    first_hour = round_down(readings[0].ts, HOUR)
    hours = [first_hour + number * HOUR for number in range((readings[-1].ts - first_hour) // HOUR + 1)]
    expected = {hour: site.truth.increase(PRESS, "parts", hour, hour + HOUR) for hour in hours}
    assert dict(rows) == pytest.approx(expected, abs=1e-6)


def _check_declared_counters(site: OldSite) -> None:
    first_day = site.truth.today - RETENTION["readings_1m"] + 2 * DAY
    expected = {day: amount for day, amount in site.truth.daily_yields.items() if first_day <= day < site.truth.today}
    for name, restarts in YIELDS.items():
        minutes = f"SELECT device, name, minute AS ts, max AS value FROM readings_1m WHERE name = '{name}'"
        period = f"since := '{first_day}', until := '{site.truth.today}'"
        uses = f"counter_increase(({minutes}), '1 day', {period}, restarts := '{restarts}')"
        rows = site.query(f"SELECT window_start::DATE AS day, increase FROM {uses} WHERE device = ?", [INVERTER])
        assert dict(rows) == pytest.approx(expected), name


def _check_steps(site: OldSite) -> None:
    temperatures = site.truth.select(name="temperature")
    spikes = sorted((row.device, row.ts, row.value) for row in temperatures if row.value > TOO_HOT)
    converted = sorted((row.device, row.ts, row.value * 1.8 + 32) for row in temperatures)
    starts = [(BOILER, start, number) for number, (start, _) in enumerate(site.truth.hot_periods(), 1)]

    assert _query_history(site, "device, ts, value", "spikes", "ts") == spikes
    assert _query_history(site, "device, ts, degrees", "fahrenheit", "ts") == converted
    assert _query_history(site, "device, ts, times", "overheated", "ts") == starts


def _check_alarms(site: OldSite) -> None:
    table = "(FROM edgewater_alarms WHERE rule = 'too hot')"
    assert _query_history(site, "since, until", table, "since") == site.truth.hot_periods()


def _check_devices(site: OldSite) -> None:
    assert site.query("SELECT device FROM devices ORDER BY ALL") == [(device,) for device in site.truth.devices]


CHECKS: dict[str, Callable[[OldSite], None]] = {
    "raw rows": _check_raw_rows,
    "tables without retention": _check_tables_without_retention,
    "minutes": _check_minutes,
    "hours": _check_hours,
    "stored query": _check_stored_query,
    "final query": _check_final_query,
    "views with macros": _check_views_with_macros,
    "stored macro": _check_stored_macro,
    "declared counters": _check_declared_counters,
    "steps": _check_steps,
    "alarms": _check_alarms,
    "devices": _check_devices,
}
"""Each function asserts that some tables have the whole history, or the part that retention must keep."""
