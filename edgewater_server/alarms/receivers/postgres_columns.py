"""Choose PostgreSQL's types for exported columns, decide how a table must change for them, and write rows for COPY."""

from collections.abc import Mapping

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv as pa_csv

from edgewater.errors import StopError, quote_value
from edgewater_server.alarms.definition.config_types import POSTGRES_NAME_BYTES_MAX
from lake.output.output_formats import convert_for_csv

KEY_COLUMN = "edgewater_key"

_TYPES = (
    (pa.types.is_boolean, "boolean"),
    (pa.types.is_uint64, "numeric"),
    (pa.types.is_integer, "bigint"),
    (pa.types.is_floating, "double precision"),
    (pa.types.is_decimal, "numeric"),
    (lambda kind: pa.types.is_timestamp(kind) and kind.tz, "timestamp with time zone"),
    (pa.types.is_timestamp, "timestamp without time zone"),
    (pa.types.is_date, "date"),
    (pa.types.is_time, "time without time zone"),
    (pa.types.is_interval, "interval"),
    (lambda kind: pa.types.is_binary(kind) or pa.types.is_large_binary(kind), "bytea"),
    (pa.types.is_nested, "jsonb"),
)
"""The first match counts, and all else is text. The names are those that `format_type()` gives."""
_NARROWER = {
    "bigint": ("smallint", "integer"),
    "numeric": ("smallint", "integer", "bigint", "real"),
    "double precision": ("smallint", "integer", "bigint", "real"),
}
_OWN_TYPES = {name for _, name in _TYPES}


def choose_types(schema: pa.Schema) -> dict[str, str]:
    """Return the type of each column, by name. Raise StopError for a name that PostgreSQL cannot have."""
    for name in schema.names:
        if name == KEY_COLUMN:
            raise StopError(f"the column {KEY_COLUMN} is needed for the rows' keys; rename that of the exported table")
        if (size := len(name.encode())) > POSTGRES_NAME_BYTES_MAX:
            raise StopError(
                f"the name of the column {quote_value(name)} has {size} bytes, and PostgreSQL allows "
                f"{POSTGRES_NAME_BYTES_MAX}; rename it with AS"
            )
    return {field.name: _choose_type(field.type) for field in schema}


def _choose_type(kind: pa.DataType) -> str:
    return next((name for matches, name in _TYPES if matches(kind)), "text")


def plan_changes(table: str, present: Mapping[str, str], wanted: Mapping[str, str]) -> dict[str, str]:
    """Return the columns to add or widen, with their types. Raise StopError if that cannot make the table fit."""
    if KEY_COLUMN not in present:
        raise StopError(
            f"the table {table} has no column {KEY_COLUMN}, so it is not a copy that Edgewater has made; "
            "name a table that does not exist yet"
        )

    changes = {}
    for name, kind in wanted.items():
        if name not in present or present[name] in _NARROWER.get(kind, ()):
            changes[name] = kind
        elif not _can_hold(present[name], kind):
            raise StopError(
                f"the column {quote_value(name)} of {table} is {present[name]}, but the rows have {kind}; "
                "change its type with ALTER TABLE, or cast it in the query"
            )
    return changes


def _can_hold(present: str, wanted: str) -> bool:
    """Return False where PostgreSQL might cut a value, as in a `date` column that gets timestamps.

    Text holds everything. A type that Edgewater never chooses, such as `uuid`, is the user's decision.
    """
    if present == wanted or present not in _OWN_TYPES:
        return True
    return (present in _NARROWER and wanted in _NARROWER) or (present, wanted) == ("jsonb", "text")


def encode_csv(rows: pa.Table) -> memoryview:
    """Return `rows` as COPY reads them with `FORMAT csv`."""
    texts = convert_for_csv(rows, for_people=True)  # PostgreSQL reads its intervals and its `infinity`.
    for index, field in enumerate(rows.schema):
        if _choose_type(field.type) == "bytea":
            texts = texts.set_column(index, field.name, pc.binary_join_element_wise("\\x", texts[index], ""))

    output = pa.BufferOutputStream()
    pa_csv.write_csv(texts, output, pa_csv.WriteOptions(include_header=False))
    return memoryview(output.getvalue()).cast("B")
