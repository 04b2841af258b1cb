"""Delete the records in `edgewater_sent` whose rows retention has deleted, and the keys of erased devices.

Guarantees: a record stays while its table has a row that is as old, since retention deletes rows only file by file.
Refusals stay until a user clears them.

Limits: records are deleted once a day, in a thread of their own, because that rewrites files. The records of a removed
export stay, and so do those that name no table.
"""

import logging
import threading
from collections.abc import Sequence
from dataclasses import replace

from edgewater.errors import EdgewaterError
from edgewater.system.clock import Clock
from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.receivers.notification import SENT
from lake.commits import Commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion
from lake.tables.sql_quoting import quote_identifier

from .deletion_guards import find_expired_before_us
from .erased_keys import list_erased_devices, purge_erased_keys
from .export_source import NO_TIME_US, open_source
from .sent_records import SENT_ROWS, Mark

_log = logging.getLogger("edgewater.alarms")

_INTERVAL_S = 86_400.0
_RETRY_INTERVAL_S = 600.0
_PURGE_INTERVAL_S = 600.0


class RecordExpiry:
    """Schedules the deletions. The first is at the start, so that daily restarts do not prevent them."""

    def __init__(self, lake: Commits, clock: Clock) -> None:
        self._lake = lake
        self._clock = clock
        self._due_s = float("-inf")
        self._thread: threading.Thread | None = None
        self._purge_due_s = float("-inf")
        self._purged_version: object = None

    def start_if_due(self, snapshot: InternalSnapshot, exports: Sequence[ResultExport]) -> None:
        """Begin to delete the expired records of the `exports`, or to purge keys."""
        if SENT_ROWS not in snapshot.tables or (self._thread is not None and self._thread.is_alive()):
            return

        now_s = self._clock.monotonic_s()
        expiring = []
        if now_s >= self._due_s:
            self._due_s = now_s + _INTERVAL_S
            tables = {export.table for export in exports}
            expiring = [table for table in tables if find_expired_before_us(snapshot, table) > 0]

        devices = []
        if now_s >= self._purge_due_s and (erased := list_erased_devices(snapshot)):
            version = snapshot.versions.get(SENT_ROWS), erased, tuple(exports)
            if version != self._purged_version:
                devices = erased
                self._purged_version = version
                self._purge_due_s = now_s + _PURGE_INTERVAL_S

        if expiring or devices:
            arguments = expiring, devices, exports
            self._thread = threading.Thread(target=self._delete, args=arguments, name="record expiry", daemon=True)
            self._thread.start()

    def wait(self, timeout_s: float) -> None:
        """Wait for a running deletion. One that the process abandons changes nothing."""
        if self._thread is not None:
            self._thread.join(timeout_s)

    def _delete(self, tables: list[str], devices: list[str], exports: Sequence[ResultExport]) -> None:
        try:
            if devices:
                purge_erased_keys(self._lake, devices, exports)
        except (EdgewaterError, OSError) as error:
            _log.warning("the keys of erased devices stay in %s for now: %s", SENT_ROWS, error)
            self._purged_version = None

        for table in tables:
            try:
                delete_expired_records(self._lake, table)
            except (EdgewaterError, OSError) as error:
                _log.warning("the records of expired rows of %s stay in %s for now: %s", table, SENT_ROWS, error)
                self._due_s = self._clock.monotonic_s() + _RETRY_INTERVAL_S


def delete_expired_records(lake: Commits, table: str) -> None:
    """Delete the records of the expired rows of `table`. Raise FencedError if a compaction interferes."""
    snapshot = lake.snapshot()
    source = open_source(snapshot, table)
    # A row from before the time column was added has its record under another of its times.
    times = [quote_identifier(column.name) for column in source.columns if column.type in ("timestamp", "date")]
    if not times:
        return
    other_us = f"least({', '.join(f'TRY(epoch_us({time}))' for time in times)})"
    sql = f"SELECT min(coalesce(nullif({source.time_us}, {NO_TIME_US}), {other_us})) FROM {source.sql}"  # noqa: S608
    oldest_us = source.snapshot.query(sql).arrow()[0][0].as_py()

    before_us = find_expired_before_us(snapshot, table)
    if oldest_us is not None:
        before_us = min(before_us, oldest_us)
    condition = "table_name = ? AND row_time_us < ? AND answer IN (?, ?, ?, ?, ?)"
    values = [
        table,
        before_us,
        SENT.answer,
        *(mark.value for mark in (Mark.ENDED, Mark.ADOPTED, Mark.OFFERED, Mark.COVERED)),
    ]
    predicate = parse_predicate(SENT_ROWS, condition, values, snapshot.columns(SENT_ROWS))

    if (deletion := plan_deletion(snapshot, SENT_ROWS, [predicate])) is not None:
        # No row becomes unsent, so the journal need not make the exports read their tables again.
        lake.commit(lake.prepare({}, removals={SENT_ROWS: replace(deletion.removal, deleted=())}))
        lake.publish()
