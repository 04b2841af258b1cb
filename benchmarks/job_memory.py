"""Measure stateful job steps by number of keys: rows per second, the cost of saving state and restart time after a
kill.

    python benchmarks/job_memory.py [--keys 100000 1000000]
    python benchmarks/job_memory.py --quick

The keys are spread over 1,000 devices. The baselines are a plain loop over the same function and a query of per-minute
means. That query is then run with `stored=True` on ten times as many rows, measuring the first computation, a
correction for a late row and a read. The last part measures the private memory that one more job of each kind adds to
`edgewater up`.

The exit status is 1 if a key's state is wrong. The run needs 2 GB of memory.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pyarrow as pa
import pyarrow.compute as pc

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.measure import median, row
from edgewater import Job
from edgewater.system.clock import ManualClock, SystemClock
from edgewater.system.status_file import read_status
from lake.commits import open_commits
from stream_jobs.stateful.materialized_windows import SPAN_ROWS
from stream_jobs.stateful.runner import Follower
from tests.kit.running_stack import Running
from tests.kit.wait import until

DEVICES = 1000
CHANGES = 7
MEANS = "SELECT device, time_bucket(INTERVAL '1 min', ts) AS start, avg(value) AS mean FROM readings GROUP BY ALL"
FURTHER = {
    "query": f'job.sql("query", "{MEANS}")',
    "stored": f'job.sql("stored", "{MEANS}", stored=True)',
    "keyed": 'job.step(stream="readings", table="keyed", key="device")(lambda row, state: {"value": row["value"]})',
    "step": 'job.step(stream="readings", table="step")(lambda rows: rows)',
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
    """Print a row; whether the results are right."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, open_commits(name, create=True) as lake:
        first, follower = readings(keys, 1), Follower(lake, job, SystemClock())
        lake.write({"readings": first})
        plain_s = seconds(lambda: [counts(one, {"rows": 0}) for one in first.to_pylist()])
        query_s = seconds(lambda: lake.snapshot().query(MEANS), time.process_time)
        step_s, stored_s = seconds(follower.look), []
        follower.close()
        for number in range(CHANGES):
            lake.write({"readings": readings(DEVICES, number + 2)})
            follower.look()
            stored_s.append(seconds(follower.close))
        lake.write({"readings": readings(DEVICES, CHANGES + 2)})
        follower = Follower(lake, job, SystemClock())
        print(row(keys, keys / step_s, keys / plain_s, keys / query_s, median(stored_s) * 1000, seconds(follower.look)))
        return follower.results == DEVICES and follower.fields()["keys"] == keys


def stored(rows: int) -> bool:
    """Print a row; whether the table is what its query gives. Each device has a reading a second."""
    means, clock = Job("means"), ManualClock()
    means.sql("means", MEANS, stored=True)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, open_commits(name, create=True) as lake:
        second, turns = readings(DEVICES, 1), rows // DEVICES
        for first in range(0, turns, 1000):
            times = (pc.add(second["ts"], timedelta(seconds=n)) for n in range(first, min(turns, first + 1000)))
            lake.write({"readings": pa.concat_tables(second.set_column(0, "ts", ts) for ts in times)})
        follower = Follower(lake, means, clock, lambda _: datetime.now(UTC))
        first_s = seconds(lambda: [follower.look() for _ in range(rows // SPAN_ROWS + 1)])
        lake.write({"readings": readings(1, 2).set_column(3, "value", [[99.0]])})
        clock.advance(60)
        late_s, ask = seconds(follower.look), lake.snapshot().query
        print(
            row(
                rows,
                rows / first_s,
                late_s * 1000,
                *(seconds(partial(ask, sql)) * 1000 for sql in ("FROM means", MEANS)),
            )
        )
        return not len(ask(f"({MEANS} EXCEPT ALL FROM means) UNION ALL (FROM means EXCEPT ALL {MEANS})"))


def further_jobs() -> None:
    """Print a row, once each job has results."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        (folder / "boiler.py").write_text('from edgewater import every\n@every(1)\ndef boiler(): return {"t": 1.5}')
        for kind, line in FURTHER.items():
            (folder / f"{kind}.py").write_text(f'from edgewater import Job\njob = Job("{kind}")\n{line}')
        up = Running(folder / "data", *map(str, folder.glob("*.py")), "--mqtt-port", "0").start()

        def status(kind: str) -> dict[str, Any]:
            return read_status(up.directory / "run", f"worker-{kind}") or {}

        try:
            until(lambda: all(status(kind).get("rows_landed") for kind in FURTHER if kind != "query"), 120, "results")
            own_mb = [psutil.Process(status(kind)["pid"]).memory_full_info().uss / 1e6 for kind in FURTHER]
        finally:
            up.interrupt()
    print("\n" + row("a further job", *FURTHER), row(*["---"] * 5), row("MB", *own_mb), sep="\n")


def main() -> int:
    """A row for each number of keys."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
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
        further_jobs()
    print("\neach key has remembered its rows" if right else "WRONG: a key has not remembered its rows")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
