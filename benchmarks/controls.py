"""Measure how long a tap takes to reach a plug, and what calm controls cost.

    python benchmarks/controls.py [--taps 14] [--seconds 15]
    python benchmarks/controls.py --only calm --seconds 300
    python benchmarks/controls.py --quick

Each part runs `edgewater up` with an alarm rule, a mapping for Tasmota plugs, and ten readings a second.

`local` taps On and Off in turn. The time runs from the console's call for a tap, which opens the lake and writes the
request, until the plug has the command. The browser's request is not included.

`remote` does the same with the lake on an S3 server. The stack has another temporary folder, so it learns of a request
as it would from another machine. The server is moto on loopback, so a real store's round trips must be added.

`calm` compares twenty plugs without controls, and with one confirmed control each. Every plug reports each 10 s.
It counts the CPU time of all processes, and the alarm service's commits and writes. Short runs are noisy.

The exit status is 1 if a plug misses a command, or gets one while it is calm.
"""

import argparse
import contextlib
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.quiet import FUNCTION
from benchmarks.s3_requests import ALARMS, LAKE
from benchmarks.support.footprint import read_cpu_s, read_dirtied_bytes
from benchmarks.support.measure import descendants, median, row
from edgewater.status.status_file import read_status
from edgewater_server.alarms.controls.requests import submit_request, wait_for_verdict
from edgewater_server.alarms.controls.tables import State, Verdict
from edgewater_server.alarms.controls.views import ControlView, list_controls
from edgewater_server.status.reader import open_stack_lake
from lake.tables.schema import ALARMS_JOB
from lake.transaction_log.records import Decision
from tests.support.services.moto_server import Moto, missing_moto
from tests.support.services.tasmota_plug import TASMOTA_MAPPING, TasmotaPlug, format_plug_control
from tests.support.wait import until

CALM_PLUGS = 20
REPORT_INTERVAL_S = 10.0
START_TIMEOUT_S = 180


class Site:
    """A running stack, and its plugs."""

    def __init__(self, directory: Path, pid: int, plugs: list[TasmotaPlug]) -> None:
        self.directory = directory
        self.pid = pid
        self.plugs = plugs

    def list_views(self) -> list[ControlView]:
        with open_stack_lake(self.directory) as lake:
            return list_controls(lake.snapshot())

    def tap(self, view: ControlView, value: str) -> None:
        with open_stack_lake(self.directory) as lake:
            request = submit_request(
                lake,
                view,
                value,
                user="anna",
                request_id=uuid.uuid4().hex,
                revision=view.revision,
                shown_at=datetime.now(UTC),
            )
            request = wait_for_verdict(lake, request)
        if request.verdict != Verdict.ACCEPTED:
            raise RuntimeError(f"the tap was not accepted: {request}")

    def report_for(self, seconds: float) -> None:
        pause_s = REPORT_INTERVAL_S / len(self.plugs)
        for number in range(round(seconds / pause_s)):
            self.plugs[number % len(self.plugs)].report()
            time.sleep(pause_s)


@contextlib.contextmanager
def run_site(plug_count: int, *, has_controls: bool = True, settings: str = "") -> Iterator[Site]:
    names = [f"plug-{number}" for number in range(plug_count)]
    controls = [*map(format_plug_control, names)] if has_controls else []
    with contextlib.ExitStack() as exits:
        folder = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-bench-")))
        (folder / "boiler.py").write_text(FUNCTION.format(rate=10))
        (folder / "edgewater.toml").write_text("\n".join([settings, ALARMS, TASMOTA_MAPPING, *controls]))
        command = [sys.executable, "-m", "edgewater.cli.main", "up", "boiler.py", "--config", "edgewater.toml"]
        command += ["--dir", "data", "--mqtt-port", "0"]
        variables = os.environ | {"TMPDIR": str(folder)}
        process = exits.enter_context(subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=variables))
        exits.callback(process.send_signal, signal.SIGINT)

        run_dir = folder / "data" / "run"
        until(lambda: (read_status(run_dir, "up") or {}).get("state") == "running", START_TIMEOUT_S, "the start")
        port = (read_status(run_dir, "mqtt") or {})["port"]
        site = Site(folder / "data", process.pid, [exits.enter_context(TasmotaPlug(port, name)) for name in names])
        until(lambda: len(site.list_views()) == len(controls), what="the controls", poll_s=0.5)
        yield site


def measure_taps(label: str, taps: int, settings: str = "") -> None:
    with run_site(1, settings=settings) as site:
        (plug,) = site.plugs
        times_s = []
        for number in range(taps + 1):
            value = "off" if number % 2 else "on"
            time.sleep(random.uniform(0, 1))  # Taps must not keep step with the service's polls.
            (view,) = site.list_views()
            started_s = time.monotonic()
            site.tap(view, value)
            until(lambda: plug.power == value.upper(), what="the command")  # noqa: B023 - it is called at once
            times_s.append(plug.switched_s - started_s)
            until(lambda: site.list_views()[0].state == State.CONFIRMED, what="the confirmation", poll_s=0.2)

    del times_s[0]  # The first tap loads libraries, and creates the table.
    print(row(label, taps, median(times_s), max(times_s)))


def measure_remote_taps(taps: int) -> None:
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder, Moto(Path(folder)) as store:
        os.environ |= store.environment()
        store.make_bucket("plant")
        measure_taps("from another host, on an object store", taps, f'[worker]\nlake = "{LAKE}"')


def measure_calm(seconds: float, *, has_controls: bool) -> bool:
    """Print the row, and return True if no plug has got a command."""

    def read_counters() -> tuple[float, ...]:
        alarms = (read_status(site.directory / "run", "alarms") or {})["pid"]
        stack_s = sum(map(read_cpu_s, (site.pid, *descendants(site.pid))))
        return time.monotonic(), stack_s, read_cpu_s(alarms), read_dirtied_bytes(alarms)

    def count_commits(since_us: int) -> int:
        with open_stack_lake(site.directory) as lake:
            bodies = [record.body for record, _ in lake.records() if record.at_us >= since_us]
        return sum(link.job == ALARMS_JOB for body in bodies if isinstance(body, Decision) for link in body.links)

    with run_site(CALM_PLUGS, has_controls=has_controls) as site:
        for view in site.list_views():
            site.tap(view, "on")
        until(lambda: all(view.state == State.CONFIRMED for view in site.list_views()), what="calm", poll_s=0.5)
        site.report_for(min(seconds / 5, 60))

        commands = sum(len(plug.received) for plug in site.plugs)
        since_us = time.time_ns() // 1000
        before = read_counters()
        site.report_for(seconds)
        elapsed_s, stack_s, alarms_s, written = (new - old for old, new in zip(before, read_counters(), strict=True))
        shares = 100 * stack_s / elapsed_s, 100 * alarms_s / elapsed_s
        print(row(CALM_PLUGS if has_controls else 0, *shares, count_commits(since_us), written / 1000))
        return commands == sum(len(plug.received) for plug in site.plugs)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=["local", "remote", "calm"])
    parser.add_argument("--taps", type=int, default=14)
    parser.add_argument("--seconds", type=float, default=15, help="the length of each measurement of `calm`")
    parser.add_argument("--quick", action="store_true", help="only check that the benchmark works")
    options = parser.parse_args()
    if options.quick:
        options.taps, options.seconds = 3, 3
    if options.only in (None, "remote") and (missing := missing_moto()):
        parser.error(missing)

    if options.only != "calm":
        print(row("from a tap until the plug has the command", "taps", "median s", "longest s") + "\n|---|---|---|---|")
    if options.only in (None, "local"):
        measure_taps("on the same machine", options.taps)
    if options.only in (None, "remote"):
        measure_remote_taps(options.taps)
    if options.only in (None, "calm"):
        print("\n" + row("calm controls", "CPU, % of a core", "of that, the alarm service", "its commits", "its kB"))
        print("|---" * 5 + "|")
        if not all([measure_calm(options.seconds, has_controls=has_controls) for has_controls in (False, True)]):  # noqa: C419 - both must run
            print("a calm plug has got a command")
            return 1

    print("each plug got its commands, and no others")
    return 0


if __name__ == "__main__":
    sys.exit(main())
