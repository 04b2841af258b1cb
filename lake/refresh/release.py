"""Release a table that its job no longer defines, let the job take it up again, and drop tables.

A released table keeps its rows and is the user's. Its progress is cleared, which fences the engines and lets retention
go on. The progress is kept aside, so that taking the table up again is like restarting a job that was stopped.
"""

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from lake.refresh.catalog_change import CatalogChange
from lake.snapshots.catalog import CatalogEntry, find_owners
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import CARRY, REFRESH, REFUSED, RELEASED, SLOTS, WAITS, Progress
from lake.staging.predicates import parse_predicate
from lake.tables.schema import JOB_MEMORY
from lake.transaction_log.log_state import DROPPED
from lake.user_transactions.commit import TableEdits


class Release(msgspec.Struct, frozen=True):
    """The last catalog entry of a table, and its encoded progress by slot."""

    entry: CatalogEntry
    progress: dict[int, bytes]


def read_release(snapshot: InternalSnapshot, table: str) -> Release | None:
    state = snapshot.progress.read_state(table + RELEASED)
    return msgspec.msgpack.decode(state, type=prepare_type(Release)) if state else None


def read_released_progress(snapshot: InternalSnapshot, table: str) -> list[Progress]:
    """Return the progress that the slots of `table` had when it was released."""
    release = read_release(snapshot, table)
    states = () if release is None else release.progress.values()
    return [msgspec.json.decode(state, type=prepare_type(Progress)) for state in states if state]


def _list_slots(entry: CatalogEntry) -> range:
    return range({"stored": 1, "final": 1, "keyed": SLOTS}.get(entry.kind, 0))


def fence_table(change: CatalogChange, entry: CatalogEntry) -> None:
    """Make engines that work from an earlier catalog fail when they commit to this table."""
    for slot in _list_slots(entry):
        state = change.snapshot.progress.read_state(entry.name + REFRESH, slot)
        change.states.setdefault((entry.name + REFRESH, slot), state)


def release_table(change: CatalogChange, entry: CatalogEntry) -> None:
    fence_table(change, entry)
    progress = {slot: change.states[entry.name + REFRESH, slot] for slot in _list_slots(entry)}
    change.states |= {(entry.name + REFRESH, slot): b"" for slot in progress}
    if change.snapshot.progress.read_waits(entry.name):
        change.states[entry.name + WAITS, 0] = b""
    change.states[entry.name + RELEASED, 0] = msgspec.msgpack.encode(Release(entry, progress))


def resume_table(change: CatalogChange, release: Release) -> None:
    name = release.entry.name
    change.states |= {(name + REFRESH, slot): state for slot, state in release.progress.items()}
    change.states[name + RELEASED, 0] = b""


def forget_table(change: CatalogChange, table: str) -> None:
    """Clear the progress of `table`, its carried rows, the state of its step, and the record of its release."""
    snapshot = change.snapshot
    release = read_release(snapshot, table)
    owner = find_owners(snapshot.catalog).get(table) if release is None else release.entry
    if owner is not None and owner.kind == "keyed" and JOB_MEMORY in snapshot.tables:
        state = parse_predicate(JOB_MEMORY, "job = ? AND step = ?", [owner.job, table], snapshot.columns(JOB_MEMORY))
        edits = change.edits.setdefault(JOB_MEMORY, TableEdits())
        edits.conditions = [*(edits.conditions or ()), state]
    for name in (table + REFRESH, table + CARRY, table + RELEASED, table + WAITS, table + REFUSED):
        slots = {*change.snapshot.progress.list_slots(name), *(slot for key, slot in change.states if key == name)}
        change.states |= {(name, slot): b"" for slot in slots}


def drop_rows(change: CatalogChange, table: str) -> None:
    """Empty `table` and hide it. The transaction log cannot remove a table."""
    forget_table(change, table)
    if columns := change.snapshot.stored_columns(table):
        change.edits[table] = TableEdits(None)
        change.states[table + DROPPED, 0] = msgspec.json.encode([column.name for column in columns])
