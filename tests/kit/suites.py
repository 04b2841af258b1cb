"""Everything that must pass before a change is taken: each suite timed, a table of minutes at the end.

    python -m tests.kit.suites                 (or: make test-all)
    python -m tests.kit.suites lint faults     only these

Two suites run at a time, in the order below, so that one has the processors while the other waits; the output of each
is printed when it ends. A failing one does not stop the rest, so that one run shows all there is to mend. The status is
0 only when every suite passed and all together took less than FAIL_MINUTES; more than BUDGET_MINUTES is said.

**Delivery**: nothing is kept but the output. **Bounds**: each suite ends after its own limit in minutes.
"""

from __future__ import annotations

import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from .processes import ROOT

BUDGET_MINUTES = 40.0
FAIL_MINUTES = 75.0
"""A busy machine may take longer than the budget, which is said; beyond this it is a failure."""
AT_ONCE = 2
PATIENCE = "3"
"""Tests wait so many times as long here (`tests.kit.wait`): they keep more processes busy than there are cores."""
_PYTEST = (sys.executable, "-m", "pytest", "--color=no")
_BY_FILE = ("--dist", "loadfile", "--no-loadscope-reorder")
"""A file stays on one worker; they are taken in the order that tests/conftest.py gives them."""
_WHY = re.compile(r"^(?:_{3,} |E  |> |repeat with|\S+\.py:\d+: ).*", re.MULTILINE)
_WHY_LINES_MAX = 30
KILLS_VARIABLE = "CHAOS_KILLS"
"""The folder with the names of the crash points at which a process has killed itself, in whatever suite."""
ALL_KILLS_VARIABLE = "CHAOS_ALL_KILLS"
"""The same folder, once every suite has ended."""


@dataclass(frozen=True, kw_only=True)
class Suite:
    """A name, a command line, and the minutes after which it is ended and counts as failed. `kills`: its tests kill
    processes at crash points. `last`: it begins when all others have ended, sees those kills, and needs all suites."""

    name: str
    command: tuple[str, ...]
    minutes_max: float
    kills: bool = False
    last: bool = False


SUITES = (
    # What the tests need from elsewhere, and what uses one processor, comes first.
    Suite(name="Kafka's jars", command=(sys.executable, "-m", "tests.kit.prepare_kafka"), minutes_max=12),
    Suite(name="lint", command=("make", "--no-print-directory", "lint"), minutes_max=8),
    Suite(name="types", command=("make", "--no-print-directory", "types"), minutes_max=8),
    Suite(name="Spark", command=(sys.executable, "-m", "tests.kit.spark"), minutes_max=12),
    Suite(name="imports", command=("make", "--no-print-directory", "imports"), minutes_max=5),
    Suite(name="audit", command=("make", "--no-print-directory", "audit"), minutes_max=4),
    # These two side by side: one measures times to recovery, and the other mostly waits.
    Suite(
        name="Kafka's three nodes",
        command=(*_PYTEST, "tests/integration/test_kafka_cluster.py"),
        minutes_max=12,
    ),
    Suite(name="conformance of the log", command=(*_PYTEST, "tests/conformance"), minutes_max=12),
    # The longest first, so that both end at about the same time.
    Suite(
        name="integration, embedded",
        # A file stays on one worker, since its tests may share servers.
        command=(*_PYTEST, "-n", "4", *_BY_FILE, "tests/integration", "-m", "not real"),
        minutes_max=50,
        kills=True,
    ),
    Suite(
        name="integration, real services",
        command=(
            *_PYTEST,
            "-n",
            "3",
            *_BY_FILE,
            "tests/integration",
            "-m",
            "real",
            "--ignore",
            "tests/integration/test_kafka_cluster.py",
        ),
        minutes_max=35,
        kills=True,
    ),
    # One worker has the crash points, the other chaos and the rest: both mostly wait for processes to start.
    Suite(name="faults", command=(*_PYTEST, "-n", "2", *_BY_FILE, "tests/faults"), minutes_max=35, kills=True),
    Suite(
        name="unit, property, golden, fuzz, house",
        command=(*_PYTEST, "-n", "2", "tests/unit", "tests/property", "tests/golden", "tests/fuzz", "tests/house"),
        minutes_max=30,
    ),
    Suite(name="simulation", command=(*_PYTEST, "-n", "2", "tests/simulation"), minutes_max=30),
    Suite(name="power, failing disks", command=(*_PYTEST, "-n", "2", "tests/power"), minutes_max=30, kills=True),
    Suite(name="released versions", command=(*_PYTEST, "-n", "2", "tests/released"), minutes_max=20),
    Suite(name="light install", command=("make", "--no-print-directory", "light-install"), minutes_max=5),
    Suite(name="build", command=("make", "--no-print-directory", "build"), minutes_max=3),
    Suite(
        name="every crash point was met",
        command=(*_PYTEST, "tests/faults/test_crash_points.py", "-k", "another_test"),
        minutes_max=3,
        last=True,
    ),
)


def _environment(suite: Suite, kills: str) -> dict[str, str]:
    """What a suite gets: nothing of make's. In the folder `kills` processes note where they kill themselves."""
    found = {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "MAKELEVEL", "MFLAGS")}
    found |= {"EDGEWATER_PATIENCE": PATIENCE}
    if suite.kills:
        path = (str(ROOT / "tests" / "kit" / "chaos_clock"), found.get("PYTHONPATH", ""))
        found |= {KILLS_VARIABLE: kills, "PYTHONPATH": os.pathsep.join(filter(None, path))}
    return found | {ALL_KILLS_VARIABLE: kills} if suite.last else found


def _processor_minutes() -> float:
    """Of all suites that have ended."""
    spent = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (spent.ru_utime + spent.ru_stime) / 60


class Run:
    """A suite that runs; its output goes to `path`."""

    def __init__(self, suite: Suite, kills: str, path: Path) -> None:
        print(f"===== {suite.name}: begun", flush=True)
        self.suite = suite
        self.passed = False
        self.minutes = self.processor = 0.0
        self.output = ""
        self._path = path
        self._start_s = time.monotonic()
        with path.open("wb") as output:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.kit.whole_family", *suite.command], cwd=ROOT,
                env=_environment(suite, kills), stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                start_new_session=True,
            )  # fmt: skip

    def ended(self) -> bool:
        """Whether it has ended, by itself or at its limit."""
        before = _processor_minutes()
        self.minutes = (time.monotonic() - self._start_s) / 60
        late = self.minutes > self.suite.minutes_max
        if late:
            self.end()
        if self._process.poll() is None:
            return False
        self.processor = _processor_minutes() - before
        self.passed = self._process.returncode == 0 and not late
        print(f"\n===== {self.suite.name}: {' '.join(self.suite.command)}")
        self.output = self._path.read_text("utf-8", "replace")
        print(self.output)
        if late:
            print(f"===== {self.suite.name}: ended after {self.suite.minutes_max} minutes")
        sys.stdout.flush()
        return True

    def end(self) -> None:
        """First politely: pytest then ends the servers that its fixtures have started."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGINT)
            try:
                self._process.wait(30)
            except subprocess.TimeoutExpired:
                os.killpg(self._process.pid, signal.SIGKILL)
                self._process.wait()


def run_all(suites: list[Suite], folder: Path) -> list[Run]:
    """Run them, AT_ONCE at a time; in the order in which they ended."""
    (folder / "kills").mkdir()
    running: list[Run] = []
    done: list[Run] = []
    try:
        while suites or running:
            while suites and len(running) < (1 if suites[0].last else AT_ONCE):
                suite = suites.pop(0)
                running.append(Run(suite, str(folder / "kills"), folder / suite.name))
            ended = [run for run in running if run.ended()]
            running = [run for run in running if run not in ended]
            done += ended
            time.sleep(0.1)
    finally:
        for run in running:
            run.end()
    return done


def main(names: list[str]) -> int:
    """Run the named suites (by a part of their name), or all."""
    chosen = [suite for suite in SUITES if not names or any(name in suite.name for name in names)]
    if len(chosen) < len(SUITES):
        chosen = [suite for suite in chosen if not suite.last]
    start_s = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="edgewater-suites-") as folder:
        runs = run_all(chosen, Path(folder))
    total = (time.monotonic() - start_s) / 60
    # Once more, for who sees only the end.
    for run in runs:
        for line in [] if run.passed else _WHY.findall(run.output)[:_WHY_LINES_MAX]:
            print(f"{run.suite.name}: {line[:300]}")
    print(f"\n{'suite':<35} {'minutes':>7} {'processor':>9}")
    for run in sorted(runs, key=lambda run: SUITES.index(run.suite)):
        print(f"{run.suite.name:<35} {run.minutes:7.2f} {run.processor:9.2f}{'' if run.passed else '   FAILED'}")
    over = f"   over the budget of {BUDGET_MINUTES:.0f} minutes" if total > BUDGET_MINUTES else ""
    print(f"{'total':<35} {total:7.2f} {sum(run.processor for run in runs):9.2f}{over}")
    return 0 if runs and all(run.passed for run in runs) and total <= FAIL_MINUTES else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
