"""A busy stack with one of everything that can fail, and the ways to break it. All connections go to 127.0.0.1."""

import fcntl
import os
import random
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from edgewater.status.status_file import read_status
from tests.support.faults.link_proxy import LinkProxy
from tests.support.forked import run
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.receivers import web_server
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

HOST = "127.0.0.1"
METERS = [f"meter{number:04}" for number in range(2000)]
METER_INTERVAL_S = 4.0

SETTINGS = """
[worker]
step_timeout_s = 15

[[mappings]]
name = "meters"
preset = "number"

[[alarms]]
name = "Oil too hot"
reading = "oil"
above = 85
severity = "critical"
to = "tickets"

[to.tickets]
http = "http://{receiver}/"
"""
PRELUDE = """
import fcntl, os, time
from pathlib import Path

def is_on(switch):
    return Path({switches!r}, switch).exists()

def wait_while_on(switch):
    with Path({switches!r}, switch + ".lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
"""
SERVER_FILES = {
    "cellar.py": """
from edgewater import every

@every(0.5)
def vibration():
    return [(time.time() - n / 2000, "vibration", n) for n in range(1000)]

@every(1)
def boiler():
    return {"boiler": 1 / (not is_on("boiler"))}

@every(1)
def oil():
    return 99 if is_on("oil") else 60

@every(5)
def scale():
    time.sleep(4)  # Slow is not stuck.
    wait_while_on("scale")
    return 1

failed_s = {}

def read_flow(step):
    if is_on(step) and time.time() > failed_s.get(step, 0) + 20:
        failed_s[step] = time.time()
        return 0
    return 4

@every(2, stream="flows")
def flows():
    return {"for_share": read_flow("share"), "for_ratio": read_flow("ratio")}
""",
    "flow.py": """
from edgewater import Job
job = Job("flow")

@job.step(stream="flows", table="shares")
def share(rows):
    [1 / value for value in rows["for_share"].to_pylist()]

@job.step(stream="flows", table="ratios", key="device")
def ratio(row, state):
    return {"ratio": 1 / row["for_ratio"]}

job.sql("gross", "SELECT 1.2 * price AS price FROM tariff")
""",
    "lookup.py": """
from edgewater import Job
job = Job("lookup")

@job.step(stream="flows", table="orders", key="device")
def order(row, state):
    wait_while_on("order")
""",
}
DEVICE_FILES = {
    "tower": """
from edgewater import every

@every(1)
def wind():
    return 3
""",
    "press": """
from edgewater import every

@every(1)
def force():
    wait_while_on("force")
    return 1 / (not is_on("overload"))
""",
    "camera": """
from edgewater import every

@every(1, stream="pictures")
def pictures():
    size = 32_000 if is_on("pictures") else 1
    return [{"picture": os.urandom(size).hex()} for _ in range(32)]
""",
}


@contextmanager
def repeat_in_background(action: Callable[[], None], interval_s: float) -> Iterator[None]:
    stopping = threading.Event()

    def repeat() -> None:
        while not stopping.wait(interval_s):
            action()

    action()
    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()


@contextmanager
def suspend(directory: Path, service: str) -> Iterator[None]:
    pid = read_status(directory / "run", service)["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


class Plant:
    """A stack in `directory`, three agents that it knows only through MQTT, and 2,000 meters.

    Each context manager causes a failure, and repairs it at the end of its block.
    """

    def __init__(self, folder: Path, directory: Path, exits: ExitStack) -> None:
        self.directory = directory
        self._folder = folder
        self._exits = exits
        self._port = free_port()
        self._links: dict[str, LinkProxy] = {}
        self._agents: list[Product] = []
        self._dead_meters: set[str] = set()
        self._meter_rounds = 0
        self._receiver = exits.enter_context(web_server())
        settings = folder / "edgewater.toml"
        settings.write_text(SETTINGS.format(receiver=self._receiver.address))
        files = [self._write(name, text) for name, text in SERVER_FILES.items()]
        options = ["--config", str(settings), "--device", "cellar", "--mqtt-port", str(self._port), "--http-port", "0"]
        self.up = RunningStack(directory, *files, *options)
        exits.callback(self.up.product.kill)
        self._meters = exits.enter_context(ExitStack())

    def start(self) -> None:
        self.up.start()
        self._start_meters()
        self._define_tariff("price")
        for device, text in DEVICE_FILES.items():
            self._start_agent(device, self._write(f"{device}.py", text))
        self._wait_for_agents()

    def discard_dead_letters(self, job: str) -> None:
        done = run(edgewater("dead-letters", "discard", "--job", job, "--dir", self.directory, "--yes"))
        assert done.returncode == 0, done.stderr

    def _write(self, name: str, text: str) -> str:
        path = self._folder / name
        path.write_text(PRELUDE.format(switches=str(self._folder)) + text)
        return str(path)

    def _start_agent(self, device: str, file: str) -> None:
        link = self._links[device] = self._exits.enter_context(LinkProxy(HOST, free_port(), HOST, self._port))
        home = self._folder / device
        command = edgewater("agent", "run", file, "--device", device, "--mqtt", f"mqtt://{HOST}:{link.port}")
        options = ["--dir", home / "spool", "--run-dir", home, "--spool-bytes-max", "8MiB"]
        agent = Product(home, f"agent-{device}", [*command, *options, "--spool-policy", "drop-oldest"])
        self._exits.callback(agent.kill)
        self._agents.append(agent.start())

    def _wait_for_agents(self) -> None:
        def list_sending() -> set[str]:
            status: dict[str, Any] = read_status(self.directory / "run", "bridge-devices") or {"devices": []}
            return {
                entry["device"] for entry in status["devices"] if entry.get("reported_at", 0) > status["started_at"]
            }

        until(lambda: list_sending() >= DEVICE_FILES.keys(), what="a health report of each agent")

    def _start_meters(self) -> None:
        client = self._meters.enter_context(MqttClient(HOST, self._port, "meters"))

        def send() -> None:
            for meter in METERS:
                if meter not in self._dead_meters:
                    client.publish(f"sensors/{meter}/power", b"1", qos=0, wait=False)
            self._meter_rounds += 1

        self._meters.enter_context(repeat_in_background(send, METER_INTERVAL_S))

    def _define_tariff(self, column: str) -> None:
        text = f'from edgewater import Job\njob = Job("tariff")\njob.sql("tariff", "SELECT 0.3 AS {column}")\n'
        done = run(edgewater("jobs", "run", self._write("tariff.py", text), "--dir", self.directory))
        assert done.returncode == 0, done.stderr

    @contextmanager
    def switch_on(self, switch: str) -> Iterator[None]:
        """Make `is_on(switch)` true in the plant's files, and block `wait_while_on(switch)`."""
        with (self._folder / f"{switch}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            (self._folder / switch).touch()
            yield
            (self._folder / switch).unlink()

    @contextmanager
    def lose_meters_in_a_restart(self) -> Iterator[None]:
        until(lambda: self._meter_rounds >= 8, what="enough readings to know the meters' interval")
        self._meters.close()
        assert self.up.interrupt() == 0
        self._dead_meters = set(METERS[::20])
        self.up.start()
        self._start_meters()
        self._wait_for_agents()
        yield
        self._dead_meters = set()

    @contextmanager
    def swallow_traffic(self) -> Iterator[None]:
        self._links["tower"].half_open(3600, 1.0, random.Random(0))
        yield
        self._links["tower"].end_half_open()

    @contextmanager
    def overflow_spool(self) -> Iterator[None]:
        self._links["camera"].bytes_per_s = 200_000
        with self.switch_on("pictures"):
            yield
        self._links["camera"].bytes_per_s = 0

    @contextmanager
    def rename_column_under_view(self) -> Iterator[None]:
        self._define_tariff("rate")
        yield
        self._define_tariff("price")

    @contextmanager
    def refuse_messages(self) -> Iterator[None]:
        self._receiver.responses = [(403, {})] * 1000
        with self.switch_on("oil"):
            yield
            self._receiver.responses = []

    @contextmanager
    def fill_disk(self) -> Iterator[None]:
        """Keep the disk full, also when the stack deletes a file. The stack must be on a small disk of its own."""
        assert self.directory.parent.is_mount()
        ballast = self.directory.parent / "ballast"
        with ballast.open("wb", buffering=0) as file:

            def fill() -> None:
                with suppress(OSError):
                    while file.write(bytes(1 << 20)):
                        pass

            with repeat_in_background(fill, 0.02):
                yield
        ballast.unlink()
