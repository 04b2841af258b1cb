"""Decide when a stored table or a step first freezes results, so that history which is imported until then reaches it.

Nothing is frozen while no input row is about to expire. After such a row has arrived, the first freeze waits a while
longer, and retention waits with it. Otherwise retention would delete the first rows of an import while the rest is on
its way, and a partial sum would be frozen. The deadline is stored in `Progress.first_freeze_us`, and later rows do not
extend it.

Limits: once retention has deleted rows of an input, results are frozen without delay.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.protocol.time_units import us_to_datetime
from lake.compaction.retention_policy import RECEIVED_AT, find_time_column, has_unset_clock_column
from lake.derived.horizons import find_next_cutoff
from lake.query.engine import QueryLimits
from lake.snapshots.progress import Progress, Retention
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.regions import BEFORE_ALL

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_DELAY_S_MAX = 86_400
_DELAYS_PER_AGE = 8
"""Retention waits for a quarter of the age, so a job has as long again to freeze its results."""


def plan_first_freeze(
    snapshot: InternalSnapshot, progress: Progress, retentions: Mapping[str, Retention], now_us: int
) -> int | None:
    """Return the new value of `progress.first_freeze_us`."""
    stored = progress.first_freeze_us
    if progress.horizon > BEFORE_ALL:
        return stored
    if _has_deleted_rows(retentions):
        return now_us if stored is None else min(stored, now_us)

    deadlines = []
    for table, retention in retentions.items():
        if not retention.age_s:
            continue
        cutoff = find_next_cutoff(retention.age_s, now_us)
        if not has_rows_before(snapshot, table, cutoff):
            continue

        delay_us = min(_DELAY_S_MAX * 1_000_000, retention.age_s * 1_000_000 // _DELAYS_PER_AGE)
        if stored is None:
            deadlines.append(_find_last_arrival(snapshot, table, cutoff, now_us) + delay_us)
        else:
            deadlines.append(min(stored, now_us + delay_us))  # The clock may have been set back.
    return min(deadlines, default=None)


def may_freeze(progress: Progress, now_us: int) -> bool:
    """Return True if the horizon may move forward."""
    deadline_us = progress.first_freeze_us
    return progress.horizon > BEFORE_ALL or (deadline_us is not None and deadline_us <= now_us)


def may_be_premature(progress: Progress, retentions: Mapping[str, Retention]) -> bool:
    """Return True if a release up to 0.10 has set the horizon, and retention has yet to delete an input row.

    Unless results or states lie before it, such a horizon only keeps imported history out.
    """
    is_unchecked = progress.horizon > BEFORE_ALL and progress.first_freeze_us is None
    return is_unchecked and not progress.incomplete and not _has_deleted_rows(retentions)


def has_rows_before(snapshot: InternalSnapshot, table: str, cutoff: int) -> bool:
    """Return True if `table` has rows that retention would delete at `cutoff`."""
    return _query_rows_before(snapshot, table, cutoff, "true") is not None


def _has_deleted_rows(retentions: Mapping[str, Retention]) -> bool:
    return any(retention.cutoff > BEFORE_ALL for retention in retentions.values())


def _find_last_arrival(snapshot: InternalSnapshot, table: str, cutoff: int, now_us: int) -> int:
    """Return when the last row before `cutoff` was received, or `now_us` if that is unknown."""
    types = {column.name: column.type for column in snapshot.stored_columns(snapshot.get_source(table))}
    if types.get(RECEIVED_AT) != "timestamp":
        return now_us
    arrival = _query_rows_before(snapshot, table, cutoff, f"max(least(epoch_us({RECEIVED_AT}), {now_us}))")
    return now_us if arrival is None else arrival


def _query_rows_before(snapshot: InternalSnapshot, table: str, cutoff: int, expression: str) -> int | None:
    """Return the first value of `expression` over the rows before `cutoff`. Only the files that have some are read."""
    table = snapshot.get_source(table)
    columns = snapshot.stored_columns(table)
    if (time := find_time_column(columns)) is None:
        return None
    rows = snapshot.relation(table, [(time, "<", us_to_datetime(cutoff))])
    if not rows.files:
        return None

    where = f"epoch_us({quote_identifier(time)}) < {cutoff}"
    if has_unset_clock_column(columns):  # Such rows expire by the time of their receipt.
        where += f" AND ({UNSET_CLOCK} IS NULL OR coalesce(epoch_us({RECEIVED_AT}) < {cutoff}, true))"
    sql = f"SELECT ({expression})::BIGINT FROM old_rows WHERE {where} LIMIT 1"  # noqa: S608 - quoted
    values = snapshot.query_with([replace(rows, name="old_rows")], sql, [], QueryLimits()).arrow().column(0)
    return values[0].as_py() if len(values) else None
