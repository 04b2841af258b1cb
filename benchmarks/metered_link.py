"""Count the IP bytes of a device that takes one reading a minute, with TLS, deployments and `send_interval_s = 600`.

    python benchmarks/metered_link.py [--quick | --speed 5] [--only month|wake] [--release COMMIT]

It needs root and iptables, and takes an hour in real time. The server, each device and each device's router have
network namespaces of their own, joined by virtual cables without delay or loss. One router only forwards. The others
are a NAT that forgets idle connections, and then drops or resets their packets. The bytes are the counters of the
device's cable for both directions, less the Ethernet headers. The cable carries neither IPv6 nor ARP.

A month has 30 days, and is the sum of:

- The bytes of a window of whole send intervals, times 30 days / window. The window opens just before a batch, so it
  has a batch and both reports for each interval.
- 30 times the bytes of the daily request to the CA.
- One start of the agent, which is everything before the window. Behind a NAT it includes the connections that are lost
  while the agent learns, and it is counted once more for each of the TRIALS with fewer probes in the first month.

After the window, the server calls the device, which has been silent for longer than the NAT's timeout.

Joining, downloads of deployments, DNS and the time service are not included. `--speed 5` divides the intervals, the
NAT's timeouts and the agent's keep-alive steps by 5, so an interval has the same packets. `--quick` runs 100 times as
fast without a NAT, which shows only that the benchmark works.
"""

import argparse
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import row
from edge_agent.uplink.idle_keepalive import INTERVALS_S
from tests.support.processes import Product, edgewater
from tests.support.services.nat_link import (
    Nat,
    count_ip_bytes,
    device_behind_router,
    edgewater_with_keepalive_intervals,
)
from tests.support.services.released import released_environment, released_program
from tests.support.services.running_stack import RunningStack
from tests.support.services.two_machines import Machine, open_machine
from tests.support.wait import DEADLINE_S, until

INTERVALS = 4
SEND_INTERVAL_S = 600
READING_INTERVAL_S = 60
DAYS = 30
TRIALS = 4
"""After 1, 3, 7 and 15 days."""
NATS = (Nat(300, resets=False), Nat(300, resets=True), Nat(60, resets=False), Nat(60, resets=True))
FUNCTION = """\
import random
from edgewater import every

@every({interval_s})
def tank():
    return {{"level": random.uniform(0, 100)}}
"""


class Site:
    """A running server, whose devices run `speed` times as fast as real ones."""

    def __init__(self, folder: Path, server: Machine, up: RunningStack, speed: int) -> None:
        self.folder = folder
        self.server = server
        self.up = up
        self.speed = speed
        self.agent_environment: dict[str, str] = {}

    def run(self, machine: Machine, *words: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
        command = [*machine.inside, *edgewater(*words)]
        done = subprocess.run(
            command, cwd=self.folder, capture_output=True, text=True, timeout=3 * DEADLINE_S, check=False
        )
        assert done.returncode == 0 or not check, done.stdout + done.stderr
        return done


class Device:
    """A device that has not joined yet."""

    def __init__(self, site: Site, machine: Machine, number: int) -> None:
        self.site = site
        self.machine = machine
        self.name = f"logger-{number}"
        self.folder = site.folder / self.name
        # Each device needs a file of its own, because a deployment is named after it.
        self.function_file = f"tank{number}.py"
        (site.folder / self.function_file).write_text(FUNCTION.format(interval_s=READING_INTERVAL_S / site.speed))

        (join_token,) = set(re.findall(r"--join (\S+)", site.run(site.server, "enroll").stdout))
        self.agent_words = ["agent", "run", "--join", join_token, "--device", self.name, "--dir", str(self.folder)]

    def create_agent(self, send_interval_s: float) -> Product:
        speed = self.site.speed
        words = [*self.agent_words, "--send-interval-s", str(send_interval_s), "--accept-deployments"]
        words += ["--run-dir", str(self.folder / "run")]
        command = edgewater(*words)
        if speed > 1:
            intervals_s = tuple(max(1, interval_s // speed) for interval_s in INTERVALS_S)
            command = edgewater_with_keepalive_intervals(intervals_s, *words)
        command = [*self.machine.inside, *command]
        return Product(self.folder / "run", f"agent-{self.name}", command, environment=self.site.agent_environment)

    def measure_command(self, *words: str | Path) -> int:
        """Run a command on the device, and return its IP bytes."""
        before = count_ip_bytes(self.machine)
        self.site.run(self.machine, *words)
        time.sleep(1)  # The last packets of the connection follow the exit.
        return count_ip_bytes(self.machine) - before

    def measure_ca_request(self) -> int:
        return self.measure_command("agent", "renew", "--identity", self.folder / "identity")

    def count_rows(self) -> int:
        with lake.open(self.site.up.directory / "lake") as opened:
            return len(opened.query("SELECT ts FROM readings WHERE device = ?", [self.name]).dicts())


@contextmanager
def open_site(speed: int) -> Iterator[Site]:
    with tempfile.TemporaryDirectory() as temporary, open_machine("server", "10.77.0.1") as server:
        server.run("ip", "link", "set", "lo", "up")
        server.run("ip", "address", "add", server.address, "dev", "lo")
        folder = Path(temporary)
        (folder / "idle.py").write_text("from edgewater import every\n\n@every(3600)\ndef idle():\n    pass\n")
        up = RunningStack(folder / "edgewater-data", str(folder / "idle.py"), "--host", server.address)
        up.product.command = [*server.inside, *up.product.command]
        with up.start().product:
            yield Site(folder, server, up, speed)


def deploy_function(device: Device) -> None:
    site = device.site
    deploy = ("deploy", device.function_file, "--to", device.name, "--now")
    # This agent is never idle, so it learns nothing about the NAT that the measured one could use.
    with device.create_agent(send_interval_s=1) as agent:
        until(lambda: agent.ready()["bridge_answered"], what="the connection")
        until(lambda: site.run(site.server, *deploy, "--dry-run", check=False).returncode == 0, what="its report")
        site.run(site.server, *deploy)
    until(device.count_rows, what="the first row")


def measure_month(site: Site, number: int, nat: Nat | None) -> str:
    """Return the table row of one device."""
    interval_s = SEND_INTERVAL_S / site.speed
    scaled_nat = None if nat is None else Nat(nat.timeout_s // site.speed, nat.resets)
    start_intervals = 1 if nat is None else 2

    with device_behind_router(site.server, number, scaled_nat) as machine:
        device = Device(site, machine, number)
        deploy_function(device)
        ca_bytes = device.measure_ca_request()
        rows_before = device.count_rows()

        bytes_before = count_ip_bytes(machine)
        with device.create_agent(interval_s) as agent:
            agent.ready()
            time.sleep((start_intervals - 0.05) * interval_s)
            start_bytes = count_ip_bytes(machine) - bytes_before
            opening = agent.ready()
            time.sleep(INTERVALS * interval_s)
            window_bytes = count_ip_bytes(machine) - bytes_before - start_bytes
            closing = agent.ready()
            call = site.run(site.server, "logs", device.name, check=False)
            # Without a reconnect, the connection that carried the call is the one that has been idle.
            is_reachable = call.returncode == 0 and agent.ready()["reconnects"] == opening["reconnects"]
        until(lambda: device.count_rows() >= rows_before + closing["rows_sent"], what="all rows")

    starts = 1 if nat is None else 1 + TRIALS
    windows = DAYS * 86_400 / (INTERVALS * SEND_INTERVAL_S)
    month_bytes = windows * window_bytes + DAYS * ca_bytes + starts * start_bytes
    label = "none" if nat is None else f"{nat.timeout_s} s, {'resets' if nat.resets else 'drops'}"
    counts = [closing[name] - opening[name] for name in ("batches_sent", "rows_sent", "reconnects")]
    return row(label, *counts, window_bytes, ca_bytes, start_bytes, month_bytes / 1e6, "yes" if is_reachable else "no")


def measure_months(site: Site, nats: tuple[Nat | None, ...]) -> None:
    print(row("NAT", "batches", "rows", "reconnects", "window, bytes", "CA request", "start", "MB in 30 days", "call"))
    print("|---|---|---|---|---|---|---|---|---|")
    with ThreadPoolExecutor(len(nats)) as pool:
        measurements = [pool.submit(measure_month, site, number, nat) for number, nat in enumerate(nats, start=1)]
        for measurement in measurements:
            print(measurement.result(), flush=True)


def measure_wake(site: Site) -> None:
    with device_behind_router(site.server, 0, None) as machine:
        device = Device(site, machine, 0)
        words = [*device.agent_words, device.function_file, "--once", "--send-interval-s", "3600"]
        site.run(machine, *words)  # The first run joins.
        wakes = [device.measure_command(*words) for _ in range(5)]
        ca_bytes = device.measure_ca_request()

    print(row("smallest wake, bytes", "largest wake, bytes", "CA request", "MB in 30 days, with the largest hourly"))
    print("|---|---|---|---|")
    print(row(min(wakes), max(wakes), ca_bytes, DAYS * (24 * max(wakes) + ca_bytes) / 1e6))
    until(lambda: device.count_rows() == 1 + len(wakes), what="one row of each wake")


def main() -> int:
    parser = argparse.ArgumentParser(description="the IP bytes of one reading a minute, and of one wake")
    parser.add_argument("--quick", action="store_true", help="100 times as fast, without a NAT: shows that it runs")
    parser.add_argument("--speed", type=int, choices=(1, 5), default=1, help="divide all intervals by this")
    parser.add_argument("--only", choices=("month", "wake"), help="measure only one of the two")
    parser.add_argument("--release", help="the commit whose agent runs for the month, instead of this code's")
    arguments = parser.parse_args()

    with open_site(100 if arguments.quick else arguments.speed) as site:
        if arguments.release:
            site.agent_environment = released_environment(released_program(arguments.release))
        if arguments.only != "month":
            measure_wake(site)
        if arguments.only != "wake":
            measure_months(site, (None,) if arguments.quick else (None, *NATS))
    print("every row that was sent is in the lake")
    return 0


if __name__ == "__main__":
    sys.exit(main())
