"""Cut the power, or fill the disk, at every write of a download, a switch, a rollback and the deletion of old releases.

Afterwards exactly one complete revision must run without any help from the controller, and the device must still be
able to reach the desired revision.
"""

import compileall
import errno
import itertools
import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from edge_agent.deployments import bytecode, downloads
from edgewater.errors import StopError
from edgewater.protocol.deployments import TrialOptions
from tests.support.fakes.deployed_device import NAME, TRIAL, DeployedDevice, ReleaseServer, build_wheel
from tests.support.faults.failing_files import Call, watch_files
from tests.support.faults.power_disk import PowerDisk

STEPS: tuple[tuple[int, TrialOptions | None], ...] = ((1, None), (2, TRIAL), (3, TRIAL), (1, None), (4, None))
"""A first deployment, a trial that passes, one that fails, a rollback, and a revision after which files are deleted."""
BROKEN = 3


@pytest.fixture(autouse=True)
def _small_and_fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(downloads, "SYNC_BYTES", 8192)
    monkeypatch.setattr(downloads, "CHUNK_BYTES_MAX", 6000)
    monkeypatch.setattr(bytecode, "compile_modules", lambda folder: compileall.compile_dir(folder, quiet=2))


class DeploymentWorkload:
    def __init__(self) -> None:
        self.files = ReleaseServer()
        self.passed = self.desired = 0
        """The last revision that the device has reported as running, and the one that it works on."""
        self.contents = {number: self._create_contents(number) for number in range(1, 5)}
        self.releases = {
            number: self.files.add_release(sources, {"a.whl": build_wheel(packages)})
            for number, (sources, packages) in self.contents.items()
        }

    @staticmethod
    def _create_contents(number: int) -> tuple[dict[str, bytes], dict[str, bytes]]:
        code = b"raise KeyError" if number == BROKEN else b"x = %d" % number
        packages = {"a/__init__.py": b"", "a/data": random.Random(number // 2).randbytes(20_000)}
        return {"boiler.py": code, "lib/model": bytes(2000)}, packages

    def converge(self, device: DeployedDevice, number: int, options: TrialOptions | None) -> None:
        device.assign(number, self.releases[number], options, config={"revision": number})
        for _ in range(300):
            device.step()
            if device.report.verdict and not (device.reconciler.is_saving or device.reconciler.problem):
                break
        assert device.report.state == ("failed" if number == BROKEN else "running"), device.report

    def play(self, folder: Path) -> None:
        device = DeployedDevice(folder, self.files)
        for self.desired, options in STEPS:
            self.converge(device, self.desired, options)
            self.passed = device.report.current_revision
            device.run(5)
            assert self.read_running_revision(device) == self.passed

    def read_running_revision(self, device: DeployedDevice) -> int:
        """Return the number of the revision that runs, after checking every one of its files."""
        if (source := device.supervisor.sources.get(NAME)) is None:
            return 0
        number: int = source.config["revision"]
        assert source.version.hex() == self.releases[number].digest[:16]
        folders = (Path(source.path).parent, Path(source.import_paths[0]))
        for folder, expected in zip(folders, self.contents[number], strict=True):
            paths = [path for path in folder.rglob("*") if path.is_file() and path.parent.name != "__pycache__"]
            assert {str(path.relative_to(folder)): path.read_bytes() for path in paths} == expected
        return number

    def check_restart(self, folder: Path, passed: int, desired: int) -> None:
        device = DeployedDevice(folder, self.files)
        assert self.read_running_revision(device) in {passed, desired} - {BROKEN}
        assert len(device.supervisor.started) <= 1
        self.converge(device, desired, None if desired != BROKEN else TRIAL)
        device.run(5)
        assert self.read_running_revision(device) == (passed if desired == BROKEN else desired)


def cut_power(disks: Path, seed: int, every: int, ignore: Callable[[Call], bool] = lambda _: False) -> int:
    workload, generator, root = DeploymentWorkload(), random.Random(seed), disks / "device"
    root.mkdir(parents=True)
    cuts: list[tuple[Call, int, int]] = []

    def cut(call: Call) -> None:
        if call.operation != "open" and generator.randrange(every) == 0:
            disk.cut(disks / str(len(cuts)), generator)
            cuts.append((call, workload.passed, workload.desired))

    with PowerDisk(root, ignore) as disk, watch_files(root, disk.hook):
        disk.before = cut
        workload.play(root / "deployments")
    for number, (call, passed, desired) in enumerate(cuts):
        try:
            workload.check_restart(disks / str(number) / "deployments", passed, desired)
        except (AssertionError, StopError) as error:
            raise AssertionError(f"power lost before {call}, on the way from {passed} to {desired}") from error
        shutil.rmtree(disks / str(number))
    return len(cuts)


@pytest.mark.parametrize("every", [25, pytest.param(1, marks=pytest.mark.extended)])
def test_one_complete_revision_runs_after_a_power_cut(disks: Path, seed: int, every: int) -> None:
    cuts = cut_power(disks, seed, every)
    assert cuts >= 100 // every
    print(f"figure: deployments: {cuts} power cuts")


@pytest.mark.extended
@pytest.mark.parametrize("function", ["_sync_tree", "_replace_file"])
def test_power_cuts_find_a_missing_sync(disks: Path, seed: int, function: str) -> None:
    with pytest.raises(AssertionError, match="power lost before"):
        cut_power(disks, seed, 1, lambda call: call.site.endswith(function))


@pytest.mark.extended
def test_device_converges_whichever_call_finds_the_disk_full(disks: Path) -> None:
    for failing in itertools.count():
        calls = itertools.count()

        def fail_once(call: Call, failing: int = failing, calls: itertools.count[int] = calls) -> bool:
            if call.operation in ("write", "sync", "rename", "mkdir") and next(calls) == failing:
                raise OSError(errno.ENOSPC, "No space left on device")
            return True

        with watch_files(disks, fail_once):
            DeploymentWorkload().play(disks / "deployments")
        shutil.rmtree(disks / "deployments")
        if next(calls) <= failing:
            break
    assert failing > 100
