"""Tests for the definition of queries with `final=`, for the watermark, and for the window macros."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater import Job
from edgewater.system.clock import SystemClock
from edgewater.testing import JobKit
from lake.commits import open_commits
from lake.tables.staging import PositionUpdate
from lake.views.query_lint import lint_query
from stream_jobs.engine.watermark import WatermarkTracker
from stream_jobs.jobs.queries import JobQueryError, check_queries

NEW_YEAR = datetime(2026, 1, 1, tzinfo=UTC)


def final(query, after="2 h"):
    """Build a job with one final table."""
    job = Job("sums")
    job.sql("sums", query, final=after)
    return job


def test_watermark_does_not_advance_while_the_lake_lags_the_log(tmp_path: Path) -> None:
    log = SimpleNamespace(partition_count=lambda _: 2, end=lambda _, partition: [0, 7][partition])
    with open_commits(tmp_path, create=True) as here:
        landed, before = WatermarkTracker(here, lambda: log, SystemClock()), here.snapshot()
        assert landed.get_watermark(before) is None
        asked = datetime.now(UTC)
        at = PositionUpdate(
            job="readings", partition=1, origin_transaction=0, offset=7, topic_id="", last_record_crc=0, state=b""
        )
        here.write({}, [at])
        assert landed.get_watermark(before) is None
        assert landed.get_watermark(here.snapshot()) <= asked - timedelta(seconds=5)


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("SELECT device, avg(value) AS mean FROM readings GROUP BY ALL", "each group has to end"),
        ("SELECT avg(value) AS mean FROM readings", "each group has to end"),
        ("SELECT lag(value) OVER (PARTITION BY device ORDER BY ts) AS v FROM readings", "without OVER"),
        ("SELECT ts FROM readings LIMIT 3", "without OVER"),
        ("SELECT count(*) AS n FROM doors", "each group has to end"),
        ("SELECT approx_percentile(width, 0.5) AS p FROM doors", "each group has to end"),
        ("SELECT DISTINCT device FROM readings", "each group has to end"),
        ("SELECT ts::DATE AS day, count(*) AS n FROM readings GROUP BY ROLLUP (day)", "each group has to end"),
        ("SELECT ts FROM readings UNION SELECT ts FROM readings_text", "one SELECT over a stream"),
        ("SELECT ts FROM hop(readings, INTERVAL '1 min', INTERVAL '5 min')", "without hop"),
        ("SELECT r.ts FROM readings r RIGHT JOIN doors USING (device)", "use LEFT JOIN"),
        ("SELECT r.ts FROM readings r FULL JOIN doors USING (device)", "use LEFT JOIN"),
        ("SELECT r.ts::DATE AS d, count(*) AS n FROM doors LEFT JOIN readings r USING (device) GROUP BY d", "the left"),
        ("SELECT minute FROM readings_1m", "readings_1m is not one"),
        ("SELECT ts, [name] AS several FROM readings", "several"),
    ],
)
def test_query_that_cannot_be_final_is_rejected_at_load(query, why) -> None:
    with pytest.raises(JobQueryError, match=why):
        check_queries(final(query))


def test_kit_puts_late_rows_in_the_late_table() -> None:
    kit = JobKit(final("SELECT value FROM readings", "10 min"))
    kit.feed("readings", [{"name": "t", "value": float(n), "ts": NEW_YEAR - timedelta(minutes=n)} for n in (9, 11)])
    assert [kit.tables[name]["value"].to_pylist() for name in ("sums", "sums_late")] == [[9], [11]]


def test_hopping_windows_start_at_each_hop_when_it_does_not_divide_the_length() -> None:
    job = Job("hops")
    hop = "hop(readings, every := INTERVAL '10 min', length := INTERVAL '25 min')"
    job.sql("hops", f"SELECT minute(window_start) AS m, approx_percentile(value, 0.5) AS p FROM {hop} GROUP BY ALL")
    kit = JobKit(job)
    kit.feed("readings", [{"name": "t", "value": 1.0, "ts": NEW_YEAR + timedelta(minutes=32)}])
    assert sorted(kit.tables["hops"]["m"].to_pylist()) == [10, 20, 30]


def test_session_ends_only_after_more_than_the_gap() -> None:
    job = Job("runs")
    runs = "session(readings, gap := INTERVAL '5 min', key := device)"
    job.sql("runs", f"SELECT minute(window_start) AS m FROM {runs} ORDER BY ts")
    kit = JobKit(job)
    kit.feed("readings", [{"name": "t", "value": 1.0, "ts": NEW_YEAR + timedelta(minutes=n)} for n in (0, 5, 11)])
    assert kit.tables["runs"]["m"].to_pylist() == [0, 0, 11]


def test_queries_that_depend_on_arrival_order_or_mix_devices_get_warnings() -> None:
    found = lint_query("t", "SELECT last(a), last(a ORDER BY ts), lag(a) OVER (ORDER BY ts), sum(a) OVER () FROM r")
    assert [text.split()[0] for text in found] == ["last()", "lag()"]
