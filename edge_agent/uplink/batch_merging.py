"""Merge the small batches of one function and stream, as its process would have if it had waited for them.

Guarantees: only batches of one function version and trace are merged, and every value stays as it is.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence, Sized
from dataclasses import replace

from edge_agent.functions.ipc_messages import FunctionBatch
from edge_agent.functions.rows.open_batches import VALUE_BYTES, OpenBatches, TypedRow
from edge_agent.spool.recent_file import HeldBatch
from edge_agent.spool.spool import NewBatch
from edgewater.errors import DecodeError, RejectError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.columns import ITEM_BYTES


def group_for_merging(batches: Sequence[HeldBatch], rows_max: int, bytes_max: int) -> list[list[HeldBatch]]:
    """Cut batches with the same `mark_name` into consecutive groups that may each become one batch."""
    groups: list[list[HeldBatch]] = []
    rows = size = 0
    origin = None
    for batch in batches:
        rows += batch.rows
        size += len(batch.body)
        if (batch.function_version, batch.trace) != origin or rows > rows_max or size > bytes_max:
            groups.append([])
            rows, size = batch.rows, len(batch.body)
            origin = batch.function_version, batch.trace
        groups[-1].append(batch)
    return groups


def merge_batches(group: Sequence[HeldBatch]) -> NewBatch:
    """Return a group's rows as one batch that also stores its mark. It has followers if a column's type changes."""
    last = group[-1]
    first_part, *other_parts = (
        NewBatch(last.stream, part.rows, part.body, last.function, last.function_version, last.priority, last.trace)
        for part in _merge_bodies(group)
    )
    return replace(first_part, followers=tuple(other_parts), properties={last.mark_name: str(last.number)})


def _merge_bodies(group: Sequence[HeldBatch]) -> list[FunctionBatch]:
    unchanged = [FunctionBatch(batch.stream, batch.rows, batch.body) for batch in group]
    if len(group) == 1:
        return unchanged

    merged = OpenBatches(group[0].stream, sum(batch.rows for batch in group))
    rows = itertools.chain.from_iterable(_decode_typed_rows(batch) for batch in group)
    try:
        return [*merged.add(rows), *merged.flush()]
    except (DecodeError, RejectError, IndexError, UnicodeDecodeError):
        return unchanged  # The worker keeps an invalid batch as a dead letter, and stores the others.


def _decode_typed_rows(batch: HeldBatch) -> Iterator[TypedRow]:
    columns = wire.decode_body(batch.body, batch.rows)
    types = {column.name: "string" if column.type == "dictionary" else column.type for column in columns}
    if types.pop("ts", None) != "timestamp":
        raise DecodeError("the batch has no timestamps")
    values_by_column = {column.name: decode_column_values(column) for column in columns}

    for index, ts_us in enumerate(values_by_column.pop("ts")):
        values = {name: column_values[index] for name, column_values in values_by_column.items()}
        size = VALUE_BYTES * (len(values) + 1)
        for name, value in values.items():
            if isinstance(value, Sized):
                size += len(value.encode()) if isinstance(value, str) else len(value) * ITEM_BYTES[types[name]]
        yield ts_us, values, types, size
