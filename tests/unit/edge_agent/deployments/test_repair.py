"""Damage the files of an installed release, with the real reconciler, installer and store."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from edge_agent.deployments.installer import FAILURE_CHECKS_PER_DAY
from edge_agent.deployments.store import QUICK_CHECK_BYTES, ReleaseStore
from edge_agent.functions.supervision.deployed_sources import DeploymentStatus
from edgewater.protocol.releases import Blob
from tests.support.fakes.deployed_device import PLATFORM, TRIAL, DeployedDevice, ReleaseServer, build_wheel

SOURCES = {"boiler.py": b"x = 1", "lib/driver.py": b"FACTOR = 1.5", "model.bin": b"weights"}
WHEELS = {"a.whl": build_wheel({"a/__init__.py": b"y = 2", "a/table.csv": b"1,2"})}
INSTALLED = ["releases/*/boiler.py", "releases/*/lib/driver.py", "releases/*/model.bin", "packages/*/a/table.csv"]


@pytest.fixture
def files() -> ReleaseServer:
    return ReleaseServer()


@pytest.fixture
def device(tmp_path: Path, files: ReleaseServer) -> DeployedDevice:
    device = DeployedDevice(tmp_path, files)
    device.assign(1, files.add_release(SOURCES, WHEELS))
    device.run()
    files.sent_bytes = 0
    return device


@pytest.fixture
def verified(monkeypatch: pytest.MonkeyPatch) -> list[Blob]:
    releases = []
    verify = ReleaseStore.verify

    def record(store: ReleaseStore, release: Blob, *, has_failed: bool) -> object:
        releases.append(release)
        return verify(store, release, has_failed=has_failed)

    monkeypatch.setattr(ReleaseStore, "verify", record)
    return releases


def flip_bit(path: Path) -> None:
    """Change a file as a worn disk does, which leaves its size and its time alone."""
    before, data = path.stat(), path.read_bytes()
    path.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def empty(path: Path) -> None:
    path.write_bytes(b"")


def read_files(folder: Path) -> dict[Path, bytes]:
    paths = [path for path in folder.glob("*/**/*") if path.is_file() and path.parent.name != "__pycache__"]
    return {path: path.read_bytes() for path in paths}


def restart(folder: Path, files: ReleaseServer) -> DeployedDevice:
    device = DeployedDevice(folder, files)
    device.run()
    return device


@pytest.mark.parametrize("damage", [flip_bit, empty, Path.unlink])
@pytest.mark.parametrize("pattern", INSTALLED)
@pytest.mark.usefixtures("device")
def test_restart_repairs_a_file_without_the_controller(
    tmp_path: Path, pattern: str, damage: Callable[[Path], None]
) -> None:
    intact = read_files(tmp_path)
    damage(*tmp_path.glob(pattern))
    assert restart(tmp_path, ReleaseServer()).report.state == "running"
    assert read_files(tmp_path) == intact


@pytest.mark.usefixtures("device")
def test_damaged_code_never_starts_and_damaged_packages_cause_a_restart(tmp_path: Path, files: ReleaseServer) -> None:
    flip_bit(*tmp_path.glob("releases/*/lib/driver.py"))
    assert not DeployedDevice(tmp_path, files).supervisor.started
    assert len(restart(tmp_path, files).supervisor.started) == 1
    flip_bit(*tmp_path.glob("packages/*/a/__init__.py"))
    assert len(restart(tmp_path, files).supervisor.started) == 2


@pytest.mark.parametrize("pattern", ["packages/*/a/__pycache__/*.pyc", "releases/*/lib/__pycache__/*.pyc"])
@pytest.mark.usefixtures("device")
def test_restart_renews_damaged_bytecode(tmp_path: Path, files: ReleaseServer, pattern: str) -> None:
    (path,) = tmp_path.glob(pattern)
    flip_bit(path)
    damaged = path.read_bytes()
    assert len(restart(tmp_path, files).supervisor.started) == 2
    assert path.read_bytes()[-1] == damaged[-1] ^ 1
    assert len(restart(tmp_path, files).supervisor.started) == 1


@pytest.mark.usefixtures("device")
def test_everything_damaged_is_reported_offline_and_downloaded_later(tmp_path: Path, files: ReleaseServer) -> None:
    intact = read_files(tmp_path)
    for path in intact:
        flip_bit(path)
    offline = restart(tmp_path, ReleaseServer())
    assert (offline.report.state, offline.supervisor.started) == ("blocked", [])
    assert restart(tmp_path, files).report.state == "running"
    assert read_files(tmp_path) == intact


def test_damaged_manifest_is_the_only_download(device: DeployedDevice, tmp_path: Path, files: ReleaseServer) -> None:
    (release,) = device.reconciler.state.releases
    empty(tmp_path / "blobs" / release.digest)
    assert (restart(tmp_path, files).report.state, files.sent_bytes) == ("running", release.size)


def test_damaged_blobs_do_not_stop_an_intact_release(
    device: DeployedDevice, tmp_path: Path, files: ReleaseServer
) -> None:
    (release,) = device.reconciler.state.releases
    intact = read_files(tmp_path)
    for path in set(tmp_path.glob("blobs/*")) - {tmp_path / "blobs" / release.digest}:
        flip_bit(path)
    for server in (ReleaseServer(), files):
        restarted = restart(tmp_path, server)
        assert (restarted.report.state, len(restarted.supervisor.started)) == ("running", 1)
    assert read_files(tmp_path) == intact


@pytest.mark.usefixtures("device")
def test_files_that_a_function_writes_are_not_damage(tmp_path: Path, files: ReleaseServer) -> None:
    (folder,) = tmp_path.glob("releases/*")
    (folder / "counter").write_bytes(b"7")
    (folder / "model.bin").write_bytes(b"learned")
    os.utime(folder / "model.bin", (0, 0))  # A device's clock may be anywhere.
    written = read_files(tmp_path)
    device = restart(tmp_path, files)
    assert (len(device.supervisor.started), read_files(tmp_path)) == (1, written)

    device.supervisor.deployment_status = lambda _: DeploymentStatus("failed", load_error="bad model")
    device.run()
    contents = [(folder / name).read_bytes() for name in ("counter", "model.bin", "model.bin.changed")]
    assert contents == [b"7", b"weights", b"learned"]


@pytest.mark.parametrize("code", [b"syntax error", b"raise"])
@pytest.mark.parametrize("has_blob", [True, False])
def test_damage_to_a_candidate_is_no_strike(
    device: DeployedDevice, tmp_path: Path, files: ReleaseServer, code: bytes, has_blob: bool
) -> None:
    release = files.add_release({"boiler.py": b"x = 2"})
    device.assign(2, release, TRIAL)
    while device.report.state != "trial":
        device.step()
    (tmp_path / "releases" / release.digest / "boiler.py").write_bytes(code)
    if not has_blob:
        empty(tmp_path / "blobs" / files.add_blob(b"x = 2").digest)
    for _ in range(40):
        device.step()
        assert (device.report.strikes, device.report.reason) == (0, "")
    assert (device.report.current_revision, device.code) == (2, b"x = 2")


def test_release_with_a_bug_is_verified_once_and_not_downloaded_again(
    device: DeployedDevice, files: ReleaseServer, verified: list[Blob]
) -> None:
    release = files.add_release({"boiler.py": b"syntax error"})
    device.assign(2, release, TRIAL)
    device.run(200)
    assert (device.report.state, verified, files.sent_bytes) == ("failed", [release], release.size + 12)


def test_errors_that_keep_changing_cause_few_verifications(device: DeployedDevice, verified: list[Blob]) -> None:
    device.supervisor.deployment_status = lambda _: DeploymentStatus("failed", str(device.clock.monotonic_s()))
    device.run(200)
    assert len(verified) == FAILURE_CHECKS_PER_DAY


def test_start_does_not_wait_for_a_large_release(tmp_path: Path, files: ReleaseServer) -> None:
    store = ReleaseStore(tmp_path, PLATFORM)
    release = files.add_release({"boiler.py": b"", "large.so": bytes(QUICK_CHECK_BYTES + 1)}, WHEELS)
    installed = store.install(release, files.create_downloader())
    flip_bit(installed.path.with_name("large.so"))
    shutil.rmtree(installed.packages / "a")
    assert store.find(release) == installed
