"""Test the scripts of the object store in deploy/compose as plain processes."""

import contextlib
import os
import random
import subprocess
import sys

import pytest

import edgewater
from edgewater.limits import MIB
from lake.stores.object_store import ObjectStorage
from lake.stores.object_store_url import StoreAddress
from tests.support.data.lake_rows import readings
from tests.support.required import requires
from tests.support.services.compose_project import COMPOSE_FOLDER
from tests.support.services.minio_server import Minio
from tests.support.services.seaweedfs_server import SeaweedFs
from tests.support.wait import DEADLINE_S

pytestmark = pytest.mark.timeout(5 * DEADLINE_S)


def open_lake(server, monkeypatch, *, create=False):
    for name, value in server.environment().items():
        monkeypatch.setenv(name, value)
    return edgewater.open("s3://edgewater/lake", create=create)


def open_other_objects(server):
    return ObjectStorage(StoreAddress.parse("s3://edgewater/other", server.environment()))


def copy_lake(source, target):
    command = [sys.executable, COMPOSE_FOLDER / "start/copy_lake.py", source.endpoint, target.endpoint, target.data]
    keys = {name: value for name, value in source.environment().items() if name != "AWS_ENDPOINT_URL"}
    return subprocess.run(command, env=keys, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False)


def test_seaweedfs_refuses_to_start_beside_a_minio_lake_until_that_is_copied(tmp_path, monkeypatch):
    requires("minio")
    requires("seaweedfs")
    objects = {"empty": b"", "large": random.Random(0).randbytes(12 * MIB)}
    with Minio(tmp_path) as source:
        source.make_bucket("edgewater")
        with open_lake(source, monkeypatch, create=True) as lake:
            lake.commit({"readings": readings(6)})
        for name, content in objects.items():
            open_other_objects(source).create(f"files/{name}", content, "test")
        with SeaweedFs(tmp_path, COPYING="true") as target:
            open_other_objects(target).create("files/leftover", b"of an interrupted copy", "test")
            with pytest.raises(AssertionError, match="has a lake in MinIO's format"), SeaweedFs(tmp_path):
                pass
            first = copy_lake(source, target)
            assert first.returncode == 0, first.stderr
            second = copy_lake(source, target)
            assert (second.returncode, "already has the current lake" in second.stderr) == (1, True)
    with SeaweedFs(tmp_path) as target, open_lake(target, monkeypatch) as lake:
        copied = open_other_objects(target)
        assert {name: copied.read(f"files/{name}") for name in copied.list("files")} == objects
        lake.commit({"readings": readings(2, seq=1)})
        assert len(lake.query("FROM readings")) == 8
        assert lake._commits.examine(deep=True).findings == []


@contextlib.contextmanager
def mounted(image):
    folder = image.with_suffix("")
    folder.mkdir()
    subprocess.run(["mount", "-o", "loop,commit=600", image, folder], check=True)
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.mark.extended
def test_seaweedfs_on_ext4_keeps_acknowledged_transactions_in_a_power_cut(tmp_path, monkeypatch):
    """A copy of a mounted disk image lacks whatever is only in the file system's cache."""
    requires("seaweedfs")
    requires("small-disk")
    disk = tmp_path / "before.img"
    disk.touch()
    os.truncate(disk, 2048 * MIB)
    subprocess.run(["mkfs.ext4", "-q", disk], check=True)
    with mounted(disk) as folder:
        with SeaweedFs(folder) as server, open_lake(server, monkeypatch, create=True) as lake:
            for seq in range(5):
                lake.commit({"readings": readings(2, seq=seq)})
        subprocess.run(["cp", "--sparse=always", disk, tmp_path / "after.img"], check=True)
    with mounted(tmp_path / "after.img") as folder, SeaweedFs(folder) as server, open_lake(server, monkeypatch) as lake:
        assert len(lake.query("FROM readings")) == 10
        lake.commit({"readings": readings(2, seq=5)})
        assert lake._commits.examine(deep=True).findings == []
