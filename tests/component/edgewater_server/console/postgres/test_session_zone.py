"""A session starts in the project's zone, as real clients see it in both dialects."""

import asyncio
from contextlib import closing
from datetime import UTC, date, datetime

import adbc_driver_postgresql.dbapi
import asyncpg
import psycopg
import pytest

import lake
from tests.support.data.lake_rows import readings
from tests.support.required import requires
from tests.support.services import postgres_clients
from tests.support.services.postgres_port import serve_postgres

CHICAGO = "America/Chicago"
EVENING = datetime(2026, 3, 2, 3, tzinfo=UTC)
"""It is still 1 March in Chicago."""
DAY_AND_TIME = "SELECT ts::DATE AS day, ts FROM (SELECT TIMESTAMPTZ '2026-03-02 03:00:00+00' AS ts) AS t"
SETTING = "SELECT setting, reset_val FROM pg_settings WHERE name = 'TimeZone'"


@pytest.fixture(scope="module", params=["duckdb", "postgresql"])
def port(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("stack")
    with lake.open(directory / "lake", create=True) as opened:
        opened.commit({"readings": readings(1)})
    with serve_postgres(directory, request.param, CHICAGO) as served:
        yield served


@pytest.mark.parametrize(
    ("options", "zone", "day"), [("", CHICAGO, 1), ("-c TimeZone=UTC", "UTC", 2)], ids=["project", "client"]
)
def test_session_starts_in_its_zone_and_every_reset_returns_to_it(port, options, zone, day):
    with psycopg.connect(port.uri, options=options, autocommit=True, prepare_threshold=None) as connection:
        assert connection.info.parameter_status("TimeZone") == zone
        assert connection.execute(DAY_AND_TIME).fetchall() == [(date(2026, 3, day), EVENING)]

        for reset in ("RESET timezone", "RESET ALL", "DISCARD ALL", "SET TIME ZONE DEFAULT", "SET TIME ZONE LOCAL"):
            connection.execute("SET TIME ZONE 'Asia/Tokyo'")
            assert connection.execute(SETTING).fetchall() == [("Asia/Tokyo", zone)]
            connection.execute(reset)
            assert connection.info.parameter_status("TimeZone") == zone, reset
            assert connection.execute("SHOW TIME ZONE").fetchall() == [(zone,)]


def test_binary_clients_get_the_local_day_and_the_same_instant(port):
    async def ask():
        connection = await asyncpg.connect(port.uri)
        try:
            return tuple(await connection.fetchrow(DAY_AND_TIME))
        finally:
            await connection.close()

    assert asyncio.run(ask()) == (date(2026, 3, 1), EVENING)
    with adbc_driver_postgresql.dbapi.connect(port.uri) as connection, connection.cursor() as cursor:
        cursor.execute(DAY_AND_TIME)
        assert cursor.fetchall() == [(date(2026, 3, 1), EVENING)]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("options", "shown"), [("", "2026-03-01 21:00"), ("options=-cTimeZone=UTC", "2026-03-02 03:00")]
)
def test_odbc_reads_and_sends_the_clock_time_of_the_session(port, options, shown):
    requires("odbc")
    import pyodbc

    settings = {"driver": postgres_clients.ODBC_DRIVER, "server": port.host, "port": port.port, "uid": port.user}
    settings |= {"pwd": port.password, "database": port.database, "sslmode": "verify-full"}
    clock_time = datetime.fromisoformat(shown)
    with closing(pyodbc.connect(**settings, pqopt=f"{{sslrootcert={port.ca} {options}}}")) as connection:
        rows = connection.execute(f"{DAY_AND_TIME} WHERE ts = ?", clock_time).fetchall()
        assert [tuple(row) for row in rows] == [(clock_time.date(), clock_time)]
