"""`edgewater logs`, which merges the services' logs in time order using little memory."""

import argparse
from pathlib import Path

import pytest

from edgewater.cli.login_folder import CONTROLLER_URL, get_login_folder
from edgewater.errors import StopError
from edgewater_server.cli.logs import add_logs_command
from edgewater_server.status.service_logs import ServiceLogFollower, format_log_line, read_lines_since


def _run(*arguments: str) -> int:
    parser = argparse.ArgumentParser()
    add_logs_command(parser)
    parsed = parser.parse_args(arguments)
    return int(parsed.run(parsed))


@pytest.fixture
def run_dir(tmp_path: Path) -> Path:
    """Provide the logs of two services. One has a traceback and a rotated log."""
    run = tmp_path / "run"
    run.mkdir()
    (run / "bridge.log").write_text(
        "2026-01-01 12:00:01,500 INFO connected\n2026-01-01 12:00:04,000 WARNING odd \x1b[2J\n"
    )
    (run / "worker.log.old").write_text("2026-01-01 12:00:00,000 INFO began\n")
    (run / "worker.log").write_text(
        "2026-01-01 12:00:02,000 ERROR failed\n    Traceback\nprinted\n2026-01-01 12:00:05,000 INFO on\n"
    )
    return run


def test_logs_are_merged_in_time_order_with_tracebacks_attached_and_escaped(
    run_dir: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run("--dir", str(run_dir.parent)) == 0
    assert capsys.readouterr().out == (
        "2026-01-01 12:00:01  bridge  INFO connected\n"
        "2026-01-01 12:00:02  worker  ERROR failed\n"
        "2026-01-01 12:00:02  worker        Traceback\n"
        "2026-01-01 12:00:02  worker    printed\n"
        "2026-01-01 12:00:04  bridge  WARNING odd \\x1b[2J\n"
        "2026-01-01 12:00:05  worker  INFO on\n"
    )


def test_logs_filters_by_service_and_time_and_rejects_an_unknown_service(
    run_dir: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _run("--dir", str(run_dir.parent), "bridge", "--since", "36500d") == 0
    assert "worker" not in capsys.readouterr().out
    assert next(read_lines_since(run_dir, ["worker"], "")).text.endswith("began")
    late = read_lines_since(run_dir, ["worker", "bridge"], "2026-01-01 12:00:04")
    assert [(line.part, line.time[-6:-4]) for line in late] == [("bridge", "04"), ("worker", "05")]
    with pytest.raises(StopError, match="there are bridge, worker"):
        _run("--dir", str(run_dir.parent), "birdge")


def test_follow_handles_partial_lines_rotated_logs_and_new_services(run_dir: Path) -> None:
    follower = ServiceLogFollower(run_dir, [])
    assert list(follower.poll()) == []
    with (run_dir / "bridge.log").open("a") as log:
        log.write("2026-01-01 12:00:06,000 INFO one\n2026-01-01 12:00:07,000 INFO tw")
        log.flush()
        assert [line.text[24:] for line in follower.poll()] == ["INFO one"]
        log.write("o\n")
    (run_dir / "up.log").write_text(format_log_line("bridge runs again"))
    assert sorted(line.text[24:] for line in follower.poll()) == ["INFO two", "bridge runs again"]
    (run_dir / "bridge.log").write_text("2026-01-01 12:00:08,000 INFO anew\n")
    assert [line.text[24:] for line in follower.poll()] == ["INFO anew"]


def test_a_long_log_is_read_only_as_far_as_its_lines_are_consumed(run_dir: Path) -> None:
    log = run_dir / "worker.log"
    log.write_text("2026-01-01 12:00:02,000 INFO on and on and on and on\n" * 160_000)
    assert sum(1 for _ in read_lines_since(run_dir, ["worker", "bridge"], "2026-01-01 12:00:02")) == 160_001
    lines = read_lines_since(run_dir, ["worker"], "2026-01-01 12:00:02")
    next(lines)
    log.write_text("")  # Any line that is yielded after this was read ahead.
    assert sum(1 for _ in lines) < 10_000


def test_without_a_stack_the_error_says_how_to_read_a_device_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with pytest.raises(StopError, match="use `edgewater login`"):
        _run("pump-7")
    get_login_folder().mkdir(parents=True)
    (get_login_folder() / CONTROLLER_URL).write_text("https://127.0.0.1:1")
    with pytest.raises(StopError, match="name one device"):
        _run()
