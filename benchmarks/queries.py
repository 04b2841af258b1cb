"""Compare typical queries over 20 million readings with DuckDB on the same Parquet files.

    python benchmarks/queries.py [--readings 20000000] [--runs 15] [--dir DIR]
    python benchmarks/queries.py --quick

Both keep their connection open. Each query runs on Edgewater and then on DuckDB, and ratios are taken between these
adjacent runs. Edgewater looks up the newest snapshot every time. "After a commit" is the first query on a new snapshot,
with a text that has not been checked yet. Its ratio is to the same query when it is repeated at once.
`--dir` keeps the lake for the next run.

The exit status is 1 if the results differ. The run needs 0.5 GB of disk.
"""

import argparse
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import duckdb
import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.fleet import INTERVAL_S, START_S, Fleet, make_fleet
from benchmarks.support.measure import median, row

DEVICES = 1000
DAYS_BEFORE = 70
COMMITS = 7
_WIDE = """(SELECT device, ts, max(value) FILTER (name = 'humidity') AS humidity,
    max(value) FILTER (name = 'temperature') AS temperature FROM readings GROUP BY device, ts)"""


def questions(fleet: Fleet) -> dict[str, str]:
    """Return the SQL for each question, over `readings` and `wide`."""
    end_s = START_S + fleet.each * INTERVAL_S
    device = f"device = '{fleet.name(fleet.devices // 2)}'"

    def of(table: str, what: str, seconds: int) -> str:
        since = datetime.fromtimestamp(end_s - seconds, UTC)
        return f"SELECT {what} FROM {table} WHERE {device} AND ts >= '{since:%Y-%m-%d %H:%M:%S}+00'"  # noqa: S608

    minute = "time_bucket(INTERVAL 1 MINUTE, ts) AS minute, avg(value) AS mean"
    return {
        "one device's hour": of("readings", "ts, value", 3600) + " ORDER BY ts",
        "its day, by minute": of("readings", minute, 86_400) + " GROUP BY minute ORDER BY minute",
        "its day": of("readings", "ts, name, value", 86_400) + " ORDER BY ts, name",
        "its day, wide": of("wide", "ts, humidity, temperature", 86_400) + " ORDER BY ts",
        "each device's last value": "SELECT device, arg_max(value, ts) AS last FROM readings GROUP BY ALL ORDER BY ALL",
        "how many rows": "SELECT count(*) AS rows FROM readings",
    }


def time_query(ask: Callable[[], pa.Table]) -> tuple[float, float, pa.Table]:
    """Return the CPU time and the elapsed time in milliseconds, and the result."""
    began_s = time.perf_counter()
    cpu_s = time.process_time()
    answer = ask()
    return (time.process_time() - cpu_s) * 1000, (time.perf_counter() - began_s) * 1000, answer


def after_a_commit(here: lake.Lake, sql: str) -> tuple[float, float]:
    """Return the CPU milliseconds of the first query on a new snapshot, and their ratio to those of a repeated one."""
    ts = pa.array([START_S * 1_000_000], pa.timestamp("us", tz="UTC"))
    here.commit({"readings": pa.table({"ts": ts, "device": ["new"], "name": ["temperature"], "value": [20.0]})})
    new_sql = f"{sql} -- {time.monotonic_ns()}"
    first_ms = time_query(lambda: here.query(new_sql).arrow())[0]
    repeated_ms = time_query(lambda: here.query(new_sql).arrow())[0]
    return first_ms, first_ms / repeated_ms


def compare_queries(here: lake.Lake, fleet: Fleet, runs: int) -> bool:
    """Print the table, and return True if both give the same results."""
    connection = duckdb.connect()
    connection.execute("SET TimeZone = 'UTC'")
    files = here.snapshot().files("readings")
    connection.execute(f"CREATE VIEW readings AS FROM read_parquet({files})")
    connection.execute(f"CREATE VIEW wide AS FROM {_WIDE}")
    right = True
    figures = {}
    for name, sql in questions(fleet).items():
        pairs = []
        for number in range(runs + 1):
            ours = time_query(lambda sql=sql: here.query(sql).arrow())  # type: ignore[misc]
            theirs = time_query(lambda sql=sql: connection.sql(sql).to_arrow_table())  # type: ignore[misc]
            if not ours[2].num_rows or ours[2].to_pylist() != theirs[2].to_pylist():
                print(f"WRONG: {name}: {ours[2]} is not {theirs[2]}")
                right = False
            if number:
                pairs.append((*ours[:2], *theirs[:2]))
        cpu, wall, their_cpu, their_wall = (median(column) for column in zip(*pairs, strict=True))
        cpu_ratio, wall_ratio = (median(pair[at] / pair[at + 2] for pair in pairs) for at in (0, 1))
        figures[name] = cpu, their_cpu, cpu_ratio, wall, their_wall, wall_ratio
    print(
        row(
            f"{fleet.readings:,} readings", "CPU ms", "DuckDB's", "ratio", "ms", "DuckDB's", "ratio",
            "CPU ms after a commit", "ratio to a repeated query",
        )
    )  # fmt: skip
    print(row(*["---"] * 9))
    for name, sql in questions(fleet).items():
        commits = [after_a_commit(here, sql) for _ in range(COMMITS)]
        print(row(name, *figures[name], *map(median, zip(*commits, strict=True))))
    return right


def main() -> int:
    """Make the lake where there is none, ask, and say whether the answers were right."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--readings", type=int, default=20_000_000)
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("--dir", type=Path, help="the lake's folder, made where there is none")
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    fleet = Fleet(DEVICES, max(360, arguments.readings // DEVICES), DAYS_BEFORE)
    if arguments.quick:
        fleet = Fleet(10, 360, 1)
        arguments.runs = 2
    directory = arguments.dir or Path(tempfile.mkdtemp(prefix="edgewater-bench-"))
    try:
        if not (directory / "lake.json").exists():
            make_fleet(directory, fleet)
        with lake.open(directory) as here:
            right = compare_queries(here, fleet, arguments.runs)
        print("\nboth answer the same" if right else "\nWRONG: see above")
    finally:
        if arguments.dir is None:
            shutil.rmtree(directory, ignore_errors=True)
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
