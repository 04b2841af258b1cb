"""Send a fleet's readings to real workers in real time, and see whether they hold the rate, and at what cost.

    python benchmarks/lasting_rate.py [--cases slow table fast] [--seconds 600] [--release COMMIT] [--victoria-metrics]
    python benchmarks/lasting_rate.py --rate 25000 --release COMMIT --victoria-metrics --together
    python benchmarks/lasting_rate.py --rate 100000 [--workers 4] [--maintenance-share 0.2] [--minutes-as-table]
    python benchmarks/lasting_rate.py --quick

    slow    1,800,000 devices at a minute, which is 300,000 readings a second
    table   900,000 devices at a minute, with `readings_1m` as a table
    fast    5,000 devices at a second

The workers create the lake, so each program has its own default for `readings_1m`. In this code, that is a view, until
the stored hours show that readings are dense. With `--minutes-as-table`, the minutes are stored from the start.

A device's message has ten readings. `--rate` changes the number of devices, and `--devices` the rate. With both, the
readings' times do not run at the pace of the clock. Batches of many devices go straight to the embedded log, so no
broker, mapping or bridge is measured. Every two seconds, a reader asks for one device's readings. Ten more sensors
report five times a second, and one of them crosses the threshold of the only alarm rule every 1.4 s.

A rate is held if all of these are true:

- The files that still have to be merged level off: the last quarter of the run has at most 1.5 times as many as the
  second. In a run of less than a few minutes, that says little.
- At the end, the stored hours have all readings that the lake had at the first check, which comes after five minutes.
  With a `--history`, or in less than 330 s, no hours are due.
- A query sees each row, and a webhook has each alarm, within 2 s of the time at which its reading was due to be sent.

A reading's CPU time is that of the log and the workers, from when each series has a reading. Maintenance's is that of
its thread, and is too low if files accumulate. Ten minutes understate it even otherwise, because few files reach their
final size, and hours are stored only once. They overstate the bytes of the hours, and of the peer's index. A long step
of maintenance, such as storing an hour, counts only when it has ended.

VictoriaMetrics (apt-get install victoria-metrics) gets the same readings by remote write. It has no reader and no
alarms, answers before it has synced, and merges all its files before their bytes are counted.

Programs run one after the other. With `--together`, those of a case meet the same state of the machine, but share its
cores. Results are printed as each run ends, and again in one table at the end.

The exit status is 1 unless readings, minutes, hours and alarms agree with what was sent, and no worker has an error.
A rate that is not held does not change it.
"""

import argparse
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.lasting.edgewater_run import THIS_CODE, EdgewaterRun, WorkerOptions
from benchmarks.support.lasting.load import RATE_STEP, Load
from benchmarks.support.lasting.outcome import Outcome
from benchmarks.support.lasting.report import print_details, print_summary
from benchmarks.support.lasting.victoria_run import VICTORIA_METRICS, VictoriaRun
from benchmarks.support.slow_readings import NAMES
from edgewater.errors import EdgewaterError

SECONDS_MIN = 6


class Case(NamedTuple):
    devices: int
    interval_s: int
    has_minutes: bool = False


CASES = {"slow": Case(1_800_000, 60), "table": Case(900_000, 60, has_minutes=True), "fast": Case(5000, 1)}


class PlannedRun(NamedTuple):
    """`program` is THIS_CODE, VICTORIA_METRICS or the commit of a release."""

    program: str
    load: Load


def build_load(case: Case, rate: int | None, arguments: argparse.Namespace) -> Load:
    """Return the case's load, as far as the options do not change it."""
    rate = rate or (arguments.devices or case.devices) * len(NAMES) // case.interval_s
    rate = max(RATE_STEP, rate - rate % RATE_STEP)
    return Load(
        rate=rate,
        seconds=arguments.seconds,
        devices=arguments.devices or rate * case.interval_s // len(NAMES),
        interval_s=case.interval_s,
        history=arguments.history // len(NAMES),
        has_minutes=case.has_minutes or arguments.minutes_as_table,
    )


def plan_runs(case: Case, arguments: argparse.Namespace) -> list[PlannedRun]:
    load = build_load(case, arguments.rate, arguments)
    runs = [] if arguments.without_this_code else [PlannedRun(THIS_CODE, load)]
    if arguments.release:
        rates = arguments.release_rate or [arguments.rate]
        runs += [PlannedRun(arguments.release, build_load(case, rate, arguments)) for rate in rates]
    if arguments.victoria_metrics:
        runs.append(PlannedRun(VICTORIA_METRICS, load))
    return runs


def record_failure(step: Callable[[], None], outcome: Outcome) -> None:
    """Do a step of a run. Its failure must not cost the figures so far, or the runs that follow."""
    try:
        step()
    except (AssertionError, EdgewaterError, OSError, SystemExit) as error:
        outcome.errors.append(f"{type(error).__name__}: {error}")


def run_together(planned: Sequence[PlannedRun], workers: WorkerOptions) -> list[Outcome]:
    """Run the programs at the same time, then check each, and print their outcomes."""
    with ExitStack() as cleanup:
        fleets = {load: load.create_fleet() for _, load in planned}
        runs: list[EdgewaterRun | VictoriaRun] = []
        for program, load in planned:
            folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-bench-")))
            print(f"{program} runs in {folder}", flush=True)
            if program == VICTORIA_METRICS:
                runs.append(VictoriaRun(load, fleets[load], folder, cleanup))
            else:
                runs.append(EdgewaterRun(program, load, fleets[load], workers, folder, cleanup))

        own_cpu_s, started_s = time.process_time(), time.monotonic()
        with ThreadPoolExecutor(len(runs)) as threads:
            list(threads.map(lambda run: record_failure(run.measure, run.outcome), runs))
        own_share = (time.process_time() - own_cpu_s) / (time.monotonic() - started_s)
        print(f"sending and reading took {own_share * 100:.0f} % of a core\n")

        outcomes = [run.outcome for run in runs if len(run.outcome.samples) > 1]
        for outcome in outcomes:
            print_details(outcome)
        sys.stdout.flush()
        for run in runs:
            record_failure(run.check, run.outcome)
            for error in run.outcome.errors:
                print(f"{run.outcome.program} has failed: {error}\n")

    print_summary(outcomes)
    sys.stdout.flush()
    return [run.outcome for run in runs]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=["slow"])
    parser.add_argument("--seconds", type=int, default=600, help="the length of each run")
    parser.add_argument("--rate", type=int, help=f"readings a second, rounded down to a multiple of {RATE_STEP}")
    parser.add_argument("--devices", type=int, help="each has ten series")
    parser.add_argument("--history", type=int, default=0, help="the readings that the lake starts with")
    parser.add_argument("--minutes-as-table", action="store_true", help="store readings_1m in every case")
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--maintenance-share", type=float, help="instead of the workers' default")
    parser.add_argument("--release", metavar="COMMIT", help="also run the services of this release")
    parser.add_argument("--release-rate", type=int, nargs="+", help="the release's rates, if they differ")
    parser.add_argument("--victoria-metrics", action="store_true", help="also run VictoriaMetrics")
    parser.add_argument("--without-this-code", action="store_true", help="run only the release and VictoriaMetrics")
    parser.add_argument("--together", action="store_true", help="run the programs of a case at the same time")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    if parser.parse_args().quick:
        parser.set_defaults(seconds=SECONDS_MIN, workers=2, rate=10_000, history=10_000, together=True)

    arguments = parser.parse_args()
    if arguments.seconds < SECONDS_MIN:
        parser.error(f"--seconds must be at least {SECONDS_MIN}")
    if arguments.release_rate and not arguments.release:
        parser.error("--release-rate needs --release")
    if arguments.without_this_code and not (arguments.release or arguments.victoria_metrics):
        parser.error("--without-this-code needs --release or --victoria-metrics")
    if arguments.victoria_metrics and not shutil.which(VICTORIA_METRICS):
        parser.error("VictoriaMetrics is missing (apt-get install victoria-metrics)")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    workers = WorkerOptions(arguments.workers, arguments.maintenance_share)
    groups = []
    for name in arguments.cases:
        runs = plan_runs(CASES[name], arguments)
        groups += [runs] if arguments.together else [[run] for run in runs]

    outcomes = []
    for group in groups:
        outcomes += run_together(group, workers)
    if len(groups) > 1:
        print("all runs\n")
        print_summary([outcome for outcome in outcomes if len(outcome.samples) > 1])

    if any(outcome.errors for outcome in outcomes):
        raise SystemExit("WRONG: a run has failed")
    print("each program has the readings that were sent, and each alarm came")


if __name__ == "__main__":
    main()
