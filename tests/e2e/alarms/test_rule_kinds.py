"""Each kind of rule fires for each source of values on a real stack, or the coverage report says that it cannot.

Every source sends the levels 50, 90 and 10 at once. After that its probe is dead, while its door still reports. A twin
of each device dies altogether.
"""

import itertools
import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from edgewater.status.status_file import read_status
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.rule_checks.coverage import Gap, measure_coverage
from edgewater_server.alarms.silence.ingest_status import read_ingest_status
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.services.http import call
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until


class Source(NamedTuple):
    device: str
    twin: str
    reading: str = "level"
    stream: str = ""


SOURCES = {
    "agent": Source("agent", "agent-twin"),
    "child": Source("agent~meter", "agent~meter-twin"),
    "metered": Source("metered", "metered-twin"),
    "once": Source("once", "once"),
    "sleeping": Source("sleeping", "sleeping"),
    "mqtt": Source("mqtt", "mqtt-twin"),
    "http": Source("http", "http-twin", "tank.level"),
    "stream": Source("agent", "agent-twin", "rms", "vibration"),
    "job": Source("agent", "agent-twin", "score", "scores"),
}
KINDS = {
    "above": "{value}\nabove = 80",
    "below": "{value}\nbelow = 20",
    "limit": '{value}\nabove = "high"',
    "rises": '{value}\nrises = 30\nwithin = "{period}"',
    "falls": '{value}\nfalls = 70\nwithin = "{period}"',
    "silent": 'silent = "12s"',
    "silent reading": '{value}\nsilent = "3s"',
    "table": 'table = "{table}"\nends_after = "{period}"',
    "sql": 'sql = "SELECT device FROM {rows} > 80"',
}
UNABLE = {("silent", "once"): Gap.SHUT_DOWN}
SEND_INTERVAL_S = "11"
TOKEN = "the-secret-token-of-the-tanks"  # noqa: S105 - for a test

FUNCTIONS = """
import time
from pathlib import Path
from edgewater import child, every

def take_levels(name):
    marker = Path(__file__).with_name(name)
    if marker.exists():
        return [(time.time(), None)]
    marker.touch()
    return [(time.time() - age_s, level) for age_s, level in ((0.2, 50.0), (0.1, 90.0), (0.0, 10.0))]

@every(1)
def tank():
    return [(ts, "level", level) for ts, level in take_levels("tank")] + [(time.time(), "door", 0.0)]
"""
GATEWAY_FUNCTIONS = """
@every(1)
def meters():
    rows = [(ts, "level", level) for ts, level in take_levels("meters")]
    yield child("meter", rows)
    if len(rows) > 1:
        yield child("meter-twin", rows)

@every(1, stream="vibration")
def vibration():
    return [{"ts": ts, "rms": level, "speed": 1.0} for ts, level in take_levels("vibration")]
"""
JOB = """
import pyarrow.compute as pc
from edgewater import Job

job = Job("levels")

@job.step(stream="readings", table="spikes")
def spikes(rows):
    return rows.filter(pc.greater(rows["value"], 80.0)).select(["ts", "device"])

@job.step(stream="readings", table="scores")
def scores(rows):
    levels = rows.filter(pc.equal(rows["name"], "level")).select(["ts", "device", "value"])
    return levels.rename_columns(["ts", "device", "score"])
"""
SETTINGS = f"""
[mapping]
http_port = 0

[[mappings]]
name = "tanks"
topic = "tanks/+"
device = "{{1}}"

[[mappings]]
name = "influx"
http_token = "env:TANKS_TOKEN"
format = "influx"
device = "{{field:tags.host}}"

[[alarms]]
name = "control"
reading = "door"
silent = "20s"
device = {json.dumps(["agent", "metered", "once", "mqtt"])}
to = []
"""
"""The control must stay quiet: these doors keep reporting, or were shut down cleanly."""


def get_device(kind: str, source: Source) -> str:
    return source.twin if kind == "silent" else source.device


def format_rules(kinds: list[str]) -> str:
    text = ""
    for kind, (name, source) in itertools.product(kinds, SOURCES.items()):
        rows = f"readings WHERE name = '{source.reading}' AND value"
        if source.stream:
            rows = f"{source.stream} WHERE {source.reading}"
        value = f'reading = "{source.reading}"\nstream = "{source.stream or "readings"}"'
        # The levels of a metered device must be older than the period when they arrive.
        period = "9s" if name == "metered" else "10m"
        condition = KINDS[kind].format(value=value, period=period, table=source.stream or "spikes", rows=rows)
        text += f'[[alarms]]\nname = "{kind}/{name}"\ndevice = "{get_device(kind, source)}"\n{condition}\nto = []\n'
    return text


class Plant:
    """The stack, and the devices that send to it."""

    def __init__(self, folder: Path, lake: Commits, exits: ExitStack) -> None:
        self.data = folder / "data"
        self.settings = folder / "edgewater.toml"
        self.lake = lake
        self._folder = folder
        self._exits = exits
        self._mqtt_port = free_port()
        self._next_doors_s = 0.0

    def start(self) -> None:
        (self._folder / "levels.py").write_text(JOB)
        options = "--config", str(self.settings), "--mqtt-port", str(self._mqtt_port), "--http-port", "0"
        stack = RunningStack(self.data, str(self._folder / "levels.py"), *options)
        self._exits.callback(lambda: stack.product.alive and stack.interrupt())
        stack.start()

        self._mqtt = self._exits.enter_context(MqttClient("127.0.0.1", self._mqtt_port, "tanks"))
        self._http_port = int(read_status(self.data / "run", "mapping")["http"]["url"].rpartition(":")[2])

    def start_agent(self, device: str, *options: str, functions: str = FUNCTIONS) -> Product:
        home = self._folder / device
        home.mkdir(exist_ok=True)
        (home / "functions.py").write_text(functions)
        command = edgewater("agent", "run", home / "functions.py", "--device", device, "--dir", home / "data", *options)
        command += ["--mqtt", f"mqtt://127.0.0.1:{self._mqtt_port}"]
        return self._exits.enter_context(Product(home, f"agent-{device}", command))

    def run_once(self) -> None:
        sleeping = self.start_agent("sleeping", "--once", "--send-interval-s", SEND_INTERVAL_S)
        for agent in (self.start_agent("once", "--once"), sleeping):
            until(lambda agent=agent: self.send_doors() or not agent.alive, what="the end of a single run")
            assert agent.wait() == 0, agent.tail()

    def send_to_mappings(self, suffix: str, level: float | str) -> None:
        self._mqtt.publish(f"tanks/mqtt{suffix}", json.dumps({"level": level, "door": 0}).encode())
        line = f"tank,host=http{suffix} level={json.dumps(level)},door=0"
        answer = call(self._http_port, "POST", "/write", body=line.encode(), Authorization=f"Token {TOKEN}")
        assert answer.status == 204

    def send_doors(self) -> None:
        """Let the mapped devices send, with an error text for their level, if a second has passed."""
        if time.monotonic() >= self._next_doors_s:
            self._next_doors_s = time.monotonic() + 1
            self.send_to_mappings("", "E42")

    def query(self, table: str, sql: str) -> list[dict[str, Any]]:
        self.send_doors()
        snapshot = self.lake.snapshot()
        return snapshot.query(sql).dicts() if table in snapshot.tables else []

    def wait_for_levels(self, *devices: str) -> None:
        sql = "SELECT device FROM readings WHERE value = 10"
        until(
            lambda: {row["device"] for row in self.query("readings", sql)}.issuperset(devices),
            what=f"the levels of {devices}",
            poll_s=0.5,
        )

    def list_fired(self) -> set[tuple[str, str]]:
        sql = "SELECT rule, device FROM edgewater_alarms WHERE state != 'taken back'"
        return {(row["rule"], row["device"]) for row in self.query("edgewater_alarms", sql)}


@pytest.fixture
def plant(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Plant]:
    monkeypatch.setenv("TANKS_TOKEN", TOKEN)
    with ExitStack() as exits:
        lake = exits.enter_context(open_commits(tmp_path / "data" / "lake", create=True))
        limits = {"*": {f"{source.reading}.high": "80" for source in SOURCES.values()}}
        update_registry(lake, limits, datetime.now(UTC))
        yield Plant(tmp_path, lake, exits)


@pytest.mark.extended
@pytest.mark.timeout(5 * DEADLINE_S)
def test_each_kind_of_rule_fires_for_each_source_or_is_reported_as_unable_to(plant: Plant) -> None:
    plant.settings.write_text(SETTINGS + format_rules([kind for kind in KINDS if kind != "sql"]))
    plant.start()
    plant.start_agent("metered", "--send-interval-s", SEND_INTERVAL_S)
    twins = [
        plant.start_agent("metered-twin", "--send-interval-s", SEND_INTERVAL_S),
        plant.start_agent("agent-twin"),
    ]
    plant.start_agent("agent", functions=FUNCTIONS + GATEWAY_FUNCTIONS)
    for level, suffix in itertools.product((50, 90, 10), ("", "-twin")):
        plant.send_to_mappings(suffix, level)
    plant.run_once()

    plant.wait_for_levels(*{name for source in SOURCES.values() for name in (source.device, source.twin)})
    for twin in twins:
        twin.kill()
    plant.run_once()
    # A query runs when its rule is loaded, and then only once a minute.
    plant.settings.write_text(SETTINGS + format_rules([*KINDS]))

    cells = {
        (kind, name): (f"{kind}/{name}", get_device(kind, source))
        for kind, (name, source) in itertools.product(KINDS, SOURCES.items())
    }
    expected = {alarm for cell, alarm in cells.items() if cell not in UNABLE}
    with suppress(AssertionError):  # The comparison below names the cells.
        until(lambda: plant.list_fired() >= expected, what="all alarms", poll_s=0.5)
    fired = plant.list_fired()
    assert (sorted(expected - fired), sorted(fired - expected)) == ([], [])

    presence = read_ingest_status(plant.data, needs_devices=True)["devices"]["devices"]
    coverages = measure_coverage(plant.lake.snapshot(), AlarmConfig(plant.settings), presence)
    for cell, (rule, device) in cells.items():
        coverage = coverages[rule]
        if cell in UNABLE:
            assert (coverage.watched, coverage.gaps) == (set(), {UNABLE[cell]: {device}}), cell
            assert "watches nothing" in coverage.warning
        else:
            assert (coverage.gaps, coverage.warning) == ({}, ""), cell
