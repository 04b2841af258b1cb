"""Measure the peak memory and the CPU time of `scan()`, beside an unsorted query, and of exports beside DuckDB's.

python benchmarks/scans.py [--only scans|exports] [--readings 10000000] [--runs 3] [--quick]

Each figure is from a new process, and includes its start. An export is `edgewater query --output` in a local zone.
DuckDB copies the same rows from a Parquet file. The two take turns, and the ratio is the median of the pairs.
"""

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
from benchmarks.support.measure import Usage, median, row, run_measured
from tests.support.processes import edgewater

ROOT = Path(__file__).resolve().parents[1]
START_US = 1_767_225_600_000_000
TIME = pa.timestamp("us", tz="UTC")
DEVICES = 100
COMMITS = 20
PICTURE_BYTES = 100_000
ZONE = "Europe/Berlin"
EXPORTS = {
    "values that all differ": "SELECT ts + to_seconds(value * 10) AS ts, device, name, value FROM {rows}",
    "values with one decimal": "SELECT ts, device, name, round(value * 40, 1) AS value FROM {rows}",
    "ten rows": "SELECT ts, device, name, value FROM {rows} LIMIT 10",
}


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


def compare_scans(folder: Path, readings: int, pictures: int) -> None:
    print(row("rows", "read by", "peak MB", "CPU s", "memory of `scan()`, ratio", "CPU of `scan()`, ratio"))
    print(row(*["---"] * 6))
    compare(f"one column of {readings:,} readings", folder, "readings", "value", readings)
    compare("all their columns", folder, "readings", None, readings)
    compare(f"{pictures:,} pictures", folder, "photos", None, pictures)


def export(folder: Path, sql: str, target: Path) -> Usage:
    command = edgewater("query", sql, "--dir", folder, "--timezone", ZONE, "--output", target)
    return run_measured(command, ROOT)[1]


def export_with_duckdb(sql: str, target: Path) -> Usage:
    statements = f"SET TimeZone = '{ZONE}'; COPY ({sql}) TO '{target}'"
    return run_measured([sys.executable, "-c", f"import duckdb; duckdb.execute({statements!r})"], ROOT)[1]


def count_lines(path: Path) -> int:
    with path.open("rb") as file:
        return sum(1 for _ in file)


def compare_exports(folder: Path, readings: int, runs: int) -> None:
    """Print the CPU time of each kind of text export, and its ratio to DuckDB's."""
    parquet = folder.with_name("readings.parquet")
    export(folder, "FROM readings", parquet)

    print(row(f"export from {readings:,} readings", "format", "CPU s", "DuckDB's CPU s", "ratio"))
    print(row(*["---"] * 5))
    for label, sql in EXPORTS.items():
        for suffix in ("csv", "json"):
            ours, theirs = folder.with_name(f"edgewater.{suffix}"), folder.with_name(f"duckdb.{suffix}")
            ours_s, theirs_s = [], []
            for _ in range(runs):
                ours_s.append(export(folder, sql.format(rows="readings"), ours).cpu_s)
                theirs_s.append(export_with_duckdb(sql.format(rows=f"'{parquet}'"), theirs).cpu_s)
            if count_lines(ours) != count_lines(theirs):
                sys.exit(f"{label}: the export has {count_lines(ours)} lines, and DuckDB's {count_lines(theirs)}")

            ratio = median(our_s / their_s for our_s, their_s in zip(ours_s, theirs_s, strict=True))
            print(row(label, suffix.upper(), median(ours_s), median(theirs_s), ratio))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=["scans", "exports"])
    parser.add_argument("--runs", type=int, default=3, help="pairs for each export")
    parser.add_argument("--readings", type=int, default=10_000_000, help=f"a multiple of {DEVICES * COMMITS}")
    parser.add_argument("--quick", action="store_true", help="a small lake, to see that it works")
    options = parser.parse_args()
    readings, pictures, runs = (20_000, 40, 1) if options.quick else (options.readings, 4320, options.runs)
    if options.only == "exports":
        pictures = COMMITS

    with tempfile.TemporaryDirectory() as work:
        folder = Path(work, "lake")
        fill_lake(folder, readings, pictures)
        measure(folder, "table('photos').scan(['ts'])", pictures)  # This compiles the source.

        if options.only != "exports":
            compare_scans(folder, readings, pictures)
        if options.only != "scans":
            compare_exports(folder, readings, runs)
    print("each read has all rows")


if __name__ == "__main__":
    main()
