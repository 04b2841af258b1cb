"""`silent` rules on a server that restarts every night, in the real service and with the real presence tracker."""

import itertools

import pytest

from stream_jobs.presence.tracker import PresenceTracker
from tests.property.alarms.world import open_lake
from tests.support.cases import as_extended
from tests.support.fakes.probe_plant import Plant

HOUR_S = 3600
DEVICE = 'silent = "26h"'
READING = 'silent = "26h"\nreading = "t"'
_pids = itertools.count(1)


@pytest.fixture
def plant():
    with open_lake() as (folder, lake):
        yield Plant(folder, lake)


def reboot(plant, outage_s=120, *, is_clean=True):
    if is_clean:
        plant.service.close()
    saved = plant._tracker.status_fields(plant.clock.time_us()) | {"at": plant.clock.time_us() / 1e6}
    plant.clock.advance(outage_s)

    plant._tracker = PresenceTracker(100)
    plant._tracker.load_previous(saved, plant.clock.time_us())
    plant.status = {"processes": [{"name": "bridge", "kind": "bridge", "state": "running", "pid": next(_pids)}]}
    plant.restart()
    plant.evaluate()


def list_blamed_after(plant, hours, senders, step_h=None):
    plant.run(hours * HOUR_S, dict.fromkeys(senders, 4.0), (step_h or hours) * HOUR_S)
    return {row["device"] for row in plant.list_alarms()}


@pytest.mark.parametrize("is_clean", [False, *as_extended(True)], ids=["killed", "stopped"])
@pytest.mark.parametrize("rule", [DEVICE, READING], ids=["device", "reading"])
def test_dead_hourly_sensor_is_reported_after_26_hours_of_listening(plant, rule, is_clean):
    plant.set_rule(rule)
    list_blamed_after(plant, 4, {"hall", "cellar"}, step_h=1)
    list_blamed_after(plant, 12, {"hall"})

    reboot(plant, 3 * HOUR_S, is_clean=is_clean)
    assert list_blamed_after(plant, 13, {"hall"}) == set()
    assert list_blamed_after(plant, 2, {"hall"}) == {"cellar"}


@pytest.mark.parametrize("rule", [DEVICE, READING], ids=["device", "reading"])
def test_daily_sensor_whose_message_fell_into_the_restart_is_not_blamed_but_a_dead_one_is(plant, rule):
    plant.set_rule(rule)
    list_blamed_after(plant, 72, {"unlucky", "dead"}, step_h=24)
    list_blamed_after(plant, 23, ())

    reboot(plant, 2 * HOUR_S)
    assert list_blamed_after(plant, 22, ()) == set()
    assert list_blamed_after(plant, 1, {"unlucky"}) == set()
    reboot(plant)
    assert list_blamed_after(plant, 4, ()) == {"dead"}


@pytest.mark.parametrize("rule", [DEVICE, READING], ids=["device", "reading"])
def test_dead_child_is_reported_although_its_gateway_restarts_with_the_server(plant, rule):
    plant.set_rule(rule)
    list_blamed_after(plant, 4, {"gw~good", "gw~dead"}, step_h=1)
    for _ in range(4):
        plant.send("gw~good", 4.0, ended=True)
        reboot(plant)
        plant.run(20, {"gw~good": 4.0}, interval_s=HOUR_S * 20)
        plant.run(20 * HOUR_S, {"gw~good": 4.0}, 20 * HOUR_S)

    assert [row["device"] for row in plant.list_alarms()] == ["gw~dead"]


def test_registered_device_that_never_sends_is_reported(plant):
    plant.set_rule(DEVICE)
    plant.register(new={"name": "New"})
    blamed = []
    for _ in range(3):
        reboot(plant)
        blamed.append(list_blamed_after(plant, 24, {"hall"}))

    assert blamed == [set(), set(), {"new"}]


def test_registered_device_gets_a_whole_timeout_if_the_list_of_devices_is_lost(plant):
    plant.set_rule(DEVICE)
    plant.register(tank={"name": "Tank"})
    for _ in range(4):
        reboot(plant)
        list_blamed_after(plant, 24, {"tank"})

    plant._tracker.forget("tank")
    reboot(plant)
    assert list_blamed_after(plant, 25, ()) == set()
    assert list_blamed_after(plant, 2, ()) == {"tank"}
