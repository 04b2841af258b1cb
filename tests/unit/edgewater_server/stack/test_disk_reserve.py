"""The reserve file is allocated only while there is plenty of space, and is never deleted."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from edgewater_server.stack import disk_reserve
from edgewater_server.stack.disk_reserve import CHECK_INTERVAL_S, DiskReserve
from edgewater_server.status.disk_space import DiskSpace


@pytest.fixture
def set_free_mb(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / "run").mkdir()
    monkeypatch.setattr(disk_reserve, "DISK_RECOVERY_MB", 2)

    def set_free_mb(free_mb: int) -> None:
        monkeypatch.setattr(disk_reserve, "measure_disks", lambda _: (DiskSpace("data", free_mb * 10**6, 10**10),))

    return set_free_mb


@pytest.mark.parametrize("has_fallocate", [True, False])
def test_reserve_is_allocated_once_over_a_gigabyte_is_free(tmp_path, monkeypatch, set_free_mb, has_fallocate) -> None:
    if not has_fallocate:
        monkeypatch.delattr(os, "posix_fallocate", raising=False)
    reserve, file = DiskReserve(tmp_path, pytest.fail), tmp_path / "run" / "reserve"
    set_free_mb(999)
    reserve.poll(0)
    assert not file.exists()

    set_free_mb(1001)
    reserve.poll(CHECK_INTERVAL_S)
    assert file.stat().st_size == 2 * 10**6

    set_free_mb(0)
    reserve.poll(2 * CHECK_INTERVAL_S)
    assert file.exists()


def test_failed_allocation_is_reported_once_and_leaves_no_file(tmp_path, monkeypatch, set_free_mb) -> None:
    monkeypatch.setattr(os, "posix_fallocate", Mock(side_effect=OSError(errno.EDQUOT, "over quota")), raising=False)
    set_free_mb(2000)
    reports = []
    reserve = DiskReserve(tmp_path, reports.append)
    reserve.poll(0)
    reserve.poll(CHECK_INTERVAL_S)

    (report,) = reports
    assert "over quota" in report
    assert not list((tmp_path / "run").iterdir())
