"""Measure how long the embedded Kafka server takes to start after SIGKILL, by amount of stored data.

    python benchmarks/log_restart.py                        # 0.1, 1 and 10 GB, 8 partitions
    python benchmarks/log_restart.py --gb 0.2 2 --partitions 64

A process appends through the real store until it reaches the size and is killed mid-append. The files are evicted from
the page cache unless `--warm` is given. The output shows the seconds until the server listens (without Python's
startup), bytes scanned, peak memory and the number of segments.

The benchmark fails if synced records are missing. It needs `--gb` of disk space in `--dir`.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from edgewater.system.clock import SystemClock
from edgewater_server.log_server.group_commit import GroupCommitter
from edgewater_server.log_server.maintenance import LogMaintenance
from edgewater_server.log_server.settings import LogSettings
from edgewater_server.log_server.store import LogStore
from tests.support.services.servers import EmbeddedLog
from tests.unit.edgewater_server.log_server.log_records import make_batch

ROUND_BYTES = 32 * 1024 * 1024


async def append(directory: Path, size: int, partitions: int, batch_bytes: int) -> None:
    """Append until `size` bytes are there, say how many are synced, and go on until killed."""
    loop = asyncio.get_running_loop()
    durability = GroupCommitter(loop)
    settings = LogSettings(dir=directory, message_bytes_max=2 * batch_bytes)
    value = os.urandom(batch_bytes)
    with LogStore(settings, durability) as store:
        store.create_topic("t", partitions, {})
        caring = loop.create_task(LogMaintenance(store, settings, SystemClock()).run())
        number = 0
        has_reported = False
        while True:
            since = store.usage.bytes
            while store.usage.bytes - since < ROUND_BYTES:
                batch = make_batch([value], producer=number % partitions, epoch=0, sequence=number // partitions)
                store.append("t", number % partitions, batch, 0)
                number += 1
            if has_reported:
                await asyncio.sleep(0)
                continue
            await durability.drain()
            if caring.done():
                caring.result()
            if store.usage.bytes >= size:
                print(store.usage.bytes, flush=True)
                has_reported = True


def fill(directory: Path, size: int, partitions: int, batch_bytes: int) -> tuple[int, float]:
    """Bytes that were synced when the writer was killed, and the seconds it took."""
    began_s = time.monotonic()
    arguments = [directory, size, partitions, batch_bytes]
    command = [sys.executable, __file__, "--append", *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as writer:
        assert writer.stdout is not None
        synced = int(writer.stdout.readline())
        writer.kill()
    return synced, time.monotonic() - began_s


def drop_pages(directory: Path) -> None:
    """Write the log's files to the disk and take them out of the page cache."""
    for path in directory.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.fdatasync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def peak_mb(pid: int) -> float:
    """The largest resident memory of a process."""
    text = Path(f"/proc/{pid}/status").read_text()
    return int(text.split("VmHWM:")[1].split()[0]) / 1024


def measure(size: int, options: argparse.Namespace) -> None:
    """One line of the table."""
    with tempfile.TemporaryDirectory(dir=options.dir, prefix="edgewater-restart-") as name:
        directory = Path(name)
        synced, written_s = fill(directory / "log", size, options.partitions, options.batch_kib * 1024)
        if not options.warm:
            drop_pages(directory / "log")
        segments = sum(1 for _ in directory.glob("log/*/*.log"))
        with EmbeddedLog(directory / "log", directory / "run") as log:
            status = log.status()
            assert status["bytes"] >= synced, f"{status['bytes']} bytes are there, {synced} were synced"
            print(
                f"{size / 1e9:8.2f} {segments:9d} {written_s:8.1f} {status['start_s']:8.3f} "
                f"{status['bytes_scanned'] / 1e6:11.1f} {peak_mb(log.pid):8.1f}",
                flush=True,
            )


def main() -> None:
    """The table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--gb", type=float, nargs="+", default=[0.1, 1.0, 10.0], help="sizes of the log, in 10^9 bytes")
    parser.add_argument("--partitions", type=int, default=8)
    parser.add_argument("--batch-kib", type=int, default=256)
    parser.add_argument("--dir", default=None, help="where to put the log; default: the temporary directory")
    parser.add_argument("--warm", action="store_true", help="leave the files in the page cache")
    parser.add_argument("--append", nargs=4, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.append:
        directory, *numbers = options.append
        asyncio.run(append(Path(directory), *map(int, numbers)))
    how = "warm" if options.warm else "cold"
    print(f"restart after kill -9, {how}, {options.partitions} partitions, batches of {options.batch_kib} KiB")
    print("      GB  segments  written s  start s  scanned MB  peak MB")
    for size in options.gb:
        measure(int(size * 1e9), options)


if __name__ == "__main__":
    main()
