"""Test `edgewater agent replay`: its errors, throttling, progress display and file formats."""

import io
import math
import os
from pathlib import Path

import pytest

from edge_agent.cli.replay import state_directory
from edge_agent.file_import.progress_bar import UNREADABLE_ROWS_PRINTED, ProgressBar
from edge_agent.file_import.replay.replay_speed import ReplayThrottle
from edgewater.cli.main import main
from edgewater.system.clock import ManualClock
from tests.support.cases import as_extended
from tests.support.fakes.replay_harness import Site


def test_timeout_of_zero_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["agent", "replay", "data.csv", "--timeout-s", "0"])
    assert "option --timeout-s: '0' is not a duration from 1ms to 1d" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "part"),
    [
        (["--time", "t"], "--device NAME, or --device-column COLUMN"),
        (["--time", "t", "--device", "a/b"], "--device: device name 'a/b' is not allowed"),
        (["--time", "t", "--device", ""], "--device: device name '' is not allowed"),
        (["--time", "tt", "--device", "x"], "--time: data.csv has no column 'tt'; did you mean t?"),
        (["--time", "t", "--device-column", "t"], "both name 't'"),
        (["--time", "t", "--device", "x", "--speed", "0"], "--speed is '0'"),
        (["--time", "t", "--device", "x", "--speed", "-1"], "--speed is '-1'"),
        (["--time", "t", "--device", "x", "--speed", "nan"], "--speed is 'nan'"),
        (["--time", "t", "--device", "x", "--speed", "fast"], "above 0 (2 is twice as fast), or max"),
        (["--time", "t", "--device", "x", "--timezone", "Europe/Berlln"], "did you mean Europe/Berlin"),
        (["--time", "t", "--device", "x", "--mqtt", "http://x"], "'http://x' is not mqtt://host:port"),
        (["--time", "t", "--device", "x", "--mqtt", "mqtt://u:secret@x:y"], "is not mqtt://host:port"),
        (["--time", "t", "--device", "x", "--dir", "data.csv"], "give another --dir"),
        (["--time", "t", "--device", "x", "--format", "jsonl", "--delimiter", ";"], "--delimiter is for CSV"),
        (["--time", "t", "--device", "x", "--config", "none.toml"], "none.toml does not exist"),
    ],
)
def test_invalid_option_gives_one_message_without_traceback_or_password(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    options: list[str],
    part: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    Path("data.csv").write_text("t,a\n1,2\n")
    assert main(["agent", "replay", "data.csv", *options]) == 1
    text = capsys.readouterr().err
    assert part in text
    assert "Traceback" not in text
    assert "secret" not in text


def test_state_directory_uses_xdg_state_home_only_if_absolute(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert state_directory() == tmp_path / "edgewater" / "replay"
    monkeypatch.setenv("HOME", "/somewhere")
    for value in ("", "relative"):
        monkeypatch.setenv("XDG_STATE_HOME", value)
        assert state_directory() == Path("/somewhere/.local/state/edgewater/replay")


def test_throttle_divides_time_differences_by_the_speed() -> None:
    clock = ManualClock()
    pace = ReplayThrottle(10.0, clock)
    now_s = clock.monotonic_s()
    assert [pace.due_s(us) - now_s for us in (5_000_000, 15_000_000, 4_000_000)] == [0.0, 1.0, -0.1]
    assert not pace.flush_due(0.2)
    clock.advance(0.2)
    assert (pace.flush_due(0.2), pace.flush_due(0.2)) == (True, False)
    assert not ReplayThrottle(math.inf, clock).limited


class Terminal(io.StringIO):
    """A text stream that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


def test_progress_is_a_bar_on_a_terminal_and_periodic_lines_elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    for kind, term, bar in ((Terminal, "xterm", True), (Terminal, "dumb", False), (io.StringIO, "xterm", False)):
        monkeypatch.setenv("TERM", term)
        stream = kind()
        progress = ProgressBar("data.csv", 1000, clock, stream)
        for number in range(8):
            clock.advance(1.0)
            progress.rows += 100
            progress.end += 100
            progress.tick(lambda number=number: (3, "no bridge answers" if number == 5 else ""))
        progress.print_line("hello")
        text = stream.getvalue()
        assert ("\x1b" in text) is bar
        assert text.count("\n") == (1 if bar else 3)
        assert " 60%, 600 rows, 3 batches pending, no bridge answers" in text
        if bar:
            assert f"[{'#' * 19}.....]  80%, 800 rows, 100 rows/s" in text
        else:
            assert "data.csv:  30%, 300 rows, 100 rows/s, 7.0 s left, 3 batches pending" in text


def test_only_the_first_unreadable_rows_are_printed_but_all_are_counted() -> None:
    stream = io.StringIO()
    progress = ProgressBar("data.csv", 1, ManualClock(), stream)
    for number in range(100):
        progress.report_unreadable_row(f"data.csv:{number}", "bad")
    assert progress.unreadable == 100
    assert len(stream.getvalue().splitlines()) == UNREADABLE_ROWS_PRINTED + 1


@pytest.mark.parametrize("name", ["data.csv", "data.parquet", *as_extended("data.jsonl")])
def test_csv_json_lines_and_parquet_give_the_same_readings_and_dead_letter(tmp_path: Path, name: str) -> None:
    site = Site(tmp_path, name)
    if name.endswith("csv"):
        site.file.write_text("t,a,b\n2024-01-31T12:00:00,1,2.5\n2024-01-31T12:00:00,,3\n,4,4\n")
    elif name.endswith("jsonl"):
        site.file.write_text(
            '{"t":"2024-01-31T12:00:00","a":1,"b":2.5}\n{"t":"2024-01-31T12:00:00","a":null,"b":3}\n{"a":4,"b":4}\n'
        )
    else:
        pa = pytest.importorskip("pyarrow")
        noon = 1_706_702_400_000
        times = pa.array([noon, noon, None], pa.timestamp("ms"))
        table = pa.table({"t": times, "a": pa.array([1, None, 4]), "b": [2.5, 3.0, 4.0]})
        pytest.importorskip("pyarrow.parquet").write_table(table, site.file)
    result = site.run()
    ts_us = 1_706_702_400_000_000
    assert site.readings() == [("home", ts_us, "a", 1.0), ("home", ts_us, "b", 2.5), ("home", ts_us, "b", 3.0)]
    ((device, _, reason, place),) = site.letters()
    assert (device, place) == ("home", f"{name}:{4 if name.endswith('csv') else 3}")
    assert "the time is" in reason
    assert (result.rows, result.readings, result.dead_letters) == (2, 3, 1)
    assert site.run().found_sent
    assert site.run(again=True).rows == 2


def test_non_utf8_file_name_and_control_characters_are_escaped(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    site = Site(tmp_path, os.fsdecode(b"d\xe4ta.csv"))
    site.file.write_text("t,a,\x1b[2J\n1,2,3\nbad,4,4\n")
    assert site.run().dead_letters == 1
    assert [place for *_, place in site.letters()] == ["d\\udce4ta.csv:3"]
    assert "\x1b" not in capsys.readouterr().err
    assert {name for _, _, name, _ in site.readings()} == {"a", "\x1b[2J"}


def test_throttled_replay_sends_each_row_once_as_it_becomes_due(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(tmp_path)
    site.file.write_text("t,a\n" + "".join(f"{number},{number}\n" for number in range(10)))
    monkeypatch.setattr("edge_agent.file_import.device_senders._POLL_S", 0.0)
    original = site.clock.monotonic_s

    def ticking() -> float:
        site.clock.advance(0.01)
        return original()

    monkeypatch.setattr(site.clock, "monotonic_s", ticking)
    result = site.run(speed=1.0)
    assert (result.rows, len(site.ledger())) == (10, 10)
    assert [value for *_, value in site.readings()] == [float(number) for number in range(10)]
    assert site.run(speed=1.0).found_sent


def test_grown_file_keeps_its_original_columns(tmp_path: Path) -> None:
    """The appended rows would make another column count as numeric, but its earlier values were never sent."""
    site = Site(tmp_path)
    site.file.write_text("t,a,b\n2024-01-31T12:00:00,1,x\n2024-01-31T12:00:01,2,y\n")
    site.run()
    with site.file.open("a") as file:
        file.writelines(f"2024-01-31T12:00:{second:02},3,4\n" for second in range(2, 12))
    site.run()
    assert {name for _, _, name, _ in site.readings()} == {"a"}
    assert len(site.readings()) == 12
