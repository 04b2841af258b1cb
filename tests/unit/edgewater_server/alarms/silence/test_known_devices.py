"""Test silence alarms on a cluster whose bridges have forgotten their devices."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.service import AlarmService
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from tests.support.fakes.ingest_status import build_ingest_status

RULES = '[[alarms]]\nname = "silent"\nsilent = "10m"\nto = "me"\n[to.me]\nfile = "{}"\n'
START_S = 1_700_000_000


class Cluster:
    """An alarm service and the status that it reads. Times are in seconds after START_S."""

    def __init__(self, folder: Path, lake: Commits) -> None:
        self.lake = lake
        self.clock = ManualClock(START_S * 10**6)
        self._folder = folder
        self._status: Any = None
        (folder / "rules.toml").write_text(RULES.format(folder / "sent.jsonl"))
        self.start_service()

    def start_service(self) -> None:
        self.service = AlarmService(
            self._folder / "rules.toml", self._folder, self.lake, clock=self.clock, read_status=lambda _: self._status
        )

    def run(self, at_s: int, *, is_connected: bool = True, ended: str = "", **seen_s: int) -> dict[str, float]:
        """Return the start of each open silence alarm, by device."""
        self.clock.advance(START_S + at_s - self.clock.time_us() / 1e6)
        listed = {name: START_S + time_s for name, time_s in seen_s.items()}
        self._status = build_ingest_status(START_S + at_s, listed, is_connected=is_connected) | {"gaps": []}
        for device in self._status["devices"]["devices"]:
            device["ended"] = device["device"] == ended
        self.service.run_once()
        alarms = self.service._tracker.open.values()
        return {alarm.device: alarm.since.timestamp() - START_S for alarm in alarms if alarm.kind == "silence"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        cluster = Cluster(tmp_path, lake)
        yield cluster
        cluster.service.close()


@pytest.mark.parametrize("crashes", [False, True])
def test_device_that_the_bridges_forgot_gets_its_alarm_after_a_new_timeout(cluster: Cluster, crashes: bool) -> None:
    cluster.run(0, pump=0, fan=0, laptop=0)
    cluster.run(20, pump=10, fan=20, laptop=15, ended="laptop")
    cluster.run(30, is_connected=False)
    if crashes:
        cluster.start_service()
    assert cluster.run(1000, fan=1000) == cluster.run(1590, fan=1590) == {}
    assert cluster.run(1610, fan=1610) == {"pump": 10}
    assert cluster.run(1620, fan=1620, pump=1620) == {}


def test_device_that_was_not_expected_for_a_while_is_forgotten(cluster: Cluster) -> None:
    cluster.run(0, pump=0)
    update_registry(cluster.lake, {"*": {"expected": "no"}}, read_utc(cluster.clock))
    cluster.run(10)
    update_registry(cluster.lake, {"*": {"expected": "yes"}}, read_utc(cluster.clock))
    assert cluster.run(700) == {}


def test_device_that_nobody_has_listed_for_a_week_is_forgotten(cluster: Cluster) -> None:
    cluster.run(0, pump=0)
    assert cluster.run(8 * 86_400) == {}
