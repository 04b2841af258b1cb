"""The table of a query with `stored=True` must equal the result of running that query on demand."""

import random
import re
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from edgewater import Job
from edgewater.errors import FencedError, RejectError
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.derived.status import list_warnings, read_stored_status
from lake.maintenance.scheduler import Maintenance
from lake.query.connection_cache import close_cached_databases
from lake.query.engine import QueryLimits
from lake.refresh.stored_tables import EngineContext, StoredTable
from lake.stores import paths
from lake.tables.schema import READINGS
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine, build_refresh_limits
from tests.support.cases import as_extended

HOURS = "SELECT time_bucket(INTERVAL '1 hour', ts) AS start, sum(value) AS total FROM readings GROUP BY ALL"
USAGE = "SELECT ts AS start, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS total FROM readings"
FIRST = datetime(2026, 1, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)


class World:
    """A lake at the time FIRST, with an engine and the job `sums`."""

    def __init__(self, path):
        self.clock = ManualClock(round(FIRST.timestamp() * 1e6))
        self.lake = open_commits(path, create=True, clock=self.clock)
        self.retention_s = {}

    def start(self, query=HOURS, limits=QueryLimits(), **more):  # noqa: B008 - immutable
        job = Job("sums")
        for table, text in {"sums": query, **more}.items():
            job.sql(table, text, stored=True)
        register_job(self.lake, job)
        self.engine = SqlEngine(self.lake, self.clock, limits=limits)

    def write(self, *readings, **more):
        rows = [{"ts": ts, "value": value, "device": "a", **more} for ts, value in readings]
        self.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})

    def refresh(self):
        self.clock.advance(60)
        while self.engine.step():
            pass

    def expire(self):
        maintenance = Maintenance(self.lake, self.retention_s)
        while maintenance.step():
            pass

    def read(self, *, merged):
        return self.lake.snapshot(merged=merged).query("FROM sums ORDER BY start").arrow()["total"].to_pylist()

    def totals(self):
        self.refresh()
        return self.read(merged=False)

    def status(self, table="sums"):
        snapshot = self.lake.snapshot()
        return read_stored_status(snapshot, next(entry for entry in snapshot.catalog if entry.name == table))


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    world = World(tmp_path)
    with world.lake:
        yield world


@pytest.mark.parametrize(
    ("window", "first"),
    [
        ("INTERVAL 1 DAY, r.ts, 'Europe/Berlin'", datetime(2026, 10, 24, tzinfo=UTC)),
        *as_extended(
            ("'1 month', ts, 'Europe/Berlin'", datetime(2026, 3, 29, tzinfo=UTC)),
            ("INTERVAL '8 h', ts, INTERVAL '6 h'", FIRST),
        ),
    ],
)
def test_delta_table_matches_the_query_despite_late_rows_and_restarts(
    world, tmp_path, monkeypatch, window, first, seed
):
    monkeypatch.setattr("lake.derived.evaluation.ROWS_MAX", 8)
    query = f"""SELECT device, time_bucket({window}) AS start, sum(value) AS total, count(*) AS n FROM readings r
        GROUP BY ALL HAVING n <> 3"""
    chance = random.Random(seed)
    world.start(query)
    for _ in range(8):
        times = [first + chance.randrange(90) * HOUR - chance.choice((0, 0, 0, 999)) * HOUR for _ in range(9)]
        values = chance.choices([*range(40), None, float("nan")], k=9)
        world.write(*zip(times, values, strict=True), device=chance.choice("ab"))
        world.clock.advance(chance.choice((1, 60)))
        world.engine.step()
        if chance.random() < 0.4:
            world.start(query)
    world.refresh()

    def plain(rows):
        return sorted((row["device"], row["start"], str(row["total"]), row["n"]) for row in rows.to_pylist())

    files = DeltaTable(tmp_path / paths.table_folder("sums")).file_uris()
    assert plain(pq.read_table(files)) == plain(world.lake.snapshot().query(query).arrow())
    assert (world.status().problem, world.status().is_behind) == ("", False)


@pytest.mark.parametrize("query", [HOURS, "SELECT ts AS start, flow AS total FROM wide"], ids=["empty", "failing"])
def test_first_readings_just_after_the_first_refresh_are_stored_within_seconds(world, query):
    world.start(query)
    world.refresh()
    world.write((FIRST, 1), name="flow")

    world.clock.advance(5)
    while world.engine.step():
        pass

    assert world.read(merged=False) == [1]


def test_results_are_written_once_a_minute_and_only_for_changes_but_queries_are_current(world):
    world.start()
    world.write((FIRST, 1))
    assert world.totals() == [1]
    world.write((FIRST, 2))
    world.write((FIRST, 50), (FIRST + HOUR, 50), unset_clock="boot")
    assert not world.engine.step()
    assert (world.read(merged=False), world.read(merged=True), world.status().is_behind) == ([1], [3], True)
    assert world.lake.snapshot().scan("sums")["total"].to_pylist() == [3]
    assert world.totals() == [3]
    before = world.lake.snapshot().transaction
    world.start()
    assert world.totals() == [3]
    assert world.lake.snapshot().transaction == before


def test_results_that_stay_the_same_are_not_rewritten(world):
    world.start(HOURS.replace("sum(", "max("))
    world.write((FIRST, 5))
    world.refresh()
    files = world.lake.snapshot().files("sums")
    world.write((FIRST, 1))
    assert world.totals() == [5]
    assert world.lake.snapshot().files("sums") == files


def test_second_engine_that_refreshes_the_same_snapshot_is_fenced(world):
    world.start()
    world.write((FIRST, 1))
    snapshot = world.lake.snapshot(merged=False)
    stale = StoredTable(EngineContext(world.lake, world.clock, {}, QueryLimits()), snapshot.catalog[0])
    world.refresh()
    with pytest.raises(FencedError):
        stale.run(snapshot)
    assert world.totals() == [1]


def test_late_row_does_not_overwrite_a_window_whose_rows_have_expired(world):
    world.retention_s = {"readings": 8 * 3600}
    world.write((FIRST - 9 * HOUR, 10))
    world.write((FIRST, 20))
    world.expire()
    assert world.lake.snapshot().rows("readings") == 1
    world.start()
    world.write((FIRST - 5 * HOUR, 5))
    assert world.totals() == [5, 20]
    world.clock.advance(4 * 3600)
    world.expire()
    assert world.lake.snapshot().rows("readings") == 2, "retention waits for the horizon"
    world.refresh()
    world.expire()
    assert world.lake.snapshot().rows("readings") == 1
    world.write((FIRST - 5 * HOUR, 1), (FIRST, 3))
    assert world.read(merged=True) == world.totals() == [5, 23]
    assert ["frozen by retention" in warning for warning in list_warnings(world.status().progress)] == [True]


def test_retention_that_overtakes_lag_also_marks_the_later_results_whose_neighbors_it_deleted(world):
    world.retention_s["readings"] = 86_400
    world.start(USAGE)
    world.write((FIRST, 1))
    world.expire()
    world.refresh()
    world.write((FIRST + HOUR, 2))
    world.write((FIRST + 50 * HOUR, 4), (FIRST + 55 * HOUR, 8))
    for hours in (53, 6, 1):
        world.clock.advance(hours * 3600)
        world.expire()
    assert world.totals() == [None, None, 4]
    assert " to 2026-01-03 02:00:00Z may be incomplete" in list_warnings(world.status().progress)[0]


def test_retention_that_overtakes_a_stopped_engine_marks_the_results_incomplete(world):
    world.start()
    world.retention_s = {"readings": 8 * 3600}
    world.write((FIRST, 1))
    assert world.totals() == [1]
    world.write((FIRST, 2))
    for hours in (9, 2, 1):
        world.clock.advance(hours * 3600)
        world.expire()
    assert world.read(merged=True) == world.totals() == [1]
    assert "may be incomplete" in list_warnings(world.status().progress)[0]


def test_lag_reaches_a_row_that_retention_has_deleted(world):
    world.start(USAGE)
    world.retention_s = {"readings": 8 * 3600}
    world.write((FIRST - HOUR, 90), (FIRST, 100))
    for _ in range(3):
        world.expire()
        world.clock.advance(5 * 3600)
        world.refresh()
    world.expire()
    assert world.lake.snapshot().rows("readings") == 0
    world.write((FIRST + 15 * HOUR, 130))
    assert world.read(merged=True) == world.totals() == [None, 10, 30]


def test_new_version_of_the_macros_recomputes_the_results_that_are_not_frozen(world, monkeypatch, request):
    earlier_macro = """CREATE MACRO resample(rows, every, max_gap := NULL) AS TABLE
        SELECT device, name, ts, -value AS value FROM query_table(rows)"""
    world.retention_s = {"readings": 8 * 3600}
    close_cached_databases()  # An instance keeps its macros.
    request.addfinalizer(close_cached_databases)
    with monkeypatch.context() as earlier:
        earlier.setattr("lake.derived.plan.list_macro_versions", lambda _: ())
        earlier.setattr("lake.query.instance_setup.MACROS", [earlier_macro])
        world.start("SELECT ts AS start, value AS total FROM resample(readings, '1 min', max_gap := '1 min')")
        for value in (1, 2, 3):
            world.write((FIRST + (value - 1) * 5 * HOUR, value))
            world.expire()
            world.clock.advance(5 * 3600)
            world.refresh()
        assert world.read(merged=False) == [-1, -2, -3]

    close_cached_databases()
    world.write((FIRST + 15 * HOUR, 4))
    assert world.totals() == [-1, -2, 3, 4]
    assert not world.status().problem


def test_changed_query_applies_to_the_past_without_mixing_results(world):
    world.start()
    world.write((FIRST, 1), (FIRST + HOUR, 2))
    assert world.totals() == [1, 2]
    for query, expected in (
        (HOURS.replace("1 hour", "1 day"), [3]),
        (HOURS.replace("AS start", "AS hour, min(ts) AS start").replace("sum(", "max("), [1, 2]),
        (f"{HOURS} HAVING total > 1", [2]),
    ):
        world.start(query)
        assert world.read(merged=True) == world.totals() == expected
    assert world.lake.snapshot().query("FROM sums").columns == ["start", "total"]


def test_failing_windows_do_not_block_others_and_are_remembered_after_restart(world):
    query = HOURS.replace("sum(value)", "sum(value::TINYINT)")
    world.start(query)
    world.write((FIRST, 1), (FIRST + 99 * HOUR, 1000), (FIRST + 99 * HOUR, 2))
    assert world.totals() == [1]
    world.start(query)
    assert world.totals() == [1]
    with pytest.raises(RejectError, match="table sums fails: results from 2026-01-05 03:00"):
        world.read(merged=True)
    assert "results from 2026-01-05 03:00" in world.status().problem
    transact(world.lake, lambda change: change.delete("readings", "value = 1000"), 60)
    assert (world.totals(), world.status().problem) == ([1, 2], "")


@pytest.mark.parametrize(
    ("expression", "limits", "why"),
    [
        ("sum(i + value)", build_refresh_limits(timeout_s=2), r"took longer than 2 s.*\(refresh_timeout_s in"),
        (
            "len(list(i + value))",
            build_refresh_limits(memory_bytes=64_000_000),
            r"needs more.*\(refresh_memory_bytes_max in",
        ),
    ],
)
def test_query_that_exceeds_a_limit_stops_only_its_own_table(world, expression, limits, why):
    world.start(limits=limits, a_runaway=f"SELECT {expression} AS n FROM readings, range(1_000_000_000_000) t(i)")
    world.write((FIRST, 1))
    assert world.totals() == [1]
    assert re.fullmatch(rf"the query {why} \[worker\]\)", world.status("a_runaway").problem)


def test_table_over_the_view_latest_follows_new_and_late_rows(world):
    world.write((FIRST - 2 * HOUR, 1.0))
    world.start("SELECT ts AS start, value AS total FROM latest")
    assert world.totals() == [1.0]
    world.write((FIRST - HOUR, 2.0), (FIRST - 3 * HOUR, 3.0))
    assert world.totals() == [2.0]


def test_query_over_wide_goes_on_when_the_last_row_of_a_renamed_reading_has_expired(world):
    world.retention_s["readings"] = 86_400
    world.start("SELECT ts AS start, coalesce(temperature, temp) AS total FROM wide")
    world.write((FIRST, 1), name="temp", epoch=1, seq=1, row=0, received_at=FIRST)
    world.write((FIRST + 40 * HOUR, 2), name="temperature", epoch=1, seq=1, row=0)
    world.expire()
    assert world.totals() == [1, 2]
    world.clock.advance(60 * 3600)
    world.refresh()
    world.expire()
    assert world.lake.snapshot().distinct_values("readings") == ["temperature"]
    world.write((FIRST + 60 * HOUR, 3), name="temperature", epoch=1, seq=1, row=0)
    assert world.read(merged=True) == world.totals() == [1, 2, 3]
    assert world.status().problem == ""
