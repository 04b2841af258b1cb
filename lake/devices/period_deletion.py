"""Delete what devices sent: their numbers, their texts and the rows of their other streams, or only some readings.

The minutes of `readings_1m` within the period are deleted too, even those whose readings have expired. A minute that
the period covers in part is rebuilt from its other readings, unless it starts before their retention cutoff.
The hours of `readings_1h` follow their minutes. One whose minutes have expired is deleted if the period covers it.

Guarantees: this is one transaction. Rows that arrive later are kept, and no tombstone is recorded.
"""

from collections import Counter
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from edgewater.protocol.streams import CLOCK_CORRECTIONS, READINGS, READINGS_TEXT
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from edgewater.text.name_patterns import compile_patterns, is_pattern
from lake.compaction.retention_policy import find_time_column
from lake.derived.hours_definition import find_expired_hours_end
from lake.derived.plan import HOUR_US
from lake.snapshots.catalog import find_owners
from lake.tables.aggregate import partials_from
from lake.tables.minute_view import MINUTES
from lake.tables.schema import STORED_HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.regions import BEFORE_ALL
from lake.user_transactions.minute_rollup import read_readings_cutoff
from lake.user_transactions.transaction import Transaction, transact

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

TIMEOUT_S = 120.0

_MINUTE = timedelta(minutes=1)
_STREAM_COLUMNS = {"device", "epoch", "seq", "row", "function", "received_at"}
"""The columns by which a table is recognized as storing a stream."""

_Condition = tuple[str, list[object]]
"""SQL and its parameters."""


@dataclass(frozen=True, slots=True)
class DevicePeriod:
    """The rows of a device from `start` up to, but not including, `end`. None leaves that side open.

    `device` is a name or a pattern, or several of them. If there are `names`, which may be patterns too, only those
    readings are selected.
    """

    device: str | tuple[str, ...]
    start: datetime | None = None
    end: datetime | None = None
    names: tuple[str, ...] = ()

    @property
    def devices(self) -> tuple[str, ...]:
        return (self.device,) if isinstance(self.device, str) else self.device

    def build_condition(self, time_column: str) -> _Condition:
        terms: list[tuple[str, object]] = [_match_patterns("device", self.devices)]
        if self.names:
            terms.append(_match_patterns("name", self.names))
        if self.start is not None:
            terms.append((f"{quote_identifier(time_column)} >= ?", self.start))
        if self.end is not None:
            terms.append((f"{quote_identifier(time_column)} < ?", self.end))
        return " AND ".join(sql for sql, _ in terms), [value for _, value in terms]


def _match_patterns(column: str, patterns: tuple[str, ...]) -> tuple[str, str]:
    if len(patterns) == 1 and not is_pattern(patterns[0]):
        return f"{column} = ?", patterns[0]  # Only this form can skip files.
    return f"regexp_full_match({column}::VARCHAR, ?)", compile_patterns(patterns).pattern


def count_period_rows(snapshot: InternalSnapshot, period: DevicePeriod) -> dict[str, int]:
    """Return the number of rows that `delete_period()` would remove, for each table that has any.

    For `readings_1m`, minutes that would be rebuilt are included.
    """
    counts = {}
    for table, (where, parameters) in sorted(_match_tables(snapshot, period).items()):
        sql = f"SELECT count(*) AS n FROM {quote_identifier(table)} WHERE {where}"  # noqa: S608 - quoted
        counts[table] = snapshot.query(sql, parameters).dicts()[0]["n"]
    return {table: count for table, count in counts.items() if count}


def count_by_name(snapshot: InternalSnapshot, period: DevicePeriod, column: str) -> Counter[str]:
    """Return the number of selected rows for each `device` or `name`. It is 0 where only aggregates are left."""
    counts = Counter[str]()
    for table, (where, parameters) in _match_tables(snapshot, period).items():
        count = "0" if table in (MINUTES, STORED_HOURS) else "count(*)"
        sql = f"SELECT {column}::VARCHAR AS key, {count} AS n FROM {quote_identifier(table)} WHERE {where} GROUP BY 1"  # noqa: S608 - quoted
        counts.update({row["key"]: row["n"] for row in snapshot.query(sql, parameters).dicts()})
    return counts


def delete_period(lake: Commits, period: DevicePeriod) -> int | None:
    """Delete the period, and return the transaction's number, or None if it had no rows."""

    def work(transaction: Transaction) -> None:
        snapshot = lake.snapshot()
        for table, condition in _match_tables(snapshot, period).items():
            if table != MINUTES or not snapshot.minutes_are_view:
                transaction.delete(table, *condition)
        if snapshot.minutes_are_view:
            return  # The view follows the readings, so there is nothing to rebuild.

        # Rebuild the first and the last minute from their readings outside the period.
        minutes = _find_minutes(snapshot, period)
        for start, end in ((minutes.start, period.start), (period.end, minutes.end)):
            if start is not None and end is not None and start < end:
                where, parameters = replace(period, start=start, end=end).build_condition("ts")
                remaining = transaction.query(f"FROM {READINGS} WHERE {where}", parameters).arrow()
                if (partials := partials_from(remaining)).num_rows:
                    transaction.append(MINUTES, partials)

    return transact(lake, work, TIMEOUT_S).number


def _match_tables(snapshot: InternalSnapshot, period: DevicePeriod) -> dict[str, _Condition]:
    """Return the condition for each table that stores a stream, for the minutes, and for hours that do not follow."""
    # Derived tables follow their inputs by themselves, and a clock correction applies to rows of other times.
    excluded = {*find_owners(snapshot.catalog), CLOCK_CORRECTIONS}
    conditions = {}
    for table in snapshot.tables:
        if table in excluded or (period.names and table not in (READINGS, READINGS_TEXT)):
            continue
        columns = snapshot.stored_columns(table)
        if {column.name for column in columns} >= _STREAM_COLUMNS and (time_column := find_time_column(columns)):
            conditions[table] = period.build_condition(time_column)

    conditions[MINUTES] = _find_minutes(snapshot, period).build_condition("minute")
    if (hours := _find_expired_hours(snapshot, period)) is not None:
        conditions[STORED_HOURS] = hours.build_condition("hour")
    return conditions


def _find_expired_hours(snapshot: InternalSnapshot, period: DevicePeriod) -> DevicePeriod | None:
    """Return the starts of the stored hours within `period` whose minutes have expired, or None."""
    start_us = BEFORE_ALL if period.start is None else datetime_to_us(period.start)
    end_us = find_expired_hours_end(snapshot)
    if period.end is not None:
        end_us = min(end_us, datetime_to_us(period.end) // HOUR_US * HOUR_US)
    if STORED_HOURS not in snapshot.tables or end_us <= start_us:
        return None
    return replace(period, end=us_to_datetime(end_us))


def _find_minutes(snapshot: InternalSnapshot, period: DevicePeriod) -> DevicePeriod:
    """Return the whole minutes that `period` touches, without those at its ends that cannot be rebuilt."""
    cutoff_us = read_readings_cutoff(snapshot)

    def round_to_minute(time: datetime | None, *, is_end: bool) -> datetime | None:
        if time is None or (minute := time.replace(second=0, microsecond=0)) == time:
            return time  # The side is open, or on a whole minute.

        is_expired = cutoff_us is not None and datetime_to_us(minute) < cutoff_us
        rounds_up = not is_expired if is_end else is_expired
        return minute + _MINUTE if rounds_up else minute

    start = round_to_minute(period.start, is_end=False)
    return replace(period, start=start, end=round_to_minute(period.end, is_end=True))
