"""How a table's columns may grow: new ones at the end, and wider types where all files are written anew.

The log's state takes any wider type, and does not know which types a file has. Readers need each live file to have the
types of its table, so a writer refuses its own decision

- when it widens a type and does not remove every file that is live;
- when it adds files that were staged before the table's columns last changed.

A decision is held against the very state that it is going to be applied to, so of two writers that change columns at
once both may add some, and one of them is refused when types change.

**Bounds**: `COLUMNS_MAX` columns a table.
"""

from __future__ import annotations

from lake.stores.paths import staging_base
from lake.transaction_log.log_state import LogState, merged_schema
from lake.transaction_log.records import Column, Decision

__all__ = ["COLUMNS_MAX", "grown", "grows_only", "widens"]

COLUMNS_MAX = 1000


def grown(present: tuple[Column, ...], proposed: tuple[Column, ...]) -> tuple[Column, ...] | None:
    """`present` in the types of `proposed`, which are the same or wider, then those of `proposed` that are new; None
    when that cannot be, when two names differ in upper and lower case only, or when there are too many."""
    merged = merged_schema(present, proposed)
    if merged is None or len(merged) > COLUMNS_MAX:
        return None
    types = {column.name: column.type for column in merged}
    if any(types[column.name] != column.type for column in proposed):
        return None
    return merged if len({name.lower() for name in types}) == len(types) else None


def widens(present: tuple[Column, ...], columns: tuple[Column, ...]) -> bool:
    """Whether `columns`, grown from `present`, have one of those in another type."""
    return columns[: len(present)] != present


def grows_only(log_state: LogState, decision: Decision) -> bool:
    """Whether `decision`, folded next, leaves its tables with files of the tables' own types."""
    for name, change in decision.changes.items():
        table = log_state.tables.get(name)
        if change.schema is not None:
            present = table.schema if table else ()
            columns = grown(present, change.schema)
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
