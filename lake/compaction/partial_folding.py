"""Merge the partial rows that have equal keys.

Only those rows are merged, because that costs more than reading and writing them. Rows with a null among their first or
last values stay separate, since merging them depends on the order.

Arrow merges the rows where it can (see `arrow_folding.py`). For the others, such as those with the maximum of arrays,
DuckDB runs the same SQL that queries use.

Limits: DuckDB gets one thread and `FOLD_ROWS` rows at a time, because it aggregates only in memory. A key may be split
across two such chunks. Queries merge whatever remains.
"""

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from lake.compaction.arrow_folding import can_fold_in_arrow, fold_in_arrow
from lake.compaction.row_order import find_repeated_keys
from lake.query.engine import QueryLimits, Relation, run_query
from lake.query.raw_rows import raw_rows_source
from lake.tables.aggregate import build_merge_sql
from lake.tables.schema import conform_rows
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.records import Column

FOLD_ROWS = 40_000
"""Each query has a fixed cost equal to that of 30,000 rows, and needs 700 bytes for each row."""

_POSITION = Column("edgewater position", "long", "min")


def fold_repeated_keys(rows: pa.Table, table: str, columns: tuple[Column, ...], memory_bytes: int) -> pa.Table:
    """Return the sorted partial `rows` with those of equal keys merged, still sorted.

    Raise RejectError if DuckDB needs more than `memory_bytes`, or a sum overflows.
    """
    is_folded = find_repeated_keys(rows, [column.name for column in columns if column.fold == "key"])
    for names in _group_boundary_columns(columns).values():
        for name in names:
            if rows[name].null_count:
                is_folded = pc.and_(is_folded, pc.is_valid(rows[name]).combine_chunks())
    if not is_folded.true_count:
        return rows

    numbered = rows.append_column(_POSITION.name, pa.arange(0, rows.num_rows))
    repeated = numbered.filter(is_folded)
    numbered_columns = (*columns, _POSITION)
    if can_fold_in_arrow(repeated, numbered_columns):
        parts = [fold_in_arrow(repeated, numbered_columns)]
    else:
        parts = [
            _fold_in_duckdb(repeated.slice(start, FOLD_ROWS), table, numbered_columns, memory_bytes)
            for start in range(0, repeated.num_rows, FOLD_ROWS)
        ]
    parts.append(numbered.filter(pc.invert(is_folded)))
    return pa.concat_tables(parts).sort_by(_POSITION.name).drop_columns(_POSITION.name)


def _fold_in_duckdb(rows: pa.Table, table: str, columns: tuple[Column, ...], memory_bytes: int) -> pa.Table:
    relation = Relation(table, columns, None, rows=rows)
    sql = _build_packed_merge_sql(columns, raw_rows_source(relation))
    return conform_rows(run_query([relation], sql, None, QueryLimits(None, memory_bytes, 1)).arrow(), columns, table)


def _group_boundary_columns(columns: Sequence[Column]) -> dict[str, list[str]]:
    """Return the columns that merge to a first or last value, grouped by their merge rule."""
    groups: dict[str, list[str]] = {}
    for column in columns:
        if column.fold and column.fold.startswith(("first(", "last(")):
            groups.setdefault(column.fold, []).append(column.name)
    return groups


def _build_packed_merge_sql(columns: Sequence[Column], rows: str) -> str:
    """Return a SELECT that merges the partial rows of `rows`.

    Columns with the same first or last rule are packed into one struct. DuckDB then keeps one state per group for all
    of them, which needs a third of the memory.
    """
    groups = {f"edgewater ends {index}": group for index, group in enumerate(_group_boundary_columns(columns).items())}
    packed = "".join(
        f", {{{', '.join(f'{quote_literal(name)}: {quote_identifier(name)}' for name in names)}}} AS "
        f"{quote_identifier(pack)}"
        for pack, (_, names) in groups.items()
    )
    unpacked = {
        name: f"struct_extract({quote_identifier(pack)}, {quote_literal(name)})"
        for pack, (_, names) in groups.items()
        for name in names
    }
    packed_columns = [column for column in columns if column.name not in unpacked]
    packed_columns += [Column(pack, "struct", fold) for pack, (fold, _) in groups.items()]
    merged = build_merge_sql(packed_columns, f"(SELECT *{packed} FROM {rows})")  # noqa: S608 - names are quoted
    selected = ", ".join(
        f"{unpacked.get(c.name, quote_identifier(c.name))} AS {quote_identifier(c.name)}" for c in columns
    )
    return f"SELECT {selected} FROM ({merged})"  # noqa: S608
