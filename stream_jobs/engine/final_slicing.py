"""Evaluate ranges of a final table's windows, each from the rows that the log had received when it closed."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any

import pyarrow as pa

from edgewater.protocol.streams import UNSET_CLOCK
from lake.derived import evaluation
from lake.derived.failing_rows import FailedQuery, FailingRowFinder
from lake.derived.plan import Scan, Shift, sum_shifts
from lake.derived.result_types import cast_results, find_storable_columns
from lake.derived.slicing import Slicer
from lake.derived.sources import Source
from lake.query.engine import QueryLimits
from lake.query.errors import QueryValueError
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import Progress, Retention
from lake.snapshots.wide_view import wide_sql
from lake.tables.row_regions import span_condition, time_literal
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Span
from stream_jobs.jobs.final_plans import FinalPlan
from stream_jobs.jobs.source_gaps import Gap, build_arrival_sql

_HAS_TIME = f"{UNSET_CLOCK} IS NULL AND ts IS NOT NULL"


class FinalSlicer:
    """Evaluates the final table `table` in one snapshot. A range of windows includes its `start`, but not its `end`.

    `is_overtaken` is true if retention has deleted rows that an ASOF join still needed. They may lie between the
    carried rows and the remaining ones, so the carried rows are then ignored.

    All methods raise RejectError if a query fails or exceeds `limits`.
    """

    def __init__(
        self,
        snapshot: InternalSnapshot,
        table: str,
        final: FinalPlan,
        final_s: float,
        progress: Progress,
        retentions: Mapping[str, Retention],
        limits: QueryLimits,
        gaps: Sequence[Gap] = (),
    ) -> None:
        self.final = final
        self.is_overtaken = any(
            retentions[name].cutoff > progress.keep_from.get(name, AFTER_ALL)
            for scan in final.plan.scans
            if scan.neighbors
            for name in retentions.keys() & {*scan.source.tables}
        )
        self._retentions = retentions
        self._snapshot = snapshot
        self._table = table
        self._final_s = final_s
        self._progress = progress
        self._limits = replace(limits, timezone=final.plan.timezone)
        self._gaps = gaps

    def find_size_cuts(self, start: int, end: int) -> list[int]:
        """Return the windows that cut a range into parts for one transaction each."""
        plan = replace(self.final.plan, scans=(self.final.driving,))
        slicer = Slicer(self._snapshot, self._table, plan, self._progress, self._limits)
        return evaluation.find_cuts(slicer, (Span(start, end),), evaluation.ROWS_MAX)

    def find_arrival_cuts(self, start: int, end: int, count: int) -> list[int]:
        """Return the first `count` times at which a range must be cut, so that the windows of a part can share a query.

        A cut follows a window that a joined row would change, if that row arrived before the next window closed.
        """
        if not self.final.joined:
            return []

        driving = self.final.driving
        needed = Span(start, end).widen(*_get_bounds(driving))
        rows = f"{self._select_counted(start, end)} AND {span_condition(needed, 'ts', None)}"
        windows = " UNION ".join(
            f"SELECT DISTINCT {self.final.window.of('ts')} AS start FROM {quote_identifier(table)} WHERE {rows}"  # noqa: S608
            for table in driving.source.tables
        )

        arrivals = " UNION ALL ".join(
            self._select_arrivals(scan, table, start, end) for scan in self.final.joined for table in scan.source.tables
        )
        sql = f"""SELECT DISTINCT epoch_us(windows.start) + 1 AS cut
            FROM ({arrivals}) arrivals ASOF JOIN ({windows}) windows ON windows.start < arrivals.first_seen
            WHERE epoch_us(windows.start) >= arrivals.first_affected ORDER BY cut LIMIT {count}"""  # noqa: S608
        cuts: list[int] = self._snapshot.query_with([], sql, self.final.plan.reads, self._limits).arrow()[0].to_pylist()
        return cuts

    def find_used_windows(self, start: int, end: int) -> Span | None:
        """Return the shortest range with all windows of a range for which rows count, or None if there are none."""
        window = self.final.window.of("ts")
        needed = Span(start, end).widen(*_get_bounds(self.final.driving))
        rows = f"{self._select_counted(start, end)} AND {span_condition(needed, 'ts', None)}"
        windows = " UNION ALL ".join(
            f"SELECT epoch_us({window}) AS start FROM {quote_identifier(table)} WHERE {rows}"  # noqa: S608
            for table in self.final.driving.source.tables
        )

        sql = f"SELECT min(start), max(start) FROM ({windows})"  # noqa: S608
        bounds = self._snapshot.query_with([], sql, self.final.plan.reads, self._limits).arrow()
        first, last = (values[0].as_py() for values in bounds.columns)
        return None if first is None else Span(first, last + 1)

    def find_last_dependent(self, now_us: int) -> int:
        """Return the end of the windows whose joined rows retention may have deleted."""
        slicer = Slicer(self._snapshot, self._table, self.final.plan, self._progress, self._limits, carry={})
        return slicer.find_last_dependent(self._retentions, now_us)

    def compute(self, start: int, end: int, *, failing_rows: FailingRowFinder) -> pa.Table:
        """Return the results of a range that has no arrival cut. An error that a value causes names its device."""
        slicer = self._slice(start, end)
        region = (Span(start, end),)
        sql = cast_results(slicer.plan.sql, self._columns)
        try:
            return slicer.run(slicer.bind(sql, slicer.find_needed(region)))
        except QueryValueError as error:
            raise QueryValueError(failing_rows.explain(FailedQuery(slicer, sql, region, error))) from error

    def find_carry(self, horizon: int, keep_from: Mapping[str, int]) -> dict[str, pa.Table] | None:
        """Return the rows before `keep_from` that ASOF joins still need, or None if the stored ones stay."""
        sources = {scan.source.name: scan.source for scan in self.final.plan.scans if _can_carry(scan)}.values()
        starts = {source.name: max(keep_from[table] for table in source.tables) for source in sources}
        tables = [table for source in sources for table in source.tables]
        if all(keep_from[table] == self._progress.keep_from.get(table, BEFORE_ALL) for table in tables):
            return None

        slicer = self._slice(horizon, horizon + 1)
        carry = {}
        for source in sources:
            start = starts[source.name]
            if start > BEFORE_ALL:
                carry[source.name] = slicer.run(slicer.select_carry(source, start))
        return carry

    @cached_property
    def _columns(self) -> tuple[Column, ...]:
        slicer = Slicer(self._snapshot, self._table, self.final.plan, self._progress, self._limits)
        select = slicer.bind(slicer.plan.sql, slicer.find_needed(()))
        return find_storable_columns(slicer.run(f"{select} LIMIT 0").schema, self._table)

    def _slice(self, start: int, end: int) -> Slicer:
        """Return a slicer whose streams have only the rows that count for a range."""
        conditions = {
            scan.source.name: f"(received_at IS NULL OR {self._select_first_seen(scan, start)} < {time_literal(end)})"
            for scan in self.final.joined
        }
        conditions[self.final.driving.source.name] = self._select_counted(start, end)

        scans = []
        for scan in self.final.plan.scans:
            condition = conditions.get(scan.source.name)
            if condition is None:
                scans.append(scan)
            else:
                scans.append(replace(scan, source=self._filter(scan.source, condition)))

        plan = replace(self.final.plan, scans=tuple(scans))
        carry: dict[str, Any] | None = {} if self.is_overtaken else None
        return Slicer(self._snapshot, self._table, plan, self._progress, self._limits, carry)

    def _filter(self, source: Source, condition: str) -> Source:
        if len(source.tables) == 1:
            return replace(source, select=f"FROM ({source.select}) WHERE {condition}")
        # The view has no arrival times, but the tables under it have.
        tables = ", ".join(
            f"{table} AS NOT MATERIALIZED (FROM main.{table} WHERE {_HAS_TIME} AND {condition})"
            for table in source.tables
        )
        return replace(source, select=f"WITH {tables} {wide_sql(source.readings)}")

    def _select_counted(self, start: int, end: int) -> str:
        """Return SQL that is true for the rows of the driving stream that count for a range."""
        window = self.final.window
        is_on_time = window.is_on_time(self._final_s, self._select_arrival(self.final.driving, start))
        condition = f"{_HAS_TIME} AND {is_on_time} AND {window.of('ts')} < {time_literal(end)}"
        if start > BEFORE_ALL:
            condition += f" AND {window.of('ts')} >= {time_literal(start)}"
        return condition

    def _select_arrival(self, scan: Scan, start: int) -> str:
        """Return SQL for when a row counts as received. One from before the window `start` is on time in any case."""
        first_us = start + _get_bounds(self.final.driving)[0]
        gaps = [gap for gap in self._gaps if gap.end_us >= first_us]
        return build_arrival_sql(self._snapshot.catalog, scan.source, gaps)

    def _select_first_seen(self, scan: Scan, start: int) -> str:
        """Return SQL for the first window from `start` on that a row of a joined stream counts for."""
        return self.final.window.first_open(self._select_arrival(scan, start), self._final_s)

    def _select_arrivals(self, scan: Scan, table: str, start: int, end: int) -> str:
        """Return a SELECT of the windows at which rows of a joined stream appear, and the first that they affect."""
        is_bounded = scan.reach is not None and all(not step.after and step.gap is None for step in scan.neighbors)
        first_affected = f"epoch_us(min(ts)) - {_get_bounds(scan)[1]}" if is_bounded else BEFORE_ALL
        # Only a bound on the column itself lets DuckDB skip files.
        received_us = start + _get_bounds(self.final.driving)[0]
        recent = f"received_at >= {time_literal(received_us)}" if received_us > BEFORE_ALL else "true"
        first_seen = self._select_first_seen(scan, start)
        return f"""SELECT {first_seen} AS first_seen, {first_affected} AS first_affected
            FROM {quote_identifier(table)} WHERE {_HAS_TIME} AND {recent} AND {first_seen} < {time_literal(end)}
            GROUP BY 1"""  # noqa: S608


def _get_bounds(scan: Scan) -> tuple[int, int]:
    shift = sum_shifts(scan.reach or ())
    return shift.low, shift.high


def _can_carry(scan: Scan) -> bool:
    """Return True if the scan's neighbors are plain earlier rows of its source."""
    if len(scan.neighbors) != 1 or isinstance((scan.reach or ())[-1], Shift):
        return False
    return scan.neighbors[0].gap is None and not scan.neighbors[0].after
