"""What a stack does while a disk lacks space. No real service runs."""

import errno
import shutil
from pathlib import Path

import pytest

from edgewater_server.serving.supervisor import Service
from edgewater_server.stack.memory_copies import create_memory_folder, remove_memory_folder
from edgewater_server.stack.stack import Stack
from lake.commits import open_commits

_SILENT = ["sh", "-c", "exec sleep 3600"]


def test_failure_stops_the_broker_only_once_there_is_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.stack.stack._SPACE_POLL_S", 0.0)
    broker = Service("mqtt", ["sleep", "3600"])
    was_running = []
    monkeypatch.setattr(Stack, "lacks_space", lambda _: len(was_running) < 3)

    def fail_to_start() -> None:
        with Stack(tmp_path, on_check=lambda: was_running.append(broker.process.poll() is None)) as stack:
            stack.supervisor.start(broker)
            raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(OSError, match="No space"):
        fail_to_start()
    assert was_running == [True] * 3
    assert broker.process is None


def test_only_a_start_that_has_a_lake_goes_on_without_the_worker(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("edgewater_server.stack.stack.FULL_DISK_WAIT_S", 0.0)
    monkeypatch.setattr(Stack, "lacks_space", lambda _: True)
    stack = Stack(tmp_path)
    assert not stack.is_ingestion_blocked()

    open_commits(stack.lake, create=True).close()
    assert stack.is_ingestion_blocked()


def test_start_goes_on_although_no_service_can_write_its_status(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("edgewater_server.stack.stack.FULL_DISK_WAIT_S", 0.0)
    monkeypatch.setattr("edgewater_server.stack.stack.edgewater_command", lambda *words: [*_SILENT, *map(str, words)])
    monkeypatch.setattr(Stack, "lacks_space", lambda _: True)
    with Stack(tmp_path) as stack:
        open_commits(stack.lake, create=True).close()
        addresses = stack.start(mqtt_port=21883, log_port=29092, await_worker=False)

    assert addresses.mqtt_url == "mqtt://127.0.0.1:21883"


def test_copies_in_memory_are_removed_at_the_stop_and_after_a_kill(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(Stack, "lacks_space", lambda _: True)
    stack = Stack(tmp_path)
    leftover = create_memory_folder(stack.supervisor.run_dir)
    with stack:
        folder = stack.supervisor.copies_dir
        assert folder.parent == leftover.parent
        assert folder.stat().st_mode & 0o077 == 0
        assert not leftover.exists()
    assert not folder.exists()


def test_copy_of_a_data_folder_leaves_the_originals_copies_in_memory(tmp_path: Path) -> None:
    original, copy = tmp_path / "original", tmp_path / "copy"
    original.mkdir()
    folder = create_memory_folder(original)
    shutil.copytree(original, copy, symlinks=True)

    remove_memory_folder(copy)
    assert folder.exists()
    remove_memory_folder(original)
    assert not folder.exists()
