"""The one list of Edgewater's own tables, and how to recognize a table that a stream has written.

Add the name of a new table to OWN_TABLES. Streams, steps and queries then cannot take it, and users cannot drop it. The
prefix `edgewater_` alone reserves nothing, because users may have used it.
"""

from collections.abc import Iterable

from edgewater.protocol.streams import MARKS
from lake.tables.schema import BUILTIN_TABLES, JOB_CATALOG, JOB_MEMORY, JOB_TABLES, STORED_HOURS
from lake.transaction_log.records import Column

CONTROLS = "edgewater_controls"
CONTROL_REQUESTS = "edgewater_control_requests"
CONTROL_TABLES = frozenset({CONTROLS, CONTROL_REQUESTS})
"""Their rows switch machines, so users' transactions cannot write them."""
RESTORED_POSITION = "controls/restored", 0
"""A restore or a rollback of the lake advances this position, and the alarm service then pauses the controls."""
CUSTOMER_MARKS = "edgewater_customer_marks"
"""Its rows keep customers apart, so users' transactions cannot write it."""
MERGED_STATE_TABLES = CONTROL_TABLES | {
    "edgewater_alarms",
    "edgewater_calls",
    "edgewater_devices",
    "edgewater_limits",
    "edgewater_messages",
}
"""The device registry, the alarms and the controls, whose rows are merged when they are read."""
STATE_TABLES = MERGED_STATE_TABLES | {
    CUSTOMER_MARKS,
    JOB_CATALOG,
    JOB_MEMORY,
    JOB_TABLES,
    STORED_HOURS,
    "edgewater_corrections",
    "edgewater_dashboards",
    "edgewater_losses",
    "edgewater_sent",
}
"""The tables in which Edgewater keeps its own state."""
OWN_TABLES = STATE_TABLES.union(BUILTIN_TABLES, [MARKS])
DEFAULT_AGES_S = {CONTROL_REQUESTS: 365 * 86_400, MARKS: 7 * 86_400}
"""The retention periods that apply unless the settings give others."""

FROM_STREAM_SQL = "seq IS NOT NULL"
"""The condition for the rows that a stream has written, in a table that `has_provenance()`."""
_PROVENANCE = frozenset({"device", "epoch", "seq", "row", "function", "received_at"})
"""Columns that every release has added to the rows of a stream."""


def has_provenance(columns: Iterable[Column]) -> bool:
    """Return True if a table has the columns that say from which batch of which device each row came."""
    return _PROVENANCE.issubset(column.name for column in columns)


def is_usurped(table: str, columns: Iterable[Column]) -> bool:
    """Return True if a stream has created a table of the registry or the alarms, which releases up to 0.7 allowed.

    Such a table lacks the merge rules, so it can be neither read nor written as ours until it is dropped. The names
    of the controls' tables were also free for jobs, loaded files and users' transactions.
    """
    if table in CONTROL_TABLES:
        folds = {column.name: column.fold for column in columns}
        return bool(folds) and not (all(folds.values()) and folds.get("control") == folds.get("device") == "key")
    return table in MERGED_STATE_TABLES and has_provenance(columns)
