"""Tests that the cost of an ASOF join does not depend on DuckDB's estimate of a table's size."""

from pathlib import Path

import pytest

from lake.commits import open_commits
from tests.support.data.lake_rows import readings
from tests.support.wait import DEADLINE_S


@pytest.mark.parametrize("sizes", [(300_000, 1), (1, 300_000)])
def test_asof_join_is_not_quadratic_when_one_file_is_tiny(tmp_path: Path, sizes: tuple[int, int]) -> None:
    sql = "SELECT count(b.value) AS n FROM readings a ASOF JOIN readings b ON b.device = a.device AND b.ts <= a.ts"
    with open_commits(tmp_path, create=True) as lake:
        for size in sizes:
            lake.write({"readings": readings(size)})
        assert lake.snapshot().query(sql, timeout_s=DEADLINE_S).dicts() == [{"n": sum(sizes)}]
