"""Query processes: their results, each layer of their confinement on its own, and the ways in which they end."""

import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from threading import Event

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater.errors import RejectError, RetryError
from lake.query.confined import client, landlock, pool
from lake.query.engine import QueryLimits, Relation, run_query, stream_query
from lake.query.errors import QueryCancelledError, QueryTimeoutError, QueryTooLargeError
from lake.query.fixed_interval import FixedInterval
from lake.transaction_log.records import Column
from tests.support.services.query_processes import (
    NO_LANDLOCK,
    NO_MAPPING_LIMIT,
    NO_MEMORY_WATCH,
    NO_SQL_CHECKS,
    altered_processes,
    list_query_processes,
)
from tests.support.wait import DEADLINE_S, until

CONFINED = QueryLimits(DEADLINE_S, 500_000_000, is_confined=True)
ENDLESS_ROWS = "FROM range(1000000000000)"
ENDLESS_SUM = f"SELECT sum(hash(range)) {ENDLESS_ROWS}"
LARGE_RESULT = "SELECT range, note FROM range(2000), (SELECT repeat(max(kwh)::TEXT, 200000) AS note FROM meters)"

needs_landlock = pytest.mark.skipif(bool(landlock.explain_missing_landlock()), reason="the kernel has no Landlock")


@pytest.fixture
def meters(tmp_path: Path) -> Relation:
    """A table with one row in a file, and one that is not committed."""
    file = tmp_path / "meters.parquet"
    pq.write_table(pa.table({"kwh": [1234]}), file)
    return Relation("meters", (Column("kwh", "long"),), [str(file)], rows=pa.table({"kwh": [5]}), names=lambda: ["rpm"])


def run_small_query() -> psutil.Process:
    """Check that a query works, and return the only query process."""
    assert run_query([], "SELECT 42 AS n", None, CONFINED, keep=True).dicts() == [{"n": 42}]
    (process,) = list_query_processes()
    return process


def overwrite(table: Relation) -> None:
    copy = f"WITH w AS (COPY (SELECT 7 AS kwh) TO '{table.files[0]}' (USE_TMP_FILE false)) SELECT 1"
    sql = f"FROM json_execute_serialized_sql(json_serialize_sql($${copy}$$))"
    run_query([table], sql, None, CONFINED)


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("FROM meters ORDER BY kwh", None),
        ("FROM meters WHERE false", None),
        ("SELECT COLUMNS(lambda name: name NOT IN ('uhugeint', 'double_array')) FROM test_all_types()", None),
        ("SELECT $step::TEXT, $list, current_setting('TimeZone')", {"step": FixedInterval(90_000), "list": [b"\0"]}),
        ("SELECT range, repeat('x', 1000) FROM range(20000)", None),
    ],
)
def test_result_equals_that_of_the_engine_in_this_process(meters: Relation, sql: str, parameters) -> None:
    limits = replace(CONFINED, timezone="Asia/Kolkata")
    expected = run_query([meters], sql, parameters, replace(limits, is_confined=False)).arrow()

    assert run_query([meters], sql, parameters, limits).arrow().equals(expected)


def test_error_is_explained_with_names_that_only_the_service_has(meters: Relation) -> None:
    with pytest.raises(RejectError, match="no column rpm, but readings of that name"):
        run_query([meters], "SELECT rpm FROM meters", None, CONFINED)


def test_long_error_is_cut() -> None:
    with pytest.raises(RejectError, match="xxx") as raised:
        run_query([], "SELECT error(repeat('x', 1000000))", None, CONFINED)
    assert len(str(raised.value)) == 200_000


@pytest.mark.parametrize(
    ("removed", "message"),
    [(NO_LANDLOCK, "is not allowed"), pytest.param(NO_SQL_CHECKS, "Permission denied", marks=needs_landlock)],
    ids=["checks", "landlock"],
)
def test_one_layer_alone_protects_the_file(meters: Relation, removed: str, message: str) -> None:
    with altered_processes(removed):
        with pytest.raises(RejectError, match=message):
            overwrite(meters)
        run_small_query()

    assert pq.read_table(meters.files[0]).to_pydict() == {"kwh": [1234]}


def test_file_is_overwritten_without_both_layers(meters: Relation) -> None:
    with altered_processes(NO_LANDLOCK, NO_SQL_CHECKS):
        overwrite(meters)

    assert pq.read_table(meters.files[0]).to_pydict() == {"kwh": [7]}


@needs_landlock
def test_every_thread_is_restricted_and_no_file_is_inherited() -> None:
    process = run_small_query()

    statuses = [path.read_text() for path in Path(f"/proc/{process.pid}/task").glob("*/status")]
    assert {"NoNewPrivs:\t1" in status for status in statuses} == {True}
    assert [file.path for file in process.open_files() if file.mode != "r"] == []


def test_sort_that_exceeds_its_memory_can_use_temporary_files() -> None:
    limits = replace(CONFINED, memory_bytes=64_000_000, threads=1)
    sql = "SELECT repeat('x', 200) || range FROM range(500000) ORDER BY hash(range)"

    with stream_query([], sql, None, limits, batch_rows=2048) as result:
        assert sum(map(len, result)) == 500_000


def test_kernel_alone_stops_a_large_query_and_the_next_works(meters: Relation) -> None:
    with altered_processes(NO_MEMORY_WATCH):
        process = run_small_query()
        assert psutil.RLIM_INFINITY not in process.rlimit(psutil.RLIMIT_DATA)
        # The limit depends on the number of CPUs. A lower one lets the same query exceed it on every machine.
        lower_limit = process.memory_info().data * 2 + 200_000_000
        process.rlimit(psutil.RLIMIT_DATA, (lower_limit, lower_limit))

        with pytest.raises(QueryTooLargeError, match="more memory than allowed"):
            run_query([meters], LARGE_RESULT, None, CONFINED)
        run_small_query()


def test_memory_watch_alone_stops_a_large_query_and_the_next_works(meters: Relation) -> None:
    with altered_processes(NO_MAPPING_LIMIT, "memory_limit.PROCESS_BYTES_MAX = 300_000_000"):
        with pytest.raises(QueryTooLargeError, match="more memory than allowed"):
            run_query([meters], LARGE_RESULT, None, CONFINED)
        run_small_query()


def test_process_is_reused_after_an_error_a_timeout_a_cancel_and_an_unread_result(monkeypatch) -> None:
    monkeypatch.setattr(client, "GRACE_S", DEADLINE_S)
    process = run_small_query()
    cancel = Event()

    with pytest.raises(RejectError, match="no table nowhere"):
        run_query([], "FROM nowhere", None, CONFINED)
    with pytest.raises(QueryTimeoutError, match=r"longer than 0\.1 s"):
        run_query([], ENDLESS_SUM, None, replace(CONFINED, timeout_s=0.1))
    with stream_query([], ENDLESS_ROWS, None, replace(CONFINED, cancel=cancel), batch_rows=2048) as result:
        cancel.set()
        with pytest.raises(QueryCancelledError):
            next(iter(result))
    with stream_query([], ENDLESS_ROWS, None, CONFINED, batch_rows=2048) as result:
        assert len(next(iter(result))) == 2048

    assert run_small_query() == process


@pytest.mark.parametrize("error", [QueryCancelledError, QueryTimeoutError])
def test_process_that_does_not_stop_is_killed(error: type[Exception], monkeypatch) -> None:
    monkeypatch.setattr(client, "GRACE_S", 0.05)
    process = run_small_query()
    process.suspend()
    cancel = Event()
    if error is QueryCancelledError:
        cancel.set()

    with pytest.raises(error):
        run_query([], ENDLESS_SUM, None, replace(CONFINED, timeout_s=0.1, cancel=cancel))

    assert not process.is_running()


@pytest.mark.parametrize(("number", "error"), [(signal.SIGKILL, RetryError), (signal.SIGABRT, RejectError)])
def test_death_of_a_process_fails_only_its_own_query(number: int, error: type[Exception], caplog) -> None:
    process = run_small_query()
    folder = Path(process.environ()["TMPDIR"])

    with stream_query([], ENDLESS_ROWS, None, CONFINED, batch_rows=2048) as result:
        process.send_signal(number)
        with pytest.raises(error, match="process"):
            sum(map(len, result))

    assert f"ended with status {-number}" in caplog.text
    assert not folder.exists()
    assert run_small_query() != process


def test_process_that_died_while_idle_is_replaced() -> None:
    process = run_small_query()
    process.kill()
    until(lambda: has_exited(process))

    assert run_small_query() != process


def test_idle_process_ends(monkeypatch) -> None:
    pool.query_processes.close()
    monkeypatch.setattr(pool, "IDLE_MAX_S", 0.05)

    with stream_query([], "SELECT 1", None, CONFINED) as result:
        (process,) = list_query_processes()
        assert sum(map(len, result)) == 1

    until(lambda: not process.is_running())


def test_failure_to_apply_landlock_runs_no_query(caplog) -> None:
    with (
        altered_processes("landlock._read_version = lambda: 1", "landlock._RESTRICT_SELF = 9999"),
        pytest.raises(RejectError, match="see the console's log"),
    ):
        run_small_query()

    assert "Landlock failed" in caplog.text


def test_busy_process_ends_when_its_service_is_killed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    limits = "QueryLimits(memory_bytes=100_000_000, threads=1, is_confined=True)"
    program = f"from lake.query.engine import *; run_query([], '{ENDLESS_ROWS} ORDER BY hash(range)', None, {limits})"

    with subprocess.Popen([sys.executable, "-c", program]) as service:
        try:
            until(lambda: list(tmp_path.glob("edgewater-query-*/edgewater-query-*")), what="the query's own folder")
            (process,) = list_query_processes(service.pid)
        finally:
            service.kill()

    try:
        until(lambda: has_exited(process))
    except AssertionError:
        process.kill()
        raise


def has_exited(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1
    except psutil.NoSuchProcess:
        return True
