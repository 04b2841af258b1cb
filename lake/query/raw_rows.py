"""Rows as they are stored, on their way from old files into new ones: what people's removals and maintenance share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pyarrow as pa

from lake.query.engine import Relation
from lake.tables.aggregate import is_mergeable
from lake.tables.sql_quoting import identifier

__all__ = ["portions", "stored_as"]


def stored_as(relation: Relation) -> str:
    """What to select from to have rows as they are stored, under the table's own name."""
    raw = f"{relation.name}_partials" if is_mergeable(relation.columns) else relation.name
    return f"{identifier(raw)} AS {identifier(relation.name)}"


def portions(
    batches: Iterable[pa.RecordBatch], schema: pa.Schema, rows: int, size: int | None = None
) -> Iterator[pa.Table]:
    """The rows of `batches` in order: each portion but the last has `rows` rows or `size` bytes (None: any), and at
    most a batch more."""
    held: list[pa.RecordBatch] = []
    held_rows = held_size = 0
    for batch in batches:
        held.append(batch)
        held_rows += batch.num_rows
        held_size += batch.nbytes
        if held_rows >= rows or (size is not None and held_size >= size):
            yield pa.Table.from_batches(held, schema)
            held, held_rows, held_size = [], 0, 0
    if held_rows:
        yield pa.Table.from_batches(held, schema)
