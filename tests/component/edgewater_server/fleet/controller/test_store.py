"""The controller's folder: its database and its files."""

import contextlib
import os
import sqlite3
import stat

import pytest

from edgewater.errors import RejectError, StopError
from edgewater.protocol.releases import describe_blob
from edgewater_server.fleet.controller.files import UNUSED_KEPT_S
from edgewater_server.fleet.controller.store import DATABASE, Store
from tests.support.fakes.controlled_fleet import build_release, upload


def test_store_is_private_and_has_one_user_at_a_time(tmp_path):
    tmp_path.chmod(0o755)
    with contextlib.closing(Store(tmp_path)):
        assert [stat.S_IMODE(path.stat().st_mode) for path in (tmp_path, tmp_path / DATABASE)] == [0o700, 0o600]
        with pytest.raises(StopError, match="another controller uses"):
            Store(tmp_path)
    Store(tmp_path).close()


def test_newer_or_damaged_store_stops_the_controller_and_is_kept(tmp_path):
    Store(tmp_path).close()
    with contextlib.closing(sqlite3.connect(tmp_path / DATABASE)) as connection:
        connection.execute("PRAGMA user_version = 2")
    with pytest.raises(StopError, match="has version 2, this release knows 1"):
        Store(tmp_path)
    (tmp_path / DATABASE).write_bytes(b"damaged" * 100)
    with pytest.raises(StopError, match="restore it from a backup"):
        Store(tmp_path)
    assert (tmp_path / DATABASE).read_bytes() == b"damaged" * 100


def test_upload_with_a_wrong_digest_leaves_nothing(fleet):
    files = fleet.state.store.files
    with pytest.raises(RejectError, match="does not have the digest"):
        upload(files, describe_blob(b"v1").digest, b"v2")
    with pytest.raises(RejectError, match="not a SHA-256"):
        upload(files, f"../{DATABASE}", b"v2")
    assert os.listdir(fleet.directory / "store/files") == []


def test_damaged_file_counts_as_missing_so_that_deploy_repairs_it(fleet):
    release, damaged = fleet.upload("v1"), describe_blob(b"v1").digest
    (fleet.directory / "store/files" / damaged).write_bytes(b"v?")
    assert fleet.state.store.files.find_missing([release, damaged, "0" * 64]) == [damaged, "0" * 64]


def test_unreferenced_file_is_deleted_only_when_old_and_seen_twice(fleet):
    def list_files() -> set[str]:
        return set(os.listdir(fleet.directory / "store/files"))

    fleet.deploy("v1", to="all", now=True)
    fleet.deploy("v2", now=True)
    referenced = list_files()
    fleet.upload("v3")
    fleet.state.collect_files()
    fleet.state.collect_files()
    assert list_files() == referenced | build_release("v3")[1].keys()
    fleet.upload("v4")
    fleet.clock.advance(2 * UNUSED_KEPT_S)
    fleet.state.collect_files()
    assert list_files() == referenced | build_release("v4")[1].keys()
    fleet.state.collect_files()
    assert list_files() == referenced
