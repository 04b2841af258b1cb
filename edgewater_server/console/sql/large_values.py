"""Send arrays and bytes to the pages, which plot them, show them as pictures or offer them as downloads.

Guarantees: a device's bytes travel as base64 inside JSON, so a browser never interprets them as a document.

Limits: the values of one query take VALUE_BYTES_MAX together. A device's page shows NEWEST_COLUMNS_MAX columns.
"""

import base64
import itertools
import math
from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from lake.output.value_summaries import find_picture_format, is_float_array
from lake.query.engine import QueryLimits, run_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.large_values import is_bytes_type, is_large_type
from lake.tables.schema import arrow_schema
from lake.tables.sql_quoting import quote_identifier

VALUE_BYTES_MAX = 8_000_000
NEWEST_COLUMNS_MAX = 12
_LIMITS = QueryLimits(timeout_s=20.0, memory_bytes=500_000_000)
_SEARCHED_ROWS = (8, 64, 512, 4096, 32_768, None)
"""The newest value is looked for in this many of a device's newest rows in turn, so that few pictures are read."""


class ResultValues:
    """Collects the arrays and bytes of a result's rows, until they take VALUE_BYTES_MAX."""

    def __init__(self, schema: pa.Schema) -> None:
        self._columns = [
            index for index, kind in enumerate(schema.types) if is_bytes_type(kind) or is_float_array(kind)
        ]
        self._values: dict[str, dict[str, str]] = {}
        self._left_out = 0
        self._size = 0

    def add(self, rows: pa.Table, first_row: int) -> None:
        for row, column in itertools.product(range(rows.num_rows), self._columns):
            value = rows[column][row]
            if not value.is_valid:
                continue

            kind, content = _to_bytes(value)
            self._size += len(content)
            if self._size > VALUE_BYTES_MAX:
                self._left_out += 1
            else:
                self._values[f"{first_row + row}:{column}"] = _encode_value(kind, content)

    def to_dict(self) -> dict[str, Any]:
        """Return the values by "row:column", and the number of them that did not fit."""
        return {"large_values": self._values, "large_values_left_out": self._left_out}


def _to_bytes(value: pa.Scalar) -> tuple[str, bytes]:
    """Return the kind of a value, and its bytes. An array's are those of its numbers, with NaN for null."""
    if is_bytes_type(value.type):
        content = value.as_py()
        return find_picture_format(content) or "bytes", content
    numbers = value.values.fill_null(math.nan)
    width = numbers.type.byte_width
    content = numbers.buffers()[1].slice(numbers.offset * width, len(numbers) * width).to_pybytes() if numbers else b""
    return f"float{8 * width}", content


def _encode_value(kind: str, content: bytes) -> dict[str, str]:
    return {"kind": kind, "base64": base64.b64encode(content).decode()}


def query_newest_values(snapshot: InternalSnapshot, device: str) -> list[dict[str, Any]]:
    """Return the device's newest value of each column of arrays or bytes, with its table, column and time."""
    newest_values: list[dict[str, Any]] = []
    for table, column in _list_large_columns(snapshot):
        rows = _query_newest_row(snapshot, table, column, device)
        if rows is not None:
            value = _encode_value(*_to_bytes(rows["value"][0]))
            newest_values.append({"table": table, "column": column, "at": rows["at"][0].as_py(), **value})
        if len(newest_values) == NEWEST_COLUMNS_MAX:
            break
    return newest_values


def _list_large_columns(snapshot: InternalSnapshot) -> Iterator[tuple[str, str]]:
    for table in sorted(snapshot.tables):
        columns = snapshot.columns(table)
        types = {column.name: column.type for column in columns}
        if types.get("device") == "string" and types.get("ts") == "timestamp":
            yield from ((table, field.name) for field in arrow_schema(columns) if is_large_type(field.type))


def _query_newest_row(snapshot: InternalSnapshot, table: str, column: str, device: str) -> pa.Table | None:
    """Return the row with the newest value, as the columns `at` and `value`, or None if there is none."""
    relations = [snapshot.relation(table)]
    has_arrivals = ("received_at", "timestamp") in [(item.name, item.type) for item in snapshot.columns(table)]
    # A row from a clock that was ahead must not hide those that arrived after it.
    newest_first = "least(ts, received_at) DESC, ts DESC" if has_arrivals else "ts DESC"
    own_rows = f"FROM {quote_identifier(table)} WHERE device = ? AND ts IS NOT NULL"
    value = quote_identifier(column)
    for count in _SEARCHED_ROWS:
        latest_rows = own_rows if count is None else f"{own_rows} ORDER BY {newest_first} LIMIT {count}"
        sql = f"SELECT count(*), epoch_us(min(ts)), epoch_us(max(ts)) FROM (SELECT ts {latest_rows})"  # noqa: S608 - quoted
        span = run_query(relations, sql, [device], _LIMITS, is_checked=True).arrow()
        row_count, first_us, last_us = (item[0].as_py() for item in span.columns)
        sql = f"""SELECT epoch(ts) AS at, {value} AS value {own_rows} AND {value} IS NOT NULL
            AND ts BETWEEN make_timestamptz(?::BIGINT) AND make_timestamptz(?::BIGINT)
            ORDER BY {newest_first} LIMIT 1"""
        rows = run_query(relations, sql, [device, first_us, last_us], _LIMITS, is_checked=True).arrow()
        if rows.num_rows:
            return rows
        if row_count != count:
            break
    return None
