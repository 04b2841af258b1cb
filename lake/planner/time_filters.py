"""Restrict a statement's tables to the times that its filters need, so that a question about a day costs a day.

DuckDB does not move an expression that can fail, such as `time_bucket()` or a cast, into a view, and every table is a
view here. So each table gets a plain range of its time, and loses the files outside that range. The statement keeps its
own filters. `time_conditions.py` finds them, and `needed_times.py` follows them to the tables.

Guarantees: the answer does not change. Bounds are evaluated under the statement's limits, in a query process if it is
confined. If anything fails, the statement runs on the whole tables and reports its own error.

Limits: this is done if the tables have at least `ROWS_MIN` rows. A plain range on a table with up to `FILES_MAX` files
is left to DuckDB, unless `readings_1m` is a view in an object store. A statement that reads the clock must start within
`CLOCK_AHEAD_US`, and the clock must not be set back by more than `CLOCK_BEHIND_US` meanwhile.
"""

import re
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import RejectError
from lake.query.engine import QueryLimits, QueryParameters, run_query
from lake.query.relations import Relation
from lake.query.syntax.syntax_tree import name_parameters, select_parameters
from lake.query.syntax.time_conditions import NOW, TableRead, find_table_reads
from lake.tables.minute_view import MINUTE_US
from lake.tables.row_regions import time_literal
from lake.tables.schema import HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Region, Span
from lake.views.timed_table import TimedTable

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot
    from lake.snapshots.merged_table import MergedTable

_HOUR_US = 60 * MINUTE_US
_DAY_US = 24 * _HOUR_US

ROWS_MIN = 30_000
"""Fewer rows are read faster than their filter is planned."""
FILES_MAX = 12
"""DuckDB skips this many files about as fast as a plain range is planned."""
CLOCK_BEHIND_US = _HOUR_US
CLOCK_AHEAD_US = _DAY_US

_CACHED_BOUNDS_MAX = 256
_PENDING_US_MAX = 2 * _DAY_US
"""A stored table whose outdated results span no more than this is as cheap to filter as any table."""
_INT64_MAX = (1 << 63) - 1
_CLOCK_KEYWORD = re.compile(r"\b(current_date|current_timestamp|localtimestamp)\b", re.IGNORECASE)

_cached_bounds: dict[tuple[str, str], dict[str, Span]] = {}
"""The values of bounds without parameters, by the SQL that evaluates them and its zone."""
_filtered_tables: set[str] = set()


def restrict_times(
    snapshot: InternalSnapshot,
    relations: list[Relation],
    sql: str,
    parameters: QueryParameters | None,
    limits: QueryLimits,
) -> list[Relation]:
    """Return `relations`, with only those rows in their tables that the statement's filters on times may need."""
    reads = find_table_reads(sql)
    comparisons = [comparison for read in reads for comparison in read.condition.list_comparisons()]
    if not comparisons:
        return relations

    try:
        merged = snapshot.find_merged_tables({relation.name for relation in relations if relation.select})
        needs_range = _reads_remote_view(relations) or any(_needs_range(snapshot, read, merged) for read in reads)
        if not (needs_range or _gains_from_fewer_files(relations)) or _hides_clock(relations):
            return relations
        tables = _load_tables(relations)
        if sum(item.rows for table in tables.values() for item in table.ranges.values()) < ROWS_MIN:
            return relations

        from lake.planner.needed_times import NeededTimes  # Most queries do without the planner, a slow import.

        needed = NeededTimes(snapshot, relations, merged, limits.timezone)
        bounds = sorted({comparison.bound for comparison in comparisons if needed.is_bounding(comparison)})
        if not bounds:
            return relations
        spans = needed.find_spans(reads, _evaluate_bounds(bounds, parameters, limits))
    except RejectError, OSError, RecursionError, pa.ArrowException:
        return relations  # The statement runs on the whole tables, and reports its own error.

    restricted = {name: _restrict_table(tables[name], span) for name, span in spans.items() if name in tables}
    return [restricted.get(relation.name, relation) for relation in relations]


def _reads_remote_view(relations: Sequence[Relation]) -> bool:
    """Return True if minutes are computed from files in an object store, to which DuckDB passes no filter on them."""
    return any(item.reading_columns and item.files and item.filesystem is not None for item in relations)


def _needs_range(snapshot: InternalSnapshot, read: TableRead, merged: Sequence[MergedTable]) -> bool:
    """Return False if DuckDB itself skips the rows that the filter on a table does not need."""
    comparisons = list(read.condition.list_comparisons())
    if not comparisons:
        return False
    if read.table in snapshot.saved_queries or not all(comparison.is_plain for comparison in comparisons):
        return True

    if read.table == HOURS:
        from lake.derived.hours_definition import find_pending_hours

        return _is_long(find_pending_hours(snapshot))
    return any(table.entry.name == read.table and _is_long(table.changed) for table in merged)


def _gains_from_fewer_files(relations: Sequence[Relation]) -> bool:
    """Return True if a table has many files, and this process has filtered it before.

    DuckDB opens each file for every query, whereas their ranges are read once. A single query gains nothing by that.
    """
    names = {relation.name for relation in relations if len(relation.files or ()) > FILES_MAX}
    is_repeated = not names.isdisjoint(_filtered_tables)
    _filtered_tables.update(names)
    return is_repeated


def _is_long(pending: Region) -> bool:
    now_us = time.time_ns() // 1000
    return sum(max(0, min(span.end, now_us) - span.start) for span in pending) > _PENDING_US_MAX


def _hides_clock(relations: Sequence[Relation]) -> bool:
    """Return True if a name such as `current_date` may be a column, and not the clock."""
    for relation in relations:
        names = " ".join(column.name for column in relation.columns)
        if _CLOCK_KEYWORD.search(f"{names} {relation.select if relation.job else ''}"):
            return True
    return False


def _load_tables(relations: Sequence[Relation]) -> dict[str, TimedTable]:
    """Return the relations that have files and a time axis, by name."""
    tables = {}
    for relation in relations:
        axis = find_time_axis(relation.reading_columns or relation.columns)
        if relation.files and axis is not None:
            tables[relation.name] = TimedTable.load(relation, axis, {})  # Listing summaries costs a request.
    return tables


def _evaluate_bounds(bounds: Sequence[str], parameters: QueryParameters | None, limits: QueryLimits) -> dict[str, Span]:
    """Return the times between which each bound lies whenever the statement starts. Omit those that are no time."""
    # Whole hours keep the SQL the same for a while. The instant in the middle is for a date that lies in between.
    hour_us = time.time_ns() // 1000 // _HOUR_US * _HOUR_US
    first_us = hour_us - CLOCK_BEHIND_US
    last_us = hour_us + _HOUR_US + CLOCK_AHEAD_US
    instants = ", ".join(f"make_timestamptz({at_us})" for at_us in (first_us, (first_us + last_us) // 2, last_us))

    values = ", ".join(f"{bound} AS bound_{index}" for index, bound in enumerate(bounds))
    meanings = ", ".join(_list_meanings(f"bound_{index}") for index in range(len(bounds)))
    sql = f"SELECT {meanings} FROM (SELECT {values} FROM (SELECT unnest([{instants}]) AS {NOW}))"  # noqa: S608 - DuckDB has formatted the bounds
    if (cached := _cached_bounds.get((sql, limits.timezone))) is not None:
        return cached

    used_parameters = select_parameters(sql, name_parameters(parameters))
    columns = run_query([], sql, used_parameters, limits, keep=True).arrow().columns
    spans = {}
    for bound, column in zip(bounds, columns, strict=True):
        times_us = [time_us for row in column.to_pylist() for time_us in row]
        if None not in times_us:
            spans[bound] = Span(min(times_us), max(times_us) + 1).clamp()

    if not used_parameters:
        if len(_cached_bounds) >= _CACHED_BOUNDS_MAX:
            _cached_bounds.clear()
        _cached_bounds[sql, limits.timezone] = spans
    return spans


def _list_meanings(bound: str) -> str:
    """Return SQL for the instants that a bound can mean. A text takes the type of the time that it is compared with."""
    instant, *others = (f"TRY(epoch_us({bound}::{kind}::TIMESTAMPTZ))" for kind in ("TIMESTAMPTZ", "TIMESTAMP", "DATE"))
    return f"CASE WHEN typeof({bound}) = 'VARCHAR' THEN [{instant}, {', '.join(others)}] ELSE [{instant}] END"


def _restrict_table(table: TimedTable, span: Span) -> Relation:
    relation = table.relation
    axis = find_time_axis(relation.columns) or table.column
    is_date = Column(axis, "date") in {Column(column.name, column.type) for column in relation.columns}

    # With whole hours, the next query is likely to find the same views in a cached instance. A minute also keeps all
    # its readings, if `readings_1m` is a view.
    conditions = []
    low_us, high_us = -_INT64_MAX - 1, _INT64_MAX
    if span.start > BEFORE_ALL:
        low_us = span.start - span.start % _HOUR_US
        conditions.append(f"{quote_identifier(axis)} >= {time_literal(low_us, for_date=is_date)}")
    if span.end < AFTER_ALL - _HOUR_US:
        high_us = span.end + -span.end % _HOUR_US
        conditions.append(f"{quote_identifier(axis)} < {time_literal(high_us, for_date=is_date)}")

    # A footer counts dates in days.
    files = relation.files if is_date else table.list_files(low_us, high_us)
    return replace(relation, files=files, condition=" AND ".join(conditions))
