"""When a disk raises an alert, which disks are measured, and what the alert advises."""

from pathlib import Path

import pytest

from edgewater_server.status.disk_space import IGNORED_VARIABLE, DiskSpace, describe_disk, measure_disks

MB = 10**6


@pytest.mark.parametrize(("size_mb", "limit_mb"), [(8_000, 800), (2_000_000, 5_000), (260, 26)])
def test_disk_is_low_below_a_tenth_or_five_gigabytes(size_mb: int, limit_mb: int) -> None:
    def is_low(free_mb: int) -> bool:
        return DiskSpace("data", free_mb * MB, (size_mb - free_mb) * MB).is_low

    assert is_low(limit_mb - 1)
    assert not is_low(limit_mb + 1)


def test_small_disk_that_is_mostly_free_is_not_critical() -> None:
    assert not DiskSpace("data", 30 * MB, 2 * MB).is_critical


def test_reserve_is_named_only_once_retention_may_no_longer_work() -> None:
    def describe(free_mb: int) -> str:
        return describe_disk(DiskSpace("data", free_mb * MB, 8_000 * MB, ("stack", "lake"), "data/run/reserve"))

    assert describe(700) == (
        "the disk of data is nearly full (700 MB free); delete other files, or set a shorter [worker] retention, which "
        "frees space an hour later"
    )
    assert "you can delete data/run/reserve" in describe(5)
    assert "`edgewater lake maintain --dir data --retention TABLE=AGE`" in describe(5)


def test_folders_on_one_disk_are_measured_once_unless_it_is_ignored(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "lake").mkdir()
    (tmp_path / "log").mkdir()
    assert measure_disks(tmp_path) == ()

    monkeypatch.delenv(IGNORED_VARIABLE)
    assert [(disk.holds, disk.reserve) for disk in measure_disks(tmp_path)] == [(("stack", "lake", "log"), "")]
    assert [disk.holds for disk in measure_disks(tmp_path, "s3://bucket/lake")] == [("stack", "log")]
