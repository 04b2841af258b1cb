"""Run the manual's section on BI tools, and check what it says about the dialect."""

import re
import runpy
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

import lake
from edgewater_server.stack.settings_check import load_sections
from tests.support.data.lake_rows import readings, receive_on_time
from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.postgres import Postgres
from tests.support.services.postgres_port import PostgresPort, serve_postgres
from tests.support.wait import DEADLINE_S

SECTION = (ROOT / "docs" / "query.md").read_text("utf-8").partition("## BI tools")[2]
DIALECTS = (ROOT / "docs" / "reference" / "remote.md").read_text("utf-8").partition("## Dialects")[2]


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgresPort]:
    directory = tmp_path_factory.mktemp("stack")
    with lake.open(directory, create=True) as here:
        # These are at 14:13, 18:13 and 22:13 UTC. The last one belongs to the next day in Berlin.
        rows = readings(3, device="cellar", names=["temperature"], step_us=4 * 3_600_000_000)
        here.commit({"readings": receive_on_time(rows)})
    with serve_postgres(directory, "postgresql") as served:
        yield served


@pytest.fixture(scope="module")
def duckdb_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgresPort]:
    directory = tmp_path_factory.mktemp("stack")
    lake.open(directory, create=True).close()
    with serve_postgres(directory, "duckdb") as served:
        yield served


@pytest.fixture
def section(port: PostgresPort, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Prepare the reader's machine, and return the section with the test's address."""
    monkeypatch.chdir(tmp_path)
    shutil.copy(port.ca, tmp_path)
    monkeypatch.setenv("PGPASSWORD", port.password)
    return SECTION.replace("server:5432", f"{port.host}:{port.port}")


def test_settings_open_the_port(tmp_path: Path) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_text(next(block.text for block in blocks_of(SECTION) if block.words == ["toml"]))
    settings = load_sections(file)["console"]
    assert (settings.postgres_port, settings.postgres_dialect) == (5432, "postgresql")


def test_psql_command_prints_the_latest_reading(section: str) -> None:
    requires("psql")
    (command,) = re.findall(r"^    (psql .*)", section, re.MULTILINE)
    done = subprocess.run(shlex.split(command), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert re.search(r"cellar +\| temperature +\| 2026-09-21 22:13:20\+00 +\| +2 ", done.stdout)


@pytest.mark.extended
def test_script_prints_days_in_berlin(section: str, capsys: pytest.CaptureFixture) -> None:
    Path("daily.py").write_text(next(block.text for block in blocks_of(section) if block.title == "daily.py"))
    runpy.run_path("daily.py")
    assert capsys.readouterr().out == "2026-09-21 00:00:00+02:00 1.0\n2026-09-22 00:00:00+02:00 2.0\n"


@pytest.mark.extended
def test_notes_on_connectorx_and_adbc_hold(port: PostgresPort) -> None:
    import polars as pl

    with pytest.raises(RuntimeError, match="sslmode"):
        pl.read_database_uri("SELECT 1", port.uri)
    assert pl.read_database_uri("SELECT sum(seq) FROM readings", port.uri, engine="adbc").rows() == [("3",)]


@pytest.mark.extended
def test_frames_show_the_projects_times_in_utc(tmp_path: Path) -> None:
    import pandas as pd
    import polars as pl
    import sqlalchemy

    sql = "SELECT TIMESTAMPTZ '2026-07-01 12:00' AS noon"
    lake.open(tmp_path, create=True).close()
    with serve_postgres(tmp_path, timezone="Europe/Berlin") as berlin:
        engine = sqlalchemy.create_engine(
            berlin.uri.replace("postgresql:", "postgresql+psycopg:"), poolclass=sqlalchemy.NullPool
        )
        frames = [
            pd.read_sql(sql, engine),
            pl.read_database_uri(sql, berlin.uri, engine="adbc"),
            pl.read_database_uri(sql, berlin.uri.replace("verify-full", "require")),
        ]
    assert [frame["noon"][0].isoformat() for frame in frames] == ["2026-07-01T10:00:00+00:00"] * 3


def test_table_of_dialects_has_the_answers_of_both_and_of_postgresql(
    port: PostgresPort, duckdb_port: PostgresPort
) -> None:
    def select(uri: str) -> list[str]:
        """Return the first value of each expression as text, or the name of its column if the table gives that."""
        answers = []
        with psycopg.connect(uri, autocommit=True) as connection:
            for expression, documented, _ in rows:
                cursor = connection.execute(f"SELECT {expression}")
                value = cursor.pgresult.get_value(0, 0) or b"NULL"
                answers.append(cursor.description[0].name if "column named" in documented else value.decode())
        return answers

    def read_cell(text: str) -> str:
        return text.split("`")[1] if "`" in text else text.split(maxsplit=1)[0]

    requires("postgresql")
    rows = re.findall(r"^\| `(.+?)` \| (.+?) \| (.+?) \|$", DIALECTS, re.MULTILINE)
    assert len(rows) == 12
    with Postgres() as server:
        assert select(port.uri) == select(server.url) == [read_cell(row[1]) for row in rows]
    assert select(duckdb_port.uri) == [read_cell(row[2]) for row in rows]


@pytest.mark.extended
def test_times_without_a_zone_in_any_are_utc_in_duckdbs_dialect(duckdb_port: PostgresPort) -> None:
    sql = "SELECT TIMESTAMPTZ '2026-03-01 09:00' = ANY([TIMESTAMP '2026-03-01 09:00']{})"
    with psycopg.connect(duckdb_port.uri, autocommit=True) as connection:
        connection.execute("SET TIME ZONE 'Asia/Tokyo'")
        assert connection.execute(sql.format("")).fetchone() == (False,)
        assert connection.execute(sql.format("::timestamptz[]")).fetchone() == (True,)
