"""`readings_1m` as a view over `readings`, and the switches. The query oracle has random queries of the view."""

import math
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable

import lake
from edgewater import Job
from edgewater.cli.main import main
from edgewater.errors import RejectError, RetryError
from edgewater.protocol.time_units import us_to_datetime
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.devices.erasure import erase_device
from lake.devices.period_deletion import DevicePeriod, delete_period
from lake.doctor.minute_advice import advise_on_minutes
from lake.maintenance.scheduler import Maintenance
from lake.snapshot import unwrap_snapshot
from lake.tables.aggregate import partials_from
from lake.tables.staging import PreparedTransaction
from lake.user_transactions.minute_rebuild import MinuteRebuild
from lake.user_transactions.minute_switch import MinuteSwitch
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.worker.reporting.view_watch import ViewWatch
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.minutes import (
    assert_minutes_match_readings,
    ingest,
    list_minutes,
    open_lake_with_expired_readings,
)

MINUTE_US = 60_000_000
DAY_US = 1440 * MINUTE_US
YEAR_S = 365 * 86_400
SAME_AGES = {"readings": 3600, "readings_1m": 3600}


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", math.inf)
    return ManualClock(START_US + 10 * MINUTE_US)


@pytest.fixture
def here(tmp_path: Path, clock: ManualClock) -> Iterator[lake.Lake]:
    """A lake with one reading a minute for ten minutes."""
    with lake.open(tmp_path / "lake", create=True, clock=clock) as here:
        ingest(here, readings(10, names=["a"], step_us=MINUTE_US))
        yield here


def switch(here: lake.Lake, kind: str) -> int | None:
    return MinuteSwitch(here._commits).switch(to_view=kind == "view")


def at_times(*times_us: int | None, seq: int = 9) -> pa.Table:
    rows = readings(len(times_us), seq=seq, names=["a"])
    return rows.set_column(0, "ts", pa.array(times_us, rows["ts"].type))


def count_plain_rows(here: lake.Lake) -> int:
    return sum(DeltaTable(f"{here.location}/tables/readings_1m").get_add_actions().column("num_records").to_pylist())


def write_as_older_release(here: lake.Lake, rows: pa.Table) -> None:
    commits = here._commits
    commits.commit(commits._stager._stage({"readings": rows, "readings_1m": partials_from(rows)}, (), None))
    commits.publish()


def test_view_stores_nothing_and_the_rebuilt_table_has_what_was_written_meanwhile(here: lake.Lake) -> None:
    assert switch(here, "table") is None
    assert switch(here, "view")
    assert switch(here, "view") is None
    ingest(here, readings(3, seq=2, names=["a"], values=[math.nan, None, math.inf]))
    with here.transaction() as transaction:
        transaction.delete("readings", "value = 4")
        transaction.append("readings", readings(2, seq=3, device="other"))
    assert count_plain_rows(here) == 0
    assert_minutes_match_readings(lake.open(here.location))
    assert switch(here, "table")
    ingest(here, readings(1, seq=4, device="later"))
    assert count_plain_rows(here) == 9 + 2 + 1
    assert_minutes_match_readings(here)


def test_view_puts_extreme_times_into_the_same_minutes_as_the_table(here: lake.Lake) -> None:
    ingest(here, at_times(-(1 << 63), 1 - (1 << 63), -MINUTE_US - 1, -1, None, (1 << 63) - 2, (1 << 63) - 1))
    sql = "SELECT epoch_us(minute), count, sum FROM readings_1m ORDER BY ALL"
    stored = here.query(sql).dicts()
    switch(here, "view")
    assert here.query(sql).dicts() == stored


@pytest.mark.parametrize("is_evolved", [False, True])
def test_filters_on_the_view_skip_the_files_of_other_times_and_devices(here: lake.Lake, is_evolved: bool) -> None:
    switch(here, "view")
    ingest(here, at_times(START_US + DAY_US))
    other = readings(1, device="other")
    ingest(here, other.append_column("added", pa.array([1])) if is_evolved else other)
    for path in map(Path, here.snapshot().files("readings")[:2]):
        content = path.read_bytes()
        footer = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
        path.write_bytes(content[:4] + b"\xff" * (footer - 4) + content[footer:])
    end = us_to_datetime(START_US + 60 * MINUTE_US)
    sql = "SELECT sum(sum) AS total FROM readings_1m WHERE device = 'pi4'"
    assert here.query(f"{sql} AND minute < ?", [end]).dicts() == [{"total": 45}]
    assert (
        len(
            unwrap_snapshot(here.snapshot())
            .relation("readings_1m", [("device", "=", "pi4"), ("minute", "<", end)])
            .files
        )
        == 1
    )
    with pytest.raises(RejectError):
        here.query(sql)


def test_earlier_snapshots_are_read_as_they_were(here: lake.Lake) -> None:
    lone = here.commit({"readings_1m": partials_from(at_times(START_US - DAY_US))})
    with here.transaction() as transaction:
        transaction.delete("readings_1m", "minute < ?", [us_to_datetime(START_US - MINUTE_US)])
    numbers = [lone, switch(here, "view"), switch(here, "table"), switch(here, "view")]
    snapshots = [unwrap_snapshot(here.snapshot(number)) for number in numbers]
    assert [snapshot.minutes_are_view for snapshot in snapshots] == [False, True, False, True]
    assert [snapshot.scan("readings_1m").num_rows for snapshot in snapshots] == [11, 10, 10, 10]


class TestRefusals:
    @pytest.mark.parametrize("ages_s", [{"readings": YEAR_S}, {"readings": YEAR_S, "readings_1m": 2 * YEAR_S}])
    def test_retention_that_keeps_minutes_longer_excludes_the_view(
        self, here: lake.Lake, ages_s: dict[str, int]
    ) -> None:
        here.maintain(ages_s)
        with pytest.raises(RejectError, match="keeps their minutes longer; give readings and readings_1m the same age"):
            switch(here, "view")
        here.maintain(SAME_AGES)
        assert switch(here, "view")
        with pytest.raises(RejectError, match="edgewater lake minutes table"):
            here.maintain(ages_s)

    def test_running_maintenance_does_not_expire_the_readings_of_a_new_view(
        self, here: lake.Lake, clock: ManualClock
    ) -> None:
        maintenance = Maintenance(here._commits, {"readings": 3600})
        switch(here, "view")
        clock.advance(7200)
        with pytest.raises(RejectError, match="same age"):
            list(iter(maintenance.step, None))
        list(iter(maintenance.step, None))
        assert len(list_minutes(here)) == 10

    def test_minutes_of_expired_readings_exclude_the_view_until_they_expire_too(self, tmp_path: Path) -> None:
        with open_lake_with_expired_readings(tmp_path) as here:
            here.maintain()
            with pytest.raises(RejectError, match=r"count 13 readings that readings no longer has, .* device pi4"):
                switch(here, "view")
            here.maintain(SAME_AGES)
            assert switch(here, "view")

    def test_retention_that_is_recorded_during_the_check_is_noticed(
        self, here: lake.Lake, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def record_retention(*_: object) -> str:
            here.maintain({"readings": YEAR_S})
            return ""

        monkeypatch.setattr("lake.user_transactions.minute_switch._find_lone_minutes", record_retention)
        with pytest.raises(RejectError, match="same age"):
            switch(here, "view")

    def test_view_cannot_be_changed_by_itself(self, here: lake.Lake) -> None:
        switch(here, "view")
        minutes = partials_from(readings(1))

        def delete_only_readings(transaction: lake.Transaction) -> None:
            transaction.delete("readings", "true")
            transaction.append("readings_1m", minutes.slice(0, 0))

        for change in (
            lambda: here.commit({"readings_1m": minutes}),
            lambda: here.transact(lambda transaction: transaction.append("readings_1m", minutes)),
            lambda: here.transact(lambda transaction: transaction.delete("readings_1m", "true")),
            lambda: here.transact(delete_only_readings),
        ):
            with pytest.raises(RejectError, match="readings_1m is a view over readings"):
                change()


class TestOtherWriters:
    def test_commit_that_left_out_the_minutes_is_prepared_again_after_the_rebuild(
        self, here: lake.Lake, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def switch_and_commit(prepared: PreparedTransaction) -> int:
            switch(here, "table")
            return commit(prepared)

        switch(here, "view")
        with lake.open(here.location) as writer:
            commit = writer._commits.commit
            monkeypatch.setattr(writer._commits, "commit", switch_and_commit)
            ingest(writer, readings(1, device="other"))
        here._commits.publish()
        assert count_plain_rows(here) == 11

    @pytest.mark.parametrize(("before", "after"), [("view", "table"), ("table", "view")])
    def test_transaction_that_spans_a_switch_is_planned_again(self, here: lake.Lake, before: str, after: str) -> None:
        switch(here, before)
        with here.transaction() as transaction:
            transaction.delete("readings", "value < 3")
            switch(here, after)
        assert len(list_minutes(here)) == 7
        assert count_plain_rows(here) == (7 if after == "table" else 0)

    def test_rebuild_follows_appends_and_deletions_that_overtake_it(
        self, here: lake.Lake, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        switch(here, "view")
        catch_up = MinuteRebuild.catch_up
        changes = [
            lambda: write_as_older_release(here, readings(3, seq=3)),
            lambda: here.transact(lambda transaction: transaction.delete("readings", "value = 7")),
            lambda: ingest(here, readings(2, seq=2, values=[None, None])),
        ]

        def catch_up_and_change(rebuild: MinuteRebuild) -> bool:
            is_ready = catch_up(rebuild)
            if changes:
                changes.pop()()
            return is_ready

        monkeypatch.setattr(MinuteRebuild, "catch_up", catch_up_and_change)
        switch(here, "table")
        assert not changes
        assert_minutes_match_readings(here)

    def test_round_that_fails_does_not_let_an_outdated_rebuild_commit(
        self, here: lake.Lake, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        switch(here, "view")
        switcher = MinuteSwitch(here._commits)
        rebuild = switcher.begin_rebuild(here._commits.snapshot())
        rebuild.catch_up()
        ingest(here, readings(3, seq=2))

        def fail(*_: object) -> None:
            raise RetryError("the disk is busy")

        with monkeypatch.context() as patch:
            patch.setattr("lake.user_transactions.minute_rebuild.write_parts", fail)
            with pytest.raises(RetryError):
                here._commits.commit(rebuild)
        here._commits.commit(rebuild)
        here._commits.publish()

        assert not here._commits.snapshot().minutes_are_view
        assert_minutes_match_readings(here)

    def test_files_of_an_older_release_are_ignored_reported_and_removed(self, here: lake.Lake) -> None:
        switch(here, "view")
        write_as_older_release(here, readings(1, device="old"))
        assert [count for count, _ in list_minutes(here)] == [1] * 11
        assert "an older release has written 1 file" in advise_on_minutes(unwrap_snapshot(here.snapshot()), START_US)
        assert switch(here, "view")
        assert (count_plain_rows(here), unwrap_snapshot(here.snapshot()).minutes_are_view) == (0, True)

    def test_period_deletion_and_erasure_reach_the_view(self, here: lake.Lake, clock: ManualClock) -> None:
        switch(here, "view")
        start = us_to_datetime(START_US)
        delete_period(here._commits, DevicePeriod("pi4", start, start + timedelta(seconds=90)))
        write_as_older_release(here, readings(1, device="old"))
        erase_device(here._commits, "old", clock)
        assert [mean for _, mean in list_minutes(here)] == [*range(2, 10)]
        assert count_plain_rows(here) == 0


def test_stored_query_over_the_view_follows_late_rows_and_survives_retention(
    here: lake.Lake, clock: ManualClock
) -> None:
    job = Job("copy")
    job.sql("totals", "SELECT minute, device, sum FROM readings_1m", stored=True)
    register_job(here._commits, job)
    engine = SqlEngine(here._commits, clock)

    def read_total(*, merged: bool) -> float:
        return here._commits.snapshot(merged=merged).query("SELECT sum(sum) AS total FROM totals").dicts()[0]["total"]

    def refresh() -> float:
        clock.advance(60)
        while engine.step():
            pass
        return read_total(merged=False)

    switch(here, "view")
    assert refresh() == 45
    ingest(here, at_times(START_US + 1, START_US + 2))  # The minute starts 20 s earlier.
    assert (read_total(merged=True), refresh()) == (46, 46)
    clock.advance(7200)
    here.maintain(SAME_AGES)
    assert list_minutes(here) == []
    switch(here, "table")
    assert refresh() == 46


class TestAdvice:
    @pytest.fixture(autouse=True)
    def _advise_on_small_lakes(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("lake.doctor.minute_advice.SAVED_BYTES_MIN", 1000)

    @pytest.mark.parametrize("reason", ["small", "dense", "retention", "older minutes"])
    def test_view_is_not_recommended(self, here: lake.Lake, monkeypatch: pytest.MonkeyPatch, reason: str) -> None:
        assert advise_on_minutes(unwrap_snapshot(here.snapshot()), START_US)
        if reason == "small":
            monkeypatch.setattr("lake.doctor.minute_advice.SAVED_BYTES_MIN", 1_000_000)
        elif reason == "dense":
            ingest(here, readings(30, seq=2, names=["a"]))
        elif reason == "retention":
            here.maintain({"readings": YEAR_S})
        else:
            here.commit({"readings": readings(1, seq=2), "readings_1m": partials_from(at_times(START_US - DAY_US))})
        assert not advise_on_minutes(unwrap_snapshot(here.snapshot()), START_US)

    def test_worker_notes_the_advice_until_it_is_followed(self, tmp_path: Path) -> None:
        with open_commits(tmp_path / "lake", create=True) as commits:
            ingest(lake.Lake(commits), at_times(round(datetime.now(UTC).timestamp() * 1e6)))
            watch = ViewWatch(commits)
            watch.check()
            (notice,) = watch.list_notices()
            assert notice["level"] == "note"
            assert notice["text"].endswith("`edgewater lake minutes view`")
            switch(lake.Lake(commits), "view")
            watch.check()
            assert watch.list_notices() == []

    def test_both_doctors_recommend_the_command_and_it_switches(
        self, tmp_path: Path, capsys: pytest.CaptureFixture[str]
    ) -> None:
        def run(*arguments: str) -> str:
            assert main([*arguments, "--dir", str(tmp_path)]) == (arguments == ("doctor",))  # No service runs.
            return capsys.readouterr().out

        (tmp_path / "run").mkdir()
        with open_commits(tmp_path / "lake", create=True) as commits:
            ingest(lake.Lake(commits), at_times(round(datetime.now(UTC).timestamp() * 1e6)))
        size = run("lake", "minutes").strip().removeprefix("readings_1m is a table of ")
        assert f"save {size}" in run("doctor")
        assert f"save {size}" in run("lake", "doctor")
        assert f"maintenance frees {size}" in run("lake", "minutes", "view")
        assert "advice" not in run("doctor") + run("lake", "doctor", "--deep")
        assert "readings_1m: view over readings" in run("lake", "tables")
        assert run("lake", "minutes", "table").startswith("readings_1m is a table of ")
