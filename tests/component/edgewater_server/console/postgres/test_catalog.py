"""Tests of the catalog database: which queries go there, what they return, and what they cannot do."""

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from edgewater_server.console.postgres.catalog import CatalogDatabase, is_catalog_query
from edgewater_server.console.postgres.catalog.contents import build_base_relations
from edgewater_server.console.postgres.errors import PostgresError
from lake.query.errors import QueryCancelledError, QueryTimeoutError, QueryTooLargeError
from lake.snapshot import unwrap_snapshot
from lake.views.table_listing import ListedTable
from tests.support.data.catalog_lake import ORDER_COLUMNS, TABLES, VIEWS, fill_catalog_lake
from tests.support.data.lake_rows import readings

SETTINGS = {"search_path": "main", "timezone": "UTC", "server_version": "14.0", "server_version_num": "140000"}
ENDLESS = "SELECT sum(a.range * b.range) FROM pg_database, range(1000000000) a, range(1000000000) b"


@pytest.fixture(scope="module")
def catalog(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CatalogDatabase]:
    with lake.open(tmp_path_factory.mktemp("lake"), create=True) as here:
        fill_catalog_lake(here)
        yield CatalogDatabase(unwrap_snapshot(here.snapshot()), "o'hara", SETTINGS)


def ask(catalog: CatalogDatabase, sql: str, *parameters: object, **limits: Any) -> list[tuple[Any, ...]]:
    assert is_catalog_query(sql)
    with catalog.stream(sql, parameters, **limits) as result:
        table = pa.Table.from_batches(result, result.schema)
    return list(zip(*(column.to_pylist() for column in table.columns), strict=True))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM PG_CLASS",
        'SELECT 1 WHERE EXISTS (FROM "pg_catalog"."pg_unknown")',
        "WITH t AS (FROM memory.information_schema.tables) FROM t",
        "SELECT Version()",
        "SELECT current_user",
        "SELECT current_setting($1)",
        "SELECT pg_catalog.now()",
        "SELECT 'readings'::regclass",
    ],
)
def test_query_about_the_server_goes_to_the_catalog(sql: str) -> None:
    assert is_catalog_query(sql)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM readings WHERE device <> 'pg_class'",
        "SELECT pg_type, version(), current_user FROM readings -- information_schema.tables",
        "FROM pg_orders",
        "FROM main.pg_class",
        "WITH pg_class AS (FROM readings) FROM pg_class",
        "SELECT format('{} pg_', 7 / 2)",
        'SELECT "user" FROM (VALUES (1)) t("user")',
        "DELETE FROM pg_class",
        "SELECT 1 FROM pg_class; SELECT 2",
        "SELECT FROM pg_class WHERE (",
        pytest.param("SELECT 'pg_'" + " || 'a'" * 900, id="deep"),
    ],
)
def test_anything_else_goes_to_the_lake(sql: str) -> None:
    assert not is_catalog_query(sql)


def test_query_of_both_catalog_and_lake_is_refused(catalog: CatalogDatabase) -> None:
    with pytest.raises(PostgresError, match="'readings' is not a table of the catalog") as refused:
        ask(catalog, "SELECT count(*) FROM readings, pg_class")
    assert refused.value.sqlstate == "0A000"


def test_tables_views_and_columns_are_listed_with_postgresql_types(catalog: CatalogDatabase) -> None:
    listed = ask(
        catalog, "SELECT table_type, list(table_name ORDER BY table_name) FROM information_schema.tables GROUP BY 1"
    )
    assert dict(listed) == {"BASE TABLE": TABLES, "VIEW": VIEWS}
    columns = "SELECT column_name, data_type FROM information_schema.columns WHERE table_name = $1"
    assert ask(catalog, columns, "pg_orders") == list(ORDER_COLUMNS.items())
    types = "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = $1::regclass ORDER BY attnum"
    assert ask(catalog, types, "main.totals") == [("text",), ("numeric(38,0)",), ("numeric(9,2)",)]


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("current_user || session_user", "o'harao'hara"),
        ("current_schema() || current_database()", "mainmemory"),
        ("version()[:16]", "PostgreSQL 14.0 "),
        ("current_setting('TimeZone')", "UTC"),
        ("current_setting('unknown', true)", None),
        ("(current_setting('server_version_num')::int / 300)::text", "466"),
        ("'abc' OPERATOR(pg_catalog.~) '^a' COLLATE pg_catalog.default", True),
        ("'abc' OPERATOR(pg_catalog.!~) '^a'", False),
        (
            r"['a_b' LIKE 'a\_b', 'axb' LIKE 'a\_b', 'A_b' ILIKE 'a\_b', 'a_b' NOT LIKE 'a\_b']",
            [True, False, True, False],
        ),
        (
            "['v' = ANY('{r,v}'), 'v' <> ALL('{r,\"v\"}'::pg_catalog.name[]), 1 = ANY('{}'::int[])]",
            [True, False, False],
        ),
        ("format('%s: %I!', 'a', 'B\"')", 'a: "B"""!'),
        ("[quote_ident('a_1'), quote_ident('Flow Rate'), quote_ident('table')]", ["a_1", '"Flow Rate"', '"table"']),
        ('parse_ident(\'Main."A.""b"\')', ["main", 'A."b']),
        ('\'"main"."wide"\'::regclass::oid::regclass::text', "wide"),
        ("['int8'::regtype::oid, to_regtype('double precision'), to_regtype('hstore')]", [20, 701, None]),
        ("1184::regtype::text", "timestamp with time zone"),
        ("(SELECT max(n) FROM (SELECT generate_series(1, 3) AS n))", 3),
        ("'main'::regnamespace::oid", 2200),
        ("(SELECT typname FROM pg_type WHERE typreceive = 'pg_catalog.date_recv'::regproc AND typsend != 0)", "date"),
        ("[has_table_privilege(user, 'wide', 'SELECT'), has_table_privilege('wide', 'insert')]", [True, False]),
    ],
)
def test_postgresql_expression_has_its_meaning(catalog: CatalogDatabase, expression: str, expected: object) -> None:
    assert ask(catalog, f"SELECT {expression} FROM pg_database") == [(expected,)]


def test_quote_ident_quotes_the_words_that_duckdb_reserves(catalog: CatalogDatabase) -> None:
    sql = "SELECT DISTINCT quote_ident(keyword_name)[1] FROM pg_user, duckdb_keywords() WHERE keyword_category IN $1"
    assert ask(catalog, sql, ["reserved", "type_function"]) == [('"',)]


def test_deeply_nested_functions_are_refused_before_they_are_expanded(catalog: CatalogDatabase) -> None:
    assert ask(catalog, f"SELECT {'quote_ident(' * 4}'a'{')' * 4}") == [("a",)]
    with pytest.raises(PostgresError, match="more than 4 catalog functions are nested"):
        ask(catalog, f"SELECT {'quote_ident(' * 5}'a'{')' * 5}")


def test_unknown_setting_is_an_error(catalog: CatalogDatabase) -> None:
    with pytest.raises(RejectError, match="there is no setting colour"):
        ask(catalog, "SELECT current_setting('colour')")


def test_result_columns_are_named_as_in_postgresql(catalog: CatalogDatabase) -> None:
    sql = 'SELECT version(), count(*), 1 AS Plain, 2 AS "A ""B""", 1 + $1, N.OID::int, n.oid '
    sql += "FROM pg_namespace n GROUP BY oid"
    assert catalog.describe(sql, [1]).names == ["version", "count", "plain", 'A "B"', "?column?", "oid", "oid"]


def test_sessions_that_share_an_instance_see_their_own_user_and_settings(catalog: CatalogDatabase) -> None:
    sql = "SELECT current_user, setting FROM pg_settings WHERE name = 'TimeZone'"
    assert ask(catalog, sql) == [("o'hara", "UTC")]
    assert ask(CatalogDatabase(catalog.snapshot, "bo", {"timezone": "Asia/Kolkata"}), sql) == [("bo", "Asia/Kolkata")]


def test_catalog_follows_its_snapshot_and_keeps_oids(tmp_path: Path) -> None:
    sql = "SELECT attrelid, attname FROM pg_attribute WHERE attrelid = 'wide'::regclass ORDER BY attnum"
    with lake.open(tmp_path, create=True) as here:
        old = CatalogDatabase(unwrap_snapshot(here.snapshot()), "ann", SETTINGS)
        before = ask(old, sql)
        here._commits.write({"readings": readings(1, names=["level"]), "added": pa.table({"id": [1]})}, [])
        assert ask(CatalogDatabase(unwrap_snapshot(here.snapshot()), "ann", SETTINGS), sql) == [
            *before,
            (before[0][0], "level"),
        ]
        assert ask(old, sql) == before


def test_tables_whose_names_have_the_same_checksum_get_different_oids() -> None:
    tables = [ListedTable(name, pa.schema([]), is_view=False) for name in ("plumless", "buckeroo")]
    relations = build_base_relations(tables, {}, {}, "main")
    (rows,) = [relation.rows for relation in relations if relation.name == "table rows"]
    assert rows is not None
    assert len(set(rows["table oid"].to_pylist())) == 2


def test_catalog_query_cannot_read_files_or_the_lake_or_change_anything(
    catalog: CatalogDatabase, tmp_path: Path
) -> None:
    (tmp_path / "own.csv").write_text("a\n1\n")
    for reader in (f"read_csv('{tmp_path}/own.csv')", f"read_parquet('{catalog.snapshot.files('readings')[0]}')"):
        with pytest.raises(RejectError, match="reads the lake's tables and nothing else"):
            ask(catalog, f"FROM pg_database, {reader}")
    with pytest.raises(RejectError, match="there is no table readings"):
        ask(catalog, "FROM pg_database, query_table('readings')")
    with pytest.raises(RejectError, match="one SELECT statement"):
        catalog.stream("DROP VIEW pg_class")
    locks = "SELECT name, value FROM pg_database, duckdb_settings() WHERE name IN ($1, $2) ORDER BY name"
    expected = [("enable_external_access", "false"), ("lock_configuration", "true")]
    assert ask(catalog, locks, *dict(expected)) == expected


def test_catalog_query_is_stopped_by_time_memory_and_cancel(catalog: CatalogDatabase) -> None:
    with pytest.raises(QueryTimeoutError):
        ask(catalog, ENDLESS, timeout_s=0.3)
    with pytest.raises(QueryTooLargeError):
        ask(catalog, "SELECT len(list(range)) FROM pg_database, range(40000000)", memory_bytes=64_000_000)
    cancel = threading.Event()
    cancel.set()
    with pytest.raises(QueryCancelledError):
        ask(catalog, ENDLESS, cancel=cancel)
