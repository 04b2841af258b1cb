"""The Delta table of a query with `stored=True` must equal the result of running that query on demand."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from edgewater import Job
from edgewater.system.clock import ManualClock
from edgewater.testing import JobKit
from lake.commits import open_commits
from lake.stores import paths
from lake.user_transactions.transaction import transact
from stream_jobs.jobs.queries import JobQueryError, check_queries
from stream_jobs.stateful.runner import Follower
from tests.property.test_following import FIRST, table_of

HOURS = "SELECT time_bucket(INTERVAL '1 hour', ts) AS start, sum(value) AS total FROM readings GROUP BY ALL"
HOUR = timedelta(hours=1)


def job_of(query, **how):
    """A job with one table."""
    job = Job("sums")
    job.sql("sums", query, **(how or {"stored": True}))
    return job


class World:
    """A lake, ten hours after FIRST, and the job's process."""

    def __init__(self, here):
        self.here, self.seq, self.landed = here, 0, FIRST + 10 * HOUR
        self.clock = ManualClock(round(self.landed.timestamp() * 1e6))

    def start(self, query=HOURS, retention_s=None, **how):
        self.follower = Follower(self.here, job_of(query, **how), self.clock, lambda _: self.landed, retention_s)

    def write(self, *readings, **more):
        self.seq += 1
        origin = {"device": "a", "epoch": 1, "seq": self.seq, **more}
        rows = [{"ts": ts, "received_at": ts, "value": value, **origin} for ts, value in readings]
        self.here.write({"readings": table_of(rows)})

    def totals(self, looks=3):
        for _ in range(looks):
            self.clock.advance(60)
            self.follower.look()
        return self.here.snapshot().query("FROM sums ORDER BY start").arrow()["total"].to_pylist()

    def failing(self):
        return " ".join(one["last_error"] for one in self.follower.fields()["failing"])


@pytest.fixture
def world(tmp_path):
    """With the job started."""
    with open_commits(tmp_path, create=True) as here:
        found = World(here)
        found.start()
        yield found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("window", "first"),
    [
        ("INTERVAL 1 DAY, r.ts, 'Europe/Berlin'", datetime(2026, 10, 24, tzinfo=UTC)),
        ("'1 month', ts, 'Europe/Berlin'", datetime(2026, 3, 29, tzinfo=UTC)),
        ("INTERVAL '8 h', ts, INTERVAL '6 h'", FIRST),
    ],
)
def test_stored_windows_match_the_query_despite_late_rows_and_restarts(
    world, tmp_path, monkeypatch, window, first, seed
):
    monkeypatch.setattr("stream_jobs.stateful.materialized_windows.SPAN_ROWS", 8)
    query = f"""SELECT device, time_bucket({window}) AS start, sum(value) AS total, count(*) AS n FROM readings r
        GROUP BY ALL HAVING n <> 3"""
    chance = random.Random(seed)
    world.start(query)
    for _ in range(8):
        times = [first + chance.randrange(90) * HOUR - chance.choice((0, 0, 0, 999)) * HOUR for _ in range(9)]
        values = chance.choices([*range(40), None, float("nan")], k=9)
        world.write(*zip(times, values, strict=True), device=chance.choice("ab"))
        world.clock.advance(chance.choice((1, 60)))
        world.follower.look()
        if chance.random() < 0.4:
            world.start(query)
    world.totals(looks=40)

    def plain(rows):
        return sorted((row["device"], row["start"], str(row["total"]), row["n"]) for row in rows.to_pylist())

    files = DeltaTable(tmp_path / paths.table_folder("sums")).file_uris()
    assert plain(pq.read_table(files)) == plain(world.here.snapshot().query(query).arrow())
    assert not world.failing()


def test_stored_windows_are_written_once_a_minute_and_only_for_new_rows(world):
    """Nothing is written while the lake lags behind Kafka, or for a row without a timestamp."""
    world.write((FIRST, 1))
    assert world.totals(1) == [1]
    world.write((FIRST, 2))
    world.write((FIRST, 50), (FIRST + HOUR, 50), unset_clock="boot")
    world.follower.look()
    world.landed = None
    assert world.totals() == [1]
    world.landed = FIRST
    assert world.totals() == [3]
    before = world.here.snapshot().transaction
    world.start()
    assert world.totals() == [3]
    assert world.here.snapshot().transaction == before


def test_late_row_does_not_overwrite_a_stored_window_whose_rows_have_expired(world):
    world.start(retention_s={"readings": 5 * 3600})
    world.write((FIRST, 10), (FIRST + 9 * HOUR, 20))
    assert world.totals() == [10, 20]
    transact(world.here, lambda change: change.delete("readings", "value = 10"), 60)
    world.write((FIRST, 1), (FIRST + HOUR, 2), (FIRST + 9 * HOUR, 3))
    assert world.totals() == [10, 2, 23]


@pytest.mark.slow
def test_changed_query_applies_to_past_windows_without_mixing_incompatible_results(world):
    world.write((FIRST, 1), (FIRST, 2))
    assert world.totals() == [3]
    world.start(HOURS.replace("sum(", "max("))
    assert world.totals() == [2]
    for query, how in ((HOURS.replace("1 hour", "1 day"), {}), (HOURS, {"final": "1 min"})):
        world.start(query, **how)
        assert world.totals() == [2]
        assert "give the table another name" in world.failing()
    world.start(f"{HOURS} HAVING total > 5")
    assert world.totals() == []


@pytest.mark.slow
def test_failing_windows_do_not_block_others_and_are_remembered_after_restart(world):
    query = HOURS.replace("sum(value)", "sum(value::TINYINT)::DOUBLE")
    world.start(query)
    world.write((FIRST, 1), (FIRST + 99 * HOUR, 1000), (FIRST + 99 * HOUR, 2))
    assert world.totals() == [1]
    world.start(query)
    assert world.totals() == [1]
    assert "2026-01-05 03:00" in world.failing()
    transact(world.here, lambda change: change.delete("readings", "value = 1000"), 60)
    assert (world.totals(), world.failing()) == ([1, 2], "")


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("SELECT device, avg(value) AS mean FROM readings GROUP BY ALL", "each group has to end"),
        (HOURS.replace(" AS start", ""), "AS start"),
        (HOURS.replace("readings", "readings JOIN sites USING (device)"), "without JOIN"),
    ],
)
def test_query_that_cannot_be_stored_is_rejected_at_load_time(query, why):
    with pytest.raises(JobQueryError, match=why):
        check_queries(job_of(query))


def test_stored_query_runs_in_the_test_harness_like_any_other_query():
    kit = JobKit(job_of(HOURS))
    kit.feed("readings", [{"name": "t", "value": value, "ts": FIRST} for value in (1.0, 2.0)])
    assert kit.tables["sums"]["total"].to_pylist() == [3]
