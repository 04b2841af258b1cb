"""The reconciler with its real store, installer and trial. tests/faults/power/test_deployments.py cuts its power."""

import errno
import shutil
import stat
from pathlib import Path
from types import SimpleNamespace

import pytest

from edge_agent.deployments.reconciler import Assignment
from edge_agent.deployments.state import Revision
from edge_agent.deployments.state_files import COPY_FILE, STATE_FILE
from edgewater.errors import StopError
from edgewater.protocol.deployments import DEPLOYMENTS_MAX
from edgewater.protocol.releases import Blob, Platform
from tests.support.fakes.deployed_device import NAME, TRIAL, DeployedDevice, ReleaseServer, build_wheel
from tests.support.faults.failing_files import Call, watch_files

GOOD, BETTER, RAISES = b"# good", b"# better", b"raise KeyError"


@pytest.fixture
def files() -> ReleaseServer:
    return ReleaseServer()


@pytest.fixture
def device(tmp_path: Path, files: ReleaseServer) -> DeployedDevice:
    """A device that has run revision 1 for a while."""
    device = DeployedDevice(tmp_path, files)
    device.assign(1, release(files, GOOD))
    device.run(60)
    assert (device.report.state, device.code) == ("running", GOOD)
    return device


def release(files: ReleaseServer, code: bytes) -> Blob:
    return files.add_release({"boiler.py": code})


def test_candidate_that_passes_becomes_current_and_starts_after_a_restart(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path
) -> None:
    better = release(files, BETTER)
    device.assign(2, better, TRIAL, config={"limit": 85}, secrets={"key": "hunter2"})
    device.run(10)
    assert (device.report.state, device.report.current_revision, device.code) == ("trial", 1, BETTER)
    device.run(20)
    report = device.report
    assert (report.verdict, report.current_revision, report.version) == ("passed", 2, better.digest[:16])
    assert report.before.rows > 40
    assert report.after.rows >= 15

    (source,) = DeployedDevice(tmp_path, ReleaseServer()).supervisor.started
    assert source == device.supervisor.sources[NAME]
    assert (source.version.hex(), source.config, source.secrets) == (report.version, {"limit": 85}, {"key": "hunter2"})
    assert stat.S_IMODE((tmp_path / "state.json").stat().st_mode) == 0o600
    assert "hunter2" not in repr(device.reconciler.state)


def test_failed_revision_is_rolled_back_and_tried_again_only_with_a_new_attempt(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path
) -> None:
    broken = release(files, RAISES)
    device.assign(2, broken, TRIAL)
    device.run(150)
    report = device.report
    assert (report.state, report.revision, report.current_revision, report.strikes) == ("failed", 2, 1, 3)
    assert "KeyError: 'temp'" in report.reason
    assert (report.after.errors, report.before.errors, device.code) == (report.after.calls, 0, GOOD)
    device.run()
    assert device.report == report

    restarted = DeployedDevice(tmp_path, files)
    restarted.assign(2, broken, TRIAL)
    restarted.run()
    assert (restarted.report.state, len(restarted.supervisor.started)) == ("failed", 1)
    restarted.assign(2, broken, TRIAL, attempt=1)
    restarted.run()
    assert (restarted.report.state, restarted.code) == ("trial", RAISES)


def test_only_the_start_of_a_trial_waits_for_a_full_spool(device: DeployedDevice, files: ReleaseServer) -> None:
    device.assign(2, release(files, RAISES), TRIAL)
    device.run(150)
    device.assign(3, release(files, BETTER))
    device.run()
    assert device.supervisor.urgent[1:] == [False, True] * 3 + [True]


def test_revision_without_a_trial_must_still_load(device: DeployedDevice, files: ReleaseServer) -> None:
    device.assign(2, release(files, b"syntax error"))
    device.run(30)
    assert (device.report.state, device.code) == ("failed", GOOD)
    assert "SyntaxError" in device.report.reason


def test_revision_that_takes_the_device_down_fails(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path
) -> None:
    device.assign(2, release(files, BETTER), TRIAL)
    crashes = 0
    for _ in range(200):
        device.step()
        if device.code == BETTER:
            crashes += 1
            device = DeployedDevice(tmp_path, files)
    assert (crashes, device.report.state, device.code) == (3, "failed", GOOD)
    assert "restarted" in device.report.reason


def test_new_number_with_the_same_content_restarts_nothing(device: DeployedDevice, files: ReleaseServer) -> None:
    device.assign(5, release(files, GOOD), TRIAL)
    assert (device.report.state, device.report.revision) == ("running", 5)
    device.assign(6, release(files, BETTER), TRIAL)
    device.run(15)
    device.assign(7, release(files, BETTER), TRIAL)
    device.run(10)
    assert (device.report.state, device.report.revision, len(device.supervisor.started)) == ("running", 7, 2)


def test_new_configuration_under_the_same_number_is_a_candidate(device: DeployedDevice, files: ReleaseServer) -> None:
    sent_bytes = files.sent_bytes
    for value in (1, True):
        device.assign(1, release(files, GOOD), TRIAL, config={"limit": value})
        assert device.report.state == "trial"
        device.run(30)
    assert files.sent_bytes == sent_bytes


def test_rollback_needs_no_download_and_older_releases_are_deleted(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path
) -> None:
    releases = [release(files, b"# %d" % number) for number in (2, 3)]
    for number, manifest in enumerate(releases, 2):
        device.assign(number, manifest)
        device.run()
    assert {path.name for path in (tmp_path / "releases").iterdir()} == {manifest.digest for manifest in releases}
    files.blobs.clear()
    device.assign(2, releases[0])
    device.run()
    assert (device.report.state, device.code) == ("running", b"# 2")


def test_empty_state_removes_nothing_and_a_removal_waits_for_the_processes(
    device: DeployedDevice, tmp_path: Path
) -> None:
    device.reconciler.accept("empty", {})
    device.run()
    assert device.code == GOOD
    path = Path(device.supervisor.sources[NAME].path)
    device.supervisor.is_switching = True
    device.reconciler.accept("removal", {NAME: None})
    device.run()
    assert (device.code, device.reconciler.describe(), path.exists()) == (None, (), True)
    device.supervisor.is_switching = False
    device.run()
    assert {path.name for path in tmp_path.rglob("*") if path.is_file()} == {STATE_FILE, COPY_FILE}


@pytest.mark.parametrize(
    ("wheel", "platform", "reason"),
    [
        (build_wheel({"a.py": b""}), Platform("x86_64", "3.11"), "no wheels for aarch64/3.11 (glibc 2.36), only for"),
        (build_wheel({"../../state.json": b"{}"}), Platform(), "a.whl is not a valid wheel: the path '../../state"),
        (b"no archive", Platform(), "a.whl is not a valid wheel"),
    ],
    ids=["missing wheel", "path outside", "no archive"],
)
def test_release_that_cannot_be_installed_changes_nothing(
    device: DeployedDevice, files: ReleaseServer, wheel: bytes, platform: Platform, reason: str
) -> None:
    device.assign(2, files.add_release({"boiler.py": BETTER}, {"a.whl": wheel}, platform), TRIAL)
    device.run(60)
    assert (device.report.state, device.report.strikes, len(device.supervisor.started)) == ("blocked", 0, 1)
    assert reason in device.report.reason


def test_nearly_full_disk_blocks_a_release_until_there_is_space(
    device: DeployedDevice, files: ReleaseServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent_bytes = files.sent_bytes
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=20_000_000))
        device.assign(2, release(files, BETTER))
        device.run()
    assert (device.report.state, device.code, files.sent_bytes) == ("blocked", GOOD, sent_bytes)
    assert device.report.reason.startswith("the disk is too full")
    device.run(30)
    assert (device.report.state, device.code) == ("running", BETTER)


def refuse_writes(call: Call) -> bool:
    if call.operation == "write":
        raise OSError(errno.ENOSPC, "No space left on device")
    return True


def test_full_disk_starts_no_trial_but_allows_a_rollback(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path
) -> None:
    device.assign(2, release(files, BETTER))
    device.run()
    with watch_files(tmp_path, refuse_writes):
        device.assign(3, release(files, GOOD), TRIAL)
        device.run(60)
        assert (device.report.state, device.code) == ("blocked", BETTER)
        assert "No space left on device" in device.report.reason
        device.assign(1, release(files, GOOD))
        device.run()
        assert (device.report.state, device.code) == ("running", GOOD)
        assert DeployedDevice(tmp_path, files).code == BETTER
    device.run()
    assert (device.reconciler.problem, DeployedDevice(tmp_path, files).code) == ("", GOOD)


@pytest.mark.parametrize("is_removed", [False, True])
def test_release_that_fills_the_disk_loses_its_own_files_once_it_has_stopped(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path, is_removed: bool
) -> None:
    counter = Path(device.supervisor.sources[NAME].path).with_name("counter")
    counter.touch()
    device.assign(2, files.add_release({"boiler.py": RAISES, "lib/model": b""}), TRIAL)
    device.run(8)
    assert device.code == RAISES
    folder = Path(device.supervisor.sources[NAME].path).parent
    dump = folder / "lib" / "dump"
    dump.touch()
    with watch_files(tmp_path, lambda call: not dump.exists() or refuse_writes(call)):
        device.reconciler.accept("next", {})
        device.run(3)
        assert device.reconciler.problem
        assert dump.exists()
        if is_removed:
            device.reconciler.accept("removal", {NAME: None})
        device.run(150)
    assert device.reconciler.problem == ""
    if not is_removed:
        assert (device.report.state, device.code, counter.exists()) == ("failed", GOOD, True)
        own_files = {"__pycache__", "edgewater-installed"}
        assert {path.name for path in folder.rglob("*")} - own_files == {"boiler.py", "lib", "model"}


def test_device_without_a_revision_repeats_a_failed_one_ever_more_rarely_and_keeps_its_verdict(
    files: ReleaseServer, tmp_path: Path
) -> None:
    device = DeployedDevice(tmp_path / "spare", files)
    device.assign(1, files.add_release({"boiler.py": RAISES}), TRIAL)
    device.run(100)
    starts = []
    for _ in range(2):
        before = len(device.supervisor.started)
        for _ in range(900):
            device.step()
            assert (device.report.state, "KeyError" in device.report.reason) == ("failed", True)
        starts.append(len(device.supervisor.started) - before)
    assert starts[0] > starts[1] > 0


def test_files_of_the_last_deployment_are_deleted_after_a_restart(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path
) -> None:
    device.reconciler.accept("removal", {NAME: None})
    device.step()
    assert any((tmp_path / "releases").iterdir())
    DeployedDevice(tmp_path, files).run()
    assert {path.name for path in tmp_path.rglob("*") if path.is_file()} == {STATE_FILE, COPY_FILE}


def test_deleted_release_is_installed_again(device: DeployedDevice, files: ReleaseServer, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "releases")
    device = DeployedDevice(tmp_path, files)
    assert (device.report.state, device.code) == ("downloading", None)
    device.run()
    assert (device.report.state, device.code) == ("running", GOOD)


def test_damaged_state_keeps_the_releases_and_a_newer_format_stops_the_agent(
    device: DeployedDevice, files: ReleaseServer, tmp_path: Path
) -> None:
    for name in (STATE_FILE, COPY_FILE):
        (tmp_path / name).write_bytes(b'{"format": 1, "deployments": {"boiler": {}}}')
    device = DeployedDevice(tmp_path, ReleaseServer())
    device.run()
    assert (device.reconciler.state.id, device.code) == ("", None)
    device.assign(1, release(files, GOOD))
    device.run()
    assert device.code == GOOD
    (tmp_path / "state.json").write_bytes(b'{"format": 2}')
    with pytest.raises(StopError, match="has format 2, this program knows 1; upgrade the agent"):
        DeployedDevice(tmp_path, files)


def test_deployment_beyond_the_limit_is_refused_unless_another_is_removed(
    device: DeployedDevice, files: ReleaseServer
) -> None:
    assignment = Assignment(Revision(1, release(files, GOOD)), None)
    device.reconciler.accept("full", {f"d{number}": assignment for number in range(DEPLOYMENTS_MAX)})
    assert device.reconciler.problem == "d15 is not deployed: a device has at most 16 deployments"
    device.reconciler.accept("swap", {"d15": assignment, NAME: None})
    assert (device.reconciler.problem, len(device.reconciler.describe())) == ("", DEPLOYMENTS_MAX)
