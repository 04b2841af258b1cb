"""Describe the derived tables for a status file, in a thread, so that a slow lake cannot make the status stale."""

import logging
import time
from collections.abc import Iterator

from edgewater.status.jobs import DerivedTableEntry
from edgewater.status.notices import NOTICES_MAX, Notice
from edgewater.status.periodic import PeriodicCheck
from edgewater.system.clock import Clock
from edgewater.text.units import format_duration
from lake.commits import Commits
from lake.derived.status import list_notes
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.steps.status import describe_dominant_key
from stream_jobs.engine.table_status import TableDescription, describe_tables
from stream_jobs.jobs.final_definitions import get_final_s

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 2.0
_INTERVAL_MAX_S = 5 * INTERVAL_S
"""Without a transaction, only time and uncommitted rows can change a description, and neither is urgent."""
FAR_BEHIND_S = 900.0
"""A stored table is reported if it has been behind for this long without catching up once."""
_CPU_SHARE = 0.01
_TEXT_CHARACTERS_MAX = 500
TABLES_MAX = 120
"""More might not fit in a status file. Tables with a problem or with notes come first."""


def _list_notices(tables: list[TableDescription]) -> Iterator[Notice]:
    for table in tables:
        name = table.entry.name
        job = table.entry.job_name
        if dominant_key := describe_dominant_key(table.status.progress.backfill):
            text = f"table {name} of job {job}: {dominant_key}"[:_TEXT_CHARACTERS_MAX]
            yield Notice(level="warning", kind="backlog", name=name, text=text, job=job)
        if notes := list_notes(table.status.progress):
            text = f"table {name} of job {job}: {'; '.join(notes)}"[:_TEXT_CHARACTERS_MAX]
            yield Notice(level="note", kind="results", name=name, text=text, job=job)
        if table.zone_note:
            yield Notice(level="note", kind="time zone", name=name, text=f"job {job}: {table.zone_note}", job=job)


class TableWatch(PeriodicCheck):
    """Watches the stored, final and keyed tables of the job with the id `job`, or of all jobs if that is None.

    `tables` has an entry for each. `problem` is why it is paused or failing, and `notes` says how it is incomplete or
    far behind. `notices` says where retention limits what the tables cover, and which key delays a step.
    """

    def __init__(self, lake: Commits, clock: Clock, job: str | None) -> None:
        self.tables: list[DerivedTableEntry] = []
        self.notices: list[Notice] = []
        self._lake = lake
        self._clock = clock
        self._job = job
        self._behind_since: dict[tuple[str, object], float] = {}
        self._described_transaction: int | None = None
        self._due_s = 0.0
        super().__init__("describe the tables of jobs", INTERVAL_S, _log)

    def _check_once(self) -> None:
        now_s = self._clock.monotonic_s()
        if now_s < self._due_s and self._lake.snapshot(held=False).transaction == self._described_transaction:
            return

        snapshot = self._lake.snapshot(merged=False)
        self._describe_all(snapshot)
        self._described_transaction = snapshot.transaction
        self._due_s = now_s + _INTERVAL_MAX_S

    def _describe_all(self, snapshot: InternalSnapshot) -> None:
        started_s = time.thread_time()
        descriptions = describe_tables(snapshot)
        earlier, self._behind_since = self._behind_since, {}
        descriptions = [table for table in descriptions if self._job in (None, table.entry.job)]
        self.notices = [*_list_notices(descriptions)][:NOTICES_MAX]

        tables = []
        for table in descriptions:
            is_refreshed = table.entry.kind not in ("view", "batch")
            if is_refreshed or table.refusal:
                tables.append(self._describe(table, earlier))
        self.tables = sorted(tables, key=lambda table: (not table["problem"], not table["notes"]))[:TABLES_MAX]

        cpu_s = time.thread_time() - started_s
        self._interval_s = min(_INTERVAL_MAX_S, max(INTERVAL_S, cpu_s / _CPU_SHARE))

    def _describe(self, table: TableDescription, earlier: dict[tuple[str, object], float]) -> DerivedTableEntry:
        entry = table.entry
        status = table.status
        now_s = self._clock.monotonic_s()
        notes = table.warnings

        # The time of the last refresh would not do: after a quiet week, one new row makes a table "a week behind".
        # A final table waits for its window, and steps record their progress only with their checkpoints.
        if entry.kind == "stored" and status.is_behind and not status.problem and not status.waiting_for:
            key = entry.name, status.progress.refreshed_us
            behind_s = now_s - self._behind_since.setdefault(key, earlier.get(key, now_s))
            if behind_s >= FAR_BEHIND_S:
                notes = [f"it is far behind: it has not been up to date for {format_duration(behind_s)}", *notes]

        return {
            "table": entry.name,
            "job": entry.job_name,
            "job_id": entry.job,
            "kind": entry.kind,
            "final_s": get_final_s(entry) if entry.kind == "final" else None,
            "refresh": status.refresh[:_TEXT_CHARACTERS_MAX],
            "queries_see": status.queries_see,
            "problem": status.problem[:_TEXT_CHARACTERS_MAX],
            "notes": "; ".join(notes)[:_TEXT_CHARACTERS_MAX],
        }
