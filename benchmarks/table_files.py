"""Compare `edgewater.file_formats` with DuckDB's read_csv on the same CSV file.

    python benchmarks/table_files.py
    python benchmarks/table_files.py --quick

The file has a timestamp and three values per row. Planning detects the format from the whole file, whereas DuckDB
samples its beginning. Reading returns arrays of times and numbers. The results are median single-threaded CPU seconds.
The exit status is 1 if the sums of the values differ.
"""

from __future__ import annotations

import argparse
import math
import random
import sys
import tempfile
import time
from datetime import datetime, timedelta
from pathlib import Path

import duckdb

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.measure import median, row
from edgewater.file_formats import Plan, plan_file, read_batches

START = datetime(2024, 3, 13)  # noqa: DTZ001 - the file says no zone
VALUES = ("temperature", "humidity", "power")


def written(path: Path, rows: int) -> None:
    """Write the table."""
    draw = random.Random(1)
    with path.open("w") as file:
        file.write(f"time,{','.join(VALUES)}\n")
        for at in range(rows):
            values = draw.gauss(21, 2), draw.gauss(50, 9), draw.uniform(0, 2000)
            file.write(f"{START + timedelta(seconds=at)},{values[0]:.2f},{values[1]:.1f},{values[2]:.3f}\n")


def by_edgewater(path: Path) -> tuple[float, float, float]:
    """CPU seconds of planning and of reading, and the sum of all values."""
    began_s = time.process_time()
    plan = plan_file(path)
    planned_s = time.process_time()
    assert isinstance(plan, Plan), "nothing is left open"
    found = [part.values for batch in read_batches(plan, path) for part in batch.numbers]
    ended_s = time.process_time()
    return planned_s - began_s, ended_s - planned_s, math.fsum(float(value) for part in found for value in part)


def by_duckdb(path: Path) -> tuple[float, float]:
    """CPU seconds, and the sum of all values."""
    with duckdb.connect(config={"threads": 1}) as database:
        began_s = time.process_time()
        found = database.execute("FROM read_csv(?)", [str(path)]).fetchnumpy()
        return time.process_time() - began_s, math.fsum(math.fsum(found[name]) for name in VALUES)


def main() -> int:
    """Measure, print, and say whether it was right."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--quick", action="store_true", help="a second's worth")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rows, arguments.runs = 20_000, 1
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "readings.csv"
        written(path, arguments.rows)
        runs = [(*by_edgewater(path), *by_duckdb(path)) for _ in range(arguments.runs)]
    planning_s, reading_s, _, duckdb_s, _ = (median(column) for column in zip(*runs, strict=True))
    readings = arguments.rows * len(VALUES)
    print("| | readings a CPU-s | of DuckDB's |\n|---|---|---|")
    for name, seconds in (
        ("planning and reading", planning_s + reading_s), ("reading alone", reading_s), ("DuckDB read_csv", duckdb_s),
    ):  # fmt: skip
        print(row(name, readings / seconds, duckdb_s / seconds))
    right = all(math.isclose(mine, theirs) for _, _, mine, _, theirs in runs)
    print("right: both have the same values" if right else "WRONG: the sums differ")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
