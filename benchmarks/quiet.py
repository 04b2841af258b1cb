"""Measure the disk writes, CPU use and memory of `edgewater up` under light load.

    python benchmarks/quiet.py [--rates 0 10 1000] [--seconds 300] [--after 1100]
    python benchmarks/quiet.py --quick

One function produces the given number of readings per second. At 0 it is still called but returns nothing. As root, all
data is on a 1 GiB ext4 loop device whose counters include the journal. Otherwise only the processes' own writes are
counted. Measurement starts after 1100 s, when the spool's write-ahead log has reached its full size. The output shows
GB per day, new lake files per hour, CPU use and memory.

The exit status is 1 if the lake has fewer rows than the function produced.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.flash_writes import disk
from benchmarks.measure import group_usage, row
from tests.kit.lake_rows import landed_rows
from tests.kit.wait import until

IMAGE_BYTES = 1 << 30
FUNCTION = """
from edgewater import every

@every(1)
def boiler():
    return {{f"sensor_{{number}}": 20.5 + number for number in range({rate})}} or None
"""


def measure(rate: int, seconds: float, after_s: float) -> bool:
    """Print the row of one rate; whether all rows landed."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, disk(Path(name), IMAGE_BYTES) as found:
        folder, written = found
        (folder / "boiler.py").write_text(FUNCTION.format(rate=rate))
        command = [sys.executable, "-m", "edgewater.cli.main", "up", "boiler.py", "--dir", str(folder / "data")]
        environment = {**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[1])}
        place = folder / "data" / "lake"
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=environment) as stack:
            try:
                until(lambda: (place / "lake.json").exists() and (not rate or landed_rows(place) > 0), 60, "rows")
                time.sleep(after_s)
                rows, files = landed_rows(place), _files(place)
                before, usage, began_s = written(), group_usage(stack.pid), time.monotonic()
                time.sleep(seconds)
                after, used, took_s = written(), group_usage(stack.pid), time.monotonic() - began_s
                landed, more = landed_rows(place) - rows, _files(place) - files
            finally:
                stack.send_signal(signal.SIGINT)
                stack.wait(60)
    gb = (after.bytes - before.bytes) / took_s * 86_400 / 1e9
    cpu = (used.cpu_s - usage.cpu_s) / took_s * 100
    print(row(rate, gb, gb * 1e9 / 86_400 / 1000, more / took_s * 3600, cpu, used.pss_mb), flush=True)
    return landed >= rate * (took_s - 5)


def _files(place: Path) -> int:
    return sum(len(names) for _, _, names in os.walk(place))


def main() -> int:
    """A row for each rate."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rates", type=int, nargs="+", default=[0, 10, 1000])
    parser.add_argument("--seconds", type=float, default=300)
    parser.add_argument("--after", type=float, default=1100, help="seconds before it is measured")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rates, arguments.seconds, arguments.after = [10], 5.0, 5.0
    print(row("readings/s", "GB a day", "kB/s", "files an hour", "CPU, % of a core", "PSS MB"))
    print(row(*["---"] * 6))
    landed = [measure(rate, arguments.seconds, arguments.after) for rate in arguments.rates]
    if not all(landed):
        print("WRONG: fewer rows landed than the function gave")
        return 1
    print("\nall rows landed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
