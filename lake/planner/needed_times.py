"""Follow a statement's bounds on times through views and stored tables, down to the tables that have the rows.

The planner of stored tables knows on which input rows a range of results depends (see `derived/plan.py`). A table that
is read in several places needs the times of all of them.

Guarantees: without the rows outside its span, no table changes the statement's result. Where a result depends on rows
that can be any time away, as with a running total, `lag()` or a sample, the table is needed whole.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import reduce
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater.protocol.streams import PARTIALS_SUFFIX, READINGS, READINGS_TEXT
from lake.derived.plan import DAY_US, Plan, Scan, Shift, sum_shifts
from lake.derived.planner import list_views, plan_query
from lake.derived.sources import Source, describe_source, describe_table
from lake.derived.time_expressions import CLOCK_CHANGE_MARGIN_US, ZONE_MARGIN_US
from lake.query.relations import Relation
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.syntax_tree import format_query
from lake.query.syntax.time_conditions import Comparison, Condition, TableRead
from lake.snapshots.merged_table import MergedTable, name_stored_rows
from lake.snapshots.saved_queries import parse_query
from lake.snapshots.wide_view import WIDE
from lake.tables.minute_view import MINUTES
from lake.tables.schema import HOURS, STORED_HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import EVERYTHING, Span
from lake.views.latest_view import LATEST

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

(_ALL_TIMES,) = EVERYTHING
_OTHER_ZONE = Shift(-ZONE_MARGIN_US, ZONE_MARGIN_US)


class NeededTimes:
    """Finds the span of time that a statement needs of each of its `relations`, if its reader is in `timezone`.

    The methods raise RejectError if the tables that the statement reads cannot be determined.
    """

    def __init__(
        self, snapshot: InternalSnapshot, relations: Sequence[Relation], merged: Iterable[MergedTable], timezone: str
    ) -> None:
        self._snapshot = snapshot
        self._relations = {relation.name: relation for relation in relations}
        self._merged = {table.entry.name: table for table in merged}
        self._zones = {timezone, *(relation.timezone for relation in relations)} - {"UTC"}
        self._views = list_views(snapshot)
        if LATEST not in snapshot.saved_queries:
            self._views.pop(LATEST, None)  # Queries read it from summaries, and not from the tables.
        self._plans: dict[str, Plan] = {}
        self._spans: dict[str, Span] = {}

    def is_bounding(self, comparison: Comparison) -> bool:
        """Return True if the compared value bounds the time of some table."""
        return any(scan.reach is not None and not scan.neighbors for scan in self._plan(comparison.select).scans)

    def find_spans(self, reads: Iterable[TableRead], bounds: Mapping[str, Span]) -> dict[str, Span]:
        """Return the span of the time axis of each table that is not needed whole, by the name of its relation.

        `bounds` has the times between which each `Comparison.bound` lies, as far as they are known.
        """
        for read in reads:
            comparison = next(read.condition.list_comparisons(), None)
            plan = self._plan(comparison.select if comparison else f"FROM {quote_identifier(read.table)}")
            for scan in plan.scans:
                self._require(scan.source, self._apply_condition(read.condition, scan.number, bounds))

        if HOURS in self._views and HOURS not in self._snapshot.saved_queries and MINUTES in self._spans:
            # Plans compute the hours from the minutes, and the stored hours stand in for those.
            self._add_span(STORED_HOURS, self._spans[MINUTES])
        return {name: span for name, span in self._spans.items() if span != _ALL_TIMES}

    def _plan(self, select: str) -> Plan:
        if select not in self._plans:
            plan = plan_query("query", select, self._views, self._describe)
            is_sampled = "SAMPLE" in analyze_query(plan.sql).nondeterminism
            self._plans[select] = plan.without_reach("it takes a sample") if is_sampled else plan
        return self._plans[select]

    def _describe(self, name: str) -> Source:
        """Return a source with the columns that this statement sees. Unlike a job, it needs no versions."""
        relation = self._relations.get(name.removesuffix(PARTIALS_SUFFIX))
        if self._is_wide_view(name):
            # A job may see other columns than the statement, so only the first two are certain.
            if relation is None or any(other.startswith(f"{WIDE} of ") for other in self._relations):
                return Source(name, ("device", "ts"), "", (), "ts", is_missing=True)
            return Source(name, tuple(column.name for column in relation.columns), "", (), "ts")
        if relation is None:
            raise RejectError(f"{name} is not a table or view of the lake")

        merged = self._merged.get(name)
        if merged is not None and merged.recomputed:
            return describe_table(name, merged.columns)
        if merged is not None:
            return describe_source(self._snapshot, name)
        if relation.select is None:
            return describe_table(name, relation.columns)
        return Source(name, (), "", (), is_missing=True)

    def _is_wide_view(self, name: str) -> bool:
        return name == WIDE and name not in self._snapshot.tables and name not in self._merged

    def _apply_condition(self, condition: Condition, scan_number: int, bounds: Mapping[str, Span]) -> Span:
        """Return the times of a scan on which the rows that meet `condition` depend."""
        if isinstance(condition, Comparison):
            bound = bounds.get(condition.bound, _ALL_TIMES)
            start = bound.start if condition.is_lower else _ALL_TIMES.start
            end = bound.end if condition.is_upper else _ALL_TIMES.end
            return self._follow_reach(self._plan(condition.select).scans[scan_number], Span(start, end))

        spans = [self._apply_condition(part, scan_number, bounds) for part in condition.parts]
        return reduce(_cover if condition.is_any else _intersect, spans) if spans else _ALL_TIMES

    def _follow_reach(self, scan: Scan, results: Span) -> Span:
        if scan.reach is None or scan.neighbors:
            return _ALL_TIMES

        # The plan is for UTC. A time without a zone is off by the zone's offset, and a local day can be longer.
        conversions = len(self._zones) * (1 + scan.reach.count(_OTHER_ZONE))
        margin_us = conversions * ZONE_MARGIN_US + (len(scan.reach) * CLOCK_CHANGE_MARGIN_US if self._zones else 0)
        if _may_bucket_date(scan):
            margin_us += len(scan.reach) * DAY_US

        shift = sum_shifts(scan.reach)
        lookback_us = sum(step.lookback for step in scan.reach if isinstance(step, Shift))
        return results.widen(shift.low - lookback_us - margin_us, shift.high + margin_us)

    def _require(self, source: Source, span: Span) -> None:
        """Note that the statement needs the rows of `source` in `span`, and those from which they are computed."""
        name = source.name.removesuffix(PARTIALS_SUFFIX)
        if self._is_wide_view(name):
            self._add_span(READINGS, span)
            self._add_span(READINGS_TEXT, span)
        elif name in self._merged:
            self._require_stored_table(self._merged[name], source.time, span)
        elif self._relations[name].select is None:
            self._add_span(name, span)
        else:
            self._require_whole(self._relations[name])

    def _require_stored_table(self, table: MergedTable, time: str | None, span: Span) -> None:
        stored = self._relations.get(name_stored_rows(table.entry.name))
        if stored is not None:
            self._add_span(stored.name, span if find_time_axis(stored.columns) == time else _ALL_TIMES)
        if not table.recomputed:
            return

        column = "1" if time is None else quote_identifier(time)
        plan = self._plan(f"SELECT {column} FROM ({_to_subquery(table.entry.query)})")  # noqa: S608 - the job's query
        for scan in plan.scans:
            # Such a plan fails for a row that lacks its partner, even if that row is outside the span.
            self._require(scan.source, _ALL_TIMES if plan.unguarded_sql else self._follow_reach(scan, span))

    def _require_whole(self, relation: Relation) -> None:
        """Note that all rows of a relation are needed, and of each earlier one that its SELECT names."""
        self._add_span(relation.name, _ALL_TIMES)
        for name, other in self._relations.items():
            if other is relation:
                break
            if re.search(rf"\b{re.escape(name)}({PARTIALS_SUFFIX})?\b", relation.select or "", re.IGNORECASE):
                self._require_whole(other)

    def _add_span(self, name: str, span: Span) -> None:
        self._spans[name] = _cover(self._spans.get(name, span), span)


def _to_subquery(query: str) -> str:
    """Return a job's query without its comments and its semicolon."""
    return format_query(parse_query("query", query)["statements"][0]["node"])


def _may_bucket_date(scan: Scan) -> bool:
    """Return True if `time_bucket()` may be given a date. It then rounds its result down to a date as well."""
    windows = [step.window for step in scan.reach or () if isinstance(step, Shift) and step.window]
    types = dict(zip(scan.source.columns, scan.source.types, strict=False))
    return DAY_US in windows[1:] or (bool(windows) and types.get(scan.source.time or "") == "date")


def _cover(first: Span, second: Span) -> Span:
    return Span(min(first.start, second.start), max(first.end, second.end))


def _intersect(first: Span, second: Span) -> Span:
    return Span(max(first.start, second.start), min(first.end, second.end))
