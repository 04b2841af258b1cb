"""Decide which of a lake's files are still needed and which can be deleted.

The name of a data or state file contains its staging id, and the transaction log knows the outcome of that id:

    NEEDED      live, recently removed, removed by an unpublished commit, or holding a job's current state
    GIVEN_UP    not needed, and its id was aborted
    UNNEEDED    not needed, and its id was committed or has expired
    OPEN        its id can still be committed
    FOREIGN     not a file name that Edgewater uses

GIVEN_UP and UNNEEDED files can be deleted. An id is aborted in the log (`Coordinator.give_up()`) before any of its
files is deleted. A commit after the abort is rejected, and so is an abort after the commit. After
`staging_expires_after` records no abort is needed, because the id has expired for all future records.

Guarantees: a deletable file stays deletable forever, so using an outdated log state is safe.

Limits: the cost is one pass over the pending commits and consumer positions, and one lookup per file.
"""

from enum import Enum, auto

from lake.stores import paths
from lake.transaction_log.log_state import REPLACED_STATES, LogState, PositionState
from lake.transaction_log.records import Blob, Decision


class FileState(Enum):
    """The state of a file according to the transaction log. The module's docstring explains the values."""

    FOREIGN = auto()
    NEEDED = auto()
    OPEN = auto()
    GIVEN_UP = auto()
    UNNEEDED = auto()


def may_be_decided(log_state: LogState, staging: str) -> bool:
    """Return True if a future record could still commit or abort `staging`."""
    base = paths.staging_base(staging)
    expired = base is None or log_state.number - base >= log_state.parameters.staging_expires_after
    return not expired and staging not in log_state.decided and staging not in log_state.aborted


class FileClassifier:
    """Classifies files by one state of the transaction log, which must not change while this is in use."""

    def __init__(self, log_state: LogState) -> None:
        self._log_state = log_state
        self._referenced_paths = _find_referenced_paths(log_state)

    def classify(self, path: str) -> FileState:
        """Return the state of the file at `path`, which is relative to the lake's root."""
        staging = paths.parse_staging_id(path)
        if staging is None:
            return FileState.FOREIGN
        if path in self._referenced_paths or self._is_in_snapshots(path):
            return FileState.NEEDED
        if staging in self._log_state.aborted:
            return FileState.GIVEN_UP
        return FileState.OPEN if may_be_decided(self._log_state, staging) else FileState.UNNEEDED

    def is_deletable(self, path: str) -> bool:
        return self.classify(path) in (FileState.GIVEN_UP, FileState.UNNEEDED)

    def is_orphan(self, path: str) -> bool:
        """Return True if the file can be deleted and belongs to no commit that the log's state remembers."""
        return self.is_deletable(path) and paths.parse_staging_id(path) not in self._log_state.decided

    def _is_in_snapshots(self, path: str) -> bool:
        folder, _, name = path.rpartition("/")
        if folder == paths.STATES:
            return path in self._log_state.removed.get(REPLACED_STATES, ())

        table = folder.rpartition("/")[2]
        state = self._log_state.tables.get(table)
        is_live = state is not None and name in state.files
        return is_live or name in self._log_state.removed.get(table, ())


def _find_referenced_paths(log_state: LogState) -> set[str]:
    """Return the paths of current job states and outboxes, and of the files that unpublished commits remove."""
    referenced: set[str] = set()
    for record in log_state.pending.values():
        assert isinstance(record.body, Decision), "only decisions are pending"
        for name, change in record.body.changes.items():
            referenced.update(f"{paths.table_folder(name)}/{file.path}" for file in change.removes)

    for chain in log_state.chains.values():
        referenced.update(blob.path for blob in list_blobs(chain) if blob.path is not None)
    return referenced


def list_blobs(position: PositionState) -> list[Blob]:
    """Return the parts of a consumer position's state and outbox."""
    blobs = [position.state.base, *position.state.deltas]
    if position.outbox is not None:
        blobs.append(position.outbox.content)
    return [blob for blob in blobs if blob is not None]
