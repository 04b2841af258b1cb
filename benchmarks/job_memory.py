"""Measure stateful job steps by number of keys: rows per second, the cost of saving state and restart time after a
kill.

    python benchmarks/job_memory.py [--keys 100000 1000000]
    python benchmarks/job_memory.py --quick
    python benchmarks/job_memory.py --ten-jobs

The keys are spread over 1,000 devices. The baselines are a plain loop over the same function and a query of per-minute
means. That query is then run with `stored=True` on ten times as many rows, measuring the first computation, a
correction for a late row and a read. The last part measures the memory that ten jobs, two of each kind, add to
`edgewater up`. RSS counts a shared library in every process, and PSS divides it among the processes that map it.

The exit status is 1 if a key's state is wrong. The run needs 2 GB of memory.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pyarrow as pa
import pyarrow.compute as pc

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import median, row
from edgewater import Job
from edgewater.system.clock import ManualClock
from edgewater_server.status.reader import read_status_files
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.data.keyed_steps import catch_up, start_steps
from tests.support.services.running_stack import Running
from tests.support.wait import until

DEVICES = 1000
CHANGES = 7
SETTLE_S = 10.0
MEANS = "SELECT device, time_bucket(INTERVAL '1 min', ts) AS start, avg(value) AS mean FROM readings GROUP BY ALL"
KINDS = {
    "view": f'job.sql(NAME, "{MEANS}")',
    "step": 'job.step(stream="readings", table=NAME)(lambda rows: rows)',
    "keyed": 'job.step(stream="readings", table=NAME, key="device")(lambda row, state: {"value": row["value"]})',
    "stored": f'job.sql(NAME, "{MEANS}", stored=True)',
    "final": f'job.sql(NAME, "{MEANS.replace("1 min", "1 s")}", final="1 s")',
}
job = Job("counts")


@job.step(stream="readings", table="counts", key=("device", "name"), state={"rows": 0})
def counts(_row: Any, state: dict[str, int]) -> dict[str, int] | None:
    """A result for the last row alone."""
    state["rows"] += 1
    return state if state["rows"] == CHANGES + 2 else None


def readings(keys: int, seq: int) -> pa.Table:
    """One for each key."""
    return pa.table(
        {
            "ts": pa.array([1_790_000_000_000_000 + seq] * keys, pa.timestamp("us", tz="UTC")),
            "device": [f"d-{n % DEVICES}" for n in range(keys)], "name": [f"r-{n // DEVICES}" for n in range(keys)],
            "value": [1.5] * keys, "epoch": [1] * keys, "seq": [seq] * keys,
        }
    )  # fmt: skip


def seconds(action: Callable[[], object], clock: Callable[[], float] = time.perf_counter) -> float:
    """That it takes."""
    began_s = clock()
    action()
    return clock() - began_s


def measured(keys: int) -> bool:
    """Print a row, and return whether the results are right."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, open_commits(name, create=True) as lake:
        first = readings(keys, 1)
        engine = start_steps(lake, job)
        lake.write({"readings": first})
        plain_s = seconds(lambda: [counts(one, {"rows": 0}) for one in first.to_pylist()])
        query_s = seconds(lambda: lake.snapshot().query(MEANS), time.process_time)
        step_s = seconds(lambda: catch_up(engine))
        stored_s = []
        engine.close()
        for number in range(CHANGES):
            lake.write({"readings": readings(DEVICES, number + 2)})
            catch_up(engine)
            stored_s.append(seconds(engine.close))
        lake.write({"readings": readings(DEVICES, CHANGES + 2)})
        engine = start_steps(lake, job)
        restart_s = seconds(lambda: catch_up(engine))
        print(row(keys, keys / step_s, keys / plain_s, keys / query_s, median(stored_s) * 1000, restart_s))
        return lake.snapshot().rows("counts") == DEVICES and engine.fields()["keys"] == keys


def stored(rows: int) -> bool:
    """Print a row, and return whether the table equals its query. Each device has a reading a second."""
    means = Job("means")
    clock = ManualClock()
    means.sql("means", MEANS, stored=True)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, open_commits(name, create=True) as lake:
        second = readings(DEVICES, 1)
        turns = rows // DEVICES
        for first in range(0, turns, 1000):
            times = (pc.add(second["ts"], timedelta(seconds=n)) for n in range(first, min(turns, first + 1000)))
            lake.write({"readings": pa.concat_tables(second.set_column(0, "ts", ts) for ts in times)})
        register_job(lake, means)
        engine = SqlEngine(lake, clock, self_check=False)

        def refresh() -> None:
            while engine.step():
                pass

        first_s = seconds(refresh)
        lake.write({"readings": readings(1, 2).set_column(3, "value", [[99.0]])})
        clock.advance(120)
        late_s = seconds(refresh)
        ask = lake.snapshot(merged=False).query
        reads_ms = [seconds(partial(ask, sql)) * 1000 for sql in ("FROM means", MEANS)]
        print(row(rows, rows / first_s, late_s * 1000, *reads_ms))
        return not len(ask(f"({MEANS} EXCEPT ALL FROM means) UNION ALL (FROM means EXCEPT ALL {MEANS})"))


def measure_stack(kinds: Sequence[str]) -> dict[str, tuple[float, ...]]:
    """Run two jobs of each of `kinds` until they have results, and return the PSS, RSS and USS in MB by service."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        (folder / "boiler.py").write_text('from edgewater import every\n@every(1)\ndef boiler(): return {"t": 1.5}')
        jobs = {f"{kind}_{number}": KINDS[kind] for kind in kinds for number in (1, 2)}
        for table, line in jobs.items():
            (folder / f"{table}.py").write_text(f"from edgewater import Job\nNAME = {table!r}\njob = Job(NAME)\n{line}")
        up = Running(folder / "data", *map(str, folder.glob("*.py")), "--mqtt-port", "0")
        try:
            up.start()
            with open_commits(up.directory / "lake") as lake:
                tables = {"readings", *(table for table in jobs if not table.startswith("view"))}
                until(lambda: tables <= {*lake.snapshot().tables}, 180, "results", poll_s=1)
            time.sleep(SETTLE_S)
            pids = {name: file["pid"] for name, file in read_status_files(up.directory)[0].items()}
            memory = {name: psutil.Process(pid).memory_full_info() for name, pid in pids.items()}
        finally:
            up.interrupt()
    return {
        name: (m.pss / 1e6, m.rss / 1e6, m.uss / 1e6) for name, m in memory.items() if not name.endswith("-devices")
    }


def ten_jobs() -> None:
    """Print the memory of each kind of process, and what ten jobs add to the whole stack."""
    without = measure_stack([])
    with_jobs = measure_stack([*KINDS])
    print("\n" + row("MB", "PSS", "RSS", "private"), row(*["---"] * 4), sep="\n")
    for name in ("engine", *(f"worker-{kind}_1" for kind in KINDS)):
        print(row(name.removesuffix("_1"), *with_jobs[name]))
    added = (sum(m[n] for m in with_jobs.values()) - sum(m[n] for m in without.values()) for n in range(3))
    print(row("ten jobs add", *added))


def main() -> int:
    """A row for each number of keys."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    parser.add_argument("--ten-jobs", action="store_true", help="measure only the memory of ten jobs")
    arguments = parser.parse_args()
    if arguments.ten_jobs:
        ten_jobs()
        return 0
    print(row("keys", "step, rows/s", "plain loop", "query, rows a CPU-s", "1,000 keys stored, ms", "after a kill, s"))
    print(row(*["---"] * 6))
    sizes = [2000] if arguments.quick else arguments.keys
    right = all(measured(keys) for keys in sizes)
    print("\n" + row("rows", "stored at first, rows/s", "a late row, ms", "read, ms", "asked anew, ms"))
    print(row(*["---"] * 5))
    if not all(stored(10 * keys) for keys in sizes):
        print("WRONG: a stored table is not what its query gives")
        return 1
    if not arguments.quick:
        ten_jobs()
    print("\neach key has remembered its rows" if right else "WRONG: a key has not remembered its rows")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
