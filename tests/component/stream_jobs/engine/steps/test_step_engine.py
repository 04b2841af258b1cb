"""Tests for `key=` steps on a lake: what the function is given, and what its tables hold afterwards."""

import pickle
import random
from datetime import timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.errors import RejectError, RetryError
from edgewater.protocol.time_units import datetime_to_us
from lake.devices.step_erasure import plan_device_erasure
from lake.snapshots.progress import Retention, find_slot
from lake.user_transactions.commit import commit
from stream_jobs.engine.steps import checkpoint_budget, feeding
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.protocol import StepDescription
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.engine.steps.step_input import check_step_input, plan_step_input
from tests.support.data.keyed_steps import (
    FIRST,
    TOTALS,
    StepHarness,
    Totals,
    build_changes_job,
    catch_up,
    compute_expected_results,
    expire,
    parts,
    read_status,
    result,
    rows_of,
)
from tests.support.wait import DEADLINE_S

DAY = 1440
PICKLE = pickle.dumps, pickle.loads


@pytest.fixture
def harness(tmp_path: Path) -> StepHarness:
    return StepHarness(tmp_path, now=40 * DAY)


def test_rows_are_given_once_although_they_are_held_committed_and_tied(harness: StepHarness) -> None:
    totals = Totals()
    harness.send(0)
    engine = harness.start(totals.job)
    for minute in (1, 1, 1, 2):
        harness.hold(harness.make_rows(minute))
        catch_up(engine)
    harness.commit()
    catch_up(engine)
    engine.close()
    harness.send(3)
    catch_up(harness.start(totals.job))
    assert harness.column(TOTALS) == [1, 2, 3, 4, 5, 6]
    assert len(totals.calls) == 6
    assert not read_status(harness).is_behind


def test_late_row_after_a_restart_replays_as_few_rows_at_ten_times_the_history(tmp_path: Path) -> None:
    replayed = []
    for rows in (500, 5000):
        harness, totals = StepHarness(tmp_path / str(rows), now=5000), Totals()
        harness.send(*range(5000 - rows, 5000))
        catch_up(engine := harness.start(totals.job))
        engine.close()
        totals.calls.clear()
        harness.send(4990.5)
        catch_up(harness.start(totals.job))
        assert harness.column(TOTALS) == [*range(1, rows + 2)]
        replayed.append(len(totals.calls))
    assert replayed[0] == replayed[1] < 60


@pytest.mark.parametrize("minute", [0.5, 1, 2], ids=["late", "tied", "new"])
def test_results_of_a_row_that_a_power_loss_takes_back_are_removed(
    harness: StepHarness, monkeypatch: pytest.MonkeyPatch, minute: float
) -> None:
    monkeypatch.setattr(checkpoint_budget, "_BURST_BYTES", 1)  # Only the first pass stores a checkpoint.
    job = Totals().job
    harness.send(0, 1)
    catch_up(engine := harness.start(job))
    harness.hold(harness.make_rows(minute, value=10.0) + harness.make_rows(minute, device="b"))
    catch_up(engine)
    assert len(harness.column(TOTALS)) == 4
    harness.lose_held_rows()
    catch_up(harness.start(job))
    assert harness.column(TOTALS) == [1, 2]


def test_uncommitted_rows_take_one_query_and_are_checked_again_only_if_they_have_changed(
    harness: StepHarness, input_queries: list[str]
) -> None:
    harness.send(0)
    catch_up(engine := harness.start(Totals().job))

    input_queries.clear()
    for minute in (1, 2, 3):
        others = [row for n in (1, 2, 3) for row in harness.make_rows(minute + n / 600, device=f"other-{n}")]
        harness.hold(harness.make_rows(minute) + others)
        catch_up(engine)
    assert harness.column(TOTALS) == [1, 2, 3, 4, *[1, 2, 3] * 3]
    assert len(input_queries) == 3

    harness.hold(harness.make_rows(1.5, value=10.0))
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 2, 12, 13, 14, *[1, 2, 3] * 3]
    harness.lose_held_rows()
    harness.hold(harness.make_rows(*range(4, 24), value=100.0))
    catch_up(engine)
    assert harness.column(TOTALS) == [*range(1, 2002, 100)]
    harness.lose_held_rows()
    catch_up(engine)
    assert harness.column(TOTALS) == [1]


@pytest.mark.parametrize("rows_ahead_max", [2, 5000])
def test_uncommitted_rows_in_any_order_give_the_results_of_a_loop(
    harness: StepHarness, monkeypatch: pytest.MonkeyPatch, seed: int, rows_ahead_max: int
) -> None:
    monkeypatch.setattr("stream_jobs.engine.steps.step_input._ROWS_AHEAD_MAX", rows_ahead_max)
    chance = random.Random(seed)
    rows = rows_of(chance, 16)
    harness.commit(rows[:1])
    catch_up(engine := harness.start(job := build_changes_job()))
    for part in parts(chance, rows[1:]):
        harness.hold(part.to_pylist())
        catch_up(engine)
    assert sorted(map(result, harness.lake.snapshot().query("FROM changes").dicts())) == compute_expected_results(
        job, rows
    )


def test_deleting_all_rows_of_a_key_removes_its_results_and_its_state(harness: StepHarness) -> None:
    harness.send(0, 1)
    harness.send(0, 1, 2, device="b")
    catch_up(engine := harness.start(Totals().job))
    harness.delete("device = 'a' OR \"row\" = 1")
    catch_up(engine)
    assert harness.query("SELECT device, total FROM totals ORDER BY ALL") == [("b", 1), ("b", 2)]
    assert engine.fields()["keys"] == 1


def test_renamed_function_continues_and_overridden_keys_are_replaced(harness: StepHarness) -> None:
    harness.send(0, 2)
    harness.send(0, 2, device="b", value=10.0)
    catch_up(harness.start(Totals(extra={"device": "all"}).job))
    harness.send(1)
    catch_up(harness.start(Totals("renamed", extra={"device": "all"}).job))
    found = harness.query("SELECT row_key, list(total ORDER BY total) FROM totals GROUP BY ALL ORDER BY ALL")
    assert found == [('["a"]', [1, 2, 3]), ('["b"]', [10, 20])]


def test_changed_key_replaces_all_results(harness: StepHarness) -> None:
    harness.send(0, 2)
    harness.send(1, device="b")
    catch_up(harness.start(Totals().job))
    catch_up(harness.start(Totals(key="name").job))
    assert harness.query("SELECT name, total FROM totals ORDER BY ALL") == [("t", 1), ("t", 2), ("t", 3)]


def test_step_over_wide_still_gets_a_reading_whose_last_row_is_deleted(harness: StepHarness) -> None:
    totals = Totals(stream="wide")
    harness.send(0, name="old")
    catch_up(harness.start(totals.job))
    harness.send(1, name="value", value=2.0)
    harness.delete("name = 'old'")
    catch_up(harness.start(totals.job))
    assert (totals.calls[-1]["old"], totals.calls[-1]["value"]) == (None, 2.0)


def test_step_over_too_many_columns_keeps_its_results_and_resumes_after_a_cleanup(
    harness: StepHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lake.views.wide_selection.NAMES_MAX", 1)
    monkeypatch.setattr("lake.views.wide_selection.COMPLETE_COLUMNS_MAX", 2)
    harness.send(0, name="value", value=2.0)
    catch_up(harness.start(Totals(stream="wide").job))

    harness.send(1, name="value", value=3.0)
    for name in ("x", "y"):
        harness.send(1, name=name)
    catch_up(engine := harness.start(Totals(stream="wide").job))
    assert "needs all 3 columns of wide" in read_status(harness).problem
    assert harness.column(TOTALS) == [2]

    harness.delete("name = 'y'")
    harness.clock.advance(60)
    catch_up(engine)
    assert (read_status(harness).problem, harness.column(TOTALS)) == ("", [2, 5])

    # The step has pinned the column x, which must give way to a new reading once its rows are deleted.
    harness.delete("name = 'x'")
    harness.send(2, name="value", value=4.0)
    harness.send(2, name="z")
    harness.clock.advance(60)
    catch_up(engine)
    assert (read_status(harness).problem, harness.column(TOTALS)) == ("", [2, 5, 9])


def test_step_reads_wide_and_tables_without_provenance(harness: StepHarness) -> None:
    harness.send(0, 1, name="value", value=2.0)
    catch_up(engine := harness.start(Totals(stream="wide").job))
    harness.send(0.5, name="value", value=5.0)
    catch_up(engine)
    assert harness.column(TOTALS) == [2, 7, 9]
    orders = {"day": [FIRST.date()] * 3, "line": pa.array([7, 7, None], pa.int32()), "value": [5.0, 2.0, 1.0]}
    job = Job("lines")
    job.step(stream="orders", table="lines", key="line", state={"total": 0.0})(Totals().job.stateful_steps[0].function)
    catch_up(engine := harness.start(job))
    for _ in range(2):
        harness.lake.write({"orders": pa.table(orders)})
        catch_up(engine)
    assert harness.column("SELECT total FROM lines ORDER BY line, total") == [2, 4, 9, 14, 1, 2]


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELECT device, max(value) AS value FROM readings GROUP BY ALL", "cannot be followed in the order of time"),
        ("SELECT ts, device, lag(value) OVER (PARTITION BY device ORDER BY ts) AS v FROM readings", "stored=True"),
    ],
)
def test_unsuitable_input_is_refused_with_the_remedy(harness: StepHarness, query: str, message: str) -> None:
    job = Job("views")
    job.sql("source", query)
    harness.start(job)
    step = StepDescription("total", "source", ("totals",), ("device",))
    with pytest.raises(RejectError, match=f"step total reads source.*{message}"):
        check_step_input(step, plan_step_input(harness.lake.snapshot(), step), {"readings": Retention(86_400)})


def test_unreadable_input_stops_the_step_until_it_is_fixed(harness: StepHarness) -> None:
    engine = harness.start(Totals(stream="orders", key="line").job)
    harness.lake.write({"orders": pa.table({"ts": [FIRST]})})
    catch_up(engine)
    assert "orders has no column line" in read_status(harness).problem
    assert "orders has no column line" in engine.fields()["failing"][0]["last_error"]
    harness.lake.write({"orders": pa.table({"ts": [FIRST], "line": [1]})})
    harness.clock.advance(60)
    catch_up(engine)
    assert (read_status(harness).problem, engine.fields()["failing"]) == ("", [])
    assert harness.column("SELECT total FROM totals") == [1, 1]


def test_engines_feed_only_their_slots_and_take_over_without_a_replay(harness: StepHarness) -> None:
    first, second = Totals(), Totals()
    engines = harness.start(first.job), harness.start(second.job)
    engines[0].slots, engines[1].slots = {find_slot("a")}, {find_slot("b")}
    for minute in (0, 1):
        harness.send(minute)
        harness.send(minute, device="b")
        for engine in engines:
            catch_up(engine)
        engines[0].slots, engines[1].slots = (), {find_slot("a"), find_slot("b")}
    assert [row["device"] for row in first.calls] == ["a"]
    assert sorted(row["device"] for row in second.calls) == ["a", "b", "b"]
    assert harness.column(TOTALS) == [1, 2, 1, 2]


@pytest.mark.parametrize("codec", [None, PICKLE])
def test_failing_row_leaves_no_trace_and_has_one_dead_letter(harness: StepHarness, codec: Any) -> None:
    engine = harness.start(Totals(codec=codec).job)
    for minute, value in ((1, 1.0), (2, 1.0), (3, 13.0), (4, 1.0), (0, 1.0)):
        harness.send(minute, value=value)
        catch_up(engine)
    assert harness.column(TOTALS) == [1, 2, 3, 4]
    assert harness.query("SELECT job, device, seq FROM dead_letters") == [("meter", "a", 3)]


def test_idle_result_waits_for_the_watermark_or_the_next_row_and_is_retracted(harness: StepHarness) -> None:
    job = Totals(idle="5 min", on_idle=lambda row, state: {"total": -state["total"]}).job
    idle, watermark = "SELECT minute(ts), total FROM totals WHERE total < 0 ORDER BY ALL", [FIRST]
    engine = harness.start(job, watermark=lambda _: watermark[0])
    harness.send(0, 5, 20)
    catch_up(engine)
    assert harness.query(idle) == [(10, -2)]
    watermark[0] += timedelta(minutes=26)
    catch_up(engine)
    assert harness.query(idle) == [(10, -2), (25, -3)]
    harness.send(8, 24)
    catch_up(engine)
    assert harness.query(idle) == [(13, -3)]


def test_key_that_becomes_idle_during_the_backfill_of_another_gets_no_row_twice(
    harness: StepHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feeding, "PART_ROWS", 2)
    totals, watermark = Totals(idle="5 min", on_idle=lambda row, state: {"total": -state["total"]}), [FIRST]
    harness.send(20)
    catch_up(engine := harness.start(totals.job, watermark=lambda _: watermark[0]))
    harness.send(1, 2, 3, device="b")
    watermark[0] += timedelta(minutes=26)
    catch_up(engine)
    assert harness.column(TOTALS) == [1, -1, 1, 2, 3, -3]
    assert len(totals.calls) == 4


def test_live_object_is_encoded_only_at_checkpoints_and_survives_a_dead_runner(harness: StepHarness) -> None:
    dumps = []
    codec = (lambda state: dumps.append(1) or pickle.dumps(state)), pickle.loads
    job = Totals(codec=codec, state={"total": 0.0, "weights": bytearray(300_000)}).job
    harness.start(job)

    class MortalRunner:
        def __init__(self) -> None:
            self.process, self.is_dead = LocalRunner(job), False
            self.describe = self.process.describe

        def run(self, request: Any) -> Any:
            if self.is_dead:
                raise RetryError("the runner has died")
            return self.process.run(request)

    engine = StepEngine(harness.lake, harness.clock, runner := MortalRunner())
    for minute in range(4):
        harness.send(minute)
        catch_up(engine)
    assert len(dumps) == 1
    runner.process = LocalRunner(job)
    harness.send(4)
    catch_up(engine)
    harness.send(5)
    runner.is_dead = True
    with pytest.raises(RetryError):
        engine.step()
    runner.is_dead = False
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 2, 3, 4, 5, 6]
    harness.clock.advance(300)
    catch_up(engine)
    assert len(dumps) == 2


def test_large_states_stay_within_the_daily_budget_and_reuse_their_entries(harness: StepHarness) -> None:
    engine = harness.start(Totals(codec=PICKLE, state={"total": 0.0, "weights": bytearray(4_000_000)}).job)
    for minute in range(12):
        harness.send(minute / 100)
        catch_up(engine)
        harness.clock.advance(300)
    written, names = harness.query(
        "SELECT count(*), count(DISTINCT entry) FROM job_memory_partials WHERE octet_length(value) > 1000000"
    )[0]
    assert 2 <= written <= 3  # An hour's share of 256 MB a day is 10.7 MB.
    assert names == 1


def test_state_that_is_too_large_for_a_checkpoint_is_reported_and_replayed(harness: StepHarness) -> None:
    job = Totals(codec=PICKLE, state={"total": 0.0, "weights": bytearray(5_000_000)}).job
    for minute in range(2):
        harness.send(minute)
        catch_up(engine := harness.start(job))
        harness.clock.advance(300)
        catch_up(engine)
        assert "bytes of a key's state" in engine.fields()["failing"][0]["last_error"]
    assert harness.column(TOTALS) == [1, 2]


def test_backfill_stops_with_the_reason_if_it_cannot_make_checkpoints(harness: StepHarness, monkeypatch: Any) -> None:
    monkeypatch.setattr(feeding, "PART_ROWS", 2)
    harness.send(1, 2, 3)
    catch_up(harness.start(Totals(codec=(str, str)).job))
    assert "the codec returned str; return bytes" in read_status(harness).problem


def test_backfill_is_committed_in_parts_and_resumes_after_a_kill(harness: StepHarness, monkeypatch: Any) -> None:
    monkeypatch.setattr(feeding, "PART_ROWS", 10)
    totals = Totals()
    harness.send(*range(30), *[30] * 15)
    assert harness.start(totals.job).step()
    assert harness.column(TOTALS) == [*range(1, 11)]
    assert read_status(harness).is_behind
    catch_up(harness.start(totals.job))
    assert harness.column(TOTALS) == [*range(1, 46)]
    assert len(totals.calls) == 45


def test_backfill_with_a_codec_gets_past_a_failing_row_in_a_later_part(harness: StepHarness, monkeypatch: Any) -> None:
    monkeypatch.setattr(feeding, "PART_ROWS", 2)
    totals = Totals(codec=PICKLE)
    harness.commit(harness.make_rows(1, 2, 3, 4, 6) + harness.make_rows(5, value=13.0))
    catch_up(harness.start(totals.job))
    assert (harness.column(TOTALS), len(totals.calls)) == ([1, 2, 3, 4, 5], 6)


def test_changed_codec_cannot_be_rerun_after_retention_but_another_table_starts_again(
    harness: StepHarness, tmp_path: Path
) -> None:
    settings = {"readings": 30 * 86_400}
    for day in (5, 9, 20, 39):
        harness.send(day * DAY)
    catch_up(harness.start(Totals(codec=PICKLE).job, retention_s=settings))
    harness.clock.advance(5 * 86_400)
    expire(harness.lake, timedelta(days=30))
    with pytest.raises(RejectError, match="give the step another table"):
        Rerun(harness.lake, LocalRunner(Totals().job), "1", tmp_path / "notes", None, harness.clock).compute()
    catch_up(harness.start(Totals(table="fresh").job, retention_s=settings))
    assert harness.column("SELECT total FROM fresh ORDER BY ts") == [1, 2]


@pytest.mark.parametrize("is_configured_first", [True, False])
def test_total_survives_retention_and_older_rows_are_reported(harness: StepHarness, is_configured_first: bool) -> None:
    job, settings = Totals().job, {"readings": 30 * 86_400}
    for day in (5, 9, 12, 20, 39):
        harness.send(day * DAY)
    if not is_configured_first:
        catch_up(harness.start(job))
    catch_up(harness.start(job, retention_s=settings))
    harness.clock.advance(5 * 86_400)
    expire(harness.lake, timedelta(days=30))
    assert harness.column("SELECT min(ts) FROM readings")[0] >= FIRST + timedelta(days=12)
    harness.send(19 * DAY)
    catch_up(engine := harness.start(job, retention_s=settings))
    assert harness.column(TOTALS) == [1, 2, 3, 4, 5, 6]
    assert not read_status(harness).progress.ignored
    harness.send(-1000 * DAY)
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 2, 3, 4, 5, 6]
    (span,) = read_status(harness).progress.ignored
    assert span.start == datetime_to_us(FIRST - timedelta(days=1000))


def test_retention_waits_for_a_stopped_step_and_then_leaves_its_total_alone(harness: StepHarness) -> None:
    job = Totals().job
    for day in (0, 1, 12, 39):
        harness.send(day * DAY)
    catch_up(harness.start(job))
    expire(harness.lake, timedelta(days=30))
    assert harness.column("SELECT count(*) FROM readings") == [4]
    for seconds in (7.5 * 86_400, 600):
        harness.clock.advance(seconds)
        expire(harness.lake, timedelta(days=30))
    assert harness.column("SELECT day(ts) FROM readings ORDER BY ts") == [13, 9]  # The days 12 and 39.
    harness.send(0.5 * DAY, 38 * DAY)
    catch_up(harness.start(job))
    assert harness.column(TOTALS) == [1, 2, 3, 4, 5]
    assert read_status(harness).progress.ignored


def test_erasure_removes_every_version_of_a_devices_state_and_its_overridden_results(harness: StepHarness) -> None:
    engine = harness.start(Totals(key=("name", "device"), extra={"device": "all"}).job)
    for minute in range(2):
        harness.send(minute, device="a", name="b")
        harness.send(minute, device="b", name="a")
        catch_up(engine)
    snapshot = harness.lake.snapshot()
    commit(harness.lake, snapshot, plan_device_erasure(snapshot, "a"), DEADLINE_S, again=False)
    assert harness.column("SELECT DISTINCT entry FROM job_memory_partials") == ['history ["a","b"]']
    assert harness.column("SELECT DISTINCT row_key FROM totals") == ['["a","b"]']


def test_good_rows_of_another_key_do_not_hide_a_failure_and_replays_count_it_once(harness: StepHarness) -> None:
    job = Job("ratio")
    job.step(stream="readings", table="ratios", key="device")(lambda row, _state: {"ratio": 1 / row["value"]})
    engine = harness.start(job)
    for minute, device, value in ((2, "broken", 0.0), (1, "broken", 1.0), (3, "fine", 1.0)):
        harness.send(minute, device=device, value=value)
        catch_up(engine)
        (failure,) = engine.fields()["failing"]
        assert failure["batches"] == engine.fields()["dead_letters"] == 1
        assert failure["last_error"].startswith("ZeroDivisionError")
    harness.clock.advance(61)
    assert engine.fields()["failing"] == []
