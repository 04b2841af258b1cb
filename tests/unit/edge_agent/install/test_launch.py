"""Test how the launcher decides an upgrade trial, for every sequence of starts, exits, verdicts and power cuts."""

import errno
import itertools
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest

from edge_agent.install import launch
from edge_agent.install.launch import (
    TRIES_MAX,
    choose_version,
    prepare,
    read_json,
    read_trial,
    switch_version,
    write_json,
)

TRIAL = {"id": "t", "old": "1", "new": "2", "tries": 0, "state": "trial", "trial_s": 60.0, "reason": ""}
HAPPENS = ("cut before the try is kept", "cut before the link is switched", "ends", "passes", "times out")


def test_trial_keeps_only_a_passed_version_for_every_sequence_of_events() -> None:
    """Over five starts, a version without a pass starts at most three times, and one that timed out never returns.

    The link always matches the decision that was stored before it.
    """
    for scenario in itertools.product(HAPPENS, repeat=5):
        disk: dict[str, Any] = dict(TRIAL)
        verdict: dict[str, Any] = {"id": "another", "passed": True}
        link, tried = "1", 0
        for event in scenario:
            version, after = choose_version(disk, verdict)
            if event == HAPPENS[0]:
                continue
            disk = after
            if event == HAPPENS[1]:
                continue
            link = version
            if link != "2":
                assert disk["state"] == "failed", scenario
                continue
            tried += disk["state"] == "trial"
            assert tried <= TRIES_MAX, scenario
            if event == "passes" and disk["state"] == "trial":
                verdict = {"id": "t", "passed": True}
            elif event == "times out" and disk["state"] == "trial":
                verdict = {"id": "t", "passed": False, "reason": "no answer"}
        for _ in range(TRIES_MAX + 1):
            link, disk = choose_version(disk, verdict)
        assert link == ("2" if verdict == {"id": "t", "passed": True} else "1"), scenario


@pytest.fixture
def installed(tmp_path: Path) -> tuple[Path, Path]:
    """Create a program folder with versions 1 (active) and 2, and a state folder."""
    program, state = tmp_path / "program", tmp_path / "state"
    state.mkdir()
    for version in "12":
        (program / version / "bin").mkdir(parents=True)
    switch_version(program, "1")
    return program, state


def used(program: Path) -> str:
    """Return the version that the `current` link points to."""
    return os.readlink(program / launch.CURRENT)


def test_power_cut_at_any_write_of_prepare_leaves_a_complete_version_and_counts_the_start(
    installed: tuple[Path, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    program, state = installed
    write_json(program / launch.TRIAL, TRIAL)
    rename = Path.replace

    def cut_at(number: int) -> None:
        count = itertools.count(1)

        def replace(path: Path, target: Path) -> Path:
            if next(count) == number:
                raise KeyboardInterrupt
            return rename(path, target)

        monkeypatch.setattr(Path, "replace", replace)

    for number, kept, version in ((1, 0, "1"), (2, 1, "1"), (3, 2, "2")):
        cut_at(number)
        if number < 3:
            with pytest.raises(KeyboardInterrupt):
                prepare(program, state)
        else:
            prepare(program, state)
        assert (read_trial(program)["tries"], used(program)) == (kept, version)


def test_version_without_a_verdict_is_rolled_back_after_three_starts(installed: tuple[Path, Path]) -> None:
    program, state = installed
    write_json(program / launch.TRIAL, TRIAL)
    found = []
    for _ in range(TRIES_MAX + 2):
        prepare(program, state)
        found.append(used(program))
    assert found == ["2"] * TRIES_MAX + ["1", "1"]
    assert read_trial(program)["reason"] == "it ended 3 times during its trial"


def test_invalid_verdict_or_trial_file_does_not_block_a_start(installed: tuple[Path, Path]) -> None:
    program, state = installed
    write_json(program / launch.TRIAL, TRIAL)
    (state / launch.VERDICT).write_text("[1, 2")
    prepare(program, state)
    (state / launch.VERDICT).write_text('{"id": "x", "passed": true}')
    prepare(program, state)
    assert read_trial(program)["tries"] == 2
    (program / launch.TRIAL).write_text("{")
    prepare(program, state)
    assert used(program) == "2"


def test_switching_to_a_missing_or_outside_version_is_rejected(installed: tuple[Path, Path]) -> None:
    for version in ("3", "../1"):
        with pytest.raises(FileNotFoundError):
            switch_version(installed[0], version)
    assert used(installed[0]) == "1"


def test_prepare_restores_a_version_whose_replacement_was_interrupted(installed: tuple[Path, Path]) -> None:
    program, state = installed
    (program / "1").rename(program / ".old-1")
    prepare(program, state)
    assert (program / "1" / "bin").is_dir()


WORKING = {
    "name": "level",
    "state": "running",
    "starts": 1,
    "calls": 100,
    "failed": 0,
    "calls_with_rows": 100,
    "trigger": "every(1)",
    "last_error": "",
}
NOW = 1000.0
STATUS = {"state": "running", "at": NOW, "bridge_answered": True, "rows_accepted": 5, "rows_durable": 5}


@pytest.mark.parametrize(
    ("before", "after", "problem"),
    [
        ({}, {}, ""),
        ({}, {"failed": 100, "last_error": "KeyError"}, "function level failed in 100 of 100 calls: KeyError"),
        ({}, {"failed": 51}, "function level failed in 51 of 100 calls"),
        ({"failed": 40}, {"failed": 51}, ""),
        ({"failed": 40}, {"failed": 100}, "function level failed in 100 of 100 calls"),
        ({"failed": 100}, {"failed": 100}, ""),
        ({"failed": 5, "last_error": "the sensor is unplugged"}, {"failed": 100}, ""),
        ({"last_error": "a value was left out"}, {"failed": 100}, "function level failed in 100 of 100 calls"),
        ({}, {"calls": 0, "calls_with_rows": 0}, "function level has not returned"),
        ({"trigger": "HTTP"}, {"calls": 0, "calls_with_rows": 0}, ""),
        ({}, {"calls_with_rows": 0}, "function level returned no rows in 100 calls"),
        ({}, {"calls": 1, "calls_with_rows": 0}, ""),
        ({"calls_with_rows": 3}, {"calls_with_rows": 0}, ""),
        ({}, {"starts": 2}, "function level has lost its process"),
        ({"starts": 2}, {"starts": 2}, ""),
        ({}, {"state": "stuck"}, "function level is stuck"),
        ({}, {"name": "f.py", "trigger": "", "last_error": "ImportError"}, "function level does not load: ImportError"),
    ],
)
def test_trial_fails_only_for_a_function_that_worked_better_before(
    before: dict[str, Any], after: dict[str, Any], problem: str
) -> None:
    trial = {"functions": launch.summarize_functions([WORKING | before])}
    assert launch.find_problem(STATUS | {"functions": [WORKING | after]}, trial, NOW, is_over=True) == problem


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"at": NOW - 11}, "it hangs"),
        ({"bridge_answered": False}, "no bridge answered it"),
        ({"rows_durable": 0}, "it delivered no rows"),
        ({"rows_durable": 0, "clock": "not set"}, ""),
        ({"rows_durable": 0, "rows_accepted": 0}, ""),
    ],
)
def test_trial_fails_for_an_agent_that_hangs_or_delivers_nothing(change: dict[str, Any], problem: str) -> None:
    assert launch.find_problem(STATUS | {"functions": []} | change, {}, NOW, is_over=True) == problem


def test_downloaded_agent_passes_only_once_the_controller_has_answered() -> None:
    statuses = [STATUS | {"functions": [], "deployments": {"controller_answered": answer}} for answer in (False, True)]
    problems = [launch.find_problem(status, {"window_s": 1}, NOW, is_over=True) for status in statuses]
    assert problems == ["the controller did not answer it", ""]


@pytest.mark.parametrize("fault", ["", "the status of another process", "a full disk"])
def test_watcher_stops_the_agent_unless_a_pass_is_saved(tmp_path: Path, fault: str) -> None:
    verdicts: list[str] = []

    def record_verdict(reason: str) -> None:
        if fault == "a full disk":
            raise OSError(errno.ENOSPC, "No space left on device")
        verdicts.append(reason)

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as agent:
        pid = agent.pid + (fault == "the status of another process")
        write_json(tmp_path / "agent-a.json", STATUS | {"pid": pid, "at": time.time(), "functions": []})
        pidfd = launch.open_pidfd(agent.pid)
        launch.watch_trial(pidfd, agent.pid, tmp_path, TRIAL | {"trial_s": 0}, record_verdict)
        os.close(pidfd)
    assert agent.returncode == (-signal.SIGTERM if fault else 0)
    assert verdicts == {"": [""], "a full disk": []}.get(fault, ["after 0 s, it did not start"])


def test_read_json_returns_empty_for_a_missing_file_and_rejects_a_list(tmp_path: Path) -> None:
    assert read_json(tmp_path / "none.json") == {}
    (tmp_path / "list.json").write_text("[]")
    with pytest.raises(ValueError, match=r"list\.json"):
        read_json(tmp_path / "list.json")


def test_trial_is_readable_by_the_agents_user_despite_the_units_umask(tmp_path: Path) -> None:
    umask = os.umask(0o027)
    try:
        write_json(tmp_path / launch.TRIAL, TRIAL)
    finally:
        os.umask(umask)
    assert (tmp_path / launch.TRIAL).stat().st_mode & 0o777 == 0o644


def test_trial_that_cannot_be_opened_does_not_prevent_the_start(tmp_path: Path) -> None:
    (tmp_path / launch.TRIAL).mkdir()
    assert read_trial(tmp_path) == {}


def test_watcher_stops_the_agent_on_a_python_without_pidfds(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as agent:
        pidfd = launch.open_pidfd(agent.pid)
        launch.watch_trial(pidfd, agent.pid, tmp_path, TRIAL | {"trial_s": 0}, print)
        os.close(pidfd)
    assert agent.returncode == -signal.SIGTERM
