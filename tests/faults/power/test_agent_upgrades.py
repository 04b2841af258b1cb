"""Cut the power at every write of an agent's download, its trial, its verdict, a rollback and a removal.

Afterwards a complete agent that works must run without any help from the controller, and the device must still be able
to reach the desired one. The spool takes no part in an upgrade, and has its own power cuts in `test_power_loss.py`.
"""

import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.fakes.deployed_device import ReleaseServer
from tests.support.fakes.upgraded_device import INSTALLED, UpgradedDevice, add_bundle, pretend_to_be_installed
from tests.support.faults.failing_files import Call, watch_files
from tests.support.faults.power_disk import PowerDisk

STEPS = ("one", "crashes", "two", "is mute", "one", INSTALLED)
BAD = ("crashes", "is mute")


def converge(device: UpgradedDevice, files: ReleaseServer, step: int, passed: str) -> None:
    code = STEPS[step]
    device.assign(step + 1, None if code == INSTALLED else add_bundle(files, code))
    device.run()
    assert device.code == (passed if code in BAD else code)
    expected = [] if code == INSTALLED else ["failed" if code in BAD else "running"]
    assert [report.state for report in device.upgrader.describe()] == expected


def check_boot(folder: Path, state: Path, files: ReleaseServer, step: int, passed: str) -> None:
    device = UpgradedDevice(folder, files, state)
    device.is_link_up = False
    device.run()
    assert device.code in {passed, STEPS[step]} - {*BAD}
    device.is_link_up = True
    converge(device, files, step, passed)


def cut_power(disks: Path, seed: int, every: int, ignore: Callable[[Call], bool] = lambda _: False) -> int:
    files, generator, root = ReleaseServer(), random.Random(seed), disks / "state"
    root.mkdir()
    cuts: list[tuple[Call, int, str]] = []
    step, passed = 0, INSTALLED

    def cut(call: Call) -> None:
        if call.operation != "open" and generator.randrange(every) == 0:
            disk.cut(disks / str(len(cuts)) / "state", generator)
            cuts.append((call, step, passed))

    with pytest.MonkeyPatch.context() as patch:
        pretend_to_be_installed(patch, disks)
        with PowerDisk(root, ignore) as disk, watch_files(root, disk.hook):
            patch.setattr(os, "sync", disk.sync_all)
            disk.before = cut
            device = UpgradedDevice(disks / "device", files, root)
            for step in range(len(STEPS)):
                converge(device, files, step, passed)
                passed = device.code
        patch.setattr(os, "sync", lambda: None)
        for number, (call, step, passed) in enumerate(cuts):
            try:
                check_boot(disks / str(number), disks / str(number) / "state", files, step, passed)
            except AssertionError as error:
                raise AssertionError(f"power lost before {call}, from {passed} to {STEPS[step]}") from error
            shutil.rmtree(disks / str(number))
    return len(cuts)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("every", [30, pytest.param(1, marks=pytest.mark.extended)])
def test_complete_agent_that_works_runs_after_a_power_cut(disks: Path, seed: int, every: int) -> None:
    cuts = cut_power(disks, seed, every)
    assert cuts >= 200 // every
    print(f"figure: upgrades of the agent: {cuts} power cuts")


@pytest.mark.extended
@pytest.mark.parametrize("function", ["os.sync", "write_json"])
def test_power_cuts_find_a_missing_sync(disks: Path, seed: int, function: str) -> None:
    with pytest.raises(AssertionError, match="power lost before"):
        cut_power(disks, seed, 3, lambda call: call.site.endswith(function))
