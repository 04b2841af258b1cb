"""Writing and reading status files, including on a full disk and in shared memory."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from edgewater.errors import LimitError
from edgewater.status.base import Status
from edgewater.status.ingest import BridgeStatus
from edgewater.status.status_file import STATUS_BYTES_MAX, StatusFile, StatusPace, read_status, remove_status
from edgewater_server.status.reader import read_status_files
from tests.support.faults.failing_files import Call, watch_files


def test_pace_allows_a_changed_status_at_once_and_an_unchanged_one_every_two_seconds() -> None:
    pace = StatusPace()
    turns_s = [tick / 2 for tick in range(10) if pace.take_turn("running" if tick < 5 else "waiting", tick / 2)]
    assert turns_s == [0, 2, 2.5, 4.5]


def test_status_is_read_back_with_name_pid_and_times(tmp_path: Path) -> None:
    StatusFile(tmp_path / "run", "bridge").write(BridgeStatus(state="running"))
    found = read_status(tmp_path / "run", "bridge")
    assert found is not None
    assert (found["name"], found["state"]) == ("bridge", "running")
    assert found["started_at"] <= found["at"]
    assert read_status(tmp_path / "run", "worker") is None


def test_oversized_status_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(LimitError, match=str(STATUS_BYTES_MAX)):
        StatusFile(tmp_path, "x").write(Status(stalled="x" * STATUS_BYTES_MAX))


def test_full_disk_keeps_the_old_status_and_warns_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    status = StatusFile(tmp_path, "x")
    status.write(Status(alarm_count=1))

    def full(call: Call) -> bool:
        if call.operation == "write":
            raise OSError(errno.ENOSPC, "No space left on device")
        return True

    assert status.path is not None
    with watch_files(status.path.resolve().parent, full):
        status.write(Status(alarm_count=2))
        status.write(Status(alarm_count=3))
    assert (read_status(tmp_path, "x") or {})["alarm_count"] == 1
    assert caplog.text.count("No space left on device") == 1
    status.write(Status(alarm_count=4))
    assert (read_status(tmp_path, "x") or {})["alarm_count"] == 4


@pytest.fixture
def on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Make the run directory appear to be on a disk, and return the stand-in for shared memory."""
    memory = tmp_path / "memory"
    memory.mkdir()
    monkeypatch.setattr("edgewater.status.status_file._is_on_disk", lambda _path: True)
    monkeypatch.setattr("edgewater.status.status_file._SHARED_MEMORY", memory)
    return memory


def test_status_stays_in_the_run_directory_if_that_is_not_on_a_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Containers may share the folder but not their memory."""
    monkeypatch.setattr("edgewater.status.status_file._is_on_disk", lambda path: path != Path("/"))
    monkeypatch.setattr("edgewater.status.status_file._SHARED_MEMORY", tmp_path)
    StatusFile(tmp_path / "run", "x").write(Status(alarm_count=1))
    assert not (tmp_path / "run" / "x.json").is_symlink()


def test_run_directory_on_a_disk_links_to_a_reused_file_in_memory(tmp_path: Path, on_disk: Path) -> None:
    StatusFile(tmp_path, "x").write(Status(alarm_count=1))
    link = tmp_path / "x.json"
    (file,) = on_disk.glob("*/*.json")
    assert link.is_symlink()
    assert link.readlink() == file
    StatusFile(tmp_path, "x").write(Status(alarm_count=2))
    assert (read_status(tmp_path, "x") or {})["alarm_count"] == 2
    assert list(on_disk.glob("*/*")) == [file]


def test_copy_of_a_run_directory_does_not_read_write_or_delete_the_originals_files(tmp_path, on_disk) -> None:
    original, copy = tmp_path / "original", tmp_path / "copy"
    for name in ("written", "removed"):
        StatusFile(original, name).write(Status(alarm_count=1))
    shutil.copytree(original, copy, symlinks=True)
    assert read_status(copy, "written") is None
    assert read_status_files(copy) == ({}, {})

    StatusFile(copy, "written").write(Status(alarm_count=2))
    remove_status(copy / "removed.json")

    assert read_status(copy, "written")["alarm_count"] == 2
    assert [read_status(original, name)["alarm_count"] for name in ("written", "removed")] == [1, 1]


def test_renamed_run_directory_keeps_its_files(tmp_path, on_disk) -> None:
    StatusFile(tmp_path / "old", "x").write(Status(alarm_count=1))
    (tmp_path / "old").rename(tmp_path / "new")
    assert read_status(tmp_path / "new", "x")["alarm_count"] == 1

    remove_status(tmp_path / "new" / "x.json")
    assert list(on_disk.glob("*/*")) == []


def test_link_of_an_earlier_release_is_read_and_then_replaced_by_one_with_its_content(tmp_path, on_disk) -> None:
    shared = on_disk / f"edgewater-{os.getuid()}" / f"{'0' * 32}.json"
    shared.parent.mkdir(0o711)
    shared.write_text('{"known": 3}')
    (tmp_path / "devices.json").symlink_to(shared)
    assert read_status(tmp_path, "devices") == {"known": 3}

    status = StatusFile(tmp_path, "devices")
    assert read_status(tmp_path, "devices") == {"known": 3}
    status.write(Status())
    assert shared.read_text() == '{"known": 3}'


def test_saved_status_survives_a_reboot(tmp_path: Path, on_disk: Path) -> None:
    status = StatusFile(tmp_path, "devices", kept_every_s=1e-6)
    status.write(Status(alarm_count=1))
    StatusFile(tmp_path, "x").write(Status(alarm_count=1))
    for file in on_disk.glob("*/*"):
        file.unlink()
    assert (read_status(tmp_path, "devices") or {})["alarm_count"] == 1
    assert read_status(tmp_path, "x") is None


def test_stale_files_in_memory_are_deleted(tmp_path: Path, on_disk: Path) -> None:
    StatusFile(tmp_path, "x").write(Status(alarm_count=1))
    (old,) = on_disk.glob("*/*")
    os.utime(old, (1, 1))
    StatusFile(tmp_path, "y").write(Status(alarm_count=2))
    assert not old.exists()
    assert (read_status(tmp_path, "y") or {})["alarm_count"] == 2


def test_memory_folder_writable_by_others_is_not_used(tmp_path: Path, on_disk: Path) -> None:
    folder = on_disk / f"edgewater-{os.getuid()}"
    folder.mkdir()
    folder.chmod(0o777)
    StatusFile(tmp_path, "x").write(Status(alarm_count=1))
    assert not (tmp_path / "x.json").is_symlink()
    assert (read_status(tmp_path, "x") or {})["alarm_count"] == 1
