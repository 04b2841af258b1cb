"""Replace a loaded table that a stream has entered, which releases up to 0.7 allowed.

The table must also lose the stream's columns, because they keep it open to streams. Only a dropped table can get other
columns, so this takes two transactions. Between them the table is missing, and the jobs that read it wait.
"""

import pyarrow as pa

from edgewater.errors import RejectError, RetryError
from lake.commits import Commits
from lake.refresh.catalog_change import change_catalog
from lake.refresh.release import drop_rows
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.own_tables import FROM_STREAM_SQL, OWN_TABLES, has_provenance
from lake.tables.schema import columns_from_schema
from lake.user_transactions.commit import commit_pending_rows
from lake.user_transactions.transaction import transact

_ATTEMPTS_MAX = 5
_TIMEOUT_S = 60.0


def may_have_been_loaded(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True if `table` is a user's, and has both the columns of a stream and rows that no device sent."""
    if table in OWN_TABLES or any(entry.name == table for entry in snapshot.catalog):
        return False
    return has_provenance(snapshot.stored_columns(table)) and snapshot.has_rows(table, f"NOT ({FROM_STREAM_SQL})")


def reload_table(lake: Commits, table: str, rows: pa.Table) -> None:
    """Give `table` exactly the rows and columns of `rows`. Raise RetryError if a stream keeps taking the name first."""
    columns = columns_from_schema(rows.schema, table)  # Nothing is dropped for rows that the lake would reject.
    for _ in range(_ATTEMPTS_MAX):
        commit_pending_rows(lake)
        change_catalog(lake, lambda change: drop_rows(change, table))
        try:
            transact(lake, lambda transaction: transaction.overwrite(table, rows), _TIMEOUT_S)
        except RejectError:
            if not has_provenance(lake.snapshot().stored_columns(table)):
                raise  # Otherwise the stream has created the table again, with other types.
        if lake.snapshot().columns(table) == columns:
            return
    raise RetryError(f"a stream keeps creating table {table} again; rename the stream, and repeat the command")
