"""Plan the smallest practical change that gives a region of a derived table its recomputed rows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from lake.commits import Commits
from lake.query.engine import QueryLimits, Relation
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion
from lake.tables.row_regions import find_row_region, region_condition, span_condition
from lake.tables.schema import columns_from_schema
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import PositionUpdate, Removal
from lake.transaction_log.regions import Region, intersect_regions

_NEW_ROWS = "recomputed rows"
_SURPLUS = "edgewater surplus"


@dataclass(frozen=True, slots=True)
class Replacement:
    """The rows to append to a table, and the files to remove from it."""

    appended: pa.Table | None = None
    removal: Removal | None = None

    def __bool__(self) -> bool:
        return self.appended is not None or self.removal is not None


def plan_replacement(
    snapshot: InternalSnapshot,
    table: str,
    rows: pa.Table,
    region: Region,
    axes: tuple[str | None, str | None],
    limits: QueryLimits,
    device_range: str | None = None,
) -> Replacement:
    """Return the change after which `rows` are the only rows of `table` in `region`.

    `rows` must conform to the table (see `Commits.check()`). `axes` names the region's time and device column. If the
    rows are there already, the change is empty. Rows that fail the condition `device_range` stay as they are.
    """
    stored = snapshot.stored_columns(table)
    time, device = axes
    if not stored or not snapshot.files(table):
        is_new = columns_from_schema(rows.schema, table) != stored
        return Replacement(rows if rows.num_rows or is_new else None)

    names = {column.name for column in stored}
    if time is not None and time not in names:  # The rows belong to a definition with other windows.
        return Replacement(rows, _plan_removal(snapshot, table, None))

    device = device if device in names else None
    new = Relation(_NEW_ROWS, columns_from_schema(rows.schema, table), None, rows=rows)

    def list_conditions(spans: Region) -> list[str]:
        conditions = [span_condition(span, time, device) for span in spans]
        return conditions if device_range is None else [f"{condition} AND {device_range}" for condition in conditions]

    sql = _select_differences(table, list_conditions(region), time)
    differences = snapshot.query_with([new], sql, [table], limits).arrow()
    if not differences.num_rows:
        return Replacement(rows.slice(0, 0) if new.columns != stored else None)
    has_only_additions = pc.all(pc.equal(differences[_SURPLUS], 1)).as_py()
    if has_only_additions:
        return Replacement(differences.select(rows.column_names))

    # Removing rows is the expensive case, so it is limited to the part of the region that differs.
    differing = intersect_regions(region, find_row_region(differences, time, device))
    sql = f"FROM {quote_identifier(_NEW_ROWS)} WHERE {region_condition(differing, time, device)}"
    new_rows = snapshot.query_with([new], sql, [table], limits).arrow()
    return Replacement(new_rows, _plan_removal(snapshot, table, list_conditions(differing)))


def _select_differences(table: str, conditions: Sequence[str], time: str | None) -> str:
    """Return a SELECT of the distinct rows, each with how many more copies the new rows have than the table."""
    surplus = quote_identifier(_SURPLUS)
    old = [
        f"SELECT *, -1 AS {surplus} FROM {quote_identifier(table)} WHERE {condition}"  # noqa: S608
        for condition in conditions
    ]
    both = " UNION ALL BY NAME ".join([f"SELECT *, 1 AS {surplus} FROM {quote_identifier(_NEW_ROWS)}", *old])  # noqa: S608
    counted = f"SELECT * EXCLUDE ({surplus}), sum({surplus})::BIGINT AS {surplus} FROM ({both}) GROUP BY ALL"  # noqa: S608
    return f"FROM ({counted}) WHERE {surplus} <> 0" + ("" if time is None else f" ORDER BY {quote_identifier(time)}")


def _plan_removal(snapshot: InternalSnapshot, table: str, conditions: Sequence[str] | None) -> Removal | None:
    columns = snapshot.stored_columns(table)
    predicates = None if conditions is None else [parse_predicate(table, sql, (), columns) for sql in conditions]
    deletion = plan_deletion(snapshot, table, predicates)
    return None if deletion is None else deletion.removal


def commit_replacements(lake: Commits, changes: Mapping[str, Replacement], links: Sequence[PositionUpdate]) -> int:
    """Commit the changes of several tables together with `links`, try to publish them, and return the number.

    Raise FencedError if another transaction has advanced one of the positions, or removed one of the files.
    """
    appends = {table: change.appended for table, change in changes.items() if change.appended is not None}
    removals = {table: change.removal for table, change in changes.items() if change.removal is not None}
    number = lake.commit(lake.prepare(appends, links, removals=removals))
    lake.publish()
    return number
