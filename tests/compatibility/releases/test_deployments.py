"""Test that a release's controller and devices continue. `write_deployment_sample.py` describes the sample."""

from contextlib import closing

import pytest

from edgewater_server.fleet.controller.store import Store
from tests.compatibility.releases.add_release import SECOND_DAY, build_shifted_clock
from tests.compatibility.releases.release_commands import edgewater
from tests.compatibility.releases.samples import list_stack_cases, releases_with, unpacked
from tests.compatibility.releases.write_deployment_sample import (
    DEVICES,
    read_outputs,
    running_controller,
    running_devices,
    running_service,
)
from tests.support.required import requires
from tests.support.wait import DEADLINE_S, until


def enter_sample(release, name, tmp_path, monkeypatch):
    requires("c-compiler")
    monkeypatch.chdir(unpacked(release, name, tmp_path))
    # The sample's certificates have expired since.
    for variable, value in build_shifted_clock(SECOND_DAY, tmp_path).items():
        monkeypatch.setenv(variable, value)


def count_complete_revisions():
    return edgewater("deployments", "history", "boiler", "--dir", "data").count(" complete")


@pytest.mark.parametrize(
    ("release", "name", "complete", "active"),
    [
        pytest.param(release, name, complete, active, id=f"{release.name}-{name}")
        for name, complete, active in (("deployments", [1, 2, 3], [4]), ("rollouts", [1], [2, 3]))
        for release in releases_with(f"{name}.tar.xz")
    ],
)
def test_store_of_the_controller_opens_with_its_rollouts_and_devices(release, name, complete, active, tmp_path):
    with closing(Store(unpacked(release, name, tmp_path) / "data/controller")) as store:
        revisions, devices = store.load_revisions(), store.load_devices()

    assert sorted(revision.number for revision in revisions if revision.rollout.state == "complete") == complete
    assert sorted(revision.number for revision in revisions if revision.rollout.is_active) == active
    assert sorted(device.name for device in devices) == list(DEVICES)


@pytest.mark.extended
@pytest.mark.parametrize("release", releases_with("deployments.tar.xz"), ids=lambda release: release.name)
def test_history_of_the_controller_is_read(release, tmp_path, monkeypatch):
    enter_sample(release, "deployments", tmp_path, monkeypatch)
    with running_service("mqtt") as broker, running_controller(broker["port"]):
        assert count_complete_revisions() == 3


@pytest.mark.timeout(5 * DEADLINE_S)
@pytest.mark.parametrize("release", list_stack_cases("deployments.tar.xz"))
def test_interrupted_rollout_completes_with_its_values_and_can_be_rolled_back(release, tmp_path, monkeypatch):
    enter_sample(release, "deployments", tmp_path, monkeypatch)
    with running_service("mqtt") as broker, running_devices(broker["port"]):
        until(lambda: sorted(code for code, *_ in read_outputs()) == ["new", "old"], what="the stored revisions")
        assert [values for _, *values in read_outputs()] == [[85, "sample"], [85, None]]
        with running_controller(broker["port"]):
            until(lambda: read_outputs() == [["new", 85, "sample"], ["new", 85, None]], what="revision 4")
            until(lambda: count_complete_revisions() == 4, what="the end of the rollout", poll_s=1)
            edgewater("deployments", "rollback", "boiler", "1", "--dir", "data")
            until(lambda: read_outputs() == [["old", 90, "sample"], ["old", 90, None]], what="the rollback")


@pytest.mark.extended
@pytest.mark.parametrize("release", list_stack_cases("rollouts.tar.xz"))
def test_two_waiting_rollouts_complete_when_their_devices_return(release, tmp_path, monkeypatch):
    enter_sample(release, "rollouts", tmp_path, monkeypatch)
    with running_service("mqtt") as broker, running_controller(broker["port"]):
        assert count_complete_revisions() == 1
        with running_devices(broker["port"]):
            until(lambda: read_outputs() == [["old", 71, None], ["old", 72, None]], what="each device's value")
            # If revision 3 ends first, the controller adds a fourth that contains both changes.
            until(lambda: count_complete_revisions() >= 3, what="the end of both rollouts", poll_s=1)
