"""Tests of the thread that publishes other processes' commits and releases an idle lease."""

import threading
import time
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RetryError, StopError
from edgewater.system.clock import SystemClock
from lake import commits
from lake.maintenance.scheduler import Maintenance
from lake.transaction_log import background_publisher
from lake.transaction_log.background_publisher import NEAR, BackgroundPublisher
from tests.support.wait import DEADLINE_S, until


@pytest.fixture
def watched(monkeypatch: pytest.MonkeyPatch) -> None:
    """Enable the background publisher, as in production."""
    monkeypatch.setattr(commits, "NEAR", NEAR)


def _rows(number: int) -> dict[str, pa.Table]:
    return {"t": pa.table({"n": [number]})}


@pytest.mark.usefixtures("watched")
def test_leader_publishes_commits_of_another_process(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as holder, lake.open(tmp_path) as other:
        holder.commit(_rows(1))
        number = other._commits.commit(other._commits.prepare(_rows(2)))
        until(lambda: other._commits.progress().published >= number)
        assert holder._commits.coordinator.holds_lease()
        with other.transaction() as t:
            t.append("t", pa.table({"n": [3]}))
        assert not other._commits.coordinator.holds_lease()
        assert other.query("SELECT count(*) AS n FROM t").arrow()["n"].to_pylist() == [3]


@pytest.mark.usefixtures("watched")
def test_idle_leader_releases_the_lease_and_stays_usable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(background_publisher, "IDLE_S", 0.05)
    with lake.open(tmp_path, create=True) as here, lake.open(tmp_path) as other:
        here.commit(_rows(1))
        assert here._commits.coordinator._publisher is not None
        until(lambda: here._commits.coordinator._publisher._thread is None)  # type: ignore[union-attr]
        assert not here._commits.coordinator.holds_lease()
        assert other.commit(_rows(2)) == other.snapshot().transaction
        until(lambda: not other._commits.coordinator.holds_lease())
        assert here.commit(_rows(3)) == here.snapshot().transaction


@pytest.mark.usefixtures("watched")
def test_close_releases_the_lease_and_stops_the_thread(tmp_path: Path) -> None:
    others = set(threading.enumerate())
    here = lake.open(tmp_path, create=True)
    here.commit(_rows(1))
    here.close()
    assert not here._commits.coordinator.holds_lease()
    assert "lake-watch" not in [thread.name for thread in set(threading.enumerate()) - others]


@pytest.mark.usefixtures("watched")
def test_lease_passes_to_the_handle_that_runs_maintenance_under_steady_traffic(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background_publisher, "IDLE_S", 10 * DEADLINE_S)
    monkeypatch.setattr(background_publisher, "TENURE_S", 0.02)
    with lake.open(tmp_path, create=True) as engine, lake.open(tmp_path) as worker:
        maintenance = Maintenance(worker._commits, {})
        engine.commit(_rows(1))
        until(lambda: worker.commit(_rows(2)) and worker._commits.coordinator.holds_lease())
        lease = worker._commits.coordinator.read_state(lambda state: state.lease.number)
        started_s = time.monotonic()
        until(lambda: engine.commit(_rows(3)) and time.monotonic() - started_s > 10 * background_publisher.TENURE_S)
        assert worker._commits.coordinator.read_state(lambda state: state.lease.number) == lease
        maintenance.step()
        assert maintenance.report.elected


class _Applier:
    """A fake coordinator whose `apply()` the test controls."""

    def __init__(self) -> None:
        self.held = True
        self.calls = 0
        self.reached = threading.Event()
        self.error: Exception | None = None

    def apply(self) -> int:
        self.calls += 1
        if self.calls == 3:
            self.reached.set()
        if self.error is not None:
            raise self.error
        return 0

    def holds_lease(self) -> bool:
        return self.held

    def release_if_idle(self) -> bool:
        return False


def test_retry_error_is_logged_once_and_polling_continues(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    applier = _Applier()
    applier.error = RetryError("not now")
    watch = BackgroundPublisher(applier, SystemClock(), NEAR)
    watch.start()
    assert applier.reached.wait(DEADLINE_S)
    applier.held = False
    until(lambda: watch._thread is None)
    assert caplog.text.count("not applied yet: not now") == 1


def test_permanent_error_is_logged_and_stops_the_thread(caplog: pytest.LogCaptureFixture) -> None:
    applier = _Applier()
    applier.error = StopError("transaction 7 is damaged")
    watch = BackgroundPublisher(applier, SystemClock(), NEAR)
    watch.start()
    until(lambda: watch._thread is None)
    assert applier.calls == 1
    assert "has stopped publishing other processes' commits: transaction 7 is damaged" in caplog.text
    watch.start()
    watch.close()
