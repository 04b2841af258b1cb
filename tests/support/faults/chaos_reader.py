"""A process that repeatedly takes and checks lake snapshots while a test injects faults.

    with SnapshotReader(chain.lake, tmp_path) as reader:
        ...                                  # faults
    reader.report.snapshots                  # after the block, which fails on the first violation

It runs as `python -m tests.support.faults.chaos_reader LAKE REPORT INTERVAL_S`, checks at most once per interval and
keeps the first VIOLATIONS_MAX violations.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import lake
from edgewater.errors import StopError
from tests.support.faults.chaos_checker import SnapshotWatch
from tests.support.processes import ROOT, python_module
from tests.support.wait import DEADLINE_S

VIOLATIONS_MAX = 20
_WAIT_S = 0.05


@dataclass(slots=True)
class ReaderReport:
    """The reader's results so far."""

    snapshots: int = 0
    transactions: int = 0
    sql_checks: int = 0
    rows: int = 0
    violations: list[str] = field(default_factory=list)
    check_s_max: float = 0.0
    check_s_total: float = 0.0

    def __str__(self) -> str:
        mean_ms = 1000 * self.check_s_total / max(1, self.snapshots)
        return (
            f"{self.snapshots} snapshots of {self.transactions} transactions checked while faults ran "
            f"({mean_ms:.0f} ms each; {self.sql_checks} by SQL), {len(self.violations)} violations"
        )


class SnapshotReader:
    """Runs the reader process for the duration of a `with` block."""

    def __init__(self, directory: Path, work_dir: Path, interval_s: float = 0.1) -> None:
        self._path = work_dir / "reader.json"
        self._stderr = work_dir / "reader.stderr"
        self._command = python_module("tests.support.faults.chaos_reader", directory, self._path, str(interval_s))
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def report(self) -> ReaderReport:
        """The latest report. Raises AssertionError if the reader has found a violation or has failed."""
        fields: dict[str, Any] = json.loads(self._path.read_text("utf-8")) if self._path.exists() else {}
        report = ReaderReport(**fields)
        assert not report.violations, "\n".join(report.violations)
        return report

    def check(self) -> None:
        """Raise AssertionError if the reader has found a violation or has failed."""
        assert self._process is not None, "not started"
        report = self.report
        if self._process.poll() is not None:
            raise AssertionError(f"the reader ended after {report}:\n{self._stderr.read_text('utf-8')[-3000:]}")

    def __enter__(self) -> Self:
        with self._stderr.open("wb") as errors:
            self._process = subprocess.Popen(self._command, cwd=ROOT, stdin=subprocess.DEVNULL, stderr=errors)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._process is not None, "started"
        self._process.terminate()
        try:
            status = self._process.wait(DEADLINE_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            raise
        if kind is None:
            assert status == 0, self._stderr.read_text("utf-8")[-3000:]
            assert not self.report.violations


def _write(path: Path, report: ReaderReport) -> None:
    temporary = path.with_suffix(".tmp")
    temporary.write_text(json.dumps(asdict(report)), "utf-8")
    os.replace(temporary, path)


def _wait_for_lake(directory: Path, stopping: threading.Event) -> lake.Lake | None:
    """Wait until the lake exists and open it. Return None if the reader is stopped first."""
    while not stopping.wait(_WAIT_S):
        with contextlib.suppress(StopError):
            return lake.open(directory)
    return None


def main(directory: Path, path: Path, interval_s: float) -> None:
    """Check snapshots until SIGTERM."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    report, watch = ReaderReport(), SnapshotWatch()
    _write(path, report)
    data_lake = _wait_for_lake(directory, stopping)
    while data_lake is not None and not stopping.wait(_WAIT_S):
        started_s = time.monotonic()
        report.violations += watch.violations(data_lake.snapshot())
        del report.violations[VIOLATIONS_MAX:]
        took_s = time.monotonic() - started_s
        report.snapshots, report.transactions, report.rows = watch.snapshots, watch.transactions, watch.rows
        report.sql_checks = watch.sql_checks
        report.check_s_max = max(report.check_s_max, took_s)
        report.check_s_total += took_s
        _write(path, report)
        stopping.wait(max(0.0, interval_s - took_s - _WAIT_S))
    _write(path, report)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), float(sys.argv[3]))
