"""The rules of schema evolution: columns may be added at the end, and types widened if all files are rewritten.

Only the first write after a table was dropped replaces its columns.

The log's state accepts any wider type and does not know the types in each file. Readers need every live file to have
its table's types, so a writer rejects its own commit if it:

- widens a type without removing every live file, or
- adds files that were staged before the table's columns last changed.

A commit is checked against exactly the state to which it will be applied. So two concurrent writers can both add
columns, but one of them is rejected if types change.

Limits: a table has at most `COLUMNS_MAX` columns.
"""

from lake.stores.paths import staging_base
from lake.transaction_log.log_state import LogState, merge_schemas
from lake.transaction_log.records import Column, Decision

COLUMNS_MAX = 1000


def evolve_schema(present: tuple[Column, ...], proposed: tuple[Column, ...]) -> tuple[Column, ...] | None:
    """Return the `present` columns with the types of `proposed`, followed by the new columns of `proposed`.

    Return None if a proposed type is neither equal nor wider, two names differ only in case, or there are too many
    columns.
    """
    merged = merge_schemas(present, proposed)
    if merged is None or len(merged) > COLUMNS_MAX:
        return None

    types = {column.name: column.type for column in merged}
    if any(types[column.name] != column.type for column in proposed):
        return None
    lowercase_names = {name.lower() for name in types}
    if len(lowercase_names) != len(types):
        return None
    return merged


def widens(present: tuple[Column, ...], columns: tuple[Column, ...]) -> bool:
    """Return True if `columns`, which evolved from `present`, change the type of an existing column."""
    return columns[: len(present)] != present


def keeps_file_types_consistent(log_state: LogState, decision: Decision) -> bool:
    """Return True if every live file would have its table's types after applying `decision` next."""
    for name, change in decision.changes.items():
        table = log_state.tables.get(name)
        if change.schema is not None:
            present = table.schema if table and not change.replaces_schema else ()
            columns = evolve_schema(present, change.schema)
            if columns is None:
                return False
            removed = {file.path for file in change.removes}
            if table is not None and widens(present, columns) and removed != table.files.keys():
                return False
        elif change.adds and table is not None:
            base = staging_base(decision.staging)
            if base is None or base < table.schema_number:
                return False
    return True
