"""A file's version notices changes that the modification time alone would hide."""

import os
from pathlib import Path

import pytest

from edgewater.system.files.file_versions import file_version
from tests.support.wait import until


def write_with_fixed_time(path: Path, text: str) -> Path:
    path.write_text(text)
    os.utime(path, (1000, 1000))
    return path


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return write_with_fixed_time(tmp_path / "file", "old")


def test_version_changes_when_the_file_is_rewritten(path: Path) -> None:
    before = file_version(path)
    assert file_version(path) == before
    path.write_text("new")
    assert file_version(path) != before


def test_version_changes_with_the_size_alone(path: Path) -> None:
    before = file_version(path)
    write_with_fixed_time(path, "longer")
    assert file_version(path) != before


def test_version_changes_when_a_file_of_the_same_size_and_time_replaces_it(path: Path) -> None:
    before = file_version(path)
    write_with_fixed_time(path.with_name("other"), "new").replace(path)
    assert file_version(path) != before


def test_missing_file_has_no_version(tmp_path: Path) -> None:
    assert file_version(tmp_path / "missing") is None


def test_permissions_change_the_version_only_with_metadata(path: Path) -> None:
    before, before_with_metadata = file_version(path), file_version(path, with_metadata=True)

    def chmod_is_noticed() -> bool:
        path.chmod(0o400)
        return file_version(path, with_metadata=True) != before_with_metadata

    until(chmod_is_noticed, what="the next tick of the file system's clock")
    assert file_version(path) == before
