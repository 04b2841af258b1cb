"""A project under `edgewater up` whose sources note each number that they send in a file, outside the product.

It has the server's own device, enrolled gateways with a child each, a sensor behind a mapping, two steps, a stored
query and an alarm rule. All connections go to 127.0.0.1.
"""

import json
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import lake
from tests.support.ports import free_port
from tests.support.required import requires
from tests.support.services.fleet import Fleet
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack

_FUNCTION = """
from pathlib import Path

from edgewater import child, every

LEDGER = Path({ledger!r})

@every(0.1)
def count():
    number = len(LEDGER.read_text().split()) + 1
    if number <= LEDGER.with_suffix(".wanted").stat().st_size:
        with LEDGER.open("a") as file:
            print(number, file=file)
        yield "number", number
        yield child("meter", dict(number=number))
"""
_JOB = """
from edgewater import Job

job = Job("tally")
TOTALS = "SELECT device, time_bucket(INTERVAL '1 day', ts) AS day, count(*) AS n FROM readings GROUP BY ALL"
job.sql("totals", TOTALS, stored=True)

@job.step(stream="readings", table="copied")
def copy(rows):
    return rows.select(["device", "value"])

@job.step(stream="readings", table="counted", key="device", state={"count": 0})
def count(row, state):
    state["count"] += 1
    return {"value": state["count"]}
"""
_SETTINGS = """
[project]
files = ["server.py", "tally.py"]

[[mappings]]
name = "sensor"
topic = "plant/sensor"
device = "sensor"

[[alarms]]
name = "counting"
reading = "number"
above = 0
to = "log"

[to.log]
file = "{notifications}"

[ca]
port = {0}
url = "https://127.0.0.1:{0}"
[controller]
port = {1}
[gateway]
port = {2}
[mqtt]
local_port = {3}
"""


class LedgerPlant:
    """The project and its devices. `lake` is where queries go."""

    def __init__(self, folder: Path, exits: ExitStack) -> None:
        requires("openssl")
        self.fleet = Fleet(folder, folder / "workspace" / "edgewater-data", exits)
        self.fleet.mqtt_port = free_port()
        self.lake = str(self.fleet.data_dir / "lake")
        self.notifications = folder / "alarms.jsonl"
        self._folder = folder
        self._sensor_count = 0
        self._local_port = free_port()

        self._write_function("server")
        self.fleet.write("tally.py", _JOB)
        ports = free_port(), free_port(), free_port(), self._local_port
        self.settings = self.fleet.write("edgewater.toml", _SETTINGS.format(*ports, notifications=self.notifications))

        options = ["--host", "0.0.0.0", "--mqtt-port", str(self.fleet.mqtt_port), "--http-port", "0"]
        self._options = [*options, "--device", "server", "--config", str(self.settings)]
        self._exits = exits

    def start(self) -> None:
        self.up = RunningStack(self.fleet.data_dir, *self._options)
        self._exits.callback(self.up.product.kill)
        self.up.start()

    def add_settings(self, text: str) -> None:
        self.settings.write_text(f"{self.settings.read_text()}\n{text}")

    def add_device(self, name: str) -> None:
        self.fleet.add_device(name, self._write_function(name), accepts=False)

    def _write_function(self, name: str) -> Path:
        ledger = self._folder / f"{name}.ledger"
        ledger.touch()
        ledger.with_suffix(".wanted").touch()
        return self.fleet.write(f"{name}.py", _FUNCTION.format(ledger=str(ledger)))

    def send(self, *devices: str, count: int = 8) -> None:
        """Make each device produce its next `count` numbers."""
        for device in devices:
            if device == "sensor":
                self._publish(count)
            else:
                self._run_function(device, count)

    def _publish(self, count: int) -> None:
        with MqttClient("127.0.0.1", self._local_port, "sensor") as client:
            for _ in range(count):
                self._sensor_count += 1
                client.publish("plant/sensor", json.dumps({"number": self._sensor_count}).encode())

    def _run_function(self, device: str, count: int) -> None:
        ledger = self._folder / f"{device}.ledger"
        with ledger.with_suffix(".wanted").open("ab") as file:
            file.write(bytes(count))
            wanted = file.tell()
        self.fleet.wait(lambda: len(ledger.read_text().split()) == wanted, f"the numbers of {device}")

    def read_ledger(self) -> Counter[tuple[str, int]]:
        """Return every (device, number) that was sent."""
        rows = Counter(("sensor", number + 1) for number in range(self._sensor_count))
        for ledger in self._folder.glob("*.ledger"):
            for number in map(int, ledger.read_text().split()):
                rows.update([(ledger.stem, number), (f"{ledger.stem}~meter", number)])
        return rows

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        with lake.open(self.lake) as opened:
            return [tuple(row.values()) for row in opened.query(sql).dicts()]

    def read_rows(self, table: str = "readings") -> Counter[tuple[Any, ...]]:
        with lake.open(self.lake) as opened:
            if table not in opened.snapshot().tables:
                return Counter()
        return Counter(self.query(f"SELECT device, value::INT FROM {table}"))

    def check_rows(self, expected: Counter[tuple[str, int]], *tables: str) -> None:
        """Wait until the tables have the expected rows, and assert that they have nothing else."""
        for table in tables:
            self.fleet.wait(lambda table=table: self.read_rows(table) >= expected, f"the rows of {table}")
            assert self.read_rows(table) == expected, table
