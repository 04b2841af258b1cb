"""Compare `resample`, `time_weighted_avg` and `counter_increase` with pandas, which works second by second here."""

import random
from datetime import UTC, datetime

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.errors import RejectError
from edgewater.testing import JobKit
from lake.query.macros.series_macros import SERIES_COLUMNS
from tests.support.cases import as_extended

# Each period has the start, the zone, the window in SQL and in pandas, and the step of which all times are multiples.
PERIODS = {
    "minutes": ("2026-01-01", "UTC", "5 min", "5min", "1s"),
    "hours in Kolkata": ("2026-01-01", "Asia/Kolkata", "1 hour", "1h", "30s"),
    "a day of 23 hours": ("2026-03-24", "Europe/Berlin", "1 day", "D", "5min"),
    "a day of 25 hours": ("2026-10-20", "Europe/Berlin", "1 day", "D", "5min"),
    "24 hours in summer": ("2026-03-24", "Europe/Berlin", "24 hours", "D", "5min"),
    "hours in Colombo": ("2026-01-01", "Asia/Colombo", "1 hour", "1h", "30s"),
    "months": ("2025-12-20", "Pacific/Auckland", "1 month", "MS", "3h"),
}
LONG_PERIODS = ("24 hours in summer", "hours in Colombo")
SERIES = [("a", "x"), ("a", "y"), ("b", "x")]


class Case:
    """Random counters in a table `samples`, and pandas' idea of each step between their readings."""

    def __init__(self, folder, period, has_max_gap, seed):
        start, self.zone, every, self.rule, step = PERIODS[period]
        chance = random.Random(f"{seed} {period}")
        self.step = pd.Timedelta("1h" if step == "3h" else step)
        self.max_gap = 60 * pd.Timedelta(step) if has_max_gap else pd.Timedelta.max
        self.series, rows = {}, []
        for device, name in SERIES:
            at, value, readings = pd.Timestamp(start, tz="UTC"), 0.0, {}
            for _ in range(40):
                at += pd.Timedelta(step) * chance.choice([1, 7, 30, 60, 60, 61, 300, 700])
                value = chance.uniform(0, 3) if chance.random() < 0.15 else value + chance.choice([0, 1.5, 20])
                readings[at] = value
                rows.append((device, name, at, value))
                rows.append((device, name, at + self.step, chance.choice([None, float("nan"), float("inf")])))
            self.series[device, name] = pd.Series(readings).tz_convert(self.zone)
        chance.shuffle(rows)
        self.lake = create_lake(folder, rows)
        self.arguments = f"every := INTERVAL '{every}', timezone := '{self.zone}'"
        if has_max_gap:
            self.arguments += f", max_gap := INTERVAL '{self.max_gap.total_seconds()} seconds'"

    def run(self, macro, extra=""):
        result = self.lake.query(f"FROM {macro}(samples, {self.arguments}{extra})").arrow()
        assert result.column_names == ["device", "name", *SERIES_COLUMNS[macro]]
        found = {(device, name, at): rest for device, name, at, *rest in map(dict.values, result.to_pylist())}
        assert len(found) == result.num_rows > 0
        return found

    def fill(self, series, fill):
        """Return the value at each step, and whether the step that begins there lies in a short enough span."""
        dense = series.resample(self.step, origin="start").asfreq()
        spans = -series.index.to_series().diff(-1)
        is_covered = (spans <= self.max_gap).reindex(dense.index, method="ffill")
        return dense.ffill() if fill == "previous" else dense.interpolate("time"), is_covered

    def compare(self, found, compute):
        expected = {
            (*key, at.to_pydatetime().astimezone(UTC)): pytest.approx(list(values), rel=1e-9, abs=1e-9)
            for key, series in self.series.items()
            for at, *values in compute(series).itertuples()
        }
        assert found == expected


def create_lake(folder, rows):
    device, name, ts, value = zip(*rows, strict=True)
    table = {"device": device, "name": name, "ts": pa.array(ts, pa.timestamp("us", "UTC"))}
    opened = lake.open(folder, create=True)
    opened.commit({"samples": pa.table(table | {"value": pa.array(value, pa.float64())})})
    return opened


@pytest.fixture(
    params=[
        pytest.param((period, has_max_gap), marks=[pytest.mark.extended] * (period in LONG_PERIODS))
        for period in PERIODS
        for has_max_gap in (False, True)
    ],
    ids=str,
)
def case(request, tmp_path, seed):
    made = Case(tmp_path, *request.param, seed)
    with made.lake:
        yield made


def test_macros_agree_with_pandas(case):
    for fill in ("previous", "linear"):

        def resample(series, fill=fill):
            values, is_covered = case.fill(series, fill)
            known = values[is_covered | values.index.isin(series.index)]
            return known.reindex(series.resample(case.rule).count().index).dropna().to_frame()

        def average(series, fill=fill):
            values, is_covered = case.fill(series, fill)
            heights = values if fill == "previous" else (values + values.shift(-1)) / 2
            windows = heights[is_covered].resample(case.rule).agg(["mean", "count"])
            return windows[windows["count"] > 0] * [1, case.step.total_seconds()]

        case.compare(case.run("resample", f", fill := '{fill}'"), resample)
        case.compare(case.run("time_weighted_avg", f", fill := '{fill}'"), average)

    def increase(series):
        is_reset = series.diff() < 0
        total, is_covered = case.fill(series.diff().mask(is_reset, series).fillna(0).cumsum(), "linear")
        resets = is_reset.reindex(total.index, fill_value=False).shift(-1, fill_value=False)
        steps = pd.DataFrame({"increase": -total.diff(-1), "resets": resets, "seconds": case.step.total_seconds()})
        windows = steps[is_covered].resample(case.rule).sum()
        return windows[windows["seconds"] > 0].astype(np.float64)

    # These counters jump at random, as no meter does. test_counter_truth.py covers glitches.
    case.compare(case.run("counter_increase", ", glitches := false"), increase)

    def lifetime_increase(series):
        total, is_covered = case.fill(series, "linear")
        rises = -total.diff(-1)
        steps = pd.DataFrame({"increase": rises, "resets": 0, "seconds": case.step.total_seconds()})
        windows = steps[is_covered & (rises >= 0)].resample(case.rule).sum()
        return windows[windows["seconds"] > 0].astype(np.float64)

    case.compare(case.run("counter_increase", ", glitches := false, restarts := 'never'"), lifetime_increase)


@pytest.mark.parametrize(
    ("zone", "every", "day"),
    [
        ("Europe/Berlin", "2 hours", "2026-10-25"),
        *(
            pytest.param(*row, marks=pytest.mark.extended)
            for row in [
                ("Europe/Berlin", "8 hours", "2026-03-29"),
                ("Europe/Berlin", "3 hours", "2026-03-29"),
                ("Europe/Berlin", "30 min", "2026-10-25"),
                ("Atlantic/Azores", "1 day", "2026-10-25"),
                ("America/Santiago", "1 day", "2026-09-06"),
            ]
        ),
    ],
)
def test_windows_are_those_of_time_bucket_when_clocks_change(tmp_path, zone, every, day):
    with _create_clock_lake(tmp_path, day) as opened:
        buckets = f"""SELECT time_bucket('{every}', ts), count(*) FROM samples
            WHERE value < (SELECT max(value) FROM samples) GROUP BY ALL ORDER BY ALL"""
        windows = f"SELECT window_start, increase::BIGINT FROM counter_increase(samples, '{every}') ORDER BY ALL"
        expected, found = (opened.query(sql, timezone=zone).arrow().columns for sql in (buckets, windows))
        assert found == expected


@pytest.mark.extended
@pytest.mark.parametrize("day", ["2026-04-05", "2026-09-27"])
def test_no_time_is_lost_if_a_window_begins_while_clocks_change(tmp_path, day):
    # Chatham's clocks change between 02:45 and 03:45.
    sql = "SELECT sum(increase) AS total FROM counter_increase(samples, '3 hours', timezone := 'Pacific/Chatham')"
    with _create_clock_lake(tmp_path, day) as opened:
        assert opened.query(sql).dicts() == [{"total": pytest.approx(432)}]


def _create_clock_lake(folder, day):
    """Return a lake with a counter that rises by one every ten minutes, for three days around `day`."""
    times = pd.date_range(pd.Timestamp(day, tz="UTC") - pd.Timedelta("1D"), periods=433, freq="10min")
    return create_lake(folder, [("a", "x", at, number) for number, at in enumerate(times)])


def test_job_can_store_and_view_the_results():
    job = Job("meters")
    job.sql("stored", "FROM counter_increase(readings, '1 day', max_gap := '1 hour')", stored=True)
    job.sql("viewed", "FROM time_weighted_avg((FROM readings WHERE name = 'x'), '1 day')")
    kit = JobKit(job)
    kit.feed(
        "readings", [{"name": "x", "ts": minute(at), "value": value} for at, value in [(0, 1.0), (3, 5.0), (4, 2.0)]]
    )
    assert (kit.tables["stored"]["increase"].to_pylist(), kit.tables["viewed"]["mean"].to_pylist()) == ([6], [2])


def minute(number):
    return datetime(2026, 1, 1, 0, number, tzinfo=UTC)


def test_equal_times_unset_clocks_and_subqueries(tmp_path):
    rows = [("a", "x", minute(at), value) for at, value in [(0, 1), (0, 3), (2, 5), (2, 4), (9, 0)]]
    marked = f"(SELECT *, if(ts = '{minute(9)}', 'boot', NULL) AS unset_clock FROM samples)"
    with create_lake(tmp_path, rows) as opened:
        values = opened.query(f"SELECT value FROM resample({marked}, '1 min', fill := 'linear') ORDER BY ts")
        assert values.arrow()["value"].to_pylist() == [2, 3.25, 4.5]
        total = opened.query(f"SELECT increase, resets FROM counter_increase(every := '1 hour', rows := {marked})")
        assert total.dicts() == [{"increase": 2, "resets": 0}]


@pytest.mark.parametrize(
    ("tolerance", "increase", "resets"),
    [(0.05, 150_003.6, 4), (0.1, 2.9, 1), *as_extended((0, 150_003.6, 4), (1e6, -49_997.2, 0))],
)
def test_fall_within_the_tolerance_is_no_reset_and_is_not_counted_twice(tmp_path, tolerance, increase, resets):
    values = [50_000.2, 50_000.1, 50_000.3, 50_000.2, 50_000.1, 3]
    options = f"tolerance := {tolerance}, glitches := {tolerance >= 0.1}"  # Otherwise the small falls are glitches.
    sql = f"SELECT increase, resets FROM counter_increase(samples, '1 day', {options})"
    with create_lake(tmp_path, [("a", "x", minute(at), value) for at, value in enumerate(values)]) as opened:
        assert opened.query(sql).dicts() == [{"increase": pytest.approx(increase), "resets": resets}]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        ("resample(samples, '1 min', fill := 'next')", "fill is 'previous' or 'linear', not next"),
        ("counter_increase(samples, '1 day', tolerance := -1)", "tolerance is 0 or more, not -1"),
        ("time_weighted_avg(samples, '0 min')", "must be greater than 0"),
        ("counter_increase(samples, '1 day', timezone := 'Mars/Base')", "Mars/Base"),
        ("counter_increase((SELECT device, ts, value FROM samples), '1 day')", "name"),
    ],
)
def test_wrong_argument_is_named(tmp_path, call, message):
    rows = [("a", "x", minute(0), 1), ("a", "x", minute(2), 2)]
    with create_lake(tmp_path, rows) as opened, pytest.raises(RejectError, match=message):
        opened.query(f"FROM {call}")
