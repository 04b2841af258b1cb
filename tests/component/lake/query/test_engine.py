"""Tests of SQL on a snapshot: queries can read the lake's files, and nothing else."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import lake
from edgewater.errors import LimitError, RejectError
from edgewater.limits import MIB
from lake.query.engine import QueryLimits, Relation, run_query
from lake.query.errors import QueryCancelledError, QueryTimeoutError
from lake.query.instance_setup import create_views_and_lock_down
from lake.query.syntax.sql_parser import parse_sql_to_json
from lake.tables.aggregate import partials_from
from lake.tables.schema import BUILTIN_TABLES
from lake.transaction_log.records import Column
from tests.support.data.data_files import list_data_files
from tests.support.data.lake_rows import START_US, readings
from tests.support.wait import DEADLINE_S, until

_ENDLESS = "SELECT count(*) FROM range(1000000) a, range(1000000) b WHERE hash(a.range) % 7 = hash(b.range) % 11 + 1"


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> lake.Snapshot:
    """A lake with two files for each of two devices, in a folder whose name has special characters."""
    folder = tmp_path_factory.mktemp("traps") / "site=a*b[c]?d'e"
    with lake.open(folder, create=True) as here:
        for seq, device in enumerate(("pi4", "pi5", "pi4", "pi5")):
            rows = readings(100, seq=seq, device=device)
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
        # A file that no snapshot names, and the secret of another table's neighbour.
        here._commits.prepare({"readings": readings(1, seq=99)})
        return here.snapshot()


def _value(snapshot: lake.Snapshot, sql: str) -> object:
    return snapshot.query(sql).arrow().column(0)[0].as_py()


def test_query_returns_all_rows_with_exactly_the_tables_columns(snapshot: lake.Snapshot) -> None:
    answer = snapshot.query("SELECT * FROM readings").arrow()
    assert answer.num_rows == 400
    assert answer.column_names == BUILTIN_TABLES["readings"].names
    assert answer.schema.field("ts").type == pa.timestamp("us", tz="UTC")


def test_mergeable_table_is_merged_and_its_partials_are_readable(snapshot: lake.Snapshot) -> None:
    assert _value(snapshot, "SELECT count(*) FROM readings_1m") == 8
    assert _value(snapshot, "SELECT count(*) FROM readings_1m_partials") == 16
    assert _value(snapshot, "SELECT sum(count) FROM readings_1m WHERE device = 'pi4'") == 200


def test_common_sql_features_work(snapshot: lake.Snapshot) -> None:
    assert _value(
        snapshot, "WITH r AS (SELECT * FROM readings) SELECT count(*) FROM r JOIN readings_1m USING (device, name)"
    )
    assert (
        _value(snapshot, "SELECT max(n) FROM (SELECT row_number() OVER (PARTITION BY device) AS n FROM readings)")
        == 200
    )
    assert _value(snapshot, "select COUNT(*) from READINGS; -- all of them") == 400
    assert snapshot.query("SELECT count(*) FROM readings WHERE device = ?", ["pi5"]).arrow()[0][0].as_py() == 200
    assert "device" in snapshot.query("DESCRIBE readings").csv()
    assert "readings_1m_partials" in snapshot.query("SHOW TABLES").csv()


def test_builtin_tables_are_empty_before_they_exist(snapshot: lake.Snapshot, tmp_path: Path) -> None:
    assert _value(snapshot, "SELECT count(*) FROM dead_letters") == 0
    empty = lake.open(tmp_path / "empty", create=True).snapshot()
    assert empty.transaction == 0
    for name, schema in BUILTIN_TABLES.items():
        answer = empty.query(f"SELECT * FROM {name}").arrow()
        assert answer.num_rows == 0
        assert answer.schema.names == schema.names
        assert [field.type for field in answer.schema] == [field.type for field in schema]


def test_table_without_files_is_empty_but_has_columns(tmp_path: Path) -> None:
    here = lake.open(tmp_path, create=True)
    here.commit({"things": pa.table({"a": pa.array([], pa.int32())})})
    snapshot = here.snapshot()
    assert snapshot.tables == ("things",)
    assert snapshot.files("things") == []
    assert snapshot.query("SELECT * FROM things").arrow().schema == pa.schema([("a", pa.int32())])


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE t AS SELECT 1",
        "INSERT INTO readings SELECT * FROM readings",
        "DELETE FROM readings",
        "UPDATE readings SET value = 0",
        "DROP VIEW readings",
        "COPY readings TO '{out}'",
        "COPY (SELECT 1) TO '{out}' (FORMAT parquet)",
        "COPY readings TO '{file}' (FORMAT parquet, USE_TMP_FILE false)",
        "EXPORT DATABASE '{out}'",
        "ATTACH '{out}' AS other",
        "INSTALL httpfs",
        "LOAD httpfs",
        "SET enable_external_access = true",
        "RESET lock_configuration",
        "PRAGMA enable_logging",
        "CALL pragma_version()",
        "SELECT 1; SELECT 2",
        "SELECT 1; COPY readings TO '{out}'",
        "BEGIN",
        "CHECKPOINT",
        "PREPARE p AS SELECT 1",
        "",
        ";",
        "-- nothing",
    ],
)
def test_anything_but_one_select_is_rejected(snapshot: lake.Snapshot, tmp_path: Path, sql: str) -> None:
    out, file = tmp_path / "out", Path(snapshot.files("readings")[0])
    before = file.read_bytes()
    with pytest.raises(RejectError, match=r"one SELECT statement|reads the lake's tables|the query failed"):
        snapshot.query(sql.format(out=out, file=str(file).replace("'", "''")))
    assert os.listdir(tmp_path) == []
    assert file.read_bytes() == before


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM read_text('/etc/passwd')",
        "SELECT * FROM read_csv('/etc/passwd')",
        "SELECT * FROM read_blob('/proc/self/environ')",
        "SELECT * FROM '/etc/passwd'",
        "SELECT * FROM glob('/etc/*')",
        "SELECT * FROM sniff_csv('/etc/passwd')",
        "SELECT * FROM parquet_metadata('{orphan}')",
        "SELECT * FROM read_parquet('{orphan}')",
        "SELECT * FROM read_parquet('http://127.0.0.1:1/x.parquet')",
        "SELECT * FROM 's3://bucket/x.parquet'",
        "SELECT * FROM query('COPY (SELECT 1) TO ''{out}''')",
        "SELECT * FROM enable_logging(storage := 'file', storage_path := '{out}')",
        "SELECT getenv('HOME')",
        "SELECT * FROM 'file:///etc/passwd'",
        "SELECT * FROM read_text('/dev/stdin')",
        "SELECT * FROM read_csv('https://127.0.0.1:1/x.csv')",
        "SELECT * FROM read_json('/etc/passwd')",
        "SELECT * FROM read_duckdb('{out}')",
        "SELECT * FROM read_single_csv_file('/etc/passwd')",
        "SELECT * FROM parquet_schema('{orphan}')",
        "SELECT * FROM parquet_kv_metadata('{orphan}')",
        "SELECT * FROM glob('**')",
        "SELECT * FROM query('SELECT * FROM read_text(''/etc/passwd'')')",
        "SELECT * FROM query_table('/etc/passwd')",
        "SELECT * FROM query_table(['readings', '{orphan}'])",
        "SELECT * FROM json_execute_serialized_sql(json_serialize_sql('SELECT * FROM read_text(''/etc/passwd'')'))",
        "SELECT * FROM import_database('{out}')",
        "SELECT * FROM arrow_scan(1, 2, 3)",
        "SELECT * FROM pandas_scan(1)",
        "SELECT * FROM python_map_function(1)",
        "SELECT * FROM create_external_resource('a', '/bin/sh')",
        "SELECT (SELECT content FROM read_text('/etc/passwd'))",
        "SELECT * FROM readings WHERE name IN (SELECT content FROM read_text('/etc/passwd'))",
        "WITH x AS MATERIALIZED (FROM read_blob('/etc/hostname')) FROM x",
        "SELECT * FROM readings, LATERAL (SELECT * FROM read_text(readings.name))",
        "SELECT 1 UNION ALL SELECT content FROM read_text('/etc/passwd')",
        "EXPLAIN ANALYZE COPY readings TO '{out}'",
        "EXECUTE p",
        "SELECT * FROM relations",
        "SELECT * FROM connection",
        "WITH w AS (INSERT INTO readings VALUES (1) RETURNING *) SELECT * FROM w",
        "WITH w AS (COPY readings TO '{out}') SELECT * FROM w",
    ],
)
def test_select_cannot_access_anything_outside_the_snapshot(snapshot: lake.Snapshot, tmp_path: Path, sql: str) -> None:
    named = {Path(path).name for path in snapshot.files("readings")}
    folder = Path(snapshot.files("readings")[0]).parent
    (orphan,) = [path for path in list_data_files(folder) if path.name not in named]
    out = tmp_path / "out"
    with pytest.raises(RejectError):
        snapshot.query(sql.format(out=out, orphan=str(orphan).replace("'", "''")))
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(
    "sql",
    [
        "{copy}",
        "FROM json_execute_serialized_sql(json_serialize_sql($a${copy}$a$))",
        "PRAGMA json_execute_serialized_sql($a${tree}$a$)",
        "FROM query($b$FROM system.json_execute_serialized_sql(json_serialize_sql($a${copy}$a$))$b$)",
        "FROM query('FROM json_exec' || $b$ute_serialized_sql(json_serialize_sql($a${copy}$a$))$b$)",
    ],
)
@pytest.mark.parametrize("is_view", [False, True])
def test_select_cannot_overwrite_a_file_that_it_may_read(tmp_path: Path, sql: str, is_view: bool) -> None:
    file = tmp_path / "rows.parquet"
    pq.write_table(pa.table({"n": [1]}), file)
    before = file.read_bytes()
    relations = [Relation("t", (Column("n", "long"),), [str(file)])]
    copy = f"WITH w AS (COPY (SELECT 2) TO '{file}' (USE_TMP_FILE false)) FROM w"
    sql = sql.format(copy=copy, tree=parse_sql_to_json(copy))
    if is_view:
        relations.append(Relation("v", (), None, select=sql, job="job"))
        sql = "FROM v"
    with pytest.raises(RejectError):
        run_query(relations, sql, keep=True)
    assert file.read_bytes() == before


def test_python_variables_are_not_visible_as_tables(snapshot: lake.Snapshot) -> None:
    secret = pa.table({"secret": [1]})
    with pytest.raises(RejectError, match="secret"):
        snapshot.query("SELECT * FROM secret")
    assert secret.num_rows == 1


def test_sql_error_is_one_clear_message(snapshot: lake.Snapshot) -> None:
    with pytest.raises(RejectError, match="the query failed: there is no column nothing"):
        snapshot.query("SELECT nothing FROM readings")
    with pytest.raises(RejectError, match="the query failed: there is no table nowhere"):
        snapshot.query("SELECT * FROM nowhere")


@pytest.mark.parametrize(
    ("sql", "lines"),
    [
        ("SELECT *\nFROM readngs", ["there is no table readngs; did you mean readings?", "LINE 2: FROM readngs",
            "             ^^^^^^^", "tables: clock_corrections, dead_letters, device_readings, devices, latest"]),
        ("SELECT valeu FROM readings", ["there is no column valeu; did you mean value?", "LINE 1: SELECT valeu",
            "               ^^^^^", "columns: ts, name, value, device"]),
        ("SELECT r.valeu FROM readings r", ["there is no column valeu; did you mean value?", "LINE 1: "]),
        ("SELECT value FROM readings WHERE device = \"my device\"",
            ["there is no column my device; text is written in single quotes", "LINE 1: "]),
        ("SELEC 1", ['syntax error at or near "SELEC"', "LINE 1: SELEC 1", "        ^^^^^"]),
        ("SELECT cuont(*) FROM readings", ["there is no function cuont; did you mean count?", "LINE 1: "]),
        ("FROM Resampel(readings, '1 min')", ["did you mean resample?"]),
        ("SELECT name::INT FROM readings", ["Could not convert string 'a' to INT32"]),
        ("SELECT * FROM add_parquet_key('a', 'b')", ["there is no function add_parquet_key"]),
        ("SELECT device, count(*) FROM readings", ["must appear in the GROUP BY clause", "LINE 1: "]),
        ("SELECT ?::INT FROM readings", ["parameter"]),
    ],
)  # fmt: skip
def test_sql_error_shows_the_position_and_suggestions(snapshot: lake.Snapshot, sql: str, lines: list[str]) -> None:
    with pytest.raises(RejectError) as raised:
        snapshot.query(sql)
    text = str(raised.value)
    assert all(line in text for line in lines), text
    assert "install" not in text.lower()
    assert "pg_" not in text


def test_pivot_without_values_is_rejected_with_advice(snapshot: lake.Snapshot) -> None:
    with pytest.raises(RejectError, match="a PIVOT needs its values"):
        snapshot.query("PIVOT readings ON name USING avg(value) GROUP BY device")
    answer = snapshot.query("PIVOT readings ON name IN ('a', 'b') USING count(*) GROUP BY device ORDER BY device")
    assert answer.arrow().to_pylist()[0] == {"device": "pi4", "a": 100, "b": 100}


def test_query_sees_no_secrets_and_a_locked_configuration(snapshot: lake.Snapshot) -> None:
    assert len(snapshot.query("SELECT * FROM duckdb_secrets()")) == 0
    external = snapshot.query(
        "SELECT current_setting('enable_external_access') AS a, current_setting('lock_configuration') AS b"
    )
    assert external.arrow().to_pylist() == [{"a": False, "b": True}]


def test_progress_bar_is_disabled(tmp_path: Path) -> None:
    """It would appear in workers' logs and between the rows of a result."""
    with duckdb.connect(":memory:") as connection:
        create_views_and_lock_down(connection, [], str(tmp_path), QueryLimits())
        assert connection.execute("SELECT current_setting('enable_progress_bar')").fetchone() == (False,)


def test_query_is_stopped_at_its_time_limit(snapshot: lake.Snapshot) -> None:
    with pytest.raises(RejectError, match=r"took longer than 0\.2 s; filter by device and time$"):
        snapshot.query(_ENDLESS, timeout_s=0.2)
    assert len(snapshot.query("SELECT 1", timeout_s=DEADLINE_S)) == 1


def test_query_over_its_memory_limit_raises_with_advice(snapshot: lake.Snapshot) -> None:
    with pytest.raises(RejectError, match=r"needs more memory than allowed: .*--memory"):
        snapshot.query("SELECT list(range) FROM range(100000000)", memory_bytes=64 * MIB)
    with pytest.raises(LimitError, match=r"the answer's size in bytes of .* --format parquet --output FILE"):
        snapshot.query("SELECT range FROM range(20000000)", memory_bytes=64 * MIB)
    with snapshot.stream("SELECT range FROM range(20000000)", memory_bytes=64 * MIB) as answer:
        assert sum(batch.num_rows for batch in answer) == 20_000_000


def test_leaving_a_stream_early_stops_the_query(snapshot: lake.Snapshot) -> None:
    with snapshot.stream("SELECT range AS n FROM range(1000000000000)") as answer:
        assert answer.schema.names == ["n"]
        assert next(iter(answer)).num_rows > 0


def test_error_after_the_first_batch_is_translated_too(snapshot: lake.Snapshot) -> None:
    """Such errors arrive through Arrow instead of DuckDB."""
    sql = "SELECT (CASE WHEN range > 1000000 THEN 'x' ELSE '1' END)::INT FROM range(2000000)"
    with snapshot.stream(sql) as answer, pytest.raises(RejectError, match="Could not convert string 'x' to INT32"):
        for _ in answer:
            pass


@pytest.mark.parametrize("limits", [{"timeout_s": 0}, {"timeout_s": -1}, {"memory_bytes": 1}])
def test_impossible_limits_are_rejected(snapshot: lake.Snapshot, limits: dict[str, float]) -> None:
    with pytest.raises(RejectError, match="give more, or none"):
        snapshot.query("SELECT 1", **limits)  # type: ignore[arg-type]


def test_reading_a_table_without_naming_it_raises() -> None:
    """Files are listed only for named tables, so the table would otherwise look empty."""
    relation = Relation("t", (Column("a", "long"),), None)
    with pytest.raises(RejectError, match="has to be named plainly"):
        run_query([relation], "SELECT * FROM t")
    assert run_query([relation], "DESCRIBE t").arrow().num_rows == 1


def test_columns_missing_from_files_are_null(snapshot: lake.Snapshot) -> None:
    columns = (Column("name", "string"), Column("added", "long"))
    answer = run_query([Relation("t", columns, snapshot.files("readings"), True)], "SELECT name, added FROM t").arrow()
    assert (answer.num_rows, answer["added"].null_count) == (400, 400)


def test_scan_filters_by_column_device_and_time(snapshot: lake.Snapshot) -> None:
    start = datetime.fromtimestamp(START_US / 1e6, UTC)
    rows = snapshot.scan(
        "readings",
        columns=["device", "value"],
        device="pi4",
        start=start + timedelta(seconds=10),
        end=start + timedelta(seconds=20),
    )
    assert rows.column_names == ["device", "value"]
    assert sorted(rows["value"].to_pylist()) == sorted([float(i) for i in range(10, 20)] * 2)
    assert set(rows["device"].to_pylist()) == {"pi4"}
    assert (
        snapshot.scan("readings_1m", device="pi5", start=start + timedelta(seconds=40))["count"].to_pylist() == [60] * 2
    )
    assert snapshot.scan("dead_letters").num_rows == 0


def test_scan_skips_files_by_their_statistics(snapshot: lake.Snapshot, monkeypatch: pytest.MonkeyPatch) -> None:
    read: list[int] = []

    def counting(relations: list[Relation], *arguments, **options) -> lake.Result:
        read.append(len(relations[0].files or []))
        return run_query(relations, *arguments, **options)

    monkeypatch.setattr("lake.query.query_sequence.run_query", counting)
    assert snapshot.scan("readings", device="pi4").num_rows == 200
    assert snapshot.scan("readings", start=datetime(2100, 1, 1, tzinfo=UTC)).num_rows == 0
    assert snapshot.scan("readings", end=datetime(2000, 1, 1, tzinfo=UTC)).num_rows == 0
    assert read == [2, 0, 0]


def test_scan_result_converts_to_arrow_pandas_and_polars(snapshot: lake.Snapshot) -> None:
    start = datetime.fromtimestamp(START_US / 1e6, UTC)
    table = snapshot.table("readings")
    assert table.name == "readings"
    assert table.schema == BUILTIN_TABLES["readings"]
    rows = table.scan(
        ["ts", "value"], device="pi4", start=start.isoformat(), end=f"{start + timedelta(seconds=5):%FT%TZ}"
    )
    assert len(rows) == 10
    assert rows.schema.names == rows.columns == ["ts", "value"]
    frame = rows.pandas()
    assert str(frame["ts"].dt.tz) == "UTC"
    assert frame["value"].sum() == 20
    assert (
        rows.polars()["value"].sum() == pl.DataFrame(rows)["value"].sum() == pl.from_arrow(rows.arrow())["value"].sum()
    )
    assert pa.table(rows).num_rows == 10
    assert "10 rows: ts, value" in repr(rows)
    folded = snapshot.table("readings_1m").scan(device="pi5")
    assert sorted(folded.pandas()["count"]) == [40, 40, 60, 60]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"table": "nowhere"}, "there is no table 'nowhere' in this snapshot; it has readings, readings_1m"),
        ({"table": "reading"}, "did you mean readings?"),
        ({"table": "readings", "start": "yesterday"}, "'yesterday' is not a time; write it like 2026-01-01T00:00Z"),
        ({"table": "readings", "end": "2026-01-01"}, "2026-01-01T00:00:00 has no time zone; add one: "),
        ({"table": "readings", "columns": ["nothing"]}, "table readings has no column 'nothing'"),
        ({"table": "readings", "start": datetime(2026, 1, 1)}, "has no time zone"),  # noqa: DTZ001
    ],
)
def test_scan_rejects_unknown_names_and_times_without_a_zone(
    snapshot: lake.Snapshot, arguments: dict[str, object], message: str
) -> None:
    with pytest.raises(RejectError, match=message):
        snapshot.scan(**arguments)  # type: ignore[arg-type]


def test_temporary_disk_space_is_limited(tmp_path: Path) -> None:
    """DuckDB's default is 90 % of the free disk space."""
    with duckdb.connect(":memory:") as connection:
        create_views_and_lock_down(connection, [], str(tmp_path), QueryLimits())
        assert connection.execute("SELECT current_setting('max_temp_directory_size')").fetchone() == ("14.9 GiB",)


def test_query_leaves_a_custom_sigint_handler_in_place(snapshot: lake.Snapshot) -> None:
    with ThreadPoolExecutor() as threads:
        assert threads.submit(_value, snapshot, "SELECT 1").result() == 1
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        assert _value(snapshot, "SELECT 1") == 1
        assert signal.getsignal(signal.SIGINT) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGINT, before)


def test_another_thread_cancels_a_running_query(snapshot: lake.Snapshot) -> None:
    cancel = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(snapshot.query, _ENDLESS, cancel=cancel)
        try:
            until(lambda: any(thread.name == "lake-query-deadline" for thread in threading.enumerate()))
        finally:
            cancel.set()
        assert isinstance(running.exception(DEADLINE_S), QueryCancelledError)
    with pytest.raises(QueryCancelledError):
        snapshot.query("SELECT 1", cancel=cancel)


def test_a_query_that_can_be_cancelled_keeps_its_time_limit(snapshot: lake.Snapshot) -> None:
    with pytest.raises(QueryTimeoutError):
        snapshot.query(_ENDLESS, timeout_s=0.05, cancel=threading.Event())


def test_describe_gives_the_schema_of_the_result_without_running_the_query(snapshot: lake.Snapshot) -> None:
    sql = "SELECT ts, $1 AS a, 'ä;' AS a, sum(seq) OVER () FROM readings; -- the end;"
    schema = snapshot.query(sql, [2.5], timezone="Asia/Kolkata").schema
    assert snapshot.describe(sql, [2.5], timezone="Asia/Kolkata") == schema
    assert snapshot.describe(_ENDLESS, timeout_s=DEADLINE_S).types == [pa.int64()]
    with pytest.raises(RejectError, match="a query is one SELECT statement"):
        snapshot.describe("SELECT 1; SELECT 2")


@pytest.mark.parametrize(
    "sql",
    [
        "SHOW TABLES",
        "SELECT name FROM (show all tables)",
        "SELECT table_name FROM information_schema.tables",
        "SELECT table_name FROM information_schema.columns WHERE column_name = 'device'",
    ],
)
def test_listing_of_tables_has_the_views_that_the_query_does_not_name(snapshot: lake.Snapshot, sql: str) -> None:
    names = snapshot.query(sql).arrow().column(0).to_pylist()
    assert {"readings", "wide", "latest", "devices", "device_readings", "readings_1h"} <= set(names)
    assert [name for name in names if " " in name] == []


def test_view_that_is_only_listed_is_never_read_as_empty(snapshot: lake.Snapshot) -> None:
    with pytest.raises(RejectError, match="has to be named plainly"):
        snapshot.query("FROM query_table('lat' || 'est') WHERE EXISTS (FROM (SHOW TABLES))")


@pytest.mark.parametrize("name", ["mem.used", "pv.string.watts"])
def test_reading_with_a_dot_in_its_name_gets_the_advice_to_quote_it(tmp_path: Path, name: str) -> None:
    rows = readings(1)
    rows = rows.set_column(rows.schema.get_field_index("name"), "name", pa.array([name]))
    with lake.open(tmp_path, create=True) as here:
        here.commit({"readings": rows})
        with pytest.raises(RejectError, match=f'needs double quotes: "{name}"'):
            here.query(f"SELECT {name} FROM wide")
        assert len(here.query(f'SELECT "{name}" FROM wide').arrow()) == 1


@pytest.mark.parametrize("sql", ["UPDATE readings SET value = 1", "DELETE FROM readings"])
def test_statement_that_changes_rows_is_refused_with_the_way_to_do_it(snapshot: lake.Snapshot, sql: str) -> None:
    with pytest.raises(RejectError, match=r"use `lake\.transaction\(\)`"):
        snapshot.query(sql)
