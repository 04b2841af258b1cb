"""Measure what a lake's age costs: common queries on the reference lake, one device's hour among a billion readings,
and the startup time of `edgewater up`.

    python benchmarks/years.py [--days 365] [--readings 1000000000]
    python benchmarks/years.py --lake FOLDER
    python benchmarks/years.py --quick

Each common query is a new `edgewater query` process, on a lake from `support/reference_lake.py` after maintenance.
`--lake` runs only these, on such a lake that exists already.

The billion readings come from `support/fleet.py`. Each query there uses another device and hour and also runs on
DuckDB. Startup is compared with an empty directory.

The exit status is 1 if a result is wrong. The run takes about half an hour and 5 GB of disk, which is freed afterwards.
"""

import argparse
import random
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.fleet import INTERVAL_S, START_S, Fleet, make_fleet
from benchmarks.support.measure import median, row, run_measured
from benchmarks.support.reference_lake import SERIES, ReferenceLake

DEVICES = 100
QUESTIONS = 15
_AN_HOUR = 3600 // INTERVAL_S
_RUNS = 3
_COMMON_QUERIES = {
    "SELECT 1": 1,
    "FROM wide ORDER BY ts DESC LIMIT 2": 2,
    "FROM wide WHERE device = 'd07' ORDER BY ts LIMIT 1000": 1000,
    "FROM wide WHERE temperature > 25.1 ORDER BY ts DESC LIMIT 5": 5,
    "FROM latest": SERIES,
    # The daily means of every series. The highest of each is returned, so that the rows do not depend on the days.
    "SELECT device, name, max(mean) FROM (SELECT time_bucket(INTERVAL 24 HOUR, hour) AS day, device, name, "
    "sum(sum) / sum(count) AS mean FROM readings_1h GROUP BY ALL) GROUP BY ALL": SERIES,
}
"""The number of rows that each query must return. The first shows what starting the process costs."""


def run_query_command(place: Path, sql: str) -> tuple[int, float, float]:
    """Run `edgewater query`, and return its number of rows, its CPU seconds and its peak memory in MB."""
    command = [sys.executable, "-m", "edgewater", "query", "--dir", str(place), "--format", "json", sql]
    rows, usage = run_measured(command)
    return len(rows), usage.cpu_s, usage.peak_mb


def measure_common_queries(place: Path, runs: int) -> bool:
    """Print the median cost of each query on a reference lake. Return whether all had the right number of rows."""
    with lake.open(place) as here:
        print(row(f"a new process on {here.snapshot().rows('readings'):,} readings", "CPU s", "peak MB"))
    print(row(*["---"] * 3))
    right = True
    for sql, expected in _COMMON_QUERIES.items():
        rows, cpu_s, peak_mb = zip(*(run_query_command(place, sql) for _ in range(runs)), strict=True)
        print(row(f"`{sql}`", median(cpu_s), median(peak_mb)), flush=True)
        right = right and {*rows} == {expected}
    print("each query has its rows\n" if right else "WRONG: a query does not have its rows\n")
    return right


def hours(place: Path, fleet: Fleet) -> bool:
    """Print what an hour takes; whether each had its readings."""
    here = lake.open(place)
    plain = duckdb.connect()
    random_ = random.Random(1)
    plain.execute(f"CREATE VIEW readings AS FROM read_parquet({here.snapshot().files('readings')})")
    sql = "SELECT ts, value FROM readings WHERE device = '{}' AND ts >= '{}' AND ts < '{}'"
    ways = {
        "query": lambda *asked: here.query(sql.format(*asked)).arrow(),
        "scan": lambda *asked: here.snapshot().scan("readings", ["ts", "value"], *asked),
        "DuckDB": lambda *asked: plain.sql(sql.format(*asked)).to_arrow_table(),
    }
    right = True
    print(row(f"one device's hour of {fleet.readings:,} readings", "first, ms", "median, ms"))
    print(row(*["---"] * 3))
    for name, ask in ways.items():
        took_ms = []
        for _ in range(QUESTIONS):
            start = datetime.fromtimestamp(START_S + random_.randrange(fleet.each - _AN_HOUR) * INTERVAL_S, UTC)
            began_s = time.perf_counter()
            found = ask(fleet.name(random_.randrange(DEVICES)), start, start + timedelta(hours=1))
            took_ms.append((time.perf_counter() - began_s) * 1000)
            right = right and found.num_rows == _AN_HOUR
        print(row(name, took_ms[0], median(took_ms)), flush=True)
    return right


def start_s(directory: Path) -> float:
    """Until `edgewater up` says that everything is ready."""
    began_s = time.monotonic()
    command = [sys.executable, "-m", "edgewater.cli.main", "up", "--dir", str(directory), "--mqtt-port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as stack:
        assert stack.stdout is not None
        if not any("Ctrl-C ends" in line for line in stack.stdout):
            raise RuntimeError("`edgewater up` ended before it was ready")
        took_s = time.monotonic() - began_s
        stack.terminate()
    return took_s


def main() -> int:
    """Make the lake, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=365, help="the age of the reference lake")
    parser.add_argument("--lake", type=Path, metavar="FOLDER", help="measure only the queries on this reference lake")
    parser.add_argument("--readings", type=int, default=1_000_000_000)
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    runs = 1 if arguments.quick else _RUNS
    if arguments.lake:
        return 0 if measure_common_queries(arguments.lake, runs) else 1
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        ReferenceLake(1 if arguments.quick else arguments.days).write(Path(name))
        with lake.open(name) as here:
            here.maintain()
        has_rows = measure_common_queries(Path(name), runs)
    fleet = Fleet(DEVICES, 2 * _AN_HOUR if arguments.quick else arguments.readings // DEVICES, 0)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        full = Path(name) / "full"
        make_fleet(full / "lake", fleet)
        right = hours(full / "lake", fleet)
        empty_s = start_s(Path(name) / "empty")
        print(f"\nedgewater up: ready after {start_s(full):.1f} s; on an empty folder {empty_s:.1f} s")
    print("each hour has its readings" if right else "WRONG: an hour has not its readings")
    return 0 if right and has_rows else 1


if __name__ == "__main__":
    sys.exit(main())
