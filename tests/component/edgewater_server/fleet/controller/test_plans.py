"""Which revision a device gets, and whether with a trial, when changes follow one another."""

import pytest
from msgspec.structs import replace

from edgewater.protocol.deployments import FAILED, TRIAL, ChunkRefusal, ChunkRequest, TrialOptions
from edgewater_server.fleet.controller import changes
from edgewater_server.fleet.controller.api_types import RemoveRequest, RollbackRequest
from tests.support.fakes.controlled_fleet import NAME, ControlledFleet, ScriptedDevice, build_release


def switch_off_after_first_revision(fleet: ControlledFleet) -> ScriptedDevice:
    fleet.deploy("v1", to="all", now=True)
    device = fleet.devices["south-1"]
    device.online = False
    fleet.run(200)
    return device


def switch_on(fleet: ControlledFleet, device: ScriptedDevice) -> None:
    device.online = True
    fleet.report(device)
    fleet.run()


def fail_second_revision_on_one_device(fleet: ControlledFleet, change: str = "code") -> ScriptedDevice:
    device = switch_off_after_first_revision(fleet)
    if change == "code":
        fleet.deploy("v2")
    else:
        fleet.configure(values={"limit": 85})
    fleet.finish_trials()
    switch_on(fleet, device)
    fleet.end_trial(device, FAILED)
    return device


@pytest.mark.parametrize("change", ["code", "configuration"])
def test_changes_for_other_devices_do_not_make_a_device_run_what_it_has_failed(fleet, change):
    device = fail_second_revision_on_one_device(fleet, change)
    failure = device.reports[NAME]
    changes.remove(fleet.state, NAME, "ben", RemoveRequest("north-1"))
    fleet.run()
    assert device.reports[NAME] == failure
    fleet.configure(to="north-2", values={"limit": 1})
    fleet.finish_trials()
    assert (device.reports[NAME], fleet.get_status().states) == (failure, {"running": 1, "failed": 1})


def test_device_does_not_return_from_a_rollback_to_a_revision_that_it_has_failed_without_a_trial(fleet):
    device = fail_second_revision_on_one_device(fleet)
    fleet.deploy("v3", to=device.name)
    fleet.end_trial(device, FAILED)
    fleet.run()
    assert (device.reports[NAME].revision, device.reports[NAME].state) == (2, TRIAL)


@pytest.mark.parametrize("has_changed_elsewhere", [False, True])
def test_device_that_has_passed_a_rolled_back_revision_tries_what_it_had_failed(fleet, has_changed_elsewhere):
    device = fail_second_revision_on_one_device(fleet)
    if has_changed_elsewhere:
        fleet.configure(to="north-2", values={"limit": 1}, now=True)
    fleet.deploy("v3")
    fleet.end_trial(fleet.list_on_trial()[0])
    fleet.run()
    fleet.end_trial(device)
    fleet.run(5)
    fleet.kill()
    fleet.start()
    fleet.run()
    fleet.end_trial(fleet.list_on_trial()[0], FAILED)
    fleet.run()
    assert (set(fleet.get_sources().values()), fleet.list_on_trial()) == ({"v2"}, [device])


@pytest.mark.parametrize("how", ["deploy", "rollback"])
def test_user_can_force_a_release_on_a_device_that_has_failed_it(fleet, how):
    device = fail_second_revision_on_one_device(fleet)
    if how == "deploy":
        fleet.deploy("v2", now=True)
    else:
        changes.roll_back(fleet.state, NAME, "ben", RollbackRequest(revision=2))
        fleet.run()
    assert device.reports[NAME].current_revision == 3


def test_returning_device_tries_code_that_was_staged_although_the_last_change_was_not(fleet):
    device = switch_off_after_first_revision(fleet)
    fleet.deploy("v2", trial_s=30)
    fleet.finish_trials()
    fleet.configure(secrets={"key": "x"}, now=True)
    assert fleet.list_on_trial() == []
    switch_on(fleet, device)
    assert device.desired[NAME].trial == TrialOptions(30)


def test_release_stays_allowed_to_be_silent_when_a_device_gets_it_with_a_later_change(fleet):
    fleet.deploy("v1", to="all", now=True)
    away = fleet.devices["south-1"]
    away.online = False
    fleet.run(200)
    fleet.deploy("v2", allow_silent=True, allow_changed_values=True)
    fleet.finish_trials()
    fleet.configure(values={"limit": 85}, trial_s=30)
    assert [device.desired[NAME].trial for device in fleet.list_on_trial()] == [TrialOptions(30)]
    fleet.finish_trials()
    away.online = True
    fleet.report(away)
    fleet.run()
    assert away.desired[NAME].trial == TrialOptions(30, allow_silent=True, allow_changed_values=True)


def test_canary_that_moves_out_of_the_targets_does_not_pass_the_stage(fleet):
    fleet.add("north-3", site="north")
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2", to="site=north")
    (canary,) = fleet.list_on_trial()
    fleet.is_registry_current = False  # The device then reports before the rollout advances.
    fleet.register(canary.name, site="south")
    fleet.run()
    fleet.end_trial(canary)
    fleet.is_registry_current = True
    fleet.run(10)
    assert [(stage.devices, stage.passed) for stage in fleet.get_status().rollout.stages] == [(1, 0)]


def test_client_without_a_certificate_gets_neither_code_nor_configuration(fleet):
    """Brokers give a sensor that logs in with a password the same topics as an agent."""
    fleet.deploy("v1", to="all", now=True)
    sensor = fleet.devices["plug"] = ScriptedDevice("plug", "")
    switch_on(fleet, sensor)
    fleet.send(sensor, ChunkRequest(build_release("v1")[0], 0, 100))
    fleet.run()
    assert (sensor.desired, type(sensor.received[-1])) == ({}, ChunkRefusal)


def test_client_without_a_certificate_takes_no_part_in_the_stages(fleet):
    switch_on(fleet, fleet.devices.setdefault("plug", ScriptedDevice("plug", "")))
    fleet.deploy("v1", to="all")
    fleet.finish_trials()
    status = fleet.get_status()
    assert (status.rollout.state, status.states) == ("complete", {"running": 3, "blocked": 1})
    assert [stage.devices for stage in status.rollout.stages] == [1, 2]


def test_rollout_pauses_with_the_reason_if_no_target_has_a_certificate(fleet):
    switch_on(fleet, fleet.devices.setdefault("plug", ScriptedDevice("plug", "")))
    fleet.deploy("v1", to="plug")
    assert "plug cannot install it: the device is not trusted" in fleet.get_status().rollout.reason


def test_device_whose_certificate_has_expired_need_not_enroll_again(fleet):
    switch_on(fleet, fleet.devices.setdefault("plug", ScriptedDevice("plug", "")))
    fleet.deploy("v1", to="all", now=True)
    fleet.clock.advance(20 * 365 * 86_400)

    reasons = {}
    for name in ("plug", "south-1"):
        fleet.state.discard_plan(name)
        reasons[name] = fleet.state.get_plan(fleet.state.devices.by_name[name]).withheld[NAME]
    assert reasons["plug"].endswith("enroll it again")
    assert reasons["south-1"].endswith("has expired; it gets a new one from the built-in CA when it is back online")


def test_canary_that_loses_its_certificate_is_not_replaced(fleet):
    fleet.deploy("v1", to="all")
    (canary,) = fleet.list_on_trial()
    canary.certificate = ""
    switch_on(fleet, canary)
    assert (fleet.get_status().rollout.state, [*fleet.get_sources()]) == ("paused", [canary.name])


def test_device_that_reports_its_stop_is_offline_at_once_until_it_reports_again(fleet):
    stopped = [fleet.devices["north-1"], fleet.devices["south-1"]]
    for device in stopped:
        device.online = False
        fleet.send(device, replace(device.build_report(), stopping=True))
    fleet.deploy("v1", to="all")
    assert fleet.get_status().states == {"trial": 1, "offline": 2}
    fleet.finish_trials()
    for device in stopped:
        switch_on(fleet, device)
    assert fleet.get_status().states == {"running": 1, "trial": 2}


def test_new_device_is_refused_while_the_table_is_full(fleet, caplog):
    fleet.state.devices.devices_max = 4
    fleet.add("fourth")
    fleet.add("fifth")
    fleet.deploy("v1", to="all", now=True)
    assert (fleet.get_status().states, "fifth" in fleet.get_sources()) == ({"running": 4}, False)
    assert "ignored the report of fifth" in caplog.text
    assert "raise [controller] devices_max" in caplog.text
    assert "edgewater devices remove" in caplog.text


def test_restarted_controller_soon_shows_a_device_that_does_not_answer_as_offline(fleet):
    fleet.run(5)
    fleet.kill()
    fleet.devices["south-1"].online = False
    fleet.start()
    fleet.deploy("v1", to="all", now=True)
    assert fleet.get_status().states == {"running": 2, "updating": 1}
    fleet.run(11)
    assert fleet.get_status().states == {"running": 2, "offline": 1}
