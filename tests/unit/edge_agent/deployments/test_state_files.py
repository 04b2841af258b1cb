"""The two files of the deployments' state, with damage, failing writes and a disk that cannot be written."""

import errno
import itertools
import shutil
import stat
from pathlib import Path

import msgspec
import pytest

from edge_agent.deployments.state import DeviceState
from edge_agent.deployments.state_files import COPY_FILE, STATE_FILE, load_state, write_state
from tests.support.fakes.deployed_device import NAME, TRIAL, DeployedDevice, ReleaseServer
from tests.support.faults.failing_files import Call, watch_files

FIRST, SECOND, RAISES = b"# first", b"# second", b"raise KeyError"


def save(folder, state_id):
    write_state(folder, msgspec.json.encode(DeviceState(id=state_id)))


def refuse_changes(call: Call) -> bool:
    if call.operation != "open":
        raise OSError(errno.EROFS, "Read-only file system")
    return True


def refuse_growth(call: Call) -> bool:
    if call.operation in ("write", "mkdir"):
        raise OSError(errno.ENOSPC, "No space left on device")
    return True


@pytest.fixture
def files():
    return ReleaseServer()


@pytest.fixture
def device(tmp_path, files):
    """A device that runs revision 2, and still has the release of revision 1."""
    device = DeployedDevice(tmp_path, files)
    for number, code in enumerate((FIRST, SECOND), 1):
        device.assign(number, files.add_release({"boiler.py": code}))
        device.run(60)
    assert device.code == SECOND
    return device


@pytest.mark.parametrize("name", [STATE_FILE, COPY_FILE])
@pytest.mark.parametrize("content", [None, b"", bytes(100), b'{"format":1,"id":"2","deploy'])
def test_device_without_a_link_runs_its_revision_and_repairs_one_damaged_file(device, tmp_path, name, content):
    intact = (tmp_path / STATE_FILE).read_bytes()
    if content is None:
        (tmp_path / name).unlink()
    else:
        (tmp_path / name).write_bytes(content)

    restarted = DeployedDevice(tmp_path, ReleaseServer())

    assert restarted.code == SECOND
    assert ("its copy is used" in restarted.reconciler.state_fallback) == (name == STATE_FILE)
    for path in (tmp_path / STATE_FILE, tmp_path / COPY_FILE):
        assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) == (intact, 0o600)


def test_copy_is_used_if_the_disk_cannot_read_the_state(tmp_path):
    def fail_to_read(call):
        if call.operation == "open" and Path(call.path).name == STATE_FILE:
            raise OSError(errno.EIO, "Input/output error")
        return True

    save(tmp_path, "saved")
    with watch_files(tmp_path, fail_to_read):
        assert load_state(tmp_path).state.id == "saved"


def test_loss_of_both_files_is_reported_but_a_new_device_reports_nothing(device, tmp_path):
    assert load_state(tmp_path / "new").fallback == ""

    (tmp_path / STATE_FILE).unlink()
    (tmp_path / COPY_FILE).unlink()
    assert "was lost" in load_state(tmp_path).fallback


def test_start_replaces_a_copy_that_differs_and_otherwise_writes_nothing(tmp_path):
    save(tmp_path, "saved")
    (tmp_path / COPY_FILE).write_bytes(msgspec.json.encode(DeviceState(id="other")))
    assert load_state(tmp_path) == (DeviceState(id="saved"), "")
    assert (tmp_path / COPY_FILE).read_bytes() == (tmp_path / STATE_FILE).read_bytes()

    operations = set()
    with watch_files(tmp_path, lambda call: operations.add(call.operation) is None):
        load_state(tmp_path)
    assert operations == {"open"}


@pytest.mark.parametrize("is_damaged", [False, True])
def test_write_that_ends_at_any_call_keeps_a_state_and_leaves_no_older_copy(tmp_path, is_damaged):
    outcomes = set()
    for last_call in range(40):
        folder = tmp_path / str(last_call)
        save(folder, "old")
        if is_damaged:
            (folder / STATE_FILE).write_bytes(b"")
        calls = itertools.count()

        def copy_folder(call, folder=folder, calls=calls, last_call=last_call):
            if next(calls) == last_call:
                shutil.copytree(folder, tmp_path / "crashed")
                shutil.copytree(folder, tmp_path / "crashed and damaged")
            return True

        with watch_files(folder, copy_folder):
            save(folder, "new")
        if next(calls) <= last_call:
            break

        (tmp_path / "crashed and damaged" / STATE_FILE).write_bytes(b"")
        outcomes.add((load_state(tmp_path / "crashed").state.id, load_state(tmp_path / "crashed and damaged").state.id))
        shutil.rmtree(tmp_path / "crashed")
        shutil.rmtree(tmp_path / "crashed and damaged")
    assert outcomes == {("old", "old"), ("old", ""), ("new", ""), ("new", "new")}


@pytest.mark.parametrize("refuse", [refuse_changes, refuse_growth])
@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("expected", [None, FIRST], ids=["removal", "rollback"])
def test_withdrawal_takes_effect_on_an_unwritable_disk_and_is_saved_later(
    device, files, tmp_path, refuse, is_damaged, expected
):
    if is_damaged:
        (tmp_path / STATE_FILE).write_bytes(b"")
    with watch_files(tmp_path, refuse):
        device = DeployedDevice(tmp_path, ReleaseServer())
        device.run()
        assert (device.code, device.reconciler.has_unsaved_withdrawal) == (SECOND, False)

        if expected is None:
            device.reconciler.accept("removal", {NAME: None})
        else:
            device.assign(3, files.add_release({"boiler.py": expected}))
        device.run()
        assert (device.code, device.reconciler.has_unsaved_withdrawal) == (expected, True)

    device.run(15)
    assert not device.reconciler.has_unsaved_withdrawal
    (tmp_path / STATE_FILE).unlink()
    assert DeployedDevice(tmp_path, ReleaseServer()).code == expected


def test_failed_trial_is_an_unsaved_withdrawal_on_a_read_only_disk(device, files, tmp_path):
    device.assign(3, files.add_release({"boiler.py": RAISES}), TRIAL)
    for _ in range(150):
        device.step()
        if (device.report.strikes, device.code) == (2, RAISES):
            break
    assert (device.code, device.reconciler.has_unsaved_withdrawal) == (RAISES, False)

    with watch_files(tmp_path, refuse_changes):
        device.run(150)
        assert (device.report.state, device.code) == ("failed", SECOND)
        assert device.reconciler.has_unsaved_withdrawal


def test_blocked_revision_and_unsaved_baseline_are_no_withdrawal(device, files, tmp_path):
    with watch_files(tmp_path, refuse_growth):
        device.assign(3, files.add_release({"boiler.py": b"# third"}), TRIAL)
        device.run(30)
        assert (device.report.state, device.code) == ("blocked", SECOND)
        assert "cannot save" in device.reconciler.problem
        assert not device.reconciler.has_unsaved_withdrawal
