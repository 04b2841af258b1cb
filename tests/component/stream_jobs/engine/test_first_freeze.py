"""Imported history reaches stored tables and steps until retention first deletes rows, and is reported after that."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from edgewater import Job
from edgewater.protocol.time_units import us_to_datetime
from lake.derived.horizons import find_next_cutoff
from lake.devices.import_deletion import LakeImportedRows
from lake.refresh.replacement import commit_replacements
from stream_jobs.hosting.table_watch import TableWatch
from tests.support.data.keyed_steps import Totals
from tests.support.data.registered_jobs import build_job
from tests.support.data.retention_harness import DAY, DAY_S, RetentionHarness

DAILY = "SELECT device, ts::DATE AS day, sum(value) AS total FROM readings GROUP BY ALL"


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RetentionHarness]:
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    harness = RetentionHarness(tmp_path)
    with harness.lake:
        yield harness


@pytest.fixture(params=["stored", "keyed"])
def job(request: pytest.FixtureRequest, harness: RetentionHarness) -> Job:
    """Return a job that has run on one recent reading."""
    job = build_job(totals=DAILY) if request.param == "stored" else Totals().job
    harness.send_days(99)
    harness.run(job)
    return job


def import_day(harness: RetentionHarness, job: Job, day: int) -> None:
    harness.send(day * DAY, received_at=us_to_datetime(harness.clock.time_us()))
    harness.run(job)


def list_frozen_tables(harness: RetentionHarness, days_ago: int) -> list[str]:
    first_us = harness.clock.time_us() - days_ago * DAY_S * 1_000_000
    return LakeImportedRows(harness.lake).list_frozen_tables({"readings": first_us})


def test_history_counts_for_a_day_after_its_first_row_and_is_reported_later(
    harness: RetentionHarness, job: Job
) -> None:
    assert harness.expire(3) == []
    import_day(harness, job, 2)
    (notice,) = harness.expire(0.9)
    assert notice.startswith("note: retention of readings waits until 2026-04-15 12:00:00Z")
    assert list_frozen_tables(harness, 100) == []

    import_day(harness, job, 1)
    harness.clock.advance(0.2 * DAY_S)
    harness.run(job)
    assert (harness.expire(), harness.count("totals"), harness.count("readings")) == ([], 3, 1)
    assert (list_frozen_tables(harness, 100), list_frozen_tables(harness, 5)) == (["totals"], [])

    import_day(harness, job, 3)
    watch = TableWatch(harness.lake, harness.clock, None)
    watch.check()
    assert harness.count("totals") == 3
    assert "changed after their results were frozen" in watch.tables[0]["notes"]


def test_history_that_is_taken_back_freezes_nothing_and_holds_nothing_up(harness: RetentionHarness, job: Job) -> None:
    import_day(harness, job, 2)
    harness.expire()
    harness.delete("ts < '2026-02-01'")
    harness.run(job)
    assert harness.expire(2) == []
    import_day(harness, job, 1)
    assert harness.count("totals") == 2


@pytest.mark.parametrize("has_frozen_result", [False, True])
def test_horizon_of_an_earlier_release_is_removed_unless_results_lie_before_it(
    harness: RetentionHarness, job: Job, has_frozen_result: bool
) -> None:
    if has_frozen_result:
        import_day(harness, job, 2)
    store = harness.lake.snapshot().progress
    horizon = find_next_cutoff(harness.ages["readings"], harness.clock.time_us())
    links = []
    for (table, slot), progress in store.list_progress().items():
        earlier = replace(progress, horizon=horizon, keep_from={"readings": horizon}, first_freeze_us=None)
        links.append(store.update_progress(table, earlier, slot))
    commit_replacements(harness.lake, {}, links)

    import_day(harness, job, 1)
    assert harness.count("totals") == 2
    assert ("frozen by retention" in harness.list_remarks()) == has_frozen_result
