"""Tests that queries reuse DuckDB instances and file lists, and never return stale results."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
import pyarrow.fs
import pytest

import lake
from edgewater.errors import RejectError
from lake.query import connection_cache
from lake.query.engine import QueryLimits, Relation, run_internal_query, run_query
from lake.query.instance_setup import configure_instance
from lake.query.macros.definitions import MACRO_NAMES, MACROS, get_macro_name
from lake.query.syntax.sql_parser import parse_sql_to_json
from lake.snapshot import unwrap_snapshot
from lake.stores import spill
from lake.tables.delta_files import read_file_list
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings

_COUNT = "SELECT count(*) FROM readings"


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    """A lake with 10 readings and an empty cache."""
    connection_cache.close_cached_databases()
    with lake.open(tmp_path / "lake", create=True) as opened:
        opened.commit({"readings": readings(10)})
        yield opened
    connection_cache.close_cached_databases()


@pytest.fixture
def made(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record each DuckDB instance that is created and each Delta log that is read."""
    found, connect = [], duckdb.connect

    def connecting(name: str) -> duckdb.DuckDBPyConnection:
        found.append("duckdb")
        return connect(name)

    def listing(*arguments: object) -> object:
        found.append("files")
        return read_file_list(*arguments)  # type: ignore[arg-type]

    parse_sql_to_json("SELECT 1")  # The parser has one instance for all queries, which is not counted.
    monkeypatch.setattr("duckdb.connect", connecting)
    monkeypatch.setattr("lake.tables.delta_files.read_file_list", listing)
    return found


def _count(source: lake.Lake | lake.Snapshot) -> object:
    return source.query(_COUNT).arrow().column(0)[0].as_py()


def test_queries_on_the_same_tables_and_limits_share_an_instance_across_commits(
    here: lake.Lake, made: list[str]
) -> None:
    assert [_count(here) for _ in range(3)] == [10] * 3
    assert here.query("SELECT max(value) FROM readings WHERE device = ?", ["pi4"]).arrow().num_rows == 1
    assert made == ["duckdb"]
    here.query(_COUNT, memory_bytes=200_000_000)
    here.query("SELECT 1")
    assert made == ["duckdb"] * 3
    here.commit({"readings": readings(5, seq=2)})
    assert [_count(here) for _ in range(3)] == [15] * 3
    assert made == ["duckdb"] * 3


@pytest.mark.parametrize("is_checked", [False, True])
@pytest.mark.parametrize("timezone", ["Europe/Madrid", *as_extended("UTC")])
def test_cached_instance_creates_each_macro_when_it_is_first_named(
    here: lake.Lake, made: list[str], is_checked: bool, timezone: str
) -> None:
    view = Relation("v", (), None, select="FROM hop(readings, INTERVAL 1 MINUTE, INTERVAL 2 MINUTE)", job="job")
    relations = [unwrap_snapshot(here.snapshot()).relation("readings"), view]

    def run(sql: str) -> list[object]:
        limits = QueryLimits(timezone=timezone)
        return run_query(relations, sql, None, limits, keep=True, is_checked=is_checked).arrow().column(0).to_pylist()

    for _ in range(2):
        assert run("SELECT APPROX_PERCENTILE /* median */ (7, 0.5) FROM v") == [7]
        assert run("""SELECT count(*) FROM "Session"(v, INTERVAL 1 HOUR, device)""") == [20]
    assert made.count("duckdb") == 1
    assert [entry.macros for entry in connection_cache._cached_databases] == [{"approx_percentile", "hop", "session"}]


def test_listing_of_functions_has_all_macros(here: lake.Lake) -> None:
    listed = here.query("SELECT function_name FROM duckdb_functions() WHERE database_name = 'memory'").arrow()
    assert sorted(listed.column(0).to_pylist()) == sorted(MACRO_NAMES)


def test_no_macro_needs_another_one_that_a_query_may_not_have_named() -> None:
    for macro in MACROS:
        assert [name for name in MACRO_NAMES if name in macro.lower()] == [get_macro_name(macro)]


def test_query_with_a_table_function_gets_a_new_instance_after_a_commit(here: lake.Lake, made: list[str]) -> None:
    sql = "SELECT 1 FROM readings, range(1)"
    assert [len(here.query(sql)) for _ in range(2)] == [10, 10]
    here.commit({"readings": readings(5, seq=2)})
    assert len(here.query(sql)) == 15
    assert made == ["duckdb"] * 2


@pytest.mark.parametrize(
    "sql",
    [
        "FROM readings, '{file}'",
        'FROM readings, "{file}"',
        'FROM readings, "{stem}".parquet',
        "FROM readings, '{folder}/*.parquet'",
        "FROM readings, read_parquet('{file}')",
        "FROM readings WHERE EXISTS (FROM read_blob('{file}'))",
        "FROM readings, query_table('{file}')",
        "FROM readings, (SUMMARIZE '{file}')",
        "FROM readings, (UNPIVOT '{file}' ON value)",
        "FROM readings UNION ALL BY NAME FROM '{file}'",
        'WITH "{file}" AS (FROM "{file}") FROM readings, "{file}"',
        'WITH RECURSIVE "{file}" AS (FROM "{file}" UNION FROM "{file}") FROM readings, "{file}"',
    ],
)
def test_replaced_file_cannot_be_read_after_its_instance_has_read_it(here: lake.Lake, sql: str) -> None:
    file = _replace_file(here)
    with pytest.raises(RejectError, match="reads the lake's tables and nothing else"):
        here.query(sql.format(file=file, stem=file.with_suffix(""), folder=file.parent))


def test_plan_of_a_replaced_file_cannot_be_read(here: lake.Lake) -> None:
    file = _replace_file(here)
    sql = f"SELECT JSON_serialize_plan($$FROM '{file}'$$) AS plan FROM readings"
    assert "disabled by configuration" in here.query(sql).dicts()[0]["plan"]


def test_view_of_a_job_cannot_read_a_replaced_file(here: lake.Lake) -> None:
    file = _replace_file(here)
    view = Relation("old", (), None, select=f"FROM '{file}'", job="job")
    with pytest.raises(RejectError, match="disabled by configuration"):
        run_query([unwrap_snapshot(here.snapshot()).relation("readings"), view], "FROM old", keep=True)


def _replace_file(here: lake.Lake) -> Path:
    """Delete the first rows between two queries, and return the file that still has them."""
    (file,) = here.snapshot().files("readings")
    here.commit({"readings": readings(5, seq=2)})
    assert _count(here) == 15
    with here.transaction() as change:
        change.delete("readings", where="seq = 1")
    assert _count(here) == 5
    assert Path(file).exists()
    return Path(file)


def test_views_follow_each_snapshot_on_one_instance(here: lake.Lake, made: list[str]) -> None:
    snapshots = [unwrap_snapshot(here.snapshot())]
    here.commit({"readings": readings(5, seq=2)})
    snapshots.append(unwrap_snapshot(here.snapshot()))
    for index, rows, select in ((0, 10, "FROM readings"), (1, 15, "FROM readings"), (1, 3, "FROM readings LIMIT 3")):
        relations = [snapshots[index].relation("readings"), Relation("part", (), None, select=select, job="job")]
        assert len(run_query(relations, "FROM part", keep=True)) == rows
    assert len(run_query([snapshots[0].relation("readings"), relations[1]], "FROM readings", keep=True)) == 10
    assert made.count("duckdb") == 1
    with pytest.raises(RejectError, match="no table part"):
        run_query(relations[:1], "FROM part", keep=True)


def test_commit_of_another_process_is_seen_immediately(here: lake.Lake) -> None:
    pinned = here.snapshot()
    for seq in range(2, 4):
        before = _count(here)
        code = (
            "import sys, lake; from tests.support.data.lake_rows import readings\n"
            "with lake.open(sys.argv[1]) as here: here.commit({'readings': readings(10, seq=int(sys.argv[2]))})"
        )
        here.close()
        subprocess.run([sys.executable, "-c", code, here.location, str(seq)], check=True)
        assert (before, _count(here), _count(pinned), _count(here)) == (10 * seq - 10, 10 * seq, 10, 10 * seq)
    assert _count(here.snapshot(pinned.transaction)) == 10


def test_compacted_table_is_read_from_its_new_files(here: lake.Lake) -> None:
    for seq in range(2, 12):
        here.commit({"readings": readings(10, seq=seq)})
    assert _count(here) == 110
    with here.transaction() as change:
        change.delete("readings", where="seq < 6")
    assert _count(here) == 60


def test_query_inherits_no_state_from_the_previous_one(here: lake.Lake) -> None:
    settings = "SELECT * FROM duckdb_settings() ORDER BY ALL"
    first, second = (here.query(settings).arrow() for _ in range(2))
    assert first.equals(second)
    assert {here.query("SELECT now()::VARCHAR AS t").arrow()["t"][0].as_py()[-3:] for _ in range(2)} == {"+00"}
    seeded = "SELECT setseed(0.5), count(*) FROM readings"
    numbers = []
    for _ in range(2):
        here.query(seeded)
        numbers.append(here.query("SELECT random() AS n, count(*) FROM readings").arrow()["n"][0].as_py())
    assert numbers[0] != numbers[1]
    secret = first
    for _ in range(2):
        with pytest.raises(RejectError, match="no table secret"):
            here.query("SELECT * FROM secret")
    assert secret.num_rows


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM duckdb_logs()",
        "SELECT * FROM query('SELECT 1')",
        "SELECT * FROM duckdb_external_resources()",
        "SELECT error('no') FROM readings",
    ],
)
def test_instance_is_not_reused_after_a_stateful_or_failed_query(here: lake.Lake, made: list[str], sql: str) -> None:
    for _ in range(2):
        try:
            here.query(sql)
        except RejectError:
            assert "error" in sql
    assert made.count("duckdb") == 2


def test_instance_is_not_reused_after_a_partly_read_result(here: lake.Lake, made: list[str]) -> None:
    """The rest of the query may still be running."""
    for _ in range(2):
        with here.snapshot().stream("SELECT * FROM range(10_000_000)") as answer:
            next(iter(answer))
    assert made == ["duckdb"] * 2


def test_concurrent_queries_get_separate_instances(here: lake.Lake) -> None:
    with ThreadPoolExecutor(8) as threads:
        assert {*threads.map(lambda _: _count(here), range(40))} == {10}
    assert 0 < len(connection_cache._cached_databases) <= connection_cache.CACHED_DATABASES_MAX


def test_spill_folder_is_deleted_after_each_query_and_replaced_if_unavailable(
    here: lake.Lake, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = tmp_path / "tmp"
    place.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(place))
    assert [_count(here), _count(here)] == [10, 10]
    assert os.listdir(place) == []
    taken = connection_cache._cached_databases[0].spill
    taken.mkdir()
    assert _count(here) == 10
    assert os.listdir(place) == [taken.name]


def test_queries_of_a_service_create_files_only_to_spill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(spill, "_shared_folder", spill._SharedFolder())
    spill.share_spill_folder()

    def list_files_after(sql: str) -> list[Path]:
        with connection_cache.borrow_database("key", lambda: duckdb.connect(":memory:")) as instance:
            if instance.is_new:
                configure_instance(instance.connection, str(instance.spill), QueryLimits(9, 64_000_000, threads=1))
            instance.connection.execute(sql).fetchall()
            instance.is_reusable = True
            return sorted(tmp_path.rglob("*"))

    with spill._shared_folder.resources:
        folder, lock = list_files_after("SELECT 1")
        spill.delete_leftovers()
        assert list_files_after("SELECT 2") == [folder, lock]
        assert len(connection_cache._cached_databases) == 1

        shutil.rmtree(folder)  # As systemd-tmpfiles does after 30 days.
        assert len(list_files_after("SELECT 3")) == 2

        spilling = "SELECT count(DISTINCT hash(range)) FROM range(4000000)"
        for _ in range(2):
            assert len(list_files_after(spilling)) > 2
        assert [path.name for path in tmp_path.glob("*/*")] == ["lock"]
    assert os.listdir(tmp_path) == []


def test_forked_child_inherits_no_cached_instance(here: lake.Lake) -> None:
    """The child would wait at exit for threads that it does not have."""
    assert _count(here) == 10
    assert connection_cache._cached_databases
    child = os.fork()
    if child == 0:
        os._exit(len(connection_cache._cached_databases))
    assert os.waitpid(child, 0)[1] == 0
    assert _count(here) == 10


def test_internal_queries_share_one_instance_across_commits(here: lake.Lake, made: list[str]) -> None:

    def count(device: str = "pi4") -> int:
        relation = unwrap_snapshot(here.snapshot()).relation("readings")
        sql = "SELECT count(*) AS n FROM readings WHERE device = ?"
        return int(run_internal_query(relation, sql, [device], QueryLimits(9, 100_000_000)).dicts()[0]["n"])

    for seq in range(2, 5):
        assert count() == 10 * seq - 10
        here.commit({"readings": readings(10, seq=seq)})
    with ThreadPoolExecutor(8) as threads:
        assert {*threads.map(lambda _: count(), range(20))} == {40}
    assert count("pi4' OR true --") == 0
    assert made.count("duckdb") == 1
    with pytest.raises(RejectError, match="reads the lake's tables and nothing else"):
        here.query("FROM read_text('/etc/hostname')")


def test_object_store_queries_share_one_instance_but_not_their_files(here: lake.Lake, made: list[str]) -> None:
    relations = []
    for seq in range(2, 4):
        snapshot = here.snapshot()
        files = [f"s3://{file}" for file in snapshot.files("readings")]
        columns = unwrap_snapshot(snapshot).columns("readings")
        relations.append(Relation("readings", columns, files, filesystem=pyarrow.fs.LocalFileSystem()))
        here.commit({"readings": readings(10, seq=seq)})
    for relation, rows in ((relations[0], 10), (relations[1], 20), (relations[0], 10)):
        assert run_query([relation], _COUNT, keep=True).arrow().column(0)[0].as_py() == rows
    assert made.count("duckdb") == 1


def test_table_not_named_in_the_query_still_has_its_columns(here: lake.Lake) -> None:
    columns = "SELECT column_name, data_type FROM information_schema.columns WHERE table_name = "
    named, unnamed = (here.query(columns + name).arrow() for name in ("'readings_1m'", "'readings_' || '1m'"))
    assert named.num_rows == 20
    assert named.equals(unnamed)
    with pytest.raises(RejectError, match="no table nothing"):
        here.query("FROM nothing")


def test_ctrl_c_is_not_lost_while_duckdb_connects() -> None:
    def connect() -> duckdb.DuckDBPyConnection:
        with contextlib.suppress(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
        return duckdb.connect(":memory:")

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt), connection_cache.borrow_database(None, connect):
            pass
    finally:
        signal.signal(signal.SIGINT, previous)
