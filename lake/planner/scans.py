"""Plan `Table.scan()`, which reads a table or a view without SQL.

Guarantees: rows that have a time are sorted by device and time. The scan sorts them and the views do not, because jobs
read the views too. A table is sorted in ranges (see `scan_ranges.py`), and a view as a whole.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import RejectError, quote_value
from lake.planner.expired_rows import explain_expired_time
from lake.planner.expiry_notes import list_inputs
from lake.planner.halted_tables import explain_halted
from lake.planner.name_resolution import prepare_query, start_time_limit
from lake.planner.scan_ranges import Filter, Select, split_into_ranges
from lake.query.query_sequence import PreparedQuery
from lake.query.timestamps import parse_timestamp
from lake.snapshots.wide_view import WIDE
from lake.tables.schema import arrow_schema
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.views.table_listing import is_view

if TYPE_CHECKING:
    from lake.query.limits import QueryLimits
    from lake.query.relations import Relation
    from lake.snapshots.internal_snapshot import InternalSnapshot

_Condition = tuple[str, str, object]
"""A column, an operator and a value."""


def is_computed(snapshot: InternalSnapshot, name: str) -> bool:
    """Return True if `name` is a view that no table hides."""
    return name not in snapshot.tables and is_view(snapshot, name)


def describe_table(snapshot: InternalSnapshot, name: str, limits: QueryLimits) -> pa.Schema:
    """Return the schema of a table or view. `limits` apply to the binding of a view."""
    if not is_computed(snapshot, name):
        return arrow_schema(snapshot.columns(name))
    return snapshot.describe(
        f"FROM {quote_identifier(name)}",
        timeout_s=limits.timeout_s,
        memory_bytes=limits.memory_bytes,
        timezone="UTC",
        cancel=limits.cancel,
        is_confined=limits.is_confined,
    )


def prepare_scan(
    snapshot: InternalSnapshot,
    name: str,
    columns: Sequence[str] | None,
    device: str | None,
    start: datetime | str | None,
    end: datetime | str | None,
    limits: QueryLimits,
) -> PreparedQuery:
    """Return the arguments with which the engine runs a scan as one query."""
    select, relation = _plan_scan(snapshot, name, columns, device, start, end, limits)
    if relation is None:
        return prepare_query(snapshot, select.sql, select.parameters, limits)
    return PreparedQuery([relation], select.sql, select.parameters, limits)


def prepare_scan_ranges(
    snapshot: InternalSnapshot,
    name: str,
    columns: Sequence[str] | None,
    device: str | None,
    start: datetime | str | None,
    end: datetime | str | None,
    limits: QueryLimits,
) -> list[PreparedQuery]:
    """Return queries that need little memory, and whose results in turn are the scan's. They share one time limit."""
    select, relation = _plan_scan(snapshot, name, columns, device, start, end, limits)
    if relation is None:
        return [prepare_query(snapshot, select.sql, select.parameters, limits)]

    limits = start_time_limit(limits)
    parts = split_into_ranges(select, relation, limits)
    return [PreparedQuery([relation], part.sql, part.parameters, limits) for part in parts]


def _plan_scan(
    snapshot: InternalSnapshot,
    name: str,
    columns: Sequence[str] | None,
    device: str | None,
    start: datetime | str | None,
    end: datetime | str | None,
    limits: QueryLimits,
) -> tuple[Select, Relation | None]:
    """Return the statement of a scan and the table that it reads, or None for rows that are computed."""
    is_stored = not is_computed(snapshot, name)
    is_wide = name == WIDE and not is_stored
    schema = _describe_whole_wide(snapshot) if is_wide else describe_table(snapshot, name, limits)

    conditions = _build_conditions(name, schema, device, start, end)
    existing = set(schema.names)
    for column in [*(columns or ()), *(column for column, _, _ in conditions)]:
        if column not in existing:
            raise RejectError(
                f"table {name} has no column {quote_value(column)}; its columns are {', '.join(sorted(existing))}"
            )

    select = Select(name, columns, _build_filters(name, conditions), _choose_order(schema))
    if not is_stored or snapshot.find_merged_tables([name]):
        return select, None

    # In a mergeable table, only key columns can prune files, because the others change when partial rows are merged.
    keys = {column.name for column in snapshot.columns(name) if column.fold in (None, "key")}
    key_conditions = [(column, operator, value) for column, operator, value in conditions if column in keys]
    return select, snapshot.relation(name, key_conditions)


def explain_expired_scan(snapshot: InternalSnapshot, name: str, earliest: datetime | str | None) -> str:
    """Return the note of a scan whose first bound is `earliest`. Without bounds, it says nothing of retention."""
    sentences = [explain_halted(snapshot, [name])]
    if earliest is not None:
        asked_s = parse_timestamp(earliest).timestamp()
        sentences += [explain_expired_time(snapshot, table, asked_s) for table in sorted(list_inputs(snapshot, name))]
    return " ".join(filter(None, sentences))


def _describe_whole_wide(snapshot: InternalSnapshot) -> pa.Schema:
    """Return every column that a scan of `wide` can name, even if they are too many for one query."""
    readings = {column.name: pa.string() if column.is_text else pa.float64() for column in snapshot.wide_columns()}
    return pa.schema({"device": pa.string(), "ts": pa.timestamp("us", tz="UTC"), **readings})


def _build_conditions(
    name: str, schema: pa.Schema, device: str | None, start: datetime | str | None, end: datetime | str | None
) -> list[_Condition]:
    conditions: list[_Condition] = [] if device is None else [("device", "=", device)]
    times = [field.name for field in schema if pa.types.is_timestamp(field.type)]
    for operator, bound in ((">=", start), ("<", end)):
        if bound is None:
            continue
        if not times:
            raise RejectError(f"table {name} has no timestamp column; leave out start and end")
        conditions.append(("ts" if "ts" in times else times[0], operator, parse_timestamp(bound)))
    return conditions


def _choose_order(schema: pa.Schema) -> list[str]:
    """Return the columns to sort by. There are none without a time, so that a lookup table keeps its own order."""
    times = [field.name for field in schema if pa.types.is_timestamp(field.type)]
    times += [field.name for field in schema if pa.types.is_date(field.type)]
    if not times:
        return []

    # Rows of one time, as from a fast sensor with a coarse clock, stay in the order in which the device stored them.
    order = ["device", "ts" if "ts" in times else times[0], "epoch", "seq", "row", "name"]
    return [column for column in order if column in schema.names]


def _build_filters(name: str, conditions: Sequence[_Condition]) -> list[Filter]:
    filters = []
    for column, operator, value in conditions:
        if name == WIDE and isinstance(value, str):
            # If there are too many names, `wide` has the columns of the devices in the query's text.
            filters.append(Filter(f"{quote_identifier(column)} {operator} {quote_literal(value)}"))
        else:
            filters.append(Filter(f"{quote_identifier(column)} {operator} ?", (value,)))
    return filters
