"""Read the lake with third-party Delta and Parquet readers, and normalise their rows for comparison."""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.dataset
from deltalake import DeltaTable
from pyarrow.fs import LocalFileSystem, SubTreeFileSystem

Rows = Iterable[Mapping[str, Any]]
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def _value(value: object) -> object:
    """Normalize a value for comparison: NaN equals NaN, 0.0 is not -0.0, 1 is not 1.0, and times are microseconds."""
    if isinstance(value, bool):
        return ("bool", value)
    if isinstance(value, float):
        return ("float", "nan" if math.isnan(value) else value.hex())
    if isinstance(value, datetime):
        aware = value if value.tzinfo else value.replace(tzinfo=UTC)
        return ("us", (aware - _EPOCH) // timedelta(microseconds=1))
    if isinstance(value, date):
        return ("date", value.isoformat())
    return (type(value).__name__, value)


def count_rows(rows: Rows) -> Counter[frozenset[tuple[str, object]]]:
    """Count how often each row occurs."""
    return Counter(frozenset((name, _value(value)) for name, value in row.items()) for row in rows)


def files_of(folder: Path, version: int | None) -> list[str]:
    """Return the Parquet files of a version of a Delta table, according to its Delta log."""
    return list(DeltaTable(folder, version=version).file_uris())


def _deltalake(folder: Path, version: int | None) -> Rows:
    rows: Rows = DeltaTable(folder, version=version).to_pyarrow_table().to_pylist()
    return rows


def _polars(folder: Path, version: int | None) -> Rows:
    return pl.scan_delta(str(folder), version=version).collect().to_dicts()


def _pyarrow(folder: Path, version: int | None) -> Rows:
    """Read with the Delta table's schema. Without it, pyarrow would use the schema of the first file."""
    files, schema = files_of(folder, version), pa.schema(DeltaTable(folder, version=version).schema().to_arrow())
    rows: Rows = pyarrow.dataset.dataset(files, schema=schema, format="parquet").to_table().to_pylist()
    return rows


def _duckdb(folder: Path, version: int | None) -> Rows:
    """Read with `union_by_name`, because older files may have fewer columns."""
    with duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'UTC'")
        relation = connection.sql(
            "SELECT * FROM read_parquet($files, union_by_name = true, hive_partitioning = false)",
            params={"files": files_of(folder, version)},
        )
        rows: Rows = relation.to_arrow_table().to_pylist()
        return rows


def _duckdb_on_deltalake(folder: Path, version: int | None) -> Rows:
    # deltalake's own file system needs the GIL, which pyarrow keeps while it starts DuckDB's scan. That can deadlock.
    files = SubTreeFileSystem(str(folder), LocalFileSystem())
    table = DeltaTable(folder, version=version).to_pyarrow_dataset(filesystem=files)
    with duckdb.connect() as connection:
        rows: Rows = connection.from_arrow(table).to_arrow_table().to_pylist()
        return rows


READERS: dict[str, Callable[[Path, int | None], Rows]] = {
    "deltalake": _deltalake,
    "polars": _polars,
    "pyarrow dataset": _pyarrow,
    "duckdb on the files": _duckdb,
    "duckdb on deltalake's dataset": _duckdb_on_deltalake,
}
"""Each reader takes a table's folder and a Delta version (None for the latest), and returns the rows."""
