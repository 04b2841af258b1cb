"""A replacement syncs what was asked for, in order, and leaves the old file intact if it fails."""

import errno
import os
import stat
from pathlib import Path

import pytest

from edgewater.system.files.atomic_files import Sync, open_replacement
from tests.support.faults.failing_files import Call, watch_files


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "file").write_bytes(b"old")
    return tmp_path / "file"


@pytest.mark.parametrize(
    ("sync", "expected"),
    [
        (Sync.NOTHING, "open write before_rename rename"),
        (Sync.FILE, "open write sync before_rename rename"),
        (Sync.FILE_AND_FOLDER, "open write sync before_rename rename open sync-folder"),
    ],
)
def test_replacement_makes_its_system_calls_in_order(path: Path, sync: Sync, expected: str) -> None:
    calls: list[str] = []

    def record(call: Call) -> bool:
        calls.append(call.operation)
        return True

    with (
        watch_files(path.parent, record),
        open_replacement(path, sync, before_rename=lambda _: calls.append("before_rename")) as file,
    ):
        file.write(b"new")
    assert calls == expected.split()
    assert path.read_bytes() == b"new"
    assert os.listdir(path.parent) == ["file"]


@pytest.mark.parametrize("failing", ["open", "write", "sync", "rename"])
def test_failed_system_call_leaves_only_the_old_file(path: Path, failing: str) -> None:
    def fail(call: Call) -> bool:
        if call.operation == failing:
            raise OSError(errno.ENOSPC, "the disk is full")
        return True

    with (
        pytest.raises(OSError, match="the disk is full"),
        watch_files(path.parent, fail),
        open_replacement(path, Sync.FILE) as file,
    ):
        file.write(b"new")
    assert path.read_bytes() == b"old"
    assert os.listdir(path.parent) == ["file"]


def test_interrupted_block_leaves_only_the_old_file(path: Path) -> None:
    with pytest.raises(KeyboardInterrupt), open_replacement(path, Sync.NOTHING):
        raise KeyboardInterrupt
    assert path.read_bytes() == b"old"
    assert os.listdir(path.parent) == ["file"]


def test_leftover_link_is_not_followed_and_the_file_is_private_from_the_start(path: Path) -> None:
    leftover = path.with_name("leftover")
    leftover.symlink_to(path)
    with open_replacement(path, Sync.NOTHING, mode=0o600, temporary=leftover) as file:
        file.write(b"new")
        file.flush()
        assert path.read_bytes() == b"old"
        assert stat.S_IMODE(leftover.stat().st_mode) == 0o600
    assert path.read_bytes() == b"new"
