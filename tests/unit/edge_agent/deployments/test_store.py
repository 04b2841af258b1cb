"""What the store of releases reuses, repairs and refuses."""

import random
import shutil
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from edge_agent.deployments.store import FREE_BYTES_MIN, ReleaseStore
from edgewater.errors import RetryError
from tests.support.fakes.deployed_device import PLATFORM, ReleaseServer, build_wheel

WHEELS = {"big.whl": build_wheel({"big/__init__.py": b"x = 1", "big/data": random.Random(0).randbytes(200_000)})}


def test_changed_source_file_reuses_the_compiled_packages_and_the_other_files(tmp_path: Path) -> None:
    files, store = ReleaseServer(), ReleaseStore(tmp_path, PLATFORM)
    shared = {"lib/model": random.Random(1).randbytes(100_000), "lib/empty": b""}
    first = store.install(files.add_release({"boiler.py": b"1", **shared}, WHEELS), files.create_downloader())
    assert first.packages is not None
    (bytecode,) = first.packages.glob("big/__pycache__/*.pyc")
    written_ns, files.sent_bytes = bytecode.stat().st_mtime_ns, 0

    release = files.add_release({"boiler.py": b"2", **shared}, WHEELS)
    second = store.install(release, files.create_downloader())
    store.collect_garbage([release])
    assert files.sent_bytes == release.size + 1
    assert (second.packages, bytecode.stat().st_mtime_ns) == (first.packages, written_ns)
    assert {name: (second.path.parent / name).read_bytes() for name in shared} == shared
    assert (store.find(release), first.path.exists()) == (second, False)


def test_packages_are_unpacked_again_for_another_python(tmp_path: Path) -> None:
    files = ReleaseServer()
    release = files.add_release({"boiler.py": b""}, WHEELS, msgspec.structs.replace(PLATFORM, python=""))
    ReleaseStore(tmp_path, PLATFORM).install(release, files.create_downloader())
    assert ReleaseStore(tmp_path, msgspec.structs.replace(PLATFORM, python="3.13")).find(release) is None


def test_file_that_was_damaged_on_disk_is_downloaded_again(tmp_path: Path) -> None:
    files, store = ReleaseServer(), ReleaseStore(tmp_path, PLATFORM)
    store.install(files.add_release({"a.py": b"right"}), files.create_downloader())
    (tmp_path / "blobs" / files.add_blob(b"right").digest).write_bytes(b"wrong")
    assert store.install(files.add_release({"b.py": b"right"}), files.create_downloader()).path.read_bytes() == b"right"


def test_wheel_that_would_fill_the_disk_is_not_unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = ReleaseServer()
    release = files.add_release({"boiler.py": b""}, {"zeros.whl": build_wheel({"zeros": bytes(2_000_000)})})
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=FREE_BYTES_MIN + 1_000_000))
    with pytest.raises(RetryError, match=r"the disk is too full: the release needs 3\.0 MB more"):
        ReleaseStore(tmp_path, PLATFORM).install(release, files.create_downloader())
    assert not list(tmp_path.rglob("zeros"))
