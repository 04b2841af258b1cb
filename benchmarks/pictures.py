"""Measure the compaction of a table of pictures, and a query for one of them.

    python benchmarks/pictures.py [--pictures 10000]
    python benchmarks/pictures.py --quick

Ten cameras take pictures of 200 kB, which are committed in files of 2 MB, as a worker does. A table of 1,000 and one of
10,000 are each compacted and then queried. Each step is a process of its own. The exit status is 1 if a picture has
changed, or if compaction needs more than MEMORY_BYTES_MAX.
"""

import argparse
import hashlib
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import median, row

PICTURE_BYTES = 200_000
CAMERAS = 10
MEMORY_BYTES_MAX = 256 * 2**20
"""The memory limit of maintenance. Here it is applied to the whole process, with Python and its libraries."""


def write_pictures(folder: Path, count: int) -> None:
    """Commit `count` pictures, each with its digest."""
    # A child's peak memory includes that of its parent, so only the children import these.
    import pyarrow as pa

    import lake

    with lake.open(folder, create=True) as here:
        for start in range(0, count, CAMERAS):
            numbers = range(start, start + CAMERAS)
            photos = [os.urandom(PICTURE_BYTES) for _ in numbers]
            rows = {
                "ts": pa.array([1_790_000_000_000_000 + number for number in numbers], pa.timestamp("us", tz="UTC")),
                "device": [f"camera-{number % CAMERAS}" for number in numbers],
                "photo": photos,
                "digest": [hashlib.sha256(photo).hexdigest() for photo in photos],
            }
            here.commit({"photos": pa.table(rows)})


def read_one_picture(folder: Path) -> None:
    """Print the median time of five queries for one picture each."""
    import lake

    sql = "SELECT photo, digest FROM photos WHERE device = ? AND ts = make_timestamptz(?::BIGINT)"
    times_ms = []
    with lake.open(folder) as here:
        for number in (3, 14, 25, 56, 97):
            started_s = time.perf_counter()
            (picture,) = here.query(sql, [f"camera-{number % CAMERAS}", 1_790_000_000_000_000 + number]).dicts()
            times_ms.append(1000 * (time.perf_counter() - started_s))
            if hashlib.sha256(picture["photo"]).hexdigest() != picture["digest"]:
                sys.exit("the query returned another picture")
        print(f"{median(times_ms):.0f} ms a query")


def check_pictures(folder: Path, count: int) -> None:
    """Exit with status 1 unless the lake has `count` different pictures with the right digests, and no others."""
    import lake

    sql = "SELECT count(*) AS rows, count(DISTINCT digest) FILTER (sha256(photo) = digest) AS whole FROM photos"
    with lake.open(folder) as here:
        if here.query(sql).dicts() != [{"rows": count, "whole": count}]:
            sys.exit("the pictures differ")


def call(function: str, folder: Path, *numbers: int) -> list[str]:
    """Return the command that calls a function of this file in a new process."""
    code = (
        f"import pathlib, runpy; runpy.run_path({__file__!r})[{function!r}](pathlib.Path({str(folder)!r}), *{numbers})"
    )
    return [sys.executable, "-c", code]


def measure_process(name: str, command: list[str]) -> int:
    """Run `command`, print its CPU time, peak memory and last line, and return the peak in bytes."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        output = process.stdout.read()
        _, status, used = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"{name} failed")
    print(row(name, used.ru_utime + used.ru_stime, used.ru_maxrss * 1024 / 1e6, output.splitlines()[-1]), flush=True)
    return used.ru_maxrss * 1024


def main() -> int:
    """Measure each step, and check the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pictures", type=int, default=10_000, help="a multiple of 10 from 100; 10,000 are 2 GB")
    parser.add_argument("--quick", action="store_true", help="100 and 200 pictures")
    arguments = parser.parse_args()
    print(row("", "CPU s", "peak MB", "result"), row(*["---"] * 4), sep="\n", flush=True)
    peaks = []
    for count in (100, 200) if arguments.quick else (1000, arguments.pictures):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name) / "lake"
            subprocess.run(call("write_pictures", folder, count), check=True)
            maintain = [sys.executable, "-m", "edgewater", "lake", "maintain", "--once", "--dir", str(folder)]
            peaks.append(measure_process(f"compact {count:,} pictures", maintain))
            measure_process(f"read one of {count:,}", call("read_one_picture", folder))
            subprocess.run(call("check_pictures", folder, count), check=True)
    print("every picture has its digest")
    if max(peaks) > MEMORY_BYTES_MAX:
        print(f"WRONG: compaction needed {max(peaks) / 1e6:.0f} MB, and the limit is {MEMORY_BYTES_MAX / 1e6:.0f} MB")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
