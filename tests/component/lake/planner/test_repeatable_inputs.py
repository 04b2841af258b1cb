"""The macros of values that hold sort one time of each series before `since`, and give the same results."""

import json
import random
from datetime import UTC, datetime, timedelta

import duckdb
import pyarrow as pa
import pytest

from edgewater import Job
from lake.commits import open_commits
from lake.planner.name_resolution import prepare_query
from lake.planner.repeatable_inputs import allow_second_reads
from lake.query.engine import QueryLimits
from lake.query.macros.series_macros import SERIES_MACROS
from lake.query.relations import Relation
from lake.query.syntax.syntax_tree import name_macro_inputs, walk_syntax_tree
from stream_jobs.engine.registration import register_job
from tests.support.cases import as_extended

START = datetime(2026, 1, 1, tzinfo=UTC)
DAY = "since := '2026-01-29 00:00Z', until := '2026-01-30 00:00Z'"
RELATIONS = [
    Relation("events", (), []),
    Relation("plain", (), None, select="FROM events WHERE name = 'a'", job="views"),
    Relation("sampled", (), None, select="FROM events USING SAMPLE 50%", job="views"),
]


@pytest.fixture(scope="module")
def connection():
    with duckdb.connect(config={"threads": 1}) as connection:
        for macro in SERIES_MACROS[:3]:
            connection.execute(macro)
        yield connection


def rewrite(sql):
    return allow_second_reads(RELATIONS, name_macro_inputs(sql))[1]


def generate_events(rng):
    """Return series with equal times, with and without an order, and with every kind of row that is skipped."""
    rows = []
    for device in [None, *map(str, range(30))]:
        for _ in range(rng.randrange(25)):
            value = rng.choice([None, None, float("nan"), float("inf"), *map(float, range(6))])
            rows.append(
                {
                    "device": device,
                    "name": rng.choice("ab"),
                    "ts": START + timedelta(hours=rng.randrange(12)),
                    "value": value,
                    "text": rng.choice([None, "unavailable", "jam"]) if value is None else None,
                    "epoch": 1,
                    "seq": rng.choice([None, 1, 2, 3]),
                    "row": 0,
                    "unset_clock": rng.choice([None] * 9 + [1]),
                }
            )
    return pa.Table.from_pylist(rows)


@pytest.mark.parametrize(
    "call", ["resample", "time_in_state", *as_extended("time_weighted_avg", "time_weighted_avg linear")]
)
def test_generated_calls_give_the_same_rows_with_and_without_the_second_read(connection, seed, call):
    rng = random.Random(f"{seed} {call}")
    connection.register("events", generate_events(rng))
    macro, _, fill = call.partition(" ")

    for rows in ("events", "(SELECT device, name, ts, value FROM events WHERE device != '3')"):
        since = START + timedelta(minutes=30 * rng.randrange(6, 16))
        options = [f"since := '{since}'", rng.choice(["max_gap := NULL", "max_gap := '3 hours'"])]
        options.append(rng.choice(["until := NULL", f"until := '{since + timedelta(hours=3)}'"]))
        if fill:
            options.append(f"fill := '{fill}'")
        sql = f"FROM {macro}({rows}, '1 hour', {', '.join(options)}) ORDER BY ALL"

        assert "rows_again" in rewrite(sql)
        expected = connection.sql(name_macro_inputs(sql)).to_arrow_table().to_pylist()
        assert expected
        actual = connection.sql(rewrite(sql)).to_arrow_table().to_pylist()
        assert actual == [{name: approximate(value) for name, value in row.items()} for row in expected], sql


def approximate(value):
    return pytest.approx(value) if isinstance(value, float) else value


def test_periods_from_another_table_each_get_their_last_value(connection, seed):
    connection.register("events", generate_events(random.Random(seed)))
    sql = """FROM (VALUES ('2026-01-01 04:00Z'), ('2026-01-01 07:30Z')) orders(began),
        time_in_state(events, '1 day', since := began, until := '2026-01-01 09:00Z') ORDER BY ALL"""
    assert connection.sql(rewrite(sql)).to_arrow_table() == connection.sql(sql).to_arrow_table()


@pytest.mark.parametrize("macro", ["resample", *as_extended("time_weighted_avg", "time_in_state")])
def test_series_that_is_quiet_for_weeks_does_not_make_the_others_sort_them(connection, macro):
    times = [START + timedelta(hours=hour) for hour in range(30 * 24)]
    rows = [{"device": "busy", "name": "a", "ts": ts, "value": 1.0} for ts in times]
    connection.register("events", pa.Table.from_pylist([rows[0] | {"device": "quiet"}, *rows]))

    chosen = "WITH Chosen AS (WITH inner_rows AS (FROM events) SELECT inner_rows.* FROM inner_rows)"
    sql = rewrite(f"{chosen} FROM {macro}((FROM chosen WHERE chosen.name = 'a'), '1 day', {DAY})")
    profile = json.loads(connection.sql(f"EXPLAIN (ANALYZE, FORMAT json) {sql}").fetchall()[0][1])
    operators = {node.get("type"): node for node in walk_syntax_tree(profile)}
    assert operators["WINDOW"]["intermediate_rows"] == 25 + 2
    assert "CTE" not in operators


@pytest.mark.parametrize(
    ("rows", "is_repeatable"),
    [
        ("plain", True),
        ("(SELECT device, name, ts, value * 2 AS value FROM events WHERE ts < now())", True),
        ("(FROM events JOIN plain USING (device) UNION ALL FROM events WHERE device IN (SELECT 'a'))", True),
        ("sampled", False),
        ("drawn", False),
        ("unknown", False),
        ("(FROM events USING SAMPLE 10)", False),
        ("(FROM events TABLESAMPLE 10%)", False),
        ("(FROM events WHERE random() < 0.5)", False),
        ("(FROM events LIMIT 5)", False),
        ("(FROM events WHERE device IN (SELECT device FROM events LIMIT 1))", False),
        ("(FROM events WHERE device = (SELECT any_value(device) FROM events))", False),
        ("(SELECT DISTINCT ON (device) * FROM events)", False),
        ("(SELECT device, name, first(ts) AS ts, 1 AS value FROM events GROUP BY ALL)", False),
        ("(FROM events QUALIFY row_number() OVER () < 5)", False),
        ("(FROM events POSITIONAL JOIN plain)", False),
        ("(WITH events AS (FROM sampled) FROM events)", False),
        ("(FROM query('FROM sampled'))", False),
    ],
)
def test_only_an_input_that_gives_the_same_rows_again_is_read_twice(rows, is_repeatable):
    sql = f"WITH drawn AS (FROM events USING SAMPLE 5) FROM resample({rows}, '1 hour', {DAY}) LIMIT 1"
    assert ("rows_again" in rewrite(sql)) == is_repeatable


def test_queries_and_views_of_a_lake_get_the_second_read(tmp_path):
    rows = [{"device": "a", "name": "b", "ts": START + timedelta(days), "value": float(days)} for days in (1, 2)]
    select = f"SELECT mean FROM time_weighted_avg(readings_all, '1 day', {DAY})"
    job = Job("views")
    job.sql("means", select)
    with open_commits(tmp_path, create=True) as lake:
        lake.write({"readings": pa.Table.from_pylist(rows)})
        register_job(lake, job)
        snapshot = lake.snapshot()

        sql = f"{select} WHERE device = ? UNION ALL FROM means"
        relations, rewritten, *_ = prepare_query(snapshot, sql, ["a"], QueryLimits())
        assert "rows_again" in rewritten
        assert [relation.name for relation in relations if "rows_again" in (relation.select or "")] == ["means"]
        assert snapshot.query(sql, ["a"]).dicts() == [{"mean": 2}, {"mean": 2}]
