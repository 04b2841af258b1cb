"""Drop one of the user's own tables: empty it, and hide it until something is written under its name again.

The first write under the name replaces the columns (see `transaction_stager.py`). Of Edgewater's own tables, only what
a stream has written there can be dropped, and a table that a user created before its name was reserved.
"""

from edgewater.errors import RejectError
from edgewater.text.plurals import count_of
from lake.commits import Commits
from lake.derived.catalog_listing import list_entries
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.refresh.release import drop_rows
from lake.snapshots.catalog import KIND_NAMES
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.tables.own_tables import FROM_STREAM_SQL, OWN_TABLES, STATE_TABLES, has_provenance, is_usurped
from lake.user_transactions.commit import TableEdits, commit_pending_rows
from lake.views.table_listing import BUILTIN_VIEWS


def check_drop(snapshot: InternalSnapshot, table: str) -> None:
    """Raise RejectError if `table` does not exist, is not the user's own, or is needed by a job."""
    snapshot = snapshot.with_usurped_tables()
    if table in STATE_TABLES and has_provenance(snapshot.stored_columns(table)):
        return
    if table in OWN_TABLES and not is_usurped(table, snapshot.stored_columns(table)):
        raise RejectError(f"table {table} is Edgewater's own, and cannot be dropped")

    entries = list_entries(snapshot)
    for entry in entries:
        if entry.name != table:
            continue
        if entry.kind == "view" and table in snapshot.tables:
            return  # The table hides the view, which its readers get back.
        raise RejectError(
            f"table {table} is {KIND_NAMES[entry.kind]} of job {entry.job_name}; remove it from the job and start "
            f"the job again, or run `edgewater jobs delete {entry.job_name} --data`"
        )

    columns = snapshot.columns(table)  # This raises the usual error if there is no such table.
    if table in BUILTIN_VIEWS and has_provenance(columns):
        return
    for entry in entries:
        if entry.kind != "batch" and entry.reads_table(table):
            raise RejectError(
                f"table {entry.name} of job {entry.job_name} reads {table}; change or delete that job first"
            )


def describe_drop(snapshot: InternalSnapshot, table: str) -> str:
    """Return what `drop_table()` would remove. Raise RejectError as `check_drop()` does."""
    check_drop(snapshot, table)
    snapshot = snapshot.with_usurped_tables()
    if _keeps_own_rows(snapshot, table):
        return f"the rows that a stream added to table {table}"
    return f"table {table} with its {count_of(snapshot.rows(table), 'row')}"


def drop_table(lake: Commits, table: str) -> None:
    """Drop `table` in one transaction. Raise RejectError as `check_drop()` does."""

    def plan(change: CatalogChange) -> None:
        snapshot = change.snapshot = change.snapshot.with_usurped_tables()
        check_drop(snapshot, table)
        if _keeps_own_rows(snapshot, table):
            change.edits[table] = TableEdits([parse_predicate(table, FROM_STREAM_SQL, (), snapshot.columns(table))])
        else:
            drop_rows(change, table)

    commit_pending_rows(lake)
    change_catalog(lake, plan)


def _keeps_own_rows(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True if `table` has rows that Edgewater still uses, beside those of a stream."""
    if table not in STATE_TABLES or is_usurped(table, snapshot.columns(table)):
        return False
    return snapshot.has_rows(table, f"NOT ({FROM_STREAM_SQL})")
