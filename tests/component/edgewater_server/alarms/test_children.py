"""No-data alarms for gateways, their children and metered devices, from the real tracker's status."""

import string
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from edgewater.protocol.health_reports import make_report
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.silence.no_data_rules import NoDataEvaluator
from edgewater_server.status.device_stats import read_presence_list
from edgewater_server.status.observation import StackObservation
from lake.devices.registry import RegistryEntry, make_metadata_lookup
from stream_jobs.presence.tracker import PresenceTracker
from tests.support.cases import as_extended
from tests.support.data.statuses import parse_statuses
from tests.support.fakes.ingest_status import build_ingest_status

S = 1_000_000
MINUTE = 'silent = "1m"'


class Plant:
    """The gateway gw1, a bridge's tracker, and one no-data rule."""

    def __init__(self, folder: Path, rule: str, registry: dict[str, dict[str, str]] | None = None) -> None:
        file = folder / "edgewater.toml"
        file.write_text(f'[[alarms]]\nname = "offline"\n{rule}\nto = "me"\n[to.me]\nfile = "x"\n')
        self._rules = AlarmConfig(file).alarms.values()
        self._tracker = PresenceTracker(100)
        self._now_s = 1000
        self.registry = registry or {}
        self.evaluator = NoDataEvaluator(defaultdict(dict), Timeline(ManualClock(0)))
        self.open: set[str] = set()

    def run(self, duration_s: int, children: str | None, interval_s: int = 10) -> set[str]:
        """Let the gateway send for `children`, or be dead if that is None. Return the alarms that were raised."""
        raised = set()
        for _ in range(duration_s // 5):
            self._now_s += 5
            if children is not None and self._now_s % interval_s == 0:
                self._send(children, interval_s)
            now_open = self._evaluate()
            raised |= now_open - self.open
            self.open = now_open
        return raised

    def _send(self, children: str, interval_s: int) -> None:
        time_us = self._now_s * S
        counts: Any = {"backlog_batches": 0, "backlog_bytes": 0, "rows_dropped": 0}
        self._tracker.record_report(
            "gw1", time_us, make_report(time_us=time_us, problem="", interval_s=interval_s, **counts)
        )
        self._tracker.record_children("gw1", time_us, {f"gw1~{name}": 1 for name in children})

    def _evaluate(self) -> set[str]:
        files = {"bridge-devices": {"at": self._now_s, **self._tracker.status_fields(self._now_s * S)}}
        observation = StackObservation("data", self._now_s, parse_statuses(files), {"bridge-devices": True}, {}, {})
        status = build_ingest_status(self._now_s, {}) | {"devices": read_presence_list(observation)}
        details = make_metadata_lookup({name: RegistryEntry(values=values) for name, values in self.registry.items()})
        occurrences = self.evaluator.evaluate(status, self._rules, details, self.registry)
        self.alarms = [item for item in occurrences if item.until is None]
        return {item.device or item.site for item in self.alarms}


@pytest.mark.parametrize("rule", [MINUTE, *as_extended('silent = "usual"', f'{MINUTE}\ndevice = "gw1~*"')])
def test_dead_child_raises_one_alarm_and_a_dead_gateway_one(tmp_path: Path, rule: str) -> None:
    plant = Plant(tmp_path, rule)
    assert plant.run(300, "abc") == set()
    assert plant.run(300, "ab") == {"gw1~c"}
    assert plant.run(900, None) == {"gw1"}
    assert plant.run(20, "") == set(), "the backlog has not arrived yet"
    assert plant.run(300, "ab") == set()
    assert plant.open == {"gw1~c"}
    plant.run(20, "abc")
    assert plant.open == set()


def test_child_that_died_during_an_outage_raises_its_alarm_after_the_gateway_returns(tmp_path: Path) -> None:
    plant = Plant(tmp_path, MINUTE)
    plant.run(300, "ab")
    assert plant.run(300, None) == {"gw1"}
    assert plant.run(50, "a") == set()
    assert plant.run(50, "a") == {"gw1~b"}


def test_dead_gateway_of_a_site_raises_one_alarm(tmp_path: Path) -> None:
    plant = Plant(tmp_path, MINUTE, {name: {"site": "north"} for name in ("gw1", "gw1~a", "gw1~b")})
    assert plant.run(300, "ab") == set()
    assert plant.run(300, "a") == {"gw1~b"}
    assert plant.run(300, None) == {"north"}


def test_rule_for_other_devices_watches_neither_the_gateway_nor_its_children(tmp_path: Path) -> None:
    plant = Plant(tmp_path, f'{MINUTE}\ndevice = "pump-*"')
    assert plant.run(300, "ab") | plant.run(300, "a") | plant.run(300, None) == set()


@pytest.mark.parametrize("device", ["gw1", "gw1~b"])
@pytest.mark.parametrize("expected", ["no", *as_extended("retired")])
def test_childs_alarm_ends_when_it_or_its_gateway_is_no_longer_expected(
    tmp_path: Path, device: str, expected: str
) -> None:
    plant = Plant(tmp_path, MINUTE)
    plant.run(300, "ab")
    assert plant.run(300, "a") == {"gw1~b"}
    plant.registry[device] = {"expected": expected}
    plant.run(300, "a")
    assert plant.open == set()
    plant.registry[device] = {"expected": "yes"}
    assert plant.run(300, "a") == {"gw1~b"}


def test_registered_child_whose_gateway_never_connected_raises_the_gateways_alarm(tmp_path: Path) -> None:
    assert Plant(tmp_path, MINUTE, {"gw1~a": {}, "gw1~b": {}}).run(300, None) == {"gw1"}


def test_metered_gateway_raises_no_alarm_between_transmissions_and_one_when_it_stays_away(tmp_path: Path) -> None:
    plant = Plant(tmp_path, 'silent = "usual"')
    assert plant.run(6000, "ab", interval_s=600) == set()
    assert plant.evaluator.notices == []
    assert plant.run(3000, None) == {"gw1"}


@pytest.mark.parametrize(("silent", "warnings"), [("10m", 1), ("11m", 0)])
def test_rule_that_is_no_longer_than_a_send_interval_is_a_warning(tmp_path: Path, silent: str, warnings: int) -> None:
    plant = Plant(tmp_path, f'silent = "{silent}"')
    plant.run(600, "", interval_s=600)
    assert ["gw1 sends only every 10 min" in str(notice) for notice in plant.evaluator.notices] == [True] * warnings


def test_lone_gateway_whose_children_inherit_its_site_raises_its_own_alarm(tmp_path: Path) -> None:
    plant = Plant(tmp_path, MINUTE, {"gw1": {"site": "north"}})
    plant.run(100, "ab")
    assert plant.run(300, None) == {"gw1"}


METERS = string.ascii_letters[:30]


@pytest.mark.parametrize("rule", ['silent = "usual"', *as_extended(MINUTE, f'{MINUTE}\ndevice = "gw1~*"')])
def test_dead_bus_raises_one_alarm_and_a_meter_that_stays_away_then_gets_its_own(tmp_path: Path, rule: str) -> None:
    plant = Plant(tmp_path, rule)
    plant.run(300, METERS + "12")
    assert plant.run(10, METERS[:10] + "12") | plant.run(300, "12") == {"gw1"}
    (alarm,) = plant.alarms
    assert alarm.format_texts({}, None)[0].startswith("gw1: 30 devices behind it are silent (gw1~A, ")

    plant.evaluator.set_alarms(plant.alarms)
    assert plant.run(300, "1") == {"gw1~2"}
    assert plant.run(10, METERS[3:] + "1") == set()
    assert plant.run(300, METERS[1:] + "1") == {"gw1~a"}
    assert plant.open == {"gw1~2", "gw1~a"}


@pytest.mark.parametrize(("rule", "dead"), [(MINUTE, METERS[:4]), (f'{MINUTE}\ntogether = "none"', METERS)])
def test_few_children_and_those_that_are_not_grouped_get_an_alarm_each(tmp_path: Path, rule: str, dead: str) -> None:
    plant = Plant(tmp_path, rule)
    plant.run(300, METERS)
    assert plant.run(75, METERS.removeprefix(dead)) == {f"gw1~{name}" for name in dead}
