"""Bring readings into one shape, so that what any program has stored can be compared with what was sent."""

from collections.abc import Mapping
from pathlib import Path

import duckdb
import pyarrow as pa

import lake

Column = pa.Array | pa.ChunkedArray
_SCHEMA = pa.schema(
    {"device": pa.string(), "time_us": pa.int64(), "name": pa.string(), "number": pa.float64(), "text": pa.string()}
)
_QUERIES = {
    "readings": "SELECT device, epoch_us(ts) AS time_us, name, value AS number, NULL::TEXT AS text FROM readings",
    "readings_text": (
        "SELECT device, epoch_us(ts) AS time_us, name, NULL::DOUBLE AS number, value AS text FROM readings_text"
    ),
}


def build_rows(devices: Column, times_us: Column, columns: Mapping[str, Column]) -> pa.Table:
    """Return a row for each reading of messages that are given as one column for each reading's name."""
    tables = []
    for name, values in columns.items():
        nulls = pa.nulls(len(values))
        numbers, texts = (nulls, values) if pa.types.is_string(values.type) else (values, nulls)
        table = pa.table([devices, times_us, pa.repeat(name, len(values)), numbers, texts], names=_SCHEMA.names)
        tables.append(table.cast(_SCHEMA))
    return pa.concat_tables(tables)


def read_lake_rows(directory: Path) -> pa.Table:
    """Return the numbers and the texts that a query sees."""
    with lake.open(directory) as opened:
        snapshot = opened.snapshot()
        tables = [snapshot.query(query).arrow() for table, query in _QUERIES.items() if table in snapshot.tables]
    return pa.concat_tables(table.cast(_SCHEMA) for table in tables)


def count_readings(opened: lake.Lake) -> int:
    """Return the number of numbers and texts that a query sees. It uses file statistics, so it is cheap to poll."""
    snapshot = opened.snapshot()
    return sum(snapshot.rows(table) for table in _QUERIES if table in snapshot.tables)


def count_landed(directory: Path) -> int:
    """Return `count_readings` of a lake, or 0 if the worker has not created the lake yet."""
    if not (directory / "lake.json").exists():
        return 0
    with lake.open(directory) as opened:
        return count_readings(opened)


def has_same_rows(stored: pa.Table, expected: pa.Table) -> bool:
    """Return True if the tables differ at most in the order of their rows."""
    if stored.schema != expected.schema or len(stored) != len(expected):
        return False
    with duckdb.connect() as connection:  # Sorting millions of rows in Arrow takes longer than their burst.
        connection.register("stored", stored)
        connection.register("expected", expected)
        return not connection.execute("FROM stored EXCEPT ALL FROM expected LIMIT 1").fetchall()
