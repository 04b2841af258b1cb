"""`edgewater status`: the files that it reads, its output, and its exit status."""

import argparse
import json
import os
from pathlib import Path

import pyarrow as pa  # noqa: F401 - a command that loads it first does so without numpy, which other tests need
import pytest

from edgewater.errors import StopError
from edgewater.status.brokers import LogStatus
from edgewater.status.status_file import STATUS_BYTES_MAX, StatusFile
from edgewater_server.cli import status as status_cli
from edgewater_server.cli.status import add_status_command
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report


def _run(*words: str) -> int:
    parser = argparse.ArgumentParser()
    add_status_command(parser)
    arguments = parser.parse_args(words)
    status: int = arguments.run(arguments)
    return status


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status_cli, "SAMPLE_S", 0.01)


def test_status_reports_oversized_truncated_and_foreign_files(tmp_path: Path) -> None:
    run = tmp_path / "run"
    StatusFile(run, "log").write(LogStatus(port=1))
    (run / "large.json").write_text('{"pid": 1, "x": "' + "x" * STATUS_BYTES_MAX + '"}')
    (run / "cut.json").write_text('{"pid": 1')
    (run / "list.json").write_text("[1]")
    (run / "deep.json").write_text("[" * 100_000)
    (run / "odd.json").write_text('{"pid": true, "at": "x"}')
    (run / "minus.json").write_text('{"pid": -1, "at": 1.0}')
    found = observe_stack(tmp_path, with_memory=True)
    problems = build_status_report(found, None)["problem_details"]
    unreadable = [problem["part"] for problem in problems if problem["key"].endswith(":unreadable")]
    assert unreadable == ["cut", "deep", "large", "list", "odd"]
    assert found.alive == {"log": True}
    assert (found.memory_bytes["log"] or 0) > 0
    assert not observe_stack(tmp_path).memory_bytes


def test_status_json_has_stable_keys_and_reports_a_missing_lake(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    StatusFile(tmp_path / "run", "log").write(LogStatus(port=1))
    assert _run("--dir", str(tmp_path), "--json") == 0
    document = json.loads(capsys.readouterr().out)
    assert set(document) == {
        "directory", "at", "ok", "problems", "stack", "processes", "brokers", "bridges", "workers", "functions", "lake",
        "alarms", "alarms_open", "devices", "upkeep", "warnings", "tables", "deployment_problems",
        "problem_details", "notes", "open_alarms", "failing_receivers", "alarm_rules", "conditions", "unread_topics",
        "hosts", "exports",
    }  # fmt: skip
    assert "there is no lake" in document["lake"]["error"]
    assert (
        document["processes"][0] | {"name": "log", "pid": os.getpid(), "state": "running"} == document["processes"][0]
    )


def test_status_exits_with_1_if_nothing_is_running(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "run").mkdir()
    assert _run("--dir", str(tmp_path)) == 1
    assert f"problem: nothing runs in {tmp_path}" in capsys.readouterr().out


def test_status_of_a_missing_directory_suggests_up(tmp_path: Path) -> None:
    with pytest.raises(StopError, match=r"nix does not exist; start one: edgewater up --dir .*nix"):
        _run("--dir", str(tmp_path / "nix"))


def test_watch_prints_one_json_line_per_poll_until_interrupted(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    StatusFile(tmp_path / "run", "log").write(LogStatus(port=1))
    looks = iter([None, None])

    def pause(_seconds: float) -> None:
        try:
            next(looks)
        except StopIteration:
            raise KeyboardInterrupt from None

    monkeypatch.setattr(status_cli.time, "sleep", pause)
    with pytest.raises(KeyboardInterrupt):
        _run("--dir", str(tmp_path), "--json", "--watch")
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 2
    assert all(json.loads(line)["ok"] for line in lines)


@pytest.mark.parametrize(("terminal", "again"), [(True, True), (True, False), (False, True)])
def test_screen_is_cleared_only_with_watch_on_a_terminal(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, terminal: bool, again: bool
) -> None:
    (tmp_path / "run").mkdir()
    _run("--dir", str(tmp_path), "--json")
    document = json.loads(capsys.readouterr().out)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(status_cli.sys.stdout, "isatty", lambda: terminal)
    status_cli._print_status(document, as_json=False, again=again)
    assert capsys.readouterr().out.startswith("\x1b[H\x1b[2J") is (terminal and again)


def test_terminal_output_is_coloured_unless_no_color_is_set(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "run").mkdir()
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setattr(status_cli.sys.stdout, "isatty", lambda: True)
    _run("--dir", str(tmp_path))
    assert "\x1b[31m" in capsys.readouterr().out
    monkeypatch.setenv("NO_COLOR", "1")
    _run("--dir", str(tmp_path))
    assert "\x1b" not in capsys.readouterr().out
