"""The analysis of a query, compared with the tables without which DuckDB cannot run it."""

from collections.abc import Iterator

import duckdb
import pytest

from lake.query.macros.definitions import MACROS
from lake.query.syntax.analysis import analyze_query, may_call

TABLES = ("doors", "energy")
WINDOWS = "INTERVAL 1 HOUR, INTERVAL 2 HOUR"


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect() as connection:
        for table in TABLES:
            connection.execute(f"CREATE TABLE {table} AS SELECT TIMESTAMP '2026-01-01' AS ts, 1 AS energy")
        connection.execute(MACROS[0])
        yield connection


def find_needed_tables(database: duckdb.DuckDBPyConnection, sql: str) -> set[str]:
    database.execute(sql)
    needed = set()
    for table in TABLES:
        database.execute(f"BEGIN; DROP TABLE {table}")
        try:
            database.execute(sql)
        except duckdb.Error:
            needed.add(table)
        database.execute("ROLLBACK")
    return needed


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 'energy' FROM doors",
        "FROM doors -- energy",
        "SELECT energy FROM doors AS energy",
        "WITH energy AS (FROM doors) FROM energy",
        "WITH energy AS (FROM doors) FROM energy, main.energy AS stored",
        "WITH energy AS (FROM energy) FROM energy",
        "WITH RECURSIVE energy AS (FROM doors UNION FROM energy) FROM energy",
        "WITH RECURSIVE energy AS (FROM energy UNION FROM energy) FROM energy",
        "SELECT (SELECT max(ts) FROM memory.main.ENERGY), 'doors' FROM range(2)",
        "DESCRIBE energy",
        "SUMMARIZE SELECT energy FROM doors",
        "UNPIVOT doors ON energy",
        "SELECT energy FROM query_table('doors')",
        "FROM query_table('main.Energy')",
        "WITH energy AS (FROM doors) FROM query_table(energy)",
        "FROM query('SELECT energy FROM doors')",
        "FROM query('FROM query_table(''energy'')')",
        "FROM histogram(doors, energy)",
        "FROM histogram_values(col_name := energy, source := doors)",
        f"SELECT energy FROM HOP('doors', {WINDOWS})",
        "FROM hop(every := INTERVAL 1 HOUR, length := INTERVAL 1 HOUR, rows := energy)",
    ],
)
def test_known_tables_are_exactly_those_that_duckdb_needs(database: duckdb.DuckDBPyConnection, sql: str) -> None:
    analysis = analyze_query(sql)

    assert analysis.is_known
    assert {*analysis.tables} == analysis.possible_tables == find_needed_tables(database, sql)


@pytest.mark.parametrize(
    "sql",
    [
        "FROM query_table(['doors', 'energy'])",
        "FROM query_table(lower('ENERGY'))",
        "FROM query_table('\"energy\"')",
        "FROM query('FROM query_table([''energy''])')",
        "SHOW energy",
        "FROM pragma_table_info('energy')",
        "FROM information_schema.columns WHERE table_name = 'energy'",
        "FROM sqlite_master WHERE name = 'energy'",
        "FROM 'tables/energy/1.parquet'",
        "FROM read_parquet('tables/energy/1.parquet')",
        "SELECT json_serialize_plan('FROM energy')",
        "PIVOT energy ON ts",
        "SELECT FROM WHERE energy",
    ],
)
def test_unknown_tables_fall_back_on_the_words_of_the_text(sql: str) -> None:
    analysis = analyze_query(sql)

    assert not analysis.is_known
    assert "energy" in analysis.possible_tables
    assert "readings" not in analysis.possible_tables


@pytest.mark.parametrize(
    ("sql", "is_called"),
    [
        (f"FROM hop /* overlapping */ (doors, {WINDOWS})", True),
        (f"FROM query('FROM hop(doors, {WINDOWS})')", True),
        (f"PIVOT hop(doors, {WINDOWS}) ON ts", True),
        ("SELECT 'hop(', hop FROM shops", False),
    ],
)
def test_call_is_told_from_a_word(sql: str, is_called: bool) -> None:
    assert may_call(sql, ["hop"]) == is_called


@pytest.mark.parametrize(
    ("sql", "names"),
    [
        ("SELECT NOW(), current_date, ago('1 day'), age(ts) FROM doors", ("now", "current_date", "ago", "age")),
        ("SELECT random() FROM doors USING SAMPLE 1", ("SAMPLE", "random")),
        ("SELECT 'now()' AS today, d.current_date, age(ts, ts) FROM doors d -- random()", ()),
    ],
)
def test_clock_and_chance_are_found_only_where_they_are_used(sql: str, names: tuple[str, ...]) -> None:
    assert analyze_query(sql).nondeterminism == names


@pytest.mark.parametrize(
    ("query", "tables"),
    [
        ("WITH hot AS (FROM Readings) FROM hot, doors", ["readings", "doors"]),
        ("WITH readings AS (FROM readings WHERE value > 1) FROM readings", ["readings"]),
        ("WITH readings AS (FROM doors) FROM main.readings", ["doors", "readings"]),
        ("FROM (WITH doors AS (SELECT 1) FROM doors), doors", ["doors"]),
        ("WITH hot AS (FROM readings) FROM hop(hot, INTERVAL '1 min', INTERVAL '2 min')", ["readings"]),
        ("WITH RECURSIVE up AS (FROM sites UNION FROM up) FROM up", ["sites"]),
    ],
)
def test_a_cte_hides_a_table_only_within_its_scope(query: str, tables: list[str]) -> None:
    assert [*analyze_query(query).tables] == tables
