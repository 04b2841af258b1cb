"""Repair a lake: recover what can be recovered, and give up the rest once the user has confirmed that.

1. Make the transaction log readable (`log_repair.py`).
2. Check every file, and take the damaged ones from the backup where its copy is intact.
3. Delete damaged summaries, and rebuild damaged Delta logs from the data files.
4. Search older files for the rows of those that are still damaged (`row_recovery.py`).
5. Replace the damaged files by those rows, and give up the rest (`write_off.py`).
6. Erase the devices again that a rollback in step 1 has brought back.

Guarantees: without confirmation no row is removed. A repair that was interrupted can be run again.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from io import BytesIO
from pathlib import Path

from edgewater.errors import RetryError, StopError
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of
from lake.commits import Commits, open_commits
from lake.damage.data_files import WRONG_ENTRY, compare_with_entry, measure_file
from lake.damage.inspection import LakeInspector, find_state_files
from lake.damage.reports import update_reports
from lake.devices.erasure import erase_again
from lake.devices.tombstones import read_undone_erasures
from lake.repair.file_moves import replace_file
from lake.repair.log_repair import recover_identity, recover_log, roll_back
from lake.repair.losses import LOSSES, Loss, build_loss_rows, describe_data_file
from lake.repair.lost_minutes import find_lost_devices
from lake.repair.row_recovery import Recovery, find_lost_rows
from lake.repair.write_off import (
    explain_consequence,
    get_doubtful_path,
    replace_recovered_files,
    write_off_data_files,
    write_off_states,
)
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.snapshot_files import TableVersion
from lake.snapshots.time_travel import format_record_time, resolve_snapshot
from lake.stores import paths
from lake.stores.location import LAKE_SUBFOLDER
from lake.stores.spill import spill_folder
from lake.stores.storage import DirectoryStorage, Storage
from lake.tables.delta import DeltaLog
from lake.tables.delta_log_cleanup import find_log_files_before
from lake.tables.file_checksums import DamagedFileError
from lake.tables.minute_view import MINUTES
from lake.tables.schema import JOB_CATALOG
from lake.tables.staging import matches_blob
from lake.transaction_log.coordinator import AbortedError
from lake.transaction_log.identity import has_transactions, open_storage, read_identity
from lake.transaction_log.log_files import supersede_log_files
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision, File, TableChange
from lake.transaction_log.regions import AFTER_ALL, Span
from lake.user_transactions.commit import back_off, publish_all

_ATTEMPTS_MAX = 10


def repair_lake(
    location: str, backup_folder: Path | None, clock: Clock, announce: Callable[[str], None], *, is_confirmed: bool
) -> bool:
    """Repair the lake at `location`, and describe each step to `announce`. Return True if damage remains.

    Raises:
        StopError: There is no lake, the backup is not one of it, or nothing of the transaction log is left.
        RetryError: The storage failed, or other writers kept interfering.
    """
    storage = open_storage(location)
    if storage.size(paths.IDENTITY) is None and not has_transactions(storage):
        raise StopError(f"there is no lake in {location}; --dir names another place")
    recover_identity(storage, clock, announce)
    backup = None if backup_folder is None else _open_backup(storage, backup_folder)

    if (state := recover_log(storage, backup, announce)) is not None:
        path = paths.transaction_path(state.number + 1)
        rollback = Loss(path, "is damaged or missing", times=Span(state.clock_us, AFTER_ALL))
        announce(str(rollback))
        announce(
            f"  -> the lake goes back to {format_record_time(state.clock_us)}, so stop its services first. Workers "
            "then read later rows from the message log again. Erasures that intact records show are repeated; "
            "repeat later deletions and loads yourself"
        )
        if not is_confirmed:
            return True
        roll_back(storage, state, build_loss_rows([rollback], clock.time_us()))

    with open_commits(location, clock=clock) as lake:
        repair = _FileRepair(lake, announce)
        repair.recover(backup, is_confirmed=is_confirmed)

    # The first handle may have cached a damaged Delta log.
    with open_commits(location, clock=clock) as lake:
        if any(path.endswith(paths.DELTA_LOG) for path in repair.damage):
            for path, problem in repair.damage.items():
                announce(f"{path} {problem}")
        else:
            publish_all(lake)
            _LossRepair(lake, backup, announce, is_confirmed).run(repair.list_losses())
        remaining = LakeInspector(lake.storage, lake.coordinator.read_state).find_damage(repair.affected_paths)
        update_reports(lake.storage, remaining)
        return bool(remaining) or _repeat_erasures(lake, announce, is_confirmed=is_confirmed)


def _open_backup(storage: Storage, folder: Path) -> Storage:
    backup = DirectoryStorage(folder / LAKE_SUBFOLDER if (folder / LAKE_SUBFOLDER).is_dir() else folder)
    try:
        backup_identity = read_identity(backup)
    except StopError:
        raise StopError(f"the {paths.IDENTITY} of the backup {folder} cannot be read; give another backup") from None
    if backup_identity is None:
        raise StopError(f"{folder} is not a backup; give one of the folders that `edgewater backup` has made")

    identity = read_identity(storage)
    if identity is None or identity.lake_id != backup_identity.lake_id:
        raise StopError(f"{folder} is a backup of another lake; give one of {storage.location('')}")
    return backup


class _FileRepair:
    """Checks all files of an open lake, and makes the repairs that lose nothing. `damage` has what is left."""

    def __init__(self, lake: Commits, announce: Callable[[str], None]) -> None:
        self._lake = lake
        self._storage = lake.storage
        self._announce = announce
        self._inspector = inspector = LakeInspector(lake.storage, lake.coordinator.read_state)
        self.damage = inspector.find_damage([*inspector.list_metadata(), *inspector.list_parquet_files()])
        self.affected_paths = [*self.damage]

    def recover(self, backup: Storage | None, *, is_confirmed: bool) -> None:
        if any(path.startswith(paths.TRANSACTIONS) for path in self.damage):
            supersede_log_files(self._lake.coordinator)

        tables_to_rebuild = set()
        for path, problem in [*self.damage.items()]:
            if path.startswith(paths.TRANSACTIONS):
                self._announce(f"replaced {path} by a new checkpoint")
            elif path.startswith(paths.SUMMARIES):
                self._storage.delete(path)
                self._announce(f"deleted {path}, which maintenance writes again")
            elif path.endswith(paths.DELTA_LOG) or problem == WRONG_ENTRY:
                tables_to_rebuild.add(path.split("/")[1])
            elif backup is None or not self._restore(backup, path):
                continue
            del self.damage[path]

        for table in sorted(tables_to_rebuild):
            self._rebuild_delta_log(table, is_confirmed=is_confirmed)

    def list_losses(self) -> list[Loss]:
        return [self._describe(path) for path in sorted(self.damage)]

    def _describe(self, path: str) -> Loss:
        if path.startswith(paths.STATES):
            return Loss(path, self.damage[path])
        columns = self._lake.coordinator.read_state(lambda log_state: log_state.tables[path.split("/")[1]].schema)
        entry = self._inspector.find_entry(path)
        if entry is None:  # The file may have been published since the check.
            entry = LakeInspector(self._storage, self._lake.coordinator.read_state).find_entry(path)
        return describe_data_file(path, self.damage[path], columns, entry)

    def _restore(self, backup: Storage, path: str) -> bool:
        if not self._has_intact_copy(backup, path):
            if backup.size(path) is not None:
                self._announce(f"the backup's copy of {path} is damaged too")
            return False
        with open(backup.location(path), "rb") as source:
            replace_file(self._storage, path, source)
        self._announce(f"restored {path} from the backup")

        # Jobs may have computed results from the damaged values.
        loss = self._describe(path)
        if loss.table:
            coordinator = self._lake.coordinator
            staging = coordinator.read_state(lambda log_state: paths.new_staging(log_state.number))
            coordinator.commit(Decision(staging, {loss.table: TableChange(invalidates=(loss.times,))}, note="repair"))
        return True

    def _has_intact_copy(self, backup: Storage, path: str) -> bool:
        if path.startswith(paths.STATES):
            blob = self._lake.coordinator.read_state(find_state_files).get(path)
            return blob is not None and matches_blob(backup.read(path) or b"", blob)
        try:
            measured = measure_file(backup, path)
        except DamagedFileError:
            return False
        return measured.has_checksum or compare_with_entry(measured, self._inspector.find_entry(path)) is None

    def _rebuild_delta_log(self, table: str, *, is_confirmed: bool) -> None:
        """Replace the table's Delta log by one that begins at the published version."""
        folder = paths.delta_log_folder(table)
        lost_paths = [path for path in self.damage if path.startswith(paths.table_file(table, ""))]
        losses = [self._describe(path) for path in lost_paths]  # This reads their entries while the log has them.
        if losses and not is_confirmed:
            self.damage[folder] = "cannot be rebuilt until the table's damaged files are restored or given up"
            return

        # The lost files are listed without statistics, until the next step removes them.
        files = {Path(loss.path).name: File(Path(loss.path).name, loss.size, {"numRecords": 0}) for loss in losses}
        self._measure_published_files(table, files)
        through, published = self._measure_published_files(table, files)  # Writers have continued meanwhile.

        kept_s = self._lake.coordinator.read_state(lambda log_state: log_state.parameters.snapshots_kept_s)
        delta_log = DeltaLog(self._storage, paths.table_folder(table), self._lake.lake_id, kept_s)
        live_files = [files[name] for name in published.files or ()]
        now_ms = self._lake.clock.time_us() // 1000
        contents = delta_log.encode_start(published.schema, live_files, published.version, through, now_ms)

        for name, content in contents.items():
            replace_file(self._storage, f"{folder}/{name}", BytesIO(content))
        for name in find_log_files_before(self._storage.list(folder), published.version):
            self._storage.delete(f"{folder}/{name}")
        self._announce(f"rebuilt {folder}")

    def _measure_published_files(self, table: str, files: dict[str, File]) -> tuple[int, TableVersion]:
        """Add the published files that `files` lacks. Return the last published transaction, and the table at it."""
        through, tables = self._lake.coordinator.read_state(lambda log_state: resolve_snapshot(log_state, None, 0))
        for name in set(tables[table].files or ()) - files.keys():
            files[name] = measure_file(self._storage, paths.table_file(table, name)).file
        return through, tables[table]


@dataclass(frozen=True, slots=True)
class _LossRepair:
    """Handles the damaged files of which there is no copy."""

    lake: Commits
    backup: Storage | None
    announce: Callable[[str], None]
    is_confirmed: bool

    def run(self, losses: Sequence[Loss]) -> None:
        states = [loss for loss in losses if not loss.table]
        data_files = [loss for loss in losses if loss.table]

        # The states come first, because the tombstones and the progress of derived tables are among them.
        if states and not self.is_confirmed:
            self._describe(self._take_snapshot(losses), losses)
            return
        if states:
            self._describe(self._take_snapshot(losses), states)
            _retry_conflicts(self.lake, lambda: write_off_states(self.lake, states))
            self._announce_record()
        if data_files:
            _retry_conflicts(self.lake, lambda: self._replace_data_files(data_files))

    def _replace_data_files(self, losses: Sequence[Loss]) -> None:
        with spill_folder() as folder:
            snapshot = self._take_snapshot(losses)
            incomplete = {}
            for table, table_losses in self._group_live_files(losses).items():
                recovery = find_lost_rows(self.lake, snapshot, self.backup, table_losses, folder)
                if not recovery.is_complete:
                    incomplete[table] = recovery
                    continue

                replace_recovered_files(self.lake, snapshot, table, recovery)
                for loss in table_losses:
                    self.announce(f"recovered all rows of {loss.path} from older files")
                snapshot = self._take_snapshot(losses)

            self._write_off(snapshot, incomplete)

    def _group_live_files(self, losses: Sequence[Loss]) -> dict[str, list[Loss]]:
        """Return the losses by table, without the files that retention or an earlier attempt has removed."""

        def select_live(log_state: LogState) -> list[Loss]:
            return [loss for loss in losses if Path(loss.path).name in log_state.tables[loss.table].files]

        # The catalog and the minutes come first, because the search for other rows reads them.
        live = self.lake.coordinator.read_state(select_live)
        groups: dict[str, list[Loss]] = {}
        for loss in sorted(live, key=lambda loss: loss.table not in (JOB_CATALOG, MINUTES)):
            groups.setdefault(loss.table, []).append(loss)
        return groups

    def _write_off(self, snapshot: InternalSnapshot, recoveries: dict[str, Recovery]) -> None:
        for table, recovery in recoveries.items():
            recoveries[table] = replace(recovery, losses=self._describe(snapshot, recovery.losses))
            if count := recovery.doubtful.row_count:
                location = self.lake.storage.location(get_doubtful_path(recovery))
                self.announce(
                    f"  -> older files also have {count_of(count, 'row')} of {table} that may have been deleted or "
                    f"corrected since; --yes saves such rows in {location}"
                )

        if recoveries and self.is_confirmed:
            write_off_data_files(self.lake, snapshot, recoveries)
            self._announce_record()

    def _take_snapshot(self, losses: Sequence[Loss]) -> InternalSnapshot:
        snapshot = self.lake.snapshot(held=False)
        snapshot.leave_out_files({loss.path for loss in losses})
        return snapshot

    def _describe(self, snapshot: InternalSnapshot, losses: Sequence[Loss]) -> list[Loss]:
        """Announce the losses, and return them with the names of their devices."""
        named = [replace(loss, devices=loss.devices or find_lost_devices(snapshot, loss)) for loss in losses]
        for loss in named:
            self.announce(str(loss))
            self.announce(f"  -> {explain_consequence(snapshot, loss)}")
        return named

    def _announce_record(self) -> None:
        folder = self.lake.storage.location(paths.SET_ASIDE)
        self.announce(f"recorded in the table {LOSSES}; what was left is in {folder}")


def _repeat_erasures(lake: Commits, announce: Callable[[str], None], *, is_confirmed: bool) -> bool:
    """Erase the devices that a rollback has brought back. Return True if some remain."""
    devices = read_undone_erasures(lake.snapshot(held=False).progress)
    for device in devices:
        if is_confirmed:
            erase_again(lake, device)
            announce(f"erased {device} again; the files in {lake.storage.location(paths.SET_ASIDE)} may have its rows")
        else:
            announce(f"a rollback has undone the erasure of {device}; --yes removes all its rows again")
    return bool(devices) and not is_confirmed


def _retry_conflicts(lake: Commits, commit: Callable[[], None]) -> None:
    for attempt in range(1, _ATTEMPTS_MAX + 1):
        try:
            return commit()
        except AbortedError:
            back_off(attempt)
            publish_all(lake)
    raise RetryError("other writers kept changing the damaged tables; run the repair again, or stop them first")
