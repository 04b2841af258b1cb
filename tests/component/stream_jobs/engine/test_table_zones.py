"""Tables and views in a project's time zone, compared with Python's calendar across both changes of the clock."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from edgewater.errors import StopError
from edgewater.testing import JobKit
from lake.derived.planner import plan_in_snapshot
from lake.planner.name_resolution import resolve_names
from lake.query.limits import QueryLimits
from lake.refresh.stored_tables import EngineContext
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.self_check import INTERVAL_S, SelfCheck
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.table_status import describe_tables
from stream_jobs.engine.table_zones import describe_other_zones
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import FIRST
from tests.support.data.registered_jobs import HOURLY, build_job, query
from tests.support.data.retention_harness import DAY, DAY_S, RetentionHarness

VIENNA = "Europe/Vienna"
AUTUMN = (VIENNA, "2026-10-25")
OTHER_CHANGES = [(VIENNA, "2027-03-28"), ("America/Los_Angeles", "2026-11-01"), ("Australia/Adelaide", "2027-04-04")]
COUNT_BY = "SELECT {} AS start, count(*) AS n FROM readings GROUP BY ALL".format
DATES = COUNT_BY("ts::DATE")
DAYS = COUNT_BY("time_bucket(INTERVAL 1 DAY, ts)")


def find_midnight(local):
    return local.replace(hour=0, minute=0, fold=0).astimezone(UTC)


def find_shift(local):
    return (local - timedelta(hours=(local.hour - 6) % 8, minutes=local.minute)).astimezone(UTC)


WINDOWS = {
    "dates": (DATES, datetime.date),
    "days": (DAYS, find_midnight),
    "truncated": (COUNT_BY("date_trunc('day', ts)"), find_midnight),
    "shifts": (COUNT_BY("time_bucket(INTERVAL 8 HOUR, ts, INTERVAL 6 HOUR)"), find_shift),
    "hours": (COUNT_BY("date_trunc('hour', ts)"), lambda local: local.replace(minute=0, fold=1).astimezone(UTC)),
    "hops": (
        "SELECT window_start AS start, count(*) AS n FROM hop(readings, INTERVAL 1 DAY, INTERVAL 1 DAY) GROUP BY ALL",
        find_midnight,
    ),
}
IN_CI = {("days", AUTUMN), ("dates", OTHER_CHANGES[0])}
CASES = [
    pytest.param(window, *change, marks=() if (window, change) in IN_CI else pytest.mark.extended)
    for window in WINDOWS
    for change in (AUTUMN, *OTHER_CHANGES)
]


@pytest.fixture
def harness(tmp_path, monkeypatch):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    harness = RetentionHarness(tmp_path)
    with harness.lake:
        yield harness


def build_local_job(zone=VIENNA, **arguments):
    job = build_job(**arguments)
    job.timezone = zone
    return job


def find_minute(zone, local_time):
    return (datetime.fromisoformat(local_time).replace(tzinfo=ZoneInfo(zone)) - FIRST) // timedelta(minutes=1)


def count_truth(minutes, zone, find_start):
    starts = Counter(find_start((FIRST + timedelta(minutes=at)).astimezone(ZoneInfo(zone))) for at in minutes)
    return sorted(starts.items())


def read_in_zone(harness, table, zone):
    rows = harness.lake.snapshot().query(f"FROM {table} ORDER BY start", timezone=zone).dicts()
    for row in rows:
        if isinstance(row["start"], datetime):
            row["start"] = row["start"].astimezone(UTC)
    return [(row["start"], row["n"]) for row in rows]


@pytest.mark.parametrize(("window", "zone", "day"), CASES)
def test_windows_are_local_for_all_readers_with_late_rows_and_retention(harness, window, zone, day):
    sql, find_start = WINDOWS[window]
    job = build_local_job(zone, t=sql, chained="SELECT start, n FROM t")
    job.sql("v", sql)
    midnight = find_minute(zone, day)
    minutes = [*range(midnight - 3 * DAY, midnight + 6 * DAY, 30)]
    harness.clock.advance((midnight + 6 * DAY - 100.5 * DAY) * 60)
    harness.send(*minutes)
    harness.run(job)

    for late in (find_minute(zone, f"{day} 23:50"), find_minute(zone, f"{day} 02:10"), midnight):
        harness.send(late)
        minutes.append(late)
        truth = count_truth(minutes, zone, find_start)
        assert read_in_zone(harness, "t", zone) == read_in_zone(harness, "chained", "UTC") == truth
        harness.run(job)
        assert query(harness.lake, "FROM t") == query(harness.lake, "FROM chained") == truth
    assert read_in_zone(harness, "v", zone) == read_in_zone(harness, "v", "UTC") == truth

    harness.clock.advance(26.5 * DAY_S)  # The cutoff is now within the day of the change.
    harness.run(job)
    harness.expire()
    assert harness.count("readings") < len(minutes)
    minutes.append(midnight + 9 * DAY)
    harness.send(minutes[-1])
    harness.run(job)
    assert query(harness.lake, "FROM t") == count_truth(minutes, zone, find_start)
    assert not harness.list_remarks()
    assert not any("FULL" in table.status.refresh for table in describe_tables(harness.lake.snapshot()))


def test_series_macro_without_a_zone_counts_the_last_hour_of_a_long_day(harness):
    macro = "time_weighted_avg(readings, INTERVAL 1 DAY, max_gap := INTERVAL 10 MINUTE)"
    job = build_local_job(t=f"SELECT window_start, mean * covered_s / 3600 AS kwh FROM {macro}")
    midnight = find_minute(*AUTUMN)
    harness.send(*range(midnight, midnight + 25 * 60 + 1, 10))
    harness.run(job)

    harness.send(midnight + 25 * 60 - 6, value=11.0)
    harness.run(job)
    assert query(harness.lake, "SELECT kwh FROM t") == [(pytest.approx(26),)]


@pytest.mark.parametrize("window", ["days", pytest.param("dates", marks=pytest.mark.extended)])
def test_final_day_closes_after_its_25_hours(harness, window):
    sql, find_start = WINDOWS[window]
    register_job(harness.lake, build_local_job(kind="final", t=sql))
    midnight = find_minute(*AUTUMN)
    minutes = range(midnight - DAY, midnight + 25 * 60, 30)
    harness.commit([row | {"received_at": row["ts"]} for row in harness.make_rows(*minutes)])
    harness.send(midnight + 5 * 60, received_at=FIRST + timedelta(minutes=midnight + 25 * 60 + 20))

    for elapsed_minutes, closed_days in [(25 * 60 + 5, 1), (25 * 60 + 30, 2)]:
        now = FIRST + timedelta(minutes=midnight + elapsed_minutes)
        engine = SqlEngine(harness.lake, harness.clock, lambda _, now=now: now)
        while engine.step():
            pass
        assert query(harness.lake, "FROM t") == count_truth(minutes, VIENNA, find_start)[:closed_days]
    assert harness.count("t_late") == 1


@pytest.mark.parametrize("window", ["days", pytest.param("dates", marks=pytest.mark.extended)])
def test_step_reads_a_view_in_its_zone_and_replaces_results_of_late_rows(harness, window):
    sql, find_start = WINDOWS[window]
    job = build_local_job(kind="view", v=sql)

    @job.step(stream="v", table="t", key="start")
    def copy_count(row, state):
        return {"n": row["n"]}

    midnight = find_minute(*AUTUMN)
    minutes = [midnight - 1, midnight, midnight + 25 * 60 - 1]
    for minute in minutes:
        harness.send(minute)
        harness.run(job)
    assert query(harness.lake, "SELECT start, n FROM t") == count_truth(minutes, VIENNA, find_start)


def test_tables_keep_their_zone_through_a_new_setting_an_edit_and_a_removal(harness):
    midnight = find_minute(*AUTUMN)
    harness.send(midnight)
    harness.run(build_job(old=DATES, removed=DATES))
    harness.run(build_job(old=DATES))

    job = build_local_job(old=DATES + " HAVING n > 0", removed=DATES, new=DATES, reader="FROM old")
    harness.run(job)
    harness.send(midnight)
    days = {table: read_in_zone(harness, table, VIENNA) for table in job.queries}
    assert [(day.day, count) for [(day, count)] in days.values()] == [(24, 2), (24, 2), (25, 2), (24, 2)]
    (warning,) = describe_other_zones(job, harness.lake.snapshot().catalog)
    assert "of old, removed stays UTC" in warning


@pytest.mark.parametrize("sql", [DATES, DAYS])
def test_view_of_another_zone_may_be_read_only_while_it_does_not_depend_on_it(harness, sql):
    register_job(harness.lake, build_job("first", "view", base=HOURLY, middle="FROM base", daily=sql))
    register_job(harness.lake, build_local_job(t="FROM middle"))

    with pytest.raises(StopError, match="reads the view daily, whose rows depend on its time zone UTC"):
        register_job(harness.lake, build_local_job(t="FROM daily"))
    with pytest.raises(StopError, match="t of job plant is computed in Europe/Vienna, but reads the view base"):
        register_job(harness.lake, build_job("first", "view", base=sql, middle="FROM base"))


@pytest.mark.parametrize(("zone", "expected"), [(VIENNA, ["daily"]), ("Asia/Kolkata", ["daily", "hourly"])])
def test_view_is_computed_whole_only_if_the_reader_would_get_other_buckets(harness, zone, expected):
    register_job(harness.lake, build_local_job(zone, kind="view", hourly=HOURLY, daily=DAYS))
    for reader_zone, materialized in [(zone, []), ("UTC", expected)]:
        relations = resolve_names(harness.lake.snapshot(), "FROM hourly, daily", reader_zone)
        assert [relation.name for relation in relations if relation.is_materialized] == materialized


@pytest.mark.parametrize("kind", ["view", "stored"])
def test_hourly_rollup_keeps_utc_hours_in_a_local_table(kind):
    job = build_job(kind=kind, t="SELECT hour, time_bucket(INTERVAL 1 HOUR, hour) AS local_hour FROM readings_1h")
    kit = JobKit(job, timezone="Asia/Kolkata")
    kit.feed("readings", [{"ts": FIRST + timedelta(minutes=40), "name": "t", "value": 1.0}])
    assert kit.tables["t"].to_pylist() == [{"hour": FIRST, "local_hour": FIRST - timedelta(minutes=30)}]


@pytest.mark.parametrize(
    "source",
    [
        "readings JOIN devices USING (device) WHERE label.line = 'a'",
        "(SELECT minute AS ts FROM readings_1m WHERE mean > 1)",
        "wide WHERE t > 1",
        *as_extended("device_readings", "readings_all"),
    ],
)
def test_short_windows_get_no_margin(harness, source):
    harness.send(0)
    sql = f"SELECT time_bucket(INTERVAL 15 MINUTE, ts) AS start, count(*) AS n FROM {source} GROUP BY ALL"
    local, utc = (plan_in_snapshot(harness.lake.snapshot(), "quarters", sql, zone) for zone in (VIENNA, "UTC"))
    assert local.windows == utc.windows
    assert local.fingerprint != utc.fingerprint


def test_self_check_recomputes_in_the_zone_of_the_table(harness, caplog):
    caplog.set_level("INFO")
    harness.send(99 * DAY - 30, 99 * DAY + 30)
    harness.run(build_local_job(t=DATES))

    check = SelfCheck(EngineContext(harness.lake, harness.clock, {}, QueryLimits()))
    harness.clock.advance(INTERVAL_S)
    snapshot = harness.lake.snapshot(merged=False)
    assert not check.run(snapshot, snapshot.catalog)
    assert "skipped" not in caplog.text
