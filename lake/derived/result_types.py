"""Give the results of a stored query types that the lake can store."""

from collections.abc import Sequence

import pyarrow as pa

from lake.query.relations import SQL_TYPES
from lake.tables.large_values import is_list_type
from lake.tables.schema import columns_from_schema
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column


def find_storable_columns(schema: pa.Schema, table: str) -> tuple[Column, ...]:
    """Return the columns in which `table` stores results with this schema. Raise RejectError if there are none.

    Sums of integers, which DuckDB gives 128 bits, become BIGINT. Decimal fractions become DOUBLE, and lists of
    integers or decimals become DOUBLE[].
    """
    fields = []
    for field in schema:
        kind = field.type
        if pa.types.is_decimal(kind) and kind.scale > 0:
            kind = pa.float64()
        elif pa.types.is_decimal(kind) or pa.types.is_unsigned_integer(kind):
            kind = pa.int64()
        elif pa.types.is_null(kind):
            kind = pa.int32()
        elif is_list_type(kind) and (pa.types.is_integer(kind.value_type) or pa.types.is_decimal(kind.value_type)):
            kind = pa.list_(pa.float64())
        fields.append((field.name, kind))
    return columns_from_schema(pa.schema(fields), table)


def explain_overflow(error: str) -> str:
    """Return the error of a query, with a remedy if a result is too large for BIGINT."""
    if "out of range for the destination type INT64" not in error:
        return error
    return f"{error}; a stored integer has 63 bits and a sign, so write hash(...) >> 1, or cast to DOUBLE or VARCHAR"


def cast_results(select: str, columns: Sequence[Column]) -> str:
    """Return `select` with the types of `columns`. A value that is too large for its type makes the query fail."""
    casts = (f"{quote_identifier(c.name)}::{SQL_TYPES[c.type]} AS {quote_identifier(c.name)}" for c in columns)
    return f"SELECT {', '.join(casts)} FROM ({select})"  # noqa: S608 - names are quoted
