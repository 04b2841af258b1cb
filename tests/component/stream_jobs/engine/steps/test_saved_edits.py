"""A saved view keeps a step's results, and another key, input, window or first table is judged like a rerun."""

from datetime import timedelta
from typing import Any

import pytest

from edgewater import Job
from lake.devices.step_erasure import plan_device_erasure
from lake.snapshots.progress import SLOTS, find_slot
from lake.user_transactions.commit import commit
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps import feeding
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.rerun import Rerun
from tests.support.data.keyed_steps import FIRST, TOTALS, StepHarness, Totals, catch_up, read_status
from tests.support.wait import DEADLINE_S

PLAIN = "SELECT ts, device, name, value FROM readings"
TENFOLD = "SELECT ts, device, name, 10 * value AS value FROM readings"
BUCKETS = "SELECT time_bucket(INTERVAL '{} min', ts) AS ts, device, sum(value) AS value FROM readings GROUP BY ALL"


def build_totals(view: str = PLAIN, **options: Any) -> Totals:
    totals = Totals(**{"stream": "used"} | options)
    totals.job.sql("used", view)
    return totals


def build_broken(view: str = PLAIN, **options: Any) -> Job:
    job = Job("meter")
    job.sql("used", view)
    job.step(**{"stream": "used", "table": "totals", "key": "device"} | options)(lambda row, _: {"total": row["typo"]})
    return job


def build_views(view: str) -> Job:
    job = Job("views")
    job.sql("inner_view", view)
    job.sql("used", "FROM inner_view")
    return job


def run(harness: StepHarness, job: Job) -> list[float]:
    """Start `job`, stop it once it has caught up, and return the totals."""
    catch_up(engine := harness.start(job))
    engine.close()
    return harness.column(TOTALS)


@pytest.mark.parametrize(
    "view",
    [
        TENFOLD,
        """SELECT ts, device, 10 * value AS value,
            avg(value) OVER (PARTITION BY device ORDER BY ts RANGE INTERVAL '5 min' PRECEDING) AS mean FROM readings""",
    ],
    ids=["formula", "moving average"],
)
def test_edited_view_applies_to_new_rows_and_keeps_the_state(harness: StepHarness, view: str) -> None:
    harness.send(0, 100)
    run(harness, build_totals().job)
    harness.send(200)
    edited = build_totals(view)

    assert run(harness, edited.job) == [1, 2, 12]
    assert run(harness, edited.job) == [1, 2, 12]
    assert len(edited.calls) == 1


def test_row_that_is_late_during_the_edit_of_a_view_replays_only_its_key(harness: StepHarness) -> None:
    harness.send(10)
    harness.send(10, device="b")
    run(harness, build_totals().job)
    # The change that the journal reports covers both devices, but only one of them gets a late row.
    harness.commit([*harness.make_rows(5), *harness.make_rows(20, device="b")])
    assert run(harness, build_totals(TENFOLD).job) == [10, 20, 1, 11]


def test_fix_of_a_failing_view_keeps_the_earlier_results(harness: StepHarness) -> None:
    view = "SELECT ts, device, {} AS value FROM readings"
    failing = build_totals(view.format("name::DOUBLE")).job
    harness.send(0, name="1")
    run(harness, failing)
    harness.send(100, name="text")
    run(harness, failing)
    assert read_status(harness).problem

    assert run(harness, build_totals(view.format("coalesce(10 * TRY_CAST(name AS DOUBLE), 5)")).job) == [1, 6]
    assert not read_status(harness).problem


def test_view_of_another_job_is_edited_twice_while_only_one_engine_runs(harness: StepHarness) -> None:
    harness.send(0)
    harness.send(0, device="b")
    register_job(harness.lake, build_views(PLAIN))
    catch_up(engine := harness.start(Totals(stream="used").job))

    engine.slots = {find_slot("a")}
    for view in (TENFOLD, TENFOLD.replace("10", "100")):
        register_job(harness.lake, build_views(view))
        if view == TENFOLD:
            catch_up(engine)

    engine.slots = range(SLOTS)
    harness.send(10, device="b")
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 1, 101]


def test_step_that_returns_with_an_edited_view_keeps_its_results(harness: StepHarness) -> None:
    harness.send(0)
    run(harness, build_totals().job)
    register_job(harness.lake, Job("meter"))
    harness.send(10)
    assert run(harness, build_totals(TENFOLD).job) == [1, 11]


def test_rerun_from_a_time_processes_the_backlog_of_a_step_with_an_edited_view(harness: StepHarness, tmp_path) -> None:
    harness.send(0)
    run(harness, build_totals().job)
    harness.send(10, 30)
    register_job(harness.lake, job := build_totals(TENFOLD).job)

    rerun = Rerun(harness.lake, LocalRunner(job), "", tmp_path / "notes", FIRST + timedelta(minutes=20), harness.clock)
    rerun.compute()
    rerun.commit()
    assert run(harness, job) == [1, 20, 30]


def test_view_that_is_edited_during_a_rerun_applies_to_new_rows(harness: StepHarness, tmp_path) -> None:
    harness.send(0)
    run(harness, job := build_totals().job)
    rerun = Rerun(harness.lake, LocalRunner(job), "", tmp_path / "notes", None, harness.clock)
    rerun.compute()
    register_job(harness.lake, edited := build_totals(TENFOLD).job)
    rerun.commit()
    assert run(harness, edited) == [1]


@pytest.mark.parametrize(
    ("old_view", "edit", "expected"),
    [
        pytest.param(PLAIN, {"key": ("device", "name")}, [1, 2, 3], id="key"),
        pytest.param(TENFOLD, {"stream": "readings"}, [1, 2, 3], id="stream", marks=pytest.mark.extended),
        pytest.param(BUCKETS.format(1), {"view": BUCKETS.format(60)}, [2, 3], id="window"),
        pytest.param(
            PLAIN,
            {"view": "SELECT ts, upper(device) AS device, value FROM readings"},
            [1, 2, 3],
            id="names",
            marks=pytest.mark.extended,
        ),
    ],
)
def test_edit_with_a_mistake_waits_and_its_fix_replaces_the_results(
    harness: StepHarness, old_view: str, edit: dict[str, Any], expected: list[int]
) -> None:
    harness.send(0, 1)
    before = run(harness, build_totals(old_view).job)
    harness.send(100)

    catch_up(engine := harness.start(build_broken(**edit)))
    assert harness.column(TOTALS) == before
    assert harness.column("SELECT count(*) FROM dead_letters") == [0]
    assert "KeyError: 'typo'" in read_status(harness).problem
    assert "nothing was replaced" in engine.fields()["failing"][0]["last_error"]

    assert run(harness, build_totals(**edit).job) == expected
    assert not read_status(harness).problem


def test_other_first_table_is_judged(harness: StepHarness) -> None:
    def build_job(tables: tuple[str, ...], column: str, factor: int) -> Job:
        job = Job("meter")
        step = job.step(stream="readings", tables=tables, key="device")
        step(lambda row, _: {"totals": {"total": factor * row[column]}})
        return job

    harness.send(0)
    run(harness, build_job(("totals", "extra"), "value", 1))
    assert run(harness, build_job(("extra", "totals"), "typo", 2)) == [1]
    assert "nothing was replaced" in read_status(harness).problem
    assert run(harness, build_job(("extra", "totals"), "value", 2)) == [2]


def test_refused_edit_is_tried_once_and_undoing_it_continues_the_old_states(harness: StepHarness) -> None:
    harness.send(0, 1, value=12.0)
    run(harness, build_totals().job)
    broken = build_totals(PLAIN.replace("value", "value + 1 AS value"), key="name")
    catch_up(engine := harness.start(broken.job))
    harness.send(100)
    harness.clock.advance(3600)
    catch_up(engine)
    assert len(broken.calls) == 2

    undone = build_totals()
    assert run(harness, undone.job) == [12, 24, 25]
    assert (len(undone.calls), read_status(harness).problem) == (1, "")


def test_one_engine_reruns_an_edit_while_readers_see_the_old_results(
    harness: StepHarness, tmp_path, monkeypatch
) -> None:
    harness.send(0, 2)
    harness.send(1, device="b")
    run(harness, Totals().job)
    refused = harness.start(build_broken(stream="readings", key="name"))
    refused.slots = {0}
    catch_up(refused)
    assert read_status(harness).problem

    monkeypatch.setattr(feeding, "PART_ROWS", 1)
    first, second = Totals(key="name"), Totals(key="name")
    engines = [harness.start(totals.job, journal_dir=tmp_path) for totals in (first, second)]
    engines[0].slots, engines[1].slots = {0}, range(1, SLOTS)

    catch_up(engines[1])
    assert engines[0].step()
    assert (len(first.calls), harness.column(TOTALS)) == (1, [1, 2, 1])
    assert [*tmp_path.glob("*.notes")]
    assert (read_status(harness).is_behind, read_status(harness).problem) == (True, "")

    for engine in engines:
        catch_up(engine)
    assert (len(first.calls), len(second.calls), harness.column(TOTALS)) == (3, 0, [1, 2, 3])
    assert not [*tmp_path.glob("*.notes")]


def test_erasure_finds_the_states_of_a_step_that_waits_with_another_key(harness: StepHarness) -> None:
    harness.send(0)
    run(harness, build_totals().job)
    run(harness, build_broken(key="name"))

    snapshot = harness.lake.snapshot()
    commit(harness.lake, snapshot, plan_device_erasure(snapshot, "a"), DEADLINE_S, again=False)
    assert harness.column("SELECT entry FROM job_memory_partials") == []
