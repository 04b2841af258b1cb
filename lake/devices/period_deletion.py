"""Delete what one device sent during a period: its numbers, its texts and the rows of its other streams.

The minutes of `readings_1m` within the period are deleted too, even those whose readings have expired. A minute that
the period covers in part is rebuilt from its other readings, unless it starts before their retention cutoff.
The hours of `readings_1h` follow their minutes. One whose minutes have expired is deleted if the period covers it.

Guarantees: this is one transaction. Rows that arrive later are kept, and no tombstone is recorded.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from edgewater.protocol.streams import CLOCK_CORRECTIONS, READINGS
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from lake.derived.catalog import find_owners
from lake.derived.hours_definition import find_expired_hours_end
from lake.derived.plan import HOUR_US
from lake.maintenance.retention_policy import find_time_column
from lake.tables.aggregate import partials_from
from lake.tables.minute_view import MINUTES
from lake.tables.schema import STORED_HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.user_transactions.minute_rollup import read_readings_cutoff
from lake.user_transactions.transaction import Transaction, transact

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.internal_snapshot import InternalSnapshot

__all__ = ["DevicePeriod", "count_period_rows", "delete_period"]

TIMEOUT_S = 120.0

_MINUTE = timedelta(minutes=1)
_STREAM_COLUMNS = {"device", "epoch", "seq", "row", "function", "received_at"}
"""The columns by which a table is recognized as storing a stream."""


@dataclass(frozen=True, slots=True)
class DevicePeriod:
    """The rows of `device` from `start` up to, but not including, `end`."""

    device: str
    start: datetime
    end: datetime

    @property
    def parameters(self) -> list[object]:
        return [self.device, self.start, self.end]


def count_period_rows(snapshot: InternalSnapshot, period: DevicePeriod) -> dict[str, int]:
    """Return the number of rows that `delete_period()` would remove, for each table that has any.

    For `readings_1m`, minutes that would be rebuilt are included.
    """
    selections = {table: (where, period) for table, where in _match_streams(snapshot).items()}
    selections[MINUTES] = _match_period("minute"), _find_minutes(snapshot, period)
    if (hours := _find_expired_hours(snapshot, period)) is not None:
        selections[STORED_HOURS] = _match_period("hour"), hours
    counts = {}
    for table, (where, selected) in sorted(selections.items()):
        sql = f"SELECT count(*) AS n FROM {quote_identifier(table)} WHERE {where}"  # noqa: S608 - quoted
        counts[table] = snapshot.query(sql, selected.parameters).dicts()[0]["n"]
    return {table: count for table, count in counts.items() if count}


def delete_period(lake: Commits, period: DevicePeriod) -> int | None:
    """Delete the period, and return the transaction's number, or None if it had no rows."""
    streams = _match_streams(lake.snapshot())

    def work(transaction: Transaction) -> None:
        for table, where in streams.items():
            transaction.delete(table, where, period.parameters)
        snapshot = lake.snapshot()
        if (hours := _find_expired_hours(snapshot, period)) is not None:
            transaction.delete(STORED_HOURS, _match_period("hour"), hours.parameters)
        if snapshot.minutes_are_view:
            return
        minutes = _find_minutes(snapshot, period)
        remaining = transaction.query(
            f"FROM {READINGS} WHERE {_match_period('ts')} UNION ALL FROM {READINGS} WHERE {_match_period('ts')}",
            [period.device, minutes.start, period.start, period.device, period.end, minutes.end],
        ).arrow()
        transaction.delete(MINUTES, _match_period("minute"), minutes.parameters)
        if (partials := partials_from(remaining)).num_rows:
            transaction.append(MINUTES, partials)

    return transact(lake, work, TIMEOUT_S).number


def _match_period(time_column: str) -> str:
    return f"device = ? AND {quote_identifier(time_column)} >= ? AND {quote_identifier(time_column)} < ?"


def _match_streams(snapshot: InternalSnapshot) -> dict[str, str]:
    """Return the condition for a period, for each table that stores a stream."""
    # Derived tables follow their inputs by themselves, and a clock correction applies to rows of other times.
    excluded = {*find_owners(snapshot.catalog), CLOCK_CORRECTIONS}
    matches = {}
    for table in snapshot.tables:
        columns = snapshot.stored_columns(table)
        is_stream = table not in excluded and {column.name for column in columns} >= _STREAM_COLUMNS
        if is_stream and (time_column := find_time_column(columns)):
            matches[table] = _match_period(time_column)
    return matches


def _find_expired_hours(snapshot: InternalSnapshot, period: DevicePeriod) -> DevicePeriod | None:
    """Return the starts of the stored hours within `period` whose minutes have expired, or None."""
    end_us = min(datetime_to_us(period.end) // HOUR_US * HOUR_US, find_expired_hours_end(snapshot))
    if STORED_HOURS not in snapshot.tables or end_us <= datetime_to_us(period.start):
        return None
    return DevicePeriod(period.device, period.start, us_to_datetime(end_us))


def _find_minutes(snapshot: InternalSnapshot, period: DevicePeriod) -> DevicePeriod:
    """Return the whole minutes that `period` touches, without those at its ends that cannot be rebuilt."""
    cutoff_us = read_readings_cutoff(snapshot)

    def is_expired(minute: datetime) -> bool:
        return cutoff_us is not None and round(minute.timestamp()) * 1_000_000 < cutoff_us

    start, end = (time.replace(second=0, microsecond=0) for time in (period.start, period.end))
    if start < period.start and is_expired(start):
        start += _MINUTE
    if end < period.end and not is_expired(end):
        end += _MINUTE
    return DevicePeriod(period.device, start, end)
