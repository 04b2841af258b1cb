"""The launcher's decision about a version on trial, over every order of starts, ends, verdicts and power cuts."""

from __future__ import annotations

import itertools
import os
from pathlib import Path
from typing import Any

import pytest

from edge_agent.install import launch
from edge_agent.install.launch import TRIES_MAX, decide, prepare, read_json, switch, trial_of, write_json

TRIAL = {"id": "t", "old": "1", "new": "2", "tries": 0, "state": "trial", "trial_s": 60.0, "reason": ""}
HAPPENS = ("cut before the try is kept", "cut before the link is switched", "ends", "passes", "times out")


def test_every_order_of_events_ends_with_a_version_that_may_run() -> None:
    """Whatever happens at each of five starts: a version without a pass is started three times at most, one that passed
    stays, one that timed out does not come back, and the link always names what was decided and kept before."""
    for story in itertools.product(HAPPENS, repeat=5):
        disk: dict[str, Any] = dict(TRIAL)
        verdict: dict[str, Any] = {"id": "another", "passed": True}
        link, tried = "1", 0
        for event in story:
            version, after = decide(disk, verdict)
            if event == HAPPENS[0]:
                continue
            disk = after
            if event == HAPPENS[1]:
                continue
            link = version
            if link != "2":
                assert disk["state"] == "failed", story
                continue
            tried += disk["state"] == "trial"
            assert tried <= TRIES_MAX, story
            if event == "passes" and disk["state"] == "trial":
                verdict = {"id": "t", "passed": True}
            elif event == "times out" and disk["state"] == "trial":
                verdict = {"id": "t", "passed": False, "reason": "no answer"}
        for _ in range(TRIES_MAX + 1):
            link, disk = decide(disk, verdict)
        assert link == ("2" if verdict == {"id": "t", "passed": True} else "1"), story


@pytest.fixture
def installed(tmp_path: Path) -> tuple[Path, Path]:
    """A folder with versions 1 and 2, of which 1 is used, and one for the agent's state."""
    program, state = tmp_path / "program", tmp_path / "state"
    state.mkdir()
    for version in "12":
        (program / version / "bin").mkdir(parents=True)
    switch(program, "1")
    return program, state


def used(program: Path) -> str:
    """Where the link leads."""
    return os.readlink(program / launch.CURRENT)


def test_a_cut_at_each_write_of_a_start_leaves_something_to_start(
    installed: tuple[Path, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Power goes at the first, second ... rename of `prepare`: the link leads to a whole version, and tries are counted
    before the version runs."""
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
        assert (trial_of(program)["tries"], used(program)) == (kept, version)


def test_a_version_that_never_answers_is_left(installed: tuple[Path, Path]) -> None:
    """After three starts the fourth uses the old version, and says why."""
    program, state = installed
    write_json(program / launch.TRIAL, TRIAL)
    found = []
    for _ in range(TRIES_MAX + 2):
        prepare(program, state)
        found.append(used(program))
    assert found == ["2"] * TRIES_MAX + ["1", "1"]
    assert trial_of(program)["reason"] == "it ended 3 times before a bridge answered it"


def test_what_the_agents_user_writes_cannot_stop_a_start(installed: tuple[Path, Path]) -> None:
    """A verdict that is nonsense, a folder or of another trial is none; a damaged trial leaves the version in use."""
    program, state = installed
    write_json(program / launch.TRIAL, TRIAL)
    (state / launch.VERDICT).write_text("[1, 2")
    prepare(program, state)
    (state / launch.VERDICT).write_text('{"id": "x", "passed": true}')
    prepare(program, state)
    assert trial_of(program)["tries"] == 2
    (program / launch.TRIAL).write_text("{")
    prepare(program, state)
    assert used(program) == "2"


def test_a_version_that_is_not_there_is_refused(installed: tuple[Path, Path]) -> None:
    """The link never leads to nothing, nor out of the folder."""
    for version in ("3", "../1"):
        with pytest.raises(FileNotFoundError):
            switch(installed[0], version)
    assert used(installed[0]) == "1"


def test_an_exchange_that_was_cut_off_is_taken_back(installed: tuple[Path, Path]) -> None:
    """While a version is replaced by the same one, mended, there is a moment without it: the next start ends that."""
    program, state = installed
    (program / "1").rename(program / ".old-1")
    prepare(program, state)
    assert (program / "1" / "bin").is_dir()


def test_the_watcher_judges_by_the_status_of_its_own_agent(tmp_path: Path) -> None:
    """An answer that an earlier process had says nothing about this one."""
    (tmp_path / "agent-a.json").write_text('{"pid": 7, "bridge_answered": true}')
    assert launch.answered(tmp_path, 7)
    assert not launch.answered(tmp_path, 8)


def test_only_objects_are_read(tmp_path: Path) -> None:
    """No file is an empty object; a list is an error that names the file."""
    assert read_json(tmp_path / "none.json") == {}
    (tmp_path / "list.json").write_text("[]")
    with pytest.raises(ValueError, match=r"list\.json"):
        read_json(tmp_path / "list.json")
