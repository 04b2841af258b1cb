"""A changed time zone of the project reaches the tables and views of its jobs."""

from datetime import timedelta

import pytest

from lake.project_zone import CATALOG_ZONE_POSITION
from stream_jobs.cluster.lake_digests import ProjectWatch
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.zone_change import follow_project_zone
from stream_jobs.hosting.table_watch import TableWatch
from tests.support.data.keyed_steps import FIRST
from tests.support.data.registered_jobs import HOURLY, add_step, build_job, query
from tests.support.data.retention_harness import RetentionHarness

CHICAGO = "America/Chicago"
DATES = "SELECT ts::DATE AS start, count(*) AS n FROM readings GROUP BY ALL"


@pytest.fixture
def harness(tmp_path, monkeypatch):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    harness = RetentionHarness(tmp_path)
    with harness.lake:
        yield harness


def start_in_zone(harness, zone):
    ProjectWatch(harness.lake, zone, follow_project_zone).check()


def list_names_in(harness, zone):
    return [entry.name for entry in harness.lake.snapshot().catalog if entry.query and entry.timezone == zone]


def get_day(number):
    return FIRST.date() + timedelta(days=number)


@pytest.mark.parametrize("has_retention", [False, True])
def test_results_are_computed_again_in_the_new_zone(harness, has_retention):
    harness.ages = harness.ages if has_retention else {}
    job = build_job(t=DATES)
    job.sql("v", DATES)
    harness.send_days(98, 99, 99.5)
    harness.run(job)
    harness.expire()

    start_in_zone(harness, CHICAGO)
    expected = [(get_day(97), 1), (get_day(98), 1), (get_day(99), 1)]
    merged = harness.lake.snapshot().query("FROM t ORDER BY start").dicts()
    assert [(row["start"], row["n"]) for row in merged] == expected

    job.timezone = CHICAGO
    harness.run(job)
    assert query(harness.lake, "FROM t") == query(harness.lake, "FROM v") == expected
    assert not harness.list_remarks()


def test_frozen_and_final_tables_keep_their_zone_with_their_views_and_are_named(harness):
    job = build_job(
        kind="view", days=DATES, reader="FROM days", free=DATES, step_days=DATES.replace("DATE", "DATE::TIMESTAMPTZ")
    )
    job.sql("frozen", "FROM days", stored=True)
    job.step(stream="step_days", table="copies", key="n")(lambda row, state: {"copy": row["n"]})
    harness.freeze(job)
    job.sql("closed", HOURLY, final="10 min")
    register_job(harness.lake, job)

    start_in_zone(harness, CHICAGO)
    job.timezone = CHICAGO
    harness.run(job)

    assert list_names_in(harness, CHICAGO) == ["free"]
    assert query(harness.lake, "FROM frozen") == [(get_day(1), 1), (get_day(99), 1)]
    watch = TableWatch(harness.lake, harness.clock, None)
    watch.check()
    for table in ("frozen", "closed"):
        note = f"the time zone of {table} stays UTC, although the project's is {CHICAGO}"
        assert note in harness.list_remarks()
        assert any(note in notice["text"] for notice in watch.notices)


def test_step_over_a_view_is_marked_as_after_an_edit(harness):
    harness.ages = {}
    harness.send_days(99)
    harness.run(add_step(build_job(kind="view", v=DATES.replace("SELECT", "SELECT device,")), "t", "v", keyed=True))

    start_in_zone(harness, CHICAGO)

    earlier = harness.lake.snapshot().progress.read_progress("t").earlier
    assert [(entry.name, entry.timezone) for entry in earlier] == [("t", "UTC"), ("v", "UTC")]


def test_upgrade_moves_nothing_and_a_later_change_only_the_replaced_zone(harness):
    register_job(harness.lake, build_job(kind="view", old=DATES))
    job = build_job(kind="view", old=DATES, new=DATES)
    job.timezone = "Europe/Vienna"
    register_job(harness.lake, job)
    store = harness.lake.snapshot().progress
    harness.lake.write({}, [store.update_state(*CATALOG_ZONE_POSITION, b"")])  # Earlier releases have no record.

    for zone in ("Europe/Vienna", CHICAGO):
        start_in_zone(harness, zone)
        assert (list_names_in(harness, "UTC"), list_names_in(harness, zone)) == (["old"], ["new"])
