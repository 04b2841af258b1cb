"""Test the working directory of an installed function file."""

import os
from pathlib import Path

import pytest

from edge_agent.working_folder import WORK_VARIABLE, enter_working_folder


@pytest.fixture
def function_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an installed file that includes `offset.txt`, in a process that systemd has started."""
    (tmp_path / "door.d").mkdir()
    (tmp_path / "door.d" / "offset.txt").write_text("7")
    monkeypatch.chdir("/")
    monkeypatch.setenv(WORK_VARIABLE, str(tmp_path / "work"))
    return tmp_path / "door.d" / "door.py"


def test_folder_has_the_included_files_and_keeps_what_the_function_wrote(function_file: Path, tmp_path: Path) -> None:
    enter_working_folder(str(function_file))
    Path("total.txt").write_text(Path("offset.txt").read_text())
    assert Path.cwd() == tmp_path / "work" / "door"

    function_file.with_name("offset.txt").unlink()
    os.chdir("/")
    enter_working_folder(str(function_file))
    assert {path.name: path.read_text() for path in Path.cwd().iterdir()} == {"total.txt": "7"}


def test_agent_that_is_not_installed_keeps_its_directory(function_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(WORK_VARIABLE)
    enter_working_folder(str(function_file))
    assert Path.cwd() == Path("/")


def test_directory_from_a_drop_in_is_kept(function_file: Path, tmp_path: Path) -> None:
    os.chdir(tmp_path)
    enter_working_folder(str(function_file))
    assert Path.cwd() == tmp_path


def test_folder_that_cannot_be_created_is_only_a_warning(
    function_file: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "work").touch()
    enter_working_folder(str(function_file))
    assert "door.py runs without its working directory" in capsys.readouterr().out
