"""Real clients list the lake's tables and columns through the PostgreSQL port."""

import subprocess
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pyarrow as pa
import pytest
import sqlalchemy
from psycopg.rows import dict_row

import lake
from edgewater_server.console.postgres.types import TYPES
from lake.refresh.dropping import drop_table
from stream_jobs.engine.registration import register_job
from tests.support.data.catalog_lake import ORDER_COLUMNS, TABLES, VIEWS, fill_catalog_lake
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import build_job
from tests.support.required import requires
from tests.support.services import postgres_clients
from tests.support.services.postgres import Postgres
from tests.support.services.postgres_port import PostgresPort, serve_postgres
from tests.support.wait import DEADLINE_S

ORDER_TYPES = ["int8", "int4", "int2", "float8", "float4", "bool", "text", "bytea", "date", "timestamptz"]
ODD_NAMES = ["Flow Rate", "UPPER", 'say "hi"', "o'clock", "Température", "温度", "a.b", "50%", "a\\b", "select"]
KINDS = sorted([*((name, "TABLE") for name in TABLES), *((name, "VIEW") for name in VIEWS)])


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgresPort]:
    directory = tmp_path_factory.mktemp("lake")
    with lake.open(directory, create=True) as here:
        fill_catalog_lake(here)
    with serve_postgres(directory, "duckdb") as served:
        yield served


def run(*command: str | Path) -> list[str]:
    done = subprocess.run(command, capture_output=True, encoding="utf-8", timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_sqlalchemy_reflects_tables_and_views_and_queries_them(port: PostgresPort, driver: str) -> None:
    engine = sqlalchemy.create_engine(
        port.uri.replace("postgresql:", f"postgresql+{driver}:"), poolclass=sqlalchemy.NullPool
    )
    with engine.connect() as connection:
        inspector = sqlalchemy.inspect(connection)
        assert inspector.default_schema_name == "main"
        assert inspector.get_schema_names() == ["information_schema", "main"]
        assert (sorted(inspector.get_table_names()), sorted(inspector.get_view_names("main"))) == (TABLES, VIEWS)
        assert (inspector.has_table("wide"), inspector.has_table("narrow")) == (True, False)
        metadata = sqlalchemy.MetaData()
        metadata.reflect(connection, views=True)
        types = {column.name: column.type.compile(engine.dialect).lower() for column in metadata.tables["pg_orders"].c}
        assert types == ORDER_COLUMNS
        assert str(metadata.tables["totals"].c.mean.type) == "NUMERIC(9, 2)"
        wide = sqlalchemy.Table("wide", metadata, schema="main", autoload_with=connection)
        assert connection.scalar(sqlalchemy.select(sqlalchemy.func.max(wide.c["Flow Rate"]))) == 3.0


def test_open_connection_sees_tables_views_and_columns_come_and_go(tmp_path: Path) -> None:
    sql = "SELECT table_name, list(column_name ORDER BY ordinal_position) FROM information_schema.columns "
    sql += "WHERE table_name IN ('wide', 'orders', 'counts', 'sums') GROUP BY 1"
    with (
        lake.open(tmp_path, create=True) as here,
        serve_postgres(tmp_path) as port,
        psycopg.connect(port.uri, autocommit=True) as connection,
    ):

        def list_columns() -> dict[str, list[str]]:
            return dict(connection.execute(sql, prepare=True).fetchall())

        assert list_columns() == {"wide": ["device", "ts"]}
        here._commits.write({"readings": readings(1, names=["level"]), "orders": pa.table({"id": [1]})}, [])
        register_job(here._commits, build_job(kind="view", counts="SELECT count(*) AS n FROM readings"))
        wide = {"wide": ["device", "ts", "level"]}
        assert list_columns() == wide | {"orders": ["id"], "counts": ["n"]}

        here.commit({"orders": pa.table({"id": [2], "note": ["new"]})})
        register_job(here._commits, build_job(kind="view", counts="SELECT count(*) AS renamed FROM readings"))
        assert list_columns() == wide | {"orders": ["id", "note"], "counts": ["renamed"]}

        drop_table(here._commits, "orders")
        register_job(here._commits, build_job(kind="view", sums="SELECT count(*) AS renamed FROM readings"))
        assert list_columns() == wide | {"sums": ["renamed"]}


@pytest.mark.extended
def test_names_that_need_quotes_are_listed_unchanged_and_can_be_queried(tmp_path: Path) -> None:
    row = {name: float(number) for number, name in enumerate(ODD_NAMES)}
    with lake.open(tmp_path, create=True) as here:
        rows = readings(len(row), names=ODD_NAMES, step_us=0)
        here._commits.write({"readings": rows, "order": pa.Table.from_pylist([row])}, [])
    sql = "SELECT quote_ident(table_name), string_agg(quote_ident(column_name), ', ') FROM information_schema.columns "
    sql += "WHERE table_name = %s AND column_name NOT IN ('device', 'ts') GROUP BY 1"
    with serve_postgres(tmp_path) as port, psycopg.connect(port.uri, autocommit=True) as connection:
        engine = sqlalchemy.create_engine(
            port.uri.replace("postgresql:", "postgresql+psycopg2:"), poolclass=sqlalchemy.NullPool
        )
        for name in ("wide", "order"):
            with engine.connect() as reflecting:
                table = sqlalchemy.Table(name, sqlalchemy.MetaData(), autoload_with=reflecting)
                assert reflecting.execute(sqlalchemy.select(table.c[*ODD_NAMES])).mappings().all() == [row]
            ((quoted, columns),) = connection.execute(sql, [name])
            found = connection.cursor(row_factory=dict_row).execute(f"SELECT {columns} FROM {quoted}")
            assert found.fetchall() == [row]


def test_psql_lists_tables_views_schemas_and_databases(port: PostgresPort) -> None:
    requires("psql")
    psql = ["psql", port.uri, "--no-psqlrc", "--no-align", "--tuples-only", "--command"]
    assert run(*psql, r"\dt") == [f"main|{name}|table|edgewater" for name in TABLES]
    assert run(*psql, r"\dv") == [f"main|{name}|view|edgewater" for name in VIEWS]
    assert len(run(*psql, r"\d")) == len(run(*psql, r"\d+")) == len(KINDS)
    assert run(*psql, r"\dt main.pg_*") == ["main|pg_orders|table|edgewater"]
    assert run(*psql, r"\dn") == ["main|edgewater"]
    assert [line.split("|")[0] for line in run(*psql, r"\l")] == ["memory"]
    assert [line.split("|")[0] for line in run(*psql, "DESCRIBE pg_orders")] == list(ORDER_COLUMNS)


@pytest.mark.extended
def test_jdbc_driver_reads_metadata(port: PostgresPort) -> None:
    requires("jdbc")
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", postgres_clients.jdbc_class_path()]
    url = f"jdbc:postgresql://{port.host}:{port.port}/{port.database}?sslmode=verify-full&sslrootcert={port.ca}"
    found = defaultdict(list)
    for line in run(
        *java, Path(postgres_clients.__file__).with_name("ReadMetadata.java"), url, port.user, port.password
    ):
        label, *cells = line.split("|")
        found[label].append(tuple(cells))
    assert sorted(found.pop("table")) == KINDS
    assert {("int8", "-5"), ("float8", "8"), ("timestamptz", "93")} < set(found.pop("type"))
    columns = enumerate(zip(ORDER_COLUMNS, ORDER_TYPES, strict=True), 1)
    assert found == {
        "session": [("memory", "main", "14")],
        "keywords": [("true",)],
        "name length": [("63",)],
        "catalog": [("memory",)],
        "schema": [("information_schema",), ("main",), ("pg_catalog",)],
        "column": [(name, kind, str(position), "YES") for position, (name, kind) in columns],
        "decimal": [("9", "2")],
        "result": [("timestamptz", "false")],
    }


@pytest.mark.extended
def test_odbc_driver_reads_metadata(port: PostgresPort) -> None:
    requires("odbc")
    import pyodbc

    settings = {"driver": postgres_clients.ODBC_DRIVER, "server": port.host, "port": port.port, "uid": port.user}
    settings |= {"pwd": port.password, "database": port.database, "sslmode": "verify-full"}
    with closing(pyodbc.connect(**settings, pqopt=f"{{sslrootcert={port.ca}}}")) as connection:
        cursor = connection.cursor()
        assert sorted((row.table_name, row.table_type) for row in cursor.tables(tableType="TABLE,VIEW")) == KINDS
        columns = [(row.column_name, row.type_name) for row in cursor.columns(r"pg\_orders", schema="main")]
        assert columns == list(zip(ORDER_COLUMNS, ORDER_TYPES, strict=True))
        assert [(row.column_size, row.decimal_digits) for row in cursor.columns("totals", column="mean")] == [(9, 2)]
        assert cursor.primaryKeys("readings").fetchall() == []
        assert cursor.foreignKeys(foreignTable="readings").fetchall() == []
        assert cursor.statistics("readings").fetchall() == []
        assert cursor.rowIdColumns("readings").fetchall() == []


@pytest.mark.extended
def test_columns_and_types_are_described_as_real_postgresql_describes_them(port: PostgresPort) -> None:
    requires("postgresql")
    names = ", ".join(f"'{name}'" for name in TYPES)
    queries = [
        (
            "SELECT table_name, column_name, ordinal_position, data_type, udt_schema, udt_name, is_nullable, "
            "column_default, numeric_precision, numeric_precision_radix, numeric_scale, datetime_precision, "
            "is_identity, is_generated FROM information_schema.columns "
            "WHERE table_name IN ('pg_orders', 'totals') ORDER BY 1, 3"
        ),
        (
            "SELECT attname, attnum, atttypid::int, attlen, atttypmod, attnotnull, format_type(atttypid, atttypmod) "
            "FROM pg_attribute WHERE attrelid IN ('pg_orders'::regclass, 'totals'::regclass) AND attnum > 0 ORDER BY 1"
        ),
        (
            "SELECT oid::int, typname, typlen, typbyval, typtype, typcategory, typinput::text, typoutput::text, "
            "typreceive::text, typsend::text, format_type(oid, NULL) "
            f"FROM pg_type WHERE typname IN ({names}) ORDER BY 1"
        ),
    ]
    with Postgres() as server, psycopg.connect(server.url) as real, psycopg.connect(port.uri) as ours:
        real.execute(f"CREATE TABLE pg_orders ({', '.join(map(' '.join, ORDER_COLUMNS.items()))})")
        real.execute("CREATE TABLE totals (device text, total numeric(38), mean numeric(9, 2))")
        for sql in queries:
            expected, found = real.execute(sql), ours.execute(sql)
            assert [column.name for column in found.description] == [column.name for column in expected.description]
            assert found.fetchall() == expected.fetchall() != []


# The forms that BI tools use. These are not their exact queries, and the tools themselves do not run here.
@pytest.mark.extended
@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        pytest.param(
            """SELECT quote_ident(column_name) FROM information_schema.columns
            WHERE array_length(parse_ident('main.wide'), 1) = 2 AND table_name = (parse_ident('main.wide'))[2]
            AND table_schema IN (
                SELECT CASE trim(path[n]) WHEN '"$user"' THEN user ELSE trim(path[n]) END
                FROM string_to_array(current_setting('search_path'), ',') path, generate_series(
                    array_lower(string_to_array(current_setting('search_path'), ','), 1),
                    array_upper(string_to_array(current_setting('search_path'), ','), 1)) AS n)
            ORDER BY ordinal_position""",
            [("device",), ("ts",), ('"Flow Rate"',), ("temperature",)],
            id="Grafana: columns on the search path",
        ),
        pytest.param(
            """SELECT format('%s', udt_name), col_description(
                CAST(CAST(format('%I.%I', table_schema::text, table_name) AS regclass) AS oid), ordinal_position)
            FROM information_schema.columns WHERE table_schema !~ '^pg_' AND table_name = 'pgxorders'""",
            [("int8", None)],
            id="Metabase: fields",
        ),
        pytest.param(
            """SELECT viewname, has_any_column_privilege(current_user, schemaname || '.' || viewname, 'select'),
                has_table_privilege(current_user, viewname, 'delete') AS delete FROM pg_catalog.pg_views
            WHERE has_schema_privilege(current_user, schemaname, 'usage') AND viewname = 'wide'""",
            [("wide", True, False)],
            id="Metabase: privileges",
        ),
        pytest.param(
            """SELECT relkind, description, pg_catalog.pg_get_partkeydef(c.oid), pg_total_relation_size(c.oid)
            FROM pg_catalog.pg_class c LEFT JOIN pg_description ON objoid = c.oid AND classoid = 'pg_class'::regclass
            WHERE relnamespace = 2200 AND relname = 'wide'::name""",
            [("v", None, None, None)],
            id="DBeaver: tables",
        ),
        pytest.param(
            """SELECT proname FROM pg_type t JOIN pg_proc p ON p.oid = t.typreceive
            LEFT JOIN pg_range ON rngtypid = t.oid WHERE typname = 'timestamptz'""",
            [("timestamptz_recv",)],
            id="Power BI: types",
        ),
        pytest.param("SELECT pg_backend_pid()", [(None,)], id="Superset: SQL Lab"),
    ],
)
def test_query_in_the_style_of_a_bi_tool_is_answered(port: PostgresPort, sql: str, expected: list[object]) -> None:
    with psycopg.connect(port.uri) as connection:
        assert connection.execute(sql).fetchall() == expected
