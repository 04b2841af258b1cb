"""Change the catalog, the saved views and the tables that they describe in one transaction.

Guarantees: every change advances one consumer position. So of two concurrent changes one is fenced, and is planned
again on a snapshot that has the other.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import msgspec
import pyarrow as pa

from edgewater.errors import FencedError, RetryError
from edgewater.protocol.decoding_types import prepare_type
from lake.commits import Commits
from lake.derived.catalog_listing import list_entries
from lake.snapshots.catalog import CATALOG_POSITION, CatalogEntry, encode_catalog
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, Progress, list_step_positions
from lake.snapshots.saved_queries import SCHEMA
from lake.tables.schema import JOB_CATALOG, JOB_TABLES
from lake.tables.staging import PositionUpdate
from lake.user_transactions.commit import ConflictError, TableEdits, back_off, commit, commit_pending_rows

_TIMEOUT_S = 60.0


@dataclass(slots=True)
class CatalogChange:
    """A transaction that is being planned on `snapshot`.

    Attributes:
        entries: The whole catalog after the change. The saved views follow from it.
        states: The new states of consumer positions, by (name, slot).
        warnings: Sentences for the user.
    """

    snapshot: InternalSnapshot
    entries: list[CatalogEntry]
    edits: dict[str, TableEdits] = field(default_factory=dict)
    states: dict[tuple[str, int], bytes] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)

    def read_progress(self, table: str, slot: int = 0) -> Progress | None:
        """Return the progress that a table will have after this change."""
        state = self.states.get((table + REFRESH, slot), self.snapshot.progress.read_state(table + REFRESH, slot))
        return msgspec.json.decode(state, type=prepare_type(Progress)) if state else None

    def add_links(self, links: Iterable[PositionUpdate]) -> None:
        self.states |= {(link.job, link.partition): link.state for link in links}


def change_catalog(lake: Commits, plan: Callable[[CatalogChange], None]) -> CatalogChange:
    """Call `plan` to fill in a change, commit it unless it is empty, and return it. `plan` may be called repeatedly.

    Raise RetryError if other writers keep getting there first.
    """
    deadline_s = time.monotonic() + _TIMEOUT_S
    attempts = 0
    while True:
        lake.publish()  # The process that committed last may have died.
        snapshot = lake.snapshot(held=False)
        try:
            if snapshot.progress.get_transaction(CATALOG_POSITION) > snapshot.transaction:
                raise FencedError("the last change to the catalog is not visible yet")
            change = CatalogChange(snapshot, list_entries(snapshot))
            plan(change)
            _commit_change(lake, change)
        except (FencedError, ConflictError) as error:
            if time.monotonic() > deadline_s:
                raise RetryError(f"the catalog of jobs could not be changed in {_TIMEOUT_S:g} s: {error}") from None
            attempts += 1
            back_off(attempts)
        else:
            return change


def _commit_change(lake: Commits, change: CatalogChange) -> None:
    snapshot = change.snapshot
    edits = dict(change.edits)
    entries = sorted(change.entries, key=lambda entry: (entry.name, entry.job))
    before = list_entries(snapshot)
    if entries == before and not edits and not change.states:
        return

    # Fencing a step would discard its waiting results, and one that is removed would never compute them again.
    edited_steps = [entry.progress_name for entry in before if entry.kind == "keyed" and entry not in entries]
    fenced = {(name, slot) for name, slot in change.states if name.endswith(REFRESH)}
    if (positions := fenced | list_step_positions(edited_steps)) and lake.flush_uncommitted(positions):
        raise FencedError("a step had uncommitted results")

    if entries != [*snapshot.catalog]:
        edits[JOB_CATALOG] = TableEdits(None, [encode_catalog(entries)])
    if (views := _list_view_rows(entries)) != _list_view_rows(before):
        edits[JOB_TABLES] = TableEdits(None, [pa.Table.from_pylist(views, SCHEMA)])

    store = snapshot.progress
    if any(store.get_transaction(*position) > snapshot.transaction for position in change.states):
        commit_pending_rows(lake)
        raise FencedError("the progress of a table is ahead of its rows")

    links = [store.update_state(name, slot, state) for (name, slot), state in change.states.items()]
    commit(lake, snapshot, edits, _TIMEOUT_S, again=False, links=[*links, store.update_state(CATALOG_POSITION, 0, b"")])


def _list_view_rows(entries: Iterable[CatalogEntry]) -> list[dict[str, str]]:
    return [
        {"name": entry.name, "query": entry.query, "job": entry.job_name, "reads": ",".join(entry.reads)}
        for entry in entries
        if entry.kind == "view"
    ]
