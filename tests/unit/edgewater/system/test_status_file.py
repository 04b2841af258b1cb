"""Status files: whole or not there, bounded, and no reason to end."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from edgewater.errors import LimitError
from edgewater.system.status_file import STATUS_BYTES_MAX, StatusFile, read_status


def test_what_is_written_is_read_with_who_wrote_it(tmp_path: Path) -> None:
    """Name, process and times are added."""
    StatusFile(tmp_path / "run", "bridge").write(state="running")
    found = read_status(tmp_path / "run", "bridge")
    assert found is not None
    assert (found["name"], found["state"]) == ("bridge", "running")
    assert found["started_at"] <= found["at"]
    assert read_status(tmp_path / "run", "worker") is None


def test_a_status_that_is_too_large_is_refused(tmp_path: Path) -> None:
    """With the limit."""
    with pytest.raises(LimitError, match=str(STATUS_BYTES_MAX)):
        StatusFile(tmp_path, "x").write(text="x" * STATUS_BYTES_MAX)


def test_a_full_disk_leaves_the_old_file_and_ends_nobody(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """It is said once, until writing works again."""
    status = StatusFile(tmp_path, "x")
    status.write(number=1)

    def full(_path: Path, _data: bytes) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(Path, "write_bytes", full)
        status.write(number=2)
        status.write(number=3)
    assert (read_status(tmp_path, "x") or {})["number"] == 1
    assert caplog.text.count("No space left on device") == 1
    status.write(number=4)
    assert (read_status(tmp_path, "x") or {})["number"] == 4


@pytest.fixture
def on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder for what is in memory, while the run directory seems to be on a disk."""
    memory = tmp_path / "memory"
    memory.mkdir()
    monkeypatch.setattr("edgewater.system.status_file._on_a_disk", lambda _path: True)
    monkeypatch.setattr("edgewater.system.status_file._MEMORY", memory)
    return memory


def test_where_there_is_no_disk_behind_it_the_file_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container's folder may be others' too, which do not have its memory."""
    monkeypatch.setattr("edgewater.system.status_file._on_a_disk", lambda path: path != Path("/"))
    monkeypatch.setattr("edgewater.system.status_file._MEMORY", tmp_path)
    StatusFile(tmp_path / "run", "x").write(number=1)
    assert not (tmp_path / "run" / "x.json").is_symlink()


def test_beside_a_disk_the_file_is_in_memory(tmp_path: Path, on_disk: Path) -> None:
    """The run directory has a link; the next process of that name writes to the same file."""
    StatusFile(tmp_path, "x").write(number=1)
    link = tmp_path / "x.json"
    (file,) = on_disk.glob("*/*.json")
    assert link.is_symlink()
    assert link.readlink() == file
    StatusFile(tmp_path, "x").write(number=2)
    assert (read_status(tmp_path, "x") or {})["number"] == 2
    assert list(on_disk.glob("*/*")) == [file]


def test_what_is_kept_outlives_the_machines_memory(tmp_path: Path, on_disk: Path) -> None:
    """A status that is kept now and then is read where memory has lost it."""
    status = StatusFile(tmp_path, "devices", kept_every_s=1e-6)
    status.write(number=1)
    StatusFile(tmp_path, "x").write(number=1)
    for file in on_disk.glob("*/*"):
        file.unlink()
    assert (read_status(tmp_path, "devices") or {})["number"] == 1
    assert read_status(tmp_path, "x") is None


def test_files_that_nobody_replaces_go(tmp_path: Path, on_disk: Path) -> None:
    """What an ended process has left in memory is forgotten a week later."""
    StatusFile(tmp_path, "x").write(number=1)
    (old,) = on_disk.glob("*/*")
    os.utime(old, (1, 1))
    StatusFile(tmp_path, "y").write(number=2)
    assert not old.exists()
    assert (read_status(tmp_path, "y") or {})["number"] == 2


def test_a_folder_that_others_can_write_is_not_used(tmp_path: Path, on_disk: Path) -> None:
    """The file is in the run directory then."""
    folder = on_disk / f"edgewater-{os.getuid()}"
    folder.mkdir()
    folder.chmod(0o777)
    StatusFile(tmp_path, "x").write(number=1)
    assert not (tmp_path / "x.json").is_symlink()
    assert (read_status(tmp_path, "x") or {})["number"] == 1
