"""The warning for a rule over a table that is computed from unfinished windows."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater import Job
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.rule_checks.test_coverage import WatchedLake, rows_of
from tests.support.cases import as_extended

COLUMN = 'stream = "scores"\nreading = "score"\n'
HOP = """SELECT device, window_start + INTERVAL '30 min' AS ts, avg(value) AS score
    FROM hop(readings, every := INTERVAL '1 min', length := INTERVAL '30 min') GROUP BY ALL"""
BUCKETS = "SELECT device, time_bucket(INTERVAL '30 min', ts) AS ts, avg(value) AS score FROM readings GROUP BY 1, 2"
TRAILING = """SELECT device, ts, avg(value) OVER (PARTITION BY device ORDER BY ts RANGE INTERVAL '30 min' PRECEDING)
    AS score FROM readings"""
FORECAST = "SELECT device, date_trunc('hour', ts) + INTERVAL '6 hours' AS ts, value AS score FROM readings"


def define_scores(setup, query, **options):
    job = Job("scores")
    job.sql("features", query, **options)
    job.sql("positive", "FROM features WHERE score > 0")
    job.step(stream="positive", table="scores", stored=True)(lambda rows: rows)
    register_job(setup.lake, job)


@pytest.fixture
def setup(tmp_path):
    setup = WatchedLake(tmp_path, COLUMN + "above = 7", COLUMN + 'silent = "1h"')
    with setup.lake:
        setup.lake.write({"readings": rows_of("vibration", {"pump": 2.0})})
        yield setup


def add_future_score(setup):
    row = {"ts": datetime.now(UTC) + timedelta(minutes=30), "device": "pump", "score": 2.0}
    setup.lake.write({"scores": pa.Table.from_pylist([row])})


@pytest.mark.parametrize("query", [HOP, BUCKETS], ids=["hop", "buckets"])
def test_threshold_over_unfinished_windows_has_a_warning_until_they_trail(setup, query):
    define_scores(setup, query)
    add_future_score(setup)
    assert setup.check() == ["r0"]
    assert (
        "scores is computed from features, whose newest windows end in the future" in setup.fields["notices"][0]["text"]
    )

    define_scores(setup, TRAILING)
    assert setup.check() == []


@pytest.mark.parametrize(
    ("query", "options"),
    [(BUCKETS, {"final": "1 min"}), (FORECAST, {}), *as_extended((f"{HOP} HAVING count(*) >= 170", {}))],
    ids=["final", "forecast", "having"],
)
def test_whole_windows_and_forecasts_have_no_warning(setup, query, options):
    define_scores(setup, query, **options)
    add_future_score(setup)
    assert setup.check() == []
