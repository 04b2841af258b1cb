"""Tests of cleaning up the temporary folders of queries."""

from pathlib import Path

import pytest

import lake
from lake.stores.spill import delete_leftovers, spill_folder


def test_only_the_folder_of_a_killed_query_is_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    killed = tmp_path / "edgewater-query-killed"
    killed.mkdir()
    (killed / "lock").touch()
    (killed / "duckdb_temp_storage.tmp").write_bytes(b"x" * 1000)
    with lake.open(tmp_path / "lake", create=True) as here, spill_folder() as running:
        assert not killed.exists()
        here.query("SELECT 1")
        assert delete_leftovers() == 0
        assert list(tmp_path.glob("edgewater-query-*")) == [running]
    assert not list(tmp_path.glob("edgewater-query-*"))
