"""`edgewater init`. The templates' own tests run the generated tests, and tests/e2e/stack runs the project."""

import os
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.settings.project import find_settings_file, read_project_files
from edgewater_server.cli import init
from tests.support.data.backups import contents, run_command

FILES = [".gitignore", "boiler.py", "edgewater.toml", "heat.py", "test_boiler.py", "test_heat.py"]


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_project_is_found_even_if_the_umask_lets_others_write(capsys):
    umask = os.umask(0)
    try:
        output = run_command(capsys, "init").out
    finally:
        os.umask(umask)
    assert output.endswith("next: edgewater up\n")
    assert sorted(os.listdir()) == FILES
    settings = find_settings_file(None, Path("edgewater-data"))
    assert [entry.path.name for entry in read_project_files(settings)] == ["boiler.py", "heat.py"]


def test_missing_folder_is_created(capsys):
    assert run_command(capsys, "init", "my plants/one").out.endswith("next: cd 'my plants/one' && edgewater up\n")
    assert sorted(os.listdir("my plants/one")) == FILES


@pytest.mark.parametrize("name", FILES[1:])
def test_nothing_is_written_if_a_file_exists(capsys, name):
    Path(name).write_text("mine")
    with pytest.raises(StopError, match=f"nothing was written, because .* already has {name};"):
        run_command(capsys, "init")
    assert contents(Path()) == {Path(name): b"mine"}


def test_existing_gitignore_is_kept(capsys):
    Path(".gitignore").write_text("mine")
    assert ".gitignore" not in run_command(capsys, "init").out
    assert (sorted(os.listdir()), Path(".gitignore").read_text()) == (FILES, "mine")


def test_failed_write_leaves_nothing_that_blocks_the_next_attempt(capsys, monkeypatch):
    write = init.write_project_file
    monkeypatch.setattr(
        init, "write_project_file", lambda path, text: write(path if len(os.listdir()) < 2 else path / "x", text)
    )
    with pytest.raises(StopError, match="cannot write a project"):
        run_command(capsys, "init")
    assert os.listdir() == []
