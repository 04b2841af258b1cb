"""Read values of every type through the PostgreSQL port with real clients, and send them back as parameters."""

import asyncio
import math
import os
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import psycopg
import pyarrow as pa
import pytest

import lake
from tests.support.data.pictures import build_events
from tests.support.required import requires
from tests.support.services import postgres_clients
from tests.support.services.postgres_port import serve_postgres
from tests.support.wait import DEADLINE_S

# Berlin's clocks change between these two times.
WINTER = datetime(2026, 3, 28, 20, 0, 0, 1, UTC)
SUMMER = datetime(2026, 3, 29, 12, 0, 0, tzinfo=UTC)
PLANT = pa.table(
    {
        "id": [1, 2, 3],
        "device": ["pump"] * 3,
        "ts": pa.array([WINTER, SUMMER, None], pa.timestamp("us", tz="UTC")),
        "value": [0.1, math.nan, None],
        "ratio": pa.array([-math.inf, 0.25, None], pa.float32()),
        "counter": [2**63 - 1, -1, None],
        "alarm": [True, False, None],
        "day": [date(1969, 12, 31), date(2026, 3, 29), None],
        "state": ["größe 'x'", "", None],
        "payload": [b"\0\xff", b"", None],
    }
)
ROWS = [tuple(row.values()) for row in PLANT.to_pylist()]
SELECT = "SELECT * FROM plant ORDER BY id"
COMPUTED = "SELECT sum(counter), -0.05::DECIMAL(9, 3), max(ts) - min(ts), list(id ORDER BY id) FROM plant"
COMPUTED_ROW = (Decimal(2**63 - 2), Decimal("-0.050"), SUMMER - WINTER, [1, 2, 3])


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator:
    directory = tmp_path_factory.mktemp("stack")
    with lake.open(directory, create=True) as here:
        here.commit({"plant": PLANT})
    with serve_postgres(directory) as served:
        yield served


@pytest.mark.parametrize("binary", [False, True])
def test_wide_integers_and_bits_are_exact_or_refused(port, binary: bool) -> None:
    with psycopg.connect(port.uri) as connection:
        sql = f"SELECT {2**127 - 1}::UHUGEINT, '{2**200}'::BIGNUM, '0101'::BIT"
        assert connection.execute(sql, binary=binary).fetchall() == [(2**127 - 1, str(2**200), "0101")]
        with pytest.raises(psycopg.Error, match="cast it to VARCHAR"):
            connection.execute(f"SELECT {2**127}::UHUGEINT", binary=binary)


def normalize(rows) -> list[tuple]:
    """Return rows that can be compared with `==`, for which NaN would differ from itself."""

    def normalize_value(value: object) -> object:
        if isinstance(value, float) and math.isnan(value):
            return "NaN"
        return bytes(value) if isinstance(value, memoryview) else value

    return [tuple(map(normalize_value, row)) for row in rows]


@pytest.mark.parametrize("binary", [False, True])
def test_psycopg_reads_every_type_and_finds_each_value_as_a_parameter(port, binary: bool) -> None:
    with psycopg.connect(port.uri) as connection:
        connection.execute("SET TIME ZONE 'Europe/Berlin'")
        rows = connection.execute(SELECT, binary=binary).fetchall()
        assert normalize(rows) == normalize(ROWS)
        assert [row[2].utcoffset() for row in rows[:2]] == [timedelta(hours=1), timedelta(hours=2)]
        assert connection.execute(COMPUTED, binary=binary).fetchall() == [COMPUTED_ROW]
        placeholder = "%b" if binary else "%t"
        conditions = " AND ".join(f"{name} IS NOT DISTINCT FROM {placeholder}" for name in PLANT.column_names)
        for row in ROWS:
            assert connection.execute(f"SELECT id FROM plant WHERE {conditions}", row).fetchall() == [row[:1]]


@pytest.mark.extended
def test_psycopg_sends_lists_and_intervals(port) -> None:
    sql = "SELECT id FROM plant WHERE device = ANY(%s) AND id = ANY(%s) AND ts > %s - %s LIMIT %s"
    with psycopg.connect(port.uri) as connection:
        assert connection.execute(sql, (["a,b", "pump"], [1, 2], SUMMER, timedelta(hours=1), 5)).fetchall() == [(2,)]


@pytest.mark.extended
def test_psycopg2_reads_every_type_and_quotes_parameters(port) -> None:
    import psycopg2

    with closing(psycopg2.connect(port.uri)) as connection, connection.cursor() as cursor:
        cursor.execute(SELECT)
        assert normalize(cursor.fetchall()) == normalize(ROWS)
        cursor.execute(COMPUTED)
        assert cursor.fetchall() == [COMPUTED_ROW]
        cursor.execute("SELECT id FROM plant WHERE ts = %s AND state = %s AND day = %s", (WINTER, *ROWS[0][8:6:-1]))
        assert cursor.fetchall() == [(1,)]


@pytest.mark.extended
def test_list_after_in_matches_whole_names_and_a_tuple_is_refused(port) -> None:
    sql = "SELECT count(*) FROM plant WHERE device IN %s"
    with psycopg.connect(port.uri, autocommit=True) as connection:
        assert connection.execute(sql, [["pump", "valve"]]).fetchone() == (3,)
        assert connection.execute(sql, [["pump-2", "valve"]]).fetchone() == (0,)
        with pytest.raises(psycopg.errors.InvalidTextRepresentation, match="type array"):
            connection.execute(sql, [("pump-2", "valve")])


@pytest.mark.extended
def test_asyncpg_reads_every_type_and_takes_parameter_types_from_casts(port) -> None:
    import asyncpg

    async def check() -> None:
        context = ssl.create_default_context(cafile=port.ca)
        connection = await asyncpg.connect(
            host=port.host, port=port.port, user=port.user, password=port.password, database=port.database, ssl=context
        )
        try:
            assert normalize(await connection.fetch(SELECT)) == normalize(ROWS)
            assert tuple(await connection.fetchrow(COMPUTED)) == (*COMPUTED_ROW[:3], "[1,2,3]")
            sql = "SELECT id FROM plant WHERE device = $1 AND ts > $2::timestamptz AND device = ANY($3) LIMIT $4"
            assert await connection.fetchval(sql, "pump", WINTER, ["pump"], 1) == 2
            for column, kind, value in ("id", "int8", 1), ("value", "float8", 0.1), ("ts", "timestamptz", WINTER):
                sql = f"SELECT id FROM plant WHERE {column} = ANY($1::{kind}[])"
                assert [row["id"] for row in await connection.fetch(sql, [value])] == [1]
            # The columns are described once, although DuckDB finds other types for other values.
            statement = await connection.prepare("SELECT $1 || 'x', $2::numeric(9, 2), $3::timestamptz::text")
            assert tuple(await statement.fetchrow(None, None, None)) == (None, None, None)
            latest = datetime.max  # noqa: DTZ901 - asyncpg sends this value as infinity
            assert tuple(await statement.fetchrow("a", Decimal("1.25"), latest)) == ("ax", Decimal("1.25"), "infinity")
        finally:
            await connection.close()

    asyncio.run(check())


@pytest.mark.extended
def test_adbc_reads_the_same_arrow_table(port) -> None:
    from adbc_driver_postgresql import dbapi

    with dbapi.connect(port.uri) as connection, connection.cursor() as cursor:
        cursor.execute(SELECT)
        table = cursor.fetch_arrow_table()
        assert table.schema.types == PLANT.schema.types
        assert normalize(row.values() for row in table.to_pylist()) == normalize(ROWS)
        cursor.execute("SELECT * FROM plant WHERE false")
        assert cursor.fetch_arrow_table().shape == (0, PLANT.num_columns)
        cursor.execute("SELECT id FROM plant WHERE ts > $1 AND device = $2", (WINTER, "pump"))
        assert cursor.fetchall() == [(2,)]
        cursor.execute("SELECT * FROM range(20000)")
        assert cursor.fetch_arrow_table()[0].to_pylist() == list(range(20_000))


@pytest.mark.extended
@pytest.mark.parametrize(("engine", "sslmode"), [("connectorx", "require"), ("adbc", "verify-full")])
def test_polars_reads_every_type(port, engine: str, sslmode: str) -> None:
    import polars as pl

    uri = port.uri.replace("verify-full", sslmode)
    frame = pl.read_database_uri(SELECT, uri, engine=engine)
    assert frame.columns == PLANT.column_names
    assert normalize(frame.rows()) == normalize(ROWS)


@pytest.mark.extended
def test_pandas_keeps_either_large_integers_or_nan_exact(port) -> None:
    import pandas as pd
    import sqlalchemy

    engine = sqlalchemy.create_engine(port.uri.replace("postgresql:", "postgresql+psycopg:"))
    try:
        sql = "SELECT ts, counter, value FROM plant ORDER BY id"
        plain, arrow = pd.read_sql(sql, engine), pd.read_sql(sql, engine, dtype_backend="pyarrow")
    finally:
        engine.dispose()
    assert plain["ts"].tolist()[:2] == arrow["ts"].tolist()[:2] == [WINTER, SUMMER]
    assert plain["counter"].dtype == "float64"
    assert arrow["counter"].tolist()[:2] == [2**63 - 1, -1]
    assert arrow["value"].isna().tolist() == [False, True, True]


@pytest.mark.extended
def test_psql_prints_every_type_in_the_sessions_zone(port) -> None:
    requires("psql")
    done = subprocess.run(
        ["psql", port.uri, "--no-psqlrc", "--csv", "--pset", "null=NULL", "--command", SELECT],
        env=os.environ | {"PGTZ": "Asia/Kolkata", "PGCLIENTENCODING": "UTF8"},
        capture_output=True, encoding="utf-8", timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.splitlines() == [
        ",".join(PLANT.column_names),
        "1,pump,2026-03-29 01:30:00.000001+05:30,0.1,-Infinity,9223372036854775807,t,1969-12-31,größe 'x',\\x00ff",
        "2,pump,2026-03-29 17:30:00+05:30,NaN,0.25,-1,f,2026-03-29,,\\x",
        "3,pump" + ",NULL" * 8,
    ]


@pytest.mark.extended
def test_jdbc_in_berlin_reads_the_same_values_as_text_and_in_binary(port) -> None:
    requires("jdbc")
    java = ["java", "-Duser.timezone=Europe/Berlin", "-Dfile.encoding=UTF-8", "-Dstdout.encoding=UTF-8"]
    java += ["-XX:TieredStopAtLevel=1", "-cp", postgres_clients.jdbc_class_path()]
    url = f"jdbc:postgresql://{port.host}:{port.port}/{port.database}?sslmode=verify-full&sslrootcert={port.ca}"
    done = subprocess.run(
        [*java, Path(postgres_clients.__file__).with_name("ReadValues.java"), url, port.user, port.password],
        capture_output=True, encoding="utf-8", timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    rows = [
        "1|pump|2026-03-28T20:00:00.000001Z|0.1|-Infinity|9223372036854775807|true|1969-12-31|größe 'x'|00ff",
        "2|pump|2026-03-29T12:00:00Z|NaN|0.25|-1|false|2026-03-29||",
        "3|pump" + "|null" * 8,
    ]
    assert done.stdout.splitlines() == [f"{row}|{run}|-12.50|6" for run in range(8) for row in rows]


@pytest.mark.extended
def test_odbc_reads_times_without_a_zone_and_booleans_as_text(port) -> None:
    requires("odbc")
    import pyodbc

    settings = {"driver": postgres_clients.ODBC_DRIVER, "server": port.host, "port": port.port, "uid": port.user}
    settings |= {"pwd": port.password, "database": port.database, "sslmode": "verify-full"}
    with closing(pyodbc.connect(**settings, pqopt=f"{{sslrootcert={port.ca}}}")) as connection:
        expected = [
            (*row[:2], row[2] and row[2].replace(tzinfo=None), *row[3:6], {True: "1", False: "0"}.get(row[6]), *row[7:])
            for row in ROWS
        ]
        assert normalize(connection.execute(SELECT).fetchall()) == normalize(expected)
        sql = "SELECT id FROM plant WHERE ts = ? AND state = ? AND counter = ? AND value = ? AND day = ?"
        found = connection.execute(sql, expected[0][2], "größe 'x'", 2**63 - 1, 0.1, date(1969, 12, 31))
        assert normalize(found) == [(1,)]


@pytest.mark.parametrize("binary", [False, True])
def test_stored_arrays_arrive_as_json_and_pictures_as_bytea(tmp_path: Path, binary: bool) -> None:
    events = build_events("a", range(40))
    with lake.open(tmp_path, create=True) as here:
        here.commit({"events": events})
    with serve_postgres(tmp_path) as served, psycopg.connect(served.uri) as connection:
        rows = connection.execute("SELECT wave, spectrum, photo FROM events ORDER BY ts", binary=binary).fetchall()
        listed = (
            "SELECT data_type FROM information_schema.columns WHERE table_name = 'events' ORDER BY ordinal_position"
        )
        assert connection.execute(listed).fetchall()[1:4] == [("json",), ("json",), ("bytea",)]
    waves, spectra, photos = map(list, zip(*rows, strict=True))
    # A float32 is written with the fewest digits that identify it.
    assert pa.array(waves, events["wave"].type).to_pylist() == events["wave"].to_pylist()
    assert (spectra, photos) == (events["spectrum"].to_pylist(), events["photo"].to_pylist())
