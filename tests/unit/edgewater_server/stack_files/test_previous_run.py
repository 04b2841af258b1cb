"""A start waits for the processes of the previous run, and kills only those that are certainly its children."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.status.base import Status
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.processes.process_state import read_process_start
from edgewater_server.stack_files import previous_run
from edgewater_server.stack_files.previous_run import clean_up_previous_run, read_origin
from tests.support.wait import DEADLINE_S

ENDED_PID = 2**22 + 1


@pytest.fixture
def child(monkeypatch):
    """A process that does not end by itself."""
    monkeypatch.setattr(previous_run, "LEFTOVER_TIMEOUT_S", 0.2)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield process


def write_status(run_dir, name, status):
    run_dir.mkdir(exist_ok=True)
    (run_dir / f"{name}.json").write_text(json.dumps(status.to_document()))


def write_job_status(run_dir, pid):
    status = Status(pid=pid, process_start=read_process_start(pid), started_at=time.time(), at=time.time())
    write_status(run_dir, "worker-job", status)


def record_child(run_dir, pid, *, process_start=None, origin=None, up_pid=ENDED_PID):
    run_dir.mkdir(exist_ok=True)
    entry = {"name": "worker-job", "pid": pid, "restarts": 0, "process_start": process_start or read_process_start(pid)}
    status = UpStatus(pid=up_pid, process_start=read_process_start(up_pid), at=time.time(), services=[entry])
    status.origin = read_origin(run_dir) if origin is None else origin
    write_status(run_dir, "up", status)


@pytest.mark.parametrize("has_status", [True, False])
def test_recorded_child_that_hangs_is_killed(tmp_path, child, monkeypatch, has_status):
    if has_status:
        write_job_status(tmp_path, child.pid)
    record_child(tmp_path, child.pid)
    lines = []

    def report(line):
        lines.append(line)
        monkeypatch.setattr(previous_run, "LEFTOVER_TIMEOUT_S", DEADLINE_S)

    clean_up_previous_run(tmp_path, report)

    assert child.wait(DEADLINE_S) == -signal.SIGKILL
    assert lines[-1] == f"worker-job (process {child.pid}) of an earlier start did not stop in time, and was killed"
    assert list(tmp_path.iterdir()) == []


def test_recorded_child_may_stop_by_itself(tmp_path, child, monkeypatch):
    monkeypatch.setattr(previous_run, "LEFTOVER_TIMEOUT_S", DEADLINE_S)
    record_child(tmp_path, child.pid)
    clean_up_previous_run(tmp_path, lambda _line: child.stdin.close())
    assert child.wait(DEADLINE_S) == 0


@pytest.mark.parametrize("doubt", ["reused pid", "other boot", "other container", "no origin", "up runs"])
def test_process_that_may_be_anothers_gets_no_signal(tmp_path, child, doubt):
    boot, tick = read_process_start(child.pid).split()
    changes = {
        "reused pid": {"process_start": f"{boot} {int(tick) - 1}"},
        "other boot": {"process_start": f"another-boot {tick}"},
        "other container": {"origin": read_origin(tmp_path).replace("pid:[", "pid:[1")},
        "no origin": {"origin": ""},
        "up runs": {"up_pid": os.getpid()},
    }
    record_child(tmp_path, child.pid, **changes[doubt])

    clean_up_previous_run(tmp_path, pytest.fail)
    assert child.poll() is None


def test_copy_of_a_folder_neither_kills_nor_waits_for_the_processes_of_the_original(tmp_path, child):
    write_job_status(tmp_path / "run", child.pid)
    record_child(tmp_path / "run", child.pid)
    shutil.copytree(tmp_path / "run", tmp_path / "copy")

    clean_up_previous_run(tmp_path / "copy", pytest.fail)
    assert child.poll() is None


@pytest.mark.parametrize("origin", [None, "the folder that this one is a copy of"])
def test_job_that_was_started_by_hand_is_named_but_not_killed(tmp_path, child, origin):
    record_child(tmp_path, ENDED_PID, process_start="boot 7", origin=origin)
    write_job_status(tmp_path, child.pid)

    with pytest.raises(StopError, match=f"kill {child.pid}"):
        clean_up_previous_run(tmp_path, print)
    assert child.poll() is None


def test_cleanup_waits_for_old_processes_and_removes_their_status_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    StatusFile(tmp_path, "old").write(Status())
    document = json.loads((tmp_path / "old.json").read_text())
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as child:
        document["process_start"] = read_process_start(child.pid)
        (tmp_path / "old.json").write_text(json.dumps({**document, "pid": child.pid}))
        (tmp_path / "dead.json").write_text(json.dumps({**document, "pid": 2**22 + 1}))
        (tmp_path / "odd.json").write_text("[]")
        told: list[str] = []
        monkeypatch.setattr(previous_run, "LEFTOVER_TIMEOUT_S", 0.3)
        with pytest.raises(StopError, match=f"old \\(process {child.pid}\\).*kill {child.pid}"):
            clean_up_previous_run(tmp_path, told.append)
        assert len(told) == 1
        child.communicate(b"\n", timeout=DEADLINE_S)
    clean_up_previous_run(tmp_path, told.append)
    assert list(tmp_path.iterdir()) == []


def test_cleanup_does_not_wait_for_its_own_process(tmp_path: Path) -> None:
    (tmp_path / "up.json").write_text(f'{{"pid": {os.getpid()}, "at": {time.time()}}}')
    clean_up_previous_run(tmp_path, pytest.fail)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("process_start", "ahead_s"), [("another-boot 7", 0), ("another-boot 7", 1200), (None, 1200)])
def test_cleanup_does_not_wait_for_a_pid_from_before_a_power_cut(tmp_path, process_start, ahead_s) -> None:
    status = Status(pid=os.getppid(), process_start=process_start, at=time.time() + ahead_s)
    (tmp_path / "log.json").write_text(json.dumps(status.to_document()))

    clean_up_previous_run(tmp_path, pytest.fail)
    assert list(tmp_path.iterdir()) == []
