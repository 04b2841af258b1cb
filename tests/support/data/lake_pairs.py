"""Small (id, x) tables and helpers for testing user transactions."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa

import lake
from lake.stores import paths
from tests.support.data.data_files import list_data_files


def pairs(*rows: tuple[int, str | None]) -> pa.Table:
    """Return a table with these IDs and strings."""
    return pa.table(
        {
            "id": pa.array([pair[0] for pair in rows], pa.int64()),
            "x": pa.array([pair[1] for pair in rows], pa.string()),
        }
    )


def all_rows(data_lake: lake.Lake, table: str, at: int | None = None) -> list[tuple[Any, ...]]:
    """Return all rows of a table, sorted."""
    rows = data_lake.snapshot(at).scan(table)
    return sorted(zip(*(column.to_pylist() for column in rows.columns), strict=True), key=repr)


def on_disk(data_lake: lake.Lake, table: str) -> set[str]:
    """Return the names of the data files in the table's folder."""
    return {path.name for path in list_data_files(Path(data_lake.location) / paths.table_folder(table))}


def in_block(data_lake: lake.Lake, work: Callable[[lake.Transaction], object]) -> lake.Transaction:
    """Run `work` in a transaction and return the finished transaction."""
    with data_lake.transaction() as t:
        work(t)
    return t
