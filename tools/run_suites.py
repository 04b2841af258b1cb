"""Run every check of the project with a new seed, one suite at a time, and print a table of the results.

    python -m tools.run_suites                 (or: make test-all)
    python -m tools.run_suites lint faults     only the suites whose names contain these words

A failed suite does not stop the others, so that one run shows every failure. The exit status is 0 if all passed.
`EDGEWATER_SEED` repeats an earlier run.
"""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass

from tests.support.processes import ROOT
from tests.support.seeds import SEED_VARIABLE

KILLS_VARIABLE = "CHAOS_KILLS"
"""Names the folder in which a process records the crash point at which it kills itself."""
ALL_KILLS_VARIABLE = "CHAOS_ALL_KILLS"
"""Names the same folder once every suite has run."""


@dataclass(frozen=True)
class Suite:
    """A named command. If `records_kills` is set, its processes record the crash points at which they die."""

    name: str
    command: tuple[str, ...]
    records_kills: bool = False


def _make(*targets: str) -> tuple[str, ...]:
    return ("make", "--no-print-directory", *targets)


def _pytest(workers: int, *arguments: str) -> tuple[str, ...]:
    """Return the command for pytest. A file stays on one worker, because its tests may share servers."""
    distribution = ("-n", str(workers), "--dist", "loadfile", "--no-loadscope-reorder")
    return (sys.executable, "-m", "pytest", "-q", *distribution, *arguments)


_KAFKA_CLUSTER = "tests/e2e/kafka/test_kafka_cluster.py"
# Suites that compute get one worker for each core of a small machine. Suites that mostly wait for processes get more.
SUITES = (
    Suite("lint, types, imports", _make("lint", "types", "imports")),
    Suite("Kafka's jars", (sys.executable, "-m", "tools.prepare_kafka")),
    Suite("Spark's jars", (sys.executable, "-m", "tests.support.services.spark")),
    Suite(
        "unit, property, fuzz",
        _pytest(
            3,
            "tests/unit",
            "tests/property",
            "tests/compatibility/golden",
            "tests/faults/fuzz",
            "tests/repository",
            "tests/compatibility/releases",
        ),
    ),
    Suite("simulation", (*_pytest(2, "tests/simulation"), "--dist", "worksteal")),
    Suite(
        "integration, faults, power",
        _pytest(4, "tests/faults", "tests/e2e", "tests/faults/power", "--ignore", _KAFKA_CLUSTER),
        records_kills=True,
    ),
    Suite("three Kafka nodes, conformance", _pytest(2, _KAFKA_CLUSTER, "tests/compatibility/kafka")),
    Suite("containers", _pytest(2, "tests/e2e/containers")),
    Suite("audit", _make("audit")),
    Suite("light install, build", _make("light-install", "build")),
)
EVERY_CRASH_POINT = Suite(
    "every crash point was hit", _pytest(0, "tests/faults/test_crash_points.py", "-k", "another_test")
)
"""Checks the kills that the other suites have recorded, so it runs last and only if all of them ran."""


def run_suite(suite: Suite, environment: dict[str, str], kills_folder: str) -> tuple[bool, float]:
    """Run `suite`, and return whether it passed and how many minutes it took."""
    if suite.records_kills:
        paths = (str(ROOT / "tests" / "support" / "faults" / "chaos_clock"), environment.get("PYTHONPATH", ""))
        environment = environment | {KILLS_VARIABLE: kills_folder, "PYTHONPATH": os.pathsep.join(filter(None, paths))}
    if suite is EVERY_CRASH_POINT:
        environment = environment | {ALL_KILLS_VARIABLE: kills_folder}
    print(f"\n===== {suite.name}: {' '.join(suite.command)}", flush=True)
    started_s = time.monotonic()
    process = subprocess.run(suite.command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, check=False)
    return process.returncode == 0, (time.monotonic() - started_s) / 60


def main(words: list[str]) -> int:
    """Run the suites whose names contain one of `words`, or all of them."""
    suites = [suite for suite in SUITES if any(word in suite.name for word in words)]
    if words and not suites:
        print(f"no suite matches; the suites are: {'; '.join(suite.name for suite in SUITES)}", file=sys.stderr)
        return 2
    seed = os.environ.get(SEED_VARIABLE) or str(secrets.randbelow(2**32))
    environment = {**os.environ, SEED_VARIABLE: seed}
    suites = suites or [*SUITES, EVERY_CRASH_POINT]
    with tempfile.TemporaryDirectory(prefix="edgewater-kills-") as kills_folder:
        results = {suite: run_suite(suite, environment, kills_folder) for suite in suites}
    print(f"\n{'suite':<35} {'minutes':>7}")
    for suite, (passed, minutes) in results.items():
        print(f"{suite.name:<35} {minutes:7.2f}{'' if passed else '   FAILED'}")
    print(f"{'total':<35} {sum(minutes for _, minutes in results.values()):7.2f}   {SEED_VARIABLE}={seed}")
    return 0 if all(passed for passed, _ in results.values()) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
