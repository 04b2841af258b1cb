"""The agent's upgrader together with the launcher's choice of an agent."""

import errno
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from edge_agent.deployments.agent_upgrades import ROUNDS_MAX
from edge_agent.install import launch
from tests.support.cases import as_extended
from tests.support.fakes.deployed_device import ReleaseServer
from tests.support.fakes.upgraded_device import INSTALLED, UpgradedDevice, add_bundle, pretend_to_be_installed


@pytest.fixture
def files() -> ReleaseServer:
    return ReleaseServer()


@pytest.fixture
def device(tmp_path: Path, files: ReleaseServer, monkeypatch: pytest.MonkeyPatch) -> UpgradedDevice:
    """A device on which the agent "one" has passed as revision 1."""
    pretend_to_be_installed(monkeypatch, tmp_path)
    device = UpgradedDevice(tmp_path, files)
    device.assign(1, add_bundle(files, "one"))
    device.run()
    assert (device.starts, device.report.state, device.report.current_revision) == ([INSTALLED, "one"], "running", 1)
    device.starts.clear()
    return device


def summarize(device: UpgradedDevice) -> tuple[str, str, int]:
    return device.code, device.report.state, device.report.current_revision


def start_trial(device: UpgradedDevice, code: str) -> None:
    for _ in range(100):
        if device.code != code:
            device.step()
    assert summarize(device) == (code, "trial", 1)


@pytest.mark.parametrize(
    ("code", "starts"),
    [("crashes", ["crashes"] * launch.TRIES_MAX + ["one"]), ("is mute", ["is mute", "one"] * ROUNDS_MAX)],
)
def test_bad_bundle_is_given_up_until_it_is_deployed_again(
    device: UpgradedDevice, files: ReleaseServer, code: str, starts: list[str]
) -> None:
    device.assign(2, add_bundle(files, code))
    device.run(3600)
    device.restart()
    device.run(3600)
    assert (device.starts, summarize(device)) == ([*starts, "one"], ("one", "failed", 1))
    device.assign(3, add_bundle(files, code))
    device.run(3600)
    assert device.starts == [*starts, "one", *starts]


def test_link_that_is_down_for_a_day_during_the_trial_costs_one_round(
    device: UpgradedDevice, files: ReleaseServer
) -> None:
    device.assign(2, add_bundle(files, "two"))
    start_trial(device, "two")
    device.is_link_up = False
    device.run(86_400)
    assert (device.starts, device.report.state, device.report.strikes) == (["two", "one"], "trial", 1)
    device.is_link_up = True
    device.run()
    assert summarize(device) == ("two", "running", 2)


@pytest.mark.parametrize("has_passed", [False, True])
def test_rollback_needs_no_download(device: UpgradedDevice, files: ReleaseServer, has_passed: bool) -> None:
    device.assign(2, add_bundle(files, "two"))
    start_trial(device, "two")
    device.run(600 if has_passed else 0)
    sent_bytes = files.sent_bytes
    device.assign(3, add_bundle(files, "one"), None)
    device.run()
    assert (device.starts, summarize(device), files.sent_bytes) == (["two", "one"], ("one", "running", 3), sent_bytes)


def test_restart_waits_for_an_obstacle_and_names_it(device: UpgradedDevice, files: ReleaseServer) -> None:
    device.obstacle = "the trial of boiler"
    device.assign(2, add_bundle(files, "two"))
    device.run()
    assert (device.starts, device.report.reason) == ([], "it waits for the trial of boiler")
    device.obstacle = ""
    device.run()
    assert summarize(device) == ("two", "running", 2)


def test_new_number_for_the_running_agent_restarts_nothing(device: UpgradedDevice, files: ReleaseServer) -> None:
    device.assign(5, add_bundle(files, "one"))
    device.run()
    assert (device.starts, summarize(device)) == ([], ("one", "running", 5))


def test_removal_returns_to_the_installed_agent_and_deletes_the_others(device: UpgradedDevice) -> None:
    device.assign(2, None)
    device.run()
    assert (device.starts, device.upgrader.describe(), device.folder.exists()) == ([INSTALLED], (), False)


def test_agents_that_stop_starting_are_tried_in_turn_and_only_two_are_kept(
    device: UpgradedDevice, files: ReleaseServer
) -> None:
    for number, code in ((2, "two"), (3, "three")):
        device.assign(number, add_bundle(files, code))
        device.run()
    for _ in range(5):
        device.restart()
    assert device.starts == ["two"] + ["three"] * 6, "a clean stop is no failed start"
    for crashing, code in (({"three"}, "two"), ({"three", "two"}, INSTALLED), ({INSTALLED}, "three")):
        device.crashing = crashing
        device.run(100)
        assert (device.code, device.report.state) == (code, "running" if code == "three" else "failed")


def test_crashes_that_are_far_apart_cause_no_fallback(device: UpgradedDevice) -> None:
    for _ in range(5):
        device.run(700)
        device.crashing = {"one"}
        device.step()
        device.crashing = set()
    assert device.starts == ["one"] * 5


@pytest.mark.parametrize(
    ("changes", "manifest", "reason"),
    [
        ({"edge_agent/spool_file.py": b"VERSION = 99"}, {}, "stores the spool in format 99"),
        ({"edge_agent/deployments/agent_upgrades.py": None}, {}, "too old to accept upgrades"),
        ({"edge_agent/agent.py": b"import missing"}, {}, "does not load here: ModuleNotFoundError"),
        ({}, {"machine": "vax"}, "is for vax"),
        *as_extended(
            ({"edge_agent/deployments/state.py": b"STATE_FORMAT = 99"}, {}, "stores the deployments in format 99")
        ),
    ],
)
def test_unusable_bundle_fails_without_a_restart(
    device: UpgradedDevice,
    files: ReleaseServer,
    changes: dict[str, bytes | None],
    manifest: dict[str, str],
    reason: str,
) -> None:
    device.assign(2, add_bundle(files, "two", changes, **manifest))
    device.run()
    assert (device.starts, summarize(device)) == ([], ("one", "failed", 1))
    assert reason in device.report.reason


def test_full_disk_blocks_the_upgrade_until_there_is_room(device: UpgradedDevice, files: ReleaseServer) -> None:
    device.assign(2, add_bundle(files, "two"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=40 << 20))
        device.run()
    assert (summarize(device), "too full" in device.report.reason) == (("one", "blocked", 1), True)
    device.run()
    assert summarize(device) == ("two", "running", 2)


def test_trial_that_the_launcher_cannot_count_never_starts_and_is_given_up(
    device: UpgradedDevice, files: ReleaseServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_json = launch.write_json

    def fail_for_the_record(path: Path, value: dict[str, object]) -> None:
        if path.name == launch.RECORD:
            raise OSError(errno.ENOSPC, "No space left on device")
        write_json(path, value)

    monkeypatch.setattr(launch, "write_json", fail_for_the_record)
    device.assign(2, add_bundle(files, "two"))
    device.run(3600)
    assert (device.starts, summarize(device)) == (["one"] * ROUNDS_MAX, ("one", "failed", 1))


@pytest.mark.parametrize("name", [launch.RECORD, launch.REQUEST])
@pytest.mark.parametrize("content", ["{", *as_extended('{"passed": 7, "trial": 7}')])
def test_device_converges_after_a_file_is_damaged(device: UpgradedDevice, name: str, content: str) -> None:
    (device.folder / name).write_text(content)
    device.restart()
    device.run()
    assert summarize(device) == ("one", "running", 1)


@pytest.mark.parametrize("event", ["nothing", "root", "install", "upgrade", "no upgrades", "no deployments", "garbage"])
def test_launcher_starts_the_downloaded_agent_only_while_it_may(
    device: UpgradedDevice, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    if event == "root":
        monkeypatch.setattr(os, "geteuid", lambda: 0)
    elif event == "install":
        device.settings.with_name(launch.ACCEPT_UPGRADES).write_text("another installation")
    elif event == "upgrade":
        (device.program / "2" / "bin").mkdir(parents=True)
        launch.switch_version(device.program, "2")
    elif event == "no upgrades":
        device.settings.with_name(launch.ACCEPT_UPGRADES).unlink()
    elif event == "no deployments":
        device.settings.with_name(launch.ACCEPT_DEPLOYMENTS).unlink()
    elif event == "garbage":
        (device.run_dir / "starts").write_text('{"failed": "x"}')
    commands: list[list[str]] = []
    monkeypatch.setattr(os, "execv", lambda _, command: commands.append(command))
    monkeypatch.setattr(os, "environ", {})
    launch.prepare(device.program, device.state)
    launch.run(device.program, device.state, device.run_dir, device.settings, device.settings.parent)
    expected = device.folder / device.report.version if event == "nothing" else device.program / launch.CURRENT
    assert commands[0][0] == str(expected / "bin" / "python3")
    assert (device.program / launch.CURRENT).resolve().parent == device.program
    assert device.folder.exists() == (event in ("nothing", "root", "garbage"))
    assert (launch.LAUNCH_VARIABLE in os.environ) == (event in ("nothing", "install", "upgrade"))
