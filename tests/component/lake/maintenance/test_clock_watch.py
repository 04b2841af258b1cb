"""Retention, snapshots and jobs wait after a jump of the clock, and recover from times that a wrong clock stored."""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater.system.clock import read_utc
from lake.commits import open_commits
from lake.devices.tombstones import TOMBSTONES_POSITION, build_tombstone_update, decode_tombstones
from lake.maintenance.clock_watch import confirm_clock
from lake.transaction_log.clock_jumps import ClockHistory
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.watermark import WatermarkTracker
from tests.support.cases import as_extended
from tests.support.data.data_files import list_data_files
from tests.support.data.keyed_steps import TOTALS, Totals, table_of
from tests.support.data.registered_jobs import HOURLY, build_job
from tests.support.data.retention_harness import DAY_S, RetentionHarness
from tests.support.wait import DEADLINE_S

HOUR_S = 3600
YEAR_S = 365 * DAY_S
HOURLY_TOTALS = "SELECT total FROM hourly ORDER BY start"
CHANGES = "SELECT ts, device, value - lag(value) OVER (PARTITION BY device ORDER BY ts) AS change FROM readings"


class ClockHarness(RetentionHarness):
    def restart(self, after_s: float = 0) -> None:
        """Open the lake again, from a checkpoint."""
        self.lake.coordinator.write_checkpoint()
        self.lake.close()
        self.clock.jump(after_s)
        self.lake = open_commits(self._folder, clock=self.clock)

    def send_now(self, value: float = 1.0) -> None:
        """Append a reading with the clock's time, and its minute."""
        now = read_utc(self.clock)
        rows = table_of(self.make_rows(0, ts=now, received_at=now, value=value))
        transact(self.lake, lambda change: change.append("readings", rows), DEADLINE_S)

    def close_windows(self) -> None:
        tracker = WatermarkTracker(self.lake, lambda: Mock(partition_count=lambda _: 0), self.clock)
        engine = SqlEngine(self.lake, self.clock, tracker.get_watermark, self_check=False)
        assert any(not engine.step() for _ in range(20)), "the engine does not come to rest"

    @contextmanager
    def trust_wrong_clock(self) -> Iterator[None]:
        """Run a year ahead without noticing it, as earlier releases did, and return two hours later."""
        with patch.object(ClockHistory, "observe", lambda _, now_us, **__: ClockHistory(now_us)):
            self.restart(YEAR_S)
            yield

            store = self.lake.snapshot().progress
            for table in self.ages:
                unchecked = replace(store.read_retention(table), is_clock_checked=False)
                self.lake.write({}, [store.update_retention(table, unchecked)])
            self.restart(2 * HOUR_S - YEAR_S)


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ClockHarness]:
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", math.inf)
    monkeypatch.setattr("lake.commits.NEAR", None)  # Its thread would release the lease when the clock moves.
    harness = ClockHarness(tmp_path)
    yield harness
    harness.lake.close()


class TestJump:
    @pytest.mark.parametrize("is_running", [True, False])
    def test_retention_waits_across_writes_and_restarts_until_the_clock_is_confirmed(self, harness, is_running) -> None:
        harness.send_days(1, 99)
        jump = harness.clock.jump if is_running else harness.restart
        jump(YEAR_S)
        harness.send_now()
        harness.restart()

        (notice,) = harness.expire()
        assert notice.startswith("warning: the clock jumped, or nothing ran, from 2026-04-11 12:00:00Z to 2027-04-11")
        assert notice.endswith("edgewater lake maintain --confirm-clock")
        assert harness.count("readings") == 2

        confirm_clock(harness.lake)
        assert (harness.expire(), harness.count("readings")) == ([], 1)

    def test_jump_is_only_a_note_without_retention(self, harness) -> None:
        harness.ages = {}
        harness.send_days(99)
        harness.restart(YEAR_S)
        assert [notice[:5] for notice in harness.expire()] == ["note:"]

    def test_idle_lake_expires_rows_and_has_no_jump_after_a_restart(self, harness) -> None:
        harness.send_days(70, 99)
        for _ in range(5):
            harness.expire(after_days=3)

        harness.restart()
        assert (harness.expire(), harness.count("readings")) == ([], 1)

    def test_weekly_maintenance_expires_rows_a_week_late_and_deletes_their_files(self, harness, tmp_path) -> None:
        harness.send_days(70, 99)
        counts = []
        for _ in range(4):
            harness.restart(7 * DAY_S)
            harness.expire()
            counts.append(harness.count("readings"))

        assert counts == [2, 1, 1, 1]
        assert len(list_data_files(tmp_path / "tables/readings")) == 1

    def test_snapshots_keep_their_hour_across_a_jump_and_its_return(self, harness, tmp_path) -> None:
        harness.send_days(99)
        before = harness.lake.snapshot().transaction
        harness.delete("true")
        for step_s in (YEAR_S, -YEAR_S):
            harness.restart(step_s)
            harness.send_days(99)
            harness.delete("true")
            harness.expire()
            assert len(harness.lake.snapshot(before).query("FROM readings").dicts()) == 1

        harness.restart(2 * HOUR_S)
        assert harness.expire() == []
        assert not list_data_files(tmp_path / "tables/readings")
        with pytest.raises(RejectError, match="not kept"):
            harness.lake.snapshot(before)

    @pytest.mark.parametrize("totals", [[1], [1, 2]], ids=["idle", "open window"])
    def test_final_table_shows_its_wait_until_the_clock_is_synchronized(self, harness, capsys, totals) -> None:
        def list_jobs() -> str:
            with patch("stream_jobs.cli.job_catalog.open_selected_commits", return_value=harness.lake):
                assert main(["jobs", "list"]) == 0
            return capsys.readouterr().out

        register_job(harness.lake, build_job(kind="final", hourly=HOURLY))
        harness.send_now(1)
        harness.clock.advance(2 * HOUR_S)
        harness.close_windows()
        for value in totals[1:]:
            harness.send_now(value)

        harness.restart(7 * DAY_S + 2 * HOUR_S)
        harness.close_windows()
        assert harness.column(HOURLY_TOTALS) == [1]
        assert " 7 d " in list_jobs()
        assert "hourly: its windows wait" in list_jobs()

        harness.clock.synchronized = True
        harness.close_windows()
        assert harness.column(HOURLY_TOTALS) == totals
        assert " none " in list_jobs()
        assert "wait" not in list_jobs()

        harness.ages = {}
        assert [notice[:5] for notice in harness.expire()] == ["note:"]

        harness.clock.synchronized = False
        harness.close_windows()
        assert harness.column(HOURLY_TOTALS) == totals

    def test_retention_waits_although_the_clock_is_synchronized(self, harness) -> None:
        harness.send_days(99)
        harness.clock.synchronized = True
        harness.restart(YEAR_S)

        (notice,) = harness.expire()
        assert "retention and log trimming leave out" in notice
        assert harness.count("readings") == 1

    def test_watermark_ignores_a_reading_from_before_the_clock_was_corrected(self, harness) -> None:
        def synchronize() -> bool:
            harness.clock.jump(-YEAR_S)
            return True

        harness.send_now()
        harness.clock.jump(YEAR_S)
        tracker = WatermarkTracker(harness.lake, lambda: Mock(partition_count=lambda _: 0), harness.clock)
        with patch.object(harness.clock, "is_synchronized", synchronize):
            assert tracker.get_watermark(harness.lake.snapshot()) <= read_utc(harness.clock)

    def test_final_window_stays_open(self, harness) -> None:
        register_job(harness.lake, build_job(kind="final", hourly=HOURLY))
        harness.send_now()
        harness.clock.jump(YEAR_S)
        harness.close_windows()

        harness.clock.jump(-YEAR_S)
        harness.send_now()
        harness.clock.advance(2 * HOUR_S)
        harness.close_windows()
        assert harness.column(HOURLY_TOTALS) == [2]


class TestFutureTimes:
    def test_hours_keep_their_results_and_count_new_rows(self, harness) -> None:
        harness.ages = {"readings_1m": 90 * DAY_S, "readings_1h": 10 * YEAR_S}
        harness.send_now(1)
        with harness.trust_wrong_clock():
            harness.expire()
            harness.send_now(9)

        harness.send_now(2)
        harness.clock.advance(DAY_S)
        harness.expire()
        assert harness.column("SELECT sum FROM readings_1h ORDER BY hour") == [1, 2, 9]

    def test_stored_tables_and_steps_continue_from_their_frozen_results(self, harness) -> None:
        jobs = build_job(hourly=HOURLY, daily=HOURLY.replace("1 hour", "1 day"), changes=CHANGES), Totals().job
        harness.send_now(1)
        with harness.trust_wrong_clock():
            for job in jobs:
                harness.run(job)
            harness.expire()
        assert harness.count("readings") == 0

        harness.send_now(5)
        for _ in range(2):
            for job in jobs:
                harness.run(job)
            harness.expire()

        assert harness.column(HOURLY_TOTALS) == [1, 5]
        assert harness.column("SELECT change FROM changes ORDER BY ts") == [None, 4]
        assert harness.column(TOTALS) == [1, 6]
        assert harness.column("SELECT total FROM daily") == [1]
        assert harness.list_remarks().count("older rows are excluded") == 1
        assert "2027" not in harness.list_remarks()

    def test_final_table_continues_and_writes_no_window_twice(self, harness) -> None:
        register_job(harness.lake, build_job(kind="final", hourly=HOURLY))
        harness.send_now(1)
        with harness.trust_wrong_clock():
            harness.send_now(9)
            harness.clock.advance(2 * HOUR_S)
            harness.close_windows()
        harness.close_windows()

        harness.send_now(2)
        for wait_s in (2 * HOUR_S, 2 * YEAR_S):
            harness.clock.advance(wait_s)
            confirm_clock(harness.lake)
            harness.close_windows()
            assert harness.column(HOURLY_TOTALS) == [1, 2, 9]

        harness.send_now(3)
        harness.clock.advance(2 * HOUR_S)
        harness.close_windows()
        assert harness.column(HOURLY_TOTALS) == [1, 2, 9, 3]

    def test_erasure_time_returns_with_the_clock(self, harness) -> None:
        harness.send_days(99)
        harness.clock.jump(YEAR_S)
        harness.lake.write({}, [build_tombstone_update(harness.lake, "b", harness.clock.time_us())])

        harness.clock.jump(-YEAR_S)
        assert harness.expire() == []
        assert decode_tombstones(harness.lake.read_position(*TOMBSTONES_POSITION).state) == {
            "b": harness.clock.time_us()
        }

    @pytest.mark.parametrize("behind_days", [40, *as_extended(30, 20_000)])
    def test_clock_that_is_behind_lowers_nothing(self, harness, behind_days) -> None:
        jobs = build_job(hourly=HOURLY), Totals().job
        harness.freeze(*jobs)
        harness.lake.write({}, [build_tombstone_update(harness.lake, "b", harness.clock.time_us())])

        def read_times() -> list[object]:
            store = harness.lake.snapshot().progress
            horizons = [progress.horizon for progress in store.list_progress().values()]
            return [store.read_retention("readings"), store.read_state(*TOMBSTONES_POSITION), *horizons]

        before = read_times()
        harness.restart(-behind_days * DAY_S)
        assert "the clock went back" in harness.expire()[0]
        for job in jobs:
            harness.run(job)
        assert read_times() == before

        harness.restart(behind_days * DAY_S)
        assert harness.expire() == []

    def test_rows_keep_a_real_cutoff_even_if_a_clock_that_is_behind_is_confirmed(self, harness) -> None:
        harness.send_days(1, 70)
        harness.expire()
        before = harness.lake.snapshot().progress.read_retention("readings")

        harness.restart(-YEAR_S)
        confirm_clock(harness.lake)
        assert "readings has expired up to 2026-03-10 12:00:00Z, which is in the future" in harness.expire()[0]
        assert harness.lake.snapshot().progress.read_retention("readings") == before
