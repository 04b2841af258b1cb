"""Tests of `readings_1h`. The expected hours are computed in plain Python from the readings that were sent."""

import math
import random
from collections import defaultdict
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import lake
from edgewater.errors import RejectError
from edgewater.protocol.time_units import us_to_datetime
from edgewater.system.clock import ManualClock
from edgewater_server.console.device_data.device_history import query_series
from lake.commits import open_commits
from lake.compaction.compaction_plan import FILES_MIN
from lake.derived import evaluation
from lake.derived.hours_definition import find_pending_hours
from lake.derived.slicing import Slicer
from lake.devices.erasure import erase_device
from lake.devices.period_deletion import DevicePeriod, delete_period
from lake.maintenance import hourly_rollup
from lake.maintenance.scheduler import Maintenance
from lake.names.checker import check_names
from lake.names.references import list_query_references, list_retention_references
from lake.refresh import device_ranges
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.aggregate import partials_from
from lake.tables.schema import STORED_HOURS
from lake.tables.staging import PositionUpdate
from lake.transaction_log.regions import EVERYTHING, Region
from lake.user_transactions.minute_switch import MinuteSwitch
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.table_status import describe_tables
from tests.support.cases import as_extended
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.registered_jobs import build_job, query, refresh
from tests.support.oracle.answers import Answer, describe_difference, to_answer

HOUR_US = 3_600_000_000
DAY_S = 86_400
NOW_US = START_US // HOUR_US * HOUR_US
COLUMNS = ["hour", "device", "name", "count", "nan_count", "sum", "min", "max", "mean"]

Reading = tuple[int, str, str, float | None]


class World:
    """A lake, its maintenance, and the list of the readings that its hours should count."""

    def __init__(self, folder: Path) -> None:
        self.clock = ManualClock(NOW_US)
        self.commits = open_commits(folder, create=True, clock=self.clock)
        self.lake = lake.Lake(self.commits)
        self.sent: list[Reading] = []
        self.restart()

    def restart(self, **retention_s: int) -> None:
        self.maintenance = Maintenance(self.commits, retention_s)

    def maintain(self) -> list[str]:
        return [*iter(self.maintenance.step, None)]

    def build(self, sent: list[Reading]) -> dict[str, pa.Table]:
        self.sent += sent
        rows = readings(len(sent))
        for name, values in zip(("ts", "device", "name", "value"), zip(*sent, strict=True), strict=True):
            kind = pa.string() if name in ("device", "name") else rows[name].type
            rows = rows.set_column(rows.column_names.index(name), name, pa.array(values, kind))
        return {"readings": rows, "readings_1m": partials_from(rows)}

    def send(self, first_hour: int, end_hour: int, device: str = "pump") -> None:
        """Commit two readings for each of the hours, which are counted from NOW_US."""
        times = range(NOW_US + first_hour * HOUR_US, NOW_US + end_hour * HOUR_US, HOUR_US // 2)
        self.commits.write(self.build([(ts, device, "flow", float(ts // 1_000_000 % 97)) for ts in times]))

    def expect(self) -> Answer:
        groups = defaultdict(list)
        for ts, device, name, value in self.sent:
            if value is not None:
                groups[ts // HOUR_US * HOUR_US, device, name].append(value)
        rows = []
        for key, values in groups.items():
            numbers = [value for value in values if not math.isnan(value)]
            summary = (sum(numbers), min(numbers), max(numbers), sum(numbers) / len(numbers)) if numbers else [None] * 4
            rows.append((*key, len(numbers), len(values) - len(numbers), *summary))
        return Answer(COLUMNS, rows)

    def check(self, snapshot: InternalSnapshot | None = None, expected: Answer | None = None) -> None:
        actual = (snapshot or self.commits.snapshot()).query("FROM readings_1h").arrow()
        assert describe_difference(to_answer(actual), expected or self.expect()) is None

    def check_stored(self) -> None:
        actual = self.lake.query(f"SELECT *, sum / count AS mean FROM {STORED_HOURS}").arrow()
        assert describe_difference(to_answer(actual), self.expect()) is None

    def check_chart(self) -> None:
        chart = query_series(self.commits.snapshot(), "pump", NOW_US / 1e6 - 50 * DAY_S - 90, NOW_US / 1e6 + 90, 60)
        values = [value for _, device, _, value in self.sent if device == "pump" and value is not None]
        (flow,) = chart["readings"]
        assert (sum(flow["count"]), sum(flow["sum"])) == (len(values), sum(values))

    def forget(self, device: str, start_us: int, end_us: int) -> None:
        self.sent = [row for row in self.sent if not (row[1] == device and start_us <= row[0] < end_us)]


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 10)
    created = World(tmp_path)
    with created.commits:
        yield created


def test_small_lake_computes_its_hours_and_stores_nothing(world: World) -> None:
    world.check()
    odd = [("a", math.nan), ("a", 2.0), ("b", math.nan), ("c", None), ("d", math.inf), ("d", -math.inf)]
    world.commits.write(world.build([(-1, "pump", name, value) for name, value in odd]))
    assert world.maintain() == []
    assert STORED_HOURS not in world.commits.snapshot().tables
    world.check()


def test_hours_are_right_during_a_backfill_that_is_restarted(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evaluation, "ROWS_MAX", 40)
    world.send(-60, 0)
    world.commits.write(world.build([(1 << 62, "pump", "flow", 1.0)]))
    world.sent.pop()  # No hour is after the year 9999.
    stored = []
    while world.maintenance.step():
        stored.append(world.commits.snapshot().rows(STORED_HOURS))
        if len(stored) == 1:
            world.send(-70, -65)
            world.send(-1, 0)
            world.check()
            world.check_chart()
            world.restart()
    assert max(after - before for before, after in zip([0, *stored], stored, strict=False)) <= 25
    world.check_stored()
    assert describe_tables(world.commits.snapshot()) == []


def test_earlier_hours_are_stored_although_a_large_newest_hour_keeps_changing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(evaluation, "ROWS_MAX", 10)
    world.send(-6, 0)
    for _ in range(12):
        world.commits.write(world.build([(NOW_US, f"meter-{device}", "flow", 1.0) for device in range(12)]))
        world.maintenance.step()

    stored = world.commits.snapshot().query(f"SELECT count(DISTINCT hour) AS hours FROM {STORED_HOURS}").dicts()
    assert stored == [{"hours": 7}]
    world.check()


def test_readers_merge_changes_until_the_hourly_refresh(world: World) -> None:
    world.send(-10, 0)
    world.maintain()
    world.send(-5, -4)
    world.send(-13, -12)  # This hour is deleted before it is stored.
    earlier, expected = world.commits.snapshot().transaction, world.expect()
    with world.lake.transaction() as change:
        change.delete("readings", "ts < ?", [us_to_datetime(NOW_US - 9 * HOUR_US)])
        change.delete("readings", "ts = ?", [us_to_datetime(NOW_US - 5 * HOUR_US)])
    world.forget("pump", 0, NOW_US - 9 * HOUR_US)
    world.forget("pump", NOW_US - 5 * HOUR_US, NOW_US - 5 * HOUR_US + 1)
    world.clock.advance(hourly_rollup.CHECK_INTERVAL_S)
    assert world.maintain() == []
    world.check()

    world.clock.advance(hourly_rollup.REFRESH_INTERVAL_S - hourly_rollup.CHECK_INTERVAL_S)
    assert "readings_1h: refreshed" in world.maintain()
    world.check_stored()
    world.check(world.commits.snapshot(earlier), expected)

    link = PositionUpdate(
        job="readings", partition=0, origin_transaction=0, offset=1, topic_id="t", last_record_crc=None, state=b""
    )
    assert world.commits.expose_uncommitted(world.build([(NOW_US - 1, "pump", "flow", 5.0)]), [link])
    world.check()


def test_refresh_runs_early_after_an_import_and_never_on_an_unchanged_lake(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.send(-10, 0)
    world.maintain()
    world.send(-100, -50)
    world.clock.advance(hourly_rollup.CHECK_INTERVAL_S)
    world.maintain()
    world.check_stored()
    monkeypatch.setattr("lake.derived.hours.plan_hours", lambda _: pytest.fail("it was refreshed"))
    world.clock.advance(2 * hourly_rollup.REFRESH_INTERVAL_S)
    world.maintain()


def test_hours_follow_readings_when_the_minutes_are_a_view(world: World) -> None:
    world.send(-10, 0)
    world.maintain()
    MinuteSwitch(world.commits).switch(to_view=True)
    world.clock.advance(hourly_rollup.CHECK_INTERVAL_S)
    assert "readings_1h: refreshed" in world.maintain()
    world.send(-5, -4)
    world.check()
    world.clock.advance(hourly_rollup.REFRESH_INTERVAL_S)
    world.maintain()
    world.check_stored()


def test_query_reads_only_the_minutes_that_have_changed(world: World) -> None:
    world.send(-10, 0)
    world.maintain()
    for file in world.commits.snapshot().files("readings_1m"):
        rows = pq.read_table(file)
        pq.write_table(rows.slice(0, 0), file)
    world.send(5, 6)
    world.check()


def test_hours_expire_with_their_minutes_and_do_not_delay_them(world: World) -> None:
    world.send(-300, -241)
    world.send(-10, 0)
    world.maintain()
    world.restart(readings_1m=10 * DAY_S)
    world.maintain()
    world.forget("pump", 0, NOW_US - 240 * HOUR_US)
    assert world.commits.snapshot().rows("readings_1m") == 20
    world.check_stored()
    # Nothing is frozen: history that is imported after the limit was lifted is counted.
    world.restart()
    world.send(-400, -390)
    world.maintain()
    world.check()


def test_chart_uses_minutes_where_hours_have_expired(world: World) -> None:
    world.send(-100, 0)
    world.restart(readings_1h=DAY_S)
    world.maintain()
    assert world.commits.snapshot().rows(STORED_HOURS) == 24
    world.check_chart()


@pytest.mark.parametrize("is_view", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_hours_with_a_longer_age_are_stored_before_their_minutes_expire(
    world: World, monkeypatch: pytest.MonkeyPatch, is_view: bool
) -> None:
    monkeypatch.setattr(evaluation, "ROWS_MAX", 120)
    world.send(-100, -30)
    world.send(-30, 0)
    if is_view:
        MinuteSwitch(world.commits).switch(to_view=True)
    world.restart(readings=DAY_S, readings_1m=DAY_S, readings_1h=30 * DAY_S)
    world.maintain()
    assert world.commits.snapshot().rows("readings_1m") == 60
    world.check_chart()

    # A late row must not replace an hour whose other minutes are gone.
    world.commits.write(world.build([(NOW_US - 50 * HOUR_US, "pump", "flow", 1.0)]))
    world.sent.pop()
    world.check()

    start = us_to_datetime(NOW_US - 80 * HOUR_US)
    delete_period(world.commits, DevicePeriod("pump", start, start + timedelta(hours=70)))
    world.forget("pump", NOW_US - 80 * HOUR_US, NOW_US - 10 * HOUR_US)
    world.check()

    delete_period(world.commits, DevicePeriod("pu*", names=("*",)))
    world.forget("pump", NOW_US - 200 * HOUR_US, NOW_US + HOUR_US)
    world.check()


def test_late_row_does_not_replace_an_hour_between_the_expiry_of_its_minutes_and_the_next_refresh(world: World) -> None:
    world.send(-100, -30)
    world.send(-10, 0)
    world.restart(readings_1m=DAY_S, readings_1h=30 * DAY_S)
    assert any("expired" in description for description in iter(world.maintenance.step, None))
    world.commits.write(world.build([(NOW_US - 50 * HOUR_US, "pump", "flow", 1.0)]))
    world.sent.pop()
    world.check()


def test_hours_whose_readings_have_expired_stay_visible_right_after_a_switch_to_the_view(world: World) -> None:
    world.send(-100, -30)
    world.send(-10, 0)
    world.restart(readings=5 * DAY_S, readings_1m=5 * DAY_S, readings_1h=30 * DAY_S)
    world.maintain()
    world.clock.advance(4 * DAY_S)
    # The tables expire one after the other, so the readings are ahead of the minutes.
    assert any(description.startswith("readings: 1 file") for description in iter(world.maintenance.step, None))
    MinuteSwitch(world.commits).switch(to_view=True)
    world.check()


def test_switch_to_the_view_waits_until_the_hours_of_expired_minutes_are_stored(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 1000)
    world.send(-100, -30)
    world.send(-10, 0)
    world.restart(readings=DAY_S)
    world.maintain()
    monkeypatch.setattr(evaluation, "ROWS_MAX", 120)
    world.restart(readings=DAY_S, readings_1m=DAY_S, readings_1h=30 * DAY_S)
    assert "earlier ones follow" in (world.maintenance.step() or "")
    with pytest.raises(RejectError, match="hours of its expired minutes are not all stored"):
        MinuteSwitch(world.commits).switch(to_view=True)
    world.maintain()
    MinuteSwitch(world.commits).switch(to_view=True)
    world.restart(readings=DAY_S, readings_1m=DAY_S, readings_1h=30 * DAY_S)
    world.maintain()
    world.check()


def test_hours_last_as_long_as_the_readings_when_the_minutes_are_a_view(world: World) -> None:
    world.send(-400, -250)
    world.send(-100, 0)
    MinuteSwitch(world.commits).switch(to_view=True)
    world.maintain()
    world.restart(readings=10 * DAY_S, readings_1m=DAY_S)
    world.maintain()
    world.forget("pump", 0, NOW_US - 240 * HOUR_US)
    assert world.commits.snapshot().rows("readings_1m") == 200
    world.check()


def test_stored_query_sees_only_the_hours_that_still_have_their_minutes(world: World) -> None:
    world.send(-100, -30)
    world.send(-10, 0)
    world.restart(readings_1m=DAY_S, readings_1h=30 * DAY_S)
    world.maintain()
    hours = "SELECT hour, device, count FROM readings_1h"
    register_job(world.commits, build_job(copied=hours))
    register_job(world.commits, build_job("viewer", "view", shown=hours))
    refresh(world.commits)
    assert query(world.commits, "SELECT (SELECT count(*) FROM copied), (SELECT count(*) FROM shown)") == [(10, 80)]


def test_failing_refresh_delays_retention_by_a_quarter_of_the_age(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any) -> None:
        raise RejectError("out of memory")

    monkeypatch.setattr(evaluation, "evaluate_parts", fail)
    world.send(-40, -31)
    world.send(-29, -25)
    world.restart(readings_1m=DAY_S, readings_1h=30 * DAY_S)
    with pytest.raises(RejectError, match=r"readings_1h cannot be refreshed.*out of memory"):
        world.maintain()
    world.maintain()
    assert world.commits.snapshot().rows("readings_1m") == 8


def test_erasure_removes_stored_hours_and_users_cannot_change_them(world: World) -> None:
    world.send(-10, 0)
    world.send(-10, 0, "gone")
    world.maintain()
    erase_device(world.commits, "gone", world.clock)
    world.forget("gone", 0, NOW_US)
    world.check_stored()
    with world.lake.transaction() as change:
        with pytest.raises(RejectError, match="Edgewater's own"):
            change.append(STORED_HOURS, pa.table({"count": [1]}))
        with pytest.raises(RejectError, match="Edgewater's own"):
            change.delete(STORED_HOURS, "device = 'pump'")


@pytest.mark.parametrize("kind", ["table", "view", "stored"])
def test_users_table_takes_the_name(world: World, kind: str) -> None:
    world.send(-10, 0)
    world.maintain()
    if kind == "table":
        with world.lake.transaction() as change:
            change.append("readings_1h", pa.table({"n": [20]}))
    else:
        register_job(world.commits, build_job("mine", kind, readings_1h="SELECT count(*) AS n FROM readings"))
    register_job(world.commits, build_job("reader", doubled="SELECT 2 * n AS n FROM readings_1h"))
    refresh(world.commits)
    assert world.lake.query("FROM readings_1h").dicts() == [{"n": 20}]
    assert query(world.commits, "FROM doubled") == [(40,)]
    world.check_chart()


def test_age_of_a_users_table_does_not_keep_the_hours(world: World) -> None:
    world.send(-100, -50)
    with world.lake.transaction() as change:
        change.append("readings_1h", readings(1))
    world.maintain()
    world.restart(readings_1m=DAY_S, readings_1h=30 * DAY_S)
    world.maintain()
    assert world.commits.snapshot().rows(STORED_HOURS) == 0


def test_jobs_and_settings_can_name_the_view(world: World) -> None:
    daily = "SELECT time_bucket(INTERVAL 24 HOUR, hour) AS day, device, sum(count) AS n FROM readings_1h GROUP BY ALL"
    register_job(world.commits, build_job(daily=daily))
    register_job(world.commits, build_job("viewer", "view", total="SELECT sum(count) AS n FROM readings_1h"))
    world.send(-10, 0)
    world.maintain()
    world.send(-5, -4)
    refresh(world.commits)
    snapshot = world.commits.snapshot()
    assert query(world.commits, "SELECT sum(n) FROM daily") == query(world.commits, "FROM total") == [(22,)]
    assert "incremental by device and day" in describe_tables(snapshot)[0].status.refresh
    references = [*list_retention_references("retention", ["readings_1h"]), *list_query_references("rule", daily)]
    assert check_names(snapshot, references) == []


@pytest.mark.parametrize("range_rows", [8, *as_extended(device_ranges.RANGE_ROWS_MAX)])
def test_hours_equal_a_recomputation_after_random_operations(
    world: World, seed: int, monkeypatch: pytest.MonkeyPatch, range_rows: int
) -> None:
    monkeypatch.setattr(device_ranges, "RANGE_ROWS_MAX", range_rows)
    monkeypatch.setattr(evaluation, "ROWS_MAX", 30)
    rng = random.Random(seed)
    values = [1.0, 2.5, -7.0, math.nan, math.inf, None]
    for _ in range(60):
        device, start_us = rng.choice(("pump", "fan")), NOW_US - rng.randrange(100 * HOUR_US)
        match rng.randrange(7):
            case 0 | 1:
                times = [start_us + rng.randrange(8 * HOUR_US) for _ in range(15)]
                world.commits.write(world.build([(ts, device, rng.choice("ab"), rng.choice(values)) for ts in times]))
            case 2:
                end_us = start_us + rng.randrange(5 * HOUR_US)
                delete_period(world.commits, DevicePeriod(device, us_to_datetime(start_us), us_to_datetime(end_us)))
                world.forget(device, start_us, end_us)
            case 3:
                world.restart()
            case 4:
                MinuteSwitch(world.commits).switch(to_view=rng.random() < 0.5)
            case _:
                world.clock.advance(rng.choice((1, 300, 3600)))
                world.maintenance.step()
        world.check()
    world.restart()
    world.maintain()
    world.check_stored()


def test_refresh_that_loses_the_race_for_the_lease_is_tried_again_at_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.send(-20, 0)
    with monkeypatch.context() as patch:
        patch.setattr(world.commits.coordinator, "try_acquire_lease", lambda: False)
        world.maintain()
    assert STORED_HOURS not in world.commits.snapshot().tables
    world.maintain()
    world.check_stored()


METERS = [f"meter-{number:02}" for number in range(12)]


@pytest.fixture(params=["table", "view"])
def fleet(world: World, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> World:
    """Return a world whose only hours, which are two days old, take four ranges of devices."""
    monkeypatch.setattr(device_ranges, "RANGE_ROWS_MAX", 6)
    times = NOW_US - 50 * HOUR_US, NOW_US - 49 * HOUR_US
    world.commits.write(world.build([(ts, meter, "flow", 1.0) for meter in METERS for ts in times]))
    MinuteSwitch(world.commits).switch(to_view=request.param == "view")
    return world


def store_one_range(world: World) -> None:
    assert any("a range of devices" in description for description in iter(world.maintenance.step, None))


def test_hours_are_pending_until_their_last_range_and_files_are_merged_in_between(fleet: World) -> None:
    store_one_range(fleet)
    assert 0 < fleet.commits.snapshot().rows(STORED_HOURS) <= 6
    for _ in range(FILES_MIN):
        fleet.send(-50, -49)

    merges = fleet.maintenance.report.merges
    store_one_range(fleet)
    assert fleet.maintenance.report.merges > merges
    assert find_pending_hours(fleet.commits.snapshot()) == EVERYTHING
    fleet.check()


def test_changes_to_a_range_that_is_stored_already_are_not_lost(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    store_one_range(fleet)
    between, expected = fleet.commits.snapshot().transaction, fleet.expect()
    fleet.send(-50, -49, METERS[0])
    delete_period(fleet.commits, DevicePeriod(METERS[1], us_to_datetime(NOW_US - 49 * HOUR_US)))
    fleet.forget(METERS[1], NOW_US - 49 * HOUR_US, NOW_US)
    fleet.maintain()
    fleet.check()
    fleet.check(fleet.commits.snapshot(between), expected)

    # The next refresh replaces rows, and each range must leave those of the others.
    monkeypatch.setattr(device_ranges, "RANGE_ROWS_MAX", 20)
    fleet.commits.write(fleet.build([(NOW_US - 50 * HOUR_US, meter, "flow", 2.0) for meter in METERS]))
    fleet.clock.advance(hourly_rollup.REFRESH_INTERVAL_S)
    store_one_range(fleet)
    fleet.check()
    fleet.maintain()
    fleet.check_stored()


def test_retention_waits_for_all_ranges_although_the_process_is_killed_between_them(fleet: World) -> None:
    for ranges in (1, 2, 3):
        fleet.restart(readings=DAY_S, readings_1m=DAY_S, readings_1h=30 * DAY_S)
        for _ in range(ranges):
            store_one_range(fleet)
        assert fleet.commits.snapshot().rows("readings_1m") == 24
        fleet.check()

    fleet.restart(readings=DAY_S, readings_1m=DAY_S, readings_1h=30 * DAY_S)
    fleet.maintain()
    assert fleet.commits.snapshot().rows("readings_1m") == 0
    fleet.check_stored()
    fleet.check()


def test_hour_that_fails_in_one_range_stays_pending(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    select = Slicer.select

    def fail_for_first_hour(slicer: Slicer, region: Region) -> str:
        if any(span.start <= NOW_US - 50 * HOUR_US < span.end for span in region):
            raise RejectError("out of memory")
        return select(slicer, region)

    store_one_range(fleet)
    with monkeypatch.context() as patch:
        patch.setattr(Slicer, "select", fail_for_first_hour)
        store_one_range(fleet)
    with pytest.raises(RejectError, match="out of memory"):
        fleet.maintain()
    fleet.check()

    fleet.clock.advance(hourly_rollup.REFRESH_INTERVAL_S)
    fleet.maintain()
    fleet.check_stored()
