"""A pytest plugin that records each test's wall time and CPU time: `pytest --timings FILE`.

The file gets a line for each test, with tabs between its id, its outcome, its wall seconds and its CPU seconds. Both
times include the test's fixtures, and the CPU time includes the processes that the test started.
"""

import contextlib
import os
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

_STARTED = pytest.StashKey[tuple[float, float]]()
_PROPERTY = "wall_and_cpu_s"
_parents: dict[int, int] = {}
"""The parent that each process of the machine had when it was first seen."""


def _list_descendants() -> list[int]:
    """Return the ids of this process's descendants. psutil would read every process of the machine after each test."""
    running = set(psutil.pids())
    for pid in _parents.keys() - running:
        del _parents[pid]
    for pid in running - _parents.keys():
        with contextlib.suppress(psutil.Error):
            _parents[pid] = psutil.Process(pid).ppid()

    descendants: set[int] = set()
    generation = {os.getpid()}
    while generation := {pid for pid, parent in _parents.items() if parent in generation} - descendants:
        descendants |= generation
    return sorted(descendants)


def measure_cpu_s() -> float:
    """Return the CPU seconds of this process and of all its descendants, whether they run or were waited for."""
    own = psutil.Process()
    total_s = time.process_time() + sum(own.cpu_times()[2:4])
    for pid in _list_descendants():
        with contextlib.suppress(psutil.NoSuchProcess):
            total_s += sum(psutil.Process(pid).cpu_times()[:4])
    return total_s


class _Stopwatch:
    """Runs where the tests run, and attaches both times to a test's last report."""

    def __init__(self) -> None:
        self._cpu_s: float | None = None

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        # Listing the processes is slow, so the end of one test is the start of the next.
        cpu_s = measure_cpu_s() if self._cpu_s is None else self._cpu_s
        item.stash[_STARTED] = (time.monotonic(), cpu_s)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Iterator[None]:
        report = yield
        if call.when == "teardown" and _STARTED in item.stash:
            started_s, cpu_before_s = item.stash[_STARTED]
            self._cpu_s = measure_cpu_s()
            # A process that was orphaned takes its time out of the total.
            cpu_s = max(0.0, self._cpu_s - cpu_before_s)
            report.user_properties.append((_PROPERTY, (time.monotonic() - started_s, cpu_s)))
        return report


class _Recorder:
    """Runs in the controlling process, and appends a line to the file after each test."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._outcomes: dict[str, str] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._outcomes.setdefault(report.nodeid, report.outcome)
        if times := dict(report.user_properties).get(_PROPERTY):
            wall_s, cpu_s = times
            outcome = self._outcomes.pop(report.nodeid, "passed")
            with self._path.open("a", encoding="utf-8") as file:
                file.write(f"{report.nodeid}\t{outcome}\t{wall_s:.3f}\t{cpu_s:.3f}\n")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--timings", type=Path, metavar="FILE", help="append each test's wall time and CPU time to FILE")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("timings"):
        config.pluginmanager.register(_Stopwatch())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(_Recorder(path.absolute()))
