"""Creating folders that survive a power loss."""

import os
from pathlib import Path

import pytest

from edgewater.system.files import durable_folders
from edgewater.system.files.durable_folders import make_folder


def test_make_folder_syncs_parents_from_the_top_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[Path] = []

    def sync(folder: Path) -> None:
        synced.append(folder)

    monkeypatch.setattr(durable_folders, "sync_folder", sync)
    make_folder(tmp_path / "a" / "b")
    assert synced == [tmp_path.parent, tmp_path, tmp_path / "a"]
    make_folder(tmp_path / "a" / "b")
    assert synced[3:] == [tmp_path / "a"]
    assert (tmp_path / "a" / "b").is_dir()


def test_make_folder_fails_if_the_path_is_a_file(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"")
    with pytest.raises(OSError, match="a"):
        make_folder(tmp_path / "a" / "b")


def test_unreadable_parent_is_an_error_only_for_a_new_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:

    def refused(folder: Path) -> None:
        raise PermissionError(13, os.strerror(13), str(folder))

    monkeypatch.setattr(durable_folders, "sync_folder", refused)
    make_folder(tmp_path)
    with pytest.raises(PermissionError):
        make_folder(tmp_path / "new")
