"""The alarm for a probe that dies before it has confirmed a value beyond a threshold."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.system.clock import read_utc
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.rule_digests import compute_rule_digests
from edgewater_server.alarms.silence.dead_probes import DeadProbes
from edgewater_server.alarms.tracking.table import close_alarm
from stream_jobs.cluster.rule_difference import compare_rules
from tests.property.alarms.world import open_lake
from tests.support.fakes.probe_plant import NOTHING, Plant

HOT = 'reading = "t"\nabove = 80\nfor = "5s"'
DEAD = "oven: t silent after 260, above 80"
RECEIVERS = """
[to.log]
file = "alarms.jsonl"
[to.customer]
file = "customer.jsonl"
site = "north"
[to.excluded]
file = "excluded.jsonl"
built_in = false
[to.plug]
mqtt = "plugs/{device}"
server = "mqtt://127.0.0.1:9"
text = "ON"
over = "OFF"
[controls.fan]
device = "oven"
mqtt = "fan"
on = "ON"
off = "OFF"
default = "off"
repeat = "1h"
[to.stop]
call = "stop"
start = { now = true }
[[calls]]
function = "stop"
safe = true
"""


@pytest.fixture
def plant() -> Iterator[Plant]:
    with open_lake() as (folder, lake):
        plant = Plant(folder, lake)
        plant.set_rule(HOT)
        plant.evaluate()
        yield plant


def heat_up(plant: Plant, *devices: str, interval_s: int = 5) -> None:
    """Send three normal values and a hot one at regular intervals."""
    for value in (60.0, 60.0, 60.0, 260.0):
        plant.clock.advance(interval_s)
        for device in devices:
            plant.send(device, value)
    assert plant.evaluate() == set()


def test_dead_probe_has_its_own_alarm_and_a_confirming_reading_still_raises_the_rule(plant: Plant) -> None:
    heat_up(plant, "oven", "recovered")
    assert plant.run(25, {"recovered": 60.0}, 25) == set()
    assert plant.run(40, {}, 40) == {DEAD}

    plant.restart()
    assert plant.run(40, {}) == {DEAD}
    assert plant.run(20, {"oven": 270.0}) == {"oven: t above 80"}
    assert plant.run(80, {}, 40) == {"oven: t above 80"}
    alarms = [(row["rule"], row["state"], row["reason"], row["value"]) for row in plant.list_alarms()]
    assert alarms == [("probe 0: no reading", "ended", None, 260), ("probe 0", "raised", None, 270)]


def test_spike_of_a_slow_sensor_is_overdue_only_after_its_usual_interval(plant: Plant) -> None:
    heat_up(plant, "oven", interval_s=600)
    assert plant.run(2000, {}, 1000) == set()
    assert plant.run(500, {}, 500) == {DEAD}

    close_alarm(plant.lake, 1, "anna", now=read_utc(plant.clock))
    assert plant.run(60, {}) == set()
    assert len(plant.list_alarms()) == 1


def test_run_that_ended_while_the_service_was_down_raises_nothing(plant: Plant) -> None:
    heat_up(plant, "oven")
    plant.service.close(0.0)
    plant.clock.advance(2)
    plant.send("oven", 60.0)
    plant.restart()
    assert plant.run(300, {}, 100) == set()
    assert plant.list_alarms() == []


def test_edit_that_ends_the_run_ends_the_alarm(plant: Plant) -> None:
    heat_up(plant, "oven")
    assert plant.run(60, {}, 30) == {DEAD}
    plant.set_rule(HOT.replace("80", "300"))
    assert plant.run(40, {}) == set()
    assert [row["reason"] for row in plant.list_alarms()] == ["it is not watched any more"]


def test_standby_with_another_version_of_the_rule_leaves_the_alarm_open(plant: Plant) -> None:
    heat_up(plant, "oven")
    assert plant.run(60, {}, 30) == {DEAD}
    first_digests = compute_rule_digests(plant.service.rules.tables, None)

    plant.set_rule(HOT.replace("80", "300"))
    own_digests = compute_rule_digests(plant.service.rules.tables, None)
    plant.service._first_host.difference = compare_rules(own_digests, first_digests)
    plant.run(40, {})

    plant.set_rule(HOT)
    assert plant.run(40, {}) == {DEAD}
    assert len(plant.list_alarms()) == 1


def test_probes_behind_a_dead_gateway_share_one_alarm(plant: Plant) -> None:
    heat_up(plant, "gw~a", "gw~b", interval_s=20)
    assert plant.run(200, {}, 100) == {"gw: silent"}
    assert plant.run(20, {"gw~a": 60.0}) == set()
    assert plant.run(120, {"gw~a": NOTHING}) == {"gw~b: t silent after 260, above 80"}


def test_probe_that_died_before_the_upgrade_raises_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    with open_lake() as (folder, lake):
        plant = Plant(folder, lake)
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(DeadProbes, "take_changes", lambda _: {})
            plant.set_rule(HOT)
            heat_up(plant, "removed")
            plant.service.close(0.0)

        plant.clock.advance(1)
        plant.restart()
        plant.evaluate()
        heat_up(plant, "oven")
        plant.clock.advance(1)
        plant.restart()  # This must not count as another upgrade.
        assert plant.run(120, {}, 40) == {DEAD}


def test_probe_rule_moves_no_machine_and_needs_a_rule_that_waits(tmp_path: Path) -> None:
    to = '["log", "customer", "excluded", "plug", "stop"]'
    rules = f'[[alarms]]\nname = "hot"\ndevice = "oven"\n{HOT}\nto = {to}\nforce = {{ fan = "on" }}\n'
    for holds in ("true", "false"):
        rules += f'[[alarms]]\nname = "{holds}"\n{HOT}\nholds = {holds}\nto = "log"\n'
    file = tmp_path / "edgewater.toml"
    file.write_text(rules + RECEIVERS)

    config = AlarmConfig(file)
    (rule,) = config.probe_rules.values()
    assert (rule.name, rule.to, rule.moves_machines) == ("hot: no reading", ("log", "customer"), False)
    assert config.omit_rules({"hot"}).probe_rules == {}


def test_run_that_its_hours_have_ended_raises_nothing_on_the_next_day(plant: Plant) -> None:
    rule = f'[[alarms]]\nname = "hot"\n{HOT}\nhours = "00:00-00:01"\nto = []\n'
    plant.service._rules_file.file.write_text(f'[alarm]\ntimezone = "UTC"\n{rule}')
    plant.restart()
    heat_up(plant, "oven", interval_s=10)
    plant.run(86_360, {}, 86_360)
    assert plant.run(40, {}) == set()
