"""Tests that queries treat NaN in the lake exactly as DuckDB does in its own tables.

Parquet's bounds omit NaN. Files from earlier releases have such bounds for floats. Current files have none if they may
contain NaN.
"""

import dataclasses
import itertools
import math
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.fs
import pyarrow.parquet as pq
import pytest

import lake
from lake.maintenance.scheduler import Maintenance
from lake.query.engine import run_query
from lake.snapshot import unwrap_snapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion
from lake.tables import parquet_writer
from tests.support.cases import as_extended, extended_except
from tests.support.faults.lake_keeper import run_maintenance

_NAN, _INF = math.nan, math.inf
_FILES: dict[str, list[list[float | None]]] = {
    "alone": [[1.0, _NAN, 3.0]],
    "equal": [[1.0, _NAN, 1.0]],
    "several": [[1.0, _NAN, 3.0, None], [5.0, 6.0], [_NAN, _NAN], [-_INF, 2.0, _INF]],
}
"""Table -> the values of each of its files, which are in a column of either type."""
_TYPES = {"f": pa.float32(), "d": pa.float64()}

_CONDITIONS = [
    *(f"v {operator} {value}" for operator in ("=", "<>", "<", "<=", ">", ">=") for value in ("1", "9", "'nan'")),
    "v BETWEEN 1 AND 5",
    "v BETWEEN 3 AND 'nan'",
    "v NOT BETWEEN 0 AND 9",
    "v IN (1, 3)",
    "v IN (1, 'nan')",
    "v NOT IN (1, 3)",
    "isnan(v)",
    "NOT isnan(v)",
    "isfinite(v)",
    "NOT (v > 2)",
    "NOT (v < 9 OR v IS NULL)",
    "v IS DISTINCT FROM 1",
    "v IS DISTINCT FROM 'nan'",
    "v IS NOT DISTINCT FROM 'nan'",
    "nullif(v, 'nan') IS NULL",
    "v > 1 AND v < 9",
    "id = 0 OR v > 9",
]
_ANSWERS = [
    *(f"SELECT id FROM t WHERE {where} ORDER BY id" for where in _CONDITIONS),
    "SELECT min(v), max(v), count(v), count(DISTINCT v) FROM t",
    "SELECT max(v) FROM t WHERE v < 'nan'",
    "SELECT sum(v) FILTER (NOT isnan(v)), count(*) FILTER (v > 9) FROM t",
    "SELECT avg(nullif(v, 'nan')) FROM t WHERE isfinite(v) OR isnan(v)",
    "SELECT v, count(*) FROM t GROUP BY v HAVING v > 2 ORDER BY v",
    "SELECT v FROM t ORDER BY v DESC NULLS LAST LIMIT 2",
    "SELECT v FROM t ORDER BY v LIMIT 2",
    "SELECT a.id, b.id FROM t a JOIN t b ON a.v = b.v AND a.v > 9 ORDER BY ALL",
    "SELECT id FROM t WHERE v = (SELECT max(v) FROM t) ORDER BY id",
]


def _parts(table: str) -> list[pa.Table]:
    return [
        pa.table(
            {
                "id": pa.array(range(10 * at, 10 * at + len(values))),
                **{name: pa.array(values, kind) for name, kind in _TYPES.items()},
            }
        )
        for at, values in enumerate(_FILES[table])
    ]


def _about(sql: str, table: str, column: str) -> str:
    return re.sub(r"\bt\b(?! ON)", table, re.sub(r"\bv\b", column, sql))


def _rows(answer: pa.Table) -> str:
    """Return the rows as text, so that NaN equals itself."""
    return repr([tuple(row.values()) for row in answer.to_pylist()])


def _bounds_of_all_columns(seen: parquet_writer.StatisticsCollector, *, is_whole: bool) -> list[str]:
    return seen._schema.names


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[lake.Snapshot]:
    """The test tables, in files that have bounds for all columns."""
    with lake.open(tmp_path_factory.mktemp("nan"), create=True) as here:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(parquet_writer.StatisticsCollector, "bounded", _bounds_of_all_columns)
            for at in range(max(map(len, _FILES.values()))):
                here.commit({table: parts[at] for table in _FILES if at < len(parts := _parts(table))})
        yield here.snapshot()


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    """The same rows in DuckDB's own tables."""
    with duckdb.connect() as connection:
        for table in _FILES:
            connection.register("given", pa.concat_tables(_parts(table)))
            connection.execute(f"CREATE TABLE {table} AS SELECT * FROM given")
        yield connection


@pytest.mark.parametrize("place", extended_except(["directory", "store"], "store"))
def test_results_equal_those_of_native_duckdb_tables(
    snapshot: lake.Snapshot, plain: duckdb.DuckDBPyConnection, place: str
) -> None:
    """Object store files are read through pyarrow, which prunes and orders in its own way."""
    relations = [unwrap_snapshot(snapshot).relation(table) for table in _FILES]
    if place == "store":
        relations = [
            dataclasses.replace(
                relation,
                files=[f"file://{file}" for file in relation.files or ()],
                filesystem=pyarrow.fs.LocalFileSystem(),
            )
            for relation in relations
        ]
    wrong = []
    for each, table, column in itertools.product(_ANSWERS, _FILES, _TYPES):
        sql = _about(each, table, column)
        found, right = _rows(run_query(relations, sql, keep=True).arrow()), _rows(plain.sql(sql).to_arrow_table())
        if found != right:
            wrong.append(f"{sql}: {found}, right is {right}")
    assert not wrong


@pytest.mark.parametrize("where", ["NOT isnan(d)", "d > 9", *as_extended("isnan(f)", "f <> 1")])
def test_delete_removes_exactly_the_matching_rows(
    snapshot: lake.Snapshot, plain: duckdb.DuckDBPyConnection, where: str
) -> None:
    for table in _FILES:
        gone = plain.sql(f"SELECT id FROM {table} WHERE {where}").to_arrow_table()["id"].to_pylist()
        found = plan_deletion(
            unwrap_snapshot(snapshot),
            table,
            [parse_predicate(table, where, (), unwrap_snapshot(snapshot).columns(table))],
        )
        assert (found.rows if found else 0) == len(gone), table
        rest = [value for part in found.removal.rest for value in part["id"].to_pylist()] if found else []
        partly = {value // 10 for value in gone}
        ids = [value for part in _parts(table) for value in part["id"].to_pylist()]
        assert sorted(rest) == [value for value in ids if value // 10 in partly and value not in gone]


@pytest.mark.parametrize("kind", _TYPES.values(), ids=str)
def test_nan_survives_deletes_compaction_and_widening(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: pa.DataType
) -> None:
    with lake.open(tmp_path / "lake", create=True) as here:
        monkeypatch.setattr(parquet_writer.StatisticsCollector, "bounded", _bounds_of_all_columns)
        for at in range(9):
            here.commit({"t": pa.table({"id": [3 * at, 3 * at + 1, 3 * at + 2], "v": pa.array([1.0, _NAN, at], kind)})})
        monkeypatch.undo()
        with here.transaction() as t:
            t.delete("t", where="NOT isnan(v) AND id < 6")
        assert t.removed == {"t": 4}
        run_maintenance(Maintenance(here._commits))
        assert len(here.snapshot().files("t")) == 1
        with here.transaction() as t:
            t.append("t", pa.table({"id": [100], "v": pa.array([_NAN], pa.float64())}))
        with here.transaction() as t:
            t.delete("t", where="v > 1000 AND id = 100")
        assert t.removed == {"t": 1}
        assert here.query("SELECT count(*) FROM t WHERE isnan(v)").arrow()[0].to_pylist() == [9]
        assert here.query("SELECT count(*) FROM t WHERE v < 1000").arrow()[0].to_pylist() == [14]
        with here.transaction() as t:
            t.delete("t", where="isnan(v)")
        assert t.removed == {"t": 9}


@pytest.mark.parametrize("kind", _TYPES.values(), ids=str)
@pytest.mark.parametrize("is_merged", [False, True])
def test_file_with_nan_has_no_parquet_or_delta_bounds_for_that_column(
    tmp_path: Path, kind: pa.DataType, is_merged: bool
) -> None:
    with lake.open(tmp_path / "lake", create=True) as here:
        for at in range(8 if is_merged else 1):
            here.commit({"t": pa.table({"id": [at, at, at], "v": pa.array([1.0, _NAN, 3.0], kind)})})
        run_maintenance(Maintenance(here._commits))
        (file,) = here.snapshot().files("t")
        listed = unwrap_snapshot(here.snapshot()).file_list("t").to_pylist()
    assert [(each["min.id"], each.get("min.v"), each.get("max.v")) for each in listed] == [(0, None, None)]
    group = pq.ParquetFile(file).metadata.row_group(0)
    assert group.column(0).statistics.has_min_max
    assert group.column(1).statistics is None
    rows = pq.read_table(file).num_rows // 3
    with duckdb.connect() as connection:
        for where, right in {"v > 10": rows, "isnan(v)": rows, "v < 10": 2 * rows}.items():
            found = connection.execute(f"SELECT count(*) FROM read_parquet('{file}') WHERE {where}").fetchall()
            assert found == [(right,)], where
    assert pl.scan_parquet(file).filter(pl.col("v").is_nan()).collect().height == rows


def test_floats_without_nan_keep_their_bounds(tmp_path: Path) -> None:
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"t": pa.table({"v": [1.0, None, 3.0]})})
        (file,) = here.snapshot().files("t")
        (listed,) = unwrap_snapshot(here.snapshot()).file_list("t").to_pylist()
    assert (listed["min.v"], listed["max.v"]) == (1.0, 3.0)
    statistics: Any = pq.ParquetFile(file).metadata.row_group(0).column(0).statistics
    assert (statistics.min, statistics.max) == (1.0, 3.0)
