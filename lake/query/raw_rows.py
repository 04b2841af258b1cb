"""Helpers that read rows exactly as they are stored, for deletions and maintenance that copy them into new files."""

from collections.abc import Iterable, Iterator

import pyarrow as pa

from lake.query.engine import Relation
from lake.tables.aggregate import is_mergeable
from lake.tables.sql_quoting import quote_identifier


def raw_rows_source(relation: Relation) -> str:
    """Return a FROM clause item that gives the stored, unmerged rows under the table's own name."""
    raw = f"{relation.name}_partials" if is_mergeable(relation.columns) else relation.name
    return f"{quote_identifier(raw)} AS {quote_identifier(relation.name)}"


def convert_to_utc(rows: pa.Table) -> pa.Table:
    """Return the result of a query in any time zone with the times in UTC, as they are stored."""
    for index, field in enumerate(rows.schema):
        if pa.types.is_timestamp(field.type) and field.type.tz not in (None, "UTC"):
            in_utc = field.with_type(pa.timestamp(field.type.unit, "UTC"))
            rows = rows.set_column(index, in_utc, rows[index].cast(in_utc.type))
    return rows


def rechunk_batches(
    batches: Iterable[pa.RecordBatch], schema: pa.Schema, rows: int, size: int | None = None
) -> Iterator[pa.Table]:
    """Regroup `batches` into tables, keeping the order of the rows.

    Each table but the last reaches `rows` rows or `size` bytes (None means no byte limit), and exceeds that by at most
    one batch.
    """
    buffer: list[pa.RecordBatch] = []
    buffered_rows = buffered_bytes = 0
    for batch in batches:
        buffer.append(batch)
        buffered_rows += batch.num_rows
        buffered_bytes += batch.nbytes
        if buffered_rows >= rows or (size is not None and buffered_bytes >= size):
            yield pa.Table.from_batches(buffer, schema)
            buffer = []
            buffered_rows = 0
            buffered_bytes = 0
    if buffered_rows:
        yield pa.Table.from_batches(buffer, schema)
