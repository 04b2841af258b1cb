"""The warning about a local day whose date is taken in another zone."""

import pytest

from stream_jobs.jobs.local_days import lint_local_days
from tests.support.data.registered_jobs import build_job

DAY = "time_bucket(INTERVAL 1 DAY, ts, 'Europe/Vienna')"
DAYS = f"SELECT {DAY} AS day FROM readings"


@pytest.mark.parametrize(
    ("sql", "is_wrong"),
    [
        (f"SELECT {DAY}::DATE FROM readings", True),
        ("SELECT date_trunc('month', day) FROM days", True),
        ("SELECT time_bucket(INTERVAL 1 MONTH, d.day) FROM days d", True),
        (f"SELECT strftime(start, '%m') FROM (SELECT day AS start FROM ({DAYS}))", True),
        ("SELECT window_start::DATE FROM counter_increase(readings, '1 day', timezone := 'Europe/Vienna')", True),
        ("SELECT (day AT TIME ZONE 'Europe/Vienna')::DATE FROM days", False),
        ("SELECT time_bucket(INTERVAL 1 MONTH, day, 'Europe/Vienna') FROM days", False),
        ("SELECT ts::DATE FROM readings", False),
    ],
)
def test_date_of_a_local_day_gets_a_warning_unless_the_job_has_that_zone(sql, is_wrong):
    job = build_job(days=DAYS, result=sql)
    assert [*lint_local_days(job, ())] == (["result"] if is_wrong else [])

    job.timezone = "Europe/Vienna"
    assert not lint_local_days(job, ())
