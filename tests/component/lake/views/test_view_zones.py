"""The views and tables of jobs, and the rollups, have the same rows for readers in every time zone."""

from contextlib import closing
from pathlib import Path

import pytest

import lake
from lake.commits import Commits, open_commits
from lake.planner.name_resolution import resolve_names
from lake.query.errors import QueryTimeoutError
from stream_jobs.engine.registration import register_job
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.oracle.answers import describe_difference, to_answer

# The readings span the end of summer time, when Berlin has a day of 25 hours.
_STEP_US = 25_500_000_000
_SAME_EVERYWHERE = {
    "buckets": "SELECT time_bucket(INTERVAL 1 DAY, ts) AS start, sum(value) AS total FROM readings GROUP BY ALL",
    "months": "SELECT time_bucket('1 month', ts, to_timestamp(0)) AS a, time_bucket('1 day', ts, INTERVAL 6 HOUR) AS b "
    "FROM readings",
    "berlin": "SELECT (ts AT TIME ZONE 'Europe/Berlin')::DATE AS day, time_bucket('1 day', ts, 'UTC') FROM readings",
    "hops": "SELECT window_start, value FROM hop(readings, INTERVAL '12 hours', INTERVAL '24 hours')",
    "recent": "SELECT ts - INTERVAL 5 MINUTE AS ts, a FROM wide WHERE ts > '2026-10-01T00:00Z'",
    "rollups": "SELECT hour, total FROM readings_1h, (SELECT max(total) AS total FROM buckets), latest",
}
_ZONE_DEPENDENT = {
    "days": "SELECT date_trunc('day', ts) AS start, sum(value) AS total FROM readings GROUP BY ALL",
    "dates": "SELECT ts::DATE AS day, value FROM readings",
    "zone": "SELECT current_setting('TimeZone') AS name",
    "constant": "SELECT hour(to_timestamp(0)) AS hour",
    "texts": "SELECT [ts]::VARCHAR AS text FROM readings",
    "literal": "SELECT count(*) AS n FROM readings WHERE ts < '2026-09-21 15:00'",
    "tomorrow": "SELECT ts + INTERVAL 30 DAY AS ts FROM readings",
    "ages": "SELECT ts - min(ts) OVER () AS age FROM readings",
    "nested": "SELECT list_transform([ts], lambda t: hour(t)) AS hours FROM readings",
    "series": "FROM range(TIMESTAMPTZ '2026-10-24T00:00Z', TIMESTAMPTZ '2026-10-28T00:00Z', INTERVAL 1 DAY)",
    "weeks": "SELECT window_start, value FROM hop(readings, INTERVAL '1 day', INTERVAL '7 days')",
    "macro": "FROM time_weighted_avg(readings, '1 day')",
    "chained": "SELECT start FROM days",
}
_SLOW = "SELECT max(hour(to_timestamp(i))) AS hour FROM range(1000000000000) AS numbers(i)"


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> lake.Snapshot:
    views = {"buckets": _SAME_EVERYWHERE["buckets"], "days": _ZONE_DEPENDENT["days"], "zone": _ZONE_DEPENDENT["zone"]}
    return _define_views(tmp_path_factory.mktemp("lake"), views | {"slow": _SLOW})


@pytest.fixture(scope="module")
def all_views(tmp_path_factory: pytest.TempPathFactory) -> lake.Snapshot:
    return _define_views(tmp_path_factory.mktemp("lake"), _SAME_EVERYWHERE | _ZONE_DEPENDENT)


def _define_views(folder: Path, views: dict[str, str]) -> lake.Snapshot:
    with closing(_open_with_readings(folder)) as commits:
        register_job(commits, build_job(kind="view", **views))
        return commits.snapshot()


def _open_with_readings(folder: Path) -> Commits:
    commits = open_commits(folder, True)
    with lake.Lake(commits).transaction() as transaction:
        transaction.append("readings", readings(150, step_us=_STEP_US))
    return commits


def _assert_same_as_in_utc(snapshot: lake.Snapshot, sql: str, timezone: str = "Europe/Berlin") -> None:
    # Calling time_bucket() installs the reader's version of it.
    sql = f"SELECT *, time_bucket('1 day', DATE '2026-01-01') AS unrelated FROM ({sql})"
    local, utc = (to_answer(snapshot.query(sql, timezone=zone).arrow()) for zone in (timezone, "UTC"))
    assert utc.rows
    assert describe_difference(local, utc) is None


def _list_materialized(snapshot: lake.Snapshot, sql: str) -> list[str]:
    return [relation.name for relation in resolve_names(snapshot, sql, "Europe/Berlin") if relation.is_materialized]


def test_a_view_is_in_utc_for_a_reader_in_another_zone(snapshot: lake.Snapshot) -> None:
    _assert_same_as_in_utc(snapshot, "FROM buckets b, days d, zone")
    assert _list_materialized(snapshot, "FROM buckets b, days d, zone") == ["days", "zone"]


@pytest.mark.parametrize("view", _SAME_EVERYWHERE | _ZONE_DEPENDENT)
def test_a_view_has_its_utc_rows_and_is_materialized_only_if_it_must_be(all_views: lake.Snapshot, view: str) -> None:
    _assert_same_as_in_utc(all_views, f"FROM {view}")
    assert _list_materialized(all_views, f"FROM {view}") == [view] * (view in _ZONE_DEPENDENT)


@pytest.mark.parametrize(
    "sql",
    [
        "FROM memory.main.DAYS",
        "FROM query_table('days')",
        "FROM query('FROM days')",
        "FROM days, chained",
        "SELECT ts FROM hop(tomorrow, INTERVAL '1 hour', INTERVAL '1 hour')",
        "SELECT ts FROM hop('tomorrow', INTERVAL '1 hour', INTERVAL '1 hour')",
    ],
)
def test_a_view_has_its_utc_rows_however_it_is_named(all_views: lake.Snapshot, sql: str) -> None:
    _assert_same_as_in_utc(all_views, sql)


def test_a_view_is_not_computed_for_a_word_or_a_description(snapshot: lake.Snapshot) -> None:
    assert _list_materialized(snapshot, "FROM hop(readings, INTERVAL '1 day', INTERVAL '7 days')") == []
    assert snapshot.describe("FROM slow", timezone="Europe/Berlin").names == ["hour"]


def test_computing_a_view_counts_towards_the_time_limit(snapshot: lake.Snapshot) -> None:
    with pytest.raises(QueryTimeoutError, match=r"took longer than 0\.5 s"):
        snapshot.query("FROM slow", timezone="Europe/Berlin", timeout_s=0.5)


def test_the_hourly_rollup_keeps_utc_hours(snapshot: lake.Snapshot) -> None:
    sql = "SELECT DISTINCT minute(hour) AS a, minute(time_bucket('1 hour', hour)) AS b FROM readings_1h"
    assert snapshot.query(sql, timezone="Asia/Kolkata").dicts() == [{"a": 30, "b": 0}]


@pytest.mark.parametrize("day", [pytest.param("date_trunc('day', ts)", marks=pytest.mark.extended), "ts::DATE"])
def test_the_rows_of_a_stored_table_that_are_merged_on_read_are_in_utc(tmp_path: Path, day: str) -> None:
    commits = _open_with_readings(tmp_path)
    register_job(commits, build_job(days=f"SELECT {day} AS start, sum(value) AS total FROM readings GROUP BY ALL"))
    refresh(commits)
    commits.write({"readings": readings(30, seq=2, step_us=_STEP_US).slice(20)})
    assert _list_materialized(commits.snapshot(), "FROM days") == ["days recomputed"]
    for timezone in ("Asia/Kolkata", "America/Lima"):
        _assert_same_as_in_utc(commits.snapshot(), "FROM days", timezone)
    commits.close()
