"""Tests for renaming and deleting jobs, dropping tables, and the guard on the tables of jobs."""

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pytest

import lake as public
from edgewater.cli.main import main
from edgewater.errors import FencedError, RejectError, StopError
from edgewater.status.jobs import WorkerStatus
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.derived.sources import describe_source
from lake.refresh.dropping import drop_table
from lake.snapshots.progress import Progress
from lake.tables.staging import PositionUpdate
from lake.user_transactions.guard import AppendGuard
from lake.user_transactions.transaction import transact
from stream_jobs.engine.management import delete_job, rename_job
from stream_jobs.engine.registration import register_job
from stream_jobs.hosting.stopped_jobs import StoppedJobWatch
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.state_store import SCHEMA
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import catch_up, start_steps
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.registered_jobs import HOURLY, add_step, build_job, list_kinds, query, refresh

DAY_S = 86_400
PRICES = pa.table({"device": ["pi4"], "price": [0.3]})


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    """A lake with four readings, the user's table `prices`, and the job `plant` with the stored table `sums`."""
    with open_commits(tmp_path, create=True) as commits:
        commits.write({"readings": readings(4), "prices": PRICES})
        register_job(commits, build_job(sums=HOURLY))
        refresh(commits)
        yield commits


def consume_log(lake: Commits, job: str) -> PositionUpdate:
    link = PositionUpdate(
        job=job, partition=3, origin_transaction=0, offset=7, topic_id="t", last_record_crc=1, state=b"marks"
    )
    lake.write({}, [link])
    return link


class TestRename:
    def test_renamed_job_keeps_its_id_and_tables(self, lake: Commits) -> None:
        rename_job(lake, "plant", "site")
        before = lake.progress().transaction
        assert register_job(lake, build_job("site", sums=HOURLY)) == "plant"
        assert lake.progress().transaction == before
        assert list_kinds(lake) == [("sums", "site", "stored")]
        with pytest.raises(StopError, match="it was renamed to site"):
            register_job(lake, build_job(sums=HOURLY))

    @pytest.mark.parametrize("name", ["second", "other", "readings", "unregistered"])
    def test_name_or_id_of_another_job_is_refused(self, lake: Commits, name: str) -> None:
        register_job(lake, build_job("other", "view", one="SELECT 1"))
        rename_job(lake, "other", "second")
        assert lake.snapshot().saved_queries["one"].job == "second"
        consume_log(lake, "unregistered")
        with pytest.raises(RejectError, match="another job has or had the name"):
            rename_job(lake, "plant", name)

    def test_unknown_job_is_reported_with_the_known_ones(self, lake: Commits) -> None:
        with pytest.raises(RejectError, match=r"no job .plan.; the lake has plant"):
            rename_job(lake, "plan", "site")


class TestDelete:
    def test_results_stay_and_engines_are_fenced(self, lake: Commits) -> None:
        stale = lake.snapshot().progress
        delete_job(lake, "plant")
        assert (list_kinds(lake), lake.snapshot().progress.list_progress()) == ([], {})
        assert query(lake, "SELECT total FROM sums") == [(6.0,)]
        with pytest.raises(FencedError):
            lake.write({}, [stale.update_progress("sums", Progress())])
        register_job(lake, build_job(sums=HOURLY))

    def test_data_drops_its_tables_but_not_shared_ones(self, lake: Commits) -> None:
        register_job(lake, add_step(build_job(sums=HOURLY), "prices"))
        register_job(lake, add_step(Job("other"), "prices"))
        delete_job(lake, "plant", data=True)
        assert list_kinds(lake) == [("prices", "other", "batch")]
        assert "sums" not in lake.snapshot().tables
        assert query(lake, "SELECT price FROM prices") == [(0.3,)]

    def test_state_and_log_positions_are_removed(self, lake: Commits) -> None:
        register_job(lake, add_step(add_step(Job("steps"), "copies"), "totals", keyed=True))
        consume_log(lake, "steps")
        rows = [{"job": job, "step": "s", "entry": "e", "version": 1, "value": b"x"} for job in ("steps", "plant")]
        lake.write({"job_memory": pa.Table.from_pylist(rows, SCHEMA)})
        delete_job(lake, "steps")
        position = lake.read_position("steps", 3)
        assert (position.offset, position.topic_id, position.state) == (0, "", b"")
        assert query(lake, "SELECT job FROM job_memory") == [("plant",)]

    def test_job_that_only_an_earlier_release_has_run_can_be_deleted(self, lake: Commits) -> None:
        consume_log(lake, "old")
        delete_job(lake, "old")
        assert lake.snapshot().progress.list_log_consumers() == set()

    def test_job_whose_tables_are_read_and_the_default_job_are_refused(self, lake: Commits) -> None:
        register_job(lake, build_job("reader", "view", big="FROM sums"))
        with pytest.raises(RejectError, match="table big of job reader reads sums"):
            delete_job(lake, "plant")
        consume_log(lake, "readings")
        with pytest.raises(RejectError, match="Edgewater's own"):
            delete_job(lake, "readings")


class TestDrop:
    def test_dropped_table_is_hidden_but_in_earlier_snapshots(self, lake: Commits, tmp_path: Path) -> None:
        before = lake.snapshot().transaction
        drop_table(lake, "prices")
        assert "prices" not in open_commits(tmp_path).snapshot().tables
        with pytest.raises(RejectError, match="no table prices"):
            query(lake, "FROM prices")
        assert lake.snapshot(before).rows("prices") == 1

    def test_name_can_be_used_again_and_stays_when_the_table_is_emptied(self, lake: Commits) -> None:
        drop_table(lake, "prices")
        lake.write({"prices": pa.table({"device": ["a"], "euros": [2]})})
        assert query(lake, "SELECT device, euros FROM prices") == [("a", 2)]
        transact(lake, lambda change: change.delete("prices", "true"), 10)
        assert query(lake, "FROM prices") == []

    def test_name_passes_between_a_stream_and_a_loaded_table(self, lake: Commits) -> None:
        drop_table(lake, "prices")
        lake.write({"prices": readings(2)})
        assert describe_source(lake.snapshot(), "prices").is_stream
        drop_table(lake, "prices")
        lake.write({"prices": PRICES})
        register_job(lake, build_job("other", costs="SELECT device, price FROM prices"))
        refresh(lake)
        assert query(lake, "FROM costs") == [("pi4", 0.3)]

    @pytest.mark.parametrize("kind", ["view", "stored"])
    def test_query_under_the_name_has_only_its_own_columns(self, lake: Commits, kind: str) -> None:
        drop_table(lake, "prices")
        register_job(lake, build_job("other", kind, prices=HOURLY))
        refresh(lake)
        assert lake.snapshot().query("FROM prices").arrow().column_names == ["device", "start", "total"]

    def test_stored_query_under_the_name_may_have_other_types(self, lake: Commits) -> None:
        refresh(lake)
        delete_job(lake, "plant", data=True)
        register_job(lake, build_job("other", sums=HOURLY.replace("sum(value)", "'much' || count(*)")))
        refresh(lake)
        assert {total[:4] for (total,) in query(lake, "SELECT total FROM sums")} == {"much"}

    def test_step_under_the_name_may_have_other_types(self, lake: Commits) -> None:
        drop_table(lake, "prices")
        job = Job("other")
        job.step(stream="readings", table="prices", key="device")(lambda row, state: {"price": "high"})
        catch_up(start_steps(lake, job))
        assert query(lake, "SELECT DISTINCT price FROM prices") == [("high",)]

    @pytest.mark.parametrize(
        ("table", "reason"),
        [
            ("readings", "Edgewater's own"),
            ("sums", "jobs delete plant --data"),
            ("prices", "table costs of job reader reads prices"),
            ("price", "did you mean prices"),
            *as_extended(("job_catalog", "Edgewater's own"), ("edgewater_devices", "Edgewater's own")),
        ],
    )
    def test_other_tables_are_refused(self, lake: Commits, table: str, reason: str) -> None:
        register_job(lake, build_job("reader", "view", costs="FROM prices"))
        with pytest.raises(RejectError, match=reason):
            drop_table(lake, table)


class TestGuard:
    @pytest.mark.parametrize("table", ["sums", "bills", "totals", "job_catalog"])
    def test_rows_cannot_be_added(self, lake: Commits, tmp_path: Path, table: str) -> None:
        register_job(lake, add_step(build_job("other", "final", bills=HOURLY), "totals", keyed=True))
        with pytest.raises(RejectError, match=f"table {table} is"):
            transact(lake, lambda change: change.append(table, PRICES), 10)
        with pytest.raises(RejectError, match=f"table {table} is"):
            transact(lake, lambda change: change.overwrite(table, PRICES), 10)
        with public.open(tmp_path) as here, pytest.raises(RejectError, match=f"table {table} is"):
            here.commit({table: PRICES})

    def test_worker_refuses_rows_for_a_table_that_a_job_has_claimed(self, lake: Commits) -> None:
        clock = ManualClock(START_US)
        guard = AppendGuard(lake, clock)
        assert guard.check("prices", PRICES) == PRICES
        drop_table(lake, "prices")
        register_job(lake, build_job("other", doors=HOURLY, prices=HOURLY))
        clock.advance(5)
        for table in ("prices", "doors", "sums"):
            with pytest.raises(RejectError, match=f"table {table} is a stored query .* rename the stream"):
                guard.check(table, PRICES)

    def test_only_frozen_results_of_a_stored_table_can_be_deleted(self, lake: Commits) -> None:
        with pytest.raises(RejectError, match=r"frozen can be deleted \(it has none\)"):
            transact(lake, lambda change: change.delete("sums", "true"), 10)
        lake.write({"readings": readings(2, seq=2, step_us=9 * DAY_S * 10**6, values=[0.0, 50.0])})
        refresh(lake, START_US + 9 * DAY_S * 10**6, {"readings": 8 * DAY_S})
        with pytest.raises(RejectError, match="those with start before"):
            transact(lake, lambda change: change.delete("sums", "total > ?", [0]), 10)
        transact(lake, lambda change: change.delete("sums", "total = ?", [6]), 10)
        assert query(lake, "SELECT total FROM sums") == [(50.0,)]

    @pytest.mark.parametrize("zone", ["America/Chicago", "Asia/Kolkata"])
    def test_same_days_are_frozen_for_a_transaction_in_any_zone(self, lake: Commits, zone: str) -> None:
        register_job(lake, build_job("other", days="SELECT ts::DATE AS day, count(*) AS n FROM readings GROUP BY ALL"))
        lake.write({"readings": readings(10, seq=2, step_us=DAY_S * 10**6)})
        refresh(lake, START_US + 9 * DAY_S * 10**6, {"readings": 6 * DAY_S})

        horizon_us = lake.snapshot().progress.read_progress("days").horizon
        first_open = "day = make_timestamp(?)::DATE + (? % 86400000000 > 0)::INT"
        with pytest.raises(RejectError, match="those with day before"):
            transact(lake, lambda change: change.delete("days", first_open, [horizon_us] * 2), 10, zone)
        frozen = transact(lake, lambda change: change.delete("days", "day < make_timestamp(?)", [horizon_us]), 10, zone)
        assert frozen.removed["days"] > 0

    def test_final_rows_and_rows_of_batch_steps_can_be_deleted(self, lake: Commits) -> None:
        register_job(lake, add_step(build_job("other", "final", bills=HOURLY), "copies"))
        lake.write({"bills": PRICES})
        transact(lake, lambda change: change.append("copies", PRICES), 10)
        for table in ("bills", "copies"):
            assert transact(lake, lambda change, table=table: change.delete(table, "true"), 10).removed == {table: 1}

    def test_only_frozen_results_of_a_step_can_be_deleted(self, lake: Commits) -> None:
        register_job(lake, add_step(Job("other"), "totals", keyed=True))
        results = readings(2).select(["ts", "value"]).rename_columns(["row_ts", "value"])
        lake.write(
            {"totals": results}, [lake.snapshot().progress.update_progress("totals", Progress(horizon=START_US + 1))]
        )
        with pytest.raises(RejectError, match="those with row_ts before"):
            transact(lake, lambda change: change.delete("totals", "value = 1"), 10)
        assert transact(lake, lambda change: change.delete("totals", "value = 0"), 10).removed == {"totals": 1}


class TestCommands:
    @pytest.fixture(autouse=True)
    def _prepare(self, lake: Commits, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self._lake, self._directory, self._capsys = lake, tmp_path, capsys

    def run(self, *words: str, status: int = 0) -> str:
        self._lake.close()
        assert main([*words, "--dir", str(self._directory)]) == status
        return "".join(self._capsys.readouterr())

    def test_list_shows_lag_and_what_a_table_waits_for(self, lake: Commits) -> None:
        register_job(lake, build_job("other", sites="FROM machines"))
        consume_log(lake, "old")
        lines = [" ".join(line.split()) for line in self.run("jobs", "list").splitlines()]
        assert "plant sums stored none - incremental by device and start; reads 1 h" in lines
        assert lines[-2:] == ["sites: waiting for machines", "job old has not run since the upgrade, but holds the log"]
        lake.write({"readings": readings(1, seq=2)})
        sums = json.loads(self.run("jobs", "list", "--json").splitlines()[-1])
        assert (sums["table"], sums["job"], sums["is_behind"], sums["horizon_us"]) == ("sums", "plant", True, None)

    def test_list_says_stopped_until_a_job_has_a_process(self, lake: Commits, tmp_path: Path) -> None:
        register_job(lake, add_step(build_job("other", own_sums=HOURLY), "totals", keyed=True))
        log: Any = SimpleNamespace(has_members=lambda _: False, close=lambda: None)
        watch = StoppedJobWatch(lambda: {"other": "other"}, "", lambda: log)
        watch.check()
        run_dir = tmp_path / "run"
        run_dir.mkdir()
        StatusFile(run_dir, "worker").write(WorkerStatus(job="readings", notices=watch.notices))

        printed = " ".join(self.run("jobs", "list").split())
        assert "other totals keyed stopped" in printed
        assert "job other is stopped, because no process runs its Python steps" in printed
        tables = map(json.loads, self.run("jobs", "list", "--json").splitlines())
        assert [table["table"] for table in tables if table["is_stopped"]] == ["totals"]

        StatusFile(run_dir, "up").write(UpStatus(services=[{"name": "worker-file", "pid": 0, "restarts": 0}]))
        assert "stopped" not in self.run("jobs", "list")  # The file is still loading.
        StatusFile(run_dir, "worker-file").write(WorkerStatus(job="plant"))
        assert "stopped" in self.run("jobs", "list")
        StatusFile(run_dir, "worker-other").write(WorkerStatus(job="other"))
        assert "stopped" not in self.run("jobs", "list")

    def test_log_shows_the_progress_of_a_table_without_an_offset(self, lake: Commits) -> None:
        printed = self.run("lake", "log")
        assert "refresh state of sums" in printed
        assert "/refresh" not in printed

    def test_delete_and_drop_ask_first(self, lake: Commits) -> None:
        consume_log(lake, "plant")
        self.run("jobs", "rename", "plant", "site")
        assert "is dropped, with its 1 row" in self.run("jobs", "delete", "site", "--data", status=1)
        assert "add --yes" in self.run("lake", "drop", "prices", status=1)
        assert {"sums", "prices"} <= {*lake.snapshot().tables}
        assert "group edgewater-plant stays" in self.run("jobs", "delete", "site", "--data", "--yes")
        self.run("lake", "drop", "prices", "--yes")
        listed = self.run("lake", "tables")
        assert "sums" not in listed
        assert "prices" not in listed

    def test_check_with_a_lake_reports_the_refusal_and_changes_nothing(self, lake: Commits, tmp_path: Path) -> None:
        file = tmp_path / "twin.py"
        file.write_text(f"from edgewater import Job\njob = Job('twin')\njob.sql('sums', {HOURLY!r}, stored=True)\n")
        assert "jobs rename plant twin" in self.run("jobs", "check", str(file), status=1)
        file.write_text(file.read_text().replace("sums", "twin_sums"))
        printed = " ".join(self.run("jobs", "check", str(file)).split())
        assert "twin_sums stored incremental by device and start; reads 1 h current rows" in printed
        assert list_kinds(lake) == [("sums", "plant", "stored")]
