"""Compare the CPU time of the view `latest` for a large fleet with that of an earlier release.

    python benchmarks/latest.py [--release COMMIT] [--devices 20000] [--hours 24] [--runs 5] [--quick]

Each device has five readings, and sends them every 15 minutes at a time of its own. Each hour is one data file with a
summary. Both versions read the same lake, and take turns. The exit status is 1 if their results differ.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import duckdb

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import median, row
from lake.commits import open_commits
from lake.maintenance.file_replacement import MaintenanceContext, MaintenancePolicy
from lake.maintenance.report import MaintenanceReport
from lake.maintenance.summary_writer import SummaryWriter
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release

ROOT = Path(__file__).resolve().parents[1]
QUERIES = ("FROM latest", "FROM latest WHERE device = 'device-7'", "FROM latest WHERE name = 'reading-3'")
HOUR_OF_READINGS = """
    SELECT make_timestamptz((1767225600 + $hour * 3600 + quarter * 900) * 1000000 + (hash(number) % 900000000)::BIGINT)
            AS ts,
        'reading-' || reading AS name, (hash(number, reading, quarter, $hour) % 1000) / 10 AS value,
        'device-' || number AS device, 1::BIGINT AS epoch, $hour * 4 + quarter + 1 AS seq, reading::INT AS "row",
        ts + INTERVAL 1 SECOND AS received_at
    FROM range($devices) devices(number), range(5) readings(reading), range(4) quarters(quarter)
    ORDER BY device, name"""
MEASURE = """
import hashlib, json, sys, time
import edgewater

with edgewater.open(sys.argv[1]) as lake:
    lake.query("FROM latest WHERE device = ''")
    results = {}
    for sql in sys.argv[2:]:
        started_s = time.process_time()
        rows = lake.query(sql).arrow()
        cpu_s = time.process_time() - started_s
        rows = rows.sort_by([("device", "ascending"), ("name", "ascending")])
        results[sql] = {"cpu_s": cpu_s, "digest": hashlib.sha256(repr(rows.to_pydict()).encode()).hexdigest()}
print(json.dumps(results))
"""


def fill_lake(folder: Path, devices: int, hours: int) -> None:
    """Write the files and their summaries, but do not compact them, so that their number is known."""
    with lake.open(folder, create=True) as here, duckdb.connect() as connection:
        connection.execute("SET enable_progress_bar = false")
        for hour in range(hours):
            rows = connection.sql(HOUR_OF_READINGS, params={"hour": hour, "devices": devices})
            here.commit({"readings": rows.to_arrow_table()})

    with open_commits(folder) as commits:
        context = MaintenanceContext(
            commits.storage, commits.coordinator, commits.clock, MaintenancePolicy(), MaintenanceReport()
        )
        context.ownership.assign(None, (), is_leader=True)
        context.tables.refresh(lambda: None)
        writer = SummaryWriter(context)
        while writer.step():
            pass
        if len(commits.snapshot().summaries("readings")) != hours:
            sys.exit("not every file has a summary; give at least 5,000 devices")


def measure(source: Path, folder: Path) -> dict[str, dict[str, Any]]:
    """Return each query's CPU seconds and a digest of its result, from a process with the packages in `source`."""
    command = [sys.executable, "-c", MEASURE, str(folder), *QUERIES]
    output = subprocess.check_output(command, cwd=source, env={**os.environ, "PYTHONPATH": str(source)})
    return json.loads(output)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which this code is compared")
    parser.add_argument("--devices", type=int, default=20_000)
    parser.add_argument("--hours", type=int, default=24)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="a small lake, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.devices, arguments.hours, arguments.runs = 5000, 2, 1

    sources = (ROOT, unpacked_release(arguments.release))
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        fill_lake(Path(name), arguments.devices, arguments.hours)
        runs = [[measure(source, Path(name)) for source in sources] for _ in range(arguments.runs)]

    print(row("", "this code, CPU s", f"{arguments.release}, CPU s", "ratio"))
    print(row(*["---"] * 4))
    for sql in QUERIES:
        if any(current[sql]["digest"] != released[sql]["digest"] for current, released in runs):
            sys.exit(f"the results of {sql} differ")
        current_s = median(current[sql]["cpu_s"] for current, _ in runs)
        released_s = median(released[sql]["cpu_s"] for _, released in runs)
        print(row(f"`{sql}`", f"{current_s:.3f}", f"{released_s:.3f}", f"{current_s / released_s:.2f}"))
    print("each result equals the release's")


if __name__ == "__main__":
    main()
