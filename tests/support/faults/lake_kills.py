"""Kill lake processes at crash points while readers continuously pin and check snapshots.

Run as a program, this module is a fork server that has imported the libraries but not used them, so children start at
once. It reads JSON lines. `[point, name, arguments...]` starts a child and returns its process ID. `[process ID]`
returns how the child exited, or null if it is still running.

A test fails if a snapshot is inconsistent or a child is not killed at its crash point within `KILLED_S`.
"""

import json
import os
import re
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import lake
import lake.maintenance.scheduler
from edgewater.errors import StopError
from edgewater.system import crash_points as crash
from lake.commits import open_commits
from lake.staging import table_migration
from lake.user_transactions import minute_rebuild
from lake.user_transactions.minute_switch import MinuteSwitch
from tests.support.faults import lake_keeper, lake_writer
from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S

KILLED_S = 2 * DEADLINE_S
_PAUSE_S = 0.02
"""The pause between snapshots, which leaves CPU time for the other processes."""

_CALL = re.compile(r'crash_point\("(lake\.[a-z_.]+)"\)')
_CREATED = re.compile(r'"(lake\.[a-z_]+)",?\s*\)')
_OF_CREATE = ("before_link", "after_link", "after_sync")


def _maintain_as_worker(directory: str, retention_s: dict[str, int]) -> None:
    """Run a worker's maintenance, with a rebuild of the minutes that takes a step for each 100 readings."""
    table_migration.ROWS_MAX = minute_rebuild.ROWS_MAX = 100
    with open_commits(directory) as commits:
        lake_keeper.run_maintenance(lake.maintenance.scheduler.Maintenance(commits, retention_s, stores_minutes=True))


_RUNS: dict[str, Callable[..., object]] = {
    "keeper": lake_keeper.run,
    "writer": lake_writer.run,
    "worker": _maintain_as_worker,
    "switcher": lambda directory, to_view: MinuteSwitch(open_commits(directory)).switch(to_view=to_view),
}
_BEFORE_A_LAKE = "lake.probe"
"""The crash point of the probe that tests whether an object store can hold a lake."""


@dataclass(slots=True)
class Counts:
    """The crash points, kills and snapshots that one test module has covered."""

    points: set[str] = field(default_factory=set)
    kills: int = 0
    snapshots: int = 0

    def figure(self, what: str) -> str:
        """Format the counts for the test run's summary."""
        return (
            f"{what}: {self.kills} kills at {len(self.points)} crash points, "
            f"{self.snapshots} pinned snapshots meanwhile, 0 violations"
        )


def crash_points() -> set[str]:
    """Return the names of all crash points in `lake/`."""
    points: set[str] = set()
    for path in (ROOT / "lake").rglob("*.py"):
        source = path.read_text("utf-8")
        points |= set(_CALL.findall(source))
        points |= {f"{name}.{end}" for name in _CREATED.findall(source) for end in _OF_CREATE if name != _BEFORE_A_LAKE}
    return points


class Forks:
    """A client of the fork server."""

    def __init__(self, server: subprocess.Popen[str]) -> None:
        self._server = server

    def ask(self, *request: Any) -> Any:
        """Send one line of JSON to the server and return its reply."""
        assert self._server.stdin is not None
        assert self._server.stdout is not None
        self._server.stdin.write(json.dumps(request) + "\n")
        self._server.stdin.flush()
        return json.loads(self._server.stdout.readline())

    def start(self, point: str, name: str, *arguments: Any) -> ForkedChild:
        """Start a process that runs `name` (see `_RUNS`) and crashes at `point`, unless that is empty."""
        return ForkedChild(self, self.ask(point, name, *arguments))


@dataclass(frozen=True, slots=True)
class ForkedChild:
    """A process that the fork server has started."""

    forks: Forks
    pid: int

    def poll(self) -> int | None:
        """Return the exit status. It is negative after a signal and None while the process runs."""
        status = self.forks.ask(self.pid)
        return None if status is None else int(status)


@contextmanager
def forks() -> Iterator[Forks]:
    """Run a fork server during the block. Its processes exit with it."""
    command = [sys.executable, "-m", "tests.support.faults.lake_kills"]
    with subprocess.Popen(
        command, cwd=ROOT, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    ) as server:
        try:
            yield Forks(server)
        finally:
            os.killpg(server.pid, signal.SIGKILL)


def read_until_killed(
    process: ForkedChild, directory: str, check: Callable[[lake.Lake], object], counts: Counts, point: str
) -> None:
    """Call `read_while`, and assert that the process killed itself at `point`."""
    code = read_while(process, directory, check, counts)
    assert code == -signal.SIGKILL, f"{point} was not passed: exit code {code}"
    counts.points.add(point.partition(":")[0])
    counts.kills += 1


def read_while(process: ForkedChild, directory: str, check: Callable[[lake.Lake], object], counts: Counts) -> int:
    """Pin and check snapshots until the process exits, and once afterwards. Return its exit status."""
    ends_s = time.monotonic() + KILLED_S
    reader: lake.Lake | None = None
    while True:
        code = process.poll()
        try:
            reader = reader or lake.open(directory)
        except StopError:
            reader = None  # there is no lake yet
        if reader is not None:
            check(reader)
            counts.snapshots += 1
        if code is not None:
            return code
        assert time.monotonic() < ends_s, "the process does not end"
        time.sleep(_PAUSE_S)


def _serve() -> None:
    for line in sys.stdin:
        request = json.loads(line)
        if len(request) == 1:
            pid, status = os.waitpid(request[0], os.WNOHANG)
            print(json.dumps(os.waitstatus_to_exitcode(status) if pid else None), flush=True)
            continue
        pid = os.fork()
        if pid == 0:
            _run(*request)
        print(pid, flush=True)


def _run(point: str, name: str, *arguments: Any) -> None:
    """Run `name` in the forked process. This function does not return."""
    os.environ["EDGEWATER_CRASH_POINT"] = point
    crash.arm_from_environment()
    code = 1
    try:
        _RUNS[name](*arguments)
        code = 0
    except BaseException:  # noqa: BLE001 - reported on standard error and by the exit code
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    _serve()
