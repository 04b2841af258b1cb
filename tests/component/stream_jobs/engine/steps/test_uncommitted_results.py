"""When a step's results are committed. The model of derived tables checks that none is lost or doubled."""

from datetime import timedelta
from typing import Any

import pytest

from edgewater import Job
from lake.devices.erasure import erase_device
from lake.snapshots.progress import list_step_positions
from lake.stores import paths
from lake.user_transactions.commit import commit_pending_rows
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.data.keyed_steps import FIRST, TOTALS, StepHarness, Totals, catch_up, read_status


def start_with_three_results(harness: StepHarness, job: Job, delay_s: float = 60) -> StepEngine:
    harness.send(0)
    engine = harness.start(job, commit_delay_max_s=delay_s)
    catch_up(engine)
    for minute in (1, 2):
        harness.clock.advance(10)
        harness.hold(harness.make_rows(minute))
        catch_up(engine)

    assert harness.column(TOTALS) == [1, 2, 3]
    return engine


def count_committed(harness: StepHarness) -> int:
    return harness.lake.snapshot(held=False).rows("totals")


def test_results_are_committed_when_the_oldest_has_waited_for_the_delay(harness: StepHarness) -> None:
    engine = start_with_three_results(harness, Totals().job)
    for seconds, committed in ((49, 1), (1, 3)):
        harness.clock.advance(seconds)
        catch_up(engine)
        assert count_committed(harness) == committed

    assert len(harness.lake.storage.list(paths.HELD)) == 1  # Only the worker's file is left.


def test_without_a_delay_results_are_committed_at_once(harness: StepHarness) -> None:
    start_with_three_results(harness, Totals().job, delay_s=0)
    assert count_committed(harness) == 3


def test_results_follow_the_commit_of_their_input_and_the_step_is_not_behind(harness: StepHarness) -> None:
    engine = start_with_three_results(harness, Totals().job)
    harness.commit()
    catch_up(engine)
    assert (count_committed(harness), read_status(harness).is_behind) == (3, False)


def test_last_part_of_a_short_backfill_is_committed_and_the_step_is_not_behind(
    harness: StepHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stream_jobs.engine.steps.feeding.PART_ROWS", 4)
    harness.send(*range(6))

    catch_up(harness.start(Totals().job, commit_delay_max_s=300))

    assert (count_committed(harness), read_status(harness).is_behind) == (6, False)


def test_results_that_a_final_table_reads_through_a_view_are_committed_at_once(harness: StepHarness) -> None:
    engine = start_with_three_results(harness, Totals().job)
    job = Job("billing")
    job.sql("highest", "SELECT device, max(total) AS total FROM totals GROUP BY ALL")
    job.sql("bills", "SELECT ts, device, total FROM readings JOIN highest USING (device)", final=timedelta(minutes=1))
    register_job(harness.lake, job, {})

    harness.hold(harness.make_rows(3))
    catch_up(engine)
    assert count_committed(harness) == 4


@pytest.mark.parametrize("event", ["stop", "restart after a kill", "removal after a kill"])
def test_waiting_results_are_committed_when_their_owner_goes(harness: StepHarness, event: str) -> None:
    engine = start_with_three_results(harness, Totals().job)
    if event == "stop":
        engine.close()
    elif event == "restart after a kill":
        harness.start(Totals().job, commit_delay_max_s=60).step()
    else:
        register_job(harness.lake, Job("meter"), {})

    assert (count_committed(harness), harness.column(TOTALS)) == (3, [1, 2, 3])


def test_commit_by_a_backup_calls_the_function_for_no_row_again(harness: StepHarness) -> None:
    totals = Totals()
    engine = start_with_three_results(harness, totals.job)
    commit_pending_rows(harness.lake)
    assert count_committed(harness) == 3

    catch_up(engine)
    assert (len(totals.calls), harness.column(TOTALS)) == (3, [1, 2, 3])


def test_fence_after_a_commit_by_another_process_still_makes_the_step_start_again(harness: StepHarness) -> None:
    totals = Totals()
    engine = start_with_three_results(harness, totals.job)
    commit_pending_rows(harness.lake)
    store = harness.lake.snapshot().progress
    written = [key for key in list_step_positions(["totals"]) if b"batch_id" in store.read_state(*key)]
    harness.lake.write({}, [store.update_state(*key, store.read_state(*key)) for key in written])

    catch_up(engine)
    assert (len(totals.calls), harness.column(TOTALS)) == (5, [1, 2, 3])


def test_erasure_leaves_no_file_with_waiting_results(harness: StepHarness) -> None:
    engine = start_with_three_results(harness, Totals().job)
    erase_device(harness.lake, "a", harness.clock)
    catch_up(engine)

    assert harness.column(TOTALS) == []
    assert not any("totals" in batch.tables for batch in harness.lake.open_uncommitted_writer().read())


def test_rerun_leaves_the_waiting_results_before_since(
    harness: StepHarness, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = start_with_three_results(harness, Totals().job)
    monkeypatch.setattr("stream_jobs.engine.steps.rerun.Backoff.next_s", lambda _: catch_up(engine) or 0)
    edited = Totals(state={"total": 10.0}).job
    journal = tmp_path_factory.mktemp("rerun") / "journal"

    rerun = Rerun(harness.lake, LocalRunner(edited), "", journal, FIRST + timedelta(minutes=2), harness.clock)
    rerun.compute()
    rerun.commit()
    assert harness.column(TOTALS) == [1, 2, 13]


@pytest.mark.parametrize("change", [{"level": 0.5}, {"note": "new"}, {"level": None}])
def test_result_with_other_columns_keeps_the_waiting_ones(harness: StepHarness, change: dict[str, Any]) -> None:
    extra = {"level": 1}
    engine = start_with_three_results(harness, Totals(extra=extra).job)
    extra.update(change)
    harness.hold(harness.make_rows(3))
    catch_up(engine)

    assert harness.column("SELECT level FROM totals ORDER BY total") == [1, 1, 1, extra["level"]]
