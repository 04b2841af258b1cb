"""Test adopting the stored tables of an earlier release. tests/compatibility/releases has a real sample."""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pyarrow as pa
import pytest

from edgewater.errors import RetryError, StopError
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.derived.horizons import find_keep_from
from lake.derived.planner import plan_in_snapshot
from lake.tables.schema import READINGS
from lake.transaction_log.regions import BEFORE_ALL
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.table_status import describe_tables
from stream_jobs.jobs.state_store import StateStore
from tests.support.data.registered_jobs import add_step, build_job, list_kinds, query, refresh

DAY_S = 86_400
DAILY = "SELECT device, time_bucket(INTERVAL '1 day', ts) AS start, sum(value) AS total FROM readings GROUP BY ALL"
LOCAL = DAILY.replace("ts)", "ts, 'Europe/Berlin')")


def at(day: int, hour: int = 0) -> datetime:
    return datetime(2026, 1, day, hour, tzinfo=UTC)


NOW_US = datetime_to_us(at(20, 12))


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    with open_commits(tmp_path, create=True) as commits:
        yield commits


def add(lake: Commits, *times: datetime) -> None:
    """Add a reading of 1 at each time."""
    rows = [{"ts": time, "device": "a", "name": "n", "value": 1.0, "epoch": 1, "seq": 1, "row": 0} for time in times]
    lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})


def store_as_before(lake: Commits, text: str, job: str = "plant", due: tuple[datetime, ...] = ()) -> StateStore:
    """Write the table `sums` and its state as the earlier release did."""
    store = StateStore(lake, job)
    store.load()
    state = msgspec.msgpack.encode({"text": text, "windows": "", "due": [(time, time) for time in due]})
    store.commit({"sums": lake.snapshot().query(text).arrow()}, {"table sums": {"due windows": state}})
    return store


def expire(lake: Commits, before: datetime) -> None:
    transact(lake, lambda change: change.delete("readings", "ts < ?", [before]), 10)


def migrate(lake: Commits, text: str, retention_days: int | None = None, job: str = "plant") -> list[float]:
    """Register and refresh the job, and return its totals in the order of time."""
    retention_s = {"readings": retention_days * DAY_S} if retention_days else {}
    register_job(lake, build_job(job, sums=text), retention_s, ManualClock(NOW_US))
    refresh(lake, NOW_US, retention_s)
    return [total for _, total in query(lake, "SELECT start, total FROM sums")]


def test_nothing_is_frozen_if_all_input_remains(lake: Commits) -> None:
    add(lake, at(10, 6), at(20, 6))
    store_as_before(lake, DAILY)
    assert migrate(lake, DAILY) == [1, 1]
    add(lake, at(2), at(10, 7))
    assert migrate(lake, DAILY) == [1, 2, 1]


@pytest.mark.parametrize("text", [DAILY, LOCAL])
def test_windows_before_the_earliest_input_are_frozen_and_later_ones_are_not(lake: Commits, text: str) -> None:
    add(lake, at(9, 6), at(9, 20), at(10, 1))
    store_as_before(lake, text)
    expire(lake, at(10))
    add(lake, at(10, 2))
    assert migrate(lake, text) == [2, 2]


def test_open_window_is_not_frozen_even_without_any_input(lake: Commits) -> None:
    add(lake, at(19, 6), at(20, 6))
    store_as_before(lake, DAILY)
    expire(lake, at(21))
    assert migrate(lake, DAILY) == [1]
    add(lake, at(20, 7), at(20, 8))
    assert migrate(lake, DAILY) == [1, 2]


def test_window_that_retention_has_begun_to_delete_is_frozen(lake: Commits) -> None:
    add(lake, at(12, 6), at(12, 18), at(13, 6))
    store_as_before(lake, DAILY, due=(at(11), at(13)))
    expire(lake, at(12, 12))
    add(lake, at(13, 7))
    register_job(lake, build_job(sums=DAILY), {"readings": 8 * DAY_S}, ManualClock(NOW_US))
    snapshot = lake.snapshot()
    progress = snapshot.progress.read_progress("sums")
    assert progress is not None
    assert progress.horizon == datetime_to_us(at(12, 12))
    assert progress.keep_from == find_keep_from(
        plan_in_snapshot(snapshot, "sums", DAILY), progress.horizon, ["readings"]
    )
    assert [span.start for span in progress.incomplete] == [datetime_to_us(at(11))]
    assert migrate(lake, DAILY, 8) == [2, 2]


def test_window_longer_than_retention_is_paused_and_stays_open(lake: Commits) -> None:
    monthly = DAILY.replace("1 day", "1 month")
    add(lake, at(2), at(19))
    store_as_before(lake, monthly)
    expire(lake, at(12))
    assert migrate(lake, monthly, 8) == [2]
    (table,) = describe_tables(lake.snapshot())
    assert table.status.problem.startswith("paused: retention deletes rows of readings")
    assert BEFORE_ALL <= table.status.progress.horizon <= datetime_to_us(at(1))


def test_query_that_changed_with_the_upgrade_keeps_its_frozen_windows(lake: Commits) -> None:
    add(lake, at(9), at(10))
    store_as_before(lake, DAILY)
    expire(lake, at(10))
    with pytest.raises(StopError, match="frozen results with other windows"):
        migrate(lake, DAILY.replace("1 day", "1 hour"))
    assert migrate(lake, DAILY.replace("sum(value)", "5 * sum(value)")) == [1, 5]


def test_second_writer_of_a_table_is_paused_until_it_has_its_own(lake: Commits) -> None:
    add(lake, at(10))
    store_as_before(lake, DAILY)
    store_as_before(lake, DAILY, "twin")
    assert migrate(lake, DAILY) == migrate(lake, DAILY, job="twin") == migrate(lake, DAILY, job="twin") == [1]
    assert "give the tables new names" in describe_tables(lake.snapshot())[1].status.problem
    register_job(lake, build_job("twin", twin_sums=DAILY))
    assert list_kinds(lake) == [("sums", "plant", "stored"), ("twin_sums", "twin", "stored")]
    assert lake.snapshot().progress.read_progress("sums") is not None


def test_two_steps_on_one_table_are_paused_and_the_rest_of_their_job_continues(lake: Commits) -> None:
    add(lake, at(10))
    store_as_before(lake, DAILY)
    job = add_step(add_step(build_job(sums=DAILY), "both", keyed=True), "both", keyed=True)
    for _ in range(2):
        register_job(lake, job)
        assert list_kinds(lake) == [("both", "plant", "paused"), ("sums", "plant", "stored")]


def test_migration_is_one_transaction_that_fences_the_earlier_release(lake: Commits) -> None:
    add(lake, at(10))
    old = store_as_before(lake, DAILY)
    register_job(lake, build_job(sums=DAILY))
    snapshot = lake.snapshot()
    positions = ("plant/memory", "sums/refresh", "job_catalog/writer")
    assert {snapshot.progress.get_transaction(name) for name in positions} == {snapshot.transaction}
    register_job(lake, build_job(sums=DAILY))
    assert lake.snapshot().transaction == snapshot.transaction
    with pytest.raises(RetryError, match="another process runs job plant"):
        old.commit({}, {"table sums": {"due windows": b"x"}})
