"""Files that are saved while `edgewater up` runs: loaded when they are whole, told when they are not."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from deploy.stack import saved_files
from deploy.stack.saved_files import SavedFiles
from tests.kit.wait import until

WELL = "from edgewater import every\n\n\n@every(1)\ndef {name}():\n    return {value}\n"


class World:
    """Two function files of one agent."""

    def __init__(self, folder: Path) -> None:
        self.restarted: list[str] = []
        self.said: list[str] = []
        self.one, self.other = folder / "one.py", folder / "other.py"
        for file in (self.one, self.other):
            file.write_text(WELL.format(name=file.stem, value=1))
        supervisor = SimpleNamespace(restart=lambda name, **_: self.restarted.append(name))
        self.files = SavedFiles(supervisor, self.said.append)  # type: ignore[arg-type]
        self.files.watch("agent", "functions", [self.one, self.other])

    def wait(self, words: str) -> None:
        until(lambda: (self.files.look(), any(words in text for text in self.said))[1], what=words)
        self.said.clear()


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Looked at without pauses."""
    monkeypatch.setattr(saved_files, "LOOK_S", 0.05)
    found = World(tmp_path)
    yield found
    found.files.close()


def test_a_whole_file_is_loaded_and_a_touched_one_is_not(world: World) -> None:
    """The content counts, not the time at which it was written."""
    world.other.touch()
    world.one.write_text(WELL.format(name="one", value=2))
    world.wait("one.py was saved, and is loaded again")
    assert world.restarted == ["agent"]


def test_a_broken_file_keeps_all_of_its_part_as_it_runs(world: World) -> None:
    """Its line is told; another one of the same part waits for it, and then both are loaded at once."""
    world.one.write_text("x = 1 / 0\n")
    world.wait("one.py:1: ZeroDivisionError: division by zero; the version before goes on")
    world.other.write_text(WELL.format(name="other", value=2))
    world.wait(f"other.py was saved, and is loaded when {world.one} can be, too")
    assert world.restarted == []
    world.one.write_text(WELL.format(name="one", value=3))
    world.wait(f"{world.one}, {world.other} was saved, and is loaded again")
    assert world.restarted == ["agent"]


def test_a_file_that_is_as_before_is_left_alone(world: World) -> None:
    """Somebody has taken the mistake back; a file that is gone for a moment, as some editors do it, is no mistake."""
    world.one.write_text("nonsense nonsense\n")
    world.wait("one.py:1: SyntaxError")
    world.one.unlink()
    for _ in range(5):
        world.files.look()
    world.one.write_text(WELL.format(name="one", value=1))
    world.wait("is again as it runs")
    assert world.restarted == []
