"""Create the empty table of a stream before its first row, so that queries can read it.

Such a *placeholder* has the mark of a dropped table whose name has been taken again (see `log_state.py`). Readers see
its columns, but writers do not: the first rows replace them, as if there had been no table.
"""

from collections.abc import Mapping

import pyarrow as pa

from edgewater.errors import RejectError
from lake.commits import Commits
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.stores.paths import check_table_name
from lake.tables.own_tables import OWN_TABLES, has_provenance
from lake.tables.schema import arrow_schema, columns_from_schema
from lake.transaction_log.log_state import DROPPED
from lake.user_transactions.commit import TableEdits
from lake.views.table_listing import BUILTIN_VIEWS


def is_placeholder(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True if `table` has the columns of a stream, and nothing has been written to it since it got them."""
    marked = snapshot.progress.get_transaction(table + DROPPED)
    if not marked or table not in snapshot.tables or snapshot.files(table):
        return False
    is_written = any(number > marked for number, _ in snapshot.journal.tables.get(table, ()))
    return not is_written and has_provenance(snapshot.columns(table))


def create_placeholders(lake: Commits, schemas: Mapping[str, pa.Schema]) -> None:
    """Give each free name in `schemas` a placeholder, and existing placeholders these columns.

    A placeholder keeps its other columns, because several mappings and jobs may declare one stream.
    Raise RetryError if the lake is unavailable.
    """

    def plan(change: CatalogChange) -> None:
        taken = OWN_TABLES.union(BUILTIN_VIEWS, (entry.name for entry in change.entries))
        for table, schema in schemas.items():
            if table not in taken:
                _plan_placeholder(change, table, schema)

    if schemas:
        change_catalog(lake, plan)


def _plan_placeholder(change: CatalogChange, table: str, schema: pa.Schema) -> None:
    snapshot = change.snapshot
    if table in snapshot.tables and not is_placeholder(snapshot, table):
        return
    try:
        declared = columns_from_schema(schema, check_table_name(table))
    except RejectError:
        return  # The stream's rows will become dead letters, which have this reason.

    existing = snapshot.stored_columns(table)
    if {*declared} <= {*existing}:
        return
    names = {column.name.lower() for column in declared}
    others = [column for column in existing if column.name.lower() not in names]
    change.edits[table] = TableEdits(appended=[arrow_schema([*declared, *others]).empty_table()])
    change.states[table + DROPPED, 0] = b""
