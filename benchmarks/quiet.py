"""Measure the disk writes, CPU use and memory of `edgewater up` under light load.

    python benchmarks/quiet.py [--rates 0 10 1000] [--seconds 300] [--after 1100]
    python benchmarks/quiet.py --json [--rates 10 200] [--seconds 300] [--after 30]
    python benchmarks/quiet.py --quick

One function produces the given number of readings per second. At 0 it is still called but returns nothing. As root, all
data is on a 1 GiB ext4 loop device whose counters include the journal. Otherwise only the processes' own writes are
counted. Measurement starts after 1100 s, when the spool's write-ahead log has reached its full size. The output shows
GB per day, new lake files per hour, CPU use and memory.

With `--json`, the readings come through a mapping instead: 200 devices publish one-reading JSON messages with QoS 1, at
random times.

The exit status is 1 if the lake has fewer rows than were produced.
"""

import argparse
import contextlib
import json
import math
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.flash_writes import disk
from benchmarks.support.measure import group_usage, row
from edgewater.status.status_file import read_status
from edgewater_server.status.reader import read_status_files
from tests.support.data.lake_rows import landed_rows
from tests.support.wait import until

ROOT = Path(__file__).resolve().parents[1]
IMAGE_BYTES = 1 << 30
FUNCTION = """
from edgewater import every

@every(1)
def boiler():
    return {{f"sensor_{{number}}": 20.5 + number for number in range({rate})}} or None
"""
DEVICES = 200
MAPPING = """
[[mappings]]
name = "sensors"
topic = "sensors/+"
device = "{1}"
"""


@contextlib.contextmanager
def run_up(python: str, folder: Path, *arguments: str) -> Iterator[int]:
    """Run `edgewater up` on `folder`/data, and provide its pid."""
    command = [python, "-m", "edgewater.cli.main", "up", *arguments, "--dir", str(folder / "data"), "--mqtt-port", "0"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=environment) as stack:
        try:
            yield stack.pid
        finally:
            stack.send_signal(signal.SIGINT)
            stack.wait(60)


@contextlib.contextmanager
def publish_json(directory: Path, rate: int) -> Iterator[None]:
    """Wait until the stack runs, then publish `rate` messages a second at random times."""
    until(lambda: (read_status(directory / "run", "up") or {}).get("state") == "running", 180, "the start")
    client = Client(CallbackAPIVersion.VERSION2)
    stopping = threading.Event()
    generator = random.Random(1)
    client.connect("127.0.0.1", read_status_files(directory)[0]["mqtt"].port)
    client.loop_start()

    def send() -> None:
        due_s = time.monotonic()
        while rate and not stopping.wait((due_s := due_s + generator.expovariate(rate)) - time.monotonic()):
            payload = json.dumps({"temperature": round(generator.gauss(20, 3), 1)})
            client.publish(f"sensors/room-{generator.randrange(DEVICES)}", payload, qos=1)

    sender = threading.Thread(target=send)
    sender.start()
    try:
        yield
    finally:
        stopping.set()
        sender.join()
        client.disconnect()


def measure(python: str, rate: int, seconds: float, after_s: float, *, as_json: bool) -> bool:
    """Print the figures for one rate, and return True if all rows reached the lake."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, disk(Path(name), IMAGE_BYTES) as volume:
        folder, written = volume
        (folder / "boiler.py").write_text(FUNCTION.format(rate=rate))
        place = folder / "data" / "lake"
        (folder / "site.toml").write_text(MAPPING)
        with (
            run_up(python, folder, *(["--config", "site.toml"] if as_json else ["boiler.py"])) as pid,
            publish_json(folder / "data", rate) if as_json else contextlib.nullcontext(),
        ):
            until(lambda: (place / "lake.json").exists() and (not rate or landed_rows(place) > 0), 60, "rows")
            time.sleep(after_s)
            rows = landed_rows(place)
            files = _files(place)
            before = written()
            usage = group_usage(pid)
            began_s = time.monotonic()
            time.sleep(seconds)
            after = written()
            used = group_usage(pid)
            took_s = time.monotonic() - began_s
            landed = landed_rows(place) - rows
            more = _files(place) - files
    gb = (after.bytes - before.bytes) / took_s * 86_400 / 1e9
    cpu = (used.cpu_s - usage.cpu_s) / took_s * 100
    print(row(rate, gb, gb * 1e9 / 86_400 / 1000, more / took_s * 3600, cpu, used.pss_mb), flush=True)
    # The number of messages at random times varies by its square root.
    return landed >= rate * (took_s - 5) - (4 * math.sqrt(rate * took_s) if as_json else 0)


def _files(place: Path) -> int:
    return sum(len(names) for _, _, names in os.walk(place))


def main() -> int:
    """Print a row for each rate."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rates", type=int, nargs="+")
    parser.add_argument("--json", action="store_true", help="send the readings as JSON messages through a mapping")
    parser.add_argument("--seconds", type=float, help="how long it is measured")
    parser.add_argument("--after", type=float, help="seconds before it is measured")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs the stack")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        seconds = 5.0
        after_s = 5.0
    else:
        seconds = 300.0
        after_s = 1100.0
    after_s = min(after_s, 30.0) if arguments.json else after_s
    times = arguments.seconds or seconds, after_s if arguments.after is None else arguments.after

    print(row("readings/s", "GB a day", "kB/s", "files an hour", "CPU, % of a core", "PSS MB"))
    print(row(*["---"] * 6))
    default_rates = [10, 200] if arguments.json else [0, 10, 1000]
    rates = [10] if arguments.quick else arguments.rates or default_rates
    landed = [measure(arguments.python, rate, *times, as_json=arguments.json) for rate in rates]
    if not all(landed):
        print("WRONG: fewer rows landed than were produced")
        return 1
    print("\nall rows landed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
