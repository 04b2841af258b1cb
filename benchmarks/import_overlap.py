"""Measure `edgewater import` of a file whose readings the lake has already received live.

    python benchmarks/import_overlap.py --rows 100000
    python benchmarks/import_overlap.py --quick

`agent replay` sends the file first, and stands in for a device. The results are the CPU seconds and the peak memory of
the importing process. The exit status is 1 if a reading is missing or stored twice.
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
from benchmarks.table_files import VALUES, written
from edgewater.system.status_file import read_status
from tests.support.processes import edgewater
from tests.support.services.running_stack import Running
from tests.support.wait import until

TIMEOUT_S = 600


def measure_command(*words: str | Path) -> tuple[float, float]:
    """Run a command, and return its CPU seconds and its peak memory in MB."""
    with subprocess.Popen(edgewater(*words, "--timeout-s", str(TIMEOUT_S)), stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"edgewater {words[0]} failed")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1e3


def count_readings(stack: Running) -> int:
    """Query in another process, because a child's peak memory starts at that of its parent."""
    command = edgewater("query", "SELECT count(*) FROM readings", "--format", "csv", "--dir", stack.directory)
    return int(subprocess.check_output(command).split()[-1])


def measure_imports(stack: Running, path: Path, rows: int) -> bool:
    """Print the cost of each case, and return True if the lake has the right number of readings."""

    def measure(case: str, device: str) -> None:
        print(row(case, *measure_command("import", path, "--device", device, "--dir", stack.directory)), flush=True)

    def wait_for_readings(count: int) -> None:
        until(lambda: count_readings(stack) >= count, TIMEOUT_S, f"{count} readings", poll_s=2)

    written(path, rows)
    broker = str((read_status(stack.directory / "run", "up") or {})["mqtt_url"])
    measure_command(
        "agent",
        "replay",
        path,
        "--device",
        "meter",
        "--time",
        "time",
        "--mqtt",
        broker,
        "--dir",
        path.parent / "replay",
    )
    wait_for_readings(rows * len(VALUES))
    print("| import | CPU-s | peak MB |\n|---|---|---|")
    measure("all readings are live", "meter")
    written(path, rows + 1)
    measure("one row is appended to that file", "meter")
    path = path.rename(path.with_name("other.csv"))
    measure("no reading is live", "other")
    expected = 2 * (rows + 1) * len(VALUES)
    wait_for_readings(expected)
    return count_readings(stack) == expected


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--quick", action="store_true", help="a thousand rows")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        stack = Running(Path(folder) / "data", "--mqtt-port", "0")
        try:
            is_right = measure_imports(
                stack.start(), Path(folder) / "meter.csv", 1000 if arguments.quick else arguments.rows
            )
        finally:
            stack.product.kill()
    print("right: each reading is stored once" if is_right else "WRONG: readings are stored twice")
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
