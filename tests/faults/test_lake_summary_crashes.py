"""Kill maintenance while it writes the summary of a data file."""

import os
import signal
import subprocess
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from lake.maintenance.scheduler import Maintenance
from lake.maintenance.summary_writer import ROWS_MIN
from lake.stores import paths
from tests.support.faults.lake_keeper import ClockAhead, run_maintenance
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S

pytestmark = pytest.mark.extended

SUMMARY_POINTS = ["lake.summary.before_link", "lake.summary.after_link", "lake.summary.after_sync"]


def _read_latest(data_lake: lake.Lake) -> list[float]:
    return data_lake.query("SELECT value FROM latest ORDER BY device").arrow()["value"].to_pylist()


@pytest.mark.parametrize("point", SUMMARY_POINTS)
def test_latest_is_right_after_a_kill_and_the_next_run_leaves_one_summary(tmp_path: Path, point: str) -> None:
    directory = tmp_path / "lake"
    rows = {"ts": pa.array(range(ROWS_MIN), pa.timestamp("us", tz="UTC")), "value": [*map(float, range(ROWS_MIN))]}
    with lake.open(directory, create=True) as data_lake:
        data_lake.commit(
            {"readings": pa.table(rows | {"device": ["a", "b"] * (ROWS_MIN // 2), "name": ["t"] * ROWS_MIN})}
        )
    command = edgewater("lake", "maintain", "--once", "--dir", directory)
    killed = subprocess.run(command, env=os.environ | {"EDGEWATER_CRASH_POINT": point}, timeout=DEADLINE_S, check=False)
    assert killed.returncode == -signal.SIGKILL
    with lake.open(
        directory, clock=ClockAhead(0.1)
    ) as data_lake:  # The lease of the killed process has expired by then.
        assert _read_latest(data_lake) == [ROWS_MIN - 2, ROWS_MIN - 1]
        run_maintenance(Maintenance(data_lake._commits))
        assert _read_latest(data_lake) == [ROWS_MIN - 2, ROWS_MIN - 1]
    assert len([*(directory / paths.summary_folder("readings")).glob("*.parquet")]) == 1
