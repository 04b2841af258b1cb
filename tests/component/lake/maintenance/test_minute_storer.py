"""A worker's maintenance stores the minutes of a new lake when they are needed, and loses none."""

import math
import shutil
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.errors import RejectError, RetryError
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance
from lake.user_transactions.minute_switch import MinuteSwitch
from lake.user_transactions.new_lake import open_worker_lake
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.engine.stopped_tables import predict_stopped_tables
from stream_jobs.engine.table_status import describe_tables
from tests.support.data.keyed_steps import catch_up
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.minutes import assert_minutes_match_readings, ingest
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.faults.lake_keeper import run_maintenance

DAY_S = 86_400
DAY_US = DAY_S * 1_000_000
DAYS = 100
LONGER_MINUTES = {"readings": 30 * DAY_S, "readings_1m": 365 * DAY_S}
SAME_AGES = {"readings": 40 * DAY_S, "readings_1m": 40 * DAY_S}
TOTALS = "SELECT date_trunc('{}', minute) AS start, sum(count)::BIGINT AS n FROM readings_1m GROUP BY ALL"


class Site:
    """A worker's lake. `START_US` was `DAYS` days ago."""

    def __init__(self, folder: Path) -> None:
        self.clock = ManualClock(START_US + DAYS * DAY_US)
        self.commits = open_worker_lake(folder, clock=self.clock)
        self.lake = lake.Lake(self.commits)
        self._seq = 0

    def send(self, day: float, count: int = 1, step_s: float = 60, device: str = "pi4") -> None:
        self._seq += 1
        rows = readings(count, seq=self._seq, names=["a"], device=device)
        times_us = [START_US + round(day * DAY_US + row * step_s * 1e6) for row in range(count)]
        ingest(self.lake, rows.set_column(0, "ts", pa.array(times_us, rows["ts"].type)))

    def send_history(self) -> None:
        """Send ten files of ten days each, with a reading at each day's half."""
        for first_day in range(0, DAYS, 10):
            self.send(first_day + 0.5, 10, DAY_S)

    def start_worker(self, ages_s: dict[str, int] | None = None) -> Maintenance:
        return Maintenance(self.commits, ages_s, stores_minutes=True)

    def maintain(self, ages_s: dict[str, int] | None = None) -> list[str]:
        return run_maintenance(self.start_worker(ages_s))

    def run(self, job: Job, ages_s: dict[str, int]) -> None:
        register_job(self.commits, job, ages_s)
        refresh(self.commits, self.clock.time_us(), ages_s)
        catch_up(StepEngine(self.commits, self.clock, LocalRunner(job), retention_s=ages_s))

    @property
    def has_view(self) -> bool:
        return self.commits.snapshot().minutes_are_view

    def count(self, table: str = "readings_1m", column: str = "count") -> int:
        sql = f"SELECT coalesce(sum({column}), 0)::BIGINT AS n FROM {table}"
        return self.commits.snapshot(merged=False).query(sql).dicts()[0]["n"]

    def count_readings(self) -> int:
        return self.count("readings", "1")

    def list_minute_files(self) -> list[Path]:
        return list(Path(self.commits.location).glob("tables/readings_1m/*-*-[0-9]*.parquet"))

    def list_problems(self) -> list[str]:
        tables = [table.to_json(self.clock.time_us()) for table in describe_tables(self.commits.snapshot())]
        return [text for table in tables for text in (table["problem"], *table["warnings"]) if text]


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", math.inf)
    site = Site(tmp_path / "lake")
    with site.commits:
        yield site


@pytest.fixture
def small_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each file of `send_history()` a step of the rebuild."""
    monkeypatch.setattr("lake.staging.table_migration.ROWS_MAX", 10)
    monkeypatch.setattr("lake.user_transactions.minute_rebuild.ROWS_MAX", 10)


@pytest.fixture
def no_merges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.maintenance.scheduler.choose_files_to_merge", lambda *_: ())


def set_free_bytes(monkeypatch: pytest.MonkeyPatch, free_bytes: int) -> None:
    usage = shutil.disk_usage("/")._replace(free=free_bytes)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)


def step_until(maintenance: Maintenance, text: str) -> None:
    assert any(text in step for step in iter(maintenance.step, None)), f"no step says {text!r}"


class TestRetention:
    @pytest.mark.parametrize("ages_s", [LONGER_MINUTES, {"readings": 30 * DAY_S}])
    def test_retention_that_is_added_after_months_loses_no_minute(self, site: Site, ages_s: dict[str, int]) -> None:
        site.send_history()
        site.commits.check_retention(ages_s)

        steps = site.maintain(ages_s)

        assert sum("stored from now on, because retention" in step for step in steps) == 1
        assert (site.has_view, site.count(), site.count_readings()) == (False, DAYS, 30)
        assert not site.commits.examine(deep=True).findings

    def test_lake_without_readings_gets_the_table(self, site: Site) -> None:
        site.maintain(LONGER_MINUTES)
        site.send(99)

        assert not site.has_view
        assert_minutes_match_readings(site.lake)

    @pytest.mark.parametrize(("ages_s", "count"), [({}, DAYS), (SAME_AGES, 40)])
    def test_view_stays_if_minutes_do_not_outlive_readings(
        self, site: Site, ages_s: dict[str, int], count: int
    ) -> None:
        site.send_history()
        site.maintain(ages_s)
        assert (site.has_view, site.count()) == (True, count)

    def test_worker_whose_ages_may_be_stale_does_not_switch(self, site: Site) -> None:
        site.send_history()
        run_maintenance(Maintenance(site.commits, LONGER_MINUTES, stores_minutes=True, has_valid_ages=lambda: False))
        assert site.has_view

    def test_readings_stay_until_the_switch_is_published(self, site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
        site.send_history()
        rebuild = MinuteSwitch(site.commits).begin_rebuild(site.commits.snapshot())
        rebuild.catch_up()
        site.commits.commit(rebuild)
        monkeypatch.setattr(site.commits.coordinator, "apply", lambda: 0)

        assert site.start_worker(LONGER_MINUTES)._context.read_ages()["readings"] == 365 * DAY_S


class TestWithoutRoom:
    def test_readings_are_kept_and_reported_until_there_is_room(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.send_history()
        maintenance = site.start_worker({"readings": 30 * DAY_S, "readings_1m": 80 * DAY_S})
        set_free_bytes(monkeypatch, 1000)
        run_maintenance(maintenance)

        (notice,) = maintenance.report.failures
        assert notice["level"] == "warning"
        assert "readings are kept beyond their retention" in notice["text"]
        assert (site.has_view, site.count_readings()) == (True, 80)
        with pytest.raises(RejectError, match="cannot stay a view: retention deletes readings after"):
            MinuteSwitch(site.commits).switch(to_view=True)

        set_free_bytes(monkeypatch, 2000)
        site.clock.advance(60)
        run_maintenance(maintenance)

        assert (maintenance.report.failures, site.count(), site.count_readings()) == ([], 80, 30)

    @pytest.mark.usefixtures("small_groups", "no_merges")
    def test_rebuild_frees_its_files_when_the_disk_fills(self, site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
        site.send_history()
        maintenance = site.start_worker(LONGER_MINUTES)
        step_until(maintenance, "more follow")
        assert site.list_minute_files()

        set_free_bytes(monkeypatch, 0)
        run_maintenance(maintenance)

        assert (site.list_minute_files(), len(maintenance.report.failures), site.count_readings()) == ([], 1, DAYS)

    def test_failure_is_reported_and_tried_again_later(self, site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
        def fail(*_: object) -> None:
            raise RetryError("the disk is broken")

        site.send_history()
        maintenance = site.start_worker(LONGER_MINUTES)
        with monkeypatch.context() as patch:
            patch.setattr("lake.user_transactions.minute_rebuild.write_parts", fail)
            with pytest.raises(RetryError):
                run_maintenance(maintenance)
            run_maintenance(maintenance)
        assert "the disk is broken" in maintenance.report.failures[0]["text"]
        assert site.count_readings() == DAYS

        site.clock.advance(120)
        run_maintenance(maintenance)

        assert (site.has_view, site.count(), maintenance.report.failures) == (False, DAYS, [])


class TestDensity:
    @pytest.fixture(autouse=True)
    def _store_the_hours_of_small_lakes(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("lake.maintenance.hourly_rollup.SOURCE_ROWS_MIN", 1)

    @pytest.mark.parametrize(
        ("fast_readings", "slow_devices", "is_dense"),
        [(239, 0, False), (240, 0, True), (600, 3, True), (600, 4, False)],
    )
    def test_minutes_are_stored_from_four_readings_a_minute_in_the_whole_fleet(
        self, site: Site, fast_readings: int, slow_devices: int, is_dense: bool
    ) -> None:
        site.send(99, fast_readings, step_s=1)  # An hour begins 13 minutes earlier.
        for number in range(slow_devices):
            site.send(99, 40, device=f"slow-{number}")

        site.maintain()

        assert site.has_view != is_dense
        assert_minutes_match_readings(site.lake)

    def test_readings_that_become_dense_are_noticed(self, site: Site) -> None:
        site.send(99, 10)
        maintenance = site.start_worker()
        run_maintenance(maintenance)
        site.send(99.5, 600, step_s=1)

        site.clock.advance(3600)

        step_until(maintenance, "because readings are dense")

    def test_chosen_view_stands_and_other_maintenance_never_switches(self, site: Site) -> None:
        site.send(99, 600, step_s=1)
        site.lake.maintain()
        assert site.has_view

        MinuteSwitch(site.commits).switch(to_view=True)
        site.maintain()

        assert site.has_view
        with pytest.raises(RejectError, match="same age"):
            site.start_worker(LONGER_MINUTES)

    def test_view_that_is_chosen_during_a_rebuild_stands(self, site: Site) -> None:
        site.send(99, 600, step_s=1)
        switch = MinuteSwitch(site.commits)
        rebuild = switch.begin_rebuild(site.commits.snapshot())

        switch.switch(to_view=True)

        with pytest.raises(RetryError):
            switch.finish_rebuild(rebuild)
        assert (site.has_view, site.list_minute_files()) == (True, [])


@pytest.mark.usefixtures("small_groups")
class TestLongRebuild:
    def test_it_rests_and_lets_writers_and_merges_continue(self, site: Site) -> None:
        site.send_history()
        maintenance = site.start_worker({"readings": 200 * DAY_S})
        steps: list[str] = []
        rests: list[None] = []

        while site.has_view:
            assert len(steps) < 100, steps
            for _ in range(4):
                site.send(99)
            rests.clear()
            steps.append(maintenance.step(lambda: rests.append(None)) or "")
            assert rests or "more follow" not in steps[-1]

        first = next(index for index, step in enumerate(steps) if "more follow" in step)
        assert any("merged into" in step for step in steps[first:])
        assert site.count() == DAYS + 4 * len(steps)
        assert_minutes_match_readings(site.lake)

    @pytest.mark.usefixtures("no_merges")
    def test_other_leaders_neither_repeat_nor_abort_it(self, site: Site) -> None:
        site.send_history()
        first = site.start_worker(LONGER_MINUTES)
        step_until(first, "more follow")

        with open_commits(site.commits.location, clock=site.clock) as other:
            second = Maintenance(other, LONGER_MINUTES, stores_minutes=True)
            for _ in range(7):  # That is longer than a staging id usually lasts.
                site.commits.close()
                site.clock.advance(600)
                assert not any("minutes" in step for step in run_maintenance(second))
                other.close()
                step_until(first, "more follow")
        step_until(first, "stored from now on")

        assert site.count() == DAYS

    @pytest.mark.usefixtures("no_merges")
    def test_another_worker_takes_over_when_the_claim_lapses(self, site: Site) -> None:
        site.send_history()
        stalled = site.start_worker(LONGER_MINUTES)
        step_until(stalled, "more follow")
        abandoned = site.list_minute_files()

        site.clock.advance(1000)
        second = site.start_worker(LONGER_MINUTES)
        step_until(second, "more follow")
        assert not any("minutes" in step for step in run_maintenance(stalled))
        run_maintenance(second)

        assert (site.has_view, site.count()) == (False, DAYS)
        assert not any(path.exists() for path in abandoned)


class TestJobs:
    def test_queries_of_minutes_go_by_the_age_of_minutes_before_the_switch(
        self, site: Site, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        site.send_history()
        job = build_job(days=TOTALS.format("day"), months=TOTALS.format("month"))
        site.run(job, LONGER_MINUTES)  # Maintenance has not recorded the ages yet.
        snapshot = site.commits.snapshot()
        assert predict_stopped_tables(snapshot, snapshot.catalog, LONGER_MINUTES) == []
        with monkeypatch.context() as patch:
            set_free_bytes(patch, 0)
            site.maintain(LONGER_MINUTES)

        site.send(1)
        site.run(job, {})
        assert (site.has_view, site.count("days", "n"), site.count("months", "n")) == (True, DAYS + 1, DAYS + 1)

        site.maintain(LONGER_MINUTES)
        site.send(2)
        site.run(job, {})
        assert (site.has_view, site.count("days", "n"), site.count("months", "n")) == (False, DAYS + 2, DAYS + 2)
        assert site.list_problems() == []

    def test_reader_of_the_former_view_does_not_hold_up_the_readings(self, site: Site) -> None:
        site.send_history()
        site.run(build_job(days=TOTALS.format("day")), {})
        maintenance = site.start_worker(LONGER_MINUTES)

        run_maintenance(maintenance)

        assert site.count_readings() == 30

    def test_frozen_results_and_hours_stay(self, site: Site) -> None:
        job = build_job(days=TOTALS.format("day"))

        @job.step(stream="readings_1m", table="running", key="device", state={"n": 0})
        def count(row, state):
            state["n"] += row["count"]
            return dict(state)

        def read_results() -> list[object]:
            snapshot = site.commits.snapshot()
            return [
                snapshot.query(f"FROM {table} ORDER BY ALL").dicts() for table in ("days", "running", "readings_1h")
            ]

        site.send_history()
        hours = {"readings_1h": 3650 * DAY_S}
        site.run(job, SAME_AGES | hours)
        site.maintain(SAME_AGES | hours)
        before = read_results()
        assert (site.has_view, site.count(), [*map(len, before)]) == (True, 40, [DAYS] * 3)

        step_until(maintenance := site.start_worker(LONGER_MINUTES | hours), "stored from now on")
        assert read_results() == before
        site.run(job, LONGER_MINUTES | hours)
        run_maintenance(maintenance)

        assert read_results() == before
        assert site.list_problems() == []
