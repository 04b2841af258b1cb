"""Run a worker's maintenance in a process of its own, on a clock that the benchmark sets.

The process has the code of the checkout or of a release. It reads a request from each line of its input, and answers
with a line of JSON. Its steps are not throttled.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.support.maintenance_timers import MaintenanceTimers
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance

BETWEEN_STEPS = "between steps"
"""The leader publishes the other workers' merges in a thread, and polls for them."""


class Maintainer:
    """The benchmark's handle of such a process. `environment` says where it finds its code."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        command = [sys.executable, "-P", "-m", "benchmarks.support.maintainer"]
        self._process = subprocess.Popen(
            command, env={**os.environ, **environment}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def call(self, method: str, *arguments: object) -> Any:
        """Call a method of `_Session` in the process, and return its result. `open` starts a session."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(json.dumps([method, *arguments]), file=self._process.stdin, flush=True)
        if not (answer := self._process.stdout.readline()):
            raise SystemExit(f"maintenance has ended with status {self._process.wait()} during `{method}`")
        return json.loads(answer)

    def close(self) -> None:
        self._process.communicate()


class _Session:
    """The maintenance of one lake."""

    def __init__(self, timers: MaintenanceTimers, directory: str, now_us: int, slots: list[int]) -> None:
        self._timers = timers
        self._clock = ManualClock(now_us)
        self._commits = open_commits(Path(directory), clock=self._clock)
        self._maintenance = Maintenance(self._commits, verifies=True, get_slots=lambda: frozenset(slots))
        self._round_started_s = 0.0
        self._rounds_cpu_s = 0.0

    def start_round(self, now_us: int) -> None:
        """Set the clock, and publish the new rows. That is part of writing, so CPU time counts only from then on."""
        self._clock.advance((now_us - self._clock.time_us()) / 1e6)
        self._commits.publish()
        self._round_started_s = time.process_time()

    def maintain(self) -> int:
        """Do all the work that is due, and return the number of steps."""
        steps = 0
        while self._maintenance.step():
            steps += 1
        return steps

    def end_round(self) -> None:
        self._commits.publish()
        self._rounds_cpu_s += time.process_time() - self._round_started_s

    def take_totals(self) -> dict[str, Any]:
        """Return the timers' totals since the previous call."""
        totals = self._timers.to_json()
        totals["cpu_s"][BETWEEN_STEPS] = self._rounds_cpu_s - sum(totals["cpu_s"].values())
        self._timers.reset()
        self._rounds_cpu_s = 0.0
        return totals

    def close(self) -> None:
        self._commits.close()


def main() -> None:
    timers = MaintenanceTimers(time.process_time)
    session = None
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        result = None
        if method == "open":
            session = _Session(timers, *arguments)
        else:
            result = getattr(session, method)(*arguments)
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
