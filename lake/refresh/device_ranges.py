"""Divide a large part of a refresh into ranges of devices, so that other work can run between them.

The rows of each range are committed by themselves, while the table's progress stays as it was before the first. So
readers and retention treat the whole part as pending until its last range is committed, and rows that change in the
meantime are pending afterwards.

Guarantees: whatever the sample is, each device is in exactly one range. The position within a part is kept only in
memory. After a crash the part starts again, and the ranges that were stored already need no writes.

Limits: the sample takes one more pass over the part's times. One device is never divided.
"""

from itertools import pairwise

import msgspec

from lake.derived.slicing import Slicer
from lake.query.engine import run_query
from lake.query.raw_rows import raw_rows_source
from lake.tables.row_regions import span_condition
from lake.tables.sql_quoting import quote_literal
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import Region

RANGE_ROWS_MAX = 20_000_000
"""As many as a merge reads. A range reads a row group of each file, so smaller ones would waste most of their reads."""
_SAMPLES_PER_RANGE = 256
_VECTOR_ROWS = 2048


class Part(msgspec.Struct, frozen=True):
    """What is left of the invalid results from `cut` on, and of the failed ones.

    Attributes:
        regions: Their times, without those that have `failed` with `error` in an earlier range.
        device_ranges: A condition for each remaining range. Without any, all devices are computed at once.
        transaction: The last one that had advanced the table's progress when the previous range was stored.
    """

    cut: int
    regions: tuple[Region, ...]
    device_ranges: tuple[str, ...] = ()
    failed: Region = ()
    error: str = ""
    transaction: int = 0


def find_device_ranges(slicer: Slicer, region: Region) -> tuple[str, ...]:
    """Return conditions on `device` that each select about `RANGE_ROWS_MAX` input rows, or none if one would do.

    The plan must have one source, and a result must depend only on rows of its own device.
    """
    snapshot = slicer.snapshot
    (source,) = slicer.plan.sources.values()
    table = snapshot.get_source(source.tables[0])
    if not region or snapshot.rows(table) <= RANGE_ROWS_MAX:
        return ()

    relation = snapshot.relation(table)
    time = find_time_axis(relation.columns)
    devices = " UNION ALL ".join(
        f"SELECT device FROM {raw_rows_source(relation)} WHERE {span_condition(span, time, 'device')}"  # noqa: S608 - quoted
        for span in region
    )
    # Choosing among whole vectors first halves the cost of the sample.
    vector_share = min(1.0, _SAMPLES_PER_RANGE * _VECTOR_ROWS / RANGE_ROWS_MAX)
    samples_per_range = min(_SAMPLES_PER_RANGE, RANGE_ROWS_MAX)
    row_share = samples_per_range / (RANGE_ROWS_MAX * vector_share)
    vectors = f"FROM ({devices}) USING SAMPLE {100 * vector_share:.9f} PERCENT (system, 1)"
    sql = f"""FROM ({vectors}) WHERE NOT contains(device, chr(0))
        USING SAMPLE {100 * row_share:.9f} PERCENT (bernoulli, 1)"""
    sample = sorted(run_query([relation], sql, None, slicer.limits).arrow()["device"].to_pylist())

    bounds = [*map(quote_literal, dict.fromkeys(sample[samples_per_range::samples_per_range]))]
    if not bounds:
        return ()
    inner = [f"device >= {low} AND device < {high}" for low, high in pairwise(bounds)]
    return f"(device < {bounds[0]} OR device IS NULL)", *inner, f"device >= {bounds[-1]}"
