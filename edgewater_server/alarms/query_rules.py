"""Evaluate alarm rules that are SQL queries: `sql`, and the queries generated for `rises`, `falls` and `table`.

Each result row means that the condition currently holds for a device. Queries run only while the lake is up to date,
and their alarms are never retracted.

Limits: a query may run for TIMEOUT_S, and each rule uses at most a tenth of the elapsed time.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime

from edgewater.errors import RejectError
from edgewater.system.clock import Clock
from lake.names.references import is_missing_name_error
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import quote_identifier, quote_literal

from .config_types import AlarmRule, DeviceDetails
from .occurrence import AlarmKey, Occurrence

__all__ = ["TIMEOUT_S", "QueryEvaluator", "build_change_query", "build_recent_rows_query", "run_rule_query"]

TIMEOUT_S = 10.0


def build_change_query(reading: str, by: float, within_s: float, *, rises: bool) -> str:
    """Return SQL for the devices whose reading has risen, or fallen, by more than `by` in the last `within_s`."""
    change = "value - min(value) OVER so_far" if rises else "max(value) OVER so_far - value"
    return f"""SELECT device, arg_max(value, change) AS value FROM (
        SELECT device, value, {change} AS change FROM readings
        WHERE name = {quote_literal(reading)} AND NOT isnan(value) AND ts > now() - to_seconds({within_s})
        WINDOW so_far AS (PARTITION BY device ORDER BY ts)) GROUP BY device HAVING max(change) > {by!r}"""  # noqa: S608


def build_recent_rows_query(table: str, lasts_s: float) -> str:
    """Return SQL for the devices that have a row in `table` from the last `lasts_s` seconds."""
    return f"SELECT DISTINCT device FROM {quote_identifier(table)} WHERE ts > now() - to_seconds({lasts_s})"  # noqa: S608


def run_rule_query(
    snapshot: Snapshot, alarm: AlarmRule, device_details: DeviceDetails, now: datetime
) -> list[Occurrence]:
    """Run the rule's query and return an occurrence for each row of a device that the rule watches.

    Raise RejectError if the query fails or its columns are unusable.
    """
    rows = snapshot.query(alarm.sql, timeout_s=TIMEOUT_S).arrow()
    if "device" not in rows.column_names:
        raise RejectError("the query has no column named device; add one to its SELECT")
    occurrences = []
    for row in rows.to_pylist() if alarm.is_active_at(now) else ():
        device = str(row.pop("device"))
        reading = str(row.pop("reading", None) or alarm.reading)
        try:
            value, bound = (
                None if (cell := row.pop(name, None)) is None else float(cell) for name in ("value", "bound")
            )
        except (TypeError, ValueError):
            raise RejectError("the query's columns value and bound must be numbers; rename them") from None
        if alarm.watches(device, device_details(device)):
            more = {name: "" if cell is None else str(cell) for name, cell in row.items()}
            occurrences.append(Occurrence(alarm, device, reading, now, None, value, bound, more=more))
    return occurrences


class QueryEvaluator:
    """Evaluates query rules. `problems` holds the latest error of each failing rule."""

    def __init__(self, open_alarms: Iterable[Occurrence], now: datetime, clock: Clock) -> None:
        self._clock = clock
        self._active: dict[AlarmKey, tuple[Occurrence, datetime]] = {
            occurrence.key: (occurrence, now) for occurrence in open_alarms
        }
        """The conditions that hold, each with the last time that a query returned it."""
        self._due_s: dict[str, float] = {}
        self.problems: dict[str, str] = {}

    def evaluate(
        self, snapshot: Snapshot, alarms: Iterable[AlarmRule], device_details: DeviceDetails, now: datetime
    ) -> list[Occurrence]:
        """Run the queries that are due, and return all query alarms that are open now."""
        for alarm in alarms:
            started_s = self._clock.monotonic_s()
            if alarm.kind == "asked" and started_s >= self._due_s.get(alarm.name, 0.0):
                try:
                    self._apply_result(alarm, run_rule_query(snapshot, alarm, device_details, now), now)
                    self.problems.pop(alarm.name, None)
                except RejectError as error:
                    if is_missing_name_error(snapshot, alarm.sql, error):
                        self.problems.pop(alarm.name, None)
                    else:
                        self.problems[alarm.name] = f"alarm {alarm.name}: {error}"
                self._due_s[alarm.name] = started_s + max(alarm.every_s, 10 * (self._clock.monotonic_s() - started_s))
        return [occurrence for occurrence, last_seen in self._active.values() if _is_raised(occurrence, last_seen)]

    def _apply_result(self, alarm: AlarmRule, occurrences: list[Occurrence], now: datetime) -> None:
        for occurrence in occurrences:
            self._active[occurrence.key] = (
                replace(occurrence, since=self._active.get(occurrence.key, (occurrence,))[0].since),
                now,
            )
        current_keys = {occurrence.key for occurrence in occurrences}
        for key, (occurrence, last_seen) in list(self._active.items()):
            grace_s = alarm.ends_after_s if _is_raised(occurrence, last_seen) else 0.0
            if (
                occurrence.alarm.name == alarm.name
                and key not in current_keys
                and (now - last_seen).total_seconds() >= grace_s
            ):
                del self._active[key]


def _is_raised(occurrence: Occurrence, last_seen: datetime) -> bool:
    return (last_seen - occurrence.since).total_seconds() >= occurrence.alarm.hold_s
