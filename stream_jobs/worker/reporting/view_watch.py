"""Find the views of jobs that cannot be read. Nothing runs a view, so otherwise only its next reader would notice.

The default worker does this, because a job that has only views needs neither a process nor an engine. For the same
reason it pins the columns of `wide` for the views that work, and it notes where a job's column differs from the lake's.
It also says when `readings_1m` would be better as a view, which devices flood the lake with reading names, which
streams hide a view or have one of our own tables, and which rows have missed a correction.

Limits: a view is bound to the columns of its inputs but not run, so an error that only some values cause is not found.
"""

import logging
import time
from collections.abc import Iterable, Mapping
from typing import Any

from edgewater.errors import RejectError
from edgewater.status.notices import NOTICES_MAX, Notice
from edgewater.status.periodic import PeriodicCheck
from lake.commits import Commits
from lake.derived.catalog_listing import list_entries
from lake.doctor.minute_advice import advise_on_minutes
from lake.doctor.stream_tables import find_stream_conflicts, list_contested_tables
from lake.names.references import list_queryable_tables
from lake.refresh.view_pins import record_view_pins
from lake.snapshots.catalog import CatalogEntry, sort_by_dependency
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.wide_view import WIDE
from lake.tables.minute_view import MINUTES
from lake.tables.sql_quoting import quote_identifier
from lake.views.floods import FloodWatch

from .column_conflicts import list_column_conflicts
from .correction_watch import CorrectionWatch

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 5.0
_STORE_CONFLICTS_INTERVAL_S = 300.0
"""Listing the names of readings costs requests in an object store."""
_ADVICE_INTERVAL_S = 600.0
_TEXT_CHARACTERS_MAX = 500


class ViewWatch(PeriodicCheck):
    """A thread that checks the views whenever they, or the columns of their inputs, have changed."""

    def __init__(self, lake: Commits) -> None:
        self._lake = lake
        self._notices: list[Notice] = []
        self._checked: object = None
        self._conflicts: list[Notice] = []
        self._conflicts_checked: object = None
        self._conflicts_due_s = 0.0
        self._streams: list[Notice] = []
        self._streams_checked: object = None
        self._floods = FloodWatch()
        self._corrections = CorrectionWatch(lake)
        self._advice: list[Notice] = []
        self._advice_due_s = 0.0
        self._were_minutes_view = False
        super().__init__("check the views of jobs", INTERVAL_S, _log, delay_s=INTERVAL_S)

    def list_notices(self, unmatched_names: Iterable[Mapping[str, Any]] = ()) -> list[Notice]:
        """Return the notices. A broken view has none if a warning about a name in its job already gives the cause."""
        causes = [(name["job"], quote_identifier(name["name"])) for name in unmatched_names]
        return [*self._streams, *self._floods.notices, *self._corrections.notices, *self._conflicts, *self._advice] + [
            notice
            for notice in self._notices
            if not any(job == notice["job"] and cause in notice["text"] for job, cause in causes)
        ]

    def _check_once(self) -> None:
        snapshot = self._lake.snapshot(held=False)
        self._check_streams(snapshot)
        self._check(snapshot)
        self._update_advice(snapshot)
        self._check_reading_names()
        self._corrections.check(snapshot)

    def _check(self, snapshot: InternalSnapshot) -> None:
        views = {entry.name: entry for entry in list_entries(snapshot) if entry.kind == "view"}
        inputs = {name for view in views.values() for name in view.reads}
        if WIDE in inputs:
            snapshot = self._lake.snapshot()  # Uncommitted rows can have new readings.
        state = (
            views,
            snapshot.catalog,
            snapshot.tables,
            [snapshot.columns(table) for table in snapshot.tables if table in inputs],
            snapshot.wide_columns() if WIDE in inputs else None,
            # An error may have had another cause, so it is checked again after any change.
            snapshot.transaction if self._notices else None,
        )
        if state != self._checked:
            self._notices = _find_broken_views(snapshot, views)[:NOTICES_MAX] if views else []
            record_view_pins(self._lake, snapshot)
            self._checked = state

    def _check_streams(self, snapshot: InternalSnapshot) -> None:
        versions = snapshot.with_usurped_tables().versions
        state = {table: versions[table] for table in list_contested_tables(snapshot)}
        if state != self._streams_checked:
            self._streams = [
                {"level": "warning", "kind": "stream", "name": table, "text": f"{evidence}; {fix}"}
                for table, evidence, fix, _ in find_stream_conflicts(snapshot)[:NOTICES_MAX]
            ]
            self._streams_checked = state

    def _update_advice(self, snapshot: InternalSnapshot) -> None:
        if time.monotonic() < self._advice_due_s and snapshot.minutes_are_view == self._were_minutes_view:
            return
        text = advise_on_minutes(snapshot, time.time_ns() // 1000)
        self._advice = [{"level": "note", "kind": "disk", "name": MINUTES, "text": text}] if text else []
        self._advice_due_s = time.monotonic() + _ADVICE_INTERVAL_S
        self._were_minutes_view = snapshot.minutes_are_view

    def _check_reading_names(self) -> None:
        if time.monotonic() < self._conflicts_due_s:
            return
        is_folder = "://" not in self._lake.location
        snapshot = self._lake.snapshot(held=is_folder)
        state = snapshot.transaction, snapshot.uncommitted_file_names
        if state != self._conflicts_checked:
            self._conflicts_due_s = 0.0 if is_folder else time.monotonic() + _STORE_CONFLICTS_INTERVAL_S
            self._conflicts = list_column_conflicts(snapshot)
            self._conflicts_checked = state
        self._floods.check(snapshot, time.time_ns() // 1000)


def _find_broken_views(snapshot: InternalSnapshot, views: Mapping[str, CatalogEntry]) -> list[Notice]:
    """Leave out the views that wait for the first rows of an input, and those that only read a broken view."""
    readable = {*list_queryable_tables(snapshot)} - views.keys()
    notices: list[Notice] = []
    for name in sort_by_dependency({name: view.reads for name, view in views.items()}):
        view = views[name]
        if not readable.issuperset(view.reads) or (WIDE in view.reads and not snapshot.wide_columns()):
            continue
        try:
            snapshot.describe(f"FROM {quote_identifier(name)}")
        except RejectError as error:
            reason = str(error).partition("\n")[0].rpartition(" cannot be read: ")[2]
            text = f"view {name} of job {view.job_name} cannot be read: {reason}"[:_TEXT_CHARACTERS_MAX]
            notices.append({"level": "warning", "kind": "view", "name": name, "text": text, "job": view.job_name})
        else:
            readable.add(name)
    return notices
