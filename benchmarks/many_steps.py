"""Measure what a pass of the engine costs with many `key=` steps, many columns of `wide`, and many keys.

    python benchmarks/many_steps.py [--runs 15] [--only steps|wide|keys]
    python benchmarks/many_steps.py --only hashes --release COMMIT
    python benchmarks/many_steps.py --quick

steps   30 steps read the same new readings of 100 devices, in one job and in 30. A step returns a result either
        seldom, as a detector does, or for each row, which costs it a transaction in every pass.
wide    One message with 200 names arrives. The aim is that a step over `wide` costs at most twice as much as one
        over `readings`.
keys    A step with `idle=` and `forget=` has 1,000 or 100,000 keys. The aims are that a pass without rows costs the
        same with both, and that no key is left once the retention has passed them all.
hashes  A step computes the keys and hashes of a few or many uncommitted rows. Processes of this code and of
        `--release` take turns.

A worker with little traffic leaves its rows uncommitted for minutes, and a busy one commits them, so both are measured.
All times are medians in CPU time. The exit status is 1 if a step misses a row, an ended key is left, or
the release has other keys or hashes.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import median, row
from edgewater import Job
from edgewater.protocol.time_units import us_to_datetime
from edgewater.system.processes.gc_tuning import tune_garbage_collector
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.data.keyed_steps import StepHarness, catch_up, expire
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release

ROOT = Path(__file__).resolve().parents[1]
WARM_UP_PASSES = 2
RETENTION = timedelta(hours=8)
MEASURE_HASHES = """
import json, statistics, sys, time, zlib
import pyarrow as pa
from stream_jobs.engine.steps.uncommitted_input import label_rows

numbers = range(int(sys.argv[1]))
rows = pa.table({
    "ts": pa.array(numbers, pa.timestamp("us", "UTC")), "device": [f"d{number % 100}" for number in numbers],
    "name": ["level"] * len(numbers), "value": [number / 2 for number in numbers],
    "epoch": [1] * len(numbers), "seq": numbers, "row": [0] * len(numbers),
})
times_ms = []
for _ in range(15):
    started_s = time.process_time()
    labelled = label_rows(rows, ["device"], "ts", ["seq"])
    times_ms.append((time.process_time() - started_s) * 1000)
peak_mb = int(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6
print(json.dumps([statistics.median(times_ms), peak_mb, zlib.crc32(repr(labelled.to_pydict()).encode())]))
"""


@contextmanager
def open_harness() -> Iterator[StepHarness]:
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder:
        harness = StepHarness(Path(folder))
        with harness.lake:
            yield harness


class Counters:
    """Steps that count the rows of each device. `counts` has the last count by table and device."""

    def __init__(self, stream: str, steps: int = 1, jobs: int = 1, *, has_results: bool = False) -> None:
        self.counts: dict[tuple[str, str], int] = {}
        self.jobs = [Job(f"job_{number}") for number in range(jobs)]
        self._has_results = has_results
        for number in range(steps):
            self._add_step(self.jobs[number % jobs], stream, f"counts_{number}")

    def _add_step(self, job: Job, stream: str, table: str) -> None:
        def count(reading: Any, state: Any) -> dict[str, int] | None:
            state["rows"] += 1
            self.counts[table, reading["device"]] = state["rows"]
            return {"rows": state["rows"]} if self._has_results else None

        count.__name__ = table
        job.step(stream=stream, table=table, key="device", state={"rows": 0})(count)

    def check(self, keys: int, rows: int) -> None:
        if [*self.counts.values()] != [rows] * keys:
            sys.exit(
                f"WRONG: {keys} keys should have {rows} rows, but {len(self.counts)} have {set(self.counts.values())}"
            )


def time_pass(engines: Sequence[StepEngine]) -> float:
    """Return the CPU milliseconds until the engines have nothing left to do."""
    started_s = time.process_time()
    for engine in engines:
        catch_up(engine)
    return (time.process_time() - started_s) * 1000


def time_messages(counters: Counters, devices: int, names: int, runs: int, *, is_committed: bool) -> float:
    """Return the CPU milliseconds of a pass after one message from each device."""
    times_ms = []
    with open_harness() as harness:
        engines = [harness.start(job) for job in counters.jobs]
        for second in range(WARM_UP_PASSES + runs):
            rows = []
            for device in range(devices):
                for name in range(names):
                    rows += harness.make_rows(second / 60, device=f"d{device}", name=f"r{name}", value=float(second))
            if is_committed or second == 0:
                harness.commit(rows)
            else:
                harness.hold(rows)

            harness.clock.advance(1)
            times_ms.append(time_pass(engines))
    return median(times_ms[WARM_UP_PASSES:])


def measure_steps(steps: int, devices: int, runs: int) -> None:
    print(row(f"a pass of {steps} steps, CPU ms", "uncommitted rows", "committed rows"), row(*["---"] * 3), sep="\n")
    for title, jobs, has_results in (
        ("one job", 1, False),
        (f"{steps} jobs", steps, False),
        ("a result for each row", 1, True),
    ):
        times_ms = []
        for is_committed in (False, True):
            counters = Counters("readings", steps, jobs, has_results=has_results)
            times_ms.append(time_messages(counters, devices, 1, runs, is_committed=is_committed))
            counters.check(steps * devices, WARM_UP_PASSES + runs)
        print(row(title, *times_ms), flush=True)
    print()


def measure_wide(names: int, runs: int) -> None:
    print(row(f"a message of {names} names, CPU ms", "readings", "wide", "ratio"), row(*["---"] * 4), sep="\n")
    for title, is_committed in (("uncommitted", False), ("committed", True)):
        times_ms = []
        for stream, rows in (("readings", names), ("wide", 1)):
            counters = Counters(stream)
            times_ms.append(time_messages(counters, 1, names, runs, is_committed=is_committed))
            counters.check(1, rows * (WARM_UP_PASSES + runs))
        print(row(title, *times_ms, times_ms[1] / times_ms[0]), flush=True)
    print()


def build_orders_job() -> Job:
    job = Job("orders")

    @job.step(
        stream="readings",
        table="orders",
        key="value",
        state={"rows": 0},
        idle="10 min",
        on_idle=lambda _, state: dict(state),
        forget="1 hour",
    )
    def count(_reading: Any, state: Any) -> None:
        state["rows"] += 1

    return job


def measure_keys(keys: int, runs: int) -> int:
    """Print the figures for a step with that many keys, and return how many are left at the end."""
    with open_harness() as harness:
        engine = harness.start(
            build_orders_job(),
            watermark=lambda _: us_to_datetime(harness.clock.time_us()),
            retention_s={"readings": int(RETENTION.total_seconds())},
        )
        harness.commit([harness.make_rows(0, value=float(key))[0] for key in range(keys)])
        catch_up(engine)

        idle_ms = []
        one_row_ms = []
        for second in range(1, runs + 1):
            harness.clock.advance(1)
            idle_ms.append(time_pass([engine]))
            harness.hold(harness.make_rows(second / 60, value=0.0))
            one_row_ms.append(time_pass([engine]))

        harness.commit()
        for _ in range(3):
            harness.clock.advance(RETENTION.total_seconds())
            catch_up(engine)
            expire(harness.lake, RETENTION)
        catch_up(engine)

        if harness.column("SELECT sum(rows) FROM orders") != [keys + runs]:
            sys.exit("WRONG: the results of the idle function do not count each row once")
        left = engine.fields()["keys"]
        (stored,) = harness.column("SELECT count(*) FROM job_memory")
    print(row(keys, median(idle_ms), median(one_row_ms), left, stored), flush=True)
    return left


def time_hashes(source: Path, rows: int) -> tuple[float, float, int]:
    """Return the CPU milliseconds, the peak MB and a checksum of the result, with the packages in `source`."""
    command = [sys.executable, "-P", "-c", MEASURE_HASHES, str(rows)]
    output = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(source)})
    cpu_ms, peak_mb, checksum = json.loads(output)
    return cpu_ms, peak_mb, checksum


def measure_hashes(release: str, row_counts: Sequence[int], runs: int) -> None:
    print(row("rows to hash", "CPU ms", release, "ratio", "peak MB", release), row(*["---"] * 6), sep="\n")
    for rows in row_counts:
        current, released = [], []
        for _ in range(runs):
            current.append(time_hashes(ROOT, rows))
            released.append(time_hashes(unpacked_release(release), rows))

        current_ms, current_mb, checksum = map(median, zip(*current, strict=True))
        released_ms, released_mb, released_checksum = map(median, zip(*released, strict=True))
        if checksum != released_checksum:
            sys.exit(f"WRONG: {release} gives {rows} rows other keys or hashes")
        ratio = median(ours[0] / theirs[0] for ours, theirs in zip(current, released, strict=True))
        print(row(rows, current_ms, released_ms, ratio, current_mb, released_mb), flush=True)
    print()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("--only", choices=("steps", "wide", "keys", "hashes"))
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which the hashes are compared")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    steps, devices, names, key_counts, runs = 30, 100, 200, [1000, 100_000], arguments.runs
    if arguments.quick:
        steps, devices, names, key_counts, runs = 2, 2, 3, [20], 1

    tune_garbage_collector()  # As a worker does.
    if arguments.only in (None, "steps"):
        measure_steps(steps, devices, runs)
    if arguments.only in (None, "wide"):
        measure_wide(names, runs)
    if arguments.only in (None, "hashes"):
        measure_hashes(arguments.release, [10] if arguments.quick else [10, 1000, 50_000], runs)
    if arguments.only in (None, "keys"):
        print(row("keys", "idle pass, CPU ms", "pass with one row", "keys after the retention", "stored entries"))
        print(row(*["---"] * 5))
        if sum(measure_keys(keys, runs) for keys in key_counts):
            sys.exit("WRONG: keys that have ended are left")
    print("\neach step has counted each row")


if __name__ == "__main__":
    main()
