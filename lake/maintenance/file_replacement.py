"""Replace files of a table: write their rows to one new file, and commit the swap.

A staging id (`staging`) identifies the transaction before it is committed, and is part of the new file's name.

Limits: a table whose files cannot be read is skipped for a time that doubles up to `SUSPENSION_S_MAX`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from edgewater.errors import FencedError, RejectError, RetryError
from edgewater.limits import MIB
from edgewater.status.notices import Notice
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.system.processes.machine_memory import read_memory_bytes
from lake.compaction.compaction_plan import FileStats
from lake.compaction.file_merging import MergeInput, write_merged_file
from lake.compaction.retention_policy import find_view_ages
from lake.damage.reports import report_damage
from lake.maintenance.file_ownership import FileOwnership
from lake.maintenance.report import MaintenanceReport
from lake.maintenance.table_cache import CachedTable, TableCache
from lake.query.memory_budget import is_machine_small
from lake.snapshots.progress import ProgressStore
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.file_checksums import DamagedFileError
from lake.tables.minute_view import is_view
from lake.tables.staging import PositionUpdate, stage
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision, File, RemovedFile, TableChange

INPUT_CHECK_INTERVAL_S = 5.0
SUSPENSION_S_MAX = 3600.0

_SERIES_MEMORY_SHARE = 1 / 8
_FIRST_SUSPENSION_S = 60.0
_TRANSIENT_FAILURES_MAX = 2
_RETRY_WINDOW_S = 600.0
"""If a table is not tried again this long after its suspension, another process has done the work."""


class ObsoleteRewriteError(Exception):
    """Cancels a rewrite whose commit would be rejected, because one of its files has left the table."""


@dataclass(frozen=True, slots=True)
class MaintenancePolicy:
    """The maximum bytes and rows that one merge reads, DuckDB's memory limit, and the maximum age of rows by table."""

    file_bytes: int = 128 * MIB
    file_rows: int = 20_000_000
    memory_bytes: int = 256 * MIB
    retention_s: Mapping[str, int] = field(default_factory=dict)
    may_expire: Callable[[], bool] = lambda: True
    has_valid_ages: Callable[[], bool] = lambda: True
    """Returns False while jobs are about to be registered, which may need the expired rows."""
    stores_minutes: bool = False
    """Whether an automatic view of `readings_1m` is replaced by the table when that is needed."""

    def choose_series_memory_bytes(self) -> int:
        """Return DuckDB's limit for a query that has a row for each series. Only millions of series need it all."""
        if is_machine_small():
            return self.memory_bytes
        return max(self.memory_bytes, round(read_memory_bytes() * _SERIES_MEMORY_SHARE))


@dataclass(slots=True)
class _Suspension:
    """Maintenance skips a table until `until_s` after a failure. `error` is the last of `failures` in a row."""

    backoff: Backoff = field(default_factory=lambda: Backoff(_FIRST_SUSPENSION_S, SUSPENSION_S_MAX))
    until_s: float = 0.0
    failures: int = 0
    error: str = ""


class MaintenanceContext:
    """The state and operations that compaction, retention and vacuum share. It is not thread-safe."""

    def __init__(
        self,
        storage: Storage,
        coordinator: Coordinator,
        clock: Clock,
        policy: MaintenancePolicy,
        report: MaintenanceReport,
    ) -> None:
        self.storage = storage
        self.coordinator = coordinator
        self.clock = clock
        self.policy = policy
        self.report = report
        self.tables = TableCache(storage, coordinator, clock)
        self.ownership = FileOwnership(clock)
        self.unstored_damage: set[str] = set()
        self._suspensions: dict[str, _Suspension] = {}

    def may_work_on(self, table: str, files: Sequence[FileStats]) -> bool:
        """Return True if `files` are still in the table, and if this process is the leader, it holds the lease."""
        if self.report.elected and not self.coordinator.try_acquire_lease():
            return False

        # Acquiring the lease has brought the polled state up to date.
        read_state = self.coordinator.poll_state if self.report.elected else self.coordinator.read_state
        if read_state(lambda log_state: _are_live(log_state, table, files)):
            return True
        self.tables.invalidate(table)
        return False

    def is_suspended(self, view: CachedTable) -> bool:
        """Return True if the table is being skipped after a failure."""
        suspension = self._suspensions.get(view.name)
        return suspension is not None and self.clock.monotonic_s() < suspension.until_s

    @contextmanager
    def suspend_on_failure(self, view: CachedTable) -> Iterator[None]:
        """Suspend maintenance of the table if reading or writing its rows fails inside the context."""
        try:
            yield
        except DamagedFileError as error:
            if self.note_damage_if_live(view.name, error):
                raise  # Maintenance continues with the table's other files.
            raise RetryError(f"table {view.name}: another transaction has removed {error.path} meanwhile") from None
        except (RejectError, RetryError) as error:
            suspension = self._suspensions.setdefault(view.name, _Suspension())
            suspension.until_s = self.clock.monotonic_s() + suspension.backoff.next_s()
            suspension.failures += 1
            suspension.error = str(error)
            raise
        self._suspensions.pop(view.name, None)

    def list_failure_notices(self) -> list[Notice]:
        """Return an alert for each table whose files this process keeps failing to rewrite."""
        now_s = self.clock.monotonic_s()
        notices = []
        for name, suspension in self._suspensions.items():
            if suspension.failures > _TRANSIENT_FAILURES_MAX and now_s < suspension.until_s + _RETRY_WINDOW_S:
                text = f"maintenance of the table {name} keeps failing: {suspension.error}"
                notices.append(Notice(level="alert", kind="maintenance", name=f"table {name}", text=text))
        return notices

    def note_damage_if_live(self, table: str, error: DamagedFileError) -> bool:
        """Call `note_damage()` and return True, unless the file has left the table, so that vacuum may delete it."""
        name = error.path.rpartition("/")[2]
        if self.coordinator.read_state(lambda log_state: name in log_state.tables[table].files):
            self.note_damage(error)
            return True
        self.tables.invalidate(table)
        return False

    def note_damage(self, error: DamagedFileError) -> None:
        """Report a damaged file, and leave it out of compaction until it is repaired."""
        self.report.damage = {**self.report.damage, error.path: error.problem}
        if not report_damage(self.storage, error.path, error.problem):
            self.unstored_damage.add(error.path)

    def read_progress(self) -> ProgressStore:
        """Return the current progress of derived tables and of retention."""
        return ProgressStore(self.storage, self.coordinator.poll_state(lambda log_state: dict(log_state.chains)))

    def read_ages(self) -> Mapping[str, int]:
        """Return the ages that take effect now. That of `readings` waits until readers see the stored minutes."""
        has_view = self.coordinator.poll_state(
            lambda log_state: is_view(log_state.chains) or is_view(log_state.chains, log_state.published_through)
        )
        return find_view_ages(self.policy.retention_s) if has_view else self.policy.retention_s

    def new_staging(self) -> str:
        """Return a new staging id."""
        return self.coordinator.poll_state(lambda log_state: paths.new_staging(log_state.number))

    def commit_states(self, links: list[PositionUpdate]) -> bool:
        """Commit position updates. Return False if another process is the leader, or has changed one of them."""
        if not self.coordinator.try_acquire_lease():
            return False
        prepared = stage(self.storage, self.new_staging(), {}, {}, links, {})
        try:
            self.coordinator.commit(prepared.decision)
            self.coordinator.apply()
        except FencedError:
            return False
        return True

    def write_replacement(
        self,
        staging: str,
        source: MergeInput,
        throttle: Callable[[], None],
        cutoff_us: int | None = None,
        expired: int = 0,
    ) -> File:
        """Call `write_merged_file()`, and delete the file if that fails. May raise ObsoleteRewriteError."""
        check_due_s = self.clock.monotonic_s() + INPUT_CHECK_INTERVAL_S

        def check_and_rest() -> None:
            nonlocal check_due_s
            if self.clock.monotonic_s() >= check_due_s:
                self._cancel_if_obsolete(source)
                check_due_s = self.clock.monotonic_s() + INPUT_CHECK_INTERVAL_S
            throttle()

        memory_bytes = self.policy.memory_bytes
        self.report.bytes_read += sum(file.size for file in source.files)
        try:
            file = write_merged_file(
                self.storage, source, staging, memory_bytes, check_and_rest, cutoff_us=cutoff_us, expired=expired
            )
        except BaseException:
            # Only this call knows the staging id, so it can never be committed.
            self.storage.delete(paths.data_path(source.table, staging, 0))
            raise
        self.report.bytes_written += file.size
        return file

    def _cancel_if_obsolete(self, source: MergeInput) -> None:
        if not self.coordinator.poll_state(lambda log_state: _are_live(log_state, source.table, source.files)):
            self.tables.invalidate(source.table)
            raise ObsoleteRewriteError(
                f"{source.table}: a rewrite was cancelled, because another transaction removed some of its files"
            )

    def commit_replacement(
        self,
        staging: str,
        table: str,
        removes: tuple[FileStats, ...],
        add: File | None,
        *,
        data_change: bool,
        note: str,
        links: Sequence[PositionUpdate] = (),
    ) -> int | None:
        """Commit and apply the replacement of `removes` by `add`, and return the transaction's number.

        The same commit makes the position updates in `links`, whose states must be small.

        Return None if the commit was rejected, in which case the new file is deleted, or if the transaction log no
        longer knows its outcome. Raise RetryError if the outcome is unknown, or the commit is not applied yet.
        """
        change = TableChange(
            adds=(add,) if add else (),
            removes=tuple(RemovedFile(file.path, file.size) for file in removes),
            data_change=data_change,
        )
        updates = stage(self.storage, staging, {}, {}, links, {}).decision.links if links else ()
        self.tables.invalidate(table)
        self.ownership.forget_files(table, removes)
        try:
            number = self.coordinator.commit(Decision(staging, {table: change}, updates, note))
        except FencedError:
            self.report.given_up += 1
            # An expired staging id may have been committed earlier. Only a recorded abort proves that the file is
            # unused.
            if self.coordinator.give_up(staging) and add is not None:
                self.storage.delete(paths.data_path(table, staging, 0))
            return None
        crash_point("lake.compact.after_decide")
        self.coordinator.apply()
        crash_point("lake.compact.after_apply")
        return number


def _are_live(log_state: LogState, table: str, files: Sequence[FileStats]) -> bool:
    return all(file.path in log_state.tables[table].files for file in files)
