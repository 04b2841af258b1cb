"""Retention waits for the jobs that need its rows, and no edit damages the results that it has frozen."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.errors import StopError
from lake.commits import open_commits
from lake.maintenance.row_expiry import RetentionEnforcer
from lake.tables.schema import BUILTIN_TABLES
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.worker.hosting.table_watch import TableWatch
from tests.support.data.keyed_steps import FIRST, TOTALS, Totals, catch_up
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.data.retention_world import DAY, DAY_S, RetentionWorld
from tests.support.wait import DEADLINE_S

DAILY = "SELECT device, ts::DATE AS day, sum(value) AS total FROM readings GROUP BY ALL"
RENAMED = DAILY.replace("AS total", "AS kwh")


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RetentionWorld]:
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    world = RetentionWorld(tmp_path)
    with world.lake:
        yield world


@pytest.fixture(params=["stored", "keyed"])
def job(request: pytest.FixtureRequest) -> Job:
    return build_job(totals=DAILY) if request.param == "stored" else Totals().job


class TestWaiting:
    def test_new_retention_waits_until_a_job_has_read_the_history(self, world: RetentionWorld, job: Job) -> None:
        world.send_days(1, 99)
        register_job(world.lake, job)
        (notice,) = world.expire()
        assert notice.startswith("note: retention of readings waits for table totals")
        assert "deleted from 2026-04-19 12:00:00Z on" in world.list_remarks()
        world.run(job)
        assert (world.list_remarks(), world.expire()) == ("", [])
        assert (world.count("totals"), world.count("readings")) == (2, 1)

    def test_job_that_never_runs_is_overtaken_after_a_quarter_of_the_age(self, world: RetentionWorld, job: Job) -> None:
        world.send_days(1, 99)
        register_job(world.lake, job)
        world.expire()
        assert world.expire(7.9)[0].startswith("warning: retention of readings waits")
        world.expire(0.2)
        assert world.count("readings") == 2, "nothing ran at the deadline, so the job gets ten more minutes"
        assert "stopped waiting" in world.expire(11 / DAY)[0]
        assert world.count("readings") == 1
        world.run(job)
        assert "may be incomplete" in world.list_remarks()

    def test_backfill_that_advances_may_take_longer(
        self, world: RetentionWorld, job: Job, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("lake.derived.evaluation.ROWS_MAX", 1)
        monkeypatch.setattr("stream_jobs.engine.steps.feeding.PART_ROWS", 1)
        world.send(*(day * DAY for day in (1, 10, 20, 30, 40)))
        engines = world.start(job), SqlEngine(world.lake, world.clock, self_check=False)
        world.expire()
        for _ in range(3):
            for engine in engines:
                engine.step()
            assert world.expire(7)[0].startswith("note: ")
        world.run(job)
        world.expire()
        assert (world.count("totals"), world.count("readings")) == (5, 0)

    @pytest.mark.parametrize("change", ["new row", "late row", "edit"])
    def test_stopped_table_holds_only_rows_whose_results_are_not_stored(
        self, world: RetentionWorld, change: str
    ) -> None:
        world.send_days(1)
        register_job(world.lake, build_job(totals=DAILY))
        refresh(world.lake)
        world.send_days(1.5 if change == "late row" else 99)
        job = build_job(totals=DAILY.replace("sum(", "max(") if change == "edit" else DAILY)
        register_job(world.lake, job)
        world.expire()
        assert world.count("readings") == (1 if change == "new row" else 2)
        world.run(job)
        assert (world.column("SELECT sum(total) FROM totals"), world.list_remarks()) == ([2], "")

    def test_failing_query_does_not_hold_retention_for_ever(self, world: RetentionWorld) -> None:
        job = build_job(totals=DAILY.replace("sum(value)", "sum(name::INT)"))
        for day in (1, 101, 106):
            world.send_days(day)
            world.run(job)
            world.expire(5)
        assert "stopped waiting" in world.expire(1)[0]

    def test_shortened_retention_waits_again_and_removed_one_not_at_all(self, world: RetentionWorld) -> None:
        world.send_days(1, 80)
        register_job(world.lake, build_job(totals=DAILY))
        world.expire()
        world.expire(8)
        world.expire(1)
        world.ages = {"readings": 8 * DAY_S}
        assert "waits for" in world.expire()[0]
        assert world.count("readings") == 1
        world.ages = {}
        assert world.expire() == []
        assert "wait" not in world.list_remarks()

    def test_only_the_inputs_of_a_job_wait_also_through_views(self, world: RetentionWorld) -> None:
        world.send_days(1)
        world.load("doors", ts=[FIRST])
        world.ages["doors"] = DAY_S
        register_job(world.lake, build_job("views", "view", plain="FROM wide"))
        register_job(world.lake, build_job(copies="FROM plain"))
        world.expire()
        assert (world.count("readings"), world.count("doors")) == (1, 0)
        world.delete("true")
        assert world.count("readings") == 0

    def test_job_that_registers_during_a_deletion_keeps_its_rows(
        self, world: RetentionWorld, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        commit_expiry = RetentionEnforcer._commit_expiry

        def register_first(*arguments: object) -> int | None:
            world.lake.close()
            with open_commits(tmp_path, clock=world.clock) as other:
                register_job(other, build_job(totals=DAILY))
            return commit_expiry(*arguments)

        monkeypatch.setattr(RetentionEnforcer, "_commit_expiry", register_first)
        world.send_days(1)
        world.expire()
        world.lake.publish()
        assert (world.count("readings"), world.count("totals")) == (1, 1)

    def test_step_is_not_frozen_while_its_input_backfills(
        self, world: RetentionWorld, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("lake.derived.evaluation.ROWS_MAX", 1)
        world.ages = {"copies": 32 * DAY_S}
        world.send_days(1, 99)
        register_job(world.lake, build_job(copies="SELECT ts, device, value FROM readings"))
        engine = SqlEngine(world.lake, world.clock)
        engine.step()
        catch_up(world.start(job := Totals(stream="copies").job, retention_s=world.ages))
        world.run(job)
        assert world.column(TOTALS) == [1, 2]

    def test_frozen_table_releases_an_input_that_gets_a_longer_retention_later(self, world: RetentionWorld) -> None:
        world.load("doors", ts=[FIRST])
        world.freeze(job := build_job(times="SELECT ts FROM readings UNION ALL SELECT ts FROM doors"))
        world.ages["doors"] = 64 * DAY_S
        world.run(job)
        assert (world.expire(), world.count("doors"), world.count("times")) == ([], 0, 3)


class TestLateJobs:
    def test_older_rows_are_reported_as_excluded_until_they_are_gone(self, world: RetentionWorld, job: Job) -> None:
        world.freeze()
        world.send_days(5)
        world.run(job)
        assert world.count("totals") == 1
        assert world.list_remarks().startswith("its results start at 2026-03-10 12:00:00Z; older rows are excluded")
        watch = TableWatch(world.lake, world.clock, None)
        watch.check()
        assert ["excluded" in notice["text"] for notice in watch.notices] == [True]
        world.expire(5)
        world.run(job)
        assert world.list_remarks() == ""

    @pytest.mark.parametrize(("day", "windows"), [(68.75, 1), (69, 2)])
    def test_window_that_retention_has_cut_is_excluded(self, world: RetentionWorld, day: float, windows: int) -> None:
        world.freeze()
        world.send_days(day)
        world.run(build_job(totals=DAILY))
        assert (world.count("totals"), "excluded" in world.list_remarks()) == (windows, windows == 1)

    def test_retention_of_texts_does_not_shorten_a_table_of_numbers(self, world: RetentionWorld) -> None:
        world.ages = {"readings_text": 32 * DAY_S}
        for day in (1, 99):
            world.send(day * DAY, name="power")
            rows = world.make_rows(day * DAY, name="mode", value="on")
            world.lake.write({"readings_text": pa.Table.from_pylist(rows, BUILTIN_TABLES["readings_text"])})
        world.expire()
        world.run(build_job(powers="SELECT ts, power FROM wide", modes="SELECT ts, mode, power FROM wide"))
        assert (world.count("powers"), world.count("modes")) == (2, 1)


class TestEdits:
    def test_damaging_edits_are_refused_and_the_old_query_keeps_running(self, world: RetentionWorld) -> None:
        world.freeze(original := build_job(totals=DAILY))
        edits = {
            "values in total would be hidden": build_job(totals=RENAMED),
            "changed: name": build_job(totals=DAILY.replace("device,", "device, name,")),
            "other windows": build_job(totals=DAILY.replace("ts::DATE", "date_trunc('hour', ts)")),
            "cannot become a query": build_job(kind="view", totals=DAILY),
        }
        for total, (reason, edited) in enumerate(edits.items(), 2):
            with pytest.raises(StopError, match=f"{reason}.*another name"):
                register_job(world.lake, edited)
            world.send_days(99)
            world.run(edited)
            assert world.column("SELECT total FROM totals ORDER BY day") == [1, total]
            assert reason in world.list_remarks()
        world.run(original)
        assert world.list_remarks() == ""

    def test_edits_are_free_while_nothing_lies_before_the_horizon(self, world: RetentionWorld) -> None:
        world.send_days(99)
        for job in (build_job(days=DAILY), Totals().job, build_job(days=RENAMED), Totals(key="name").job):
            world.run(job)
        assert (world.query("SELECT kwh, name FROM days, totals"), world.list_remarks()) == ([(1, "t")], "")

    def test_refusal_keeps_the_readers_of_the_table_and_applies_other_edits(self, world: RetentionWorld) -> None:
        world.freeze(build_job(totals=DAILY, sums="SELECT sum(total) AS n FROM totals", other="SELECT 1 AS n"))
        world.run(build_job(totals=RENAMED, sums="SELECT sum(kwh) AS n FROM totals", other="SELECT 5 AS n"))
        assert world.query("SELECT sums.n, other.n AS other FROM sums, other") == [(2, 5)]

    def test_view_cannot_hide_the_frozen_columns_of_another_job(self, world: RetentionWorld) -> None:
        world.freeze(build_job("views", "view", days=DAILY), build_job(totals="FROM days"))
        world.run(build_job("views", "view", days=RENAMED))
        assert world.column("SELECT total FROM totals") == [1, 1]
        watch = TableWatch(world.lake, world.clock, "views")
        watch.check()
        assert "table totals cannot be changed" in watch.tables[0]["notes"]

    def test_table_that_was_removed_comes_back_with_its_frozen_columns(self, world: RetentionWorld) -> None:
        world.freeze(build_job(totals=DAILY))
        world.run(build_job(kind="view", other="SELECT 1"))
        world.send_days(99)
        world.run(build_job(totals=RENAMED))
        assert world.column("SELECT total FROM totals ORDER BY day") == [1, 2]

    def test_columns_that_are_known_only_later_pause_the_table(self, world: RetentionWorld) -> None:
        world.freeze(build_job(totals=DAILY))
        register_job(world.lake, job := build_job(totals=f"FROM ({RENAMED}), prices"))
        world.load("prices", price=[1.5])
        assert world.column("SELECT total FROM totals") == [1, 1]
        world.run(job)
        assert world.column("SELECT total FROM totals") == [1, 1]
        assert "paused: its results before" in world.list_remarks()

    def test_formula_says_from_when_it_applies(self, world: RetentionWorld, caplog: pytest.LogCaptureFixture) -> None:
        world.freeze(build_job(totals=DAILY))
        world.run(build_job(totals=f"{DAILY} -- in kWh"))
        assert world.list_remarks() == ""
        world.run(build_job(totals=DAILY.replace("sum(value)", "count(*) AS n, 3 * sum(value)")))
        assert world.query("SELECT n, total FROM totals ORDER BY day") == [(None, 1), (1, 3)]
        assert world.list_remarks().startswith("the change to its definition applies from 2026-03-12")
        assert world.list_remarks() in caplog.text

    def test_lookup_table_says_from_when_it_applies_unless_no_frozen_result_needs_it(
        self, world: RetentionWorld
    ) -> None:
        job = Totals(stream="priced").job
        job.sql("priced", "SELECT ts, device, value * price AS value FROM readings JOIN prices USING (device)")
        job.sql("costs", "FROM priced", stored=True)
        world.load("prices", device=["a"], price=[1.5])
        world.freeze(job)
        world.lake.write({"prices": pa.table({"device": ["b"], "price": [9.0]})})
        world.run(job)
        assert world.list_remarks() == ""
        world.load("prices", device=["a"], price=[2.5])
        world.run(job)
        assert (world.column("SELECT value FROM costs ORDER BY ts"), world.column(TOTALS)) == ([1.5, 2.5], [1.5, 4])
        assert world.list_remarks().count("the change to prices applies from 2026-03-12") == 2

    def test_tariff_with_times_is_reported_only_if_it_reaches_frozen_results(self, world: RetentionWorld) -> None:
        world.load("prices", ts=[FIRST], price=[1.5])
        world.freeze(job := build_job(costs="SELECT ts, price FROM readings ASOF JOIN prices USING (ts)"))
        for day in (90, 0.5):
            world.lake.write({"prices": pa.table({"ts": [FIRST + timedelta(days=day)], "price": [2.5]})})
            world.run(job)
            assert ("the change to prices applies" in world.list_remarks()) == (day == 0.5)

    @pytest.mark.parametrize("has_results", [True, False])
    def test_step_keeps_the_key_of_its_frozen_states(self, world: RetentionWorld, has_results: bool) -> None:
        world.freeze(Totals().job)
        if not has_results:
            transact(world.lake, lambda change: change.delete("totals", "total = 1"), DEADLINE_S)
        world.send_days(100)
        world.run(Totals(key=("device", "name")).job)
        assert world.column(TOTALS)[-2:] == [2, 3]
        assert "with the key (device); restore that key" in world.list_remarks()

    def test_rerun_knows_from_when_it_applies(self, world: RetentionWorld, tmp_path: Path) -> None:
        world.freeze(job := Totals().job)
        rerun = Rerun(world.lake, job, "1", tmp_path / "notes", None, world.clock)
        rerun.compute()
        assert rerun.find_frozen_ends() == {"total": world.lake.snapshot().progress.read_progress("totals").horizon}
