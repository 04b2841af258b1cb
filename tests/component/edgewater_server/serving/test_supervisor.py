"""Tests for the supervisor, with one-line child programs: readiness, restarts, fatal failures and shutdown order."""

import json
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater.errors import StopError
from edgewater.status.base import Status
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.backoff import Backoff
from edgewater_server.serving.supervisor import RAPID_EXITS_MAX, Service, Supervisor
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from tests.support.wait import DEADLINE_S, until

_READY = (
    "import sys, time; from edgewater.status.status_file import StatusFile; print('hello', flush=True); "
    "from edgewater.status.base import Status; "
    "{first}; StatusFile({run!r}, {name!r}).write(Status()); {then}"
)
_STAY = "time.sleep(3600)"


class World:
    """A supervisor and the events that it reported."""

    def __init__(self, directory: Path) -> None:
        self.told: list[str] = []
        self.run_dir = directory / "run"
        self.lacks_space = False
        self.supervisor = Supervisor(self.run_dir, self.told.append, lacks_space=lambda: self.lacks_space)

    def service(self, name: str, then: str = _STAY, first: str = "pass", **fields: object) -> Service:
        """Build a service that runs `first`, becomes ready, and runs `then`."""
        code = _READY.format(run=str(self.run_dir), name=name, then=then, first=first)
        return Service(name, [sys.executable, "-c", code], **fields)  # type: ignore[arg-type]

    def check_until(self, words: str) -> None:
        until(lambda: (self.supervisor.check(), any(words in text for text in self.told))[1], what=words)


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """A supervisor with a short backoff, whose children are stopped after the test."""
    monkeypatch.setattr("edgewater_server.serving.supervisor._BACKOFF", Backoff(0.01, 0.02))
    found = World(tmp_path)
    with found.supervisor:
        yield found


def test_killed_child_is_restarted_and_both_events_are_reported(world: World) -> None:
    world.supervisor.start(world.service("part"))
    first = world.supervisor.wait_ready("part", DEADLINE_S).pid
    os.kill(first, signal.SIGKILL)
    world.check_until("part is running again")
    assert world.told[0].startswith("part was killed by SIGKILL; restarting in")
    assert "restart 1)" in world.told[1]
    assert world.supervisor.wait_ready("part", DEADLINE_S).pid != first
    assert world.supervisor.services["part"].restarts == 1


def test_slow_start_is_reported_with_what_the_child_waits_for(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.serving.supervisor.SLOW_START_NOTICE_S", 0.2)
    # Each is ready once the wait has been reported.
    world.supervisor.start(world.service("slow"))
    world.supervisor.wait_ready("slow", DEADLINE_S, lambda _status: world.told)
    assert {*world.told} == {"waiting for slow to be ready"}  # It is repeated if the child starts slowly.
    (world.run_dir / "slow.json").write_text(
        json.dumps({"pid": world.supervisor.services["slow"].process.pid, "waiting_for": "the lake"})  # type: ignore[union-attr]
    )
    world.supervisor.wait_ready("slow", DEADLINE_S, lambda _status: "the lake" in world.told[-1])
    assert world.told[-1] == "waiting for slow, which is waiting for the lake"
    with pytest.raises(StopError, match="slow was not ready"):
        world.supervisor.wait_ready("slow", 0.1, lambda _status: False)


@pytest.mark.parametrize("reporter", ["bridge", "log"])
def test_start_is_given_up_only_once_progress_has_ended(
    world: World, monkeypatch: pytest.MonkeyPatch, reporter: str
) -> None:
    for name in ("log", "bridge"):
        world.supervisor.start(Service(name, ["sleep", "3600"]))
    process = world.supervisor.services[reporter].process
    assert process is not None
    now_s = 0

    def pass_ten_seconds(_seconds: float) -> None:
        nonlocal now_s
        now_s += 10
        status = {"pid": process.pid, "state": "starting", "progress": f"at record {min(now_s, 600)}"}
        (world.run_dir / f"{reporter}.json").write_text(json.dumps(status))

    clock = SimpleNamespace(monotonic=lambda: now_s, sleep=pass_ten_seconds)
    monkeypatch.setattr("edgewater_server.serving.supervisor.time", clock)
    with pytest.raises(StopError, match="bridge was not ready after 60 s without progress"):
        world.supervisor.wait_ready("bridge", 60)

    assert now_s == 670
    assert ("waiting for bridge, which is at record 600" in world.told) == (reporter == "bridge")


def test_child_with_one_attempt_fails_with_only_its_own_log_output(world: World) -> None:
    world.supervisor.log_path("job").write_text("an old line\n")
    world.supervisor.start(
        Service("job", [sys.executable, "-c", "import sys; sys.exit('job.py:7: no')"], first_tries=1)
    )
    with pytest.raises(StopError, match=r"job exited with status 1; last lines of .*job\.log:\njob\.py:7: no$"):
        world.supervisor.wait_ready("job", DEADLINE_S)


def test_childs_error_message_is_shown_instead_of_its_log(world: World) -> None:
    code = "import sys; print('INFO begins', file=sys.stderr); sys.exit('edgewater: job.py:7: fix the file')"
    world.supervisor.start(Service("job", [sys.executable, "-c", code], first_tries=1))
    with pytest.raises(StopError, match=r"^job exited with status 1: job\.py:7: fix the file$"):
        world.supervisor.wait_ready("job", DEADLINE_S)


_SQL_ERROR = "edgewater: job.py:3: Binder Error: Cannot compare\n\nLINE 1: SELECT a >= b\n                 ^"


@pytest.mark.parametrize(
    ("output", "reason"),
    [
        (f"INFO begins\n{_SQL_ERROR}", "job.py:3: Binder Error: Cannot compare LINE 1: SELECT a >= b ^"),
        ("edgewater: warning: an old setting\nMemoryError", "MemoryError"),
        (f"{_SQL_ERROR}\nTraceback (most recent call last):\nKeyError: 7", "KeyError: 7"),
    ],
    ids=["several lines", "after a warning", "after an earlier message"],
)
def test_reason_of_a_failing_service_is_its_whole_last_message(world: World, output: str, reason: str) -> None:
    command = [sys.executable, "-c", f"import sys; sys.exit({output!r})"]
    service = world.supervisor.start(Service("job", command, needed=False))
    world.check_until("keeps failing")
    assert service.failure == f"exited with status 1: {reason}"


def test_required_child_is_retried_only_while_a_disk_lacks_space(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.serving.supervisor._SLOW_BACKOFF", Backoff(0.01, 0.02))
    world.lacks_space = True
    service = world.supervisor.start(Service("worker", ["false"], first_tries=1))
    world.check_until("worker keeps failing: it exited with status 1 while a disk lacks space")

    until(lambda: (world.supervisor.check(), service.process)[1], what="a process that starts without space")
    world.lacks_space = False
    until(world.supervisor.check, what="its exit, which does not count either")
    with pytest.raises(StopError, match="worker exited with status 1"):
        until(lambda: world.supervisor.check() and False, what="the next exit")


def test_required_child_is_retried_while_its_partners_refuse_it(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.serving.supervisor._SLOW_BACKOFF", Backoff(0.01, 0.02))
    refuse = f"StatusFile({str(world.run_dir)!r}, 'worker').write(Status(refusal='another lake')); time.sleep(0.1)"
    first = f"{refuse}; sys.exit('edgewater: another lake')"
    service = world.supervisor.start(world.service("worker", first=first, first_tries=1))

    world.check_until("worker keeps failing")
    assert service.failure == "exited with status 1: another lake"
    assert not any("running again" in text for text in world.told)


def test_start_does_not_time_out_while_a_disk_lacks_space(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.serving.supervisor._PROGRESS_INTERVAL_S", 0.0)
    monkeypatch.setattr("edgewater_server.serving.supervisor.SLOW_START_NOTICE_S", 0.0)
    world.supervisor.start(Service("worker", ["sleep", "3600"]))
    world.lacks_space = True
    world.supervisor.wait_ready("worker", 0.0, unless=lambda: len(world.told) > 3)
    assert world.told[0] == "waiting for worker, which is waiting for disk space"

    world.lacks_space = False
    with pytest.raises(StopError, match="worker was not ready"):
        world.supervisor.wait_ready("worker", 0.0)


def test_usage_error_is_not_retried(world: World) -> None:
    world.supervisor.start(Service("part", [sys.executable, "-c", "import sys; sys.exit(2)"]))
    with pytest.raises(StopError, match="exited with status 2"):
        world.supervisor.wait_ready("part", DEADLINE_S)
    assert world.told == []


def test_child_that_keeps_exiting_after_becoming_ready_stops_the_supervisor(world: World) -> None:
    world.supervisor.start(world.service("part", "sys.exit(3)"))
    with pytest.raises(StopError, match=rf"exited with status 3 \({RAPID_EXITS_MAX} failures in a row\)"):
        until(lambda: world.supervisor.check() and False, what="the end of it")
    assert "hello" in world.supervisor.tail("part")


@pytest.mark.parametrize("when", ["first", "then"], ids=["before it is ready", "after it is ready"])
def test_an_optional_service_that_keeps_failing_is_retried_and_reported_until_it_recovers(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, when: str
) -> None:
    monkeypatch.setattr("edgewater_server.serving.supervisor._SLOW_BACKOFF", Backoff(0.01, 0.02))
    monkeypatch.setattr("edgewater_server.serving.supervisor.RAPID_EXITS_MAX", 3)
    monkeypatch.setattr("edgewater_server.serving.supervisor.STABLE_AFTER_S", float("inf"))
    fixed = tmp_path / "fixed"
    fail = f"import os; os.path.exists({str(fixed)!r}) or sys.exit('edgewater: mqtt://me:sesame@hub refuses')"
    code = {"first": fail} if when == "first" else {"then": f"{fail}; {_STAY}"}
    service = world.supervisor.start(world.service("extra", **code, needed=False, first_tries=1))

    def problems() -> list[str]:
        entry = {"name": "extra", "pid": 0, "restarts": 0, "failure": service.failure}
        StatusFile(world.run_dir, "up").write(UpStatus(state="running", services=[entry]))
        return list(build_status_report(observe_stack(tmp_path), None)["problems"])

    until(lambda: (world.supervisor.check(), service.restarts > 3)[1], what="more retries than a needed one gets")
    reason = "it exited with status 1: mqtt://***@hub refuses"
    assert problems() == [f"extra keeps failing and is being retried: {reason}"]
    assert len([line for line in world.told if f"extra keeps failing: {reason}" in line]) == 1

    fixed.touch()
    restarts = service.restarts
    until(
        lambda: (world.supervisor.check(), service.restarts > restarts or world.supervisor.status("extra", Status))[1]
    )
    monkeypatch.setattr("edgewater_server.serving.supervisor.STABLE_AFTER_S", 0.0)
    until(lambda: (world.supervisor.check(), not service.failure)[1], what="the recovery")
    assert "extra is running again" in world.told[-1]
    assert problems() == []


def test_an_optional_service_that_cannot_be_spawned_is_retried(world: World) -> None:
    service = world.supervisor.start(Service("extra", ["false"], needed=False))
    service.command = [str(world.run_dir / "missing")]
    world.check_until("extra keeps failing: it could not be started")
    assert service.restart


def test_groups_stop_in_parallel_and_in_reverse_start_order(world: World, tmp_path: Path) -> None:
    ends = tmp_path / "ends"
    first = (
        "import signal; signal.signal(signal.SIGTERM, lambda *_: sys.exit("
        f"open({str(ends)!r}, 'a').write({{name!r}}) and 0))"
    )
    for name, group in (("a", ""), ("b", "pair"), ("c", "pair")):
        world.supervisor.start(world.service(name, first=first.format(name=name), group=group))
    for name in "abc":
        world.supervisor.wait_ready(name, DEADLINE_S)
    world.supervisor.stop_all()
    assert ends.read_text() in ("bca", "cba")
    assert all(service.process is None for service in world.supervisor.services.values())


def test_second_interrupt_kills_the_remaining_children(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.supervisor.start(world.service("deaf", first="import signal; signal.signal(15, signal.SIG_IGN)"))
    pid = world.supervisor.wait_ready("deaf", DEADLINE_S).pid
    process = world.supervisor.services["deaf"].process
    assert process is not None
    wait = process.wait

    def interrupted(timeout: float | None = None) -> int:
        monkeypatch.setattr(process, "wait", wait)
        raise KeyboardInterrupt

    def ignored() -> int:
        line = next(x for x in Path(f"/proc/{pid}/status").read_text().splitlines() if x.startswith("SigIgn"))
        return int(line.split()[1], 16) & 1 << (signal.SIGTERM - 1)

    # The child must ignore the signal before it comes.
    until(ignored, what="the child to be deaf")
    monkeypatch.setattr(process, "wait", interrupted)
    with pytest.raises(KeyboardInterrupt):
        world.supervisor.stop_all()
    assert process.returncode == -signal.SIGKILL


def test_oversized_log_is_rotated(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.serving.supervisor.LOG_BYTES_MAX", 100)
    world.supervisor.start(world.service("part", "[print('x' * 99, flush=True) for _ in range(2)]; " + _STAY))
    world.supervisor.wait_ready("part", DEADLINE_S)
    path = world.supervisor.log_path("part")
    until(lambda: path.stat().st_size > 200, what="the log")
    world.supervisor._logs_at_s = 0.0
    world.supervisor.check()
    assert path.stat().st_size == 0
    assert path.with_suffix(".log.old").stat().st_size > 200


def test_run_directory_that_cannot_be_created_raises_stop_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StopError, match="cannot create the directory"):
        Supervisor(tmp_path / "file" / "run")
