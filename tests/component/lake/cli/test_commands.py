"""Tests for the output and the errors of `edgewater lake ...`."""

import argparse
import json
import os
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pyarrow.parquet as pq
import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import RejectError, RetryError, StopError
from edgewater.system.clock import ManualClock
from lake.cli.commands import add_commands
from lake.maintenance.scheduler import Maintenance
from lake.tables.aggregate import partials_from
from lake.tables.column_docs import describe_column
from lake.tables.schema import BUILTIN_TABLES
from lake.tables.staging import PositionUpdate
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings


def _run(*arguments: str) -> int:
    parser = argparse.ArgumentParser()
    add_commands(parser)
    parsed = parser.parse_args(arguments)
    return int(parsed.run(parsed))


@pytest.fixture
def directory(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Create a lake with two transactions. The second is from a device with control characters in its name."""
    folder = tmp_path_factory.mktemp("lakes") / "lake"
    # With a running clock, a slow machine would renew the lease, which adds a record.
    with lake.open(folder, create=True, clock=ManualClock(time.time_ns() // 1000)) as here:
        for seq, device in enumerate(("pi4", "\x1b[2Jpi5")):
            rows = readings(10, seq=seq, device=device)
            link = PositionUpdate(
                job="readings",
                partition=seq,
                origin_transaction=0,
                offset=10,
                topic_id="t",
                last_record_crc=None,
                state=b"",
            )
            here._commits.write({"readings": rows, "readings_1m": partials_from(rows)}, [link])
    return str(folder)


def test_query_prints_an_aligned_table_with_control_characters_escaped(
    directory: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert (
        _run("query", "--dir", directory, "SELECT device, count(*) AS n FROM readings GROUP BY 1 ORDER BY 1 DESC") == 0
    )
    out = capsys.readouterr().out
    assert out.splitlines()[0].split() == ["device", "n"]
    assert "pi4" in out
    assert "\\x1b[2Jpi5" in out
    assert "\x1b" not in out


def test_query_prints_csv_and_json_to_stdout(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    sql = "SELECT seq, count(*) AS n FROM readings GROUP BY 1 ORDER BY 1"
    assert _run("query", "--dir", directory, "--format", "csv", sql) == 0
    assert capsys.readouterr().out == '"seq","n"\n0,10\n1,10\n'
    assert _run("query", "--dir", directory, "--format", "json", sql) == 0
    assert [json.loads(line)["n"] for line in capsys.readouterr().out.splitlines()] == [10, 10]


def test_csv_and_json_on_a_terminal_escape_control_characters(
    directory: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    for form in ("csv", "json"):
        assert _run("query", "--dir", directory, "--format", form, "SELECT DISTINCT device FROM readings") == 0
        out = capsys.readouterr().out
        assert "pi4" in out
        assert "[2Jpi5" in out
        assert "\x1b" not in out


def test_query_at_reads_an_earlier_snapshot(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    sql = "SELECT count(*) AS n, (SELECT sum(count) FROM readings_1m) AS m FROM readings"
    assert _run("query", "--dir", directory, "--at", "1", "--format", "csv", sql) == 0
    assert capsys.readouterr().out.splitlines()[1] == "10,10"
    with pytest.raises(RejectError, match="transaction 99 does not exist, the last is 6"):
        _run("query", "--dir", directory, "--at", "99", "SELECT 1")


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("a.csv", []),
        ("a.json", []),
        ("a.parquet", []),
        ("a", ["--format", "csv"]),
        *as_extended(("a.jsonl", []), ("a.txt", [])),
    ],
)
def test_output_replaces_the_file_in_the_format_of_its_extension(
    directory: str, tmp_path: Path, name: str, options: list[str]
) -> None:
    (tmp_path / name).write_text("old")
    assert _run("query", "--dir", directory, "FROM readings", "--output", str(tmp_path / name), *options) == 0
    assert os.listdir(tmp_path) == [name]
    content = (tmp_path / name).read_bytes()
    if name == "a.parquet":
        assert pq.read_table(tmp_path / name).num_rows == 20
    else:
        assert len(content.splitlines()) == (20 if name.startswith("a.json") else 22 if name == "a.txt" else 21)


def test_failed_output_leaves_the_existing_file_unchanged(directory: str, tmp_path: Path) -> None:
    target = tmp_path / "a.csv"
    target.write_text("old")
    late = "SELECT (CASE WHEN range > 1000000 THEN 'x' ELSE '1' END)::INT FROM range(2000000)"
    with pytest.raises(RejectError, match="Could not convert"):
        _run("query", "--dir", directory, late, "--output", str(target))
    assert target.read_text() == "old"
    assert os.listdir(tmp_path) == ["a.csv"]
    with pytest.raises(StopError, match="is a directory; give --output the name of a file"):
        _run("query", "--dir", directory, "SELECT 1", "--format", "csv", "--output", str(tmp_path))
    with pytest.raises(StopError, match=r"cannot write .*/none/a.csv: No such file or directory; give --output"):
        _run("query", "--dir", directory, "SELECT 1", "--output", str(tmp_path / "none" / "a.csv"))
    with pytest.raises(StopError, match="cannot write /dev/full: No space left on device"):
        _run("query", "--dir", directory, "FROM range(100000)", "--format", "csv", "--output", "/dev/full")
    assert Path("/dev/full").is_char_device()


def test_output_to_a_symlink_replaces_its_target(directory: str, tmp_path: Path) -> None:
    (tmp_path / "link.csv").symlink_to(tmp_path / "file.csv")
    assert _run("query", "--dir", directory, "SELECT 1 AS a", "--output", str(tmp_path / "link.csv")) == 0
    assert (tmp_path / "link.csv").is_symlink()
    assert (tmp_path / "file.csv").read_text() == '"a"\n1\n'


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--output", "x"], "the name 'x' implies no format; give --format table, csv, json, xlsx or parquet"),
        (["--output", "x.csv", "--chart"], "--chart draws on the terminal"),
        (["--format", "csv", "--chart"], "--chart draws on the terminal"),
        (["--format", "json", "--spreadsheet"], "--spreadsheet is about CSV, this is json"),
        (["--memory", "much"], "--memory 'much' is not a size; write it like 500MB or 2GB"),
        (["--memory", "1KB"], "is below .* with which no query runs"),
        (["--timeout-s", "0"], "is not above 0"),
    ],
)
def test_invalid_or_conflicting_query_options_are_rejected(directory: str, options: list[str], message: str) -> None:
    with pytest.raises(RejectError, match=message):
        _run("query", "--dir", directory, "SELECT 1", *options)


def test_csv_escapes_formulas_only_with_spreadsheet(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    sql = "SELECT '=cmd()' AS s, -1 AS n"
    _run("query", "--dir", directory, "--format", "csv", sql)
    assert capsys.readouterr().out.splitlines()[1] == '"=cmd()",-1'
    _run("query", "--dir", directory, "--format", "csv", "--spreadsheet", sql)
    assert capsys.readouterr().out.splitlines()[1] == '"\'=cmd()",-1'


def test_long_result_shows_its_first_rows_and_a_count(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    _run("query", "--dir", directory, "FROM range(5000)")
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 1003
    assert lines[-1].startswith("(1,000 of 5,000 rows; --format csv or json gives all")
    _run("query", "--dir", directory, "FROM range(1000000000000)")
    assert "(1,000 of more than 1,000,000 rows; " in capsys.readouterr().out


def test_chart_draws_one_chart_per_name(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert _run("query", "--dir", directory, "--chart", "SELECT ts, name, value FROM readings WHERE seq = 0") == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "a"
    assert "b" in lines
    assert "2026-09-21 14:13:20" in lines[7]
    with pytest.raises(RejectError, match="a chart needs a numeric column"):
        _run("query", "--dir", directory, "--chart", "SELECT device FROM readings")
    with pytest.raises(RejectError, match="more than 1,000,000 rows are too many for a chart"):
        _run("query", "--dir", directory, "--chart", "FROM range(2000000)")


def test_tables_lists_rows_files_and_versions(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert _run("tables", "--dir", directory) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[2].split() == ["readings", "20", "2", "12", "2", "false"]
    assert lines[-1].startswith("snapshot at transaction ")
    assert _run("tables", "--dir", directory, "--json") == 0
    rows = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [(row["table"], row["rows"], row["partials"]) for row in rows] == [
        ("readings", 20, False), ("readings_1m", 4, True),
    ]  # fmt: skip


def test_schema_lists_types_merge_functions_and_descriptions(
    directory: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run("schema", "--dir", directory, "readings") == 0
    out = capsys.readouterr().out
    assert out.splitlines()[0].split() == ["column", "type", "meaning"]
    assert "when it was measured, by the device's clock" in out
    assert _run("schema", "--dir", directory, "readings_1m") == 0
    out = capsys.readouterr().out
    assert "mean(count)" in out
    assert "one row for each minute, device, name; its partial rows are readings_1m_partials" in out
    assert _run("schema", "--dir", directory, "readings_1m_partials", "--json") == 0
    first = json.loads(capsys.readouterr().out.splitlines()[0])
    assert first == {
        "table": "readings_1m_partials", "column": "minute", "type": "timestamp", "fold": "key",
        "meaning": "beginning of the minute, by the device's clock",
    }  # fmt: skip
    assert _run("schema", "--dir", directory, "dead_letters") == 0
    assert capsys.readouterr().out.splitlines()[-1] == "dead_letters has no rows yet"
    for wrong in ("reading", "readings_partials", "nowhere"):
        with pytest.raises(RejectError, match=f"there is no table '{wrong}' in this snapshot"):
            _run("schema", "--dir", directory, wrong)


@pytest.mark.parametrize("name", sorted(BUILTIN_TABLES))
def test_every_column_of_a_built_in_table_has_a_description(name: str) -> None:
    columns = BUILTIN_TABLES[name].names
    landed = {"device", "epoch", "seq", "row"} <= set(columns)
    assert [column for column in columns if not describe_column(name, column, landed)] == []


def test_provenance_descriptions_apply_only_to_stream_tables() -> None:
    assert describe_column("alerts", "row") == describe_column("alerts", "level") == ""
    assert describe_column("events", "row", landed=True) != ""
    assert describe_column("events", "ts", landed=True) == "when it happened, by the device's clock"


def test_log_lists_commits_leases_and_publications(directory: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert _run("log", "--dir", directory) == 0
    out = capsys.readouterr().out
    assert "readings +10 rows, readings_1m +2 rows" in out
    assert "lease" in out
    assert "publication" in out
    assert "given back" in out
    assert _run("log", "--dir", directory, "--json", "--limit", "2") == 0
    assert [json.loads(line)["number"] for line in capsys.readouterr().out.splitlines()] == [5, 6]
    assert _run("log", "--dir", directory, "--limit", "1") == 0
    assert capsys.readouterr().out.splitlines()[-1] == "(1 of 6 records; --limit 6 shows all)"


@pytest.mark.parametrize(
    ("command", "more"), [("query", ["SELECT 1"]), ("tables", []), ("schema", ["t"]), ("status", []), ("log", [])]
)
def test_directory_without_a_lake_is_an_error_and_is_not_created(tmp_path: Path, command: str, more: list[str]) -> None:
    with pytest.raises(StopError, match=r"there is no lake in .*none \(it does not exist\); `edgewater up --dir"):
        _run(command, "--dir", str(tmp_path / "none"), *more)
    assert not (tmp_path / "none").exists()


def test_default_directory_is_edgewater_data(
    directory: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(StopError, match="there is no lake in edgewater-data"):
        _run("tables")
    (tmp_path / "edgewater-data").mkdir()
    (tmp_path / "edgewater-data" / "lake").symlink_to(directory)
    assert _run("tables") == 0
    assert "readings_1m" in capsys.readouterr().out


def test_workers_lake_setting_comes_before_the_default_directory(
    directory: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("EDGEWATER_WORKER__LAKE", directory)
    assert _run("tables") == 0
    assert "readings_1m" in capsys.readouterr().out
    lake.open(tmp_path / "edgewater-data" / "lake", create=True)
    assert _run("tables") == 0
    assert "readings_1m" in capsys.readouterr().out
    assert main(["lake", "tables", "--dir", "edgewater-data"]) == 0
    assert capsys.readouterr().out == "snapshot at transaction 0\n"


def test_empty_lake_lists_no_tables_or_records_and_exits_0(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lake.open(tmp_path, create=True)
    assert _run("tables", "--dir", str(tmp_path)) == 0
    assert capsys.readouterr().out == "snapshot at transaction 0\n"
    assert _run("log", "--dir", str(tmp_path)) == 0
    assert capsys.readouterr().out == "no records\n"


def test_invalid_sql_gives_one_message_without_control_characters(directory: str) -> None:
    with pytest.raises(RejectError) as raised:
        _run("query", "--dir", directory, "SELECT '\x1b[2J' FROM nowhere")
    assert str(raised.value).startswith("the query failed: there is no table nowhere")
    assert "\x1b" not in str(raised.value)


def test_help_works_without_pyarrow_deltalake_and_duckdb() -> None:
    script = (
        "import sys\nfor name in ('pyarrow', 'deltalake', 'duckdb'): sys.modules[name] = None\n"
        "import argparse\nfrom lake.cli.commands import add_commands\n"
        "parser = argparse.ArgumentParser('edgewater lake')\nadd_commands(parser)\nparser.parse_args(['--help'])"
    )
    root = Path(__file__).parents[4]
    result = subprocess.run([sys.executable, "-c", script], cwd=root, capture_output=True, text=True, check=True)
    assert "query" in result.stdout
    assert "run a SQL query" in result.stdout


def test_maintain_reports_a_failure_and_retries_after_a_delay(
    directory: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    pauses: list[float] = []

    def failing(_maintenance: Maintenance, _rest: object) -> str:
        raise RetryError("the store does not answer")

    def pausing(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 2:
            raise KeyboardInterrupt

    monkeypatch.setattr(Maintenance, "step", failing)
    monkeypatch.setattr("lake.cli.maintain.time", SimpleNamespace(sleep=pausing))
    with pytest.raises(KeyboardInterrupt):
        _run("maintain", "--dir", directory)
    assert pauses == [1.0, 1.0]
    assert "the store does not answer" in capsys.readouterr().err
