"""Tests for queries with `final=`, whose results are written once, from the rows that arrived on time."""

import random
from collections import Counter, defaultdict
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.errors import RetryError, StopError
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.derived import evaluation
from lake.derived.status import list_warnings
from lake.snapshots.progress import Retention
from lake.tables.schema import READINGS
from lake.user_transactions.transaction import transact
from stream_jobs.engine import final_tables
from stream_jobs.engine.final_slicing import FinalSlicer
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.jobs.final_definitions import adopt_final, plan_final_table, read_final_status
from tests.support.cases import as_extended
from tests.support.data.registered_jobs import HOURLY, query

BERLIN = ZoneInfo("Europe/Berlin")
NEW_YEAR = datetime(2026, 1, 1, tzinfo=UTC)
SECOND, MINUTE, HOUR, DAY = (timedelta(seconds=seconds) for seconds in (1, 60, 3600, 86_400))
GRACE = 10 * MINUTE
DAYS = """SELECT '°' AS unit, device, time_bucket(INTERVAL 1 DAY, r.ts, 'Europe/Berlin') AS day, sum(value) AS total
    FROM readings r GROUP BY ALL -- by local days"""
BILL = "SELECT o.name, time_bucket(INTERVAL '1 hour', r.ts) AS start, sum(r.value) AS total FROM {} GROUP BY ALL"
ASOF = "readings r ASOF JOIN orders o ON o.device = r.device AND o.ts <= r.ts"


class World:
    """A lake whose log has received everything up to the time of its clock."""

    def __init__(self, lake):
        self.lake, self.clock = lake, ManualClock(datetime_to_us(NEW_YEAR))
        self.rows = defaultdict(list)
        self.retention_s = {}
        self.restart()

    @property
    def now(self):
        return us_to_datetime(self.clock.time_us())

    def restart(self):
        self.engine = SqlEngine(self.lake, self.clock, lambda _: self.now, self.retention_s, self_check=False)

    def retain(self, table):
        self.retention_s[table] = 86_400
        self.restart()

    def define(self, sql, final=GRACE, table="sums", views=()):
        job = Job(table)
        for name, text in views:
            job.sql(name, text)
        job.sql(table, sql, final=final)
        register_job(self.lake, job, self.retention_s)

    def receive(self, stream="readings", *, age=timedelta(), device="a", name="t", value=1.0):
        """Note a row that the log receives now. The lake gets it at the next `run()`."""
        row = {"ts": self.now - age, "received_at": self.now, "device": device, "name": name, "value": value}
        self.rows[stream].append(row | {"epoch": 1, "seq": 1, "row": 0})
        return row

    def wait(self, duration):
        self.clock.advance(duration.total_seconds())

    def run(self):
        """Write the received rows, run the engine until it is idle, and return how many of its steps committed."""
        if self.rows:
            self.lake.write({stream: pa.Table.from_pylist(rows, READINGS) for stream, rows in self.rows.items()})
            self.rows.clear()
        return sum(iter(self.engine.step, False))

    def status(self, table="sums"):
        snapshot = self.lake.snapshot()
        return read_final_status(snapshot, next(entry for entry in snapshot.catalog if entry.name == table))

    def query(self, sql):
        return query(self.lake, sql)


@pytest.fixture
def world(tmp_path):
    with open_commits(tmp_path, create=True) as lake:
        yield World(lake)


@pytest.fixture
def computed(monkeypatch):
    """The ranges of windows for which a query has been run."""
    ranges, compute = [], FinalSlicer.compute

    def record(self, *bounds, **options):
        ranges.append(bounds)
        return compute(self, *bounds, **options)

    monkeypatch.setattr(FinalSlicer, "compute", record)
    return ranges


def hour_of(row):
    return row["ts"].replace(minute=0, second=0, microsecond=0)


@pytest.mark.parametrize("first", [datetime(2026, 3, 28, tzinfo=UTC), datetime(2026, 10, 24, tzinfo=UTC)])
def test_daily_windows_are_written_once_across_restarts_and_daylight_saving(world, first, seed) -> None:
    chance, sums, late = random.Random(seed), defaultdict(float), 0
    world.wait(first - world.now)
    world.define(DAYS, 2 * HOUR)
    for _ in range(8):
        for _ in range(chance.randrange(10, 30)):
            age = chance.choice((0, 1, 2, 3, 30)) * HOUR
            row = world.receive(age=age, device=chance.choice("ab"), value=float(chance.randrange(99)))
            day = row["ts"].astimezone(BERLIN).replace(hour=0, minute=0)
            if world.now < (day + DAY).astimezone(UTC) + 2 * HOUR:
                sums[row["device"], day.astimezone(UTC)] += row["value"]
            else:
                late += 1
            world.wait(30 * MINUTE)
        if chance.random() < 0.4:
            world.restart()
        world.run()
    world.wait(2 * DAY)
    world.run()
    assert "sums" in world.lake.snapshot().tables, "a Delta table, which other programs read"
    assert world.query("SELECT device, day, total FROM sums") == sorted((*key, total) for key, total in sums.items())
    assert world.query("SELECT count(*) FROM sums_late") == [(late,)]


def match_all(_, orders):
    return orders


def match_recent(reading, orders):
    return [order for order in orders if reading["ts"] - HOUR <= order["ts"] <= reading["ts"] + 20 * MINUTE]


def match_last(reading, orders):
    return sorted((order for order in orders if order["ts"] <= reading["ts"]), key=lambda order: order["ts"])[-1:]


RECENT = "o.device = r.device AND o.ts BETWEEN r.ts - INTERVAL '1 hour' AND r.ts + INTERVAL '20 min'"


@pytest.mark.parametrize(
    ("tables", "match", "by_row"),
    [
        pytest.param("orders o JOIN main.readings r USING (device)", match_all, False, marks=pytest.mark.extended),
        pytest.param(f"readings r JOIN orders o ON {RECENT}", match_recent, False, marks=pytest.mark.extended),
        (f"orders o JOIN (FROM readings) r ON {RECENT}", match_recent, False),
        (ASOF, match_last, False),
        (ASOF, match_last, True),
        *as_extended(
            ("readings r JOIN orders o USING (device)", match_all, False),
            (f"orders o JOIN readings r ON {RECENT}", match_recent, True),
        ),
    ],
)
def test_join_matches_the_oracle_whether_or_not_the_job_was_down(world, tables, match, by_row, seed) -> None:
    chance, readings, orders = random.Random(seed), [], []
    sql = f"SELECT o.name, r.ts, r.value FROM {tables}" if by_row else BILL.format(tables)
    orders.append(world.receive("orders", age=DAY, name="first"))
    world.run()
    world.define(sql, table="awake")
    for number in range(60):
        age, device = chance.choice((0, 0, 8, 40, 100)) * MINUTE + number * timedelta.resolution, chance.choice("aab")
        if chance.random() < 0.4:
            orders.append(world.receive("orders", age=age, device=device, name=f"order {number}"))
        else:
            readings.append(world.receive(age=age, device=device, value=float(number)))
        world.wait(chance.choice((0, 1, 5, 10)) * MINUTE)
        if number % 12 == 0:
            world.run()
    world.define(sql, table="asleep")
    world.wait(2 * HOUR)
    world.run()

    expected, late = Counter(), 0
    for reading in readings:
        window = reading["ts"] if by_row else hour_of(reading)
        closing = (window.replace(microsecond=0) + SECOND if by_row else window + HOUR) + GRACE
        if reading["received_at"] > window + GRACE if by_row else reading["received_at"] >= closing:
            late += 1
            continue
        seen = [order for order in orders if order["device"] == reading["device"] and order["received_at"] < closing]
        for order in match(reading, seen):
            expected[order["name"], window] += reading["value"]
    assert expected
    for table in ("awake", "asleep"):
        assert world.query(f"FROM {table}") == sorted((*key, total) for key, total in expected.items())
        assert world.query(f"SELECT count(*) FROM {table}_late") == [(late,)]


def test_windows_share_a_query_after_downtime_unless_a_late_joined_row_separates_them(world, computed) -> None:
    for hour in range(24):
        world.receive("orders", name=f"order {hour}")
        if hour == 12:
            world.receive("orders", age=3 * HOUR - MINUTE, name="late")
        world.wait(30 * MINUTE)
        world.receive()
        world.wait(30 * MINUTE)
    world.wait(GRACE)
    world.define(BILL.format(ASOF))
    assert world.run() == 1
    assert len(computed) == 2
    assert world.query("SELECT start, name FROM sums") == [(NEW_YEAR + n * HOUR, f"order {n}") for n in range(24)]


def test_backfill_is_cut_into_transactions_oldest_first(world, monkeypatch) -> None:
    monkeypatch.setattr(evaluation, "ROWS_MAX", 10)
    for _ in range(40):
        world.receive()
        world.wait(30 * MINUTE)
    world.wait(GRACE)
    world.run()
    world.define(HOURLY)
    written = []
    while world.engine.step():
        written.append(world.query("SELECT start, total FROM sums"))
        assert written[-1] == [(NEW_YEAR + n * HOUR, 2.0) for n in range(len(written[-1]))]
        assert world.status().is_behind == (len(written[-1]) < 20)
    assert len(written) >= 4
    assert len(written[-1]) == 20


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT time_bucket(INTERVAL '1 hour', ts), count(*) FROM readings GROUP BY 1", [(NEW_YEAR, 2)]),
        ("SELECT date_trunc('hour', at_) AS h, sum(v) AS s FROM doubled GROUP BY ALL", [(NEW_YEAR, 6.0)]),
        ("SELECT time_bucket(INTERVAL '1 hour', ts) AS h, sum(t) AS s FROM wide GROUP BY ALL", [(NEW_YEAR, 3.0)]),
        ("SELECT a.value, b.value AS b FROM readings a JOIN readings b USING (device)", [(1, 1), (2, 1), (2, 2)]),
        *as_extended(
            ("SELECT value FROM main.readings", [(1.0,), (2.0,)]), ("SELECT total FROM hours WHERE total > 2", [(3.0,)])
        ),
    ],
)
def test_query_is_final_however_it_names_its_stream_and_window(world, sql, expected) -> None:
    world.define(sql, views=[("doubled", "SELECT ts AS at_, 2 * value AS v FROM readings"), ("hours", HOURLY)])
    for value in (1.0, 2.0):
        world.receive(value=value)
        world.wait(20 * MINUTE)
    world.wait(HOUR)
    world.receive(age=90 * MINUTE, value=4.0)
    world.run()
    assert world.status().problem == ""
    assert world.query("FROM sums") == expected
    assert world.query("SELECT value FROM sums_late") == [(4.0,)]


def test_query_over_wide_goes_on_when_the_last_row_of_a_reading_is_deleted(world) -> None:
    world.define("SELECT coalesce(t, old) AS value FROM wide")
    world.receive(name="old", value=1.0)
    world.wait(SECOND)
    world.receive(value=2.0)
    world.wait(HOUR)
    world.run()
    transact(world.lake, lambda change: change.delete("readings", "name = 'old'"), 60)
    world.receive(value=3.0)
    world.wait(HOUR)
    world.run()
    assert (world.query("FROM sums"), world.status().problem) == ([(1.0,), (2.0,), (3.0,)], "")


def test_changed_grace_applies_from_the_first_open_window(world, seed) -> None:
    chance, rows, periods = random.Random(seed), [], []
    for grace in (GRACE, 3 * HOUR, MINUTE, HOUR):
        world.define(HOURLY, grace)
        periods.append((us_to_datetime(world.status().progress.horizon), grace))
        for _ in range(40):
            rows.append(world.receive(age=chance.choice((0, 5, 50, 150)) * MINUTE))
            world.wait(7 * MINUTE)
        world.run()
    world.wait(DAY)
    world.run()

    def is_counted(row):
        grace = [grace for first, grace in periods if first <= hour_of(row)][-1]
        return row["received_at"] < hour_of(row) + HOUR + grace

    counted = Counter(hour_of(row) for row in rows if is_counted(row))
    assert world.query("SELECT start, total FROM sums") == sorted(counted.items())
    assert world.query("SELECT count(*) FROM sums_late") == [(len(rows) - counted.total(),)]


def test_changed_window_is_refused_but_another_spelling_is_not(world) -> None:
    world.define(HOURLY)
    world.receive()
    world.wait(2 * HOUR)
    world.run()
    world.define(HOURLY.replace("1 hour", "60 min"))
    with pytest.raises(StopError, match=r"other windows.*another name"):
        world.define(HOURLY.replace("1 hour", "2 hours"))


@pytest.mark.parametrize(
    ("window", "grace", "why"), [("19 hours", GRACE, "three quarters"), ("1 hour", DAY, "before their window closes")]
)
def test_window_that_retention_would_cut_is_refused(world, window, grace, why) -> None:
    world.retain("readings")
    with pytest.raises(StopError, match=why):
        world.define(HOURLY.replace("1 hour", window), grace)


def expire(world, table, before):
    """Delete rows as retention does."""
    transact(world.lake, lambda change: change.delete(table, "ts < ?", [before]), 10)
    retention = Retention(world.retention_s[table], datetime_to_us(before))
    world.lake.write({}, [world.lake.snapshot().progress.update_retention(table, retention)])


def test_range_is_marked_incomplete_if_retention_overtakes_a_stopped_job(world) -> None:
    world.retain("readings")
    world.define(HOURLY)
    world.wait(GRACE)
    world.receive()
    world.run()
    assert world.status().progress.keep_from == {"readings": datetime_to_us(NEW_YEAR)}
    world.wait(2 * DAY)
    expire(world, "readings", NEW_YEAR + 18 * HOUR)
    world.run()
    (warning,) = list_warnings(world.status().progress)
    assert warning.startswith("results from 2026-01-01 00:00:00Z to 2026-01-01 18:00:00Z may be incomplete")


def test_asof_join_keeps_the_last_row_that_retention_deletes(world) -> None:
    world.retain("orders")
    world.receive("orders", name="bolts")
    world.run()
    world.define(BILL.format(ASOF))
    world.wait(2 * DAY)
    world.run()
    kept_from = us_to_datetime(world.status().progress.keep_from["orders"])
    assert kept_from >= world.now - DAY
    expire(world, "orders", kept_from)
    world.receive(value=5.0)
    world.wait(2 * HOUR)
    world.restart()
    world.run()
    assert world.query("SELECT name, total FROM sums") == [("bolts", 5.0)]
    assert list_warnings(world.status().progress) == []


def test_table_without_results_commits_its_horizon_only_now_and_then(world, computed) -> None:
    world.define("SELECT ts FROM readings", SECOND)
    assert world.run() == 1
    for _ in range(5):
        world.wait(SECOND)
        assert world.run() == 0
    assert computed[-1][1] - computed[-1][0] == 1_000_000, "empty windows are not read again"
    world.wait(final_tables.IDLE_INTERVAL_S * SECOND)
    assert world.run() == 1


def test_failing_query_is_reported_and_skips_no_window(world) -> None:
    world.define("SELECT r.ts, s.name FROM readings r JOIN sites s USING (device)")
    world.receive()
    world.wait(DAY)
    world.run()
    assert (world.status().problem, world.status().waiting_for) == ("", ("sites",))
    world.lake.write({"sites": pa.table({"device": ["a"]})})
    world.run()
    assert "no column name" in world.status().problem
    world.lake.write({"sites": pa.table({"device": ["a"], "name": ["north"]})})
    world.wait(final_tables.RETRY_INTERVAL_S * SECOND)
    world.run()
    assert world.query("SELECT name FROM sums WHERE name IS NOT NULL") == [("north",)]
    assert world.status().problem == ""


def test_unavailable_log_is_reported(world) -> None:
    def fail(_):
        raise RetryError("no broker")

    world.define(HOURLY)
    SqlEngine(world.lake, world.clock, fail).step()
    assert world.status().problem == "waiting for the log: no broker"


def test_joined_stored_table_is_read_as_queries_see_it(world) -> None:
    job = Job("hours")
    job.sql("hours", HOURLY, stored=True)
    register_job(world.lake, job)
    world.define("SELECT r.value, h.total FROM readings r JOIN hours h USING (device)", SECOND)
    for value in (1.0, 2.0):  # The second row comes before the stored table's next refresh.
        world.receive(value=value)
        world.wait(2 * SECOND)
        world.run()
    assert world.query("FROM sums") == [(1.0, 1.0), (2.0, 3.0)]


@pytest.mark.parametrize(
    ("tables", "expected"),
    [
        ("readings r JOIN orders o USING (device)", [(NEW_YEAR + HOUR,)]),
        ("orders o JOIN readings r USING (device)", []),
    ],
)
def test_adopted_position_is_continued_only_if_the_same_stream_drives(world, tables, expected) -> None:
    world.receive("orders")
    for _ in range(2):
        world.receive()
        world.wait(HOUR)
    world.run()
    world.define(BILL.format(tables))
    snapshot = world.lake.snapshot()
    entry = next(entry for entry in snapshot.catalog if entry.name == "sums")
    progress = adopt_final(plan_final_table(snapshot, entry), entry.query, NEW_YEAR + HOUR)
    world.lake.write({}, [snapshot.progress.update_progress("sums", progress)])
    world.wait(HOUR)
    world.run()
    assert (world.query("SELECT start FROM sums") if "sums" in world.lake.snapshot().tables else []) == expected
    assert world.status().problem.startswith("paused") == (not expected)
