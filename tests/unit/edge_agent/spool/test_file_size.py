"""Shrinking the spool's file after an outage, and compatibility with old SQLite versions."""

import re
from pathlib import Path

import pytest

from edge_agent.spool.spool import SpoolSettings
from edgewater.errors import StopError
from edgewater_server.fleet.ca import database
from tests.support.data.spooled import append_batches, batch, open_spool


def test_drained_file_shrinks_in_slices_and_keeps_some_free_space(tmp_path: Path) -> None:
    spool = open_spool(tmp_path, settings=SpoolSettings(compress=False))
    places = append_batches(spool, *[batch(pad=400_000) for _ in range(60)])
    while spool.trim(places[0].epoch, places[-1].seq):
        pass
    slices = 1
    while spool.shrink():
        slices += 1
    assert slices > 5
    path = spool._file.path
    spool.close()
    assert 15 << 20 < path.stat().st_size < 18 << 20


def test_device_code_uses_no_recent_sqlite_syntax() -> None:
    """RHEL 8 has SQLite 3.26, and Ubuntu 20.04 has 3.31."""
    newer = re.compile(r"\biif\(|sqlite_schema|\bRETURNING\b|\bSTRICT\b|\bMATERIALIZED\b|\bFILTER \(|unixepoch\(")
    modules = [Path("edge_agent/spool_file.py"), *Path("edge_agent/spool").glob("*.py")]
    assert len(modules) > 5
    assert [path for path in modules if newer.search(path.read_text("utf-8"))] == []


def test_ca_rejects_an_old_sqlite_before_creating_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database.sqlite3, "sqlite_version_info", (3, 31, 1))
    with pytest.raises(StopError, match=r"needs SQLite 3\.35"):
        database.CaDatabase(tmp_path, create=True)
    assert list(tmp_path.iterdir()) == []
