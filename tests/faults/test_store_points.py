"""Kill a process while it probes an object store for conditional puts, before it creates a lake there."""

import os
import signal

import pytest

import lake
from tests.support.faults.store_writer import check_snapshot
from tests.support.forked import run
from tests.support.processes import python_module
from tests.support.services.moto_server import Moto
from tests.support.wait import DEADLINE_S

BUCKET = "points"
POINTS = ("lake.probe.before_link:1", "lake.probe.after_link:1", "lake.probe.after_sync:1", "lake.probe.before_link:5")
TRANSACTIONS = 2


@pytest.mark.extended
def test_lake_is_created_on_the_next_attempt_after_a_kill_during_the_store_probe(
    moto: Moto, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in moto.environment().items():
        monkeypatch.setenv(name, value)
    moto.make_bucket(BUCKET)
    for number, point in enumerate(POINTS):
        location = f"s3://{BUCKET}/{number}"
        command = python_module("tests.support.faults.store_writer", location, "0", str(TRANSACTIONS))
        for crash, status in ((point, -signal.SIGKILL), ("", 0)):
            result = run(command, env=os.environ | {"EDGEWATER_CRASH_POINT": crash}, timeout=2 * DEADLINE_S)
            assert result.returncode == status, f"{point}: {result.stderr[-2000:]}"
        with lake.open(location) as data_lake:
            assert check_snapshot(data_lake.snapshot()) == TRANSACTIONS
