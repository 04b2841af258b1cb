"""Rollouts as devices experience them, and the failures that the controller must survive."""

import shutil
import sys
from collections import Counter

import pytest
from msgspec.structs import replace

from edgewater.errors import RetryError
from edgewater.protocol.deployments import (
    BLOCKED,
    FAILED,
    INCONCLUSIVE,
    CertificateReceipt,
    Report,
    ReportRequest,
    SignedState,
    encode,
    identify_certificate,
    reported_topic,
)
from edgewater.protocol.releases import Platform
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.health import DeploymentHealth
from tests.support.fakes.controlled_fleet import NAME, ControlledFleet, ScriptedDevice


def count_sources(fleet: ControlledFleet) -> dict[str, int]:
    return dict(Counter(fleet.get_sources().values()))


def read_health(fleet: ControlledFleet) -> tuple[list[str], list[str]]:
    """Return the kinds of the problems, and the alerts."""
    health = DeploymentHealth()
    health.update(fleet.state)
    health.update(fleet.state)
    fields = health.get_status_fields()
    return [problem["kind"] for problem in fields["deployment_problems"]], [alert["text"] for alert in fields["alarms"]]


def start_second_revision(fleet: ControlledFleet) -> ScriptedDevice:
    """Run v1 everywhere, start the rollout of v2, and return its canary."""
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2")
    (canary,) = fleet.list_on_trial()
    return canary


@pytest.mark.parametrize("stopping", [False, True])
def test_delayed_report_from_the_broker_that_a_device_has_left_does_not_hide_it(fleet, stopping):
    device = fleet.add("rover", broker=0)
    delayed = replace(device.build_report(), stopping=stopping)
    device.broker = 1
    fleet.report(device)
    fleet.reconciler.on_message(0, reported_topic("rover"), encode(delayed))

    fleet.deploy("v1", to="all", now=True)
    fleet.run(15)
    assert fleet.get_sources()["rover"] == "v1"


def test_device_whose_report_at_its_new_broker_was_lost_is_found_there(fleet):
    device = fleet.add("rover", broker=0)
    device.broker = 1
    fleet.deploy("v1", to="all", now=True)
    fleet.run(15)
    assert fleet.get_sources()["rover"] == "v1"


def test_rollout_reaches_one_device_then_all_through_both_brokers(fleet):
    start_second_revision(fleet)
    assert fleet.get_status().states == {"trial": 1, "waiting": 2}
    assert count_sources(fleet) == {"v1": 2, "v2": 1}
    fleet.finish_trials()
    status = fleet.get_status()
    assert (status.revision, status.states, count_sources(fleet)) == (2, {"running": 3}, {"v2": 3})
    assert [(stage.devices, stage.passed) for stage in status.rollout.stages] == [(1, 1), (2, 2)]
    assert read_health(fleet) == ([], [])


def test_failed_canary_returns_without_a_trial_and_raises_one_alert(fleet):
    canary = start_second_revision(fleet)
    fleet.end_trial(canary, FAILED, "KeyError: 'temp'")
    fleet.run()
    assert (count_sources(fleet), canary.desired[NAME].trial) == ({"v1": 3}, None)
    assert fleet.get_status().rollout.rolled_back_to == 1
    problems, (alert,) = read_health(fleet)
    assert problems == []
    assert alert.startswith("deployment boiler was rolled back: ")
    assert f"{canary.name}: KeyError: 'temp'" in alert


def test_failed_first_revision_is_removed_from_its_canary(fleet):
    fleet.deploy("v1", to="all")
    fleet.end_trial(fleet.list_on_trial()[0], FAILED)
    fleet.run()
    assert fleet.get_sources() == {}


def test_canary_is_drawn_from_the_devices_that_the_revision_changes(fleet):
    fleet.deploy("v1", to="all", now=True)
    for number, name in enumerate(fleet.devices):
        fleet.configure(to=name, values={"limit": number})
        assert [device.name for device in fleet.list_on_trial()] == [name]
        fleet.finish_trials()
    assert {row.reported for row in fleet.get_status().devices} == {4}


def test_canary_that_never_reconnects_pauses_the_rollout_with_an_alert(fleet):
    canary = start_second_revision(fleet)
    canary.online = False
    fleet.run(1000)
    assert (fleet.get_status().rollout.state, count_sources(fleet)) == ("paused", {"v1": 2, "v2": 1})
    problems, (alert,) = read_health(fleet)
    assert problems == ["paused"]
    assert f"{canary.name} went offline" in alert
    changes.resume(fleet.state, NAME, None, is_console=False)
    fleet.run()
    fleet.finish_trials()
    assert fleet.get_status().states == {"running": 2, "offline": 1}


def test_blocked_canary_is_no_failure_and_the_status_has_its_reason(fleet):
    canary = start_second_revision(fleet)
    fleet.end_trial(canary, BLOCKED, "the disk is full")
    fleet.run()
    status = fleet.get_status()
    assert (status.rollout.state, status.rollout.stages[0].failed) == ("paused", 0)
    assert [(row.reported, row.detail) for row in status.devices if row.state == "blocked"] == [(1, "the disk is full")]


def test_device_that_refuses_the_signature_is_blocked_and_causes_no_loop(fleet):
    fleet.devices["south-1"].problem = "the signer's certificate is not trusted"
    fleet.devices["south-1"].received.clear()
    fleet.deploy("v1", to="south-1")
    assert "the signer's certificate is not trusted" in fleet.get_status().rollout.reason
    assert len(fleet.devices["south-1"].received) == 1


def test_resume_repeats_an_inconclusive_trial_and_draws_another_device(fleet):
    canary = start_second_revision(fleet)
    fleet.end_trial(canary, INCONCLUSIVE)
    fleet.run()
    changes.resume(fleet.state, NAME, None, is_console=False)
    fleet.run()
    assert (canary in fleet.list_on_trial(), len(fleet.list_on_trial())) == (True, 2)


def test_few_failed_devices_are_a_problem_until_the_release_is_deployed_again(fleet):
    fleet.deploy("v1", to="all", now=True)
    late = fleet.devices["south-1"]
    late.online = False
    fleet.run(200)
    fleet.deploy("v2")
    fleet.finish_trials()
    late.online = True
    fleet.report(late)
    fleet.run()
    fleet.end_trial(late, FAILED, "no such sensor")
    assert read_health(fleet) == (
        ["devices"],
        ["deployment boiler is not up to date on 1 device: south-1 (failed): no such sensor"],
    )
    health = DeploymentHealth()
    for late.online, seconds in ((True, 0), (False, 200), (True, 0)):
        if late.online:
            fleet.report(late)
        fleet.run(seconds)
        health.update(fleet.state)
        fields = health.get_status_fields()
        assert (len(fields["deployment_problems"]), fields["alarm_count"]) == (1, 1), "an outage ends no problem"
    assert fleet.deploy("v2").changed
    assert (fleet.list_on_trial(), fleet.get_status().rollout.state) == ([late], "running")


def test_returning_device_gets_the_last_complete_revision_in_one_step(fleet):
    away = fleet.devices["south-1"]
    fleet.deploy("v1", to="all", now=True)
    away.online = False
    fleet.run(200)
    for source in ("v2", "v3", "v4"):
        fleet.deploy(source)
        fleet.finish_trials()
    fleet.deploy("v5")
    away.online, away.received = True, []
    fleet.report(away)
    fleet.run()
    assert (fleet.get_sources()["south-1"], len(away.received)) == ("v4", 1)
    assert away in fleet.list_on_trial()


def test_lost_state_is_sent_again(fleet):
    fleet.devices["south-1"].online = False
    fleet.deploy("v1", to="south-1", now=True)
    fleet.devices["south-1"].online = True
    fleet.run(15)
    assert fleet.get_sources() == {"south-1": "v1"}


def test_targets_follow_the_registry(fleet):
    fleet.deploy("v1", to="site=north", now=True)
    fleet.register("north-2", site="south")
    fleet.register("south-1", site="north")
    fleet.run()
    assert fleet.get_sources() == {"north-1": "v1", "south-1": "v1"}


def test_device_that_has_never_reported_is_listed_but_holds_up_nothing(fleet):
    fleet.register("old-agent", site="north")
    result = fleet.deploy("v1", to="site=north")
    fleet.finish_trials()
    assert [device.device for device in result.devices if not device.accepts] == ["old-agent"]
    status = fleet.get_status()
    assert (status.rollout.state, status.states) == ("complete", {"running": 2, "not accepting": 1})


@pytest.mark.parametrize("how", ["retired", "erased", "revoked"])
def test_departed_canary_drops_out_and_another_takes_its_place(fleet, how):
    canary = start_second_revision(fleet)
    if how == "retired":
        fleet.register(canary.name, expected="retired")
    elif how == "erased":
        remaining = {name: values for name, values in fleet.registry.devices.items() if name != canary.name}
        fleet.state.set_registry(
            replace(fleet.registry, devices=remaining, erased_at={canary.name: fleet.state.get_now()})
        )
    else:
        fleet.authority.revoke(fleet.identity, fleet.directory / canary.name)
        assert fleet.state.reload_identity()
    fleet.report(canary)
    canary.online = False
    fleet.run(5)
    fleet.finish_trials()
    status = fleet.get_status()
    assert (status.rollout.state, status.states["running"]) == ("complete", 2)
    assert [row.state for row in status.devices if row.device == canary.name] == ["not accepting"] * (how == "revoked")
    assert canary.name not in [device.name for device in fleet.state.store.load_devices()]


@pytest.mark.parametrize("outage", ["is_connected", "is_registry_current"])
def test_rollout_waits_while_the_broker_or_the_registry_is_away(fleet, outage):
    canary = start_second_revision(fleet)
    fleet.end_trial(canary)
    setattr(fleet, outage, False)
    fleet.run(1000)
    status = fleet.get_status()
    assert (status.rollout.state, len(status.rollout.stages), status.states) == (
        "running",
        1,
        {"running": 1, "waiting": 2},
    )
    setattr(fleet, outage, True)
    for broker in (0, 1):
        fleet.reconciler.on_connect(broker)
    fleet.run()
    fleet.finish_trials()
    assert count_sources(fleet) == {"v2": 3}


def test_controller_that_cannot_read_the_registry_sends_no_state(fleet):
    fleet.deploy("v1", to="site=north", now=True)
    fleet.run(5)
    fleet.kill()
    fleet.devices["north-1"].received.clear()
    fleet.start(with_registry=False)
    fleet.run(200)
    assert not any(isinstance(message, SignedState) for message in fleet.devices["north-1"].received)
    with pytest.raises(RetryError, match="device registry"):
        fleet.get_status()


@pytest.mark.parametrize("verdict", ["running", FAILED])
def test_killed_controller_continues_with_the_same_canary_and_its_verdict(fleet, verdict):
    canary = start_second_revision(fleet)
    fleet.run(5)
    fleet.kill()
    fleet.start()
    fleet.run()
    assert fleet.list_on_trial() == [canary]
    fleet.end_trial(canary, verdict)
    fleet.kill()
    fleet.start()
    fleet.run()
    fleet.finish_trials()
    assert count_sources(fleet) == ({"v1": 3} if verdict == FAILED else {"v2": 3})


def test_restarted_controller_does_not_end_a_rollout_before_the_devices_are_back(fleet):
    canary = start_second_revision(fleet)
    fleet.run(5)
    fleet.kill()
    others = [device for device in fleet.devices.values() if device is not canary]
    for device in others:
        device.online = False
    fleet.start()
    fleet.end_trial(canary)
    fleet.run(30)
    assert fleet.get_status().rollout.state == "running"
    for device in others:
        device.online = True
    fleet.run(25)
    assert (fleet.get_status().rollout.state, fleet.list_on_trial()) == ("running", others)


def test_empty_store_removes_nothing_even_after_its_own_first_revision(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.devices["south-1"].online = False
    fleet.kill()
    shutil.rmtree(fleet.directory / "store")
    fleet.start()
    for name in ("north-1", "north-2"):
        fleet.report(fleet.devices[name])
    fleet.run()
    assert count_sources(fleet) == {"v1": 3}
    assert [row.state for row in views.describe_device(fleet.state, "north-1").deployments] == ["unknown revision"]
    assert fleet.deploy("v2", to="north-1", now=True).revision == 2
    fleet.devices["south-1"].online = True
    fleet.report(fleet.devices["south-1"])
    fleet.run()
    assert fleet.get_sources() == {"north-1": "v2", "north-2": "v1", "south-1": "v1"}


def test_revision_with_a_known_number_from_a_lost_store_is_not_removed(fleet):
    fleet.deploy("v1", to="south-1", now=True)
    fleet.kill()
    shutil.rmtree(fleet.directory / "store")
    fleet.start()
    fleet.report(fleet.devices["north-1"])
    assert fleet.deploy("v2", to="north-1", now=True).revision == 1
    fleet.report(fleet.devices["south-1"])
    fleet.run()
    assert fleet.get_sources() == {"north-1": "v2", "south-1": "v1"}


def test_old_backup_downgrades_nothing_until_code_is_deployed_again(fleet):
    store, backup = fleet.directory / "store", fleet.directory / "backup"
    fleet.deploy("v1", to="all", now=True)
    fleet.run(5)
    shutil.copytree(store, backup)
    fleet.deploy("v2", now=True)
    fleet.kill()
    shutil.rmtree(store)
    backup.rename(store)
    fleet.start()
    fleet.run()
    assert fleet.get_status().states == {"unknown revision": 3}
    assert fleet.configure(values={"limit": 1}).revision == 3
    assert count_sources(fleet) == {"v2": 3}
    fleet.deploy("v3")
    assert count_sources(fleet) == {"v2": 2, "v3": 1}
    fleet.finish_trials()
    assert fleet.get_status().states == {"running": 3}


@pytest.mark.parametrize("knows_origins", [True, False])
def test_deploy_after_a_restore_reverts_no_value_without_consent(fleet, knows_origins):
    store, backup = fleet.directory / "store", fleet.directory / "backup"
    for device in fleet.devices.values():
        device.knows_origins = knows_origins
    fleet.deploy("v1", to="all", now=True)
    shutil.copytree(store, backup)
    fleet.configure(values={"limit": 85}, now=True)
    fleet.kill()
    shutil.rmtree(store)
    backup.rename(store)
    fleet.start()
    for device in fleet.devices.values():
        fleet.report(device)
    fleet.deploy("v2", now=True)
    status = fleet.get_status()
    assert (count_sources(fleet), status.rollout.reason) == ({"v1": 3}, "except on north-1, north-2 and south-1")
    assert ("('limit')" in status.devices[0].detail) == knows_origins
    fleet.deploy("v2", to="south-1", now=True, overwrite=True)
    assert (count_sources(fleet), fleet.devices["south-1"].desired[NAME].config) == ({"v1": 2, "v2": 1}, {})


def test_rollout_waits_while_the_store_cannot_be_written(fleet):
    canary = start_second_revision(fleet)
    database = fleet.state.store._connection
    database.execute("PRAGMA query_only = ON")
    fleet.end_trial(canary)
    fleet.run(20)
    with pytest.raises(RetryError, match="cannot be written"):
        fleet.deploy("v3")
    assert count_sources(fleet) == {"v1": 2, "v2": 1}
    assert "cannot be written" in fleet.reconciler.store_problem
    database.execute("PRAGMA query_only = OFF")
    fleet.run(20)
    assert (count_sources(fleet), fleet.reconciler.store_problem) == ({"v2": 3}, "")


def test_invalid_messages_are_ignored_with_one_warning(fleet, caplog):
    report = fleet.devices["north-1"].build_report()
    fleet.reconciler.on_message(0, "edgewater/reported/north-1", b"")
    assert not caplog.records
    fleet.reconciler.on_message(0, "edgewater/reported/north-1", b"\xc1")
    fleet.reconciler.on_message(0, "edgewater/reported/user:anna", encode(report))
    assert (len(caplog.records), len(fleet.state.devices.by_name)) == (1, 3)


def test_cost_of_a_report_does_not_depend_on_the_number_of_devices(fleet):
    """Executed lines are counted, because time is too noisy to show a loop over the devices or their rules."""

    def count_lines() -> int:
        lines = []

        def trace(_frame, event, _argument):
            lines.append(event)
            return trace

        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            fleet.report(fleet.devices["south-1"])
        finally:
            sys.settrace(previous)
        return len(lines)

    fleet.deploy("v1", to="all", now=True)
    few = count_lines()
    names = [f"pump-{number}" for number in range(200)]
    for name in names:
        fleet.devices[name] = ScriptedDevice(name, "")
        fleet.report(fleet.devices[name])
    fleet.deploy("v2", to=",".join(names), now=True)
    fleet.configure(to=",".join(names), values={"limit": 1}, now=True)
    assert count_lines() < 1.2 * few


def test_resume_does_not_repeat_a_failed_trial(fleet):
    for number in range(8):
        fleet.add(f"pump-{number}")
    fleet.end_trial(start_second_revision(fleet))
    fleet.run()
    failed, *inconclusive = fleet.list_on_trial()
    fleet.end_trial(failed, FAILED)
    for device in inconclusive:
        fleet.end_trial(device, INCONCLUSIVE)
    fleet.run()
    changes.resume(fleet.state, NAME, None, is_console=False)
    fleet.run()
    assert fleet.list_on_trial() == inconclusive


def send_full_report(fleet: ControlledFleet, device: ScriptedDevice, send_interval_s: float = 0.0) -> Report:
    """Report as today's agents do, and return the short report that follows the receipt."""
    certificate_id = identify_certificate(device.certificate)
    report = replace(device.build_report(), certificate_id=certificate_id, send_interval_s=send_interval_s)
    fleet.send(device, report)
    fleet.deliver()
    assert device.received[-1] == CertificateReceipt(certificate_id)
    return replace(report, certificate="", platform=Platform(), send_interval_s=0.0)


def test_short_report_keeps_the_stored_certificate_platform_and_interval(fleet):
    name, device = next(iter(fleet.devices.items()))
    fleet.send(device, replace(send_full_report(fleet, device, 600), problem="news"))
    stored = fleet.state.devices.by_name[name].report
    assert (stored.problem, stored.certificate) == ("news", device.certificate)
    assert (stored.platform, stored.send_interval_s) == (device.build_report().platform, 600)


def test_short_report_with_an_unknown_certificate_is_answered_with_a_request(fleet):
    device = next(iter(fleet.devices.values()))
    short_report = send_full_report(fleet, device)
    fleet.send(device, replace(short_report, certificate_id=b"renewed"))
    fleet.deliver()
    assert device.received[-1] == ReportRequest()


def test_older_agent_gets_no_receipt(fleet):
    fleet.run(300)
    received = [message for device in fleet.devices.values() for message in device.received]
    assert received
    assert not any(isinstance(message, CertificateReceipt) for message in received)


def test_metered_device_is_neither_asked_nor_offline_during_its_interval(fleet):
    name, device = next(iter(fleet.devices.items()))
    send_full_report(fleet, device, 600)
    device.received.clear()
    fleet.run(660)
    assert (device.received, fleet.state.devices.by_name[name].online) == ([], True)
    device.online = False
    fleet.run(120)
    assert not fleet.state.devices.by_name[name].online


def test_slow_pass_over_the_fleet_is_followed_by_a_pause(fleet, monkeypatch):
    passes_s = []

    def take_a_second(_generator):
        passes_s.append(fleet.clock.monotonic_s())
        fleet.clock.advance(1)

    monkeypatch.setattr(fleet.state, "advance_rollouts", take_a_second)
    for _ in range(25):
        fleet.clock.advance(1)
        fleet.reconciler.tick(is_connected=True, is_registry_current=True)
    assert [round(at_s - passes_s[0]) for at_s in passes_s] == [0, 10, 20]
