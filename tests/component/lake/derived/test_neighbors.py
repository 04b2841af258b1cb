"""How far back a change reaches in a table that uses `lead`. The model of derived tables checks many more results."""

from datetime import timedelta

import pytest

from edgewater.protocol.time_units import datetime_to_us
from lake.derived.merging import Merger
from stream_jobs.engine.registration import register_job
from tests.support.data.keyed_steps import FIRST, StepHarness
from tests.support.data.registered_jobs import build_job, refresh

DAY = 1440
YEAR = 365 * DAY
RUNS = "SELECT device, name, ts, lead(ts) OVER (PARTITION BY device, name ORDER BY ts) AS until FROM {}"


@pytest.fixture
def harness(tmp_path):
    """Return a lake with the reading `t` every 5 days up to now, and `retired` only on its first day."""
    harness = StepHarness(tmp_path, now=YEAR)
    with harness.lake:
        harness.send(0, name="retired")
        harness.send(*range(0, YEAR, 5 * DAY), YEAR - 60, YEAR - 1)
        yield harness


def store(harness, sql):
    register_job(harness.lake, build_job(runs=sql))
    refresh(harness.lake, harness.clock.time_us())


def assert_table_equals_query(harness, sql):
    expected = harness.query(f"{sql} ORDER BY ALL")
    assert harness.query("FROM runs ORDER BY ALL") == expected

    refresh(harness.lake, harness.clock.time_us())
    stored = harness.lake.snapshot(merged=False).query("FROM runs ORDER BY ALL")
    assert [tuple(row.values()) for row in stored.dicts()] == expected


def test_new_row_recomputes_from_its_own_series_last_row_and_not_from_a_retired_one(harness):
    sql = RUNS.format("readings")
    store(harness, sql)
    harness.send(YEAR)

    (changed,) = Merger(harness.lake.snapshot(merged=False)).find_pending("runs")

    assert changed.start == datetime_to_us(FIRST + timedelta(minutes=YEAR - 1))
    assert_table_equals_query(harness, sql)


def test_series_that_returns_after_a_year_changes_its_old_result(harness):
    sql = RUNS.format("readings")
    store(harness, sql)
    harness.send(YEAR, name="retired")
    assert_table_equals_query(harness, sql)


def test_deleted_row_changes_the_old_result_of_a_series_that_has_no_row_left_there(harness):
    sql = RUNS.format("readings")
    harness.send(YEAR, name="retired")
    store(harness, sql)
    harness.delete("name = 'retired' AND ts > '2026-06-01'")
    assert_table_equals_query(harness, sql)


def test_new_row_that_takes_a_group_out_of_the_input_changes_the_old_result_before_it(harness):
    single = (
        "SELECT device, name, time_bucket(INTERVAL 1 HOUR, ts) AS ts FROM readings GROUP BY ALL HAVING count(*) = 1"
    )
    sql = RUNS.format(f"({single})")
    harness.send(YEAR, name="retired")
    store(harness, sql)
    harness.send(YEAR + 1, name="retired")
    assert_table_equals_query(harness, sql)
