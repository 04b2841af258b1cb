"""Measure an installed agent's delay, traffic, card writes, memory and losses, beside an earlier release.

    python benchmarks/installed_agent.py [--quick] [--release COMMIT] [--seconds 120] [--rounds 3]

Each version has a real agent on each of three links, and all run at once. They have the intervals that their version's
`agent install` writes, a run folder in memory, and as root a spool on an ext4 loop device. Five functions make 10
readings a second. Each reading is the time at which it was made, and is also noted in a file outside the agent.

After a steady window, each round has three faults at random times: SIGKILL for the functions, SIGKILL for the agent
with its functions, and a power cut, which is the same with the run folder deleted. A fault's loss is the time from the
oldest reading that never arrives until the fault. The delay ends when a fake bridge behind the real broker has the row.
Traffic is TCP payload without TLS.
"""

import argparse
import contextlib
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.flash_writes import disk
from benchmarks.support.measure import descendants, print_table, usage
from edge_agent.install.paths import user_layout
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import batch_body, decode_header
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.faults.link_proxy import LinkProxy
from tests.support.ports import free_port
from tests.support.processes import ROOT, Product, python_module
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until

FUNCTIONS = 5
SEND_INTERVAL_S = 600
FUNCTION = """
@every(0.5)
def function_{number}():
    made_s = time.time()
    with open({notes!r}, "a") as notes:
        notes.write(f"{number} {{made_s}}\\n")
    return {{"temperature": made_s}}
"""


class Link(Enum):
    ONLINE = "online"
    OFFLINE = "offline"
    METERED = "metered"


class Fault(Enum):
    CRASH = "a function's crash"
    KILL = "a kill"
    POWER_CUT = "a power cut"


@dataclass(frozen=True)
class Plan:
    """The steady window, the number of rounds, and the shortest and longest time before each fault."""

    window_s: float
    rounds: int
    pauses_s: tuple[float, float]


@dataclass(frozen=True)
class Version:
    name: str
    source: Path
    options: tuple[str, ...]


def install_version(name: str, source: Path, home: Path) -> Version:
    """Install the agent in `source` for a user, and return it with the intervals that it has written."""
    (home / "run").mkdir(parents=True)
    (home / "idle.py").write_text("from edgewater import every\n\n@every(3600)\ndef idle():\n    pass\n")
    environment = {"PATH": "/usr/bin:/bin", "HOME": str(home), "XDG_RUNTIME_DIR": str(home / "run")}
    words = ("agent", "install", "idle.py", "--user", "--device", "bench", "--mqtt", "mqtt://127.0.0.1:1")
    command = python_module("edge_agent.cli", *words, "--python", Path(sys.executable).resolve())
    subprocess.run(command, env=environment | {"PYTHONPATH": str(source)}, cwd=home, capture_output=True, check=True)

    settings = tomllib.loads(user_layout(environment, os.getuid()).settings.read_text())["agent"]
    options = [f"--{key.replace('_', '-')}={value}" for key, value in settings.items() if key.endswith("_interval_s")]
    return Version(name, source, tuple(options))


class Device:
    """One agent. `figures` has what its steady window showed, and `arrivals` when each reading reached the bridge."""

    def __init__(self, name: str, version: Version, link: Link, folder: Path, broker_port: int) -> None:
        self.name = name
        self.version = version
        self.link = link
        self.figures: dict[str, float] = {}
        self.arrivals: list[tuple[float, float]] = []
        self._faults: list[tuple[float, Fault]] = []
        self._window_s = (0.0, 0.0)
        self._folder = folder
        self._notes = folder / "notes"
        self._proxy = LinkProxy("127.0.0.1", free_port(), "127.0.0.1", broker_port)

        folder.mkdir()
        self._notes.touch()
        functions = [FUNCTION.format(number=number, notes=str(self._notes)) for number in range(FUNCTIONS)]
        (folder / "readings.py").write_text("import time\nfrom edgewater import every\n" + "".join(functions))

    def run(self, plan: Plan) -> None:
        with contextlib.ExitStack() as stack:
            card, read_written = stack.enter_context(disk(self._folder))
            if self.link is not Link.OFFLINE:
                stack.enter_context(self._proxy)
            agent = stack.enter_context(self._run_agent(card))
            self._wait_for_functions()
            time.sleep(2 * plan.pauses_s[0])

            start_s, written = time.time(), read_written()
            sent, received = self._proxy.bytes_to_server, self._proxy.bytes_to_clients
            time.sleep(plan.window_s)
            self._window_s = start_s, time.time()
            to_mb_a_day = 86_400 / plan.window_s / 1e6
            self.figures = {
                "MB a day sent": (self._proxy.bytes_to_server - sent) * to_mb_a_day,
                "MB a day received": (self._proxy.bytes_to_clients - received) * to_mb_a_day,
                "MB a day written to the card": (read_written().bytes - written.bytes) * to_mb_a_day,
                "peak memory of the agent's process, MB": usage(agent.pid).peak_mb,
            }

            for fault in list(Fault) * plan.rounds:
                time.sleep(random.uniform(*plan.pauses_s))
                self._cause(fault, agent)
                self._wait_for_functions()

            if self.link is Link.OFFLINE:
                stack.enter_context(self._proxy)
            until(lambda: agent.ready()["bridge_answered"], what=f"the connection of {self.name}")
            assert agent.terminate() == 0, agent.tail()

    @contextlib.contextmanager
    def _run_agent(self, card: Path) -> Iterator[Product]:
        with tempfile.TemporaryDirectory(prefix="edgewater-bench-", dir="/dev/shm") as memory:
            run_dir = Path(memory, "run")
            words = ["agent", "run", self._folder / "readings.py", "--device", self.name, *self.version.options]
            words += ["--mqtt", f"mqtt://127.0.0.1:{self._proxy.port}", "--dir", card / "spool", "--run-dir", run_dir]
            if self.link is Link.METERED:
                words += ["--send-interval-s", str(SEND_INTERVAL_S)]
            command = python_module("edge_agent.cli", *words)
            agent = Product(
                run_dir, f"agent-{self.name}", command, environment={"PYTHONPATH": str(self.version.source)}
            )
            with agent:
                yield agent

    def _cause(self, fault: Fault, agent: Product) -> None:
        children = descendants(agent.pid)
        if fault is not Fault.CRASH:
            agent.signal(signal.SIGSTOP)  # It must not react to the end of its functions.
        for pid in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._faults.append((time.time(), fault))
        if fault is Fault.CRASH:
            return

        agent.kill()
        if fault is Fault.POWER_CUT:
            shutil.rmtree(agent.run_dir)
        agent.start()

    def _read_notes(self) -> list[tuple[str, float]]:
        lines = self._notes.read_text().split("\n")[:-1]
        return [(function, float(made_s)) for function, made_s in map(str.split, lines)]

    def _wait_for_functions(self) -> None:
        since_s = time.time()
        while len({function for function, made_s in self._read_notes() if made_s > since_s}) < FUNCTIONS:
            assert time.time() < since_s + 120, f"the functions of {self.name} do not run"
            time.sleep(0.5)

    def summarize(self) -> dict[str, float]:
        """Return all figures. Raise AssertionError if a reading is doubled, or is lost without a fault."""
        counts = Counter(made_s for made_s, _ in self.arrivals)
        made = Counter(made_s for _, made_s in self._read_notes())
        assert counts <= made, f"{self.name} has doubled {len(counts - made)} readings"

        losses_s = dict.fromkeys(Fault, 0.0)
        for made_s in made - counts:
            later_faults = [(at_s, fault) for at_s, fault in self._faults if at_s >= made_s]
            assert later_faults, f"{self.name} has lost a reading after its last fault"
            at_s, fault = later_faults[0]
            losses_s[fault] = max(losses_s[fault], at_s - made_s)

        start_s, end_s = self._window_s
        delays_s = [arrived_s - made_s for made_s, arrived_s in self.arrivals if start_s <= made_s <= end_s]
        figures = {f"most lost at {fault.value}, s": loss_s for fault, loss_s in losses_s.items()}
        figures["longest delay, s"] = max(delays_s, default=math.nan) if self.link is Link.ONLINE else math.nan
        return figures | self.figures


def record_arrivals(bridge: Acknowledger, devices: dict[str, Device]) -> None:
    while bridge.accepted:
        header, body = decode_header(bridge.accepted.pop(0))
        for reading in decode_rows(batch_body(header, body), header.rows):
            devices[header.device].arrivals.append((reading["value"], time.time()))


def measure(plan: Plan, release: str, folder: Path) -> list[Device]:
    versions = [
        install_version("this code", ROOT, folder / "home"),
        install_version(release, unpacked_release(release), folder / "released-home"),
    ]
    with EmbeddedMqtt(folder / "run") as broker, Acknowledger(broker.port) as bridge:
        devices = {}
        for link in Link:
            for number, version in enumerate(versions):
                name = f"{link.value}-{number}"
                devices[name] = Device(name, version, link, folder / name, broker.port)

        with ThreadPoolExecutor(len(devices)) as pool:
            runs = [pool.submit(device.run, plan) for device in devices.values()]
            while not all(run.done() for run in runs):
                record_arrivals(bridge, devices)
                time.sleep(0.01)
        for run in runs:
            run.result()
        record_arrivals(bridge, devices)
    return list(devices.values())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which this code is compared")
    parser.add_argument("--seconds", type=float, default=120, help="the length of the steady window")
    parser.add_argument("--rounds", type=int, default=3, help="how often each fault happens")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    plan = Plan(2, 1, (0.5, 1)) if arguments.quick else Plan(arguments.seconds, arguments.rounds, (10, 20))

    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder:
        devices = measure(plan, arguments.release, Path(folder))
        columns = [device.summarize() for device in devices]

    header = ["", *(f"{device.link.value}, {device.version.name}" for device in devices)]
    print_table(header, ([figure, *(column[figure] for column in columns)] for figure in columns[0]))
    print("no reading is doubled, or lost without a fault")


if __name__ == "__main__":
    main()
