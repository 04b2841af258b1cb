"""Hold back the files that other engines may still read, in a lake with a deletion delay (see `deletion_delay.py`).

The transaction log forgets a removed file after an hour, so the table's Delta log decides. Its *oldest kept version* is
the one that was current when the delay began. A file stays if that version lists it, or if it was added later.

Guarantees: a data file is deleted only if the transaction log allows that too. An erasure makes each Delta log begin
after it (see `erased_history.py`), which releases all earlier files, whatever the delay.

Limits: a scan lists each Delta log, and reads one version of each table that has replaced files.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass

from edgewater.errors import RejectError, RetryError
from lake.maintenance.file_replacement import MaintenanceContext
from lake.stores import paths
from lake.stores.object_store_errors import summarize_store_error
from lake.tables.delta_log_cleanup import (
    find_log_files_not_needed_from,
    find_oldest_readable_version,
    find_version_at,
    read_modification_times,
)
from lake.transaction_log.deletion_delay import get_deletion_delay_s
from lake.transaction_log.log_state import LogState

_log = logging.getLogger("edgewater.lake")


@dataclass(frozen=True, slots=True)
class _LogSummary:
    """The parts of the transaction log's state that a scan needs, copied so that it can run without the lock."""

    kept_us: int
    oldest_versions: dict[str, int]
    latest_versions: dict[str, int]
    transactions_by_staging: dict[str, int]

    def is_added_after(self, path: str, transaction: int) -> bool:
        staging = paths.parse_staging_id(path) or ""
        earliest_commit = (paths.staging_base(staging) or 0) + 1
        return self.transactions_by_staging.get(staging, earliest_commit) > transaction


def _summarize_log(log_state: LogState) -> _LogSummary:
    # A file whose commit has been forgotten counts as added when it was staged, up to `snapshots_kept_s` too early.
    kept_s = get_deletion_delay_s(log_state) + log_state.parameters.snapshots_kept_s
    snapshots = log_state.publications
    return _LogSummary(
        kept_us=kept_s * 1_000_000,
        oldest_versions=snapshots[0].versions if snapshots else {},
        latest_versions=snapshots[-1].versions if snapshots else {},
        transactions_by_staging=dict(log_state.decided),
    )


class KeptHistory:
    """Decides which replaced files and Delta versions have outlived the deletion delay."""

    def __init__(self, context: MaintenanceContext, lake_id: str) -> None:
        self._context = context
        self._lake_id = lake_id

    def find_expired_files(self, unneeded_paths: Iterable[str]) -> list[str]:
        """Return those of `unneeded_paths` that no kept version has, and the old files of the Delta logs.

        Delete them in this order. Raise RetryError if the storage fails.
        """
        paths_by_folder: dict[str, list[str]] = {}
        for path in unneeded_paths:
            paths_by_folder.setdefault(path.rpartition("/")[0], []).append(path)

        coordinator = self._context.coordinator
        summary = coordinator.poll_state(_summarize_log)
        now_us = self._context.clock.time_us()
        jumped_us = coordinator.assess_clock(now_us).sum_forward_jumps(summary.kept_us)
        cutoff_us = now_us - jumped_us - summary.kept_us

        expired = []
        for table in summary.latest_versions:
            replaced_paths = paths_by_folder.pop(paths.table_folder(table), [])
            try:
                expired += self._scan_table(table, replaced_paths, summary, cutoff_us)
            except (RejectError, FileNotFoundError) as error:
                # One damaged Delta log must not stop all maintenance.
                _log.warning("the replaced files of %s are not deleted for now: %s", table, error)
            except OSError as error:
                raise RetryError(f"Delta log of {table}: {summarize_store_error(error)}") from error

        for other_paths in paths_by_folder.values():
            expired += other_paths
        return expired

    def _scan_table(self, table: str, replaced_paths: list[str], summary: _LogSummary, cutoff_us: int) -> list[str]:
        from lake.tables.delta_files import read_version  # Loading deltalake is slow.

        storage = self._context.storage
        log = paths.delta_log_folder(table)
        written = read_modification_times(storage, log)
        # The storage's clock alone is not trusted with the versions of the lake's own snapshots.
        oldest_kept = min(find_version_at(written, cutoff_us * 1000), summary.oldest_versions.get(table, 0))
        oldest_kept = max(oldest_kept, find_oldest_readable_version(written))

        log_paths = [f"{log}/{name}" for name in find_log_files_not_needed_from(written, oldest_kept)]
        if not replaced_paths or oldest_kept >= summary.latest_versions[table]:
            return replaced_paths + log_paths

        names, transaction = read_version(storage, paths.table_folder(table), self._lake_id, oldest_kept)
        listed_paths = {paths.table_file(table, name) for name in names}
        unlisted_paths = [path for path in replaced_paths if path not in listed_paths]
        return [path for path in unlisted_paths if not summary.is_added_after(path, transaction)] + log_paths
