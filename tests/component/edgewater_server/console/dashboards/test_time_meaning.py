"""The meaning of a job's `ts`, compared with the times that its query really gives."""

from collections.abc import Iterator
from datetime import UTC, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater_server.console.dashboards.time_meaning import TimeKind, TimeMeaning, find_time_meaning
from lake.commits import open_commits
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot

JOB_ZONE, VIENNA = "Asia/Tokyo", "Europe/Vienna"
TIMES = [datetime(2025, 10, 20, tzinfo=UTC) + timedelta(hours=7 * number) for number in range(60)]
METERS = pa.Table.from_pylist([{"device": "a", "name": "kwh", "ts": ts, "value": 1.0} for ts in TIMES])
SCHEMAS = {"meters": METERS.schema, "sites": pa.schema([("device", pa.string())])}
DAYS = "SELECT device, date_trunc('day', ts) AS ts FROM meters"


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InternalSnapshot]:
    with open_commits(tmp_path_factory.mktemp("meters") / "lake", create=True) as lake:
        lake.write({"meters": METERS, "sites": pa.table({"device": ["a"]})})
        yield lake.snapshot().with_timezone(JOB_ZONE)


def find_meaning(sql: str, *others: CatalogEntry) -> TimeMeaning:
    return find_time_meaning([define("result", sql, JOB_ZONE), *others], "result", JOB_ZONE, SCHEMAS.get)


def define(name: str, sql: str, zone: str) -> CatalogEntry:
    return CatalogEntry(name=name, job="j", job_name="j", kind="stored", query=sql).with_timezone(zone)


@pytest.mark.parametrize(
    ("sql", "zone", "has_months"),
    [
        (DAYS, JOB_ZONE, False),
        ("SELECT date_trunc('quarter', ts) AS TS FROM meters", JOB_ZONE, True),
        ("SELECT time_bucket(INTERVAL 1 WEEK, ts) AS ts FROM meters", JOB_ZONE, False),
        ("SELECT time_bucket(INTERVAL '1 month', ts, 'Europe/Vienna') AS ts FROM meters", VIENNA, True),
        ("SELECT ts::DATE::TIMESTAMPTZ AS ts FROM meters", JOB_ZONE, False),
        ("SELECT date_trunc('month', ts AT TIME ZONE 'Europe/Vienna') AS ts FROM meters", JOB_ZONE, True),
        (
            "SELECT date_trunc('day', ts AT TIME ZONE 'Europe/Vienna') AT TIME ZONE 'Europe/Vienna' AS ts FROM meters",
            VIENNA,
            False,
        ),
        ("SELECT window_start AS ts FROM counter_increase(meters, '1 day')", JOB_ZONE, False),
        ("FROM resample(meters, '1 day', timezone := 'Europe/Vienna')", VIENNA, False),
        ("SELECT window_start AS ts FROM hop(meters, INTERVAL 1 DAY, INTERVAL 7 DAY)", JOB_ZONE, False),
        ("SELECT * REPLACE (date_trunc('month', ts) AS ts) FROM meters", JOB_ZONE, True),
        (f"WITH meters AS ({DAYS}) SELECT max(ts) AS ts FROM meters JOIN sites USING (device)", JOB_ZONE, False),
        (f"SELECT d.ts FROM meters JOIN ({DAYS}) AS d USING (device)", JOB_ZONE, False),
        (f"{DAYS} UNION ALL SELECT device, date_trunc('month', ts) AS ts FROM meters", JOB_ZONE, False),
    ],
)
def test_days_begin_at_midnight_in_the_zone_that_is_found(
    snapshot: InternalSnapshot, sql: str, zone: str, has_months: bool
) -> None:
    meaning = find_meaning(sql)
    assert (meaning.has_days, meaning.zone, meaning.has_months) == (True, zone, has_months)

    rows = snapshot.query(f"SELECT ts::TIMESTAMPTZ AS ts FROM ({sql})").dicts()
    starts = [row["ts"].astimezone(ZoneInfo(zone)) for row in rows]
    assert {start.time() for start in starts} == {time()}
    assert ({start.day for start in starts} == {1}) == has_months


@pytest.mark.parametrize(
    "sql",
    [
        "FROM meters",
        "SELECT date_trunc('hour', ts) AS ts, date_trunc('day', ts) AS day FROM meters",
        "SELECT time_bucket(INTERVAL 8 HOUR, ts, INTERVAL 6 HOUR) AS ts FROM meters",
        "SELECT max(ts) AS ts FROM meters GROUP BY date_trunc('month', ts)",
        "SELECT window_start + INTERVAL 1 HOUR AS ts FROM counter_increase(meters, '1 hour')",
        f"SELECT meters.ts FROM ({DAYS}) AS d JOIN meters USING (device)",
        f"WITH unused AS ({DAYS}) SELECT ts, 'date_trunc(''day'', ts)' FROM meters",
    ],
)
def test_hours_and_moments_are_not_taken_for_days(sql: str) -> None:
    assert find_meaning(sql).kind == TimeKind.INSTANT


@pytest.mark.parametrize(
    ("sql", "zone"),
    [
        ("SELECT time_bucket('1 day', ts, 'Europe/Vienna') + INTERVAL 6 HOUR AS ts FROM meters", VIENNA),
        ("SELECT time_bucket('24 hours', ts, 'Europe/Vienna') AS ts FROM meters", VIENNA),
        ("SELECT time_bucket('1 day', ts, INTERVAL 6 HOUR) AS ts FROM meters", JOB_ZONE),
        ("SELECT time_bucket('1 day', ts, name) AS ts FROM meters", JOB_ZONE),
        ("SELECT make_timestamptz(year(ts), month(ts), 1, 0, 0, 0) AS ts FROM meters", JOB_ZONE),
        (f"{DAYS} UNION ALL SELECT device, ts FROM meters", JOB_ZONE),
        (f"SELECT ts AS other, ts FROM ({DAYS}) UNION ALL SELECT ts, now() FROM ({DAYS})", JOB_ZONE),
        (f"FROM ({DAYS}) FULL JOIN meters USING (device, ts)", JOB_ZONE),
        (f"FROM ({DAYS}) AS renamed(ts, device)", JOB_ZONE),
        ("FROM query_table('meters')", JOB_ZONE),
        ("FROM result", JOB_ZONE),
    ],
)
def test_time_that_cannot_be_proven_is_unknown(sql: str, zone: str) -> None:
    assert find_meaning(sql) == TimeMeaning(TimeKind.UNKNOWN, zone)


def test_days_keep_the_zone_of_the_job_that_made_them() -> None:
    assert find_meaning("FROM days", define("days", DAYS, VIENNA)) == TimeMeaning(TimeKind.MIDNIGHT, VIENNA)
