"""How commands find the project of the current folder."""

import grp
import os
import pwd
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater.errors import SettingsError
from edgewater.settings.project import explain_unused, find_settings_file, read_project_files
from edgewater.system.files import mounts

FILE = Path("edgewater.toml")


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    FILE.write_text("[project]\n")
    FILE.chmod(0o644)


def test_project_is_used_only_for_its_own_data_folder(tmp_path: Path) -> None:
    Path("link").symlink_to("edgewater-data")

    for directory in (None, "edgewater-data", tmp_path / "edgewater-data", "link"):
        assert find_settings_file(None, directory) == FILE
    for directory in ("scratch", ".", "edgewater-data/scratch"):
        assert find_settings_file(None, directory) is None
    assert find_settings_file(Path("other.toml"), "scratch") == Path("other.toml")


def test_parent_folders_are_not_searched(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("below").mkdir()
    monkeypatch.chdir("below")

    assert find_settings_file() is None


@pytest.mark.parametrize("text", ["", "[worker]\n", "# [project]\n", 'x = """\n[project]\n"""\n', "not TOML"])
def test_file_without_the_table_is_not_used(text: str) -> None:
    FILE.write_text(text)

    assert find_settings_file() is None
    assert "no [project] table; add the line [project]" in explain_unused(FILE)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[project]\nfiles = [", "edgewater.toml:2: this is not TOML"),
        ("[project]\nfile = []", "edgewater.toml:2: there is no key file; did you mean files"),
        ("[project]\njobs = [1]", "edgewater.toml:2: jobs is"),
        ('[project]\nfiles = ["a\\u0000"]', "edgewater.toml:2: files has .* not a file name"),
        ("[[project]]", "edgewater.toml:1: .*table"),
    ],
)
def test_broken_project_is_an_error_and_is_not_skipped(text: str, message: str) -> None:
    FILE.write_text(text)

    with pytest.raises(SettingsError, match=message):
        read_project_files(find_settings_file())


def test_entries_are_relative_to_the_settings_file_and_have_their_own_lines() -> None:
    file = Path("site/plant.toml")
    file.parent.mkdir()
    file.write_text('[project]\njobs = "j.py"\nfiles = [\n  "a.py", # "b.sql"\n  \'b.sql\',\n  "./a.py",\n]\n')

    assert [(str(entry.path), entry.key, entry.location) for entry in read_project_files(file)] == [
        ("site/a.py", "files", "site/plant.toml:4"),
        ("site/b.sql", "files", "site/plant.toml:5"),
        ("site/j.py", "jobs", "site/plant.toml:2"),
    ]


@pytest.mark.parametrize(
    ("file_mode", "folder_mode", "group", "members", "is_used"),
    [
        (0o664, 0o775, "ann", [], True),
        (0o664, 0o755, "ann", ["bob"], False),
        (0o664, 0o755, "users", [], False),
        (0o644, 0o775, "users", [], False),
        (0o644, 0o755, "users", ["bob"], True),
        (0o646, 0o755, "ann", [], False),
        (0o644, 0o777, "ann", [], False),
        (0o644, 0o1777, "ann", [], True),
    ],
)
def test_project_is_not_used_if_others_can_write(
    monkeypatch: pytest.MonkeyPatch, file_mode: int, folder_mode: int, group: str, members: list[str], is_used: bool
) -> None:
    monkeypatch.setattr(pwd, "getpwuid", lambda _: SimpleNamespace(pw_name="ann", pw_gid=FILE.stat().st_gid))
    monkeypatch.setattr(grp, "getgrgid", lambda gid: SimpleNamespace(gr_name=group, gr_gid=gid, gr_mem=members))
    FILE.chmod(file_mode)
    Path().chmod(folder_mode)

    assert find_settings_file() == (FILE if is_used else None)
    assert ("chmod go-w" in explain_unused(FILE)) != is_used


@pytest.mark.parametrize("kind", ["9p", "virtiofs"])
def test_advice_for_a_project_on_a_windows_drive_makes_it_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    (tmp_path / "mounts").write_text(f"/dev/sdc / ext4 rw 0 0\nC:\\134 {tmp_path}/drive\\040c {kind} rw 0 0\n")
    monkeypatch.setattr(mounts, "_MOUNTS", tmp_path / "mounts")
    folder = tmp_path / "drive c" / "plant"
    folder.mkdir(parents=True)
    folder.chmod(0o777)
    FILE.rename(folder / FILE).chmod(0o777)
    monkeypatch.chdir(folder)
    assert find_settings_file() is None

    monkeypatch.setenv("HOME", str(tmp_path))
    command = explain_unused(FILE).split("`")[1]
    subprocess.run(["sh", "-c", command], check=True, umask=0o022)

    monkeypatch.chdir(tmp_path / "plant")
    assert find_settings_file() == FILE


def test_project_of_another_user_is_used_only_in_a_read_only_mount(monkeypatch: pytest.MonkeyPatch) -> None:
    if os.geteuid() == 0:
        os.chown(FILE, 4321, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: 4321)
    monkeypatch.setenv("EDGEWATER_CONTAINER", "1")
    assert find_settings_file() is None
    assert "belongs to user" in explain_unused(FILE)

    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    assert find_settings_file() == FILE

    monkeypatch.delenv("EDGEWATER_CONTAINER")
    assert find_settings_file() is None


def test_variable_names_a_second_folder_or_turns_the_search_off(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("app").mkdir(0o755)
    monkeypatch.setenv("EDGEWATER_PROJECT", "")
    assert find_settings_file() is None

    monkeypatch.setenv("EDGEWATER_PROJECT", "app")
    assert find_settings_file() == FILE

    FILE.rename("app" / FILE)
    assert find_settings_file() == "app" / FILE
