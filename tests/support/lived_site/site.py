"""Run a project under a real `edgewater up`, on a stepped clock."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import lake
from edgewater.status.status_file import read_status
from tests.support.lived_site.clock import SteppedClock
from tests.support.processes import ROOT, Product
from tests.support.wait import DEADLINE_S, until

_COMMAND = (sys.executable, "-P", "-m", "edgewater.cli.main")
_TIMEOUT_S = 3 * DEADLINE_S
_EARLIER_RELEASE_SETTLES_S = 3
"""Releases before 0.7 do not report when their maintenance has caught up."""


class LivedSite:
    """The project in `folder`. `source` has the packages that run it, which may be those of an earlier release."""

    def __init__(self, folder: Path, source: Path = ROOT) -> None:
        self.folder = folder
        self.data = folder / "edgewater-data"
        self.home = folder / "home"
        self.home.mkdir()
        self.clock = SteppedClock(folder)

        environment = {
            **self.clock.environment,
            "HOME": str(self.home),
            # To this site, the temporary files of other tests would look abandoned.
            "TMPDIR": str(self.home),
            "PYTHONPATH": str(source),
            # Maintenance would count a step of the clock as work, and then rest for four real minutes.
            "EDGEWATER_WORKER__MAINTENANCE_SHARE": "1",
        }

        command = [*_COMMAND, "up", "--mqtt-port", "0", "--http-port", "0"]
        self.up = Product(folder, "up", command, environment=environment)
        self.up.forked = False

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run `up` for the duration of the block, with its lake open as `lake`."""

        def has_started() -> bool:
            status = self.read_status("up")
            return status.get("pid") == self.up.pid and status["state"] == "running"

        self.up.start()
        try:
            self.wait(has_started, "the start")
            with lake.open(self.data / "lake") as self.lake:
                yield
        finally:
            self.up.terminate()

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run an `edgewater` command in the project, on its clock."""
        return subprocess.run(
            [*_COMMAND, *arguments],
            cwd=self.folder,
            env={**os.environ, **self.up.environment},
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_S,
            check=False,
        )

    def wait(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition. Fail with the output of `up` if it ends, or at the deadline."""

        def is_met() -> object:
            assert self.up.alive, f"`up` ended with status {self.up.returncode}"
            return condition()

        try:
            until(is_met, _TIMEOUT_S, what, poll_s=0.1)
        except AssertionError as error:
            error.add_note(self.up.tail())
            raise

    def wait_for_total(self, expected: int, table: str, total: str = "count(*)", where: str = "true") -> None:
        """Wait until an aggregate of a table has reached `expected`, and fail if it is more."""
        sql = f"SELECT coalesce({total}, 0) FROM {table} WHERE {where}"

        def has_reached() -> bool:
            actual = self.query_number(sql)
            assert actual <= expected, f"`{sql}` gives {actual} instead of {expected}"
            return actual == expected

        self.wait(lambda: table in self.lake.snapshot().tables, f"the table {table}")
        self.wait(has_reached, f"`{sql}` to give {expected}")

    def query_number(self, sql: str) -> int:
        """Return the only value of a query's result."""
        return int(self.lake.query(sql).arrow()[0][0].as_py())

    def read_status(self, name: str) -> dict[str, Any]:
        """Return a service's status, which is empty until it has written one."""
        return read_status(self.data / "run", name) or {}

    def read_lines(self, name: str) -> list[str]:
        """Return what a receiver has written to a file of the project."""
        path = self.folder / name
        return path.read_text().splitlines() if path.exists() else []

    def list_restarted(self) -> list[str]:
        """Return the services that `up` has restarted."""
        return [service["name"] for service in self.read_status("up")["services"] if service["restarts"]]

    def pass_time(self, seconds: float) -> None:
        """Step the clock, and wait until maintenance has done what became due."""
        self.clock.step(seconds)
        stepped_s = self.clock.time()

        def has_caught_up() -> bool:
            status = self.read_status("worker")
            upkeep = status.get("upkeep", {})
            if "caught_up_us" in upkeep:
                return upkeep["elected"] and upkeep["caught_up_us"] > stepped_s * 1e6
            return upkeep.get("elected", False) and status["at"] > stepped_s + _EARLIER_RELEASE_SETTLES_S

        try:
            self.wait(has_caught_up, "the end of maintenance")
        except AssertionError as error:
            error.add_note(f"the clock was stepped to {stepped_s}; the worker's status: {self.read_status('worker')}")
            raise
