"""Tests for the self-check, which compares stored rows with a recomputation from more input."""

import random
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.derived import merging
from lake.derived.plan import Shift
from lake.derived.status import list_warnings, read_stored_status
from lake.snapshots.progress import Retention
from lake.tables.schema import READINGS
from stream_jobs.engine import self_check
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.cases import as_extended
from tests.support.data.registered_jobs import HOURLY, build_job, query

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


class World:
    """A lake with one stored table `t`, and its engine."""

    def __init__(self, lake, sql, **options):
        self.lake, self.clock = lake, ManualClock(datetime_to_us(NOON + timedelta(hours=1)))
        register_job(lake, build_job(t=sql))
        self.engine = SqlEngine(lake, self.clock, **options)

    def write(self, *readings):
        rows = [
            {"ts": NOON + timedelta(minutes=minute), "device": "a", "name": "t", "value": value}
            for minute, value in readings
        ]
        self.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})

    def run(self, minutes=1):
        for _ in range(minutes):
            self.clock.advance(self_check.INTERVAL_S)
            while self.engine.step():
                pass

    @property
    def status(self):
        snapshot = self.lake.snapshot()
        return read_stored_status(snapshot, snapshot.catalog[0])


@pytest.fixture
def lake(tmp_path):
    with open_commits(tmp_path, create=True) as opened:
        yield opened


@pytest.fixture
def short_reach(monkeypatch):
    """Make the planner believe that a window lasts half an hour, so that changes in the second half are missed."""
    plan_in_snapshot = merging.plan_in_snapshot

    def sabotaged(*arguments):
        plan = plan_in_snapshot(*arguments)
        return replace(plan, scans=tuple(replace(scan, reach=(Shift(0, 1_800_000_000),)) for scan in plan.scans))

    monkeypatch.setattr(merging, "plan_in_snapshot", sabotaged)


def miss_a_row(world):
    world.write((10, 1.0))
    world.run()
    world.write((45, 2.0))
    world.run(3)


@pytest.mark.usefixtures("short_reach")
def test_wrong_plan_is_replaced_by_a_full_refresh_until_the_query_is_edited(lake) -> None:
    world = World(lake, HOURLY)
    miss_a_row(world)
    assert query(lake, "SELECT total FROM t") == [(3.0,)]
    assert world.status.refresh.startswith("FULL REFRESH: the self-check found wrong results from 2026-01-01 11:55")
    assert "self-check" in list_warnings(world.status.progress)[0]
    register_job(lake, build_job(t=HOURLY.replace("sum", "min")))
    world.run()
    assert world.status.refresh.startswith("incremental")
    assert list_warnings(world.status.progress) == []


@pytest.mark.usefixtures("short_reach")
def test_wrong_plan_pauses_a_table_whose_input_has_retention(lake) -> None:
    lake.write({}, [lake.snapshot().progress.update_retention("readings", Retention(86_400))])
    world = World(lake, HOURLY)
    miss_a_row(world)
    assert world.status.problem.startswith("paused: retention deletes")
    assert "self-check" in world.status.problem


@pytest.mark.usefixtures("short_reach")
def test_self_check_can_be_turned_off(lake) -> None:
    world = World(lake, HOURLY, self_check=False)
    miss_a_row(world)
    assert query(lake, "SELECT total FROM t") == [(1.0,)]
    assert list_warnings(world.status.progress) == []


@pytest.mark.parametrize(
    "sql",
    [
        HOURLY.replace("sum", "first"),
        "SELECT ts, value, lag(value) OVER (PARTITION BY device ORDER BY ts) AS before FROM readings",
        *as_extended(HOURLY.replace("sum(value)", "arg_max(value, ts)")),
    ],
)
def test_order_dependent_query_only_gets_a_warning(lake, sql) -> None:
    world = World(lake, sql)
    world.write((1, 1.0), (2, 2.0), (2, 3.0))
    world.run(3)
    (warning,) = list_warnings(world.status.progress)
    assert "depend on the order" in warning
    assert world.status.refresh.startswith("incremental")
    assert not world.status.problem


@pytest.mark.parametrize(
    "sql",
    [
        HOURLY.replace("sum(value)", "sum(value) AS s, stddev_pop(value) FILTER (isfinite(value))"),
        *as_extended(
            "SELECT device, ts, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS step FROM readings",
            "SELECT ts::DATE AS day, count(*) AS n FROM readings GROUP BY ALL",
        ),
    ],
)
def test_right_table_gets_no_finding_while_changes_wait_for_their_refresh(lake, sql, seed, monkeypatch) -> None:
    monkeypatch.setattr(self_check, "INTERVAL_S", 25.0)  # Most checks then fall between two refreshes.
    chance, judge, judged = random.Random(seed), self_check._Comparison.judge, []
    monkeypatch.setattr(self_check._Comparison, "judge", lambda *given: judged.append(1) or judge(*given))
    world = World(lake, sql)
    world.write((-3000, float("nan")), (-3001, None))
    for _ in range(8):
        start = chance.uniform(-200, 50)
        world.write(*((start + chance.random() * 9, chance.uniform(-1e6, 1e6)) for _ in range(20)))
        world.run()
    assert len(judged) > 3
    assert list_warnings(world.status.progress) == []


def test_slow_check_delays_the_next_one_by_a_hundred_times_its_duration(lake, monkeypatch) -> None:
    world, judged = World(lake, HOURLY), []
    monkeypatch.setattr(self_check._Comparison, "judge", lambda *_: judged.append(world.clock.advance(3)))
    world.write((10, 1.0))
    world.run(5)
    assert len(judged) == 1
    world.run()
    assert len(judged) == 2


def test_right_table_with_an_array_gets_no_finding(lake) -> None:
    world = World(lake, HOURLY.replace("sum(value)", "[sum(value), NULL, 'nan'::DOUBLE]"))
    world.write((1, 0.1), (2, 0.2), (3, 0.3))  # Their sum is rounded differently in another order.
    world.run(3)
    assert list_warnings(world.status.progress) == []
    assert not world.status.problem


@pytest.mark.usefixtures("short_reach")
def test_wrong_value_in_an_array_is_found(lake) -> None:
    world = World(lake, HOURLY.replace("sum(value)", "[min(value), max(value)]"))
    miss_a_row(world)
    assert query(lake, "SELECT total FROM t") == [([1.0, 2.0],)]


@pytest.mark.usefixtures("short_reach")
def test_range_with_too_large_arrays_is_not_compared(lake, monkeypatch) -> None:
    monkeypatch.setattr(self_check, "_ARRAY_BYTES_MAX", 8)
    world = World(lake, HOURLY.replace("sum(value)", "[min(value), max(value)]"))
    miss_a_row(world)
    assert list_warnings(world.status.progress) == []
