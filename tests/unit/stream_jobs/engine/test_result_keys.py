"""Tests for telling an edit of a query's keys from an edit of its formulas or its spelling."""

import pytest

from stream_jobs.engine.result_keys import list_changed_keys
from stream_jobs.jobs.queries import check_queries
from tests.support.data.registered_jobs import HOURLY, build_job

BUCKET = "time_bucket(INTERVAL '1 hour', ts)"


@pytest.mark.parametrize(
    ("edited", "changed"),
    [
        (HOURLY.replace("sum(value)", "round(geomean(value)) * 2"), []),
        (HOURLY.replace("AS total", "AS total, total * 2 AS twice, 'kWh' AS unit, max(name) AS name"), []),
        (HOURLY.replace("AS total", "AS total, hour(start) AS hour_of_day, upper(device) AS label"), []),
        (HOURLY.replace("ALL", "2, 1").replace("device", "r.DEVICE").replace("readings", "readings r"), []),
        (HOURLY.replace(BUCKET, "date_trunc('hour', ts)"), []),
        (f"WITH hours AS ({HOURLY}) SELECT *, total > 1 AS is_high FROM hours", []),
        (f"FROM (SELECT price, max(price) AS top FROM range(1) prices(price) GROUP BY ALL), ({HOURLY})", []),
        (
            f"SELECT device, start, sum(value) AS total FROM (SELECT *, {BUCKET} AS start FROM readings) GROUP BY ALL",
            [],
        ),
        (f"SELECT DISTINCT ON (device, start) device, {BUCKET} AS start, value AS total FROM readings", []),
        (HOURLY.replace("device,", "device, name,"), ["name"]),
        (f"FROM ({HOURLY.replace('device,', 'device, value > 5 AS is_high,')})", ["is_high"]),
        (HOURLY.replace("device,", "max(device) AS device,"), ["device"]),
        (HOURLY.replace("device,", "device[1:3] AS device,"), ["device"]),
        (HOURLY.replace("ts)", "ts, INTERVAL '30 min')"), ["start"]),
        (f"SELECT device, {BUCKET} AS start, value AS total FROM readings", ["device", "start"]),
    ],
)
def test_only_other_groups_are_changed_keys(edited: str, changed: list[str]) -> None:
    old, new = (query.plan for query in check_queries(build_job(earlier=HOURLY, later=edited)).values())
    assert list_changed_keys(old, new) == list_changed_keys(new, old) == changed
