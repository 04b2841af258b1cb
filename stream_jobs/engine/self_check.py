"""Check the planner against the data: recompute a range of a stored table from more input than its plan asks for.

If the answer depends on the order of the input, the query gets a warning and is not checked again. After any other
mismatch, the plan is distrusted: the table gets a full refresh, or is paused where retention would make that wrong.

Limits: a check runs at most every `INTERVAL_S`, on one thread, and checks take a hundredth of the time. One that
exceeds `_TIMEOUT_S`, `_ROWS_MAX` or `_ARRAY_BYTES_MAX` decides nothing.
"""

import logging
import math
import random
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import replace as replace_fields
from typing import Any

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import RejectError
from lake.derived.horizons import find_horizon, read_retentions
from lake.derived.merging import plan_stored_table
from lake.derived.plan import Plan
from lake.derived.result_types import cast_results
from lake.derived.slicing import Slicer, find_uncommitted_region
from lake.query.syntax.syntax_tree import walk_syntax_tree
from lake.refresh.replacement import commit_replacements
from lake.refresh.stored_tables import EngineContext
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, Progress
from lake.snapshots.saved_queries import parse_query
from lake.tables.large_values import is_list_type
from lake.tables.row_regions import format_time, region_condition
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Region, Span, clip_region, merge_spans

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 60.0
_PACE = 100
_TIMEOUT_S = 10.0
_ROWS_MAX = 50_000
_ARRAY_BYTES_MAX = 4_000_000
"""Arrays are compared as Python objects, which take about ten times their size."""
_RADIUS_US = 300_000_000
_SHUFFLES = 16
_TOLERANCE = 1e-6
_ORDER_SENSITIVE = {
    "first",
    "last",
    "any_value",
    "arbitrary",
    "list",
    "array_agg",
    "string_agg",
    "group_concat",
    "listagg",
    "approx_quantile",
    "approx_top_k",
    "reservoir_quantile",
}


class SelfCheck:
    """Checks the stored tables of one engine in turn."""

    def __init__(self, context: EngineContext) -> None:
        self._context = context
        self._random = random.Random(context.clock.time_us())
        self._due_s = context.clock.monotonic_s() + INTERVAL_S
        self._turns = 0

    def run(self, snapshot: InternalSnapshot, entries: Sequence[CatalogEntry]) -> bool:
        """Check one of the stored tables `entries` if that is due. Return True if a finding was committed."""
        clock = self._context.clock
        started_s = clock.monotonic_s()
        if started_s < self._due_s or not entries:
            return False

        rounds, index = divmod(self._turns, len(entries))
        self._turns += 1
        entry = entries[index]
        # Every other round checks the newest results.
        position = 1.0 if rounds % 2 == 0 else self._random.random()
        try:
            finding = self._check(snapshot, entry, position)
        except RejectError as error:
            _log.info("the self-check of table %s was skipped: %s", entry.name, error)
            finding = None
        finally:
            self._due_s = started_s + max(INTERVAL_S, _PACE * (clock.monotonic_s() - started_s))

        if finding is not None:
            commit_replacements(self._context.lake, {}, [snapshot.progress.update_progress(entry.name, finding)])
        return finding is not None

    def _check(self, snapshot: InternalSnapshot, entry: CatalogEntry, position: float) -> Progress | None:
        """Return the progress with a finding, or None. `position` is from 0 for the oldest results to 1."""
        progress = snapshot.progress.read_progress(entry.name)
        is_ahead = snapshot.progress.get_transaction(entry.name + REFRESH) > snapshot.transaction
        if progress is None or progress.error or not progress.columns or is_ahead or entry not in snapshot.catalog:
            return None  # The snapshot has no finished refresh of this definition.

        plan = plan_stored_table(snapshot, entry, progress)
        if plan.full_refresh_reason or progress.definition != plan.fingerprint:
            return None  # The stored rows do not come from an incremental plan of this query.
        if progress.order_dependent == plan.fingerprint or entry.name not in snapshot.tables:
            return None  # A difference would prove nothing, or there are no rows to compare.

        comparison = _Comparison(self._context, snapshot, entry.name, plan, progress)
        region = comparison.choose_region(position)
        return comparison.judge(region) if region else None


class _Comparison:
    """Compares the stored rows of one table with a recomputation, in one snapshot."""

    def __init__(
        self, context: EngineContext, snapshot: InternalSnapshot, table: str, plan: Plan, progress: Progress
    ) -> None:
        self._context = context
        self._snapshot = snapshot
        self._table = table
        self._plan = plan
        self._progress = progress
        self._limits = replace_fields(context.limits, timeout_s=_TIMEOUT_S, threads=1)
        self._slicer = Slicer(snapshot, table, plan, progress, self._limits)
        self._columns = [column for column in snapshot.stored_columns(table) if column.name in progress.columns]

    def choose_region(self, position: float) -> Region:
        """Return a short range of valid results around a stored row."""
        valid = self._find_valid()
        first, last = self._find_stored_times(valid)
        if first is None or last is None:
            last = self._context.clock.time_us()
        elif position < 1:
            last = self._find_stored_times(clip_region(valid, end=first + int(position * (last - first)) + 1))[1] or 0
        return clip_region(valid, last - _RADIUS_US, last + _RADIUS_US)

    def judge(self, region: Region) -> Progress | None:
        """Return the progress with a finding about `region`, or None."""
        plan = self._plan
        progress = self._progress
        inputs = {name: _widen(needed) for name, needed in self._slicer.find_needed(region).items()}
        where = self._slicer.build_result_condition(region)
        stored = self._read(f"FROM {quote_identifier(self._table)} WHERE {where}")
        expected = self._read(self._slicer.select(region, inputs))
        is_equal = _are_close(stored, expected)

        # The stored rows may stem from any order, so a mismatch is put down to the plan only after many have agreed.
        orders = ["ALL DESC", "ALL"]
        if not is_equal:
            orders += [f"hash(edgewater_row, {seed})" for seed in range(_SHUFFLES)]
        reordered = (self._read(self._reorder(order).select(region, inputs)) for order in orders)
        is_explained_by_query = not is_equal and _picks_by_order(self._table, plan)
        if is_explained_by_query or not all(_are_close(expected, rows) for rows in reordered):
            _log.warning("the results of table %s depend on the order in which rows are read", self._table)
            return replace(progress, order_dependent=plan.fingerprint)

        if is_equal:
            return None
        times = f"from {format_time(region[0].start)} to {format_time(region[-1].end)}"
        failure = f"the self-check found wrong results {times}, so incremental refresh is off; please report this query"
        _log.error("table %s: %s", self._table, failure)
        return replace(progress, check_failure=failure, distrusted=plan.fingerprint)

    def _find_valid(self) -> Region:
        """Return the times at which the stored rows must equal a recomputation."""
        snapshot = self._snapshot
        plan = self._plan
        progress = self._progress
        now_us = self._context.clock.time_us()
        retentions = read_retentions(snapshot.progress, [self._table, *plan.tables], self._context.retention_s)
        cutoffs = {}
        for table, retention in retentions.items():
            expired_us = BEFORE_ALL if retention.age_s is None else now_us - retention.age_s * 1_000_000
            cutoffs[table] = max(retention.cutoff, expired_us)

        if self._table in cutoffs and find_time_axis(snapshot.stored_columns(self._table)) != plan.time:
            return ()  # Retention deletes its rows by another column.
        input_horizon = find_horizon(plan, cutoffs)
        if any(scan.neighbors for scan in plan.scans) and (progress.incomplete or input_horizon > progress.horizon):
            return ()  # The neighbor of a result at any later time may be gone.

        changed = self._slicer.find_affected(
            lambda table: (
                *snapshot.journal.find_changes(table, progress.processed),
                *find_uncommitted_region(snapshot, table),
            )
        )
        unsure = merge_spans(
            (*progress.invalid, *progress.failed, *progress.provisional, *progress.incomplete, *changed)
        )

        # The valid times are the gaps between those spans.
        starts = [BEFORE_ALL, *(span.end for span in unsure)]
        ends = [*(span.start for span in unsure), AFTER_ALL]
        first = max(progress.horizon, input_horizon, cutoffs.get(self._table, BEFORE_ALL))
        return clip_region(tuple(map(Span, starts, ends, strict=True)), first)

    def _find_stored_times(self, region: Region) -> tuple[int | None, int | None]:
        time = quote_identifier(self._plan.time or "")
        sql = f"""SELECT epoch_us(min({time})::TIMESTAMPTZ) AS first, epoch_us(max({time})::TIMESTAMPTZ) AS last
            FROM {quote_identifier(self._table)} WHERE {region_condition(region, self._plan.time, None)}"""  # noqa: S608
        row = self._snapshot.query_with([], sql, [self._table], self._limits).arrow().to_pylist()[0]
        return row["first"], row["last"]

    def _reorder(self, order: str) -> Slicer:
        """Return a slicer that reads the rows of every source in this order."""
        scans = []
        for scan in self._plan.scans:
            select = f"FROM ({scan.source.select}) edgewater_row ORDER BY {order}"
            source = replace_fields(scan.source, select=select)
            scans.append(replace_fields(scan, source=source))

        plan = replace_fields(self._plan, scans=tuple(scans))
        return Slicer(self._snapshot, self._table, plan, self._progress, self._limits)

    def _read(self, select: str) -> pa.Table:
        sql = f"{cast_results(select, self._columns)} LIMIT {_ROWS_MAX + 1}"
        reads = [self._table, *self._plan.reads]
        limits = replace_fields(self._limits, timezone=self._plan.timezone)
        rows = self._snapshot.query_with([*self._slicer.carried.values()], sql, reads, limits).arrow()
        if rows.num_rows > _ROWS_MAX:
            raise RejectError(f"the range has more than {_ROWS_MAX} results")

        array_bytes = sum(column.nbytes for column in rows.columns if is_list_type(column.type))
        if array_bytes > _ARRAY_BYTES_MAX:
            raise RejectError(f"the range has more than {_ARRAY_BYTES_MAX} bytes of arrays")
        return rows


def _widen(region: Region) -> Region:
    """Return four times the time of each span, for all devices."""
    spans = []
    for span in region:
        margin = 3 * (span.end - span.start) // 2
        spans.append(Span(span.start, span.end).widen(-margin, margin))
    return merge_spans(spans)


def _picks_by_order(table: str, plan: Plan) -> bool:
    """Return True if the query has an aggregate such as `first()` without ORDER BY. Most orders may agree on it."""
    return any(
        node.get("class") == "FUNCTION"
        and node["function_name"] in _ORDER_SENSITIVE
        and not node["order_bys"]["orders"]
        for node in walk_syntax_tree(parse_query(table, plan.sql))
    )


def _are_close(first: pa.Table, second: pa.Table) -> bool:
    """Return True if two tables with the same columns have the same rows, apart from their order and from rounding."""
    if first.num_rows != second.num_rows:
        return False
    rows = _count_rows(first)
    others = _count_rows(second)
    unmatched: defaultdict[tuple[Any, ...], list[tuple[float, ...]]] = defaultdict(list)
    for exact, numbers in sorted((others - rows).elements(), key=lambda row: row[1], reverse=True):
        unmatched[exact].append(numbers)

    for exact, numbers in sorted((rows - others).elements(), key=lambda row: row[1]):
        candidates = unmatched[exact]
        for index in reversed(range(len(candidates))):
            pairs = zip(numbers, candidates[index], strict=True)
            if all(math.isclose(a, b, rel_tol=_TOLERANCE, abs_tol=_TOLERANCE) for a, b in pairs):
                del candidates[index]
                break
        else:
            return False
    return True


def _count_rows(table: pa.Table) -> Counter[tuple[tuple[Any, ...], tuple[float, ...]]]:
    """Count the rows, each as the values that must be equal and the finite floats that must be close."""
    # Python's datetime does not hold every timestamp.
    columns = [
        column.cast(f"int{column.type.bit_width}") if pa.types.is_temporal(column.type) else column
        for column in table.columns
    ]
    counts: Counter[tuple[tuple[Any, ...], tuple[float, ...]]] = Counter()
    for row in zip(*(column.to_pylist() for column in columns), strict=True):
        numbers: list[float] = []
        exact = _extract_floats(row, numbers)
        counts[exact, tuple(numbers)] += 1
    return counts


def _extract_floats(values: Sequence[Any], numbers: list[float]) -> tuple[Any, ...]:
    """Append the finite floats of a row or an array to `numbers`, and return its values with a stand-in for each."""
    exact: list[Any] = []
    for value in values:
        if isinstance(value, list):
            exact.append(_extract_floats(value, numbers))
        elif not isinstance(value, float):
            exact.append(value)
        elif math.isfinite(value):
            numbers.append(value)
            exact.append("finite")
        else:
            exact.append(repr(value))  # NaN would not equal itself.
    return tuple(exact)
