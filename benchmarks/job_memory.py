"""Steps with a memory: rows a second, what storing a change costs, and a start after a kill, by the number of keys.

    python benchmarks/job_memory.py [--keys 100000 1000000]
    python benchmarks/job_memory.py --quick

Each of 1,000 devices has so many readings that there are as many keys. Beside the step stand a plain loop that calls
the same function, and a query of minutes' means over the same rows.

**Delivery**: exits 1 when a key has not remembered its rows. **Bounds**: 2 GB of memory.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.measure import median, row
from edgewater import Job
from edgewater.clock import SystemClock
from lake.commits import open_commits
from stream_jobs.following.follower import Follower

DEVICES = 1000
CHANGES = 7
MEANS = "SELECT device, time_bucket(INTERVAL '1 min', ts), avg(value) FROM readings GROUP BY ALL"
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


def main() -> int:
    """A row for each number of keys."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    print(row("keys", "step, rows/s", "plain loop", "query, rows a CPU-s", "1,000 keys stored, ms", "after a kill, s"))
    print(row(*["---"] * 6))
    right = all(measured(keys) for keys in ([2000] if arguments.quick else arguments.keys))
    print("\neach key has remembered its rows" if right else "WRONG: a key has not remembered its rows")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
