"""Measure whether the cost of a refresh depends on the length of the history, and what merging on read costs.

    python benchmarks/derived_tables.py [--readings 1000000] [--runs 7]
    python benchmarks/derived_tables.py --quick

A hundred devices send a reading every 10 s. Each kind of table is first computed over `--readings` of them, and in a
second lake over ten times as many. Then two refreshes are measured in CPU time: after a minute of new rows from every
device, and after one row that is an hour late. Before the second, the lake is opened anew and the engine replaced, so
that it remembers no rows and no state. The aim is a ratio under 1.5.

The time that merging adds is the difference between a query of the merged table and one of its stored rows, in the
larger lake, while a minute of new rows is not refreshed yet. The aim is under 100 ms.

All figures are medians, without the self-check. The exit status is 1 if a table differs from its query.
"""

import argparse
import itertools
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.fleet import INTERVAL_S, START_S, Fleet, make_fleet
from benchmarks.support.measure import median, row
from edgewater import Job
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.tables.schema import READINGS
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine

ROOT = Path(__file__).resolve().parents[1]
LATE_S = 3600
EPOCH = 1 << 62
"""Greater than the epoch of the history."""
STEP = "key= step"
QUERIES = {
    "windows": """SELECT device, time_bucket(INTERVAL '15 min', ts) AS ts, avg(value) AS result
        FROM readings GROUP BY ALL""",
    "lag": "SELECT device, ts, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS result FROM readings",
    "sessions": """SELECT device, window_start AS ts, avg(value) AS result
        FROM session((FROM readings WHERE minute(ts) % 10 < 8), gap := INTERVAL '1 min', key := device) GROUP BY ALL""",
    "ASOF": """SELECT a.device, a.ts, a.value - b.value AS result FROM (FROM readings WHERE second(ts) = 0) a
        ASOF JOIN readings b ON b.device = a.device AND b.ts < a.ts""",
    STEP: """SELECT device, ts, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS result FROM readings
        QUALIFY abs(result) > 1""",
}
"""The definition of each table. The step computes the same rows as its query."""
READ = "SELECT count(*), avg(result) FROM derived WHERE device = 'device-00001'"
READ_IN_NEW_PROCESS = """
import sys, time
from lake.commits import open_commits
started_s = time.perf_counter()
with open_commits(sys.argv[1]) as lake:
    lake.snapshot(merged=sys.argv[2] == "True").query(sys.argv[3]).dicts()
    print(time.perf_counter() - started_s)
"""


def build_job(kind: str) -> Job:
    job = Job("benchmark")
    if kind != STEP:
        job.sql("derived", QUERIES[kind], stored=True)
        return job

    @job.step(stream="readings", table="derived", key="device", state={"previous": None})
    def jumps(reading: dict[str, Any], state: dict[str, Any]) -> dict[str, float] | None:
        previous, state["previous"] = state["previous"], reading["value"]
        change = 0 if previous is None else reading["value"] - previous
        return {"result": change} if abs(change) > 1 else None

    return job


class Experiment:
    """A lake with the history of `fleet`, and an engine that maintains one kind of table in it."""

    def __init__(self, folder: Path, fleet: Fleet, kind: str) -> None:
        self._folder = folder
        self._fleet = fleet
        self._kind = kind
        self._job = build_job(kind)
        self._end_s = START_S + fleet.each * INTERVAL_S
        self._clock = ManualClock(self._end_s * 1_000_000)
        self._seqs = itertools.count(self._end_s)
        self._open()
        register_job(self._lake, self._job)

    def _open(self) -> None:
        self._lake = open_commits(self._folder)
        self._engine = (
            StepEngine(self._lake, self._clock, LocalRunner(self._job))
            if self._kind == STEP
            else SqlEngine(self._lake, self._clock, self_check=False)
        )

    def close(self) -> None:
        if isinstance(self._engine, StepEngine):
            self._engine.close()
        self._lake.close()

    def restart(self) -> None:
        self.close()
        self._open()

    def refresh(self) -> float:
        """Return the CPU seconds that the engine needs to become idle."""
        self._clock.advance(61)
        started_s = time.process_time()
        while self._engine.step():
            pass
        return time.process_time() - started_s

    def append_minute(self) -> None:
        self._append(range(self._fleet.devices), range(self._end_s, self._end_s + 60, INTERVAL_S))
        self._end_s += 60

    def append_late_row(self, device: int) -> None:
        # This lies within a session and just before a whole minute, so that it changes every kind of table.
        self._append([device], [(self._end_s - LATE_S) // 600 * 600 + 55])

    def _append(self, devices: Sequence[int], times_s: Sequence[int]) -> None:
        seq = next(self._seqs)
        rows = [
            {"ts": time_s * 1_000_000, "name": "temperature", "value": float(time_s % 7), "device": Fleet.name(device)}
            | {"epoch": EPOCH, "seq": seq, "row": number, "received_at": self._clock.time_us()}
            for device in devices
            for number, time_s in enumerate(times_s)
        ]
        self._lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})

    def time_read(self, merged: bool) -> float:
        started_s = time.perf_counter()
        self._lake.snapshot(merged=merged).query(READ).dicts()
        return time.perf_counter() - started_s

    def time_read_in_new_process(self, merged: bool) -> float:
        command = [sys.executable, "-c", READ_IN_NEW_PROCESS, str(self._folder), str(merged), READ]
        return float(subprocess.check_output(command, cwd=ROOT))

    def is_correct(self) -> bool:
        digest = "SELECT count(*), sum(hash(device, ts, round(result + 1e-7 / 3, 4))) FROM ({})"
        snapshot = self._lake.snapshot(merged=False)
        stored, expected = (snapshot.query(digest.format(sql)).dicts() for sql in ("FROM derived", QUERIES[self._kind]))
        return stored == expected


@dataclass(frozen=True, slots=True)
class Refreshes:
    """The CPU seconds of the first computation and of the two kinds of refresh."""

    first_s: float
    new_s: float
    late_s: float


def measure_refreshes(experiment: Experiment, runs: int) -> Refreshes:
    first_s = experiment.refresh()
    new_s = []
    late_s = []
    for _ in range(runs):
        experiment.append_minute()
        new_s.append(experiment.refresh())
    for device in range(runs):
        experiment.restart()
        experiment.append_late_row(device)
        late_s.append(experiment.refresh())
    return Refreshes(first_s, median(new_s), median(late_s))


def measure_merging(experiment: Experiment, runs: int) -> list[float]:
    """Return the milliseconds of a read of the stored rows and those that merging adds: warm, then in a new process."""
    experiment.append_minute()
    experiment.time_read(True)
    figures = []
    for read in (experiment.time_read, experiment.time_read_in_new_process):
        pairs = [(read(False), read(True)) for _ in range(runs)]
        figures += [median(stored for stored, _ in pairs), median(merged - stored for stored, merged in pairs)]
    return [seconds * 1000 for seconds in figures]


def measure_kind(
    work: Path, fleets: Sequence[Fleet], kind: str, runs: int
) -> tuple[list[Refreshes], list[float], bool]:
    """Return the refreshes for each fleet, the cost of merging for the last, and whether all tables were correct."""
    refreshes = []
    merging = []
    is_correct = True
    for fleet in fleets:
        folder = shutil.copytree(work / str(fleet.each), work / "experiment")
        with closing(Experiment(folder, fleet, kind)) as experiment:
            refreshes.append(measure_refreshes(experiment, runs))
            is_correct &= experiment.is_correct()
            if fleet is fleets[-1] and kind != STEP:
                merging = measure_merging(experiment, runs)
        shutil.rmtree(folder)
    return refreshes, merging, is_correct


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--readings", type=int, default=1_000_000, help="the length of the shorter history")
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--quick", action="store_true", help="only check that the benchmark works")
    options = parser.parse_args()
    devices, readings, runs = (2, 1200, 1) if options.quick else (100, options.readings, options.runs)
    if runs > devices:
        parser.error(f"--runs is {runs}, but each run needs one of the {devices} devices")
    fleets = [Fleet(devices, readings // devices // 6 * 6 * factor, days=0) for factor in (1, 10)]
    print(f"Refreshes, in CPU ms, over {fleets[0].readings:,} and (x10) {fleets[1].readings:,} readings:\n")
    print(row("table", "at first", "x10", "new rows", "x10", "ratio", "late row after a restart", "x10", "ratio"))
    print(row(*["---"] * 9))
    merging_rows = []
    wrong = []
    with tempfile.TemporaryDirectory() as work:
        for fleet in fleets:
            make_fleet(Path(work, str(fleet.each)), fleet)
        for kind in QUERIES:
            (short, long), merging, is_correct = measure_kind(Path(work), fleets, kind, runs)
            cells = [short.first_s * 1000, long.first_s * 1000]
            for short_s, long_s in ((short.new_s, long.new_s), (short.late_s, long.late_s)):
                cells += [short_s * 1000, long_s * 1000, long_s / short_s]
            print(row(kind, *cells), flush=True)
            merging_rows += [row(kind, *merging)] if merging else []
            wrong += [] if is_correct else [kind]
    print("\nA query of one device's results, in ms:\n")
    print(row("table", "stored rows", "merging adds", "stored rows, new process", "merging adds"))
    print(row(*["---"] * 5), *merging_rows, sep="\n")
    print(f"\nWRONG: these tables differ from their queries: {wrong}" if wrong else "\neach table equals its query")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
