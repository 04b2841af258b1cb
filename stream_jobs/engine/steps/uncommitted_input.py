"""Take a step's newest input from the uncommitted rows, which are in memory already.

With little traffic, planning a query of the table is most of a step's work. Here Arrow selects and sorts the rows.
DuckDB still computes their keys and hashes, because checkpoints store those.
"""

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.protocol.time_units import us_to_datetime
from lake.derived.sources import Source
from lake.query.engine import evaluate_expressions
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.aggregate import is_mergeable
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.regions import BEFORE_ALL, Span

from .row_labels import HASH, KEY, TIME, finish_hash, hash_columns, name_key

_STATISTICS_PRECISION_US = 1000


def select_uncommitted_rows(snapshot: InternalSnapshot, source: Source, span: Span) -> pa.Table | None:
    """Return the rows of `source` in `span`, or None if that needs a query, because files may have some of them."""
    table = source.name
    if source.tables != (table,) or table not in snapshot.tables or source.time is None:
        return None

    rows = snapshot.uncommitted_rows(table)
    if rows is None or is_mergeable(snapshot.columns(table)) or not pa.types.is_timestamp(rows[source.time].type):
        return None

    start = us_to_datetime(max(span.start - _STATISTICS_PRECISION_US, BEFORE_ALL))
    if snapshot.relation(table, [(source.time, ">=", start)]).files:
        return None

    times = rows[source.time].cast(pa.int64())
    is_selected = pc.and_(pc.greater_equal(times, span.start), pc.less(times, span.end))
    if source.is_stream and UNSET_CLOCK in source.columns:
        is_selected = pc.and_(is_selected, rows[UNSET_CLOCK].is_null())
    if source.device is not None and span.devices is not None:
        is_selected = pc.and_(is_selected, pc.is_in(rows[source.device], pa.array(span.devices, pa.string())))
    return rows.select(source.columns).filter(is_selected)


def can_label(schema: pa.Schema, key: Sequence[str]) -> bool:
    """Return False for arrays, which Arrow cannot sort, and for a time in the key, whose text depends on the zone."""
    if any(pa.types.is_nested(field.type) for field in schema):
        return False
    return all(name in schema.names and not pa.types.is_timestamp(schema.field(name).type) for name in key)


def label_rows(rows: pa.Table, key: Sequence[str], time: str, ties: Sequence[str]) -> pa.Table:
    """Return `rows` with KEY, TIME and HASH, sorted by key, time and the columns `ties`."""
    # Null values do not count for the hash, and each column adds to the cost of planning.
    hashed = [name for name in rows.column_names if name == time or rows[name].null_count < rows.num_rows]
    expressions = {name_key(map(quote_identifier, key)): pa.string(), finish_hash(hash_columns(hashed)): pa.int64()}
    keys, hashes = evaluate_expressions(rows, expressions)

    rows = rows.append_column(KEY, keys)
    rows = rows.append_column(TIME, rows[time].cast(pa.int64()))
    rows = rows.append_column(HASH, hashes)
    return rows.sort_by([(pc.field(name), "ascending") for name in (KEY, TIME, *ties)])
