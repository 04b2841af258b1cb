"""Keep `readings_1m` equal to `readings` when either loses a file, and use the minutes to name the affected devices.

Each function takes a snapshot without the lost files. As with any deletion, minutes before the retention cutoff of
`readings` are not changed, because their readings may have expired.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain

import pyarrow as pa

from edgewater.protocol.streams import READINGS
from lake.query.raw_rows import rechunk_batches
from lake.repair.losses import Loss
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import BYTES_MAX, ROWS_MAX, get_filterable_columns, plan_deletion
from lake.tables.aggregate import partials_from
from lake.tables.minute_view import MINUTE_US, MINUTES
from lake.tables.row_regions import region_condition, span_condition
from lake.tables.schema import conform_rows
from lake.tables.sql_quoting import quote_literal
from lake.tables.staging import Removal
from lake.transaction_log.regions import BEFORE_ALL, Region, Span, merge_spans
from lake.user_transactions.minute_rollup import read_readings_cutoff

_RANGES_MAX = 32
"""More losses are merged into this many ranges of time, for all devices, because a condition has a maximum length."""


def has_stored_minutes(snapshot: InternalSnapshot) -> bool:
    return MINUTES in snapshot.tables and not snapshot.minutes_are_view


def _find_minutes(snapshot: InternalSnapshot, loss: Loss) -> Span:
    """Return the whole minutes that a loss touches, from the retention cutoff on."""
    cutoff_us = read_readings_cutoff(snapshot) or BEFORE_ALL
    start = max(loss.times.start - loss.times.start % MINUTE_US, cutoff_us + -cutoff_us % MINUTE_US)
    return Span(start, loss.times.end + -loss.times.end % MINUTE_US)


def _find_region(snapshot: InternalSnapshot, losses: Sequence[Loss]) -> Region:
    spans = [_find_minutes(snapshot, loss) for loss in losses]
    return merge_spans((span.clamp() for span in spans if span.start < span.end), _RANGES_MAX)


def build_minute_condition(snapshot: InternalSnapshot, losses: Sequence[Loss], time_column: str) -> str:
    """Return SQL for the rows in the whole minutes that `losses` touch, from the retention cutoff on."""
    if len(losses) > _RANGES_MAX:
        return region_condition(_find_region(snapshot, losses), time_column, None)

    conditions = set()
    for loss in losses:
        condition = span_condition(_find_minutes(snapshot, loss), time_column, None)
        if loss.first_device is not None and loss.last_device is not None:
            condition += f" AND device BETWEEN {quote_literal(loss.first_device)} AND {quote_literal(loss.last_device)}"
        conditions.add(f"({condition})")
    return " OR ".join(sorted(conditions))


def find_lost_devices(snapshot: InternalSnapshot, loss: Loss) -> tuple[str, ...]:
    """Return the devices whose minutes count more readings than remain, if that explains exactly the lost rows."""
    if loss.table != READINGS or not has_stored_minutes(snapshot):
        return ()

    sql = f"""
        SELECT device, sum(n) AS missing FROM (
            SELECT device, count + nan_count AS n FROM {MINUTES}_partials
            WHERE {build_minute_condition(snapshot, [loss], "minute")}
            UNION ALL
            SELECT device, -count(value) FROM {READINGS}
            WHERE {build_minute_condition(snapshot, [loss], "ts")} GROUP BY device
        ) WHERE device IS NOT NULL GROUP BY device HAVING missing > 0 ORDER BY device"""  # noqa: S608 - quoted
    shortfalls = snapshot.query(sql).dicts()
    if sum(row["missing"] for row in shortfalls) != loss.row_count:
        return ()
    return tuple(row["device"] for row in shortfalls)


def plan_minute_repair(
    snapshot: InternalSnapshot, losses: Sequence[Loss], read_recovered: Callable[[str], Iterable[pa.Table]] | None
) -> Removal | None:
    """Return the change that computes the minutes of `losses` from the remaining readings, if they have any.

    `read_recovered` yields the readings that the same transaction brings back, and that match a condition.
    """
    losses = [loss for loss in losses if loss.table in (READINGS, MINUTES)]
    region = _find_region(snapshot, losses)
    if not region or not has_stored_minutes(snapshot):
        return None

    keys = get_filterable_columns(snapshot.stored_columns(MINUTES))
    stale = parse_predicate(MINUTES, build_minute_condition(snapshot, losses, "minute"), (), keys)
    deletion = plan_deletion(snapshot, MINUTES, [stale])
    removal = Removal(()) if deletion is None else deletion.removal

    where = build_minute_condition(snapshot, losses, "ts")
    readings = chain(_read_readings(snapshot, where), read_recovered(where) if read_recovered else ())
    return Removal(removal.files, chain(removal.rest, _aggregate_readings(snapshot, readings)), region)


def _read_readings(snapshot: InternalSnapshot, where: str) -> Iterator[pa.Table]:
    sql = f'SELECT ts, device, name, value, epoch, seq, "row", unset_clock FROM {READINGS} WHERE {where}'  # noqa: S608 - quoted
    with snapshot.stream(sql) as result:
        yield from rechunk_batches(result, result.schema, ROWS_MAX, BYTES_MAX)


def _aggregate_readings(snapshot: InternalSnapshot, chunks: Iterable[pa.Table]) -> Iterator[pa.Table]:
    for readings in chunks:
        if (partials := partials_from(readings)).num_rows:
            yield conform_rows(partials, snapshot.stored_columns(MINUTES), MINUTES)
