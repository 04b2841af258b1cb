"""Record the column that each reading has in `wide`, so that a later spelling of its name cannot take that column.

The record has only the readings that the lake has, so deleting a flood of names shrinks it again.

Limits: spellings that first appear between the same two checks get their columns in the order of their names.
"""

import logging
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, StopError
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.maintenance.file_replacement import MaintenanceContext
from lake.snapshots.wide_view import NAMES_MAX

if TYPE_CHECKING:
    from lake.commits import Commits

_log = logging.getLogger("edgewater.lake")

CHECK_INTERVAL_S = 5.0
_SLOW_INTERVAL_S = 300.0
"""The interval after a failure, and in an object store, where listing the names of readings costs requests."""


class ColumnRecorder:
    """Keeps the record up to date. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext, lake: Commits) -> None:
        self._context = context
        self._lake = lake
        self._due_s = float("-inf")
        self._checked: object = None

    def record_if_due(self) -> bool:
        """Commit the columns and return True if they have changed. Raise RetryError if the storage fails."""
        context = self._context
        now_s = context.clock.monotonic_s()
        if now_s < self._due_s:
            return False
        is_local = context.storage.options() is None
        self._due_s = now_s + (CHECK_INTERVAL_S if is_local else _SLOW_INTERVAL_S)

        snapshot = self._lake.snapshot(held=is_local)
        versions = [snapshot.versions.get(table) for table in (READINGS, READINGS_TEXT)]
        state = versions, snapshot.list_uncommitted_files(READINGS, READINGS_TEXT)
        if state == self._checked:
            return False
        try:
            recorded = snapshot.progress.read_wide_columns()
            columns = snapshot.wide_columns()
        except (RejectError, StopError) as error:
            # A damaged file must not stop the maintenance of the others.
            _log.warning("the columns of wide cannot be recorded: %s", error)
            self._due_s = now_s + _SLOW_INTERVAL_S
            return False

        if columns == recorded:
            self._checked = state
            return False
        if len(columns) > NAMES_MAX:
            self._due_s = now_s + _SLOW_INTERVAL_S  # A flood of names would rewrite a large record at every check.
        return context.commit_states([snapshot.progress.update_wide_columns(columns)])
