"""Tests for the choice of the folder for large temporary files."""

from pathlib import Path

import pytest

from edgewater.system.files import temporary_files
from edgewater.system.files.temporary_files import choose_large_files_folder
from lake.stores.spill import spill_folder


def mount(root: Path, *mounts: str) -> None:
    """Write the kernel's list of mounts, with `root` in place of each `~`."""
    lines = [f"{line.replace('~', str(root))} rw 0 0\n" for line in ("/dev/sda1 / ext4", *mounts)]
    (root / "mounts").write_text("".join(lines))


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The root folder of a machine that keeps /tmp in memory."""
    (tmp_path / "tmp").mkdir()
    (tmp_path / "var/tmp").mkdir(parents=True)
    mount(tmp_path, "tmpfs ~/tmp tmpfs")

    monkeypatch.delenv("TMPDIR", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "tmp"))
    monkeypatch.setattr(temporary_files, "_USUAL_FOLDER", str(tmp_path / "tmp"))
    monkeypatch.setattr(temporary_files, "_DISK_FOLDER", str(tmp_path / "var/tmp"))
    monkeypatch.setattr("edgewater.system.files.mounts._MOUNTS", tmp_path / "mounts")
    temporary_files._is_in_memory.cache_clear()
    return tmp_path


@pytest.mark.parametrize(
    ("mounts", "expected"),
    [
        ([], "tmp"),
        (["tmpfs ~/tmp tmpfs"], "var/tmp"),
        (["/dev/zram2 ~/tmp ext4"], "var/tmp"),
        (["tmpfs ~/tmp tmpfs", "/dev/sdb1 ~/tmp ext4"], "tmp"),
        (["tmpfs ~/tmp tmpfs", "tmpfs ~/var tmpfs"], "tmp"),
        (["tmpfs ~ tmpfs", "/dev/sdb1 ~/var btrfs"], "var/tmp"),
    ],
)
def test_large_files_leave_tmp_only_if_that_moves_them_to_a_disk(root: Path, mounts: list[str], expected: str) -> None:
    mount(root, *mounts)
    assert choose_large_files_folder() == str(root / expected)


def test_explicit_tmpdir_wins_even_if_it_is_in_memory(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(root / "tmp"))
    assert choose_large_files_folder() == str(root / "tmp")


@pytest.mark.parametrize("missing", ["var/tmp", "mounts"])
def test_large_files_stay_in_tmp_without_var_tmp_or_a_list_of_mounts(root: Path, missing: str) -> None:
    (root / missing).rename(root / "gone")
    assert choose_large_files_folder() == str(root / "tmp")


def test_query_spills_to_the_disk_and_deletes_leftovers_there(root: Path) -> None:
    (root / "var/tmp/edgewater-query-killed").mkdir()
    (root / "var/tmp/edgewater-query-killed/lock").touch()

    with spill_folder() as folder:
        assert folder.parent == root / "var/tmp"
        assert list(root.rglob("edgewater-query-*")) == [folder]
