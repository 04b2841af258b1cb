"""Measure a query for one device and hour among a billion readings, and the startup time of `edgewater up` on that
lake.

    python benchmarks/years.py [--readings 1000000000]
    python benchmarks/years.py --quick

The lake comes from `fleet.py` and is deleted afterwards. Each query uses another device and hour and also runs on
DuckDB. Startup is compared with an empty directory.

The exit status is 1 if a result lacks the written readings. The run takes ten minutes and 5 GB of disk.
"""

from __future__ import annotations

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
from benchmarks.fleet import INTERVAL_S, START_S, Fleet, make_fleet
from benchmarks.measure import median, row

DEVICES = 100
QUESTIONS = 15
_AN_HOUR = 3600 // INTERVAL_S


def hours(place: Path, fleet: Fleet) -> bool:
    """Print what an hour takes; whether each had its readings."""
    here, plain, random_ = lake.open(place), duckdb.connect(), random.Random(1)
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
    parser.add_argument("--readings", type=int, default=1_000_000_000)
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    fleet = Fleet(DEVICES, 2 * _AN_HOUR if arguments.quick else arguments.readings // DEVICES, 0)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        full = Path(name) / "full"
        make_fleet(full / "lake", fleet)
        right = hours(full / "lake", fleet)
        empty_s = start_s(Path(name) / "empty")
        print(f"\nedgewater up: ready after {start_s(full):.1f} s; on an empty folder {empty_s:.1f} s")
    print("each hour has its readings" if right else "WRONG: an hour has not its readings")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
