"""A worker publishes its last commits and releases the lease, also if its engine writes last."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pyarrow as pa
import pytest

from edgewater.errors import RetryError, StopError
from lake.commits import open_commits
from stream_jobs.hosting import process as worker_process
from stream_jobs.lake_exit import leave_lake
from stream_jobs.worker.settings import WorkerSettings


@pytest.mark.parametrize("failure", [None, StopError("the log is gone")])
def test_worker_leaves_the_lake_after_its_engine_has_stopped(tmp_path, monkeypatch, failure):
    lake = open_commits(tmp_path, create=True)
    service = AsyncMock(run=AsyncMock(side_effect=failure), beat=Mock())
    process = worker_process._WorkerProcess(WorkerSettings(), Mock())
    monkeypatch.setattr(process, "_wait_for_topics", AsyncMock(return_value=True))
    monkeypatch.setattr(process, "_check_lake", AsyncMock(return_value=True))
    monkeypatch.setattr(process, "_build_components", lambda: (service, AsyncMock(), Mock(internal_errors=[])))
    monkeypatch.setattr(process, "_watch_unowned_partitions", lambda _: asyncio.Event().wait())
    process._lake = lake
    process._last_closers.append(lambda: lake.write({"checkpoints": pa.table({"n": [1]})}))
    monkeypatch.setattr(worker_process, "_CLOSE_TIMEOUT_S", 60)

    asyncio.run(process.run())
    assert "checkpoints" in lake.snapshot().tables
    assert not lake.coordinator.holds_lease()


def test_lease_is_released_even_if_publishing_fails(tmp_path, monkeypatch, caplog):
    lake = open_commits(tmp_path, create=True)
    lake.write({"checkpoints": pa.table({"n": [1]})})
    monkeypatch.setattr(lake, "publish", Mock(side_effect=RetryError("the disk is full")))
    leave_lake(lake)
    assert not lake.coordinator.holds_lease()
    assert "the disk is full" in caplog.text
