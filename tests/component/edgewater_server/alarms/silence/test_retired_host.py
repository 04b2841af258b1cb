"""Test the alarms of a cluster that retires a host."""

import pytest

from edgewater.system.clock import read_utc
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.silence import ingest_status
from lake.commits import open_commits
from lake.devices.registry import update_registry
from stream_jobs.cluster.hosts import Host
from stream_jobs.presence.tracker import PresenceRecord
from tests.support.fakes.cluster_hosts import start_hosts
from tests.support.fakes.status_topic import FakeCluster

PROBLEMS = '[[alarms]]\nname = "problems"\nproblems = true\nfor = "2s"\nends_after = "2s"\nto = []\n'
SILENT = '[[alarms]]\nname = "silent"\nsilent = "2m"\nto = []\n'


class Plant:
    """Three hosts, of which the first runs the alarms, and host b has heard a sensor."""

    def __init__(self, folder, lake, monkeypatch):
        self.cluster = FakeCluster(folder)
        self.hosts = self.first, self.b, self.c = start_hosts(self.cluster)
        self.lake = lake
        self.sightings = {}
        self._folder = folder
        monkeypatch.setattr(ingest_status, "observe_stack", lambda _: self.first.observe())

    def start(self, rules):
        (self._folder / "rules.toml").write_text(rules)
        self.service = AlarmService(self._folder / "rules.toml", self._folder, self.lake, clock=self.first.reader.clock)

    def hear(self, host, *, ago_s=0):
        seen_us = round((self.cluster.now_s - ago_s) * 1e6)
        self.sightings[host.name] = [PresenceRecord("sensor", seen_us, 100, 2000, regular=True, silent=ago_s > 0)]

    def retire(self, *retired):
        for host in retired:
            host.kill()
        self.first.take_over_all()
        remaining = [host.name for host in self.hosts if host not in retired]
        self.first.set_hosts(*(Host(name, f"{name}:8883") for name in remaining))
        bridge = self.first.services["bridge"].fields
        bridge["brokers"] = [broker for broker in bridge["brokers"] if broker["host"] in remaining]

    def run(self, seconds, step_s=4):
        """Return the rule and the device of each alarm that is open afterwards."""
        for _ in range(seconds // step_s):
            for host in (host for host in self.hosts if host.services["up"].runs):
                host.services["bridge"].list_devices([])
                host.services["mapping"].list_devices(self.sightings.get(host.name, []))
            self.cluster.run(step_s, step_s)
            self.service.run_once()
        return [(alarm["rule"], alarm["device"]) for alarm in self.service.get_status_fields()["open_alarms"]]


@pytest.fixture
def plant(tmp_path, monkeypatch):
    with open_commits(tmp_path / "lake", create=True) as lake:
        plant = Plant(tmp_path, lake, monkeypatch)
        yield plant
        plant.service.close()


def test_host_that_has_not_learned_of_a_retirement_causes_no_outage(plant):
    plant.start(SILENT)
    plant.run(8)
    plant.retire(plant.c)
    plant.b.lose_link("c")

    assert plant.run(80) == []


@pytest.mark.parametrize("is_last", [True, False])
def test_problem_of_a_silent_sensor_outlasts_the_host_that_heard_it(plant, is_last):
    plant.start(PROBLEMS)
    plant.hear(plant.b, ago_s=100)
    assert plant.run(12) == [("problems", "sensor")]

    plant.retire(*([plant.b, plant.c] if is_last else [plant.b]))
    plant.run(1000, step_s=8)  # A reader drops what nobody has listed for a quarter of an hour.
    plant.service.close()
    plant.start(PROBLEMS)
    assert plant.run(12) == [("problems", "sensor")]
    assert len(plant.lake.snapshot().query("FROM edgewater_alarms WHERE device = 'sensor'").dicts()) == 1

    if is_last:
        update_registry(plant.lake, {"sensor": {"expected": "no"}}, read_utc(plant.first.reader.clock))
    else:
        plant.hear(plant.c)
    assert plant.run(12) == []


def test_sensor_that_never_moves_from_the_last_further_host_falls_silent(plant):
    plant.start(SILENT)
    plant.hear(plant.b)
    plant.run(12)
    plant.retire(plant.b, plant.c)

    assert plant.run(60) == []
    assert plant.run(120) == [("silent", "sensor")]
