"""Each refusal under retention names a rewrite. That rewrite is accepted, and its results outlive their rows."""

from collections import Counter
from typing import NamedTuple

import pytest

from edgewater.errors import StopError
from lake.derived import remedies
from stream_jobs.engine.registration import register_job
from tests.support.data.registered_jobs import build_job
from tests.support.data.retention_harness import DAY, RetentionHarness

PERIOD = "INTERVAL '1 day'"
BUCKET = f"time_bucket({PERIOD}, ts)"
SERIES = "PARTITION BY device ORDER BY ts"
DAYS = f"SELECT device, {BUCKET} AS start, sum(value) AS total FROM readings GROUP BY ALL"
HIGH_DAYS = DAYS.replace("GROUP BY", "WHERE value > 2 GROUP BY")
PAIRS = "SELECT a.ts, a.device, b.value FROM readings a {} JOIN readings b ON a.device <> b.device AND {}"
ZONES = "(SELECT 'a' AS device, 'Europe/Berlin' AS zone UNION SELECT 'b', 'Asia/Tokyo') z"
BAND = f"b.ts BETWEEN a.ts - {PERIOD} AND a.ts"


class Case(NamedTuple):
    """A refused query, its remedy, and a rewrite that follows it. The tables `days` and `moving` are stored too."""

    refused: str
    remedy: str
    rewrite: str
    has_same_results: bool = False


CASES = {
    "total": Case(
        "SELECT device, sum(value) AS total FROM readings GROUP BY ALL",
        remedies.NO_TIME,
        "SELECT device, sum(total) AS total FROM days GROUP BY ALL",
        has_same_results=True,
    ),
    "hidden_bucket": Case(
        f"SELECT min(ts) AS first FROM readings GROUP BY {BUCKET}",
        remedies.NO_TIME,
        f"SELECT min(ts) AS first, {BUCKET} FROM readings GROUP BY {BUCKET}",
    ),
    "top": Case(
        f"{DAYS} ORDER BY total, start, device LIMIT 3",
        remedies.ROLLUP,
        "FROM days ORDER BY total, start, device LIMIT 3",
        has_same_results=True,
    ),
    "running_total": Case(
        f"SELECT start, sum(total) OVER (ORDER BY start) AS used FROM ({DAYS})",
        remedies.BOUND_WINDOW,
        "SELECT start, sum(total) OVER (ORDER BY start) AS used FROM days",
        has_same_results=True,
    ),
    "running_mean": Case(
        f"SELECT ts, avg(value) OVER ({SERIES}) AS mean FROM readings",
        remedies.BOUND_WINDOW,
        f"SELECT ts, avg(value) OVER ({SERIES} RANGE {PERIOD} PRECEDING) AS mean FROM readings",
    ),
    "ranks": Case(
        "SELECT ts, rank() OVER (ORDER BY value DESC) AS place FROM readings",
        remedies.BOUND_WINDOW,
        f"SELECT ts, rank() OVER (PARTITION BY {BUCKET} ORDER BY value DESC) AS place FROM readings",
    ),
    "months": Case(
        "SELECT date_trunc('month', ts) AS start, sum(value) AS total FROM readings GROUP BY ALL",
        remedies.SHORTEN,
        "SELECT date_trunc('month', start) AS start, sum(total) AS total FROM days GROUP BY ALL",
        has_same_results=True,
    ),
    "counter": Case(
        "FROM counter_increase(readings, '1 day')",
        remedies.LIMIT_GAP,
        f"FROM counter_increase(readings, '1 day', max_gap := {PERIOD})",
    ),
    "long_gap": Case(
        "FROM resample(readings, '1 day', max_gap := '20 days')",
        remedies.SHORTEN,
        "FROM resample(readings, '1 day', max_gap := '2 days')",
    ),
    "sessions": Case(
        "SELECT ts, window_start FROM session(readings, INTERVAL 7 HOUR, device)",
        remedies.SPLIT_SESSIONS,
        f"SELECT ts, window_start FROM session(readings, INTERVAL 7 HOUR, device, split := {PERIOD})",
    ),
    "open_join": Case(PAIRS.format("", "b.ts <= a.ts"), remedies.BOUND_JOIN, PAIRS.format("", BAND)),
    "inner_time": Case(
        PAIRS.format("LEFT", BAND).replace("SELECT a.ts", "SELECT b.ts"),
        remedies.NO_TIME,
        PAIRS.format("LEFT", BAND),
    ),
    "last_before": Case(
        "SELECT a.ts, arg_max(b.value, b.ts) AS value FROM readings a "
        "LEFT JOIN readings b ON a.device = b.device AND a.ts > b.ts GROUP BY a.ts, a.device",
        remedies.BOUND_JOIN,
        "SELECT a.ts, b.value FROM readings a ASOF LEFT JOIN readings b ON a.device = b.device AND a.ts > b.ts",
        has_same_results=True,
    ),
    "one_side": Case(
        f"SELECT a.start, b.total FROM ({DAYS}) a FULL JOIN ({HIGH_DAYS}) b ON a.start = b.start",
        remedies.FULL_JOIN,
        f"SELECT coalesce(a.start, b.start), b.total FROM ({DAYS}) a FULL JOIN ({HIGH_DAYS}) b ON a.start = b.start",
        has_same_results=True,
    ),
    "grand_total": Case(
        f"SELECT {BUCKET} AS start, device, count(*) AS n FROM readings GROUP BY ROLLUP (start, device)",
        remedies.GROUPING_SETS,
        f"SELECT {BUCKET} AS start, device, count(*) AS n FROM readings GROUP BY start, ROLLUP (device)",
    ),
    "correlated": Case(
        f"SELECT ts FROM readings a WHERE EXISTS (FROM readings b WHERE {BAND} AND b.value > a.value)",
        remedies.SUBQUERY,
        f"SELECT ts FROM readings a SEMI JOIN readings b ON {BAND} AND b.value > a.value",
        has_same_results=True,
    ),
    "looked_up_zone": Case(
        f"SELECT time_bucket({PERIOD}, ts, (SELECT zone FROM {ZONES} WHERE z.device = r.device)) AS start "
        "FROM readings r",
        remedies.JOIN_ZONE,
        f"SELECT time_bucket({PERIOD}, ts, zone) AS start FROM readings JOIN {ZONES} USING (device)",
        has_same_results=True,
    ),
    "other_positions": Case(
        "SELECT ts, received_at FROM readings UNION ALL SELECT received_at, ts FROM readings",
        remedies.UNION,
        "SELECT ts, received_at FROM readings UNION ALL SELECT ts, received_at FROM readings",
    ),
    "pivoted": Case(
        "PIVOT (SELECT ts, device, value FROM readings) ON device IN ('a', 'b') USING max(value)",
        remedies.PIVOT,
        "PIVOT (SELECT ts, device, value FROM readings) ON device IN ('a', 'b') USING max(value) GROUP BY ts",
        has_same_results=True,
    ),
    "skipped_nulls": Case(
        f"SELECT ts, lag(value IGNORE NULLS) OVER ({SERIES}) AS prior FROM readings",
        remedies.DROP_NULLS,
        f"SELECT ts, lag(value) OVER ({SERIES}) AS prior FROM readings WHERE value IS NOT NULL",
        has_same_results=True,
    ),
    "filled": Case(
        f"SELECT ts, last_value(value IGNORE NULLS) OVER ({SERIES}) AS held FROM readings",
        remedies.DROP_NULLS,
        f"SELECT ts, last_value(value IGNORE NULLS) OVER ({SERIES} RANGE {PERIOD} PRECEDING) AS held FROM readings",
        has_same_results=True,
    ),
    "descending": Case(
        f"SELECT ts, lead(value) OVER ({SERIES} DESC) AS prior FROM readings",
        remedies.ORDER_ASCENDING,
        f"SELECT ts, lag(value) OVER ({SERIES}) AS prior FROM readings",
        has_same_results=True,
    ),
    "next_value": Case(
        f"SELECT ts, lead(value) OVER ({SERIES}) AS later FROM readings",
        remedies.LOOK_BACK,
        f"SELECT ts, first_value(value) OVER ({SERIES} RANGE BETWEEN INTERVAL '1 microsecond' FOLLOWING AND "
        f"{PERIOD} FOLLOWING) AS later FROM readings",
    ),
    "daily_change": Case(
        f"SELECT start, total - lag(total) OVER (PARTITION BY device ORDER BY start) AS change FROM ({DAYS})",
        remedies.STORE_FIRST,
        "SELECT start, total - lag(total) OVER (PARTITION BY device ORDER BY start) AS change FROM days",
        has_same_results=True,
    ),
    "lag_of_lag": Case(
        f"SELECT ts, lag(prior) OVER ({SERIES}) AS older "
        f"FROM (SELECT ts, device, lag(value) OVER ({SERIES}) AS prior FROM readings)",
        remedies.STORE_FIRST,
        f"SELECT ts, lag(prior) OVER ({SERIES}) AS older FROM moving",
        has_same_results=True,
    ),
}
HELPERS = {"days": DAYS, "moving": f"SELECT ts, device, lag(value) OVER ({SERIES}) AS prior FROM readings"}


@pytest.fixture(scope="module")
def harnesses(tmp_path_factory):
    """Return a lake whose rewrites have outlived old rows and got a late one, and a lake that has all rows."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
        expiring, complete = (RetentionHarness(tmp_path_factory.mktemp("lake")) for _ in range(2))
        queries = HELPERS | {name: case.rewrite for name, case in CASES.items()}
        job = build_job(**queries)
        register_job(complete.lake, build_job(kind="view", **queries))
        with expiring.lake, complete.lake:
            for days in ((1, 1.25, 1.5, 2), (71.5, 71.75, 72, 72.25, 99), (72.5, 73)):
                for harness in (expiring, complete):
                    for day in days:
                        harness.send(day * DAY, value=4 * day % 5)
                        harness.send(day * DAY, device="b", value=4 * day % 3)
                if 1 not in days:
                    expiring.run(job)
                    expiring.expire()
            assert expiring.count("readings") == complete.count("readings") - 8
            assert expiring.list_remarks() == ""
            yield expiring, complete


def count_rows(harness, sql):
    return Counter(tuple(row.values()) for row in harness.lake.snapshot().query(sql).dicts())


@pytest.mark.parametrize("name", CASES)
def test_refusal_names_a_rewrite_whose_results_outlive_their_rows(harnesses, name):
    expiring, complete = harnesses
    case = CASES[name]
    with pytest.raises(StopError) as refusal:
        register_job(expiring.lake, build_job("other", refused=case.refused), expiring.ages)
    assert str(refusal.value).endswith(case.remedy.format(period=PERIOD))
    expected = count_rows(complete, case.refused if case.has_same_results else case.rewrite)
    assert count_rows(expiring, f"FROM {name}") == expected
    assert expected


@pytest.mark.parametrize(("age_s", "period"), [(600, "1 minute"), (2 * 86_400, "1 hour"), (6 * 86_400, "1 day")])
def test_remedy_names_a_period_that_a_short_retention_allows(tmp_path, age_s, period):
    query = "SELECT window_start FROM session(readings, INTERVAL 1 SECOND, device{})"
    with RetentionHarness(tmp_path).lake as lake:
        with pytest.raises(StopError, match=f"split := INTERVAL '{period}'$"):
            register_job(lake, build_job(runs=query.format("")), {"readings": age_s})
        register_job(lake, build_job(runs=query.format(f", split := INTERVAL '{period}'")), {"readings": age_s})
