"""Kill maintenance while it writes a table's guard."""

import os
import signal
import subprocess
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from lake.maintenance.scheduler import Maintenance
from lake.stores import paths
from lake.tables.guard_file import GUARD_TEXT
from tests.support.faults.lake_keeper import ClockAhead, run_maintenance
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S

GUARD_POINTS = ["lake.guard.before_link", "lake.guard.after_link", "lake.guard.after_sync"]
pytestmark = pytest.mark.extended


@pytest.mark.parametrize("point", GUARD_POINTS)
def test_next_run_after_a_kill_leaves_a_whole_guard(tmp_path: Path, point: str) -> None:
    with lake.open(tmp_path, create=True) as data_lake:
        data_lake.commit({"t": pa.table({"n": [1]})})
    guard = tmp_path / paths.table_file("t", paths.GUARD)
    guard.unlink()

    command = edgewater("lake", "maintain", "--once", "--dir", tmp_path)
    killed = subprocess.run(command, env=os.environ | {"EDGEWATER_CRASH_POINT": point}, timeout=DEADLINE_S, check=False)
    assert killed.returncode == -signal.SIGKILL

    with lake.open(tmp_path, clock=ClockAhead(0.1)) as data_lake:  # The killed process's lease has expired by then.
        run_maintenance(Maintenance(data_lake._commits))
        assert data_lake.query("FROM t").dicts() == [{"n": 1}]
    assert guard.read_bytes() == GUARD_TEXT
