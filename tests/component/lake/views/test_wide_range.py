"""Tests of which queries read `wide` only in part. The query oracle checks random ones in every state of a lake."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from lake.planner.name_resolution import prepare_query
from lake.query.engine import QueryLimits, run_query
from lake.snapshot import unwrap_snapshot
from lake.snapshots.saved_queries import JOB_TABLES, SCHEMA
from lake.tables.schema import READINGS
from lake.views import wide_range
from lake.views.wide_limit import find_limited_query

START = datetime(2020, 1, 1, tzinfo=UTC)
DAYS = 6
WIDE_ROWS = [
    {"device": device, "ts": START + timedelta(hours=hour), "a": float(hour), "b": float(hour % 7)}
    for hour in range(DAYS * 24)
    for device in ("new", "old")
    if device == "new" or hour < 30
]


def to_readings(rows: list[dict[str, Any]]) -> pa.Table:
    return pa.Table.from_pylist([row | {"name": name, "value": row[name]} for row in rows for name in "ab"], READINGS)


@pytest.fixture(autouse=True)
def _treat_lakes_as_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wide_range, "LAKE_ROWS_MIN", 0)
    monkeypatch.setattr(wide_range, "_SAMPLE_READINGS", 10)


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> lake.Snapshot:
    """A file for each day. The device `old` stops on the second."""
    with lake.open(tmp_path_factory.mktemp("lake"), create=True) as here:
        for day in range(DAYS):
            here.commit({"readings": to_readings([row for row in WIDE_ROWS if (row["ts"] - START).days == day])})
        here.commit({JOB_TABLES: pa.table([["total"], ["SELECT count(*) AS n FROM wide"], ["job"], ["wide"]], SCHEMA)})
        return here.snapshot()


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect() as connection:
        connection.register("wide", pa.Table.from_pylist(WIDE_ROWS))
        connection.register("readings", to_readings(WIDE_ROWS))
        connection.execute("SET TimeZone = 'UTC'; CREATE VIEW total AS SELECT count(*) AS n FROM wide")
        yield connection


@pytest.mark.parametrize(
    ("sql", "parameters", "files"),
    [
        ("FROM wide ORDER BY ts DESC LIMIT 2", None, 1),
        ("SELECT ts AS t, round(a) FROM wide w WHERE w.device = 'old' ORDER BY t DESC LIMIT 3 OFFSET 5", None, 2),
        ("SELECT a * ? AS c FROM wide WHERE c IN (?, 2) ORDER BY ts DESC, device LIMIT ?", [2, 280, 3], 2),
        ("FROM wide WHERE ts < now() AND a < 0 ORDER BY ts LIMIT 1", None, 0),
        ("SELECT avg(a) FROM (FROM wide WHERE b > $low ORDER BY ts, device LIMIT 4)", {"low": 4}, 1),
        # These need more than the rows that the LIMIT suggests.
        ("SELECT count(*) FROM wide LIMIT 1", None, DAYS),
        ("SELECT unnest(range(a::INT % 143 // 142)) AS n FROM wide ORDER BY ts LIMIT 1", None, DAYS),
        ("FROM total, (FROM wide ORDER BY ts DESC LIMIT 1)", None, DAYS),
        ("SELECT a, (SELECT count(*) FROM readings) FROM (FROM wide ORDER BY ts DESC LIMIT 1)", None, DAYS),
    ],
)
def test_limited_query_reads_only_the_files_of_its_answer(
    snapshot: lake.Snapshot, plain: duckdb.DuckDBPyConnection, sql: str, parameters: Any, files: int
) -> None:
    expected = plain.sql(sql, params=parameters).to_arrow_table()
    prepared = prepare_query(unwrap_snapshot(snapshot), sql, parameters, QueryLimits())
    assert run_query(*prepared).arrow().to_pylist() == expected.to_pylist()
    assert [len(relation.files or []) for relation in prepared[0] if relation.name == "readings"] == [files]


def test_limit_without_an_order_streams_the_newest_rows(snapshot: lake.Snapshot) -> None:
    with snapshot.stream("FROM wide LIMIT 3") as result:
        assert sorted(row["a"] for batch in result for row in batch.to_pylist()) == [141, 142, 143]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT device, ts FROM wide ORDER BY 2 DESC LIMIT 1",
        "SELECT ts, a FROM wide ORDER BY ALL DESC LIMIT 1",
        "SELECT * EXCLUDE (ts) REPLACE (a + 1 AS a) FROM main.WIDE ORDER BY wide.TS DESC LIMIT 1",
        "WITH last AS (FROM wide WHERE ts < current_timestamp ORDER BY ts DESC LIMIT 1) FROM last ORDER BY a",
    ],
)
def test_other_spellings_of_the_order_are_recognized(sql: str) -> None:
    query = find_limited_query(sql, None, {"device", "ts", "a"}, 0)
    assert query is not None
    assert (query.rows, query.is_descending) == (1, True)


@pytest.mark.parametrize(
    "sql",
    [
        "FROM wide ORDER BY a, ts LIMIT 1",
        "FROM wide ORDER BY ALL LIMIT 1",
        "FROM wide ORDER BY ts LIMIT 1%",
        "FROM wide ORDER BY ts LIMIT NULL",
        "FROM wide ORDER BY ts OFFSET 1",
        "SELECT a AS ts FROM wide ORDER BY ts LIMIT 1",
        "SELECT *, ts FROM wide ORDER BY 2 LIMIT 1",
        "SELECT * REPLACE (a AS ts) FROM wide ORDER BY ts LIMIT 1",
        "SELECT * EXCLUDE (ts) RENAME (a AS ts) FROM wide ORDER BY ts LIMIT 1",
        "SELECT COLUMNS('^a') AS ts FROM wide ORDER BY ts LIMIT 1",
        "FROM wide w(ts, device) ORDER BY ts LIMIT 1",
        "SELECT DISTINCT ts FROM wide ORDER BY ts LIMIT 2",
        "SELECT ts, count(*) FROM wide GROUP BY ALL ORDER BY ts LIMIT 2",
        "SELECT lag(a) OVER (ORDER BY ts) FROM wide ORDER BY ts DESC LIMIT 1",
        "FROM wide WHERE random() < 0.1 ORDER BY ts LIMIT 1",
        "SELECT random() AS r FROM wide WHERE r < 0.1 ORDER BY ts LIMIT 1",
        "SELECT now() FROM wide WHERE ts > now() ORDER BY ts LIMIT 1",
        "FROM wide WHERE COLUMNS(*) IS NOT NULL ORDER BY ts LIMIT 1",
        "FROM wide WHERE a.round() > 1 ORDER BY ts LIMIT 1",
        "FROM wide WHERE a = (SELECT max(a) FROM wide) ORDER BY ts LIMIT 1",
        "FROM wide USING SAMPLE 5 ORDER BY ts LIMIT 1",
        "FROM wide JOIN sites USING (device) ORDER BY ts LIMIT 1",
        "FROM query_table('wide'), (FROM wide ORDER BY ts LIMIT 1)",
        "FROM (SUMMARIZE wide), (FROM wide ORDER BY ts LIMIT 1)",
        "FROM t, LATERAL (FROM wide WHERE a > t.a ORDER BY ts LIMIT 1)",
        "FROM t, LATERAL (SELECT t.ts FROM wide ORDER BY ts LIMIT 1)",
        "WITH wide AS (FROM t) FROM wide ORDER BY ts LIMIT 1",
    ],
)
def test_query_that_may_need_other_rows_is_not_recognized(sql: str) -> None:
    assert find_limited_query(sql, None, {"device", "ts", "a"}, 0) is None


def test_error_in_a_filter_is_reported_for_the_users_text(snapshot: lake.Snapshot) -> None:
    with pytest.raises(RejectError, match=r"(?s)no function rond.*FROM wide WHERE rond\(a\)"):
        snapshot.query("FROM wide WHERE rond(a) > 1 ORDER BY ts LIMIT 1")


def test_probes_count_against_the_time_limit(snapshot: lake.Snapshot) -> None:
    limits = prepare_query(unwrap_snapshot(snapshot), "FROM wide LIMIT 1", None, QueryLimits(100))[3]
    assert limits.timeout_s == 100
    assert limits.remaining_s is not None
    assert limits.remaining_s < 100


def test_stray_time_does_not_make_a_probe_pivot_the_whole_lake(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wide_range, "PERIOD_READINGS_MAX", 100)
    rows = [WIDE_ROWS[0] | {"ts": START + timedelta(days=9)}, *WIDE_ROWS]
    pivoted, pivot = [], wide_range._Search._pivot

    def count_and_pivot(search: Any, low_us: int, high_us: int, count: int) -> list[int]:
        pivoted.append(2 * sum(low_us <= row["ts"].timestamp() * 1e6 <= high_us for row in rows))
        return pivot(search, low_us, high_us, count)

    monkeypatch.setattr(wide_range._Search, "_pivot", count_and_pivot)
    with lake.open(tmp_path, create=True) as here:
        here.commit({"readings": to_readings(rows)})
        assert here.query("SELECT a FROM wide WHERE b = 1 ORDER BY ts DESC LIMIT 1").dicts() == [{"a": 141}]
    assert 0 < max(pivoted) <= 100


def test_rows_without_a_time_are_kept(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"readings": to_readings([WIDE_ROWS[0] | {"ts": None, "a": -1.0}])})
        here.commit({"readings": to_readings(WIDE_ROWS)})
        result = here.query("SELECT a FROM wide ORDER BY ts DESC NULLS FIRST LIMIT 2")
    assert result.dicts() == [{"a": -1}, {"a": 143}]


def test_table_named_wide_is_not_restricted(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"readings": to_readings(WIDE_ROWS), "wide": pa.Table.from_pylist(WIDE_ROWS[:1])})
        assert here.query("SELECT a FROM wide ORDER BY ts DESC LIMIT 1").dicts() == [{"a": 0}]
