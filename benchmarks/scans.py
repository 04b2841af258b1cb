"""Measure the peak memory and the CPU time of `scan()`, beside an unsorted query.

python benchmarks/scans.py [--quick]

Each figure is from a new process, and includes its start.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import Usage, row, run_measured

ROOT = Path(__file__).resolve().parents[1]
START_US = 1_767_225_600_000_000
TIME = pa.timestamp("us", tz="UTC")
DEVICES = 100
COMMITS = 20
PICTURE_BYTES = 100_000


def fill_lake(folder: Path, readings: int, pictures: int) -> None:
    """Store readings in the order of time, and one camera's pictures in files whose times overlap."""
    rng = random.Random(1)
    count = readings // COMMITS
    devices = pa.array([f"pump-{number:03}" for number in range(DEVICES)] * (count // DEVICES))

    with lake.open(folder, create=True) as opened:
        for part in range(COMMITS):
            seq = pc.divide(pa.array(range(part * count, (part + 1) * count)), DEVICES)
            times = pc.add(pc.multiply(seq, 10_000_000), START_US).cast(TIME)
            names = pa.repeat("temperature", count)
            values = pc.random(count, initializer=part)
            rows = pa.table({"ts": times, "device": devices, "name": names, "value": values, "seq": seq})

            minutes = range(part, pictures, COMMITS)
            photos = {
                "ts": pa.array([START_US + minute * 60_000_000 for minute in minutes], TIME),
                "device": ["gate"] * len(minutes),
                "picture": [rng.randbytes(PICTURE_BYTES) for _ in minutes],
            }
            opened.commit({"readings": rows, "photos": pa.table(photos)})


def measure(folder: Path, call: str, rows: int) -> Usage:
    """Run `call` on the lake in `folder`."""
    program = f"import lake; print(lake.open({str(folder)!r}).{call}.arrow().num_rows)"
    lines, usage = run_measured([sys.executable, "-c", program], ROOT, {**os.environ, "PYTHONPATH": str(ROOT)})
    if lines != [str(rows)]:
        sys.exit(f"{call} returned {lines} rows instead of {rows}")
    return usage


def compare(label: str, folder: Path, table: str, column: str | None, rows: int) -> None:
    """Print the usage of a scan, and its ratio to that of an unsorted query."""
    scan = measure(folder, f"table({table!r}).scan({[column] if column else None})", rows)
    query = measure(folder, f"query('SELECT {column or '*'} FROM {table}')", rows)  # noqa: S608 - constants

    print(row(label, "`scan()`", scan.peak_mb, scan.cpu_s, "", ""))
    print(row("", "unsorted query", query.peak_mb, query.cpu_s, scan.peak_mb / query.peak_mb, scan.cpu_s / query.cpu_s))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="a small lake, to see that it works")
    is_quick = parser.parse_args().quick
    readings, pictures = (20_000, 40) if is_quick else (10_000_000, 4320)

    with tempfile.TemporaryDirectory() as work:
        folder = Path(work, "lake")
        fill_lake(folder, readings, pictures)
        measure(folder, "table('photos').scan(['ts'])", pictures)  # This compiles the source.

        print(row("rows", "read by", "peak MB", "CPU s", "memory of `scan()`, ratio", "CPU of `scan()`, ratio"))
        print(row(*["---"] * 6))
        compare(f"one column of {readings:,} readings", folder, "readings", "value", readings)
        compare("all their columns", folder, "readings", None, readings)
        compare(f"{pictures:,} pictures", folder, "photos", None, pictures)
    print("each read has all rows")


if __name__ == "__main__":
    main()
