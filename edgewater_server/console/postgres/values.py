"""Encode batches of rows as messages. The work is done column by column in Arrow, without a loop over the rows."""

import struct
from collections.abc import Sequence
from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc

from .binary_format import pack_column, pack_numbers
from .errors import PostgresError
from .text_format import format_column
from .types import find_type

__all__ = ["conform_batch", "encode_rows", "find_type"]


def encode_rows(batch: pa.RecordBatch, binary: Sequence[bool], timezone: str, kind: bytes = b"D") -> bytes:
    """Return one message for each row. `binary` says for each column whether it is in the binary format.

    The rows of a binary COPY have the same layout as DataRow messages, with the `kind` of CopyData.
    """
    if not batch.num_rows:
        return b""
    try:
        parts = []
        for column, is_binary in zip(batch.columns, binary, strict=True):
            # JSON is the same in both formats, and the times in it depend on the zone.
            is_packed = is_binary and find_type(column.type).name != "json"
            values = pack_column(column) if is_packed else format_column(column, timezone).cast(pa.binary())
            parts += [pack_numbers(pc.binary_length(values).fill_null(-1)), values]
        bodies = _join(struct.pack("!H", batch.num_columns), *parts)
        messages = _join(kind, pack_numbers(pc.add(pc.binary_length(bodies), pa.scalar(4, pa.int32()))), bodies)
    except pa.ArrowCapacityError:
        raise PostgresError("54000", "a batch of rows is larger than 2 GB; select smaller values") from None
    return bytes(messages.buffers()[2].slice(0, messages.total_values_length))


def conform_batch(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Return `batch` with the PostgreSQL types of `schema`, which a client was told before it sent its parameters.

    DuckDB derives a parameter's type from its value, so a result's types may differ from one execution to the next.
    """
    if batch.num_columns != len(schema):
        raise PostgresError("0A000", "cached plan must not change result type")
    columns = [_conform_column(column, field) for column, field in zip(batch.columns, schema, strict=True)]
    return pa.RecordBatch.from_arrays(columns, batch.schema.names)


def _conform_column(column: pa.Array, field: pa.Field) -> pa.Array:
    wanted = find_type(field.type)
    if find_type(column.type).oid == wanted.oid:
        return column
    # Arrow refuses to change an integer in a cast, but it would round a float or cut off a time of day.
    if pa.types.is_null(column.type) or pa.types.is_integer(column.type) or wanted.name == "text":
        with suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError):
            return column.cast(pa.string() if wanted.name == "text" else field.type)
    message = f"column {field.name} was described as {wanted.name}, which its values do not fit"
    raise PostgresError("42804", f"{message}; give each parameter a type, as in $1::float8")


def _join(*parts: bytes | pa.Array) -> pa.Array:
    return pc.binary_join_element_wise(*parts, b"", null_handling="replace")
