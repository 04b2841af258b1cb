"""Run `edgewater up` on an external log that standbys, or a second `up`, use too."""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from edgewater.status.status_file import read_status
from lake.commits import open_commits
from tests.e2e.mappings.test_mapping_kafka import CONFIG, plant
from tests.support.processes import Product, edgewater
from tests.support.services.log_server import LogServer
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(600)]

WAIT_S = 120


class Site:
    """One log, one lake and one settings file, for services in several directories."""

    def __init__(self, directory: Path, exits: ExitStack) -> None:
        self.directory = directory
        self.log = exits.enter_context(LogServer(directory / "log"))
        self.config = directory / "edgewater.toml"
        self.lake = directory / "lake"
        self._exits = exits

    def configure(self, text: str) -> None:
        shared = f'[kafka_client]\nbootstrap_servers = "{self.log.bootstrap}"\n[worker]\nlake = "{self.lake}"\n'
        self.config.write_text(shared + text)

    def start_up(self, name: str) -> RunningStack:
        up = RunningStack(self.directory / name, "--config", str(self.config), "--mqtt-port", "0")
        self._exits.callback(up.product.kill)
        return up.start()

    def start_standby(self, command: str, *options: str | Path) -> Product:
        name, run_dir = f"{command}-2", self.directory / "standby" / "run"
        words = edgewater(command, "run", "--name", name, "--config", self.config, "--run-dir", run_dir, *options)
        environment = {"EDGEWATER_WORKER__LAKE": str(self.lake)}
        return self._exits.enter_context(Product(run_dir, name, words, environment=environment))

    def read_column(self, table: str, column: str) -> list[Any]:
        with open_commits(self.lake) as commits:
            snapshot = commits.snapshot()
            if table not in snapshot.tables:
                return []
            return snapshot.query(f"SELECT {column} FROM {table}").arrow()[0].to_pylist()

    def list_values(self) -> list[float]:
        return sorted(self.read_column("readings", "value"))


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as exits:
        yield Site(tmp_path, exits)


def read_service(up: RunningStack, name: str) -> dict[str, Any]:
    return read_status(up.directory / "run", name) or {}


def get_role(status: dict[str, Any]) -> str | None:
    return next((entry.get("role") for entry in status.get("mappings", ())), None)


def test_standbys_take_over_from_up_and_no_row_or_alarm_comes_twice(site: Site) -> None:
    messages = site.directory / "messages.jsonl"
    rule = f'[[alarms]]\nname = "high"\nreading = "flow"\nabove = 27.5\nto = "book"\n[to.book]\nfile = "{messages}"\n'
    site.configure(CONFIG + rule)

    def list_notified() -> list[str]:
        lines = messages.read_text().splitlines() if messages.exists() else []
        return sorted(json.loads(line)["device"] for line in lines)

    def write_and_wait(count: int) -> None:
        devices.write(count)
        until(lambda: len(set(site.list_values())) == devices.written, WAIT_S, "the rows", poll_s=0.5)

    with plant(site.log.bootstrap) as devices:
        up = site.start_up("data")
        alarms = site.start_standby("alarms", "--dir", site.directory / "standby")
        mapping = site.start_standby("mapping")
        until(lambda: alarms.ready()["state"] == get_role(mapping.ready()) == "standby", WAIT_S, "both to stand by")
        write_and_wait(29)
        until(lambda: list_notified() == ["pump-1"], WAIT_S, "the first alarm")
        # A message whose delivery is not stored yet is sent again after a takeover.
        until(lambda: "sent" in site.read_column("edgewater_messages", "answer"), WAIT_S, "its delivery", poll_s=0.5)

        # `up` would restart a killed service before its session has timed out.
        pids = [read_service(up, name)["pid"] for name in ("alarms", "mapping")]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            write_and_wait(1)
            until(lambda: "pump-2" in list_notified(), WAIT_S, "the standby's alarm")
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

        until(lambda: read_service(up, "alarms")["state"] == get_role(read_service(up, "mapping")) == "standby", WAIT_S)
        write_and_wait(30)
        until(lambda: "pump-0" in list_notified(), WAIT_S, "the last alarm")

    assert up.interrupt() == 0
    assert site.list_values() == list(range(60))
    assert list_notified() == ["pump-0", "pump-1", "pump-2"]


def test_second_up_stores_its_sensors_rows_and_leaves_the_first_bridge_alone(site: Site) -> None:
    site.configure('[[mappings]]\nname = "numbers"\npreset = "number"\n')
    first = site.start_up("first")
    bridge_pid = read_service(first, "bridge")["pid"]
    second = site.start_up("second")
    until(lambda: "make one of the two a further host" in second.output, WAIT_S, "the problem")

    for value, up in enumerate((first, second)):
        port = int(read_service(up, "up")["mqtt_url"].rpartition(":")[2])
        with MqttClient("127.0.0.1", port, "sensor") as sensor:
            sensor.publish(f"sensors/room-{value}/temperature", str(value).encode())
    until(lambda: set(site.list_values()) == {0, 1}, WAIT_S, "both rows", poll_s=0.5)

    assert read_service(first, "bridge")["pid"] == bridge_pid
    assert first.interrupt() == 0
    until(lambda: read_service(second, "bridge").get("shards") == 256, WAIT_S, "the second bridge to take over")
    assert second.interrupt() == 0
    assert site.list_values() == [0, 1]
