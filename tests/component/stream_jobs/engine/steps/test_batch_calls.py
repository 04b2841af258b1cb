"""Tests for stored steps (`stored=True`), which get the rows of the lake in batches."""

from datetime import timedelta

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from edgewater import Job
from edgewater.errors import RejectError, StopError
from edgewater.testing import JobKit
from lake.planner.halted_tables import explain_halted
from lake.query.engine import QueryLimits
from lake.transaction_log.regions import EVERYTHING
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps import feeding, step_input
from stream_jobs.engine.steps.batch_calls import SAMPLE_ROWS
from stream_jobs.engine.steps.local_runner import LocalRunner, describe_job
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.engine.table_status import describe_tables
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import FIRST, catch_up

SCORES = "SELECT score FROM scores ORDER BY device, row_ts"
READINGS = [{"device": device, "name": "t", "value": value} for device, value in (("a", 1.0), ("b", 2.0), ("a", 3.0))]


def build_job(function, stream="readings", **options):
    job = Job("scores")
    job.step(stream=stream, stored=True, **options or {"table": "scores"})(function)
    return job


def double(rows):
    if 13 in rows["value"].to_pylist():
        raise ValueError("13")
    return rows.select(["ts", "device"]).append_column("score", pc.multiply(rows["value"], 2))


def test_history_of_all_devices_comes_in_one_call_over_wide(harness):
    sizes = []

    def score(rows):
        sizes.append(rows.num_rows)
        frame = rows.to_pandas()
        return frame.assign(score=frame["t"] + frame["u"]).dropna().iloc[::-1]

    for device, value in (("a", 1.0), ("b", 2.0)):
        harness.send(0, 1, 2, device=device, value=value)
        harness.send(0, 2, device=device, name="u", value=10.0)
    catch_up(harness.start(build_job(score, "wide")))

    assert sizes == [6]
    assert harness.column(SCORES) == [11, 11, 12, 12]
    assert harness.column("SELECT DISTINCT ts = row_ts FROM scores") == [True]


def test_long_history_of_a_view_is_read_in_periods_and_only_changed_rows_are_replayed(harness, monkeypatch):
    monkeypatch.setattr(step_input, "_QUERY_ROWS_MAX", 20)
    monkeypatch.setattr(step_input, "_ROWS_AHEAD_MAX", 5)
    given = []

    def note(rows):
        given.extend(rows["device"].to_pylist())
        return rows

    harness.send(*range(60))
    harness.send(*range(30, 60), device="b")
    job = build_job(note, "wide")
    engine = harness.start(job)
    catch_up(engine)
    source = step_input.StepInput(harness.lake.snapshot(), describe_job(job).steps[0], QueryLimits())
    assert len(source.split(EVERYTHING)) >= 4

    given.clear()
    harness.send(0, device="b", name="u")  # With a new column, all rows are compared with the checkpoints.
    catch_up(engine)

    assert given == ["b"] * 31
    select = "SELECT device, ts, t, u FROM {} ORDER BY ALL"
    assert harness.query(select.format("scores")) == harness.query(select.format("wide"))


def test_changed_function_applies_to_new_and_replayed_rows_as_the_status_says(harness):
    harness.send(0, 10)
    harness.send(0, 10, device="b")
    catch_up(harness.start(build_job(double)))

    engine = harness.start(build_job(lambda rows: double(rows).to_pandas().assign(score=7.0)))
    harness.send(20, device="b")
    harness.send(9)
    catch_up(engine)

    assert harness.column(SCORES) == [2, 7, 7, 2, 2, 7]
    (table,) = describe_tables(harness.lake.snapshot())
    assert "a late row replays its device with the current code and model" in table.status.refresh


def test_only_the_failing_row_is_a_dead_letter_until_it_is_deleted(harness):
    harness.send(*range(50))
    harness.send(7, device="b", value=13.0)
    harness.send(8, device="c")
    engine = harness.start(build_job(double))
    catch_up(engine)

    assert harness.column(SCORES) == [2] * 51
    ((key, time, reason),) = harness.query("SELECT row_key, row_ts, reason FROM dead_letters")
    assert (key, time) == ('["b"]', FIRST + timedelta(minutes=7))
    assert reason.startswith("step double: ValueError: 13")
    assert 'raise ValueError("13")' in reason

    harness.delete("value = 13")
    catch_up(engine)
    assert harness.query("FROM dead_letters") == []


def test_function_that_fails_for_everything_stops_and_its_fix_gets_all_rows(harness):
    harness.send(*range(1000))
    catch_up(harness.start(build_job(lambda rows: rows["typo"])))

    (table,) = describe_tables(harness.lake.snapshot())
    assert "fails for every row that was tried, so its rows wait: KeyError" in table.status.problem
    assert "is not being updated" in explain_halted(harness.lake.snapshot(), [table.entry.name])
    assert harness.query("FROM dead_letters") == []

    catch_up(harness.start(build_job(double)))
    assert harness.column(SCORES) == [2] * 1000
    assert describe_tables(harness.lake.snapshot())[0].status.problem == ""
    assert explain_halted(harness.lake.snapshot(), [table.entry.name]) == ""


def test_function_that_fails_for_everything_stops_also_if_its_batches_are_small(harness, monkeypatch):
    monkeypatch.setattr(feeding, "PART_ROWS", 15)
    harness.send(*range(100), value=13.0)
    catch_up(harness.start(build_job(double)))

    assert "fails for every row" in describe_tables(harness.lake.snapshot())[0].status.problem
    assert len(harness.query("FROM dead_letters")) < SAMPLE_ROWS


def test_step_with_wait_gets_its_whole_batch_again_after_an_outage(harness):
    sizes = []

    def call_service(rows):
        sizes.append(rows.num_rows)
        if len(sizes) == 1:
            raise ConnectionError("the service is down")
        return double(rows)

    job = build_job(call_service, table="scores", wait="1 hour")
    harness.send(0, 1)
    register_job(harness.lake, job)
    catch_up(StepEngine(harness.lake, harness.clock, LocalRunner(job, should_stop=lambda: False)))

    assert sizes == [2, 2]
    assert harness.column(SCORES) == [2, 2]


def test_backlog_of_bad_rows_from_one_device_does_not_stop_a_working_step(harness):
    engine = harness.start(build_job(double))
    harness.send(0)
    catch_up(engine)
    harness.send(*range(SAMPLE_ROWS + 1), device="b", value=13.0)
    catch_up(engine)

    assert harness.column("SELECT count(*) FROM dead_letters") == [SAMPLE_ROWS + 1]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda frame: frame.drop(columns="ts"), "its results have no column ts"),
        (lambda frame: frame.drop(columns="device"), "its results have no column device"),
        (lambda frame: frame.assign(ts="noon"), "its results have ts as "),
        (lambda frame: frame.assign(ts=frame["ts"] + timedelta(seconds=2)), "but none of its rows has"),
        (lambda frame: frame.assign(device=frame["device"].map({"a": "b", "b": "a"})), "but none of its rows has"),
    ],
)
def test_result_without_the_time_and_device_of_a_row_makes_a_dead_letter(change, reason):
    kit = JobKit(build_job(lambda rows: change(rows.to_pandas())))
    kit.feed("readings", READINGS)

    assert sorted(letter.rows["value"][0].as_py() for letter in kit.dead_letters) == [1, 2, 3]
    assert kit.tables["scores"].num_rows == 0
    assert all(reason in letter.reason for letter in kit.dead_letters)


@pytest.mark.parametrize("window", ["ts::DATE", *as_extended("time_bucket(INTERVAL '1 hour', ts)")])
@pytest.mark.parametrize("extra", [{}, {"device": "fleet"}])
def test_view_without_device_or_ts_has_its_results_replaced(harness, window, extra):
    job = build_job(lambda rows: rows.to_pandas().assign(**extra), "counts")
    job.sql("counts", f"SELECT {window} AS Start, count(*) AS n FROM readings GROUP BY ALL")
    engine = harness.start(job)
    for device in "ab":
        harness.send(1, 1441, device=device)
        catch_up(engine)

    assert harness.query("SELECT ts, n FROM scores ORDER BY ts") == [(FIRST, 2), (FIRST + timedelta(1), 2)]


def test_step_reads_the_table_of_another_job_and_writes_several_tables():
    reader = Job("reader")

    @reader.step(stream="scores", tables=("high", "low"), stored=True)
    def split(rows):
        is_high = pc.greater(rows["score"], 3)
        return {"high": rows.filter(is_high), "low": rows.filter(pc.invert(is_high))}

    kit = JobKit(reader, build_job(double))
    kit.feed("readings", READINGS)

    assert sorted(kit.tables["high"]["score"].to_pylist()) == [4, 6]
    assert kit.tables["low"].to_pylist() == [{"ts": FIRST, "device": "a", "score": 2, "row_ts": FIRST}]


def test_assert_any_cut_notices_a_result_that_depends_on_the_batch():
    JobKit(build_job(double)).assert_any_cut("readings", READINGS[:2])

    kit = JobKit(build_job(lambda rows: double(rows).append_column("n", pa.repeat(len(rows), len(rows)))))
    with pytest.raises(AssertionError, match="with one row in each call"):
        kit.assert_any_cut("readings", READINGS[:2])


@pytest.mark.parametrize("option", [{"key": "device"}, {"state": {}}, {"forget": "1 day"}])
def test_options_of_stateful_steps_are_refused(option):
    with pytest.raises(RejectError, match="stored=True is for a step that gets batches"):
        build_job(double, table="scores", **option)


def test_table_of_a_stateless_step_cannot_become_stored(harness):
    stateless = Job("scores")
    stateless.step(stream="readings", table="scores")(double)
    register_job(harness.lake, stateless)
    harness.lake.write({"scores": pa.table({"score": [1.0]})})

    with pytest.raises(StopError, match="give the new table another name"):
        register_job(harness.lake, build_job(double))
