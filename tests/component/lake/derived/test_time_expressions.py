"""The reach of a time expression covers what DuckDB computes, also when clocks change and months end."""

import pytest

from lake.derived.plan import sum_shifts
from lake.derived.planner import plan_query
from lake.derived.sources import describe_table
from lake.query.engine import open_in_memory_session
from lake.tables.schema import get_builtin_columns
from tests.support.cases import extended_except

HOURS = "range(TIMESTAMPTZ '2025-01-01 00:30Z', TIMESTAMPTZ '2025-11-09 00:00Z', INTERVAL 1 HOUR) hours(ts)"
ARGUMENTS = (
    "'Europe/Berlin'",
    "'Europe/Berlin'::text",
    "CAST('America/Havana' AS character varying)",
    "'Europe/' || 'Berlin'",
    "CASE WHEN true THEN 'Antarctica/Troll' END",
    "CASE WHEN minute(ts) = 30 AND hour(ts) % 2 = 0 THEN 'Australia/Lord_Howe' ELSE 'Antarctica/Troll' END",
    "INTERVAL 1 MONTH",
    "coalesce(INTERVAL 1 MONTH)",
    "to_months(abs(1))",
    "TIMESTAMPTZ '2025-01-31 06:00Z'",
)


def plan(time):
    query = f"SELECT {time} AS start, count(*) FROM readings GROUP BY ALL"
    return plan_query("t", query, {}, lambda name: describe_table(name, get_builtin_columns(name)))


@pytest.mark.parametrize(
    "argument",
    extended_except(
        ARGUMENTS,
        "'Europe/Berlin'",
        "CASE WHEN minute(ts) = 30 AND hour(ts) % 2 = 0 THEN 'Australia/Lord_Howe' ELSE 'Antarctica/Troll' END",
        "INTERVAL 1 MONTH",
        "TIMESTAMPTZ '2025-01-31 06:00Z'",
    ),
)
def test_reach_of_a_bucket_covers_all_its_rows(argument) -> None:
    for length in ("8 HOURS", "1 DAY", "7 DAYS", "1 MONTH"):
        time = f"time_bucket(INTERVAL {length}, ts, {argument})"
        reach = sum_shifts(plan(time).scans[0].reach)
        distances = f"SELECT epoch_us(ts) - epoch_us({time}) AS us FROM {HOURS}"
        with open_in_memory_session([]) as execute:
            (actual,) = execute(f"SELECT min(us) AS low, max(us) AS high FROM ({distances})", None).to_pylist()
        assert reach.low <= actual["low"] <= actual["high"] <= reach.high, length


def test_inferred_margin_keeps_the_shape_that_version_0_2_stored_but_not_its_fingerprint() -> None:
    """Another shape would pause a table with frozen results. The same fingerprint would leave its sums wrong."""
    days = plan("time_bucket(INTERVAL 1 DAY, ts, 'Europe/Berlin'::text)")
    assert days.shape == "5b1d0787ba3bf43f"
    assert days.fingerprint != "8e3f9abc41f89692"
