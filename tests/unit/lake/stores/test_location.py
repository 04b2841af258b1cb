"""Tests of finding the lake that a data directory stands for."""

import json
import os
import shutil
import time
from pathlib import Path

import pytest

from lake.stores.location import LAKE_VARIABLE, find_lake_of, locate_lake

URL = "s3://plant/lake"


def report(directory: Path, lake: str, *, is_running: bool = True) -> None:
    (directory / "run").mkdir(parents=True)
    status = {"lake": lake, "pid": os.getpid(), "at": time.time() if is_running else 1.0}
    (directory / "run" / "up.json").write_text(json.dumps(status))


def make_lake(folder: Path) -> str:
    folder.mkdir(parents=True)
    (folder / "lake.json").touch()
    return str(folder)


@pytest.mark.parametrize("is_running", [True, False])
def test_stack_without_a_lake_folder_has_the_reported_lake(tmp_path: Path, *, is_running: bool) -> None:
    report(tmp_path, URL, is_running=is_running)
    assert find_lake_of(tmp_path) == URL


@pytest.mark.parametrize("is_running", [True, False])
def test_earlier_lake_folder_counts_only_after_the_stack_has_ended(tmp_path: Path, *, is_running: bool) -> None:
    own = make_lake(tmp_path / "lake")
    report(tmp_path, URL, is_running=is_running)
    assert find_lake_of(tmp_path) == (URL if is_running else own)


def test_copy_of_a_running_stack_has_its_own_lake(tmp_path: Path) -> None:
    report(tmp_path / "data", make_lake(tmp_path / "data" / "lake"))
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    assert find_lake_of(tmp_path / "copy") == str(tmp_path / "copy" / "lake")


def test_variable_counts_only_for_a_directory_without_a_lake(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(LAKE_VARIABLE, URL)
    own = make_lake(tmp_path / "lake")
    assert (locate_lake(tmp_path), locate_lake(tmp_path / "missing")) == (own, URL)
    assert find_lake_of(tmp_path / "missing") is None


def test_url_that_was_parsed_as_a_path_is_restored() -> None:
    assert locate_lake(Path(URL)) == URL
