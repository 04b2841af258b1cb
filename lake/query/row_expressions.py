"""Evaluate Edgewater's own SQL expressions for a few rows in memory, at a fraction of the fixed cost of a query."""

from __future__ import annotations

from collections.abc import Iterable

import duckdb
import pyarrow as pa

from lake.query.connection_cache import open_shared_cursor

__all__ = ["evaluate_expressions"]


def evaluate_expressions(rows: pa.Table, expressions: Iterable[str]) -> pa.Table:
    """Return a column for each expression, in the order of `rows`.

    The instance has no limits and the machine's time zone. Never pass a user's SQL, or any that depends on the zone.
    """
    with open_shared_cursor("parser", lambda: duckdb.connect(":memory:")) as connection:
        connection.register("given_rows", rows)
        return connection.sql(f"SELECT {', '.join(expressions)} FROM given_rows").to_arrow_table()  # noqa: S608
