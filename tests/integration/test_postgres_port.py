"""Test the PostgreSQL port of a console, alone and as part of `edgewater up`, and the sessions of real drivers."""

from __future__ import annotations

import asyncio
import re
import ssl
import subprocess
import urllib.request

import asyncpg
import psycopg
import pytest

import lake
from edgewater_server.console.users import set_password
from tests.kit.lake_rows import readings
from tests.kit.ports import free_port
from tests.kit.postgres_port import PostgresPort, serve_postgres
from tests.kit.processes import edgewater
from tests.kit.running_stack import Running
from tests.kit.wait import DEADLINE_S, until

FUNCTION = 'from edgewater import every\n\n@every(0.5)\ndef boiler():\n    return {"temperature": 60.0}\n'


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [
        pytest.param((), marks=pytest.mark.story, id="loopback"),
        pytest.param(("--url", "https://example.com/", "--trusted-proxies", "127.0.0.1"), id="behind a proxy"),
    ],
)
def test_console_serves_its_users_over_tls_while_its_pages_stay_plain(tmp_path, options):
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
    port = PostgresPort(free_port(), tmp_path / "console" / "authorities.pem")
    set_password(tmp_path, port.user, port.password, "look")
    command = edgewater("console", "--dir", tmp_path, "--port", "0", "--postgres-port", str(port.port), *options)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as console:
        assert console.stdout is not None
        try:
            (url,) = re.findall(r"http://127\.0\.0\.1:\d+", console.stdout.readline())
            assert f"PostgreSQL at port {port.port}   (root certificate: {port.ca})" in console.stdout.readline()
            with pytest.raises(psycopg.OperationalError, match="requires TLS"):
                psycopg.connect(port.uri, sslmode="disable")
            with psycopg.connect(port.uri, autocommit=True) as connection:
                total = connection.execute("SELECT sum(value) FROM readings WHERE name = %s", ["b"]).fetchone()
                assert total == (25.0,)
                with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                    connection.execute("DELETE FROM readings")
                with urllib.request.urlopen(f"{url}/signin.html", timeout=DEADLINE_S) as page:  # noqa: S310 - loopback
                    assert page.status == 200
                console.terminate()
                assert console.communicate(timeout=DEADLINE_S) == ("", "")
                assert console.returncode == 0
        finally:
            console.kill()


@pytest.mark.long
def test_up_opens_the_port_without_a_visit_to_the_console(tmp_path):
    data = tmp_path / "data"
    data.mkdir()
    port = PostgresPort(free_port(), data / "console" / "authorities.pem")
    (tmp_path / "boiler.py").write_text(FUNCTION)
    (tmp_path / "edgewater.toml").write_text(f"[console]\npostgres_port = {port.port}\n")
    up = Running(data, tmp_path / "boiler.py", "--config", tmp_path / "edgewater.toml", "--mqtt-port", "0")
    try:
        assert f"PostgreSQL at port {port.port}   (nobody can sign in yet" in up.start().said
        set_password(data, port.user, port.password, "look")
        until(up.rows, what="rows")
        until(port.ca.exists)
        with psycopg.connect(port.uri) as connection:
            assert connection.execute("SELECT DISTINCT name FROM readings").fetchall() == [("temperature",)]
        assert up.interrupt() == 0
    finally:
        up.product.kill()


@pytest.mark.long
def test_asyncpg_pools_cancels_and_prepares_again_after_a_new_column(tmp_path):
    async def check(port: PostgresPort, here: lake.Lake) -> None:
        tls = ssl.create_default_context(cafile=port.ca)
        async with asyncpg.create_pool(port.uri.partition("?")[0], ssl=tls, min_size=1, max_size=1) as pool:
            assert tuple(await pool.fetchrow("SELECT 1 AS a, 2 AS a, $1::int + 1, $2", 2, "x")) == (1, 2, 3, "x")
            assert tuple(await pool.fetchrow("SELECT 1 AS a, 2 AS a, count(*) FROM readings")) == (1, 2, 10)
            with pytest.raises(TimeoutError):
                await pool.fetch("SELECT sum(hash(range)) FROM range(1000000000000)", timeout=0.5)
            assert len(await pool.fetchrow("FROM wide")) == 4
            here.commit({"readings": readings(1, seq=2, names=["c"])})
            assert len(await pool.fetchrow("FROM wide")) == 5
            async with pool.acquire() as connection, connection.transaction():
                with pytest.raises(asyncpg.UndefinedTableError):
                    async with connection.transaction():
                        await connection.execute("FROM nothing")
                rows = [row[0] async for row in connection.cursor("FROM range(20000)", prefetch=3000)]
                assert rows == list(range(20000))

    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
        with serve_postgres(tmp_path) as port:
            asyncio.run(check(port, here))
