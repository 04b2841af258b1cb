"""Queries on a small machine: which take turns, with how much memory they run, and that their rows stay the same."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from threading import Event

import pyarrow as pa
import pytest

from edgewater.errors import LimitError, RejectError, RetryError
from lake.query import attempts, connection_cache, memory_budget, turns
from lake.query.attempts import run_attempts, stream_attempts
from lake.query.confined.pool import query_processes
from lake.query.engine import QueryLimits, Relation, run_internal_query, run_query, stream_query
from lake.query.errors import QueryCancelledError, QueryTimeoutError, QueryTooLargeError
from lake.query.memory_budget import plan_attempts
from lake.query.turns import large_queries
from lake.transaction_log.records import Column
from tests.support.cases import as_extended
from tests.support.services.query_processes import list_query_processes, start_query_processes
from tests.support.wait import until

PANEL = QueryLimits(memory_bytes=500_000_000)
LIMIT = "current_setting('memory_limit') AS memory"
SMALL = f"SELECT 42 AS n, {LIMIT}"
SPILLING = f"""FROM (WITH texts AS MATERIALIZED (SELECT repeat('x', 1000) || range AS text FROM range(90000))
    SELECT count(*) AS n, {LIMIT} FROM texts WHERE text < (SELECT max(text) FROM texts))"""
UNSPILLABLE = f"SELECT strlen(string_agg(repeat('x', 1000), '')) AS n, {LIMIT} FROM range(100000)"
NUMBERS = Relation("numbers", (Column("n", "long"),), None, rows=pa.table({"n": [1]}))


@pytest.fixture(autouse=True)
def small_machine(monkeypatch):
    monkeypatch.setattr(memory_budget, "read_memory_bytes", lambda: 900_000_000)
    connection_cache.close_cached_databases()
    yield
    connection_cache.close_cached_databases()
    query_processes.close()
    assert len(large_queries) == 0, "every query has given up its turn"


def ask_whole(sql):
    return run_query([], sql, None, PANEL, keep=True).dicts()


def ask_internal(sql):
    return run_internal_query(NUMBERS, sql, [], PANEL).dicts()


def ask_streamed(sql, limits=PANEL):
    with stream_query([], sql, None, limits, keep=True) as result:
        return [row for batch in result for row in batch.to_pylist()]


def ask_confined(sql):
    return ask_streamed(sql, replace(PANEL, is_confined=True))


@contextmanager
def occupy_turn():
    """Hold the turn in another thread."""
    is_done = Event()

    def hold():
        with large_queries.take_turn(None):
            is_done.wait()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(hold)
        try:
            until(lambda: len(large_queries) == 1)
            yield is_done.set
        finally:
            is_done.set()


def fail_in_turn(*errors):
    """Return a function that raises the errors one by one and then succeeds, and the limits that it was given."""
    given = []

    def run(limits):
        given.append(limits)
        if len(given) <= len(errors):
            raise errors[len(given) - 1]
        return pa.table({"n": [1]})

    return run, given


def stream_numbers(*numbers_by_attempt):
    """Stream a full batch for each number. Every attempt but the last runs out of memory after its batches."""
    remaining = list(numbers_by_attempt)
    schema = pa.schema({"n": pa.int64()})

    def generate_batches(numbers):
        for number in numbers:
            yield pa.record_batch([pa.repeat(number, 70_000)], schema=schema)
        if remaining:
            raise QueryTooLargeError("too large")

    @contextmanager
    def start(_):
        yield pa.RecordBatchReader.from_batches(schema, generate_batches(remaining.pop(0)))

    return stream_attempts(plan_attempts(PANEL), start)


@pytest.mark.parametrize("ask", [ask_whole, ask_confined, *as_extended(ask_internal, ask_streamed)])
def test_query_gets_the_least_memory_with_which_it_works(ask):
    assert ask(SMALL) == [{"n": 42, "memory": "61.0 MiB"}]
    assert ask(SPILLING) == [{"n": 89_999, "memory": "128.0 MiB"}]
    assert ask(UNSPILLABLE) == [{"n": 100_000_000, "memory": "476.0 MiB"}]


def test_large_machine_runs_a_query_once_with_its_own_limit_and_without_a_turn(monkeypatch):
    monkeypatch.setattr(memory_budget, "read_memory_bytes", lambda: 3800 * 2**20)
    with occupy_turn():
        assert ask_whole(SPILLING) == [{"n": 89_999, "memory": "476.0 MiB"}]


def test_large_query_waits_for_its_turn_while_small_ones_run():
    with ThreadPoolExecutor(1) as thread, occupy_turn() as release:
        large = thread.submit(ask_whole, SPILLING)
        until(lambda: len(large_queries) == 2)
        assert ask_whole(SMALL)[0]["n"] == 42
        assert not large.done()

        release()
        assert large.result()[0]["n"] == 89_999


def test_waiting_query_can_be_cancelled():
    cancel = Event()
    run, given = fail_in_turn(QueryTooLargeError("too large"))
    with ThreadPoolExecutor(1) as thread, occupy_turn():
        waiting = thread.submit(run_attempts, plan_attempts(replace(PANEL, cancel=cancel)), run)
        until(lambda: len(large_queries) == 2)
        cancel.set()
        with pytest.raises(QueryCancelledError):
            waiting.result()
    assert len(given) == 1


def test_query_stops_waiting_for_a_turn_that_never_ends(monkeypatch):
    monkeypatch.setattr(turns, "WAIT_MAX_S", 0.01)
    run, _ = fail_in_turn(QueryTooLargeError("too large"))
    with occupy_turn():
        assert run_attempts(plan_attempts(PANEL), run).num_rows == 1


def test_waits_and_failed_attempts_leave_a_shared_time_limit_whole(monkeypatch):
    now_s = [time.monotonic()]
    monkeypatch.setattr(attempts, "_lost_times", attempts._LostTimes())
    monkeypatch.setattr(time, "monotonic", lambda: now_s[0])
    limits = replace(PANEL, timeout_s=10, started_s=now_s[0])
    remaining = []

    @contextmanager
    def wait_a_minute(_):
        now_s[0] += 60
        yield

    def run(attempt):
        remaining.append(attempt.remaining_s)
        now_s[0] += 3
        if attempt.memory_bytes < 100_000_000:
            raise QueryTooLargeError("too large")

    monkeypatch.setattr(large_queries, "take_turn", wait_a_minute)
    for _ in range(2):
        run_attempts(plan_attempts(limits), run)
    assert remaining == pytest.approx([10, 10, 7, 7])


@pytest.mark.parametrize(
    ("errors", "free_mb", "attempt_count"),
    [
        pytest.param([RejectError("there is no table")], 900, 1, id="wrong SQL"),
        pytest.param([QueryTimeoutError("slow")], 900, 1, id="slow without spilling"),
        pytest.param([QueryTooLargeError("large"), QueryTimeoutError("slow")], 400, 2, id="slow, and no memory free"),
        pytest.param([QueryTooLargeError("large")] * 3, 900, 3, id="too large for its own limit"),
    ],
)
def test_error_that_more_memory_cannot_avoid_is_raised(monkeypatch, errors, free_mb, attempt_count):
    monkeypatch.setattr(attempts, "read_free_memory", lambda: free_mb * 10**6)
    run, given = fail_in_turn(*errors)
    with pytest.raises(RejectError) as raised:
        run_attempts(plan_attempts(PANEL), run)
    assert raised.value is errors[-1]
    assert len(given) == attempt_count


@pytest.mark.parametrize(
    "error",
    [
        QueryTimeoutError("slow"),
        RejectError('IO Error: Could not write file "/tmp/edgewater-query-a/b.tmp": No space left on device'),
    ],
)
def test_query_that_cannot_spill_in_time_or_at_all_gets_its_own_limit(monkeypatch, error):
    monkeypatch.setattr(attempts, "read_free_memory", lambda: 600_000_000)
    run, given = fail_in_turn(QueryTooLargeError("large"), error)
    run_attempts(plan_attempts(PANEL), run)
    assert (given[-1].memory_bytes, given[-1].threads) == (500_000_000, None)


def test_result_is_limited_by_the_query_and_not_by_its_attempt():
    sql = "SELECT repeat('x', 1000) || range FROM range(100000)"
    assert run_query([], sql, None, PANEL).arrow().num_rows == 100_000
    with pytest.raises(LimitError):
        run_query([], sql, None, QueryLimits(memory_bytes=80_000_000))


def test_stream_that_runs_out_of_memory_after_its_first_rows_has_each_row_once():
    sql = "SELECT range::DOUBLE AS n FROM range(2000000) UNION ALL SELECT median(-range::DOUBLE) FROM range(12000001)"
    with stream_query([], sql, None, replace(PANEL, threads=1), batch_rows=8192) as result:
        numbers = pa.Table.from_batches(result)["n"]
    assert numbers.to_pylist() == [*range(2_000_000), -6_000_000]


def test_stream_continues_where_the_failed_attempts_ended():
    with stream_numbers([1], [1, 2], [1, 2, 3]) as (_, read_batch):
        assert [batch["n"][0].as_py() for batch in iter(read_batch, None)] == [1, 2, 3]


def test_stream_whose_repetition_has_other_rows_fails_and_never_looks_whole():
    with stream_numbers([1], [2, 1]) as (_, read_batch):
        read_batch()
        with pytest.raises(RejectError, match="add ORDER BY"):
            read_batch()
        with pytest.raises(RejectError, match="no further rows"):
            read_batch()


def test_short_result_gives_up_its_turn_and_its_instance_before_it_is_read():
    with stream_query([], SPILLING, None, PANEL, keep=True) as result:
        assert len(large_queries) == 0
        assert not connection_cache._cached_databases
        assert sum(batch.num_rows for batch in result) == 1


def test_reader_of_a_large_stream_can_run_another_large_query():
    run, _ = fail_in_turn(QueryTooLargeError("too large"))
    with stream_numbers([], [1, 2]):
        assert len(large_queries) == 1
        assert run_attempts(plan_attempts(PANEL), run).num_rows == 1


def test_small_machine_keeps_one_idle_query_process():
    start_query_processes(2)
    assert len(list_query_processes()) == 1


def test_large_query_from_the_network_is_stopped_before_it_exhausts_the_machine(monkeypatch):
    monkeypatch.setattr(memory_budget, "read_free_memory", lambda: 63_000_000)
    monkeypatch.setattr(memory_budget, "has_free_swap", lambda: False)
    monkeypatch.setattr(memory_budget, "QUICK_S", 3600)

    with pytest.raises(RetryError, match="the server has too little free memory for this query"):
        ask_confined(SPILLING)

    assert list_query_processes() == [], "its memory is free again"
    assert ask_confined(SMALL)[0]["n"] == 42


def test_slow_query_that_needs_little_memory_is_stopped_too_when_there_is_none(monkeypatch):
    monkeypatch.setattr(memory_budget, "read_free_memory", lambda: 63_000_000)
    monkeypatch.setattr(memory_budget, "has_free_swap", lambda: False)

    with pytest.raises(RetryError, match="the server has too little free memory for this query"):
        ask_confined("SELECT max(hash(range)) FROM range(1_000_000_000_000)")


@pytest.mark.parametrize(("free_mb", "has_swap"), [(65, False), (1, True)])
def test_large_query_goes_on_while_there_is_memory_or_swap(monkeypatch, free_mb, has_swap):
    monkeypatch.setattr(memory_budget, "read_free_memory", lambda: free_mb * 10**6)
    monkeypatch.setattr(memory_budget, "has_free_swap", lambda: has_swap)

    assert ask_confined(SPILLING)[0]["n"] == 89_999
