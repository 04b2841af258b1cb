"""Compare the CPU time of maintenance in one worker of a release, in one of this code, and in each of four.

    python benchmarks/shared_maintenance.py [--release COMMIT] [--rate 50000] [--minutes 30] [--runs 2]
    python benchmarks/shared_maintenance.py --minutes-as-view
    python benchmarks/shared_maintenance.py --quick

Each series has a reading a minute, so `readings_1m` has as many rows as `readings`. Three lakes start with the same
history, and get the same rows in the files that four workers would commit at `--rate`, twice a second each. After each
second of a simulated clock, the processes of each lake do all the maintenance that is due. They take turns, so that all
meet the same state of the machine. They are warm, and neither writing nor publishing new rows is counted.

When the rows have ended, the clock advances by over an hour. The hours that are then stored count as part of the run.
The rest of that time's work, such as merging what each worker has left, is shown separately.

A run ends before files have their final size, so it understates compaction, and more so with four workers. Each waits
for enough files of their own. The last table adds the missing rewrites, which are counted by running the compaction
plan, at the cost per row of the run's larger merges and its summaries. From that it computes the rate at which the
leader would use a whole core. That is cautious, because a worker that is behind merges more files at once,
and it is best near `--rate`, because some costs are per file. `lasting_rate.py` tries a rate with real workers.

The exit status is 1 unless each lake's readings, minutes and hours agree with what was written.
"""

import argparse
import functools
import math
import shutil
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.maintainer import BETWEEN_STEPS, Maintainer
from benchmarks.support.maintenance_timers import HOURS, KINDS, MERGES, SUMMARIES
from benchmarks.support.measure import print_table
from benchmarks.support.slow_readings import NAMES, SlowFleet
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.compaction.compaction_plan import FileStats, MergeLimits, choose_files_to_merge
from lake.doctor.minute_advice import count_bytes
from lake.maintenance.scheduler import MaintenancePolicy
from lake.maintenance.summary_writer import ROWS_MIN as SUMMARY_ROWS_MIN
from lake.snapshots.progress import SLOTS
from tests.support.processes import ROOT
from tests.support.services.released import released_environment
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release

ONE_WORKER = "one worker"
WORKERS = 4
COMMITS_PER_S = 2 * WORKERS
TABLES = ("readings", "readings_1m")
QUIET_STEPS_S = (15, 60, 600, 3600)
"""The clock's steps after the last rows. Together they exceed every interval of maintenance but the daily ones."""
FULL_CYCLE_ROWS = 200_000_000
"""Nearly all of so many rows are in files of the final size."""

Appends = Mapping[str, pa.Table]


@dataclass(frozen=True, slots=True)
class Setup:
    """The processes that maintain one lake. The first one is the leader."""

    name: str
    processes: Sequence[Maintainer]


@dataclass(slots=True)
class Outcome:
    """The measurements of one setup in one run. The lists of CPU seconds by kind have an entry for each process."""

    cpu_s: list[Counter[str]] = field(default_factory=list)
    quiet_cpu_s: list[Counter[str]] = field(default_factory=list)
    merges: list[dict[str, Any]] = field(default_factory=list)
    figures: dict[str, float] = field(default_factory=dict)


class MaintainedLake:
    """A copy of the lake `template`, with its writer and the processes of `setup`."""

    def __init__(self, setup: Setup, template: Path, directory: Path) -> None:
        self.setup = setup
        self.directory = Path(shutil.copytree(template, directory))
        self._clock = ManualClock(time.time_ns() // 1000)
        self._writer = open_commits(directory, clock=self._clock)
        for number, process in enumerate(setup.processes):
            slots = list(range(number, SLOTS, len(setup.processes)))
            process.call("open", str(directory), self._clock.time_us(), slots)
        self.settle(1)
        self._call_all("take_totals")

    def _call_all(self, method: str, *arguments: object) -> list[Any]:
        return [process.call(method, *arguments) for process in self.setup.processes]

    def advance(self, seconds: float, transactions: Iterable[Appends] = ()) -> int:
        """Commit the transactions, and let each process do what is due after `seconds`. Return the number of steps."""
        self._clock.advance(seconds)
        for appends in transactions:
            self._writer.commit(self._writer.prepare(appends))
        self._call_all("start_round", self._clock.time_us())
        steps = sum(self._call_all("maintain"))
        self._call_all("end_round")
        return steps

    def settle(self, seconds: float) -> None:
        """Let `seconds` pass, and go on until no process has work."""
        while self.advance(seconds):
            seconds = 1

    def finish(self) -> Outcome:
        """Let the lake become quiet, and return what has been done since it was opened."""
        outcome = Outcome()
        for totals in self._call_all("take_totals"):
            outcome.cpu_s.append(Counter(totals["cpu_s"]))
            outcome.merges += totals["merges"]
        outcome.figures = self._describe_files("as the rows end", outcome.merges)

        for seconds in QUIET_STEPS_S:
            self.settle(seconds)
        merges = list(outcome.merges)
        for totals in self._call_all("take_totals"):
            # An idle leader gives up its lease, but while rows arrive it would store the hours itself.
            outcome.cpu_s[0][HOURS] += totals["cpu_s"].pop(HOURS, 0.0)
            outcome.quiet_cpu_s.append(Counter(totals["cpu_s"]))
            merges += totals["merges"]
        outcome.figures |= self._describe_files("once quiet", merges)

        self._call_all("close")
        self._writer.close()
        return outcome

    def _describe_files(self, moment: str, merges: Sequence[Mapping[str, Any]]) -> dict[str, float]:
        snapshot = self._writer.snapshot().as_stored()
        tables = [table for table in TABLES if table in snapshot.tables]
        figures = {
            "merges": len(merges),
            "files rewritten": sum(merge["files"] for merge in merges),
            "million rows rewritten": sum(merge["rows"] for merge in merges) / 1e6,
            "MB rewritten": sum(merge["bytes"] for merge in merges) / 1e6,
            "files left": sum(len(snapshot.files(table)) for table in tables),
            "summaries of those": sum(len(snapshot.summaries(table)) for table in tables),
            **{f"MB left in {table}": count_bytes(snapshot, table) / 1e6 for table in tables},
        }
        return {f"{moment}: {title}": figure for title, figure in figures.items()}


@dataclass(frozen=True, slots=True)
class Workload:
    """The `history` messages that a lake starts with, and those that then arrive at `rate` readings a second."""

    fleet: SlowFleet
    history: int
    seconds: int
    rate: int
    has_minutes: bool

    @property
    def messages_per_s(self) -> int:
        return self.rate // len(NAMES)

    @property
    def readings(self) -> int:
        """The number of those that arrive."""
        return self.seconds * self.messages_per_s * len(NAMES)

    def write_history(self, directory: Path) -> None:
        self.fleet.write_history(directory, self.history, has_minutes=self.has_minutes)

    def build_transactions(self, second: int) -> list[Appends]:
        """Return the transactions of one second. Each worker has its own devices."""
        messages = np.arange(self.messages_per_s) + self.history + second * self.messages_per_s
        transactions = []
        for batch in np.array_split(messages, COMMITS_PER_S // WORKERS):
            for worker in range(WORKERS):
                own = batch[batch % WORKERS == worker]
                transactions.append(self.fleet.build_appends(own, has_minutes=self.has_minutes))
        return transactions


def run_once(setups: Sequence[Setup], workload: Workload, template: Path) -> dict[str, Outcome]:
    """Give each setup a lake with the same rows, and check the lakes at the end."""
    with tempfile.TemporaryDirectory(dir=template.parent) as folder:
        lakes = [MaintainedLake(setup, template, Path(folder, setup.name)) for setup in setups]
        for second in range(workload.seconds):
            transactions = workload.build_transactions(second)
            for maintained in lakes:
                maintained.advance(1, transactions)
            lakes.append(lakes.pop(0))

        outcomes = {maintained.setup.name: maintained.finish() for maintained in lakes}
        for maintained in lakes:
            workload.fleet.check(maintained.directory, workload.history + workload.readings // len(NAMES))
    return outcomes


def warm_up(setups: Sequence[Setup], folder: Path) -> None:
    """Let each process merge files, summarize one and store hours, so that it has imported all that it needs."""
    workload = Workload(SlowFleet(100), history=100, seconds=1, rate=120_000, has_minutes=True)
    workload.write_history(folder)
    for setup in setups:
        for process in setup.processes:
            run_once([Setup(setup.name, [process])], workload, folder)


@functools.cache
def count_rewrites(file_rows: int, bytes_per_row: float) -> float:
    """Return how often the plan rewrites a row in the long run, if it is asked after each second's files."""
    policy = MaintenancePolicy()
    limits = MergeLimits(policy.file_bytes, policy.file_rows)
    files: set[FileStats] = set()
    commits = FULL_CYCLE_ROWS // file_rows
    rewritten = 0
    for commit in range(1, commits + 1):
        files.add(FileStats(str(commit), round(file_rows * bytes_per_row), file_rows))
        while commit % COMMITS_PER_S == 0 and (inputs := choose_files_to_merge(files, limits)):
            rows = sum(file.rows for file in inputs)
            rewritten += rows
            files.difference_update(inputs)
            files.add(FileStats(f"{commit}-{rows}", round(rows * bytes_per_row), rows))
    return rewritten / (commits * file_rows)


def compute_missing_s(runs: Sequence[Outcome], single_runs: Sequence[Outcome], workload: Workload) -> float:
    """Return the CPU seconds that one run's rows still need until their files have the final size.

    The cost of a row is that in `single_runs`, where one worker with the same code has made the largest files.
    """
    merges = [merge for run in single_runs for merge in run.merges]
    summarized_rows = sum(merge["rows"] for merge in merges if merge["rows"] >= SUMMARY_ROWS_MIN)
    summary_s_per_row = sum(run.cpu_s[0][SUMMARIES] for run in single_runs) / max(summarized_rows, 1)

    missing_s = 0.0
    for table in {merge["table"] for merge in merges} & set(TABLES):
        rows_max = max(merge["rows"] for merge in merges if merge["table"] == table)
        large = [merge for merge in merges if merge["table"] == table and merge["rows"] * 4 >= rows_max]
        rows, size, cpu_s = (sum(merge[key] for merge in large) for key in ("rows", "bytes", "cpu_s"))

        needed = count_rewrites(workload.rate // COMMITS_PER_S, size / rows) * workload.readings
        done = sum(merge["rows"] for run in runs for merge in run.merges if merge["table"] == table) / len(runs)
        missing_s += (needed - done) * (cpu_s / rows + summary_s_per_row)
    return missing_s


def average_by_process(runs: Iterable[Sequence[Counter[str]]]) -> list[dict[str, float]]:
    """Return each process's mean CPU seconds by kind."""
    return [
        {kind: statistics.fmean(cpu_s[kind] for cpu_s in process_runs) for kind in (*KINDS, BETWEEN_STEPS)}
        for process_runs in zip(*runs, strict=True)
    ]


def summarize_cpu(outcome: Outcome) -> dict[str, float]:
    totals_s = [sum(cpu_s.values()) for cpu_s in outcome.cpu_s]
    with_quiet_s = [total_s + sum(cpu_s.values()) for total_s, cpu_s in zip(totals_s, outcome.quiet_cpu_s, strict=True)]
    return {
        "CPU s, the busiest process": max(totals_s),
        "CPU s, all processes": sum(totals_s),
        "with the work once quiet: CPU s, the busiest": max(with_quiet_s),
        "with the work once quiet: CPU s, all": sum(with_quiet_s),
    }


def print_comparison(outcomes: Mapping[str, Sequence[Outcome]]) -> None:
    """Print each setup's means, and each run's ratio to the first setup."""
    figures = {name: [summarize_cpu(run) | run.figures for run in runs] for name, runs in outcomes.items()}
    baseline, *others = figures
    rows = []
    for title in figures[baseline][0]:
        means = [statistics.fmean(run[title] for run in runs) for runs in figures.values()]
        ratios = []
        for name in others:
            pairs = zip(figures[name], figures[baseline], strict=True)
            ratios.append(", ".join(f"{run[title] / (base[title] or math.nan):.2f}" for run, base in pairs))
        rows.append([title, *means, *ratios])
    print_table(["", *figures, *(f"{name} / {baseline}" for name in others)], rows)


def print_profile(outcomes: Mapping[str, Sequence[Outcome]]) -> None:
    rows = []
    for name, runs in outcomes.items():
        quiet = average_by_process(run.quiet_cpu_s for run in runs)
        for number, cpu_s in enumerate(average_by_process(run.cpu_s for run in runs)):
            seconds = [*cpu_s.values(), sum(cpu_s.values()), sum(quiet[number].values())]
            rows.append([f"{name}, {f'follower {number}' if number else 'leader'}", *(f"{s:.2f}" for s in seconds)])
    print_table(["CPU s", *KINDS, BETWEEN_STEPS, "sum", "more once quiet"], rows)


def print_full_cycle(outcomes: Mapping[str, Sequence[Outcome]], workload: Workload) -> None:
    """Print the cost of a reading until its files have their final size, and the rates that follow from it."""
    rows = []
    for name, runs in outcomes.items():
        processes = average_by_process(run.cpu_s for run in runs)
        measured_s = sum(sum(cpu_s.values()) for cpu_s in processes)
        missing_s = compute_missing_s(runs, outcomes[ONE_WORKER] if len(processes) > 1 else runs, workload)
        divided_s = missing_s + sum(cpu_s[MERGES] + cpu_s[SUMMARIES] for cpu_s in processes)
        undivided_s = sum(processes[0].values()) - processes[0][MERGES] - processes[0][SUMMARIES]
        leader_s = undivided_s + divided_s / len(processes)

        costs_s = (measured_s, measured_s + missing_s, leader_s, undivided_s, processes[0][HOURS])
        costs_us = [cost_s / workload.readings * 1e6 for cost_s in costs_s]
        rows.append([name, *costs_us, workload.readings / leader_s])
    header = ["CPU us a reading", "measured", "a full cycle", "of that, the leader", "not divided", "of that, hours"]
    print_table([*header, "readings/s with a whole core"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which this code is compared")
    parser.add_argument("--devices", type=int, default=5000, help="each has ten series")
    parser.add_argument("--history-minutes", type=int, default=90, help="of readings that the lakes start with")
    parser.add_argument("--minutes", type=int, default=30, help="of readings that then arrive")
    parser.add_argument("--rate", type=int, default=50_000, help="readings a second, which sets the size of new files")
    parser.add_argument("--minutes-as-view", action="store_true", help="make readings_1m a view")
    parser.add_argument("--runs", type=int, default=2)
    parser.add_argument("--quick", action="store_true", help="small lakes, to see that it works")
    if parser.parse_args().quick:
        parser.set_defaults(devices=500, history_minutes=1, minutes=40, rate=100_000, runs=1)
    arguments = parser.parse_args()

    seconds = math.ceil(arguments.minutes * arguments.devices * len(NAMES) / arguments.rate)
    history = arguments.history_minutes * arguments.devices
    workload = Workload(SlowFleet(arguments.devices), history, seconds, arguments.rate, not arguments.minutes_as_view)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder, ExitStack() as cleanup:

        def start(count: int, source: Path) -> list[Maintainer]:
            return [cleanup.enter_context(closing(Maintainer(released_environment(source)))) for _ in range(count)]

        setups = [
            Setup(arguments.release, start(1, unpacked_release(arguments.release))),
            Setup(ONE_WORKER, start(1, ROOT)),
            Setup("four workers", start(WORKERS, ROOT)),
        ]
        if not arguments.quick:
            warm_up(setups, Path(folder, "warm-up"))
        workload.write_history(Path(folder, "history"))
        runs = [run_once(setups, workload, Path(folder, "history")) for _ in range(arguments.runs)]

    outcomes = {setup.name: [run[setup.name] for run in runs] for setup in setups}
    print(f"{workload.readings:,} readings in {seconds * COMMITS_PER_S:,} transactions; means of {len(runs)} runs\n")
    print_comparison(outcomes)
    print_profile(outcomes)
    print_full_cycle(outcomes, workload)
    print("each lake has the readings that were written")


if __name__ == "__main__":
    main()
