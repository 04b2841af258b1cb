"""Measure the series macros beside those of an earlier release, and a query of one day as the lake gets older.

    python benchmarks/series_macros.py [--release COMMIT] [--years 8] [--runs 5] [--quick]
    python benchmarks/series_macros.py --only first

Each query runs in a new process, on a lake with ten series that have a reading every five minutes. Its CPU time does
not include the process's start. The exit status is 1 if results differ.

first   The fixed cost of calling one macro, on an hour's readings: in the process's first such query, and again in a
        new DuckDB instance, as a service needs one after a commit. The figures are medians of alternating pairs.
large   Queries of many readings. The figure is the lowest of the runs.
"""

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import duckdb

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import median, row
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release

ROOT = Path(__file__).resolve().parents[1]
STEPS_PER_MONTH = 30 * 24 * 12
READINGS = """
    SELECT TIMESTAMPTZ '2026-01-01 00:00Z' + to_seconds(step * 300 + number) AS ts, 'd' || number AS device,
        'level' AS name, ((step + 10_000_000) // 12)::DOUBLE AS value, 1::BIGINT AS epoch, step + 10_000_000 AS seq,
        0 AS "row"
    FROM range(?, ?) steps(step), range(10) devices(number) ORDER BY device, ts
"""
COLUMNS = {
    "resample": "value",
    "time_weighted_avg": "mean",
    "counter_increase": "increase",
    "time_in_state": "duration_s",
}
WINDOWS = ("'1 hour'", "'1 day', timezone := 'Europe/Berlin'", "'1 day', 'linear', timezone := 'Europe/Berlin'")
DAY = "'1 hour', since := '2025-12-30 00:00Z', until := '2025-12-31 00:00Z'"
COUNTERS = {
    "rising": "(SELECT * REPLACE (seq::DOUBLE AS value) FROM readings)",
    "reset_daily": "(SELECT * REPLACE ((seq % 288)::DOUBLE AS value) FROM readings)",
    "reset_hourly": "(SELECT * REPLACE ((seq % 12)::DOUBLE AS value) FROM readings)",
    "last_day": "(FROM readings WHERE ts >= '2025-12-31 00:00Z')",
}
MEASURE = """
import json, sys, time
import lake

with lake.open(sys.argv[1]) as opened:
    opened.query("SELECT 1").dicts()
    started_s = time.process_time()
    [result] = opened.query(sys.argv[2]).dicts()
    print(json.dumps([time.process_time() - started_s, result["total"]]))
"""
FIRST_QUERIES = {
    "hop": "SELECT sum(value) FROM hop(readings, INTERVAL 1 HOUR, INTERVAL 2 HOUR)",
    **{macro: f"SELECT sum({column}) FROM {macro}(readings, '5 min')" for macro, column in COLUMNS.items()},  # noqa: S608 - constants
}
MEASURE_FIRST = """
import json, sys, time
import lake
from lake.query.connection_cache import close_cached_databases

times_ms = []
with lake.open(sys.argv[1]) as opened:
    for attempt in range(2):
        close_cached_databases()
        opened.query(f"SELECT count(*) + {attempt} FROM readings").dicts()
        started_s = time.process_time()
        [result] = opened.query(sys.argv[2]).dicts()
        times_ms.append((time.process_time() - started_s) * 1000)
print(json.dumps([*times_ms, *result.values()]))
"""


def write_lake(directory: Path, files: int, steps: int = STEPS_PER_MONTH) -> Path:
    """Write the last files before 2026, each with that many `steps` of five minutes."""
    with lake.open(directory, create=True) as opened, duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'UTC'")
        for first in range(-files * steps, 0, steps):
            rows = connection.sql(READINGS, params=[first, first + steps]).to_arrow_table()
            opened.commit({"readings": rows})
    return directory


def run_script(script: str, source: Path, directory: Path, sql: str) -> list[float]:
    """Return the numbers that `script` prints when it runs with the packages in `source`."""
    command = [sys.executable, "-P", "-c", script, str(directory), sql]
    numbers: list[float] = json.loads(subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(source)}))
    return numbers


def compare(macro: str, arguments: str, sides: Sequence[tuple[Path, Path]], runs: int) -> None:
    """Print the CPU time of a call on two sides, each of which is the packages' folder and a lake."""
    rows, _, options = arguments.partition(",")
    sql = f"SELECT sum({COLUMNS[macro]}) AS total FROM {macro}({COUNTERS.get(rows, rows)},{options})"  # noqa: S608 - constants
    times_s: list[list[float]] = [[], []]
    for _ in range(runs):
        totals = []
        for (source, directory), samples_s in zip(sides, times_s, strict=True):
            cpu_s, total = run_script(MEASURE, source, directory, sql)
            samples_s.append(cpu_s)
            totals.append(total)
        if not math.isclose(*totals):
            sys.exit(f"the results of {sql} differ: {totals}")

    first_s, second_s = map(min, times_s)
    label = f"`{macro}({arguments.replace(DAY, '...')})`"
    print(row(label, f"{first_s:.2f}", f"{second_s:.2f}", f"{first_s / second_s:.2f}"), flush=True)


def measure_first_queries(folder: Path, release: str, runs: int) -> None:
    directory = write_lake(folder / "hour", 1, steps=12)
    print(row("CPU ms", "first query", release, "ratio", "in a new instance", release, "ratio"))
    print(row(*["---"] * 7))
    for macro, sql in FIRST_QUERIES.items():
        current, released = [], []
        for _ in range(runs):
            current.append(run_script(MEASURE_FIRST, ROOT, directory, sql))
            released.append(run_script(MEASURE_FIRST, unpacked_release(release), directory, sql))
            if not math.isclose(current[-1][-1], released[-1][-1]):
                sys.exit(f"the results of {sql} differ: {current[-1][-1]} and {released[-1][-1]}")

        cells = []
        for attempt in range(2):
            current_ms = [numbers[attempt] for numbers in current]
            released_ms = [numbers[attempt] for numbers in released]
            ratios = [ours / theirs for ours, theirs in zip(current_ms, released_ms, strict=True)]
            cells += [median(current_ms), median(released_ms), median(ratios)]
        print(row(f"`{macro}`", *cells), flush=True)
    print()


def measure_large_queries(folder: Path, release: str, years: int, runs: int, *, is_quick: bool) -> None:
    young_months, old_months = (1, 2) if is_quick else (6, 12 * years)
    windows = WINDOWS[:1] if is_quick else WINDOWS

    young = write_lake(folder / "young", young_months)
    versions = [(ROOT, young), (unpacked_release(release), young)]
    print(row(f"all of {young_months} months", "CPU s", f"{release}, CPU s", "ratio"))
    print(row(*["---"] * 4))
    for macro in ("resample", "time_weighted_avg"):
        for window in windows:
            compare(macro, f"readings, {window}", versions, runs)
    for counter in COUNTERS:
        for window in windows[:2]:
            compare("counter_increase", f"{counter}, {window}", versions, runs)

    ages = [(ROOT, write_lake(folder / "old", old_months)), (ROOT, young)]
    print()
    print(row("one day", f"of {old_months} months, CPU s", f"of {young_months} months, CPU s", "ratio"))
    print(row(*["---"] * 4))
    for macro in COLUMNS:
        compare(macro, f"readings_all, {DAY}", ages, runs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which this code is compared")
    parser.add_argument("--years", type=int, default=8, help="the age of the older lake")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--only", choices=("first", "large"))
    parser.add_argument("--quick", action="store_true", help="small lakes and one window, to see that it works")
    arguments = parser.parse_args()
    runs = 1 if arguments.quick else arguments.runs

    with tempfile.TemporaryDirectory() as folder:
        if arguments.only in (None, "first"):
            measure_first_queries(Path(folder), arguments.release, runs)
        if arguments.only in (None, "large"):
            measure_large_queries(Path(folder), arguments.release, arguments.years, runs, is_quick=arguments.quick)
    print("each pair has the same result")


if __name__ == "__main__":
    main()
