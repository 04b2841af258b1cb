"""Which queries the planner refreshes incrementally, and which it refuses over a table with retention.

That the plans give right results is checked by the model test in tests/property/derived.
"""

import pytest

from edgewater.errors import RejectError
from lake.derived.horizons import find_refusal
from lake.derived.plan import DAY_US, HOUR_US, Shift, sum_shifts
from lake.derived.planner import plan_query
from lake.derived.sources import describe_table
from lake.snapshots.progress import Progress, Retention
from lake.tables.schema import get_builtin_columns
from lake.transaction_log.records import Column

HOUR = "time_bucket(INTERVAL 1 HOUR, ts)"
BY_DEVICE = "PARTITION BY device ORDER BY ts"
VIEWS = {"temps": "FROM readings WHERE name = 'temp'", "a": "FROM b", "b": "FROM a"}


def describe(name):
    lookup = (Column("device", "string"), Column("site", "string"), Column("opened", "timestamp"))
    return describe_table(name, lookup if name == "sites" else get_builtin_columns("readings"))


def plan(query):
    return plan_query("t", query, VIEWS, describe)


@pytest.mark.parametrize(
    ("query", "time", "device"),
    [
        ("FROM main.readings", "ts", "device"),
        (f"SELECT {HOUR} AS start, count(*) FROM temps GROUP BY 1", "start", None),
        ("SELECT device AS d, date_trunc('month', ts)::DATE AS m, sum(value) FROM readings GROUP BY ALL", "m", "d"),
        (f"SELECT ts, sum(value) OVER (PARTITION BY device, {HOUR} ORDER BY ts) FROM readings", "ts", None),
        ("SELECT ts, device, lag(value) OVER (ORDER BY ts) FROM readings", "ts", None),
        (
            f"SELECT device, {HOUR} h, lag(count(*)) OVER (PARTITION BY device ORDER BY h) FROM readings GROUP BY 1, 2",
            "h",
            "device",
        ),
        (f"SELECT DISTINCT ON (device, h) device, {HOUR} AS h, value FROM readings ORDER BY ts", "h", "device"),
        ("SELECT r.ts, s.device FROM sites s, readings r WHERE s.device = r.device", "ts", "device"),
        ("SELECT r.ts FROM doors d RIGHT JOIN readings r ON d.ts BETWEEN r.ts - INTERVAL 1 HOUR AND r.ts", "ts", None),
        ("SELECT ts, device FROM doors ASOF JOIN readings USING (device, ts)", "ts", "device"),
        ("SELECT ts FROM readings UNION ALL SELECT ts FROM doors", "ts", None),
        ("WITH readings AS (FROM main.readings LIMIT 1) FROM main.readings", "ts", "device"),
        ("SELECT window_start FROM hop((FROM temps), INTERVAL 1 HOUR, INTERVAL 2 HOURS)", "window_start", None),
        ("FROM resample(temps, '1 min', max_gap := '1 hour')", "ts", "device"),
        ("FROM counter_increase(temps, '1 day', '1 hour', 'Europe/Berlin')", "window_start", "device"),
        ("PIVOT (SELECT ts, name, value FROM readings) ON name IN ('a') USING max(value) GROUP BY ts", "ts", None),
        ("SELECT ts::DATE, count(*) FROM readings GROUP BY ALL", "CAST(ts AS DATE)", None),
        ("FROM readings FULL JOIN doors USING (device, ts) FULL JOIN temps USING (ts, device)", "ts", "device"),
        ("SELECT ts, r.device FROM readings r FULL JOIN doors USING (device, ts)", "ts", None),
        (f"SELECT device, {HOUR} AS h FROM readings GROUP BY h, CUBE (device, name)", "h", None),
        ("SELECT ts, device FROM readings UNION BY NAME SELECT device, 1 AS n, ts FROM doors", "ts", "device"),
        (f"SELECT {HOUR} AS h FROM (UNPIVOT readings ON value INTO NAME k VALUE v) GROUP BY h, ROLLUP (k)", "h", None),
        ("UNPIVOT readings ON COLUMNS('^val')", "ts", "device"),
        ("SELECT ts FROM readings UNPIVOT (v FOR k IN (device, name))", "ts", None),
        ("SELECT (ts AT TIME ZONE site)::DATE AS day FROM readings, sites", "day", None),
        ("SELECT time_bucket('1 day', ts, if(device < 'm', 'Asia/Tokyo', 'UTC')) AS day FROM readings", "day", None),
        # These had a plan before the extended rules, and frozen results depend on it.
        (f"SELECT {HOUR}, ts::DATE AS day FROM readings", "day", None),
        ("SELECT ts AT TIME ZONE site AS local, date_trunc('week', ts) AS week FROM readings, sites", "week", None),
    ],
)
def test_query_is_incremental_by_these_columns(query, time, device):
    found = plan(query)
    assert (found.full_refresh_reason, found.time, found.device) == ("", time, device)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT device, max(ts) AS ts FROM readings GROUP BY ALL",
        "FROM readings LIMIT 5",
        "FROM time_weighted_avg(readings, '1 hour')",
        "WITH readings AS (FROM main.readings LIMIT 1) FROM readings",
        f"SELECT ts, sum(value) OVER ({BY_DEVICE}) FROM readings",
        f"SELECT ts, lag(value IGNORE NULLS) OVER ({BY_DEVICE}) FROM readings",
        f"SELECT ts FROM readings QUALIFY row_number() OVER ({BY_DEVICE}) = 1",
        "SELECT ts FROM readings WHERE value > (SELECT avg(value) FROM readings)",
        f"SELECT {HOUR} AS h, count(*) FROM readings GROUP BY ROLLUP (h)",
        "SELECT r.ts FROM readings r JOIN doors d ON d.ts <= r.ts",
        "SELECT d.ts FROM readings r LEFT JOIN doors d ON d.ts = r.ts",
        "SELECT r.ts FROM readings r FULL JOIN doors d ON d.ts = r.ts",
        "SELECT r.ts FROM readings r JOIN doors d ON d.ts = r.ts OR d.value = r.value",
        "SELECT ts + to_seconds(value) AS at FROM readings",
        "SELECT * REPLACE (received_at AS ts) FROM readings",
        "SELECT ts FROM readings UNION ALL SELECT received_at FROM doors",
        "SELECT ts FROM readings UNION ALL BY NAME SELECT ts AS other FROM doors",
        "SELECT r.ts FROM readings r FULL JOIN doors d USING (ts)",
        "SELECT coalesce(r.ts, d.ts) AS ts FROM readings r FULL JOIN doors d USING (device)",
        "SELECT coalesce(r.ts, d.received_at) AS ts FROM readings r FULL JOIN doors d USING (ts)",
        f"SELECT {HOUR} AS h FROM readings GROUP BY ts, ROLLUP (h)",
        f"SELECT {HOUR} AS h, lag(count(*)) OVER (ORDER BY h) FROM readings GROUP BY h, ROLLUP (device)",
        "SELECT ts, count(*) OVER (PARTITION BY ts::DATE) FROM readings GROUP BY ts, ROLLUP (ts::DATE)",
        "UNPIVOT readings ON ts, received_at INTO NAME kind VALUE ts",
        "UNPIVOT (SELECT ts, received_at, device FROM readings) ON COLUMNS(* EXCLUDE (device))",
        "SELECT time_bucket(INTERVAL 1 DAY, ts, opened) AS day FROM readings, sites",
    ],
)
def test_query_whose_results_can_depend_on_any_time_gets_a_full_refresh(query):
    assert ".ts" in plan(query).full_refresh_reason


def test_new_input_column_changes_the_fingerprint_of_an_unpivot_of_all_columns():
    query = "SELECT ts, count(*) AS n FROM readings UNPIVOT INCLUDE NULLS (v FOR k IN (* EXCLUDE (ts))) GROUP BY ts"
    wider = (*get_builtin_columns("readings"), Column("humidity", "double"))
    assert plan(query).fingerprint != plan_query("t", query, {}, lambda name: describe_table(name, wider)).fingerprint


def test_reach_adds_up_through_buckets_offsets_and_frames():
    frame = "avg(value) OVER (ORDER BY ts RANGE INTERVAL 1 DAY PRECEDING)"
    (scan,) = plan(f"SELECT {HOUR} + INTERVAL 1 HOUR AS stop FROM (SELECT ts, {frame} FROM readings)").scans
    assert sum_shifts(scan.reach) == Shift(-HOUR_US - DAY_US, -1, HOUR_US + DAY_US)


@pytest.mark.parametrize(
    ("query", "why"), [("FROM a", "a reads b reads a"), ("FROM query_table('readings')", "name the")]
)
def test_query_whose_tables_cannot_be_determined_is_refused(query, why):
    with pytest.raises(RejectError, match=why):
        plan(query)


LAG = f"lag(value) OVER ({BY_DEVICE})"
MOVING = f"avg(value) OVER ({BY_DEVICE} RANGE INTERVAL 1 HOUR PRECEDING)"
SESSION = "SELECT window_start FROM session(readings, gap := INTERVAL 1 HOUR, key := device{})"


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("SELECT time_bucket(INTERVAL 22 DAYS, ts) AS start FROM readings", ""),
        ("SELECT time_bucket(INTERVAL 23 DAYS, ts) AS start FROM readings", "three quarters"),
        ("SELECT count(*) FROM readings", "depend on all rows"),
        ("FROM counter_increase(readings, '1 day')", "depend on all rows"),
        ("FROM counter_increase(readings, '1 day', max_gap := '2 days')", ""),
        (SESSION.format(""), "split :="),
        (SESSION.format(", split := INTERVAL 1 DAY"), ""),
        (f"SELECT ts, lag(value) OVER ({BY_DEVICE}) FROM temps", ""),
        (f"SELECT ts, {LAG}, {MOVING}, lag(value, 2) OVER (ORDER BY ts) FROM readings", ""),
        (f"SELECT ts, {LAG} FROM (SELECT ts, device, {MOVING} AS value FROM readings)", "as a table of their own"),
        (f"SELECT ts, {LAG}, lead(value) OVER ({BY_DEVICE}) FROM readings", "waits for the next row"),
        (f"SELECT ts, lead(value) OVER ({BY_DEVICE}) FROM readings", "waits for the next row"),
        (
            f"SELECT ts, lag(n) OVER (ORDER BY ts) FROM (SELECT {HOUR} AS ts, count(*) n FROM readings GROUP BY 1)",
            "as a table of their own",
        ),
    ],
)
def test_plan_that_retention_would_make_wrong_is_refused_with_a_remedy(query, why):
    refusal = find_refusal(plan(query), None, {"readings": Retention(30 * 86_400)})
    assert why in refusal
    assert bool(refusal) == bool(why)


def test_windows_cannot_change_once_results_are_frozen_but_aggregates_can():
    hourly = f"SELECT {HOUR} AS start, avg(value) AS x FROM readings GROUP BY ALL"
    frozen = Progress(shape=plan(hourly).shape, horizon=0)
    assert not find_refusal(plan(hourly.replace("avg", "max")), frozen, {})
    assert "another name" in find_refusal(plan(hourly.replace("1 HOUR", "1 DAY")), frozen, {})
