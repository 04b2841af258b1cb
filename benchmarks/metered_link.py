"""Count the IP bytes of a device that takes one reading a minute, with TLS, deployments and `send_interval_s = 600`.

    python benchmarks/metered_link.py [--quick] [--only month|wake]

It needs root and takes 50 minutes, because it runs in real time. The server and the device have network namespaces of
their own, joined by a virtual cable without delay or loss. The bytes are the cable's counters for both directions,
less the Ethernet headers. The cable carries nothing else: IPv6 is off, and no ARP is needed.

A month has 30 days, and is the sum of:

- The bytes of a window of INTERVALS send intervals, times 30 days / window. The window opens just before the first
  batch, so it has a batch and both reports for each interval.
- 30 times the bytes of the daily request to the CA.
- One start of the agent, which is everything before the window.

Joining, downloads of deployments, DNS and the time service are not included. `--quick` runs 100 times as fast, which
shows only that the benchmark works.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import row
from tests.support.processes import Product, edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.services.two_machines import Machine, two_machines
from tests.support.wait import DEADLINE_S, until

INTERVALS = 4
SEND_INTERVAL_S = 600
READING_INTERVAL_S = 60
DAYS = 30
DEVICE = "logger-1"
FUNCTION = """\
import random
from edgewater import every

@every({interval_s})
def tank():
    return {{"level": random.uniform(0, 100)}}
"""
_ETHERNET_HEADER_BYTES = 14
_MAC = "02:00:00:00:00:0{}"


class Site:
    """A running server, and a device that has not joined yet."""

    def __init__(self, folder: Path, server: Machine, device: Machine, up: RunningStack) -> None:
        self.folder = folder
        self.server = server
        self.device = device
        self.up = up
        (join_token,) = re.findall(r"--join (\S+)", up.output)
        self.agent_words = ["agent", "run", "--join", join_token, "--device", DEVICE, "--dir", str(folder / "spool")]

    def count_ip_bytes(self) -> int:
        """Return the IP bytes that the device has sent and received so far."""
        lines = Path(f"/proc/{self.device.holder}/net/dev").read_text().splitlines()
        (counters,) = [line.partition(":")[2].split() for line in lines if "cable:" in line]
        frame_bytes = int(counters[0]) + int(counters[8])
        packets = int(counters[1]) + int(counters[9])
        return frame_bytes - packets * _ETHERNET_HEADER_BYTES

    def run(self, machine: Machine, *words: str | Path) -> str:
        command = [*machine.inside, *edgewater(*words)]
        done = subprocess.run(
            command, cwd=self.folder, capture_output=True, text=True, timeout=3 * DEADLINE_S, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def measure_command(self, *words: str | Path) -> int:
        """Run a command on the device, and return its IP bytes."""
        before = self.count_ip_bytes()
        self.run(self.device, *words)
        time.sleep(1)  # The last packets of the connection follow the exit.
        return self.count_ip_bytes() - before

    def count_rows(self) -> int:
        with lake.open(self.up.directory / "lake") as opened:
            return len(opened.query("SELECT ts FROM readings WHERE device = ?", [DEVICE]).dicts())


@contextmanager
def open_site(speed: float) -> Iterator[Site]:
    with tempfile.TemporaryDirectory() as temporary, two_machines() as (server, device):
        for number, (machine, peer) in enumerate(((server, device), (device, server))):
            machine.run(
                "sh", "-c", "! test -d /proc/sys/net/ipv6 || echo 1 > /proc/sys/net/ipv6/conf/cable/disable_ipv6"
            )
            # With offloading, several segments would be counted as one packet with one header.
            machine.run("ip", "link", "set", "cable", "address", _MAC.format(number), "gso_max_segs", "1")
            machine.run("ip", "neigh", "replace", peer.address, "lladdr", _MAC.format(1 - number), "dev", "cable")
        folder = Path(temporary)
        (folder / "tank.py").write_text(FUNCTION.format(interval_s=READING_INTERVAL_S / speed))
        (folder / "idle.py").write_text("from edgewater import every\n\n@every(3600)\ndef idle():\n    pass\n")
        up = RunningStack(folder / "edgewater-data", str(folder / "idle.py"), "--host", server.address)
        up.product.command = [*server.inside, *up.product.command]
        with up.start().product:
            yield Site(folder, server, device, up)


def measure_month(site: Site, interval_s: float) -> None:
    options = ["--accept-deployments", "--send-interval-s", str(interval_s), "--run-dir", site.folder / "device"]
    agent = Product(
        site.folder / "device", f"agent-{DEVICE}", [*site.device.inside, *edgewater(*site.agent_words, *options)]
    )
    with agent:
        until(lambda: "reach 1 device" in site.run(site.server, "deployments", "list"), what="the device's report")
        site.run(site.server, "deploy", "tank.py", "--to", DEVICE, "--now")
    until(site.count_rows, what="the first row")
    ca_bytes = site.measure_command("agent", "renew", "--identity", site.folder / "spool" / "identity")
    rows_before = site.count_rows()
    bytes_before = site.count_ip_bytes()
    with agent:
        agent.ready()
        time.sleep(0.95 * interval_s)
        start_bytes = site.count_ip_bytes() - bytes_before
        opening = agent.ready()
        window_s = INTERVALS * interval_s
        time.sleep(window_s)
        window_bytes = site.count_ip_bytes() - bytes_before - start_bytes
        closing = agent.ready()
    batches, rows = (closing[name] - opening[name] for name in ("batches_sent", "rows_sent"))
    month_bytes = window_bytes * DAYS * 86_400 / (INTERVALS * SEND_INTERVAL_S) + DAYS * ca_bytes + start_bytes
    print(row("window, s", "batches", "rows", "reconnects", "window, bytes", "CA request", "start", "MB in 30 days"))
    print("|---|---|---|---|---|---|---|---|")
    print(
        row(
            round(window_s),
            batches,
            rows,
            closing["reconnects"],
            window_bytes,
            ca_bytes,
            start_bytes,
            month_bytes / 1e6,
        )
    )
    until(lambda: site.count_rows() >= rows_before + closing["rows_sent"], what="all rows")


def measure_wake(site: Site) -> None:
    words = [*site.agent_words, "tank.py", "--once", "--send-interval-s", "3600"]
    rows_before = site.count_rows()
    site.run(site.device, *words)  # The first run joins.
    wakes = [site.measure_command(*words) for _ in range(5)]
    ca_bytes = site.measure_command("agent", "renew", "--identity", site.folder / "spool" / "identity")
    print(row("smallest wake, bytes", "largest wake, bytes", "CA request", "MB in 30 days, with the largest hourly"))
    print("|---|---|---|---|")
    print(row(min(wakes), max(wakes), ca_bytes, DAYS * (24 * max(wakes) + ca_bytes) / 1e6))
    until(lambda: site.count_rows() == rows_before + 1 + len(wakes), what="one row of each wake")


def main() -> int:
    parser = argparse.ArgumentParser(description="the IP bytes of one reading a minute, and of one wake")
    parser.add_argument("--quick", action="store_true", help="100 times as fast: shows that it runs")
    parser.add_argument("--only", choices=("month", "wake"), help="measure only one of the two")
    arguments = parser.parse_args()
    speed = 100 if arguments.quick else 1
    if arguments.only != "month":
        with open_site(speed) as site:
            measure_wake(site)
    if arguments.only != "wake":
        with open_site(speed) as site:
            measure_month(site, SEND_INTERVAL_S / speed)
    print("every row that was sent is in the lake")
    return 0


if __name__ == "__main__":
    sys.exit(main())
