"""Tests for a stack's data directory: its lock and its ports."""

import os
import random
import re
import socket
import time
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.status.base import Status
from edgewater.status.status_file import StatusFile
from edgewater.system.processes.process_state import is_alive
from edgewater_server.stack_files.data_directory import (
    DirectoryLock,
    check_port,
    choose_port,
    find_free_ports,
)
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk


def _free(_port: int) -> str:
    return ""


def test_second_lock_is_rejected_with_the_holders_pid(tmp_path: Path) -> None:
    first = DirectoryLock(tmp_path / "d")
    with pytest.raises(StopError, match=f"in use by process {os.getpid()}"):
        DirectoryLock(tmp_path / "d")
    first.close()
    DirectoryLock(tmp_path / "d").close()


def test_locking_a_regular_file_raises_stop_error(tmp_path: Path) -> None:
    (tmp_path / "f").write_text("")
    with pytest.raises(StopError, match=r"cannot use the directory .*/f"):
        DirectoryLock(tmp_path / "f")


def test_saved_ports_are_loaded_again(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path)
    assert lock.load_ports() == {}
    lock.save_ports({"mqtt": 1883, "log": 40_001})
    assert lock.load_ports() == {"mqtt": 1883, "log": 40_001}
    lock.close()


def test_saved_ports_survive_a_power_loss(tmp_path: Path, seed: int) -> None:
    root, generator = tmp_path / "disk", random.Random(seed)
    with closing(DirectoryLock(root)) as lock, PowerDisk(root) as disk:
        with watch_files(root, disk.hook):
            lock.save_ports({"mqtt": 1883})
        for attempt in range(20):
            disk.cut(tmp_path / str(attempt), generator)
            with closing(DirectoryLock(tmp_path / str(attempt))) as restarted:
                assert restarted.load_ports() == {"mqtt": 1883}


@pytest.mark.parametrize(
    "text", ["", "{", "[]", '{"mqtt": 0}', '{"mqtt": "1883"}', '{"mqtt": true}', '{"mqtt": 70000}']
)
def test_invalid_ports_file_is_rejected_with_advice(tmp_path: Path, text: str) -> None:
    (tmp_path / "ports.json").write_text(text)
    lock = DirectoryLock(tmp_path)
    with pytest.raises(StopError, match="remove it"):
        lock.load_ports()
    lock.close()


def test_port_preference_is_requested_then_saved_then_default_then_any() -> None:
    assert choose_port("mqtt", wanted=5, kept=6, usual=7, taken=_free) == 5
    assert choose_port("mqtt", wanted=0, kept=6, usual=7, taken=_free) == 6
    assert choose_port("mqtt", wanted=0, kept=6, usual=7, taken=lambda _: "in use") is None
    assert choose_port("mqtt", wanted=None, kept=6, usual=7, taken=_free) == 6
    assert choose_port("mqtt", wanted=None, kept=None, usual=7, taken=_free) == 7
    assert choose_port("mqtt", wanted=None, kept=None, usual=7, taken=lambda _: "in use") is None


def test_unavailable_requested_or_saved_port_raises_stop_error() -> None:
    for wanted, kept in ((5, None), (None, 5)):
        with pytest.raises(StopError, match=r"port 5 for mqtt.*in use; .*--mqtt-port"):
            choose_port("mqtt", wanted=wanted, kept=kept, usual=7, taken=lambda _: "in use")


def test_port_check_names_the_listener_or_the_bind_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert re.fullmatch(rf"in use by .+, process {os.getpid()}", check_port("127.0.0.1", port))
    assert check_port("127.0.0.1", port) == ""
    assert "assign" in check_port("192.0.2.1", 0)


def test_free_port_range_is_consecutive() -> None:
    first = find_free_ports("127.0.0.1", 3)
    assert [check_port("127.0.0.1", first + n) for n in range(3)] == ["", "", ""]


def test_reused_pid_does_not_count_as_alive() -> None:
    assert is_alive(os.getpid(), time.time())
    assert not is_alive(os.getpid(), time.time() - 10 * 365 * 86_400)
    assert not is_alive(2**22 + 1, time.time())


def test_pid_from_before_the_container_started_does_not_count_as_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    started_at_s = {1: 100.0, os.getpid(): 100.1}
    monkeypatch.setattr("edgewater.system.processes.process_state._read_stat", lambda pid: ("S", started_at_s[pid]))
    assert not is_alive(os.getpid(), 99.5)
    assert is_alive(os.getpid(), 100.5)


@pytest.mark.parametrize("clock_step_s", [-7200, 7200])
def test_writer_of_a_status_is_recognized_whatever_the_clock_does(clock_step_s: int) -> None:
    status = StatusFile(None, "up", is_service=False).stamp(Status()).shift(clock_step_s)
    assert status.is_writer_alive()

    boot, tick = status.process_start.split()
    for other_process in (f"another-boot {tick}", f"{boot} {int(tick) - 1}"):
        status.process_start = other_process
        assert not status.is_writer_alive()
