"""Tests of when the leader lease is free, and of renewing it during a long round of applying."""

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RetryError
from edgewater.system.clock import ManualClock
from lake.tables.delta import DeltaLog
from lake.transaction_log.lease import LEASE_DURATION_MS, RENEWALS_MAX, LeaseMonitor, Renewal
from lake.transaction_log.log_state import LeaseState
from lake.transaction_log.records import Lease, Publication
from tests.support.wait import DEADLINE_S


def _held(sign_number: int = 7, sign_us: int = 0, duration_ms: int = LEASE_DURATION_MS) -> LeaseState:
    return LeaseState(7, Lease(0, "other", duration_ms, "", ""), sign_number, sign_us)


def test_lease_is_free_after_its_duration_without_activity() -> None:
    assert LEASE_DURATION_MS <= 5000
    clock = ManualClock()
    watch = LeaseMonitor(clock)
    assert watch.is_free(None)
    assert watch.is_free(_held(duration_ms=0))
    assert not watch.is_free(_held(sign_us=clock.time_us()))
    clock.advance(LEASE_DURATION_MS / 1000)
    assert not watch.is_free(_held(sign_us=0))
    assert not watch.is_free(_held(sign_number=8, sign_us=0))
    clock.advance(LEASE_DURATION_MS / 1000 + 0.1)
    assert watch.is_free(_held(sign_number=8, sign_us=0))


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renew leases every few milliseconds."""
    monkeypatch.setattr("lake.transaction_log.lease._RENEWAL_INTERVAL_S", 0.002)


@pytest.mark.usefixtures("quick")
def test_renewal_stops_at_exit_on_a_lost_lease_or_at_its_limit() -> None:
    calls = 0
    reached = threading.Event()

    def renews(until: int) -> Callable[[], bool]:
        def renew() -> bool:
            nonlocal calls
            calls += 1
            if calls == until:
                reached.set()
            if calls == 2:
                raise RetryError("no answer")
            return calls < 5

        return renew

    with Renewal(renews(5)) as _:
        assert reached.wait(DEADLINE_S)
    assert calls == 5
    calls = 0
    reached.clear()

    def always() -> bool:
        nonlocal calls
        calls += 1
        if calls == RENEWALS_MAX:
            reached.set()
        return True

    renewal = Renewal(always)
    with renewal:
        assert reached.wait(DEADLINE_S)
        renewal._thread.join(DEADLINE_S)
    assert calls == RENEWALS_MAX


@pytest.mark.usefixtures("quick")
def test_long_round_renews_the_lease_and_publishes_under_the_last_renewal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = lake.open(tmp_path, create=True)
    here.commit({"a": pa.table({"n": [1]})})
    real = DeltaLog.commit

    def slow(self: DeltaLog, *arguments: Any) -> int:
        held = here._commits.coordinator._held
        while here._commits.coordinator._held < held + 3:
            threading.Event().wait(0.001)
        return real(self, *arguments)

    monkeypatch.setattr(DeltaLog, "commit", slow)
    number = here.commit({"a": pa.table({"n": [2]})})
    assert here.snapshot().transaction == number
    records = [record for record, void in here._commits.records() if void is None]
    leases = [record.number for record in records if isinstance(record.body, Lease)]
    last = records[-1].body
    assert isinstance(last, Publication)
    assert last.lease == leases[-1] > number
    assert len(leases) >= 4


@pytest.mark.usefixtures("quick")
def test_round_that_lost_the_lease_does_not_publish(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    here, other = lake.open(tmp_path, create=True), lake.open(tmp_path)
    here.commit({"a": pa.table({"n": [1]})})
    real = DeltaLog.commit
    monkeypatch.setattr(
        "lake.transaction_log.lease.LeaseMonitor.is_free",
        lambda self, state: self is other._commits.coordinator._lease_monitor,
    )

    def overtaken(self: DeltaLog, *arguments: Any) -> int:
        monkeypatch.setattr(DeltaLog, "commit", real)
        assert other._commits.publish() > 0
        return real(self, *arguments)

    monkeypatch.setattr(DeltaLog, "commit", overtaken)
    number = here.commit({"a": pa.table({"n": [2]})})
    publications = [
        record.body for record, void in here._commits.records() if isinstance(record.body, Publication) and not void
    ]
    assert [body.through for body in publications].count(number) == 1
    assert publications[-1].lease == max(
        record.number for record, _ in here._commits.records() if isinstance(record.body, Lease)
    )
    assert here.query("SELECT count(*) AS n FROM a").arrow()["n"].to_pylist() == [2]
