"""Measure how `FROM wide` grows with the number of reading names, beside DuckDB's PIVOT over the same files.

python benchmarks/wide_names.py [--quick]
"""

import argparse
import sys
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import median, row

START = datetime(2026, 1, 1, tzinfo=UTC)
RUNS = 3


def fill_lake(opened: lake.Lake, names: int, rows: int) -> None:
    readings = []
    for second in range(rows):
        ts = START + timedelta(seconds=second)
        readings += [{"device": "plc", "ts": ts, "name": f"tag{tag}", "value": tag + second} for tag in range(names)]
    with opened.transaction() as change:
        change.append("readings", readings)


def compare(names: int, rows: int) -> None:
    """Print the median CPU times of both queries, and their ratio."""
    own_s, peer_s = [], []
    with tempfile.TemporaryDirectory() as folder, lake.open(folder, create=True) as opened, duckdb.connect() as peer:
        fill_lake(opened, names, rows)
        files = opened.snapshot().files("readings")
        pivot = f"PIVOT read_parquet({files}) ON name USING last(value) GROUP BY device, ts ORDER BY ts"
        for _ in range(RUNS):
            started_s = time.process_time()
            result = opened.query("FROM wide ORDER BY ts").arrow()
            own_s.append(time.process_time() - started_s)

            started_s = time.process_time()
            expected = peer.sql(pivot).to_arrow_table()
            peer_s.append(time.process_time() - started_s)
            if result.to_pylist() != expected.to_pylist():
                sys.exit(f"the results for {names} names differ")

    own, other = median(own_s), median(peer_s)
    print(row(f"{names:,}", str(rows), f"{own:.2f}", f"{other:.2f}", f"{own / other:.1f}"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="one small case, to see that it works")
    cases = [(120, 2)] if parser.parse_args().quick else [(100, 2), (1000, 2), (100, 500), (1000, 500)]

    print(row("names", "rows", "`wide`, CPU s", "PIVOT, CPU s", "ratio"))
    print(row(*["---"] * 5))
    for names, rows in cases:
        compare(names, rows)
    print("each result equals PIVOT's")


if __name__ == "__main__":
    main()
