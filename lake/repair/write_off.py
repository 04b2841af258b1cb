"""Replace damaged files by the rows that were recovered. If some are missing, set the files aside and record the loss.

Lost rows count as deleted, so the tables that are derived from them follow. A derived table that has lost a file of its
own is computed again, and its frozen results are marked as incomplete.

Guarantees: the removal, the record and the changes to `readings_1m` and to the jobs' progress are one transaction.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain

from msgspec import structs

from edgewater.protocol.streams import READINGS
from lake.commits import Commits
from lake.repair.file_moves import replace_file, set_aside
from lake.repair.losses import LOSSES, Loss, build_loss_rows
from lake.repair.lost_minutes import plan_minute_repair
from lake.repair.row_recovery import Recovery
from lake.snapshots.catalog import find_owners
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import CARRY, REFRESH, Progress
from lake.snapshots.tombstone_position import TOMBSTONES_POSITION
from lake.stores import paths
from lake.tables.minute_view import MINUTES, forbid_switch_after
from lake.tables.schema import JOB_CATALOG, JOB_MEMORY, JOB_TABLES, STORED_HOURS
from lake.tables.staging import PositionUpdate, PreparedTransaction, Removal
from lake.transaction_log.file_liveness import list_blobs
from lake.transaction_log.invalidations import RECOVERY_NOTE
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import RemovedFile
from lake.transaction_log.regions import BEFORE_ALL, EVERYTHING, Region, clip_region, merge_spans
from lake.user_transactions.commit import commit_and_publish

_NO_REMOVAL = Removal((), deleted=())


def write_off_states(lake: Commits, losses: Sequence[Loss]) -> None:
    """Clear the states that have lost a file. Their offsets stay. Raise AbortedError after a conflict."""
    lost_paths = {loss.path for loss in losses}
    for path in lost_paths:
        set_aside(lake.storage, path)

    snapshot = lake.snapshot(held=False)
    links = []
    for (name, slot), position in snapshot.positions.items():
        if any(blob.path in lost_paths for blob in list_blobs(position)):
            link = snapshot.progress.update_state(name, slot, b"")
            links.append(
                replace(
                    link, offset=position.offset, topic_id=position.topic_id, last_record_crc=position.last_record_crc
                )
            )
    commit_and_publish(lake, lake.prepare({LOSSES: build_loss_rows(losses, lake.clock.time_us())}, links))


def replace_recovered_files(lake: Commits, snapshot: InternalSnapshot, table: str, recovery: Recovery) -> None:
    """Replace damaged files by all their rows. Raise AbortedError after a conflict."""
    # The rows count as changed, because jobs may have computed results from damaged values.
    prepared = lake.prepare({}, removals={table: _add_recovery(_NO_REMOVAL, recovery)})
    prepared.decision = structs.replace(prepared.decision, note=RECOVERY_NOTE)
    _commit_unless_outdated(lake, snapshot, prepared)


def write_off_data_files(lake: Commits, snapshot: InternalSnapshot, recoveries: Mapping[str, Recovery]) -> None:
    """Replace data files by those of their rows that were recovered. Raise AbortedError after a conflict."""
    losses = [loss for recovery in recoveries.values() for loss in recovery.losses]
    read_recovered = recoveries[READINGS].read_rows if READINGS in recoveries else None
    removals: dict[str, Removal] = {}
    if minutes := plan_minute_repair(snapshot, losses, read_recovered):
        removals[MINUTES] = minutes
    for table, recovery in recoveries.items():
        removals[table] = _add_recovery(removals.get(table, _NO_REMOVAL), recovery)
        _save_doubtful_rows(lake, recovery)

    # This includes the former minutes, which are all that is left of lost readings.
    for table, removal in removals.items():
        for file in removal.files:
            set_aside(lake.storage, paths.table_file(table, file.path))

    links = _invalidate_results(snapshot, {table: removal.deleted for table, removal in removals.items()})
    prepared = lake.prepare({LOSSES: build_loss_rows(losses, lake.clock.time_us())}, links, removals=removals)
    _commit_unless_outdated(lake, snapshot, prepared)


def _add_recovery(removal: Removal, recovery: Recovery) -> Removal:
    files = [RemovedFile(loss.path.rpartition("/")[2], loss.size) for loss in recovery.losses]
    times = [loss.times for loss in recovery.losses]
    rows = chain(removal.rest, recovery.read_rows())
    return Removal((*removal.files, *files), rows, merge_spans((*removal.deleted, *times)))


def get_doubtful_path(recovery: Recovery) -> str:
    """Return the path of the Parquet file for the rows that may have been lost, or deleted on purpose."""
    _, table, name = recovery.losses[0].path.split("/")
    return f"{paths.SET_ASIDE}/doubtful+{table}+{name}"


def _save_doubtful_rows(lake: Commits, recovery: Recovery) -> None:
    if recovery.doubtful.row_count:
        (location,) = recovery.doubtful.files
        with open(location, "rb") as source:
            replace_file(lake.storage, get_doubtful_path(recovery), source)


def _commit_unless_outdated(lake: Commits, snapshot: InternalSnapshot, prepared: PreparedTransaction) -> None:
    """Commit, unless the minutes were switched or a device was erased since `snapshot`."""
    find_switch = forbid_switch_after(snapshot.transaction)

    def find_conflict(log_state: LogState) -> str | None:
        erasure = log_state.chains.get(TOMBSTONES_POSITION)
        if erasure is not None and erasure.transaction > snapshot.transaction:
            return "chain"
        return find_switch(log_state)

    prepared.find_conflict = find_conflict
    commit_and_publish(lake, prepared)


def _invalidate_results(snapshot: InternalSnapshot, lost_times: dict[str, Region]) -> list[PositionUpdate]:
    """Return the updates that make engines compute lost results again. They also fence those engines."""
    store = snapshot.progress
    owners = find_owners(snapshot.catalog)
    lost_times = dict(lost_times)
    for table, owner in owners.items():
        if owner.kind == "keyed" and (table in lost_times or JOB_MEMORY in lost_times):
            lost_times[owner.options["step"]] = EVERYTHING

    links = []
    for table, times in lost_times.items():
        kind = owners[table].kind if table in owners else "stored"  # The stored hours are not in the catalog.
        for slot in store.list_slots(table + REFRESH):
            progress = store.read_progress(table, slot)
            if progress is not None:
                links.append(store.update_progress(table, _invalidate_progress(progress, kind, times), slot))
    return links


def _invalidate_progress(progress: Progress, kind: str, times: Region) -> Progress:
    if kind == "keyed" and progress.horizon == BEFORE_ALL:
        return structs.replace(progress, definition="")  # The step starts again at its first row.

    if kind == "stored":
        progress = structs.replace(progress, invalid=clip_region(EVERYTHING, progress.horizon))
    if kind != "keyed":
        times = clip_region(times, end=progress.horizon)
    return structs.replace(progress, incomplete=merge_spans((*progress.incomplete, *times)))


def explain_consequence(snapshot: InternalSnapshot, loss: Loss) -> str:
    """Return what follows from giving up a file, and what the user then has to do."""
    if not loss.table:
        return _explain_lost_state(snapshot, loss.path)
    if loss.table in (JOB_CATALOG, JOB_TABLES):
        return "start each job again; it names the tables that you must drop so that it can compute them anew"

    owner = find_owners(snapshot.catalog).get(loss.table)
    steps = "key= steps compute their results again; if their input has a retention, run `edgewater jobs rerun FILE.py`"
    if loss.table == JOB_MEMORY:
        return f"alarms may be sent again, and {steps}"
    if owner is not None and owner.kind == "keyed":
        return steps

    rows = "these rows"
    if loss.recovered_count:
        rows = f"{loss.recovered_count:,} can be recovered from older files; any others"
    if loss.table in (MINUTES, STORED_HOURS) or (owner is not None and owner.kind == "stored"):
        return f"{rows} are computed again, except where retention has deleted their input"
    return f"{rows} are lost, and aggregates and the tables of jobs change as if they had been deleted"


def _explain_lost_state(snapshot: InternalSnapshot, path: str) -> str:
    for key, position in snapshot.positions.items():
        if all(blob.path != path for blob in list_blobs(position)):
            continue
        if key == TOMBSTONES_POSITION:
            return "the list of erased devices is lost; erase those again whose rows the message log still has"
        if position.topic_id:
            return f"the worker of job {key[0]} computes this state from the message log; it needs version 0.4 or later"
        if key[0].endswith(CARRY):
            return f"the oldest results of {key[0].removesuffix(CARRY)} that are not frozen lose their preceding rows"
        return f"the state {key[0]} starts empty"
    return "the state has been replaced meanwhile"
