"""After `devices erase`, delete the parts of the lake's logs that still have values of the device.

Delta logs and transaction records have the smallest and largest values of each file, and records also have small job
states. Their usual cleanup counts commits, so in a quiet lake or table they would stay forever.

Guarantees: no snapshot is lost before its retention time. Completion is recorded last, so any process repeats the work
after a crash.
"""

from contextlib import suppress

from lake.maintenance.file_replacement import MaintenanceContext
from lake.snapshots.tombstone_position import HISTORY_DELETED, TOMBSTONES_POSITION
from lake.stores import paths
from lake.transaction_log.coordinator import AbortedError
from lake.transaction_log.log_state import LogState, PositionState, PublishedSnapshot
from lake.transaction_log.records import Decision, StoredPositionUpdate


class ErasedHistoryCleaner:
    """Deletes the history before the last erasure, once no snapshot needs it. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext) -> None:
        self._context = context
        self._snapshot: PublishedSnapshot | None = None
        """The first snapshot without the device. A busy lake's state may forget it before it has expired."""

    def step(self) -> str | None:
        """Delete the history if that is due, and return a description. Otherwise return None."""
        context = self._context
        coordinator = context.coordinator
        now_us = coordinator.find_vacuum_time(coordinator.time_us())
        erasure = coordinator.poll_state(lambda log_state: self._find_due_erasure(log_state, now_us))
        if erasure is None or self._snapshot is None or not coordinator.try_acquire_lease():
            return None
        from lake.tables.delta_checkpoint import delete_versions_before  # Loading deltalake is slow.

        # Records are deleted up to the second-newest checkpoint. The commits also expire an idle lake's snapshots.
        for _ in range(2):
            self._commit()
            coordinator.write_checkpoint()
        for table, version in self._snapshot.versions.items():
            delete_versions_before(context.storage, paths.table_folder(table), version)
        completion = StoredPositionUpdate(*TOMBSTONES_POSITION, erasure.transaction, HISTORY_DELETED, "", erasure.state)
        with suppress(AbortedError):  # Another device was erased meanwhile, and gets its own turn.
            self._commit(completion)
        return f"deleted the history before the erasure in transaction {erasure.transaction}"

    def _find_due_erasure(self, log_state: LogState, now_us: int) -> PositionState | None:
        erasure = log_state.chains.get(TOMBSTONES_POSITION)
        if erasure is None or erasure.offset == HISTORY_DELETED or erasure.transaction > log_state.published_through:
            return None
        cached = self._snapshot
        if cached is not None and cached.at_us > log_state.clock_us:  # The log's clock has been set back.
            self._snapshot = None
        if self._snapshot is None or self._snapshot.through < erasure.transaction:
            snapshots = log_state.publications
            self._snapshot = next(snapshot for snapshot in snapshots if snapshot.through >= erasure.transaction)
        due_us = self._snapshot.at_us + log_state.parameters.snapshots_kept_s * 1_000_000
        return erasure if now_us > due_us else None

    def _commit(self, *links: StoredPositionUpdate) -> None:
        self._context.coordinator.commit(Decision(self._context.new_staging(), {}, links=links, note="upkeep"))
        self._context.coordinator.apply()
