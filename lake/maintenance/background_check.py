"""Look for damage as part of a worker's maintenance, and keep the list of damaged files that `status` shows.

A survey checks the logs and the jobs' states, and that every data file is there with its size. A pass reads every
Parquet file, in random order, so that a worker that is often restarted also gets to all of them.

Limits: a pass starts at most once in `PASS_INTERVAL_S`. In an object store, requests and downloads are billed, so by
default only the reports of other processes are read there.
"""

import logging
import random
from collections.abc import Callable

from lake.damage.inspection import LakeInspector
from lake.damage.reports import read_reports, withdraw_report
from lake.maintenance.file_replacement import MaintenanceContext
from lake.stores import paths
from lake.tables.file_checksums import DamagedFileError
from lake.transaction_log.log_files import supersede_log_files

_log = logging.getLogger("edgewater.lake")

PASS_INTERVAL_S = 86_400.0
SURVEY_INTERVAL_S = 300.0
BYTES_PER_S = 1_000_000

_START_DELAY_S = 15.0
_CATCH_UP_S = 5.0
"""A step also reads the files that were due this long ago, because idle maintenance pauses between steps."""
_REPORTS_INTERVAL_S = 5.0
_REMOTE_REPORTS_INTERVAL_S = 600.0
_RECHECK_INTERVAL_S = 3600.0


class BackgroundCheck:
    """Checks a little at each step. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext, *, is_enabled: bool) -> None:
        self._context = context
        self._is_enabled = is_enabled
        self._unread: list[str] = []
        now_s = context.clock.monotonic_s()
        self._reports_due_s = now_s
        self._survey_due_s = self._pass_due_s = self._read_due_s = self._recheck_due_s = now_s + _START_DELAY_S

    def step(self, rest: Callable[[], None]) -> None:
        """Do the checks that are due. Only the leader reads files. Raise RetryError if the storage fails."""
        context = self._context
        now_s = context.clock.monotonic_s()
        if now_s >= self._reports_due_s:
            is_local = context.storage.options() is None
            self._reports_due_s = now_s + (_REPORTS_INTERVAL_S if is_local else _REMOTE_REPORTS_INTERVAL_S)
            self._load_reports()
        if not context.report.elected:
            return

        inspector = LakeInspector(context.storage, context.coordinator.read_state, rest)
        if now_s >= self._recheck_due_s:
            # Retention may have removed a damaged file, or the user may have copied it back.
            self._recheck_due_s = now_s + _RECHECK_INTERVAL_S
            self._check(inspector, [*context.report.damage])
        if self._is_enabled and now_s >= self._survey_due_s:
            self._survey_due_s = now_s + SURVEY_INTERVAL_S
            self._check(inspector, [*inspector.list_metadata(), *self._list_files_of_wrong_size()])
        if self._is_enabled and now_s >= self._read_due_s:
            self._read_due_files(inspector, now_s)

    def _load_reports(self) -> None:
        """Adopt other processes' reports and repairs, and keep the damage whose report could not be stored."""
        report = self._context.report
        stored = read_reports(self._context.storage, report.damage)
        unstored = {path: report.damage[path] for path in self._context.unstored_damage & report.damage.keys()}
        report.damage = stored | unstored

    def _list_files_of_wrong_size(self) -> list[str]:
        context = self._context
        file_paths = []
        for table in context.tables.list_tables():
            for file in table.files:
                path = paths.table_file(table.name, file.path)
                if path not in context.report.damage and context.storage.size(path) != file.size:
                    file_paths.append(path)
        return file_paths

    def _read_due_files(self, inspector: LakeInspector, now_s: float) -> None:
        if not self._unread and now_s >= self._pass_due_s:
            self._unread = inspector.list_parquet_files()
            self._pass_due_s = now_s + PASS_INTERVAL_S
            self._read_due_s = now_s
            random.shuffle(self._unread)

        while self._unread and now_s >= self._read_due_s:
            path = self._unread.pop()
            size = self._context.storage.size(path) or 0
            self._read_due_s = max(self._read_due_s, now_s - _CATCH_UP_S) + max(1.0, size / BYTES_PER_S)
            self._check(inspector, [path])

    def _check(self, inspector: LakeInspector, file_paths: list[str]) -> None:
        context = self._context
        damage = inspector.find_damage(file_paths)
        if log_files := [path for path in damage if path.startswith(paths.TRANSACTIONS)]:
            self._replace_log_files(log_files)
            damage = inspector.find_damage(damage)

        for path in file_paths:
            if path in damage and path not in context.report.damage:
                error = DamagedFileError(path, damage[path])
                _log.warning("%s", error)
                context.note_damage(error)
            elif path not in damage and path in context.report.damage:
                withdraw_report(context.storage, path)
                context.report.damage = {other: text for other, text in context.report.damage.items() if other != path}

    def _replace_log_files(self, damaged: list[str]) -> None:
        """Store this process's state, if it read the records while they were intact. After a restart it is too late."""
        coordinator = self._context.coordinator
        last = max(paths.parse_record_numbers(self._context.storage.list(paths.TRANSACTIONS)), default=0)
        if coordinator.read_state(lambda log_state: log_state.number) >= last:
            supersede_log_files(coordinator)
            coordinator.apply()
            _log.warning("replaced the damaged or missing %s by a checkpoint; check the disk", ", ".join(damaged))
