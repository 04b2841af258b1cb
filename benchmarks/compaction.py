"""Compare compaction with DuckDB's sort and write, on the reference lake with one file per table and day.

    python benchmarks/compaction.py [--days 37] [--arrival-order]
    python benchmarks/compaction.py --quick

`edgewater lake maintain --once` merges `readings` and `readings_1m`, commits, and also builds `readings_1h`. DuckDB
only sorts the same files by device and time into one file per table, with one thread and 256 MiB. Each runs in its own
process. The exit status is 1 if the tables' rows differ afterwards.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import row

ORDER = {"readings": "device, ts", "readings_1m": "device, minute, name"}

SORT_WITH_DUCKDB = """
import sys, duckdb
duckdb.connect(config={"threads": 1, "memory_limit": "256MiB", "temp_directory": sys.argv[1]}).execute(sys.argv[2])
"""


def measure_process(name: str, *command: str | Path) -> None:
    """Run `command`, and print its CPU time, peak memory and the bytes that it wrote."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, used = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"{name} failed")
    print(row(name, used.ru_utime + used.ru_stime, used.ru_maxrss * 1024 / 1e6, used.ru_oublock * 512 / 1e6))


def have_same_rows(folder: Path) -> bool:
    """Return True if each table of the lake has the rows of DuckDB's file."""
    # A child's peak memory includes that of its parent, so these are imported last.
    import duckdb

    import lake

    checksum = "SELECT count(*), sum(hash(*COLUMNS(*))) FROM read_parquet(?)"
    with lake.open(folder / "lake") as here, duckdb.connect() as database:
        return all(
            database.execute(checksum, [here.snapshot().files(table)]).fetchall()
            == database.execute(checksum, [f"{folder}/{table}.parquet"]).fetchall()
            for table in ORDER
        )


def main() -> int:
    """Measure both, and check the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=37, help="8 or more; a day has 360,000 readings")
    parser.add_argument("--arrival-order", action="store_true", help="sort the files by time, as workers write them")
    parser.add_argument("--quick", action="store_true", help="8 days")
    arguments = parser.parse_args()
    shape = ["--days", str(8 if arguments.quick else arguments.days), "--days-per-file", "1"]
    shape += ["--arrival-order"] if arguments.arrival_order else []
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        subprocess.run(
            [sys.executable, Path(__file__).parent / "support" / "reference_lake.py", folder / "lake", *shape],
            check=True,
        )
        print(row("", "CPU s", "peak MB", "MB written"), row(*["---"] * 4), sep="\n", flush=True)
        sql = "; ".join(
            f"COPY (FROM '{folder}/lake/tables/{table}/*.parquet' ORDER BY {order}) "
            f"TO '{folder}/{table}.parquet' (COMPRESSION zstd, COMPRESSION_LEVEL 1, PARQUET_VERSION v2)"
            for table, order in ORDER.items()
        )
        measure_process("DuckDB", sys.executable, "-c", SORT_WITH_DUCKDB, folder / "spill", sql)
        maintain = ["lake", "maintain", "--once", "--dir", str(folder / "lake")]
        measure_process("Edgewater", sys.executable, "-m", "edgewater", *maintain)
        is_same = have_same_rows(folder)
    print("both have the same rows" if is_same else "the rows differ")
    return 0 if is_same else 1


if __name__ == "__main__":
    sys.exit(main())
