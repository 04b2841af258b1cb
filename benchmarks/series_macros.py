"""Measure the series macros beside those of an earlier release, and a query of one day as the lake gets older.

    python benchmarks/series_macros.py [--release a9dbad88] [--years 8] [--runs 5] [--quick]

Each query runs in a new process, on a lake with ten series that have a reading every five minutes. The figure is the
lowest CPU time of the runs, without the process's start. The exit status is 1 if results differ.
"""

from __future__ import annotations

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
from benchmarks.support.measure import row
from tests.support.services.released_wheels import unpacked_release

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


def write_lake(directory: Path, months: int) -> Path:
    """Write a file for each of the last `months` of 30 days before 2026."""
    with lake.open(directory, create=True) as opened, duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'UTC'")
        for first in range(-months * STEPS_PER_MONTH, 0, STEPS_PER_MONTH):
            rows = connection.sql(READINGS, params=[first, first + STEPS_PER_MONTH]).to_arrow_table()
            opened.commit({"readings": rows})
    return directory


def compare(macro: str, arguments: str, sides: Sequence[tuple[Path, Path]], runs: int) -> None:
    """Print the CPU time of a call on two sides, each of which is the packages' folder and a lake."""
    rows, _, options = arguments.partition(",")
    sql = f"SELECT sum({COLUMNS[macro]}) AS total FROM {macro}({COUNTERS.get(rows, rows)},{options})"  # noqa: S608 - constants
    times_s: list[list[float]] = [[], []]
    for _ in range(runs):
        totals = []
        for (source, directory), samples_s in zip(sides, times_s, strict=True):
            command = [sys.executable, "-P", "-c", MEASURE, str(directory), sql]
            output = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(source)})
            cpu_s, total = json.loads(output)
            samples_s.append(cpu_s)
            totals.append(total)
        if not math.isclose(*totals):
            sys.exit(f"the results of {sql} differ: {totals}")

    first_s, second_s = map(min, times_s)
    label = f"`{macro}({arguments.replace(DAY, '...')})`"
    print(row(label, f"{first_s:.2f}", f"{second_s:.2f}", f"{first_s / second_s:.2f}"), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default="a9dbad88", help="the commit with which this code is compared")
    parser.add_argument("--years", type=int, default=8, help="the age of the older lake")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="small lakes and one window, to see that it works")
    arguments = parser.parse_args()
    young_months, old_months, runs = (1, 2, 1) if arguments.quick else (6, 12 * arguments.years, arguments.runs)
    windows = WINDOWS[:1] if arguments.quick else WINDOWS

    with tempfile.TemporaryDirectory() as folder:
        young = write_lake(Path(folder, "young"), young_months)
        versions = [(ROOT, young), (unpacked_release(arguments.release), young)]
        print(row(f"all of {young_months} months", "CPU s", f"{arguments.release}, CPU s", "ratio"))
        print(row(*["---"] * 4))
        for macro in ("resample", "time_weighted_avg"):
            for window in windows:
                compare(macro, f"readings, {window}", versions, runs)
        for counter in COUNTERS:
            for window in windows[:2]:
                compare("counter_increase", f"{counter}, {window}", versions, runs)

        ages = [(ROOT, write_lake(Path(folder, "old"), old_months)), (ROOT, young)]
        print()
        print(row("one day", f"of {old_months} months, CPU s", f"of {young_months} months, CPU s", "ratio"))
        print(row(*["---"] * 4))
        for macro in COLUMNS:
            compare(macro, f"readings_all, {DAY}", ages, runs)
    print("each pair has the same result")


if __name__ == "__main__":
    main()
