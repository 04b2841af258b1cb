"""Measure how a second process shortens the backlog of a step that takes 5 ms of CPU for each row.

    python benchmarks/slow_steps.py [--kind stateless|keyed|stored] [--rows 14000]
    python benchmarks/slow_steps.py --quick

The readings of 200 devices are in the log and the lake before `edgewater up` gets the job, first with `processes=1` and
then with `processes=2`. The time runs from the step's first call until all results can be queried, so it includes the
start of the second process. The aims are 1.6 times the speed, with fewer than a tenth of the rows processed twice.

A run takes about two minutes and needs two idle cores. The exit status is 1 unless each row has exactly one result.
"""

import argparse
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import row
from tests.support.services.scoring_site import STEPS, ScoringSite, run_scoring_site

ROW_CPU_S = 0.005
STALL_S = 120.0


def watch_results(site: ScoringSite, table: str, rows: int) -> list[float]:
    """Wait until the table has `rows` rows, and return the times at which it grew."""
    times = [time.time()]
    stored = 0
    while stored < rows:
        time.sleep(0.25)
        if (count := site.count(table)) > stored:
            stored = count
            times.append(time.time())
        if time.time() > times[-1] + STALL_S:
            sys.exit(f"WRONG: the job has stalled after {stored} of {rows} results")
    return times[1:]


def measure(kind: str, processes: int, rows: int) -> float:
    """Print the figures of one run, and return its seconds."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder, run_scoring_site(Path(folder)) as site:
        site.send(rows)
        site.save_job([kind], processes, row_cpu_s=ROW_CPU_S)
        times = watch_results(site, kind, rows)
        if site.read_scores(kind) != [*range(rows)]:
            sys.exit("WRONG: the results differ from the readings")
        calls = site.read_calls(kind)

    started = min(call.at for call in calls)
    longest_wait_s = max(later - earlier for earlier, later in pairwise([started, *times]))
    repeated_percent = 100 * (len(calls) - rows) / len(calls)
    print(row(kind, processes, times[-1] - started, repeated_percent, longest_wait_s), flush=True)
    return times[-1] - started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kind", choices=STEPS, default="stateless")
    parser.add_argument("--rows", type=int, default=14_000)
    parser.add_argument("--quick", action="store_true", help="a few rows, to see that it works")
    arguments = parser.parse_args()
    rows = 200 if arguments.quick else arguments.rows

    print(row("step", "processes", "seconds", "calls repeated, %", "longest wait for results, s"))
    print(row(*["---"] * 5))
    one_s = measure(arguments.kind, 1, rows)
    two_s = measure(arguments.kind, 2, rows)
    print(f"\ntwo processes are {one_s / two_s:.2f} times as fast as one; each row has one result")


if __name__ == "__main__":
    main()
