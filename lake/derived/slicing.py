"""Use a plan on a snapshot: find the results that changes affect, and build the SQL that computes just those."""

import copy
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from edgewater.errors import RejectError
from lake.derived.neighbors import NeighborSearch
from lake.derived.plan import Neighbors, Plan, Scan, Shift
from lake.derived.result_types import explain_overflow, find_storable_columns
from lake.derived.sources import Source
from lake.query.engine import QueryLimits, Relation
from lake.snapshots.progress import Progress, Retention
from lake.snapshots.row_limits import limit_rows_by_bytes
from lake.tables.row_regions import find_changed_region, region_condition, span_condition
from lake.tables.schema import columns_from_schema
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column
from lake.transaction_log.regions import (
    AFTER_ALL,
    BEFORE_ALL,
    DEVICES_MAX,
    EVERYTHING,
    SPANS_MAX,
    Region,
    Span,
    clip_region,
    intersect_regions,
    merge_spans,
)
from lake.uncommitted.uncommitted_rows import find_appended_rows
from lake.views.inheritance import add_children

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_NO_LIMITS = QueryLimits()
_PART_WIDE_VALUES = 10_000_000
_PART_BYTES = 16_000_000
_LATEST_US = 600_000_000
_SEARCHED_SPANS_MAX = 4
"""Each span costs several queries if its neighbors have to be found."""


def find_uncommitted_region(snapshot: InternalSnapshot, table: str) -> Region:
    """Return the region of a table's uncommitted rows."""
    rows = snapshot.uncommitted_rows(table) if table in snapshot.tables else None
    return () if rows is None else find_changed_region(rows, snapshot.columns(table))


def find_appended_region(snapshot: InternalSnapshot, table: str, earlier: pa.Table | None) -> Region | None:
    """Return the region of the uncommitted rows that follow the `earlier` ones, or None if those have changed."""
    rows = snapshot.uncommitted_rows(table) if table in snapshot.tables else None
    if rows is None:
        return () if earlier is None else None
    appended = find_appended_rows(earlier, rows)
    return None if appended is None else find_changed_region(appended, snapshot.columns(table))


def run_in_plan_zone(
    snapshot: InternalSnapshot, plan: Plan, sql: str, limits: QueryLimits, relations: Sequence[Relation] = ()
) -> pa.Table:
    """Run SQL that contains a part of the plan's query. The result's times are labelled as UTC, like stored ones."""
    rows = snapshot.query_with(relations, sql, plan.reads, replace(limits, timezone=plan.timezone)).arrow()
    for index, field in enumerate(rows.schema):
        if pa.types.is_timestamp(field.type) and field.type.tz not in (None, "UTC"):
            rows = rows.set_column(index, field.name, rows[index].cast(pa.timestamp(field.type.unit, "UTC")))
    return rows


class Slicer:
    """Evaluates parts of the derived table `table` in one snapshot.

    `progress` says from which time on the inputs are complete, and so where the table's carried rows take over.
    `carry` replaces the carried rows that are stored.
    Methods that search for neighbors or run a query raise RejectError if that fails or exceeds `limits`.
    """

    def __init__(
        self,
        snapshot: InternalSnapshot,
        table: str,
        plan: Plan,
        progress: Progress,
        limits: QueryLimits = _NO_LIMITS,
        carry: Mapping[str, pa.Table] | None = None,
    ) -> None:
        self._table = table
        self.snapshot = snapshot
        self.plan = plan
        self.limits = limits
        self._keep_from = progress.keep_from
        has_carry = progress.horizon > BEFORE_ALL and any(scan.neighbors for scan in plan.scans)
        if carry is None:
            carry = snapshot.progress.read_carry(table) if has_carry else {}
        self.carried = {
            source: Relation(f"{source} before {table}", columns_from_schema(rows.schema, source), None, rows=rows)
            for source, rows in carry.items()
        }
        """The relations that the SQL from this object reads besides those of the snapshot, by source."""

    def with_limits(self, limits: QueryLimits) -> Slicer:
        slicer = copy.copy(self)
        slicer.limits = limits
        return slicer

    def with_filter(self, sources: Collection[str], condition: str) -> Slicer:
        """Return a slicer in which these sources have only the rows that meet the SQL `condition`."""
        scans = []
        for scan in self.plan.scans:
            source = scan.source
            if source.name in sources:
                source = replace(source, select=f"FROM ({source.select}) WHERE {condition}")
            scans.append(replace(scan, source=source))

        slicer = copy.copy(self)
        slicer.plan = replace(self.plan, scans=tuple(scans))
        return slicer

    def find_affected(self, find_changes: Callable[[str], Region]) -> Region:
        """Return the results that can differ after the changes that `find_changes` returns for each table."""
        changes = {table: find_changes(table) for table in self.plan.tables}
        affected: list[Span] = []
        for scan in self.plan.scans:
            changed_spans = (span for table in scan.source.tables for span in changes[table])
            spans_max = _SEARCHED_SPANS_MAX if scan.neighbors else SPANS_MAX
            affected += [self._map_change(scan, span) for span in merge_spans(changed_spans, spans_max)]
        return merge_spans(affected)

    def find_needed(self, region: Region) -> dict[str, Region]:
        """Return the rows of each source that the results in `region` depend on."""
        spans: dict[str, list[Span]] = {name: [] for name in self.plan.sources}
        for scan in self.plan.scans:
            spans[scan.source.name] += [self._map_result(scan, span) for span in region]
        return {name: merge_spans(source_spans) for name, source_spans in spans.items()}

    def select(self, region: Region, inputs: Mapping[str, Region] | None = None) -> str:
        """Return a SELECT of the results in `region`, computed from `inputs` or else from the rows that they need."""
        return self.bind(self.select_unbound(region), self.find_needed(region) if inputs is None else inputs)

    def select_unbound(self, region: Region) -> str:
        """Return a SELECT of the results in `region`, whose sources `bind()` has yet to define."""
        return f"FROM ({self.plan.sql}) WHERE {self.build_result_condition(region)}"

    def build_result_condition(self, region: Region) -> str:
        """Return SQL that is true for the results in `region`."""
        plan = self.plan
        as_instant = region_condition(region, plan.time, plan.device)
        if not plan.has_local_dates or plan.time is None:
            return as_instant

        as_date = region_condition(region, plan.time, plan.device, is_date=True)
        return f"CASE WHEN typeof({quote_identifier(plan.time)}) = 'DATE' THEN {as_date} ELSE {as_instant} END"

    def bind(self, sql: str, inputs: Mapping[str, Region] | None = None) -> str:
        """Return `sql` with each source defined under its `input_name`: the rows in `inputs`, or else all."""
        definitions = [
            f"{quote_identifier(source.input_name)} AS NOT MATERIALIZED "
            f"({self._select_rows(source, EVERYTHING if inputs is None else inputs[name])})"
            for name, source in self.plan.sources.items()
        ]
        return f"WITH {', '.join(definitions)} FROM ({sql})" if definitions else sql

    def run(self, sql: str) -> pa.Table:
        """Run SQL from `select()` or `bind()`."""
        try:
            return run_in_plan_zone(self.snapshot, self.plan, sql, self.limits, [*self.carried.values()])
        except RejectError as error:
            # DuckDB's excerpt would show the rewritten query, which the user has never seen.
            error.args = (explain_overflow(str(error).partition("\nLINE ")[0].rstrip()),)
            raise

    def probe(self, sql: str) -> None:
        """Compute every value of a SELECT from `select()` or `bind()`, only to raise its error."""
        # A count would let DuckDB skip the columns that cannot be NULL.
        self.run(f"SELECT max(hash(COLUMNS(*))) FROM ({sql})")  # noqa: S608 - the user's query

    def find_columns(self) -> tuple[Column, ...]:
        """Return the columns in which the results are stored. Raise RejectError if the lake cannot store one."""
        return find_storable_columns(self.run(f"{self.select(())} LIMIT 0").schema, self._table)

    def limit_part_rows(self, rows_max: int) -> int:
        """Return `rows_max`, or fewer if the input rows have large arrays or bytes, or many columns of `wide`."""
        if wide_columns := self.plan.readings:
            rows_max = min(rows_max, _PART_WIDE_VALUES // len(wide_columns))
        for table in self.plan.tables:
            rows_max = limit_rows_by_bytes(self.snapshot, table, rows_max, _PART_BYTES)
        return rows_max

    def find_last_dependent(self, retentions: Mapping[str, Retention], now_us: int) -> int:
        """Return the end of the results whose neighboring rows retention may have deleted."""
        expired = {table: clip_region(EVERYTHING, end=retention.cutoff) for table, retention in retentions.items()}
        end = max((span.end for span in self.find_affected(lambda table: expired.get(table, ()))), default=BEFORE_ALL)
        return end if end < AFTER_ALL else now_us

    def select_carry(self, source: Source, before: int) -> str:
        """Return a SELECT of the rows of `source` before a time that are neighbors of later rows."""
        last_rows = " UNION ".join(
            f"({self._search(scan, step).select_last_rows(before)})"
            for scan in self.plan.scans
            for step in scan.neighbors
            if scan.source.name == source.name
        )

        same = f"last_rows.time = input.{quote_identifier(source.time or '')}"
        if source.device is not None:
            same += (
                f" AND coalesce(last_rows.device = input.{quote_identifier(source.device)}, last_rows.device IS NULL)"
            )
        return self.bind(
            f"FROM {quote_identifier(source.input_name)} input SEMI JOIN ({last_rows}) last_rows ON {same}"
        )

    def _select_rows(self, source: Source, region: Region) -> str:
        carried = self.carried.get(source.name)
        rows = source.select
        if carried is not None:
            start = max(self._keep_from.get(table, BEFORE_ALL) for table in source.tables)
            rows = f"FROM ({rows}) WHERE {span_condition(Span(start, AFTER_ALL), source.time, None)}"
            rows += f" UNION ALL BY NAME FROM {quote_identifier(carried.name)}"
            rows += f" WHERE {span_condition(Span(BEFORE_ALL, start), source.time, None)}"
        if source.time is None:
            return f"FROM ({rows}) WHERE {region_condition(region, None, source.device)}"
        # DuckDB skips files for a simple range, but not for several ranges joined by OR.
        return " UNION ALL ".join(source.restrict(rows, span) for span in region) or f"FROM ({rows}) WHERE false"

    def _map_change(self, scan: Scan, span: Span) -> Span:
        if scan.source.children and span.devices is not None:
            devices = add_children(span.devices, scan.source.children)
            span = Span(span.start, span.end, tuple(sorted(devices)) if len(devices) <= DEVICES_MAX else None)
        span = Span(span.start - span.start % scan.source.step_us, span.end, span.devices if scan.by_device else None)
        if scan.reach is None:
            return Span(BEFORE_ALL, AFTER_ALL, span.devices)
        if any(step.before or step.gap is not None for step in scan.neighbors) and self._is_among_latest(span):
            span = Span(span.start, AFTER_ALL, span.devices)

        # A reach leads from a result to its input, so a change follows it backwards.
        change = span
        for step in reversed(scan.reach):
            if isinstance(step, Shift):
                span = span.widen(-step.high, step.lookback - step.low)
            else:
                has_only_additions = self._has_only_additions(scan.source, step, change)
                span = self._search(scan, step).find_affected(span, has_only_additions=has_only_additions)
        return span

    def _has_only_additions(self, source: Source, step: Neighbors, change: Span) -> bool:
        """Return True if the change to `source` cannot have taken a row out of the step's rows."""
        # New rows change the old ones of the minutes and of `wide`, and a merged table replaces some.
        is_plain_stream = source.is_stream and source.time == "ts" and source.tables == (source.name,)
        if not step.after or step.filtered_source != source.name or not is_plain_stream:
            return False

        # Changes before the journals begin have no bounds, and so there is nothing to search for.
        deletions = self.snapshot.deletions
        return not intersect_regions(deletions.find_changes(source.name, deletions.since), (change,))

    def _is_among_latest(self, span: Span) -> bool:
        """Return True if so few rows follow `span` that recomputing them all costs less than a search."""
        times = [self.snapshot.journal.find_latest_time(table) for table in self.plan.tables]
        return span.end + _LATEST_US >= max((time for time in times if time < AFTER_ALL), default=AFTER_ALL)

    def _map_result(self, scan: Scan, span: Span) -> Span:
        span = Span(span.start, span.end, span.devices if scan.by_device else None)
        if scan.reach is None:
            return Span(BEFORE_ALL, AFTER_ALL, span.devices)
        for step in scan.reach:
            span = (
                span.widen(step.low - step.lookback, step.high)
                if isinstance(step, Shift)
                else self._search(scan, step).find_needed(span)
            )
        return span

    def _search(self, scan: Scan, step: Neighbors) -> NeighborSearch:
        def run(sql: str) -> dict[str, Any]:
            row: dict[str, Any] = self.run(self.bind(sql)).to_pylist()[0]
            return row

        return NeighborSearch(step, scan.number, run)
