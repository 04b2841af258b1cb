"""What becomes of the files of a lake: which of them something needs, and which may be deleted.

A data or state file carries its staging id in its name, and the log's state knows what became of the id:

    live, in `removed`, removed by what is not published yet, named by a chain    NEEDED
    aborted, and none of these                                                    GIVEN_UP
    decided, or expired, and none of these                                        UNNEEDED
    neither decided nor aborted nor expired                                       OPEN
    not a name of ours                                                            FOREIGN

Files that are given up or unneeded may go. An id is given up by an abort in the log (`Coordinator.give_up`), before the
first of its files goes: a decision of it is refused from then on, and so is an abort that comes after the
decision. After `staging_expires_after` numbers no abort is needed, since the id has expired for every record to come.

**Delivery**: pure; what may go may go for ever, so an old state does no harm. **Bounds**: one
look-up a file; one pass over what is pending and over the chains.
"""

from __future__ import annotations

from enum import Enum, auto

from lake.stores import paths
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision

__all__ = ["Fate", "Fates", "may_be_decided"]


class Fate(Enum):
    """What the log says of a file (see the module)."""

    FOREIGN = auto()
    NEEDED = auto()
    OPEN = auto()
    GIVEN_UP = auto()
    UNNEEDED = auto()


def may_be_decided(log_state: LogState, staging: str) -> bool:
    """Whether a record to come could still decide or abort `staging`."""
    base = paths.staging_base(staging)
    expired = base is None or log_state.number - base >= log_state.parameters.staging_expires_after
    return not expired and staging not in log_state.decided and staging not in log_state.aborted


class Fates:
    """The fates of files by one state of the log, while it does not change."""

    def __init__(self, log_state: LogState) -> None:
        self._fold = log_state
        self._named = _named(log_state)

    def of(self, path: str) -> Fate:
        """The fate of the file `path` (from the lake's root)."""
        staging = paths.staging_of(path)
        if staging is None:
            return Fate.FOREIGN
        if path in self._named or self._in_table(path):
            return Fate.NEEDED
        if staging in self._fold.aborted:
            return Fate.GIVEN_UP
        return Fate.OPEN if may_be_decided(self._fold, staging) else Fate.UNNEEDED

    def may_go(self, path: str) -> bool:
        """Whether the file `path` may be deleted."""
        return self.of(path) in (Fate.GIVEN_UP, Fate.UNNEEDED)

    def is_orphan(self, path: str) -> bool:
        """Whether the file `path` may be deleted, and no transaction that the log's state has had it."""
        return self.may_go(path) and paths.staging_of(path) not in self._fold.decided

    def _in_table(self, path: str) -> bool:
        folder, _, name = path.rpartition("/")
        table = folder.rpartition("/")[2]
        state = self._fold.tables.get(table)
        return folder != paths.STATES and (
            (state is not None and name in state.files) or name in self._fold.removed.get(table, ())
        )


def _named(log_state: LogState) -> set[str]:
    """The paths that a chain has its state or outbox in, or that a decision removes which is not published."""
    named: set[str] = set()
    for record in log_state.pending.values():
        assert isinstance(record.body, Decision), "only decisions are pending"
        for name, change in record.body.changes.items():
            named.update(f"{paths.table_folder(name)}/{file.path}" for file in change.removes)
    for chain in log_state.chains.values():
        blobs = [chain.state.base, *chain.state.deltas, chain.outbox.content if chain.outbox else None]
        named.update(blob.path for blob in blobs if blob is not None and blob.path is not None)
    return named
