"""Tests that what queries leave in memory does not grow with the number of files that a lake has ever had."""

import gc
import shutil
import weakref
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import duckdb
import pytest

import lake
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.evaluation.incremental_reader import stream_query_batches
from lake.query import connection_cache
from lake.query.caches import distinct_values
from lake.query.deadline import QueryDeadline
from lake.query.engine import QueryLimits, Relation, run_internal_query, run_query
from lake.snapshot import unwrap_snapshot
from tests.support.data.lake_rows import readings

_SUM = "SELECT sum(value) AS total FROM readings"
_FOOTER_BYTES = "SELECT memory_usage_bytes AS size FROM duckdb_memory() WHERE tag = 'OBJECT_CACHE'"
Ask = Callable[[Relation, str], lake.Result]


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Iterator[ManualClock]:
    """The clock of an empty cache of DuckDB instances."""
    manual = ManualClock()
    monkeypatch.setattr(connection_cache, "monotonic", manual.monotonic_s)
    connection_cache.close_cached_databases()
    yield manual
    connection_cache.close_cached_databases()


@pytest.fixture
def versions(tmp_path: Path) -> list[Relation]:
    """Four versions of `readings`. Each has the values 0 to 9, in a file of its own."""
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
        first = unwrap_snapshot(here.snapshot()).relation("readings")
    (file,) = first.files
    return [replace(first, files=[shutil.copy(file, f"{file}.{number}.parquet")]) for number in range(4)]


def _ask_checked(relation: Relation, sql: str) -> lake.Result:
    return run_query([relation], sql, is_checked=True)


def _ask_internal(relation: Relation, sql: str) -> lake.Result:
    return run_internal_query(relation, sql, [], QueryLimits())


@pytest.mark.parametrize("ask", [_ask_checked, _ask_internal])
def test_footers_of_replaced_files_are_dropped_when_the_instance_expires(
    ask: Ask, versions: list[Relation], clock: ManualClock
) -> None:
    sizes = []
    for relation in versions:
        assert ask(relation, _SUM).dicts() == [{"total": 45}]
        sizes.append(ask(relation, _FOOTER_BYTES).dicts()[0]["size"])
        clock.advance(0.6 * connection_cache.AGE_MAX_S)
    assert [round(size / sizes[0]) for size in sizes] == [1, 2, 1, 2]


def test_expired_instances_for_other_files_are_closed_by_any_query(
    versions: list[Relation], clock: ManualClock
) -> None:
    for relation in versions:
        run_query([relation], f"{_SUM}, range(1)", keep=True)  # A table function needs an instance for its files.
    assert len(connection_cache._cached_databases) == len(versions)
    clock.advance(connection_cache.AGE_MAX_S)
    run_query(versions[:1], _SUM)
    assert connection_cache._cached_databases == []


def test_shared_cursor_outlives_the_expiry_of_its_instance(clock: ManualClock) -> None:
    with connection_cache.open_shared_cursor("test", lambda: duckdb.connect(":memory:")) as old:
        old.execute("CREATE TABLE numbers AS SELECT 7")
        clock.advance(connection_cache.AGE_MAX_S)
        with connection_cache.open_shared_cursor("test", lambda: duckdb.connect(":memory:")) as new:
            assert new.execute("SHOW TABLES").fetchall() == []
        assert old.execute("FROM numbers").fetchall() == [(7,)]


def _count_instances() -> int:
    return len(connection_cache._cached_databases) + len(connection_cache._shared_databases)


@pytest.mark.parametrize("ask", [_ask_checked, _ask_internal])
def test_instance_is_closed_only_when_it_has_been_idle(ask: Ask, versions: list[Relation], clock: ManualClock) -> None:
    # The first query with this text also opens the parser's instance.
    ask(versions[0], _SUM)
    connection_cache.close_cached_databases()

    counts = []
    for idle_share in (0.6, 0.6, 1.0, 0.6):
        assert ask(versions[0], _SUM).dicts() == [{"total": 45}]
        clock.advance(idle_share * connection_cache.IDLE_MAX_S)
        connection_cache.close_idle_databases()
        counts.append(_count_instances())
    assert counts == [1, 1, 0, 1]


def test_shared_instance_is_not_idle_during_a_long_query(clock: ManualClock) -> None:
    # A second instance would have a memory limit of its own.
    with connection_cache.open_shared_cursor("test", lambda: duckdb.connect(":memory:")):
        clock.advance(2 * connection_cache.IDLE_MAX_S)
        connection_cache.close_idle_databases()
    connection_cache.close_idle_databases()
    assert _count_instances() == 1


@pytest.mark.usefixtures("clock")
def test_checked_query_without_files_borrows_an_instance_with_the_same_limits(versions: list[Relation]) -> None:
    _ask_checked(versions[0], _SUM)
    assert _ask_checked(replace(versions[0], files=[]), _SUM).dicts() == [{"total": None}]
    assert _ask_checked(versions[1], _SUM).dicts() == [{"total": 45}]
    assert _count_instances() == 1
    threads = run_query([], "SELECT current_setting('threads') AS n", None, QueryLimits(threads=7), is_checked=True)
    assert threads.dicts() == [{"n": 7}]


@pytest.mark.usefixtures("clock")
def test_checked_query_with_files_does_not_borrow_an_instance_that_cannot_open_them(versions: list[Relation]) -> None:
    _ask_checked(replace(versions[0], files=[]), _SUM)
    assert _ask_checked(versions[0], _SUM).dicts() == [{"total": 45}]


@pytest.mark.usefixtures("clock")
def test_alarms_read_changing_files_with_one_instance(versions: list[Relation]) -> None:
    for relation in versions:
        assert [batch.to_pylist() for batch in stream_query_batches([relation], _SUM)] == [[{"total": 45}]]
    assert len(connection_cache._cached_databases) == 1


def test_distinct_values_forgets_replaced_files_but_not_other_tables_or_columns(
    versions: list[Relation], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(distinct_values, "_cache", {})
    first, *_, last = (relation.files[0] for relation in versions)
    other = shutil.copy(first, str(tmp_path / "other.parquet"))
    distinct_values.distinct_values([other], None)
    distinct_values.distinct_values([first], None, column="device")
    for relation in versions:
        assert distinct_values.distinct_values(relation.files, None) == ["a", "b"]
    assert set(distinct_values._cache) == {(other, "name"), (first, "device"), (last, "name")}


def test_unused_deadline_is_freed_without_a_garbage_collection() -> None:
    gc.disable()  # Workers may go a minute without a collection.
    try:
        with duckdb.connect(":memory:") as connection:
            deadline = weakref.ref(QueryDeadline(connection, None))
        assert deadline() is None
    finally:
        gc.enable()
