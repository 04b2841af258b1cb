"""Which files of a Delta log expire when the clock has jumped."""

import pytest

from lake.tables.delta_log_cleanup import find_expired_log_files


@pytest.mark.parametrize(
    ("hours", "expired"),
    [
        pytest.param([0, 2, 4, 4, 6], {0, 1, 2}, id="no jump"),
        pytest.param([0, 2, 4, 4, 9000], {0}, id="the hour before a jump stays"),
        pytest.param([0, 9000, 4, 4, 6], {0, 1, 2}, id="a version from the future holds nothing back"),
    ],
)
def test_versions_expire_an_hour_after_they_were_replaced(hours: list[int], expired: set[int]) -> None:
    written = {}
    for version, hour in enumerate(hours):
        for suffix in ("json", "checkpoint.parquet"):
            written[f"{version:020d}.{suffix}"] = hour * 3600 * 10**9

    assert {int(name[:20]) for name in find_expired_log_files(written, 4, 3600)} == expired
