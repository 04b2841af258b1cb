"""Keys that `forget=` has ended are freed, but only once no row can reach them."""

import pickle
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from lake.transaction_log.coordinator import Coordinator
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.data.keyed_steps import FIRST, TOTALS, StepHarness, Totals, catch_up, expire, read_status

AGE = timedelta(hours=8)
"""With this retention, the horizon is the full hour seven hours ago."""
RETENTION = {"readings": int(AGE.total_seconds())}
YEAR_S = 365 * 86_400


def start(harness: StepHarness, **options: Any) -> StepEngine:
    engine = harness.start(Totals(**{"forget": "1 hour"} | options).job, retention_s=RETENTION)
    catch_up(engine)
    return engine


def wait(harness: StepHarness, engine: StepEngine, hours: int) -> None:
    harness.clock.advance(hours * 3600)
    catch_up(engine)


def list_stored_keys(harness: StepHarness) -> list[str]:
    sql = "SELECT DISTINCT regexp_extract(entry, '\\[.*') ->> 0 FROM job_memory_partials WHERE step = 'totals'"
    return sorted(harness.column(sql))


@pytest.fixture
def trusted_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Believe every jump, as after a week or a confirmation."""
    monkeypatch.setattr(Coordinator, "find_trusted_time", lambda _, now_us: now_us)


@pytest.mark.parametrize(
    "options", [{}, {"codec": (pickle.dumps, pickle.loads), "state": {"total": 0.0, "model": bytes(2000)}}]
)
def test_a_key_is_freed_once_the_earliest_possible_row_would_reset_it(harness: StepHarness, options: Any) -> None:
    ended = 'b ["ü\\'
    harness.send(0, device="a")
    harness.send(-1 / 60e6, device=ended)
    engine = start(harness, **options)
    wait(harness, engine, 7)
    assert list_stored_keys(harness) == ["a", ended]

    wait(harness, engine, 1)
    assert (engine.fields()["keys"], list_stored_keys(harness)) == (1, ["a"])

    harness.send(60, device="a")
    harness.send(60, device=ended)
    start(harness, **options)
    assert harness.column(TOTALS) == [1, 2, 1, 1]


def test_freeing_leaves_the_same_key_of_a_step_without_forget(harness: StepHarness) -> None:
    job = Totals(forget="1 hour").job
    job.step(stream="readings", table="lasting", key="device", state={"total": 0.0})(
        Totals("other").job.stateful_steps[0].function
    )
    harness.send(0)
    catch_up(engine := harness.start(job, retention_s=RETENTION))
    wait(harness, engine, 20)
    assert harness.column("SELECT DISTINCT step FROM job_memory_partials") == ["lasting"]


def test_without_retention_a_late_row_still_finds_its_key(harness: StepHarness) -> None:
    harness.send(0)
    catch_up(engine := harness.start(Totals(forget="1 hour").job))
    wait(harness, engine, 50)
    harness.send(30)
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 2]


def test_keys_that_ended_before_a_start_are_freed_at_once(harness: StepHarness) -> None:
    harness.send(0, device="a")
    harness.send(120, device="b")
    wait(harness, start(harness, forget=None), 10)
    start(harness)
    assert list_stored_keys(harness) == ["b"]


def test_a_key_is_kept_until_its_idle_call(harness: StepHarness) -> None:
    watermarks = [FIRST]
    job = Totals(forget="1 hour", idle="2 hours", on_idle=lambda _, state: {"total": -state["total"]}).job
    harness.send(0)
    catch_up(engine := harness.start(job, retention_s=RETENTION, watermark=lambda _: watermarks[-1]))
    wait(harness, engine, 20)

    watermarks.append(us_to_datetime(harness.clock.time_us()))
    wait(harness, engine, 1)
    assert (harness.column(TOTALS), list_stored_keys(harness)) == ([1, -1], [])


def test_a_longer_retention_and_a_rerun_leave_the_results_of_a_freed_key(harness: StepHarness, tmp_path: Path) -> None:
    harness.send(0, 1)
    wait(harness, start(harness), 10)
    assert not list_stored_keys(harness)

    expire(harness.lake, 10 * AGE)
    harness.send(30, 600)
    start(harness)
    rerun = Rerun(
        harness.lake, LocalRunner(Totals(forget="1 hour").job), "1", tmp_path / "journal", None, harness.clock
    )
    rerun.compute()
    rerun.commit()

    progress = read_status(harness).progress
    assert harness.column(TOTALS) == [1, 2, 1]
    assert progress.ignored
    assert progress.freed_before == datetime_to_us(FIRST + timedelta(minutes=61)) + 1


@pytest.mark.usefixtures("trusted_clock")
def test_a_wrong_clock_that_is_believed_frees_no_key(harness: StepHarness) -> None:
    catch_up(engine := start(harness))
    wait(harness, engine, 2)
    harness.send(120)
    catch_up(engine)

    harness.clock.jump(YEAR_S)
    catch_up(engine)
    assert read_status(harness).progress.horizon > datetime_to_us(FIRST + timedelta(days=300))

    harness.clock.jump(-YEAR_S)
    harness.send(121)
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 2]


@pytest.mark.usefixtures("trusted_clock")
def test_a_horizon_is_not_lowered_to_the_rows_of_a_freed_key(harness: StepHarness) -> None:
    harness.send(0)
    engine = start(harness)
    wait(harness, engine, 2)
    harness.clock.jump(YEAR_S)
    catch_up(engine)
    assert not list_stored_keys(harness)

    harness.clock.jump(-YEAR_S)
    harness.delete("true")
    harness.send(30, 120)
    start(harness)
    assert harness.query("SELECT hour(ts), minute(ts), total FROM totals ORDER BY ts") == [(0, 0, 1), (2, 0, 1)]
