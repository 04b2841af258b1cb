"""Evaluate the invalid region of a stored table in parts: small enough for memory, and apart from ranges that fail."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from lake.derived.plan import sum_shifts
from lake.derived.result_types import cast_results
from lake.derived.slicing import Slicer
from lake.derived.sources import HAS_TIME, Source
from lake.snapshots.wide_view import select_readings
from lake.tables.row_regions import span_condition
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Region, Span, clip_region

ROWS_MAX = 1_000_000
"""About this many input rows are evaluated for one transaction, unless a single window has more."""
_QUERIES_MAX = 24
_STATISTICS_PRECISION_US = 1000.0
_BUCKET_US_MIN = 60_000_000


@dataclass(slots=True)
class Evaluation:
    """The `rows` of the regions that could be evaluated (`done`), and the spans that `failed` with `error`."""

    rows: list[pa.Table] = field(default_factory=list)
    done: list[Span] = field(default_factory=list)
    failed: list[Span] = field(default_factory=list)
    error: RejectError | None = None


def find_cuts(slicer: Slicer, region: Region, rows_max: int | None) -> list[int]:
    """Return ascending times that cut `region` into parts of about `rows_max` input rows. None means two halves."""
    scans = [scan for scan in slicer.plan.scans if scan.reach is not None]
    if not scans or not region:
        return []

    snapshot = slicer.snapshot
    if rows_max is not None:
        rows_max = slicer.limit_part_rows(rows_max)
    sizes = [sum(snapshot.rows(table) for table in scan.source.tables if table in snapshot.tables) for scan in scans]
    if rows_max is not None and max(sizes) <= rows_max:
        return []

    # The largest input decides the cost of a part, so only its rows are counted.
    scan = scans[sizes.index(max(sizes))]
    shift = sum_shifts(scan.reach or ())
    # Each part also reads the windows around it, so parts should be longer than those.
    reach_us = shift.high - shift.low + 1
    width = max(_BUCKET_US_MIN, reach_us if rows_max is None else 4 * reach_us)
    buckets = _count_rows_by_bucket(scan.source, region, width)
    size = rows_max or "(sum(n) OVER () + 1) // 2"
    parts = f"SELECT bucket, (sum(n) OVER (ORDER BY bucket DESC) - n) // ({size}) AS part FROM ({buckets})"  # noqa: S608
    sql = f"SELECT min(bucket) * {width} AS cut FROM ({parts}) GROUP BY part ORDER BY cut"  # noqa: S608

    inputs = dict.fromkeys(slicer.plan.sources, ()) | {scan.source.name: region}
    part_starts = slicer.run(slicer.bind(sql, inputs))["cut"].to_pylist()
    cuts = part_starts[1:]  # The first part begins where the region does.
    return [cut for cut in cuts if cut is not None and region[0].start < cut < region[-1].end]


def _count_rows_by_bucket(source: Source, region: Region, width_us: int) -> str:
    """Return a SELECT of each `bucket` of time, and the number `n` of its rows."""
    count = "count(*)"
    rows = quote_identifier(source.input_name)
    if source.readings:  # An exact count of `wide` would need memory for each of its rows.
        count = "approx_count_distinct(hash(device, ts))"
        conditions = [f"{HAS_TIME} AND {span_condition(span, 'ts', 'device')}" for span in region]
        rows = f"({' UNION ALL '.join(select_readings(source.readings, where) for where in conditions)})"

    bucket = f"epoch_us({quote_identifier(source.time or '')}::TIMESTAMPTZ) // {width_us}"
    return f"SELECT {bucket} AS bucket, {count} AS n FROM {rows} GROUP BY ALL"  # noqa: S608 - names are quoted


def estimate_stored_rows(slicer: Slicer, region: Region) -> float:
    """Estimate from the files' statistics how many rows the plan's tables have at the times of `region`."""
    snapshot = slicer.snapshot
    total = 0.0
    for table in {*slicer.plan.tables} & {*snapshot.tables}:
        files = snapshot.file_list(table)
        time = find_time_axis(snapshot.columns(table))
        if f"min.{time}" not in files.column_names:
            continue

        first, last = (_to_float_us(files[f"{bound}.{time}"]) for bound in ("min", "max"))
        end = pc.add(last, _STATISTICS_PRECISION_US)
        rows_per_us = pc.divide(files["num_records"], pc.subtract(end, first))
        for span in region:
            overlap_start = pc.max_element_wise(first, float(span.start))
            overlap_end = pc.min_element_wise(end, float(span.end))
            overlap_us = pc.max_element_wise(pc.subtract(overlap_end, overlap_start), 0.0)
            total += pc.sum(pc.multiply(overlap_us, rows_per_us), min_count=0).as_py()
    return total


def _to_float_us(times: pa.ChunkedArray) -> pa.ChunkedArray:
    return times.cast(pa.timestamp("us"), safe=False).cast(pa.int64()).cast(pa.float64(), safe=False)


def evaluate_parts(
    slicer: Slicer, columns: Sequence[Column], parts: Sequence[Region], has_time_left: Callable[[], bool]
) -> Evaluation:
    """Evaluate regions that do not overlap in time. One that fails is halved, so that its other results are written."""
    evaluation = Evaluation()
    pending = deque(part for part in parts if part)
    queries = 0
    while pending:
        part = pending.popleft()
        queries += 1
        try:
            evaluation.rows.append(slicer.run(cast_results(slicer.select(part), columns)))
        except RejectError as error:
            evaluation.error = error
            may_retry = queries + len(pending) < _QUERIES_MAX and has_time_left()
            if may_retry and (halves := _halve(slicer, part)):
                pending.extend(halves)
            else:
                evaluation.failed += part
        else:
            evaluation.done += part

        if evaluation.error and not has_time_left():
            evaluation.failed += [span for rest in pending for span in rest]
            break
    return evaluation


def _halve(slicer: Slicer, region: Region) -> list[Region]:
    if len(region) > 1:
        return [region[len(region) // 2 :], region[: len(region) // 2]]
    try:
        cuts = find_cuts(slicer, region, None)
    except RejectError:
        return []  # The input itself cannot be read. The caller reports the first error.
    return [clip_region(region, cut, AFTER_ALL) for cut in cuts[:1]] + [
        clip_region(region, BEFORE_ALL, cut) for cut in cuts[:1]
    ]
