"""The requests of users: what they change, and what is refused."""

import pytest
from msgspec.structs import replace

from edgewater.errors import LimitError, RejectError
from edgewater.protocol.deployments import CONFIG_BYTES_MAX, DEPLOYMENTS_MAX, FAILED
from edgewater.protocol.releases import decode_manifest, describe_blob, encode_manifest
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.api_types import (
    ChangeResult,
    ConfigRequest,
    DeployRequest,
    RemoveRequest,
    RollbackRequest,
)
from edgewater_server.fleet.controller.revisions import SPECS_KEPT
from tests.support.fakes.controlled_fleet import NAME, ControlledFleet, build_release, upload


def roll_back(fleet: ControlledFleet, **options) -> ChangeResult:
    result = changes.roll_back(fleet.state, NAME, "ben", RollbackRequest(**options))
    fleet.run()
    return result


def remove(fleet: ControlledFleet, to: str) -> ChangeResult:
    result = changes.remove(fleet.state, NAME, "ben", RemoveRequest(to))
    fleet.run()
    return result


def list_history(fleet: ControlledFleet) -> list[tuple[int, str, str]]:
    return [(line.revision, line.user, line.state) for line in views.list_history(fleet.state.deployments[NAME])]


def test_deploy_without_targets_keeps_the_present_ones_and_the_removals(fleet):
    with pytest.raises(RejectError, match="no targets yet"):
        fleet.deploy("v1")
    fleet.deploy("v1", to="site=north", now=True)
    assert [device.device for device in remove(fleet, "north-2,south-1").devices] == ["north-2"]
    fleet.deploy("v2", now=True)
    assert fleet.get_sources() == {"north-1": "v2"}


def test_pattern_targets_survive_a_restart_and_reach_later_devices(fleet):
    fleet.deploy("v1", to="*-1 site=nor*", now=True)
    assert fleet.get_sources() == {"north-1": "v1"}

    fleet.kill()
    fleet.start()
    fleet.add("later-1", site="north-west")
    fleet.run()
    assert fleet.get_sources() == {"later-1": "v1", "north-1": "v1"}


def test_site_with_a_star_in_its_name_is_no_pattern(fleet):
    fleet.add("star", site="north*")
    fleet.deploy("v1", to="site=north*", now=True)
    assert fleet.get_sources() == {"star": "v1"}


def test_repeated_request_and_dry_run_make_no_revision(fleet):
    fleet.deploy("v1", to="all")
    assert not fleet.deploy("v1", to="all").changed
    fleet.finish_trials()
    assert not fleet.deploy("v1").changed
    result = changes.deploy(fleet.state, NAME, "anna", DeployRequest(release="0" * 64, dry_run=True))
    assert (result.revision, len(result.devices), list_history(fleet)) == (2, 3, [(1, "anna", "complete")])


def test_true_is_a_change_from_1(fleet):
    fleet.configure(values={"on": 1}, now=True)
    assert fleet.configure(values={"on": True}, now=True).changed


def test_release_with_a_missing_file_is_refused(fleet):
    digest, files = build_release("v1")
    fleet.upload("v1")
    (fleet.directory / "store/files" / next(name for name in files if name != digest)).unlink()
    with pytest.raises(RejectError, match="lacks a file"):
        changes.deploy(fleet.state, NAME, "anna", DeployRequest(release=digest, to="all"))
    assert fleet.state.deployments == {}


def test_new_revision_supersedes_a_running_one_and_falls_back_to_the_last_complete_one(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2")
    fleet.deploy("v3")
    (canary,) = fleet.list_on_trial()
    assert fleet.get_sources()[canary.name] == "v3"
    fleet.end_trial(canary, FAILED)
    fleet.run()
    assert set(fleet.get_sources().values()) == {"v1"}
    assert [state for *_, state in list_history(fleet)] == ["rolled back", "superseded", "complete"]


def test_two_changes_are_tried_on_different_devices_and_only_the_broken_one_is_undone(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2")
    (first,) = fleet.list_on_trial()
    fleet.configure(values={"limit": 85})
    (second,) = (device for device in fleet.list_on_trial() if device is not first)
    assert (fleet.get_sources()[second.name], first.desired[NAME].config) == ("v1", {})
    assert [rollout.revision for rollout in fleet.get_status().other_rollouts] == [2]
    fleet.end_trial(first, FAILED)
    fleet.run()
    fleet.finish_trials()
    assert set(fleet.get_sources().values()) == {"v1"}
    assert [device.desired[NAME].config for device in fleet.devices.values()] == [{"limit": 85}] * 3


def test_device_tries_one_change_at_a_time(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2", to="north-1")
    fleet.configure(to="north-1", values={"limit": 85})
    assert fleet.get_status().rollout.reason == "waiting for revision 2 on north-1"
    assert fleet.devices["north-1"].desired[NAME].config == {}
    fleet.finish_trials()
    assert (fleet.get_sources()["north-1"], fleet.devices["north-1"].desired[NAME].config) == ("v2", {"limit": 85})


def test_code_that_is_hidden_by_a_later_trial_is_not_completed_untried(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2", to="site=south")
    fleet.deploy("v3", to="south-1")
    assert [rollout.reason for rollout in fleet.get_status().other_rollouts] == ["waiting for revision 3 on south-1"]


def test_code_that_completes_after_a_later_change_still_gets_a_trial_on_a_device_that_was_away(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2")
    fleet.configure(values={"limit": 85}, now=True)
    away = next(device for device in fleet.devices.values() if device not in fleet.list_on_trial())
    away.online = False
    fleet.run(200)
    fleet.finish_trials()
    away.online = True
    fleet.report(away)
    fleet.run()
    assert (fleet.list_on_trial(), away.desired[NAME].revision) == ([away], 4)
    changes.roll_back(fleet.state, NAME, "anna", RollbackRequest(seen=3))
    fleet.run()
    assert set(fleet.get_sources().values()) == {"v2"}, "only the last command is undone"
    assert [device.desired[NAME].config for device in fleet.devices.values()] == [{}] * 3


def test_any_number_of_changes_can_wait_for_single_devices_but_not_for_groups(fleet):
    fleet.deploy("v1", to="all", now=True)
    for device in fleet.devices.values():
        device.online = False
    fleet.run(200)
    count = changes.ACTIVE_MAX + 2
    for number in range(count):
        fleet.configure(to="south-1", values={f"key{number}": number})
    for number in range(changes.ACTIVE_MAX):
        fleet.configure(to="site=north", values={f"key{number}": number})
    with pytest.raises(LimitError, match="active rollouts of boiler"):
        fleet.configure(to="site=north", values={"more": 1})
    fleet.devices["south-1"].online = True
    fleet.report(fleet.devices["south-1"])
    fleet.run()
    (device,) = fleet.list_on_trial()
    assert len(device.desired[NAME].config) == count


def test_change_without_stages_takes_no_untried_code_along(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2")
    (canary,) = fleet.list_on_trial()
    fleet.configure(values={"limit": 85}, now=True)
    assert fleet.list_on_trial() == [canary]
    assert sorted(fleet.get_sources().values()) == ["v1", "v1", "v2"]
    assert [device.desired[NAME].config for device in fleet.devices.values()] == [{"limit": 85}] * 3
    fleet.deploy("v3", now=True)
    assert set(fleet.get_sources().values()) == {"v3"}


@pytest.mark.parametrize("is_complete", [False, True])
def test_rollback_undoes_the_last_rollout_once(fleet, is_complete):
    fleet.deploy("v1", to="site=north", now=True)
    fleet.deploy("v2", to="all", now=is_complete)
    with pytest.raises(RejectError, match="it is at revision 2, not 1"):
        roll_back(fleet, seen=1)
    assert fleet.get_status().undoable_revision == 2
    assert len(roll_back(fleet, seen=2).devices) == 3
    assert fleet.get_status().undoable_revision is None
    assert (fleet.get_sources(), fleet.list_on_trial()) == ({"north-1": "v1", "north-2": "v1"}, [])
    assert list_history(fleet) == [(3, "ben", "complete"), (2, "anna", "rolled back"), (1, "anna", "complete")]
    with pytest.raises(RejectError, match="rolled back already"):
        roll_back(fleet)


def test_removed_deployment_is_not_listed_and_can_be_restored(fleet):
    fleet.deploy("v1", to="all", now=True)
    remove(fleet, "all")
    assert (fleet.get_sources(), views.list_deployments(fleet.state)) == ({}, [])
    roll_back(fleet)
    assert len(fleet.get_sources()) == 3


def test_pause_starts_no_further_device_and_the_console_ends_only_its_own(fleet):
    fleet.deploy("v1", to="all")
    changes.pause(fleet.state, NAME, "anna", None, is_console=False)
    fleet.finish_trials()
    assert len(fleet.get_sources()) == 1
    changes.pause(fleet.state, NAME, "console", None, is_console=True)
    with pytest.raises(RejectError, match="only end its own pauses"):
        changes.resume(fleet.state, NAME, None, is_console=True)
    changes.resume(fleet.state, NAME, None, is_console=False)
    changes.pause(fleet.state, NAME, "console", None, is_console=True)
    changes.resume(fleet.state, NAME, None, is_console=True)
    fleet.run()
    assert len(fleet.get_sources()) == 3


def test_old_revisions_lose_their_secrets_but_stay_in_the_history(fleet):
    fleet.configure(secrets={"key": "first-secret"}, now=True)
    for number in range(SPECS_KEPT):
        fleet.configure(secrets={"key": f"secret {number}"}, now=True)
    assert len(list_history(fleet)) == SPECS_KEPT + 1
    assert b"first-secret" not in (fleet.directory / "store/controller.sqlite").read_bytes()
    with pytest.raises(RejectError, match="revision 1 of boiler is gone"):
        roll_back(fleet, revision=1)


def test_last_complete_revision_outlives_any_number_of_failed_ones(fleet):
    fleet.deploy("v1", to="north-1", now=True)
    for number in range(SPECS_KEPT + 1):
        fleet.configure(values={"limit": number})
        fleet.end_trial(fleet.devices["north-1"], FAILED)
        fleet.run()
    assert fleet.get_sources() == {"north-1": "v1"}


@pytest.mark.parametrize(
    "options",
    [{}, {"values": {"": 1}}, {"values": {"a\n": 1}}, {"values": {"a": [1 << 64]}}, {"values": {"a": 1}, "trial_s": 0}],
)
def test_invalid_configuration_is_refused(fleet, options):
    with pytest.raises(RejectError):
        fleet.configure(**options)
    assert fleet.state.deployments == {}


def test_limits_of_a_device_refuse_a_change_and_block_a_device_that_matches_later(fleet):
    half = "x" * (CONFIG_BYTES_MAX // 2)
    fleet.deploy("v1", to="all", now=True)
    fleet.configure(to="south-1", secrets={"a": half}, now=True)
    with pytest.raises(LimitError, match="south-1's configuration"):
        fleet.configure(values={"b": half})
    fleet.configure(to="site=north", values={"b": half}, now=True)
    fleet.register("south-1", site="north")
    fleet.run()
    assert fleet.get_status().states == {"running": 2, "blocked": 1}
    assert fleet.devices["south-1"].desired[NAME].config == {}

    for number in range(DEPLOYMENTS_MAX - 1):
        fleet.deploy("v1", name=f"other-{number}", to="north-1", now=True)
    with pytest.raises(LimitError, match="north-1's number of deployments"):
        fleet.deploy("v1", name="one-more", to="site=north")


def test_change_without_stages_takes_no_untried_configuration_along(fleet):
    fleet.deploy("v1", to="all", now=True)
    fleet.configure(values={"limit": -1})
    fleet.deploy("v2", now=True)
    assert sorted(len(device.desired[NAME].config) for device in fleet.devices.values()) == [0, 0, 1]
    fleet.configure(values={"limit": 85}, now=True)
    assert [device.desired[NAME].config for device in fleet.devices.values()] == [{"limit": 85}] * 3
    fleet.configure(unset=["limit"])
    remove(fleet, "all")
    assert fleet.get_sources() == {}


def test_key_that_the_header_lacks_gets_a_warning_unless_the_header_has_no_configuration(fleet):
    fleet.deploy("v1", to="all", now=True)
    assert fleet.configure(values={"anything": 1}, now=True).warnings == []
    plain = decode_manifest(fleet.state.store.files.read_manifest(fleet.upload("v1")))
    manifest = encode_manifest(replace(plain, config={"limit": 90, "unit": "C"}))
    upload(fleet.state.store.files, digest := describe_blob(manifest).digest, manifest)
    changes.deploy(fleet.state, NAME, "ben", DeployRequest(release=digest, now=True))
    assert fleet.configure(values={"limt": 85, "unit": "F", "x": 1}, secrets={"api_key": "s"}).warnings == [
        "'limt' is not in the `config` of the header of boiler.py; did you mean limit?",
        "'x' is not in the `config` of the header of boiler.py; it has limit, unit",
    ]


def test_values_and_secrets_for_a_name_without_code_get_a_warning_each_time(fleet):
    fleet.deploy("v1", to="all", now=True)
    for request in (ConfigRequest(values={"limit": 85}), ConfigRequest(secrets={"api_key": "s"})):
        assert changes.configure(fleet.state, "boilr", "ben", request).warnings == [
            "there is no deployment 'boilr' yet, so this has no effect until boilr.py is deployed; did you mean boiler?"
        ]
