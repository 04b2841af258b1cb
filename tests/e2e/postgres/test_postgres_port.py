"""Test the PostgreSQL port of a console, alone and as part of `edgewater up`, and the sessions of real drivers."""

import asyncio
import contextlib
import re
import socket
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import asyncpg
import httpx2
import psycopg
import pytest

import lake
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.identity_files import CERTIFICATE
from edgewater_server.console.users import set_password
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.local_certificates import CERTIFICATE_LIFE_S, CertificateFolders
from lake.commits import open_commits
from lake.project_zone import record_timezone
from tests.support.cases import extended_except
from tests.support.data.lake_rows import readings
from tests.support.ports import free_port
from tests.support.processes import edgewater, edgewater_console
from tests.support.services.postgres_port import PostgresPort, serve_postgres
from tests.support.services.postgres_wire import SYNC, WireClient, bind, execute, message, parse, query, startup
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

FUNCTION = 'from edgewater import every\n\n@every(0.5)\ndef boiler():\n    return {"temperature": 60.0}\n'


@dataclass
class Console:
    """A process of `edgewater console`, the address of its pages, and its PostgreSQL port."""

    process: subprocess.Popen[str]
    url: str
    port: PostgresPort

    def stop(self) -> str:
        """Send SIGTERM, expect a clean exit, and return the standard error without the lines about sign-ins."""
        self.process.terminate()
        output, errors = self.process.communicate(timeout=DEADLINE_S)
        assert (self.process.returncode, output) == (0, ""), errors
        assert "anna at 127.0.0.1 signed in (SQL)" in errors
        return "\n".join(line for line in errors.splitlines() if " edgewater.console.audit: " not in line)


@contextlib.contextmanager
def start_console(directory: Path, *options: str) -> Iterator[Console]:
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
    port = PostgresPort(free_port(), directory / "console" / "authorities.pem")
    set_password(directory, port.user, port.password, "look")
    command = edgewater_console("--dir", directory, "--port", "0", "--postgres-port", str(port.port), *options)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            (url,) = re.findall(r"http://127\.0\.0\.1:\d+", process.stdout.readline())
            assert f"PostgreSQL at port {port.port}   (root certificate: {port.ca})" in process.stdout.readline()
            yield Console(process, url, port)
        finally:
            process.kill()


def read_certificate(port: PostgresPort) -> bytes | None:
    with WireClient.connect(port) as client:
        assert isinstance(client.socket, ssl.SSLSocket)
        return client.socket.getpeercert(binary_form=True)


@pytest.mark.parametrize(
    "options",
    [
        pytest.param((), id="loopback"),
        pytest.param(
            ("--url", "https://example.com/", "--trusted-proxies", "127.0.0.1"),
            id="behind a proxy",
            marks=pytest.mark.extended,
        ),
    ],
)
def test_console_serves_its_users_over_tls_while_its_pages_stay_plain(tmp_path, options):
    with start_console(tmp_path, *options) as console:
        with pytest.raises(psycopg.OperationalError, match="requires TLS"):
            psycopg.connect(console.port.uri, sslmode="disable")
        with psycopg.connect(console.port.uri, autocommit=True) as connection:
            assert connection.execute("SELECT sum(value) FROM readings WHERE name = %s", ["b"]).fetchone() == (25.0,)
            assert connection.execute("SELECT 0.12345::numeric::text, 7 / 2").fetchone() == ("0.12345", 3)
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                connection.execute("DELETE FROM readings")
            with urllib.request.urlopen(f"{console.url}/signin.html", timeout=DEADLINE_S) as page:  # noqa: S310 - loopback
                assert page.status == 200
            assert console.stop() == ""


@pytest.mark.parametrize("display", extended_except(["", "Asia/Tokyo"], "Asia/Tokyo"))
def test_console_without_settings_uses_the_zone_of_the_lake(tmp_path, monkeypatch, display):
    monkeypatch.setenv("EDGEWATER_DISPLAY__TIMEZONE", display)
    with open_commits(tmp_path / "lake", create=True) as commits:
        record_timezone(commits, "America/Chicago")

    with start_console(tmp_path) as console, psycopg.connect(console.port.uri) as connection:
        assert connection.info.parameter_status("TimeZone") == "America/Chicago"
        with httpx2.Client(base_url=console.url, timeout=DEADLINE_S) as page:
            page.post("/api/session", json={"name": console.port.user, "password": console.port.password})
            assert f'"timezone": "{display or "America/Chicago"}"' in page.get("/settings.js").text


@pytest.mark.extended
def test_console_answers_without_numpy_as_this_process_does_with_it(tmp_path):
    values = (
        "SELECT *, sum(1) OVER (), ts::date, TIME '1:02', ts::timestamp, INTERVAL 3 DAY, 1.25, 'NaN'::float, true, "
        "[1], {'a': 1}, 'x'::blob, uuid '00000000-0000-0000-0000-000000000001', 'infinity'::timestamptz "
        "FROM (SELECT ts, name, value FROM readings) ORDER BY ts"
    )

    def ask(port: PostgresPort) -> list[list[str]]:
        with WireClient.sign_in(port, TimeZone="Asia/Kolkata") as client:
            answers = [
                client.ask(query("SHOW ALL")),
                client.ask(query("SELECT relname FROM pg_class ORDER BY ALL")),
                client.ask(query(f"COPY ({values}) TO STDOUT (FORMAT binary)")),
                *(client.ask(parse(values), bind(formats=[code]), execute(), SYNC) for code in (0, 1)),
            ]
        assert all(answer[-2].startswith("C ") for answer in answers), answers
        return answers

    with start_console(tmp_path) as console:
        answers = ask(console.port)
        assert console.stop() == ""
    with serve_postgres(tmp_path) as port:
        assert answers == ask(port)


@pytest.mark.extended
def test_console_stops_cleanly_with_clients_in_every_state(tmp_path):
    with start_console(tmp_path) as console, contextlib.ExitStack() as stack:
        idle, busy, reading, stalled = (stack.enter_context(WireClient.sign_in(console.port)) for _ in range(4))
        busy.ask(query("SELECT 1"))
        busy.send(query("SELECT sum(hash(range)) FROM range(1000000000000)"))
        stalled.send(query("SELECT repeat('x', 500) FROM range(10000000)"))
        assert reading.ask(query("BEGIN")) == ["C BEGIN", "Z T"]
        assert reading.ask(parse("FROM range(1000000)"), bind(), execute(rows=1), SYNC)[-2:] == ["s", "Z T"]
        silent, *guessing = (stack.enter_context(WireClient.connect(console.port)) for _ in range(10))
        for client in guessing:
            client.send(startup(user="nobody"), message(b"p", "wrong"))
        assert console.stop() == ""
        assert [client.read_until_ready()[-1] for client in (idle, busy, reading, silent)] == ["closed"] * 4


@pytest.mark.extended
def test_console_renews_its_certificate_and_keeps_its_sessions(tmp_path):
    with start_console(tmp_path) as console, WireClient.sign_in(console.port) as client:
        first, folder = read_certificate(console.port), tmp_path / "console"
        with contextlib.closing(CertificateAuthority(tmp_path / "ca")) as authority:
            folders = CertificateFolders(authority)
            long_ago_s = int(time.time() - 0.9 * CERTIFICATE_LIFE_S)
            folders.issue("service:console", folders.hosts(folder), folder, "", long_ago_s)
        until(lambda: read_certificate_info(folder).time_at_fraction(0.5) > time.time(), what="a new certificate")
        assert first != read_certificate(console.port) == ssl.PEM_cert_to_DER_cert((folder / CERTIFICATE).read_text())
        assert client.ask(query("BEGIN")) == ["C BEGIN", "Z T"]


@pytest.mark.extended
@pytest.mark.parametrize("command", [("console", "--port", "0"), ("up", "--mqtt-port", "0")], ids=["console", "up"])
def test_port_in_use_stops_the_start_and_names_the_setting(tmp_path, command):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port, file = other.getsockname()[1], tmp_path / "edgewater.toml"
        file.write_text(f"[console]\npostgres_port = {port}\n")
        arguments = edgewater(*command, "--dir", tmp_path, "--config", file)
        done = subprocess.run(arguments, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 1
    assert re.search(rf"port {port}, .* in use by .*; choose another \[console\] postgres_port", done.stderr)
    assert "PostgreSQL at" not in done.stdout


@pytest.mark.extended
def test_up_opens_the_port_without_a_visit_to_the_console_and_follows_its_users(tmp_path):
    def manage_user(what: str, password: str = "") -> None:
        command = edgewater("console", what, port.user, "--dir", data)
        subprocess.run(command, input=password, text=True, timeout=DEADLINE_S, check=True)

    data = tmp_path / "data"
    data.mkdir()
    port = PostgresPort(free_port(), data / "console" / "authorities.pem")
    renewed = replace(port, password=port.password[::-1])
    (tmp_path / "boiler.py").write_text(FUNCTION)
    (tmp_path / "edgewater.toml").write_text(f"[console]\npostgres_port = {port.port}\n")
    up = RunningStack(data, tmp_path / "boiler.py", "--config", tmp_path / "edgewater.toml", "--mqtt-port", "0")
    try:
        assert f"PostgreSQL at port {port.port}   (nobody can sign in yet" in up.start().output
        until(up.rows, what="rows")
        until(port.ca.exists)
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(port.uri)
        manage_user("password", port.password)
        for current, change in ((port, ("password", renewed.password)), (renewed, ("revoke",))):
            with WireClient.sign_in(current) as client:
                assert client.ask(query("SELECT DISTINCT name FROM readings"))[1:-2] == ["D temperature"]
                manage_user(*change)
                assert client.read_until_ready() == ["FATAL 57P01", "closed"]
            with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
                psycopg.connect(current.uri)
        manage_user("password", port.password)
        with WireClient.sign_in(port) as client:
            assert up.interrupt() == 0
            assert client.read() == "closed"
        assert "Traceback" not in (data / "run" / "console.log").read_text()
    finally:
        up.product.kill()


@pytest.mark.extended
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
