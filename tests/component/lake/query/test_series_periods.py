"""The series macros at the edges of a period, at gaps, and with equal times."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import lake
from tests.support.cases import as_extended
from tests.support.data.simulated_machines import build_tables

START = datetime(2026, 1, 1, tzinfo=UTC)
PERIOD = "since := '2026-01-01 02:00Z', until := '2026-01-01 08:00Z'"
SERIES = {
    "ramp": [(0, 0.0), (4, 40.0), (10, 160.0)],
    "ended": [(3, 10.0), (5, 30.0)],
    "old": [(4 - 30 * 24, 1.0)],
    "away": [(0, 10.0), (3, "unavailable"), (6, 70.0), (7, "maintenance")],
    "codes": [(0, 3.0), (3, -0.0), (4, float("nan")), (5, 2.5), (7, "1.0")],
    "burst": [(hour, float(hour + sample * 7 % 10)) for hour in (0, 2) for sample in range(10)],
    "corrected": [(0, 10.0), (1, 25.0), (1, 15.0), (2, 20.0)],
}
"""The hours and values of each reading, in the order in which the device stored them."""


@pytest.fixture(scope="module")
def opened(tmp_path_factory):
    rows = []
    for name, points in SERIES.items():
        for number, (hours, value) in enumerate(points):
            origin = {"device": "a", "epoch": 1, "seq": number, "received_at": START}
            rows.append({"name": name, "ts": START + timedelta(hours=hours), "value": value, **origin})
    with lake.open(tmp_path_factory.mktemp("lake"), create=True) as opened:
        opened.commit(build_tables(rows[::-1]))
        yield opened


def query(opened, sql, parameters=None):
    return [tuple(row.values()) for row in opened.query(sql, parameters).dicts()]


@pytest.mark.parametrize(
    ("name", "options", "mean", "hours"),
    [
        ("ramp", f"{PERIOD}, max_gap := '3 hours'", 30, 4),
        ("ramp", f"{PERIOD}, fill := 'linear'", 380 / 6, 6),
        ("ramp", "until := '2026-01-01 08:00Z'", 20, 8),
        ("ended", PERIOD, 22, 5),
        ("old", PERIOD, 1, 2),
        ("away", PERIOD, 50, 3),
        ("burst", "fill := 'linear'", 5.5, 2),
        *as_extended(
            ("ramp", "since := '2026-01-01 02:00Z'", 30, 8),
            ("ended", f"{PERIOD}, fill := 'linear'", 20, 2),
            ("old", f"{PERIOD}, max_gap := '1 year'", 1, 6),
            ("burst", "fill := 'previous'", 3, 2),
        ),
    ],
)
def test_mean_covers_the_time_in_which_a_value_is_known(opened, name, options, mean, hours):
    sql = f"SELECT mean, covered_s / 3600 FROM time_weighted_avg(readings_all, '1 day', {options}) WHERE name = ?"
    assert query(opened, sql, [name]) == [pytest.approx((mean, hours))]


def test_counter_counts_the_spans_at_the_edges_in_proportion_and_extrapolates_nothing(opened):
    sql = """SELECT name, increase, covered_s / 3600
        FROM counter_increase((FROM readings_all WHERE name != 'codes'), '1 day', since := $from, until := $to)"""
    period = {"from": START + timedelta(hours=2), "to": START + timedelta(hours=8)}
    assert sorted(query(opened, sql, period)) == [("away", 40, 4), ("ended", 20, 2), ("ramp", 100, 6)]


def test_counter_takes_the_later_of_two_rows_with_equal_times(opened):
    sql = "SELECT increase FROM counter_increase((FROM readings WHERE name = 'corrected'), '1 hour')"
    assert query(opened, sql) == [(5,), (5,)]


@pytest.mark.parametrize(("seq", "value"), [("1", 4.5), ("NULL", 4.5), ("nullif(seq, 1)", 7)])
def test_equal_times_are_averaged_without_an_order_and_a_transactions_row_wins(opened, seq, value):
    rows = f"(SELECT * REPLACE ({seq} AS seq) FROM readings WHERE name = 'burst')"
    assert query(opened, f"SELECT value FROM resample({rows}, '1 day')") == [(value,)]


@pytest.mark.parametrize(
    ("rows", "hours"),
    [
        ("readings_all", {"3": 1, "0": 2, "2.5": 2, "1.0": 1}),
        ("readings_text", {"1.0": 1}),
        ("(SELECT * REPLACE (value = 0 AS value) FROM readings)", {"true": 1, "false": 5}),
    ],
)
def test_numbers_texts_and_conditions_are_states(opened, rows, hours):
    sql = f"SELECT state, duration_s / 3600 FROM time_in_state({rows}, '1 day', {PERIOD}) WHERE name = 'codes'"
    assert dict(query(opened, sql)) == hours


def test_period_can_come_from_another_table(opened):
    sql = """SELECT job, mean FROM (VALUES (1, '2026-01-01 02:00Z', '2026-01-01 06:00Z')) orders(job, began, ended),
        time_weighted_avg((FROM readings WHERE name = 'ramp'), '1 day', since := began, until := ended)"""
    assert query(opened, sql) == [(1, 20)]


@pytest.mark.parametrize("until", ["2026-01-01 04:00Z", "2026-01-01 03:00Z"])
def test_empty_period_has_no_rows(opened, until):
    assert query(opened, f"FROM resample(readings, '1 hour', since := '2026-01-01 04:00Z', until := '{until}')") == []


def test_own_table_hides_the_view_readings_all(tmp_path):
    with lake.open(tmp_path, create=True) as opened:
        opened.commit({"readings_all": pa.table({"n": [7]})})
        assert query(opened, "FROM readings_all") == [(7,)]
