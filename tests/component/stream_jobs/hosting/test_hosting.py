"""Test the parts that host engines: the runner's socket, the engine's thread and launcher, and the table watch."""

import json
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from edgewater import Job
from edgewater.cli.main import main
from edgewater.errors import RetryError
from edgewater.status.jobs import EngineStatus, WorkerStatus
from edgewater.status.status_file import StatusFile, read_status
from edgewater.system.clock import ManualClock, SystemClock
from edgewater.system.processes.process_state import is_alive
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from lake.commits import Commits, open_commits
from lake.refresh.stored_tables import StoredTable
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.stores.wake_ups import Waiter, WakeUpListener
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.slow_tables import SLOW_S
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.protocol import RunRequest
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.hosting import engine_thread, host, launcher, table_watch
from stream_jobs.hosting.runner_socket import RemoteRunner, RunnerServer
from stream_jobs.hosting.shared_engine import SharedEngine
from stream_jobs.hosting.status_files import list_table_failures
from stream_jobs.hosting.table_watch import FAR_BEHIND_S, TableWatch
from stream_jobs.worker.settings import WorkerSettings
from tests.support.data.keyed_steps import (
    StepHarness,
    build_changes_job,
    catch_up,
    compute_expected_results,
    result,
    rows_of,
    table_of,
)
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S, until

SUMS = "SELECT device, time_bucket(INTERVAL '1 min', ts) AS ts, {} AS n FROM readings GROUP BY ALL"


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"readings": table_of(rows_of(random.Random(1), 20))})
        yield lake


def register_sums(lake: Commits, aggregate: str = "count(*)") -> None:
    job = Job("house")
    job.sql("sums", SUMS.format(aggregate), stored=True)
    register_job(lake, job)


def test_steps_behind_a_socket_give_the_results_of_a_plain_loop(lake: Commits) -> None:
    register_job(lake, job := build_changes_job())
    with closing(RemoteRunner(json.loads(json.dumps(RunnerServer(LocalRunner(job)).fields)))) as runner:
        catch_up(StepEngine(lake, SystemClock(), runner))
    results = lake.snapshot().query("FROM changes").dicts()
    assert sorted(map(result, results)) == compute_expected_results(job, rows_of(random.Random(1), 20))


def test_job_reports_a_waiting_step_and_its_stop_commits_nothing(lake: Commits, tmp_path: Path) -> None:
    job = Job("enrich")

    @job.step(stream="readings", table="enriched", key="device", wait="1 hour")
    def enrich(row: object, state: object) -> None:
        raise TimeoutError("no answer")

    shared = SharedEngine(str(tmp_path), register_job(lake, job))
    shared.offer_steps(job, [])
    with closing(RemoteRunner(shared.fields()["runner"])) as runner, ThreadPoolExecutor(1) as pool:
        stepping = pool.submit(StepEngine(lake, SystemClock(), runner).step)
        try:
            until(lambda: "TimeoutError: no answer" in shared.fields()["waiting_for"], what="the wait")
        finally:
            shared.close()
        assert isinstance(stepping.exception(DEADLINE_S), RetryError)
    assert not {"enriched", "dead_letters"} & {*lake.snapshot().tables}


def test_remote_runner_without_its_process_asks_for_a_retry() -> None:
    fields = RunnerServer(LocalRunner(build_changes_job())).fields
    with pytest.raises(RetryError, match="job changes"):
        RemoteRunner({**fields, "address": f"{fields['address']}-gone"}).run(RunRequest("changes", b"", [], [], [], []))


def test_engine_is_kept_after_an_outage_and_replaced_after_a_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_thread, "INTERVAL_S", 0.001)
    broken, sound, finished = Mock(), Mock(), []
    broken.step.side_effect, sound.step.return_value = [RetryError("the lake"), KeyError("bug")], False
    thread = engine_thread.EngineThread("test", iter([broken, sound]).__next__, lambda: [3], finished.append)
    until(lambda: sound.step.called and not thread.waiting_for)
    thread.stop()
    until(lambda: finished)
    assert (broken.step.call_count, sound.slots, finished) == (2, [3], [sound])


def test_a_stop_that_cannot_wait_for_the_last_checkpoint_says_what_follows(caplog: pytest.LogCaptureFixture) -> None:
    engine, is_saved = Mock(), threading.Event()
    engine.step.return_value = False
    thread = engine_thread.EngineThread("slow", lambda: engine, lambda: [3], lambda _: is_saved.wait(DEADLINE_S))
    until(lambda: engine.step.called)
    thread.stop()

    assert not thread.join(time.monotonic())
    is_saved.set()
    assert thread.join(time.monotonic() + DEADLINE_S)
    assert caplog.text.count("the next start processes the rows since the last checkpoint again") == 1


def test_new_rows_and_a_stop_end_the_pause_of_steps(lake: Commits, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_thread, "INTERVAL_S", 10 * DEADLINE_S)
    monkeypatch.setattr(host, "compute_period_s", lambda *_: 0.0)
    is_paused = threading.Event()
    wait = Waiter.wait

    def note_pause(waiter: Waiter, timeout_s: float) -> bool:
        if timeout_s:
            is_paused.set()
        return wait(waiter, timeout_s)

    monkeypatch.setattr(Waiter, "wait", note_pause)
    job = build_changes_job()
    register_job(lake, job)
    settings = WorkerSettings(bootstrap_servers=f"127.0.0.1:{free_port()}")
    with WakeUpListener(lake.storage) as wake_ups:
        steps = host.start_steps(lake, settings, LocalRunner(job), Mock(get_slots=lambda: range(16)), wake_ups)
        try:
            assert is_paused.wait(DEADLINE_S)
            keys = steps.engine.fields()["keys"]
            lake.write({"readings": table_of([rows_of(random.Random(1), 1)[0] | {"device": "new"}])})
            until(lambda: steps.engine.fields()["keys"] == keys + 1, what="the new key")
        finally:
            steps.stop()
        assert steps.join(time.monotonic() + DEADLINE_S)


def test_engine_process_runs_only_while_the_catalog_has_work_for_it(
    lake: Commits, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "CHECK_INTERVAL_S", 0.1)
    monkeypatch.setattr(launcher, "IDLE_S", 0.5)
    run_dir = tmp_path / "run"
    servers = f"127.0.0.1:{free_port()}"
    settings = WorkerSettings(lake=str(tmp_path / "lake"), run_dir=str(run_dir), bootstrap_servers=servers)
    with closing(launcher.EngineLauncher(settings, lake, lambda: frozenset(range(16)))):
        register_sums(lake)
        until(lambda: "sums" in lake.snapshot(merged=False).tables, what="the first refresh")
        status = until(lambda: read_status(run_dir, "engine"))
        views = Job("house")
        views.sql("counts", SUMS.format("count(*)"))
        register_job(lake, views)
        until(lambda: not is_alive(status["pid"], status["at"]) and read_status(run_dir, "engine") is None)


def test_engine_process_leaves_no_lease_behind(lake: Commits, tmp_path: Path, capsys) -> None:
    register_sums(lake)
    lake.close()
    servers = f"127.0.0.1:{free_port()}"
    settings = WorkerSettings(lake=str(tmp_path / "lake"), run_dir=str(tmp_path / "run"), bootstrap_servers=servers)
    with closing(launcher.EngineLauncher(settings, lake, lambda: frozenset(range(16)))):
        until(lambda: "sums" in lake.snapshot(merged=False).tables, what="the first refresh")
    assert main(["lake", "doctor", "--dir", str(tmp_path / "lake")]) == 0, capsys.readouterr().out


def report_tables(watch: TableWatch, directory: Path) -> tuple[list[str], list[str]]:
    """Return the problems and warnings of `status` for an engine with these tables, and for their job."""
    watch.check()
    StatusFile(directory / "run", "engine").write(EngineStatus(tables=watch.tables))
    failing = list_table_failures(watch.tables, "house")
    StatusFile(directory / "run", "worker-house").write(WorkerStatus(job="house", rows_landed=0, failing=failing))
    report = build_status_report(observe_stack(directory), None)
    return report["problems"], [warning["text"] for warning in report["warnings"]]


@pytest.mark.parametrize(("error", "count"), [("any words: it broke", 1), ("it broke", 1), ("another error", 2)])
def test_failure_that_the_worker_repeats_in_any_wording_is_listed_once(
    lake: Commits, tmp_path: Path, error: str, count: int
) -> None:
    register_sums(lake)
    watch = TableWatch(lake, ManualClock(), None)
    watch.check()
    tables = [table | {"problem": "it broke"} for table in watch.tables if table["table"] == "sums"]
    failing = [failure | {"last_error": error} for failure in list_table_failures(tables, "house")]

    StatusFile(tmp_path / "run", "engine").write(EngineStatus(tables=tables))
    StatusFile(tmp_path / "run", "worker-house").write(WorkerStatus(job="house", rows_landed=0, failing=failing))

    assert len(build_status_report(observe_stack(tmp_path), None)["problems"]) == count


def test_status_warns_of_a_table_that_is_far_behind_until_it_is_refreshed(lake: Commits, tmp_path: Path) -> None:
    register_sums(lake)
    watch = TableWatch(lake, clock := ManualClock(), None)
    assert report_tables(watch, tmp_path) == ([], [])
    clock.advance(FAR_BEHIND_S)
    problems, (warning,) = report_tables(watch, tmp_path)
    assert not problems
    assert warning.startswith("table sums of job house: it is far behind")
    engine = SqlEngine(lake, clock)
    until(lambda: not engine.step())
    assert report_tables(watch, tmp_path) == ([], [])


def test_tables_are_described_again_only_after_a_transaction_or_a_while(
    lake: Commits, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table_watch, "describe_tables", describe := Mock(wraps=table_watch.describe_tables))
    watch = TableWatch(lake, clock := ManualClock(), None)
    counts = []
    for change in (lambda: None, lambda: clock.advance(9), lambda: register_sums(lake), lambda: clock.advance(10)):
        change()
        watch.check()
        counts.append(describe.call_count)

    assert counts == [1, 1, 2, 3]
    assert [table["table"] for table in watch.tables] == ["sums"]


def test_status_names_a_failing_table_once(lake: Commits, tmp_path: Path) -> None:
    register_sums(lake, "max(device::INTEGER)")
    engine = SqlEngine(lake, clock := ManualClock())
    until(lambda: not engine.step())
    (problem,), _ = report_tables(TableWatch(lake, clock, None), tmp_path)
    assert problem.startswith("table sums of job house fails: ")
    assert "INT32" in problem


def test_other_tables_are_refreshed_while_a_slow_one_has_its_second_attempt(
    lake: Commits, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, attempts, released = StoredTable.run, [], threading.Event()

    def run_slowly(table: StoredTable, snapshot: InternalSnapshot) -> bool:
        if table._entry.name != "runaway":
            return run(table, snapshot)
        attempts.append(threading.current_thread().name)
        clock.advance(SLOW_S)
        return len(attempts) > 1 and not released.wait()

    monkeypatch.setattr(StoredTable, "run", run_slowly)
    monkeypatch.setattr(host, "SystemClock", lambda: clock)
    clock, job = ManualClock(), Job("house")
    job.sql("runaway", SUMS.format("count(*)"), stored=True)
    register_job(lake, job)
    threads = host.SqlThreads(lake, WorkerSettings(bootstrap_servers=f"127.0.0.1:{free_port()}"), lambda: range(16))
    try:
        until(lambda: len(attempts) > 1, what="the second attempt")
        job.sql("sums", SUMS.format("count(*)"), stored=True)
        register_job(lake, job)
        until(lambda: "sums" in lake.snapshot(merged=False).tables, what="the other table")
        assert attempts == ["refresh", "slow refresh"]
    finally:
        threads.stop()
        released.set()
        threads.join(time.monotonic() + DEADLINE_S)


@pytest.mark.parametrize(
    ("is_hurried", "committed_s", "rested_s"), [(False, 0.0, 10.5), (True, 0.0, 10.05), (True, 9.9, 10.9)]
)
def test_hurried_steps_rest_only_after_a_commit(is_hurried: bool, committed_s: float, rested_s: float) -> None:
    assert host.compute_rest_end_s(10.0, 10.05, committed_s, is_hurried=is_hurried) == pytest.approx(rested_s)


def test_engine_notes_the_commit_of_a_late_row_but_no_waiting_result(tmp_path: Path) -> None:
    site = StepHarness(tmp_path)
    engine = site.start(build_changes_job(), commit_delay_max_s=300)
    site.send(1, 2)
    catch_up(engine)

    for minute, is_committed in ((4, False), (3, True)):
        site.clock.advance(1)
        site.hold(site.make_rows(minute, value=float(minute)))
        catch_up(engine)
        assert (engine.committed_s == site.clock.monotonic_s()) == is_committed
