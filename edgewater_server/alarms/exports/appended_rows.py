"""Recognize that an export's table has only got further uncommitted rows, so that a scan can skip the earlier ones.

Limits: views, tables without a time, and mergeable tables never count as appended. Nor does a stored query that reads
another one.
"""

import pyarrow as pa

from lake.derived.merging import plan_stored_table
from lake.derived.slicing import Slicer, find_appended_region
from lake.snapshots.catalog import find_owners
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.aggregate import is_mergeable
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import EVERYTHING, Region

from .export_source import ExportSource


class ScannedRows:
    """The uncommitted rows that a scan of `source` has seen, by table. For a stored query, those are its inputs."""

    def __init__(self, source: ExportSource, tables: list[str]) -> None:
        snapshot = source.snapshot
        self._is_merged = source.is_merged
        self._table = source.table
        self._version = self._read_version(snapshot)
        self._rows: dict[str, pa.Table | None] = {table: snapshot.uncommitted_rows(table) for table in tables}

    def has_only_appends(self, snapshot: InternalSnapshot) -> bool:
        """Return True if nothing has happened since the scan, except that uncommitted rows were appended."""
        return self._find_appended(snapshot) is not None

    def find_new_region(self, source: ExportSource) -> Region | None:
        """Return the rows that the appended ones add or change, or None if anything else has happened."""
        regions = self._find_appended(source.snapshot)
        if regions is None or source.is_merged != self._is_merged:
            return None
        if not source.is_merged:
            return regions[source.table]
        return _open_slicer(source).find_affected(regions.__getitem__)

    def _read_version(self, snapshot: InternalSnapshot) -> int | None:
        # A stored query also depends on the catalog and on its progress.
        return snapshot.transaction if self._is_merged else snapshot.versions.get(self._table)

    def _find_appended(self, snapshot: InternalSnapshot) -> dict[str, Region] | None:
        if self._read_version(snapshot) != self._version:
            return None

        regions = {}
        for table, rows in self._rows.items():
            if (region := find_appended_region(snapshot, table, rows)) is None:
                return None
            regions[table] = region
        return regions


def remember_rows(source: ExportSource) -> ScannedRows | None:
    """Return what a scan of `source` sees, or None if the next scan cannot be limited to appended rows."""
    snapshot = source.snapshot
    if source.is_view or source.provisional == EVERYTHING:
        return None

    tables = _open_slicer(source).plan.tables if source.is_merged else [source.table]
    stored = {entry.name for entry in snapshot.catalog if entry.kind == "stored"}
    for table in tables:
        if table not in snapshot.tables or snapshot.get_source(table) != table or is_mergeable(snapshot.columns(table)):
            return None
        if source.is_merged and table in stored:
            return None
    return None if find_time_axis(source.columns) is None else ScannedRows(source, tables)


def _open_slicer(source: ExportSource) -> Slicer:
    snapshot = source.snapshot
    progress = snapshot.progress.read_progress(source.table)
    assert progress is not None, "only a table that has been refreshed is read merged"
    plan = plan_stored_table(snapshot, find_owners(snapshot.catalog)[source.table], progress)
    return Slicer(snapshot, source.table, plan, progress)
