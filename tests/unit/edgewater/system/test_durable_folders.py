"""Folders whose names survive a loss of power."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from edgewater.system import durable_folders
from edgewater.system.durable_folders import make_folder


def test_each_new_name_is_synced_from_the_top_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A folder is made when the one above it is durable; one that is there has its name synced again."""
    synced: list[Path] = []

    def sync(folder: Path) -> None:
        synced.append(folder)

    monkeypatch.setattr(durable_folders, "sync_folder", sync)
    make_folder(tmp_path / "a" / "b")
    assert synced == [tmp_path.parent, tmp_path, tmp_path / "a"]
    make_folder(tmp_path / "a" / "b")
    assert synced[3:] == [tmp_path / "a"]
    assert (tmp_path / "a" / "b").is_dir()


def test_a_file_in_its_place_is_an_error(tmp_path: Path) -> None:
    """As mkdir says."""
    (tmp_path / "a").write_bytes(b"")
    with pytest.raises(OSError, match="a"):
        make_folder(tmp_path / "a" / "b")


def test_a_folder_above_that_may_not_be_listed_is_no_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Somebody else made what is there already; what was made just now must be synced."""

    def refused(folder: Path) -> None:
        raise PermissionError(13, os.strerror(13), str(folder))

    monkeypatch.setattr(durable_folders, "sync_folder", refused)
    make_folder(tmp_path)
    with pytest.raises(PermissionError):
        make_folder(tmp_path / "new")
