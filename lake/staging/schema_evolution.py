"""Check whether a column's type may be widened, which rewrites all files of its table (see `table_migration.py`).

Other Delta readers need every file to have its table's types (docs/adr/0005-lake-tables.md). A `long` column becomes
`double` only if every value in it can be represented exactly.

Limits: the table's files may total at most `WIDENED_BYTES_MAX`.
"""

from collections.abc import Collection, Mapping

import pyarrow.compute as pc

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.limits import MIB
from lake.query.engine import run_query
from lake.query.raw_rows import raw_rows_source
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_identifier

WIDENED_BYTES_MAX = 1024 * MIB
_EXACT_MAX = 1 << 53


def check_widening(
    snapshot: InternalSnapshot, table: str, wider: Mapping[str, str], removed_paths: Collection[str] = ()
) -> None:
    """Raise RejectError if `table` cannot be rewritten with the types in `wider` (column name -> type).

    `removed_paths` are the files that the same transaction removes.
    """
    if table not in snapshot.tables:
        # The transaction that created the table is not applied yet. Its values are checked when they are rewritten.
        return
    files = snapshot.file_list(table)
    if removed_paths and set(files["path"].to_pylist()) == set(removed_paths):
        return  # A table that is replaced entirely need not be read.
    size = int(pc.sum(files["size_bytes"], min_count=0).as_py()) if files.num_rows else 0
    if size > WIDENED_BYTES_MAX:
        raise LimitError(
            f"bytes of table {table}, which would be rewritten for {', '.join(wider)} to be {_format_types(wider)},",
            size,
            WIDENED_BYTES_MAX,
            "send the type that the table has, or another column or stream",
        )
    types = {column.name: column.type for column in snapshot.stored_columns(table)}
    inexact_columns = [name for name, kind in wider.items() if kind == "double" and types.get(name) == "long"]
    if not inexact_columns or not files.num_rows:
        return
    relation = snapshot.stored_relation(table, files)
    extremes_sql = ", ".join(
        f"min({quote_identifier(name)}), max({quote_identifier(name)})" for name in inexact_columns
    )
    extremes = run_query([relation], f"SELECT {extremes_sql} FROM {raw_rows_source(relation)}").arrow()  # noqa: S608 - quoted
    for index, name in enumerate(inexact_columns):
        low = extremes.column(2 * index)[0].as_py()
        high = extremes.column(2 * index + 1)[0].as_py()
        if low is not None and (low < -_EXACT_MAX or high > _EXACT_MAX):
            raise RejectError(
                f"column {quote_value(name)} of table {table} is long (int64) and has values from {low} to "
                f"{high}; double "
                "is not exact beyond 2^53, and these rows have double: send integers, or another column"
            )


def _format_types(wider: Mapping[str, str]) -> str:
    return "/".join(dict.fromkeys(wider.values()))
