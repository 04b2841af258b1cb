"""The planner that every snapshot is given. It loads name resolution and merging only once a query needs them."""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow as pa

    from lake.query.engine import QueryLimits, QueryParameters, Relation
    from lake.query.query_sequence import PreparedQuery
    from lake.snapshots.internal_snapshot import InternalSnapshot, MergedViews


class SnapshotPlanner:
    """Implements `QueryPlanner` with `name_resolution.py`, `scans.py` and `derived/merging.py`."""

    def resolve_names(
        self, snapshot: InternalSnapshot, sql: str, timezone: str | None, named: Collection[str] | None = None
    ) -> list[Relation]:
        from lake.planner.name_resolution import resolve_names

        return resolve_names(snapshot, sql, timezone, named)

    def prepare_query(
        self, snapshot: InternalSnapshot, sql: str, parameters: QueryParameters | None, limits: QueryLimits
    ) -> PreparedQuery:
        from lake.planner.name_resolution import prepare_query

        return prepare_query(snapshot, sql, parameters, limits)

    def is_computed(self, snapshot: InternalSnapshot, table: str) -> bool:
        from lake.planner.scans import is_computed

        return is_computed(snapshot, table)

    def describe_table(self, snapshot: InternalSnapshot, table: str) -> pa.Schema:
        from lake.planner.scans import describe_table
        from lake.query.limits import QueryLimits

        return describe_table(snapshot, table, QueryLimits())

    def prepare_scan(
        self,
        snapshot: InternalSnapshot,
        table: str,
        columns: Sequence[str] | None,
        device: str | None,
        start: datetime | str | None,
        end: datetime | str | None,
        limits: QueryLimits,
    ) -> PreparedQuery:
        from lake.planner.scans import prepare_scan

        return prepare_scan(snapshot, table, columns, device, start, end, limits)

    def prepare_scan_ranges(
        self,
        snapshot: InternalSnapshot,
        table: str,
        columns: Sequence[str] | None,
        device: str | None,
        start: datetime | str | None,
        end: datetime | str | None,
        limits: QueryLimits,
    ) -> list[PreparedQuery]:
        from lake.planner.scans import prepare_scan_ranges

        return prepare_scan_ranges(snapshot, table, columns, device, start, end, limits)

    def explain_expired_scan(self, snapshot: InternalSnapshot, table: str, earliest: datetime | str | None) -> str:
        from lake.planner.scans import explain_expired_scan

        return explain_expired_scan(snapshot, table, earliest)

    def create_merger(self, snapshot: InternalSnapshot) -> MergedViews:
        from lake.derived.merging import Merger

        return Merger(snapshot)
