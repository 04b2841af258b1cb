"""Compare the lake with pyarrow, deltalake, pyiceberg and DuckDB on bulk writes, small transactions and idle cost.

    python benchmarks/lake_speed.py [--rows 10000000] [--runs 3] [--seconds 8] [--only landing|transactions]
    python benchmarks/lake_speed.py --quick

Bulk writes store in-memory readings in one part and in ten. Each method runs in its own process, in turns, and the
results are medians. Edgewater's figures include type checks, file statistics, fsyncs, the commit, the Delta log and
publishing the snapshot. "with aggregates" adds per-minute partial aggregates to the same transaction. The others do not
sync, and pyarrow and DuckDB write only files. All use zstd. pyarrow with the lake's encodings is the upper bound.

Small transactions write 20 rows per table from 1, 4 and 16 processes. "two tables" and "one table" return when the rows
are durable and visible to all readers. "chains" returns when the commit is durable and applies it in a thread, as
workers do. deltalake appends to one table without syncing.

Idle cost is the CPU use of a waiting handle, just after a transaction and later, and the time to open the lake.

pyiceberg is measured only if it is installed. The exit status is 1 unless every row is stored exactly once. The run
takes about 7 minutes and 3 GB of memory.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support import lake_landing, lake_writers
from benchmarks.support.measure import median, percentile, row
from lake.commits import open_commits

WRITERS = (1, 4, 16)
LIMITS = ("pyarrow", "pyarrow, the lake's encodings")
CATCH_UP_S = 30
_SUPPORT = Path(__file__).resolve().parent / "support"


def _temporary(action: Callable[[str], Any]) -> Any:
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-", ignore_cleanup_errors=True) as folder:
        return action(folder)


def landed(kind: str, rows: int, parts: int) -> dict[str, Any]:
    """One way to land, once, in a process of its own."""

    def run(folder: str) -> dict[str, Any]:
        for name in ("warm", "here"):
            Path(folder, name).mkdir()
        command = [sys.executable, str(_SUPPORT / "lake_landing.py"), kind, folder, str(rows), str(parts)]
        found: dict[str, Any] = json.loads(subprocess.run(command, check=True, capture_output=True, text=True).stdout)
        return found

    found: dict[str, Any] = _temporary(run)
    return found


def landing(rows: int, runs: int, in_parts: tuple[int, ...]) -> bool:
    """Print the tables; whether each way has landed each row."""
    kinds = list(lake_landing.KINDS)
    if importlib.util.find_spec("pyiceberg") is None:
        kinds.remove("pyiceberg")
        print("pyiceberg is not installed: pip install --target DIR 'pyiceberg[sql-sqlite]', then PYTHONPATH=DIR\n")
    right = True
    for parts in in_parts:
        found: dict[str, list[dict[str, Any]]] = {kind: [] for kind in kinds}
        for _ in range(runs):
            for kind in kinds:
                found[kind].append(landed(kind, rows, parts))
        seconds = {kind: median(each["seconds"] for each in found[kind]) for kind in kinds}
        cpu_s = {kind: median(each["cpu_s"] for each in found[kind]) for kind in kinds}
        best = min(seconds[kind] for kind in LIMITS)
        best_cpu = min(cpu_s[kind] for kind in LIMITS)
        print(
            row(
                f"{rows:,} readings in {parts} parts",
                "million rows/s", "of the limit", "CPU-s", "of the limit, by CPU", "peak MB beside the rows",
                "MB on disk",
            )
        )  # fmt: skip
        print(row(*["---"] * 7))
        for kind in kinds:
            each = found[kind]
            print(
                row(
                    kind,
                    rows / seconds[kind] / 1e6,
                    best / seconds[kind],
                    cpu_s[kind],
                    best_cpu / cpu_s[kind],
                    median(one["extra_mb"] for one in each),
                    median(one["bytes"] for one in each) / 1e6,
                )
            )
            if wrong := sum(not one["right"] for one in each):
                print(f"WRONG: rows of {kind} are not what was landed, in {wrong} runs")
                right = False
        print(flush=True)
    return right


def written(kind: str, place: str, writers: int, seconds: float) -> tuple[list[Any], bool]:
    """What `writers` processes report of their transactions in a new lake or table, and whether all rows are there."""
    first = lake_writers.rows_of(-1, 0)
    if kind == "deltalake":
        from deltalake import write_deltalake

        write_deltalake(f"{place}/{lake_writers.TABLES[0]}", first)
    else:
        with lake.open(place, create=True) as here:
            here.commit(dict.fromkeys(lake_writers.TABLES, first))
    errors = Path(f"{place}.errors")
    with errors.open("wb") as output:
        processes = [
            subprocess.Popen(
                [sys.executable, str(_SUPPORT / "lake_writers.py"), kind, place, str(number)],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=output, text=True,
            )
            for number in range(writers)
        ]  # fmt: skip
        try:
            for process in processes:
                assert process.stdout is not None
                process.stdout.readline()
            end_s = time.time() + seconds
            for process in processes:
                assert process.stdin is not None
                process.stdin.write(f"{end_s}\n")
                process.stdin.flush()
            reports = [json.loads(process.communicate()[0]) for process in processes]
        finally:
            for process in processes:
                process.kill()
    if text := errors.read_text():
        print(f"{kind}, {writers} writers said: {text[:2000]}", file=sys.stderr)
    # The first ones, made before the time began, are there too.
    expected = (1 + writers + sum(len(each["ms"]) for each in reports)) * lake_writers.ROWS
    return reports, _counts(kind, place) == {expected}


def _counts(kind: str, place: str) -> set[int]:
    """How many rows, and how many different ones, each table has."""
    one = "SELECT count(*) AS n, count(DISTINCT (writer, seq, row)) AS one FROM "
    if kind == "deltalake":
        import duckdb
        from deltalake import DeltaTable

        source = f"read_parquet({DeltaTable(f'{place}/{lake_writers.TABLES[0]}').file_uris()})"
        return set(duckdb.sql(one + source).fetchall()[0])
    here = open_commits(place)
    until_s = time.monotonic() + CATCH_UP_S
    while here.progress().waiting and time.monotonic() < until_s:
        here.publish()
        time.sleep(0.01)
    here.close()
    tables = lake_writers.TABLES[: 1 if kind == "one table" else 2]
    with lake.open(place) as read:
        return {count for table in tables for count in read.query(one + table).arrow().to_pylist()[0].values()}


def transactions(seconds: float, writers: tuple[int, ...]) -> bool:
    """Print the table; whether each row is there once."""
    print(row("writers", "", "transactions/s", "of deltalake's", "p50 ms", "p99 ms", "given up", "CPU ms each"))
    print(row(*["---"] * 8))
    right = True
    idle_report = ""
    for count in writers:
        rates: dict[str, float] = {}
        for kind in ("deltalake", *(kind for kind in lake_writers.KINDS if kind != "deltalake")):
            keep = kind == "two tables" and count == max(writers)

            def run(
                folder: str, kind: str = kind, count: int = count, keep: bool = keep
            ) -> tuple[list[Any], bool, str]:
                reports, is_right = written(kind, f"{folder}/lake", count, seconds)
                return reports, is_right, at_rest(f"{folder}/lake") if keep else ""

            reports, is_right, rest = _temporary(run)
            idle_report += rest
            rates[kind] = sum(len(each["ms"]) / each["seconds"] for each in reports)
            ms = [value for each in reports for value in each["ms"]]
            given_up = sum(len(each["given_up"]) for each in reports)
            cpu_ms = 1000 * sum(each["cpu_s"] for each in reports) / max(1, len(ms))
            print(
                row(
                    count, kind, rates[kind], rates[kind] / rates["deltalake"],
                    percentile(ms, 0.5), percentile(ms, 0.99), given_up, cpu_ms,
                ),
                flush=True,
            )  # fmt: skip
            # What deltalake gave up may have been committed all the same, so its rows are not held against it.
            if not is_right and not (kind == "deltalake" and given_up):
                print(f"WRONG: {kind} with {count} writers: rows are missing or there twice")
                right = False
    print(f"\n{idle_report}\n")
    return right


def at_rest(place: str) -> str:
    """CPU of a handle that is not used, and how long it takes to open the lake."""
    records = len(list(Path(place, "transactions").glob("*.json")))
    opened = []
    for _ in range(5):
        began_s = time.perf_counter()
        transaction = lake.open(place).snapshot().transaction
        opened.append((time.perf_counter() - began_s) * 1000)
    here = lake.open(place)
    here.commit({lake_writers.TABLES[0]: lake_writers.rows_of(-2, 0)})
    shares = []
    for _ in range(3):
        before_s = time.process_time()
        time.sleep(1.5)
        shares.append((time.process_time() - before_s) / 1.5 * 100)
    here.close()
    return (
        f"opening the lake at transaction {transaction:,} ({records:,} records in the log), snapshot included: "
        f"{median(opened):.1f} ms; CPU of a handle in the 1.5 s after a transaction: {shares[0]:.2f} % of a core, "
        f"from 3 s on: {shares[-1]:.2f} %"
    )


def main() -> int:
    """Measure, print, and say whether it was right."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--only", choices=("landing", "transactions"))
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    writers = WRITERS
    in_parts = (1, 10)
    if arguments.quick:
        arguments.rows = 20_000
        arguments.runs = 1
        arguments.seconds = 0.5
        writers = (2,)
        in_parts = (2,)
    right = True
    if arguments.only != "transactions":
        right &= landing(arguments.rows, arguments.runs, in_parts)
    if arguments.only != "landing":
        right &= transactions(arguments.seconds, writers)
    print("each row that was landed is there once" if right else "WRONG: see above")
    return 0 if right else 1


if __name__ == "__main__":
    if shutil.disk_usage(tempfile.gettempdir()).free < 2 << 30:
        sys.exit("2 GB of free disk are needed; TMPDIR names another place")
    sys.exit(main())
