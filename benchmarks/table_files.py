"""Compare `edgewater.file_formats` with DuckDB's read_csv on the same CSV file.

    python benchmarks/table_files.py
    python benchmarks/table_files.py --quick
    python benchmarks/table_files.py --without-pyarrow

The file has a timestamp and three values per row. Planning detects the format from the whole file, whereas DuckDB
samples its beginning. Reading returns arrays of times and numbers. The results are median single-threaded CPU seconds.
The peak memory is that of the process before DuckDB first runs.
The exit status is 1 if the sums of the values differ.
"""

import argparse
import math
import random
import resource
import sys
import tempfile
import time
from datetime import datetime, timedelta
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import median, row
from edgewater.file_formats import Plan, plan_file, read_batches
from edgewater.file_formats.reading import arrow_cells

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
    total = summing_s = 0.0
    for batch in read_batches(plan, path):
        summing_s -= time.process_time()
        total += math.fsum(float(value) for part in batch.numbers for value in part.values)
        summing_s += time.process_time()
    return planned_s - began_s, time.process_time() - planned_s - summing_s, total


def by_duckdb(path: Path) -> tuple[float, float]:
    """CPU seconds, and the sum of all values."""
    import duckdb  # Only now, so that it does not count towards the peak memory.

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
    parser.add_argument("--without-pyarrow", action="store_true", help="as where only the agent is installed")
    arguments = parser.parse_args()
    if arguments.without_pyarrow:
        arrow_cells.CELLS_BEFORE_ARROW = sys.maxsize
    if arguments.quick:
        arguments.rows = 20_000
        arguments.runs = 1
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "readings.csv"
        written(path, arguments.rows)
        ours = [by_edgewater(path) for _ in range(arguments.runs)]
        peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1e6 if sys.platform == "darwin" else 1e3)
        runs = [(*run, *by_duckdb(path)) for run in ours]
    planning_s, reading_s, _, duckdb_s, _ = (median(column) for column in zip(*runs, strict=True))
    readings = arguments.rows * len(VALUES)
    print("| | CPU-s | readings a CPU-s | of DuckDB's |\n|---|---|---|---|")
    for name, seconds in (
        ("planning and reading", planning_s + reading_s), ("reading alone", reading_s), ("DuckDB read_csv", duckdb_s),
    ):  # fmt: skip
        print(row(name, seconds, readings / seconds, duckdb_s / seconds))
    print(f"peak memory: {peak_mb:.0f} MB")
    right = all(math.isclose(mine, theirs) for _, _, mine, _, theirs in runs)
    print("right: both have the same values" if right else "WRONG: the sums differ")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
