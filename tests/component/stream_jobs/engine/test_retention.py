"""Retention waits for the jobs that need its rows, and no edit damages the results that it has frozen."""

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
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.hosting.table_watch import TableWatch
from tests.support.data.keyed_steps import FIRST, TOTALS, Totals, catch_up
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.data.retention_harness import DAY, DAY_S, RetentionHarness
from tests.support.wait import DEADLINE_S

DAILY = "SELECT device, ts::DATE AS day, sum(value) AS total FROM readings GROUP BY ALL"
RENAMED = DAILY.replace("AS total", "AS kwh")


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RetentionHarness]:
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    harness = RetentionHarness(tmp_path)
    with harness.lake:
        yield harness


@pytest.fixture(params=["stored", "keyed"])
def job(request: pytest.FixtureRequest) -> Job:
    return build_job(totals=DAILY) if request.param == "stored" else Totals().job


class TestWaiting:
    def test_new_retention_waits_until_a_job_has_read_the_history(self, harness: RetentionHarness, job: Job) -> None:
        harness.send_days(1, 99)
        register_job(harness.lake, job)
        (notice,) = harness.expire()
        assert notice.startswith("note: retention of readings waits for table totals")
        assert "deleted from 2026-04-19 12:00:00Z on" in harness.list_remarks()
        harness.run(job)
        assert (harness.list_remarks(), harness.expire()) == ("", [])
        assert (harness.count("totals"), harness.count("readings")) == (2, 1)

    def test_job_that_never_runs_is_overtaken_after_a_quarter_of_the_age(
        self, harness: RetentionHarness, job: Job
    ) -> None:
        harness.send_days(1, 99)
        register_job(harness.lake, job)
        harness.expire()
        assert harness.expire(7.9)[0].startswith("warning: retention of readings waits")
        harness.expire(0.2)
        assert harness.count("readings") == 2, "nothing ran at the deadline, so the job gets ten more minutes"
        assert "stopped waiting" in harness.expire(11 / DAY)[0]
        assert harness.count("readings") == 1
        harness.run(job)
        assert "may be incomplete" in harness.list_remarks()

    def test_backfill_that_advances_may_take_longer(
        self, harness: RetentionHarness, job: Job, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("lake.derived.evaluation.ROWS_MAX", 1)
        monkeypatch.setattr("stream_jobs.engine.steps.feeding.PART_ROWS", 1)
        harness.send(*(day * DAY for day in (1, 10, 20, 30, 40)))
        engines = harness.start(job), SqlEngine(harness.lake, harness.clock, self_check=False)
        harness.expire()
        for _ in range(3):
            for engine in engines:
                engine.step()
            assert harness.expire(7)[0].startswith("note: ")
        harness.run(job)
        harness.expire()
        assert (harness.count("totals"), harness.count("readings")) == (5, 0)

    @pytest.mark.parametrize("change", ["new row", "late row", "edit"])
    def test_stopped_table_holds_only_rows_whose_results_are_not_stored(
        self, harness: RetentionHarness, change: str
    ) -> None:
        harness.send_days(1)
        register_job(harness.lake, build_job(totals=DAILY))
        refresh(harness.lake)
        harness.send_days(1.5 if change == "late row" else 99)
        job = build_job(totals=DAILY.replace("sum(", "max(") if change == "edit" else DAILY)
        register_job(harness.lake, job)
        harness.expire()
        assert harness.count("readings") == (1 if change == "new row" else 2)
        harness.run(job)
        assert (harness.column("SELECT sum(total) FROM totals"), harness.list_remarks()) == ([2], "")

    def test_failing_query_does_not_hold_retention_for_ever(self, harness: RetentionHarness) -> None:
        job = build_job(totals=DAILY.replace("sum(value)", "sum(name::INT)"))
        for day in (1, 101, 106):
            harness.send_days(day)
            harness.run(job)
            harness.expire(5)
        assert "stopped waiting" in harness.expire(1)[0]

    def test_shortened_retention_waits_again_and_removed_one_not_at_all(self, harness: RetentionHarness) -> None:
        harness.send_days(1, 80)
        register_job(harness.lake, build_job(totals=DAILY))
        harness.expire()
        harness.expire(8)
        harness.expire(1)
        harness.ages = {"readings": 8 * DAY_S}
        assert "waits for" in harness.expire()[0]
        assert harness.count("readings") == 1
        harness.ages = {}
        assert harness.expire() == []
        assert "wait" not in harness.list_remarks()

    def test_only_the_inputs_of_a_job_wait_also_through_views(self, harness: RetentionHarness) -> None:
        harness.send_days(1)
        harness.load("doors", ts=[FIRST])
        harness.ages["doors"] = DAY_S
        register_job(harness.lake, build_job("views", "view", plain="FROM wide"))
        register_job(harness.lake, build_job(copies="FROM plain"))
        harness.expire()
        assert (harness.count("readings"), harness.count("doors")) == (1, 0)
        harness.delete("true")
        assert harness.count("readings") == 0

    def test_job_that_registers_during_a_deletion_keeps_its_rows(
        self, harness: RetentionHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        commit_expiry = RetentionEnforcer._commit_expiry

        def register_first(*arguments: object) -> int | None:
            harness.lake.close()
            with open_commits(tmp_path, clock=harness.clock) as other:
                register_job(other, build_job(totals=DAILY))
            return commit_expiry(*arguments)

        monkeypatch.setattr(RetentionEnforcer, "_commit_expiry", register_first)
        harness.send_days(1)
        harness.expire()
        harness.lake.publish()
        assert (harness.count("readings"), harness.count("totals")) == (1, 1)

    def test_step_is_not_frozen_while_its_input_backfills(
        self, harness: RetentionHarness, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("lake.derived.evaluation.ROWS_MAX", 1)
        harness.ages = {"copies": 32 * DAY_S}
        harness.send_days(1, 99)
        register_job(harness.lake, build_job(copies="SELECT ts, device, value FROM readings"))
        engine = SqlEngine(harness.lake, harness.clock)
        engine.step()
        catch_up(harness.start(job := Totals(stream="copies").job, retention_s=harness.ages))
        harness.run(job)
        assert harness.column(TOTALS) == [1, 2]

    def test_frozen_table_releases_an_input_that_gets_a_longer_retention_later(self, harness: RetentionHarness) -> None:
        harness.load("doors", ts=[FIRST])
        harness.freeze(job := build_job(times="SELECT ts FROM readings UNION ALL SELECT ts FROM doors"))
        harness.ages["doors"] = 64 * DAY_S
        harness.run(job)
        assert (harness.expire(), harness.count("doors"), harness.count("times")) == ([], 0, 3)


class TestLateJobs:
    def test_older_rows_are_reported_as_excluded_until_they_are_gone(self, harness: RetentionHarness, job: Job) -> None:
        harness.freeze()
        harness.send_days(5)
        harness.run(job)
        assert harness.count("totals") == 1
        assert harness.list_remarks().startswith("its results start at 2026-03-10 12:00:00Z; older rows are excluded")
        watch = TableWatch(harness.lake, harness.clock, None)
        watch.check()
        assert ["excluded" in notice["text"] for notice in watch.notices] == [True]
        harness.expire(5)
        harness.run(job)
        assert harness.list_remarks() == ""

    @pytest.mark.parametrize(("day", "windows"), [(68.75, 1), (69, 2)])
    def test_window_that_retention_has_cut_is_excluded(
        self, harness: RetentionHarness, day: float, windows: int
    ) -> None:
        harness.freeze()
        harness.send_days(day)
        harness.run(build_job(totals=DAILY))
        assert (harness.count("totals"), "excluded" in harness.list_remarks()) == (windows, windows == 1)

    def test_retention_of_texts_does_not_shorten_a_table_of_numbers(self, harness: RetentionHarness) -> None:
        harness.ages = {"readings_text": 32 * DAY_S}
        for day in (1, 99):
            harness.send(day * DAY, name="power")
            rows = harness.make_rows(day * DAY, name="mode", value="on")
            harness.lake.write({"readings_text": pa.Table.from_pylist(rows, BUILTIN_TABLES["readings_text"])})
        harness.expire()
        harness.run(build_job(powers="SELECT ts, power FROM wide", modes="SELECT ts, mode, power FROM wide"))
        assert (harness.count("powers"), harness.count("modes")) == (2, 1)


class TestEdits:
    def test_damaging_edits_are_refused_and_the_old_query_keeps_running(self, harness: RetentionHarness) -> None:
        harness.freeze(original := build_job(totals=DAILY))
        edits = {
            "values in total would be hidden": build_job(totals=RENAMED),
            "changed: name": build_job(totals=DAILY.replace("device,", "device, name,")),
            "other windows": build_job(totals=DAILY.replace("ts::DATE", "date_trunc('hour', ts)")),
            "cannot become a query": build_job(kind="view", totals=DAILY),
        }
        for total, (reason, edited) in enumerate(edits.items(), 2):
            with pytest.raises(StopError, match=f"{reason}.*another name"):
                register_job(harness.lake, edited)
            harness.send_days(99)
            harness.run(edited)
            assert harness.column("SELECT total FROM totals ORDER BY day") == [1, total]
            assert reason in harness.list_remarks()
        harness.run(original)
        assert harness.list_remarks() == ""

    def test_edits_are_free_while_nothing_lies_before_the_horizon(self, harness: RetentionHarness) -> None:
        harness.send_days(99)
        for job in (build_job(days=DAILY), Totals().job, build_job(days=RENAMED), Totals(key="name").job):
            harness.run(job)
        assert (harness.query("SELECT kwh, name FROM days, totals"), harness.list_remarks()) == ([(1, "t")], "")

    def test_refusal_keeps_the_readers_of_the_table_and_applies_other_edits(self, harness: RetentionHarness) -> None:
        harness.freeze(build_job(totals=DAILY, sums="SELECT sum(total) AS n FROM totals", other="SELECT 1 AS n"))
        harness.run(build_job(totals=RENAMED, sums="SELECT sum(kwh) AS n FROM totals", other="SELECT 5 AS n"))
        assert harness.query("SELECT sums.n, other.n AS other FROM sums, other") == [(2, 5)]

    def test_view_cannot_hide_the_frozen_columns_of_another_job(self, harness: RetentionHarness) -> None:
        harness.freeze(build_job("views", "view", days=DAILY), build_job(totals="FROM days"))
        harness.run(build_job("views", "view", days=RENAMED))
        assert harness.column("SELECT total FROM totals") == [1, 1]
        watch = TableWatch(harness.lake, harness.clock, "views")
        watch.check()
        assert "table totals cannot be changed" in watch.tables[0]["notes"]

    def test_table_that_was_removed_comes_back_with_its_frozen_columns(self, harness: RetentionHarness) -> None:
        harness.freeze(build_job(totals=DAILY))
        harness.run(build_job(kind="view", other="SELECT 1"))
        harness.send_days(99)
        harness.run(build_job(totals=RENAMED))
        assert harness.column("SELECT total FROM totals ORDER BY day") == [1, 2]

    def test_columns_that_are_known_only_later_pause_the_table(self, harness: RetentionHarness) -> None:
        harness.freeze(build_job(totals=DAILY))
        register_job(harness.lake, job := build_job(totals=f"FROM ({RENAMED}), prices"))
        harness.load("prices", price=[1.5])
        assert harness.column("SELECT total FROM totals") == [1, 1]
        harness.run(job)
        assert harness.column("SELECT total FROM totals") == [1, 1]
        assert "paused: its results before" in harness.list_remarks()

    def test_formula_says_from_when_it_applies(
        self, harness: RetentionHarness, caplog: pytest.LogCaptureFixture
    ) -> None:
        harness.freeze(build_job(totals=DAILY))
        harness.run(build_job(totals=f"{DAILY} -- in kWh"))
        assert harness.list_remarks() == ""
        harness.run(build_job(totals=DAILY.replace("sum(value)", "count(*) AS n, 3 * sum(value)")))
        assert harness.query("SELECT n, total FROM totals ORDER BY day") == [(None, 1), (1, 3)]
        assert harness.list_remarks().startswith("the change to its definition applies from 2026-03-12")
        assert harness.list_remarks() in caplog.text

    def test_lookup_table_says_from_when_it_applies_unless_no_frozen_result_needs_it(
        self, harness: RetentionHarness
    ) -> None:
        job = Totals(stream="priced").job
        job.sql("priced", "SELECT ts, device, value * price AS value FROM readings JOIN prices USING (device)")
        job.sql("costs", "FROM priced", stored=True)
        harness.load("prices", device=["a"], price=[1.5])
        harness.freeze(job)
        harness.lake.write({"prices": pa.table({"device": ["b"], "price": [9.0]})})
        harness.run(job)
        assert harness.list_remarks() == ""
        harness.load("prices", device=["a"], price=[2.5])
        harness.run(job)
        assert (harness.column("SELECT value FROM costs ORDER BY ts"), harness.column(TOTALS)) == ([1.5, 2.5], [1.5, 4])
        assert harness.list_remarks().count("the change to prices applies from 2026-03-12") == 2

    def test_tariff_with_times_is_reported_only_if_it_reaches_frozen_results(self, harness: RetentionHarness) -> None:
        harness.load("prices", ts=[FIRST], price=[1.5])
        harness.freeze(job := build_job(costs="SELECT ts, price FROM readings ASOF JOIN prices USING (ts)"))
        for day in (90, 0.5):
            harness.lake.write({"prices": pa.table({"ts": [FIRST + timedelta(days=day)], "price": [2.5]})})
            harness.run(job)
            assert ("the change to prices applies" in harness.list_remarks()) == (day == 0.5)

    @pytest.mark.parametrize("has_results", [True, False])
    def test_step_keeps_the_key_of_its_frozen_states(self, harness: RetentionHarness, has_results: bool) -> None:
        harness.freeze(Totals().job)
        if not has_results:
            transact(harness.lake, lambda change: change.delete("totals", "total = 1"), DEADLINE_S)
        harness.send_days(100)
        harness.run(Totals(key=("device", "name")).job)
        assert harness.column(TOTALS)[-2:] == [2, 3]
        assert "with the key (device); restore that key" in harness.list_remarks()

    def test_rerun_knows_from_when_it_applies(self, harness: RetentionHarness, tmp_path: Path) -> None:
        harness.freeze(job := Totals().job)
        rerun = Rerun(harness.lake, LocalRunner(job), "1", tmp_path / "notes", None, harness.clock)
        rerun.compute()
        assert rerun.find_frozen_ends() == {"total": harness.lake.snapshot().progress.read_progress("totals").horizon}
