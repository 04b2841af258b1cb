"""Steps with the same input read it once, and never get rows that were read for another question."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.errors import RetryError
from edgewater.system.clock import ManualClock
from lake.query.engine import QueryLimits
from lake.transaction_log.regions import EVERYTHING
from stream_jobs.engine.steps.protocol import StepDescription
from stream_jobs.engine.steps.shared_reads import AGE_MAX_S, BYTES_MAX, SharedReads, get_shared_reads
from stream_jobs.engine.steps.step_input import StepInput
from tests.support.data.keyed_steps import StepHarness, Totals, catch_up
from tests.support.wait import DEADLINE_S


def test_steps_of_several_jobs_query_new_late_and_committed_rows_once(
    harness: StepHarness, input_queries: list[str]
) -> None:
    engines = []
    for name in ("first", "second"):
        job = Job(name)
        job.step(stream="readings", table=name, key="device", state={"total": 0.0})(
            Totals().job.stateful_steps[0].function
        )
        engines.append(harness.start(job))

    for send, minute in ((harness.commit, 1), (harness.hold, 3), (harness.hold, 2), (harness.commit, 4)):
        send(harness.make_rows(minute, value=float(minute)))
        catch_up(engines[0])
        assert input_queries

        input_queries.clear()
        catch_up(engines[1])
        assert not input_queries

    assert harness.column("SELECT total FROM second ORDER BY ts") == [1, 3, 6, 10]


def test_steps_of_a_pass_share_a_read_while_rows_arrive(harness: StepHarness, input_queries: list[str]) -> None:
    job = Job("busy")

    @job.step(stream="readings", table="first", key="device", state={"rows": 0})
    def send_another(row: Any, _state: Any) -> None:
        if row["value"] == 2:
            harness.hold(harness.make_rows(3))

    job.step(stream="readings", table="second", key="device", state={"rows": 0})(lambda _row, _state: None)
    engine = harness.start(job)
    harness.send(1)
    catch_up(engine)

    harness.hold(harness.make_rows(2, value=2.0))
    input_queries.clear()
    engine.step()
    assert len(input_queries) == 1


def test_the_same_sql_is_run_again_for_other_rows_or_keys(harness: StepHarness) -> None:
    def count_rows(key: str) -> int:
        step = StepDescription("total", "readings", ("totals",), ("device",))
        source = StepInput(harness.lake.snapshot(), step, QueryLimits(), reads=get_shared_reads(harness.lake))
        return source.read(EVERYTHING, {key: 0}, None).num_rows

    harness.send(1)
    assert (count_rows('["a"]'), count_rows('["b"]')) == (1, 0)
    harness.send(2)
    assert count_rows('["a"]') == 2
    harness.hold(harness.make_rows(3))
    assert count_rows('["a"]') == 3
    harness.lose_held_rows()
    assert count_rows('["a"]') == 2


def test_results_are_dropped_by_size_and_age() -> None:
    clock = ManualClock()
    reads = SharedReads(clock)
    large = pa.table({"value": [bytes(BYTES_MAX // 2)]})
    fresh = pa.table({})
    reads.read("first", lambda: large)
    reads.read("second", lambda: large)
    assert reads.read("first", lambda: fresh) is fresh
    assert reads.read("second", lambda: fresh) is large

    clock.advance(AGE_MAX_S + 1)
    reads.drop_old()
    assert reads.read("second", lambda: fresh) is fresh


def test_a_hanging_read_delays_no_other_and_its_failure_is_not_shared() -> None:
    reads = SharedReads(ManualClock())
    rows = pa.table({})
    has_started, may_fail = Event(), Event()

    def hang() -> pa.Table:
        has_started.set()
        assert may_fail.wait(DEADLINE_S)
        raise RetryError("the store is down")

    with ThreadPoolExecutor(2) as pool:
        failing = pool.submit(reads.read, "same", hang)
        assert has_started.wait(DEADLINE_S)
        waiting = pool.submit(reads.read, "same", lambda: rows)
        assert reads.read("other", lambda: rows) is rows

        may_fail.set()
        assert waiting.result() is rows
        with pytest.raises(RetryError):
            failing.result()
