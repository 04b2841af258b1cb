"""Tests that the dead letters of a step with `key=` can be read, and equal its failures after a replay or a rerun."""

import json
import os
import signal
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest

from edgewater.cli.main import main
from lake.devices.erasure import erase_device
from lake.tables.schema import BUILTIN_TABLES, DEAD_LETTERS
from stream_jobs.engine.management import rename_job
from stream_jobs.engine.steps import checkpoint_budget
from stream_jobs.engine.steps.step_letters import LetterEdit, StepLetters
from stream_jobs.jobs.loader import load_job
from tests.support.data.keyed_steps import FIRST, StepHarness, catch_up, expire

JOB = """
from edgewater import Job
job = Job("meter")

def divide(value):
    return RATIO

@job.step(stream="readings", table="ratios", key="device", state={"n": 0})
def ratio(row, state):
    state["n"] += 1
    return {"n": state["n"], "ratio": divide(row["value"])}
"""
BROKEN = "100 / value"
FIXED = "100 / (value or 1)"
DAY = 24 * 60


class FailingStepHarness(StepHarness):
    """A lake with a running job that fails for the value 0."""

    def __init__(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        super().__init__(folder / "lake", now=5 * DAY)
        self.folder = folder / "lake"
        self.file = folder / "meter.py"
        self._capsys = capsys
        self.restart(BROKEN)

    def restart(self, ratio: str, source: str = JOB) -> None:
        self.file.write_text(source.replace("RATIO", ratio))
        self.engine = self.start(load_job(self.file))

    def feed(self, *readings: tuple[float, float], device: str = "a") -> None:
        """Process readings, each a minute and a value."""
        self.commit([row for at, value in readings for row in self.make_rows(at, value=value, device=device)])
        catch_up(self.engine)

    def run(self, *words: str | Path, status: int = 0) -> str:
        """Run a command, and return what it prints."""
        self.lake.close()  # Otherwise the command would wait for this process to publish its transaction.
        actual = main([*map(str, words), "--dir", str(self.folder)])
        output = "".join(self._capsys.readouterr())
        assert actual == status, output
        return output

    def replay(self, *options: str, status: int = 0) -> str:
        return self.run("dead-letters", "replay", "--job", "meter", "--jobs", self.file, *options, status=status)

    def list_letters(self, *options: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.run("dead-letters", "list", "--json", *options).splitlines()]

    def list_failed_minutes(self) -> list[tuple[str, float]]:
        rows = self.query("SELECT device, row_ts FROM dead_letters ORDER BY ALL")
        return [(device, (time - FIRST) / timedelta(minutes=1)) for device, time in rows]

    def list_counts(self) -> list[int]:
        return self.column("SELECT n FROM ratios ORDER BY device, ts")


@pytest.fixture
def harness(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> FailingStepHarness:
    return FailingStepHarness(tmp_path, capsys)


def test_letter_of_a_row_without_received_at_shows_its_time_traceback_and_row(harness: FailingStepHarness) -> None:
    harness.restart(BROKEN, JOB.replace('"readings"', '"wide"').replace('row["value"]', 'row["t"]'))
    harness.feed((1, 0.0))
    (letter,) = harness.list_letters("--since", "2026-01-05T23:00Z")
    shown = harness.run("dead-letters", "show", letter["id"])
    assert "failed    2026-01-06 00:00:00Z\n" in shown
    assert "row time  2026-01-01 00:01:00Z\n" in shown
    assert "line 6, in divide\n      return 100 / value\n" in shown
    assert ["t", "0.0"] in [line.split() for line in shown.partition("input row\n")[2].splitlines()]


def test_letter_shows_nan_as_such(harness: FailingStepHarness) -> None:
    harness.restart("int(value)")
    harness.feed((1, float("nan")))
    assert json.loads(harness.column("SELECT payload FROM dead_letters")[0])["value"] == "nan"


def test_replay_gives_the_results_of_a_job_that_never_failed_and_clears_the_letters(
    harness: FailingStepHarness,
) -> None:
    harness.feed((1, 5.0), (2, 0.0), (3, 5.0))
    harness.feed((4, 0.0), device="b")
    assert "name its file with --jobs to rerun" in harness.run("dead-letters", "replay", "--all", status=1)
    harness.restart(f"{FIXED} + 1")
    assert "2 dead letters would be replayed" in harness.replay("--dry-run")
    assert (harness.list_counts(), harness.list_failed_minutes()) == ([1, 2], [("a", 2), ("b", 4)])
    assert "2 dead letters replayed" in harness.replay()
    harness.feed((5, 5.0))
    assert (harness.list_counts(), harness.list_failed_minutes()) == ([1, 2, 3, 4, 1], [])
    assert harness.column("SELECT ratio FROM ratios WHERE device = 'a' ORDER BY ts") == [20, 101, 21, 21]


def test_replay_keeps_the_result_of_an_earlier_row_that_the_job_has_not_read_yet(harness: FailingStepHarness) -> None:
    harness.feed((5, 0.0))
    harness.send(1, device="b")
    harness.restart(FIXED)
    harness.replay()
    catch_up(harness.engine)
    assert harness.column("SELECT device FROM ratios ORDER BY ALL") == ["a", "b"]


def test_row_that_fails_again_has_one_letter_with_the_latest_error(harness: FailingStepHarness) -> None:
    harness.feed((1, 0.0), (2, 7.0))
    (before,) = harness.list_letters()
    assert "1 dead letter could not be replayed" in harness.replay(status=1)
    assert harness.list_letters() == [before]
    harness.restart("{5: 1}[value]")
    output = harness.replay("--accept-failures", status=1)
    assert f"{before['id']} now fails with:\n  step ratio: KeyError: 0.0" in output
    assert harness.list_failed_minutes() == [("a", 1), ("a", 2)]
    assert all("KeyError" in letter["reason"] for letter in harness.list_letters())


def test_rerun_from_a_time_clears_only_later_letters_also_of_two_steps_in_one_file(harness: FailingStepHarness) -> None:
    source = JOB + JOB[JOB.index("@job") :].replace("ratios", "others").replace("def ratio", "def other")
    harness.restart(BROKEN, source)
    harness.feed((1, 0.0), (DAY, 0.0))
    letters = harness.lake.snapshot().query("FROM dead_letters").arrow()
    harness.run("dead-letters", "discard", "--all", "--yes")
    harness.lake.write({"dead_letters": letters})
    harness.restart(FIXED, source)
    assert "2 dead letters cleared" in harness.run("jobs", "rerun", harness.file, "--from", "2026-01-01T12:00Z")
    assert harness.list_failed_minutes() == [("a", 1), ("a", 1)]


def test_late_row_clears_only_the_letters_of_its_key_that_follow_it(harness: FailingStepHarness) -> None:
    harness.feed((10, 0.0), (30, 0.0))
    harness.feed((20, 0.0), device="b")
    harness.restart(FIXED)
    harness.feed((5, 1.0))
    assert (harness.list_counts(), harness.list_failed_minutes()) == ([1, 2, 3], [("b", 20)])


def test_letter_of_a_row_that_a_power_loss_took_back_is_removed(
    harness: FailingStepHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoint_budget, "_BURST_BYTES", 1)
    harness.feed((1, 1.0), device="b")
    harness.hold(harness.make_rows(2, value=0.0))
    catch_up(harness.engine)
    assert harness.list_failed_minutes() == [("a", 2)]
    harness.lose_held_rows()
    harness.restart(BROKEN)
    catch_up(harness.engine)
    assert harness.list_failed_minutes() == []


def test_letters_before_the_retention_horizon_stay_with_that_reason(harness: FailingStepHarness) -> None:
    harness.feed((1, 0.0), (2, 1.0), (5 * DAY - 1, 0.0))
    for _ in range(2):
        expire(harness.lake, timedelta(2))
        catch_up(harness.engine)
    assert harness.column("SELECT count(*) FROM readings") == [1]
    harness.restart(FIXED)
    output = harness.replay(status=1)
    assert "1 dead letter replayed" in output
    assert "its row is before the retention horizon" in output
    assert "1 dead letter kept, because retention has frozen" in harness.run("jobs", "rerun", harness.file)
    assert (harness.list_counts(), harness.list_failed_minutes()) == ([1, 2], [("a", 1)])


def test_rejected_result_names_its_input_row_and_is_erased_with_its_device(harness: FailingStepHarness) -> None:
    harness.restart('value or "none"', JOB.replace('key="device"', 'key="name"'))
    harness.feed((1, 1.0))
    harness.feed((2, 0.0), device="b")
    harness.feed((3, 0.0), device="c")
    assert harness.list_failed_minutes() == [("b", 2), ("c", 3)]
    (letter,) = harness.list_letters("--device", "b")
    assert json.loads(letter["reason"].partition("input row:")[2])["value"] == 0
    erase_device(harness.lake, "b", harness.clock)
    assert harness.list_failed_minutes() == [("c", 3)]
    harness.restart(FIXED, JOB.replace('key="device"', 'key="name"'))
    harness.replay()
    assert (harness.column("SELECT count(*) FROM ratios"), harness.list_failed_minutes()) == ([2], [])


def test_letters_follow_a_renamed_job_and_function(harness: FailingStepHarness) -> None:
    harness.feed((1, 0.0))
    rename_job(harness.lake, "meter", "gauge")
    harness.restart(FIXED, JOB.replace("meter", "gauge").replace("def ratio", "def share"))
    assert "1 dead letter replayed" in harness.run("dead-letters", "replay", "--job", "gauge", "--jobs", harness.file)


def test_letters_of_a_removed_step_or_job_stay_until_they_are_discarded(harness: FailingStepHarness) -> None:
    harness.feed((1, 0.0), (2, 0.0))
    harness.restart(FIXED, JOB.replace("ratios", "others"))
    assert "no longer has the step" in harness.replay(status=1)
    assert "keeps the job's 2 dead letters" in harness.run("jobs", "delete", "meter", "--yes")
    assert "job meter was deleted" in harness.replay(status=1)
    first, second = harness.list_letters()
    assert "add --yes" in harness.run("dead-letters", "discard", first["id"], status=1)
    assert "discarded 1 dead letter" in harness.run("dead-letters", "discard", first["id"], "--yes")
    assert harness.list_letters() == [second]


def test_deleting_a_job_with_its_data_deletes_only_its_letters(harness: FailingStepHarness) -> None:
    harness.feed((1, 0.0))
    harness.lake.write({"dead_letters": pa.table({"reason": ["other"]})})
    harness.run("jobs", "delete", "meter", "--data", "--yes")
    assert harness.column("SELECT reason FROM dead_letters") == ["other"]


@pytest.mark.parametrize("key", ['"device"', '("name", "ts")'])
def test_letters_of_an_earlier_release_open_and_are_cleared(
    harness: FailingStepHarness, monkeypatch: pytest.MonkeyPatch, key: str
) -> None:
    source = JOB.replace('"device"', key)
    harness.restart(BROKEN, source)
    with monkeypatch.context() as earlier:
        earlier.setattr(StepLetters, "plan", lambda _, letters, ranges: LetterEdit(letters.slice(0, 0), 0))
        harness.feed((1, 0.0), (2, 0.0))
        earlier.setitem(BUILTIN_TABLES, "dead_letters", pa.schema([*DEAD_LETTERS][:10]))
        payloads = [*map(msgspec.json.encode, harness.lake.snapshot().query("FROM readings ORDER BY ts").dicts())]
        letters = {"payload": [*payloads, b"\xff"], "reason": ["step ratio: ZeroDivisionError"] * 3}
        harness.lake.write({"dead_letters": pa.table({**letters, "job": ["meter", "meter", None]})})
    assert "leaves out 2 dead letters" in harness.run("dead-letters", "list", "--since", "7d", "--job", "meter")
    assert "input row" in harness.run("dead-letters", "show", harness.list_letters("--job", "meter")[0]["id"])
    harness.restart("100 / (value or row_is_first)", source.replace("divide(row", 'row["seq"] == 1 or divide(row'))
    assert "1 dead letter replayed" in harness.replay(status=1)
    assert harness.query("SELECT job, seq FROM dead_letters ORDER BY ALL") == [("meter", 2), (None, None)]


@pytest.mark.parametrize("point", ["lake.prepare.after_sync", "lake.apply.after_commit"])
def test_killed_replay_changes_results_and_letters_together_or_not_at_all(
    harness: FailingStepHarness, point: str
) -> None:
    harness.feed((1, 1.0), (2, 0.0))
    harness.restart(FIXED)
    harness.lake.close()
    command = ["dead-letters", "replay", "--all", "--jobs", str(harness.file), "--dir", str(harness.folder)]
    killed = subprocess.run(
        [sys.executable, "-m", "edgewater", *command], env={**os.environ, "EDGEWATER_CRASH_POINT": point}, check=False
    )
    assert killed.returncode == -signal.SIGKILL
    assert (harness.list_counts(), harness.list_failed_minutes()) == ([1], [("a", 2)])
    harness.replay()
    assert (harness.list_counts(), harness.list_failed_minutes()) == ([1, 2], [])
