"""Find the state and the results that stateful steps keep under a device's name, so that it can be erased."""

import json

from edgewater.protocol.streams import ROW_KEY_COLUMN
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import RowPredicate, parse_predicate
from lake.tables.schema import ALARMS_JOB, JOB_MEMORY
from lake.tables.sql_quoting import quote_identifier
from lake.user_transactions.commit import TableEdits


def plan_device_erasure(snapshot: InternalSnapshot, device: str) -> dict[str, TableEdits]:
    """Return the edits that remove all versions of the device's state, and the results whose `row_key` names it.

    The same transaction must advance the progress of all slots, so that engines load their state again.
    """
    keys = {entry.name: _find_stored_key(snapshot, entry) for entry in snapshot.catalog if entry.kind == "keyed"}

    edits: dict[str, TableEdits] = {}
    if conditions := _match_state(snapshot, keys, device):
        edits[JOB_MEMORY] = TableEdits(conditions)
    for table, key in keys.items():
        if conditions := _match_results(snapshot, table, key, device):
            edits[table] = TableEdits(conditions)
    return edits


def _find_stored_key(snapshot: InternalSnapshot, entry: CatalogEntry) -> list[str]:
    """Return the key of a step's states and results. After an edit, it is the old one until they are replaced."""
    progress = snapshot.progress.read_progress(entry.progress_name)
    if progress is not None and progress.earlier:
        entry = progress.earlier[0]
    return [*entry.options["key"]]


def _match_state(snapshot: InternalSnapshot, keys: dict[str, list[str]], device: str) -> list[RowPredicate]:
    """Return a condition for each step that has state under the device's name."""
    if JOB_MEMORY not in snapshot.tables:
        return []  # No step has stored any state.

    sql = f"""SELECT DISTINCT step, entry FROM {JOB_MEMORY}_partials WHERE job <> ?
        AND split_part(entry, ' ', 1) IN ('history', 'state', 'rewound', 'key')
        AND (contains(entry, ?) OR contains(entry, '\\'))"""  # noqa: S608 - a constant
    entries: dict[str, list[str]] = {}
    for row in snapshot.query(sql, [ALARMS_JOB, device]).dicts():
        if _names_device(row["entry"], keys.get(row["step"]), device):
            entries.setdefault(row["step"], []).append(row["entry"])

    where = "job <> ? AND step = ? AND list_contains(?, entry)"
    columns = snapshot.columns(JOB_MEMORY)
    return [parse_predicate(JOB_MEMORY, where, [ALARMS_JOB, step, names], columns) for step, names in entries.items()]


def _match_results(snapshot: InternalSnapshot, table: str, key: list[str], device: str) -> list[RowPredicate]:
    """Return the condition for the rows of `table` whose `row_key` names the device, if there are any."""
    if not any(column.name == ROW_KEY_COLUMN for column in snapshot.stored_columns(table)):
        return []

    sql = f"SELECT DISTINCT {ROW_KEY_COLUMN} FROM {quote_identifier(table)} WHERE {ROW_KEY_COLUMN} LIKE '[%'"  # noqa: S608
    row_keys = snapshot.query(sql).arrow()[0].to_pylist()
    device_keys = [row_key for row_key in row_keys if _names_device(row_key, key, device)]
    if not device_keys:
        return []

    where = f"list_contains(?, {ROW_KEY_COLUMN})"
    return [parse_predicate(table, where, [device_keys], snapshot.columns(table))]


def _names_device(text: str, key: list[str] | None, device: str) -> bool:
    """Return True if the key at the end of `text` has the device. If its columns are unknown, any value counts."""
    values = json.loads(text[text.index("[") :])
    if key is None or len(key) != len(values):
        return device in values
    return "device" in key and values[key.index("device")] == device
