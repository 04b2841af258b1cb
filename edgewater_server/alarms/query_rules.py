"""Evaluate alarm rules that are SQL queries: `sql`, and the queries generated for `rises`, `falls` and `table`.

Each result row means that the condition currently holds for a device. Queries run only while the lake is up to date,
and their alarms are never retracted. `for` and `ends_after` are measured in steady time, from one run of the query to
another, and are stored so that they continue after a restart.

Limits: a query may run for TIMEOUT_S, and its rule then pauses nine times as long, but at most a minute.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.clock import Clock
from edgewater.system.pacing import compute_period_s
from lake.internal_snapshot import InternalSnapshot
from lake.names.references import is_missing_name_error
from lake.query.future_rows import AHEAD_US, IS_AHEAD_SQL, SEEN_AT_SQL
from lake.tables.sql_quoting import quote_identifier, quote_literal
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries

from .config_types import AlarmRule, DeviceDetails, RuleKind
from .occurrence import OUTSIDE_HOURS, RULE_CHANGED, AlarmKey, Occurrence
from .threshold_values import IS_LIVE_SQL
from .timeline import Timeline

__all__ = ["TIMEOUT_S", "QueryEvaluator", "build_change_query", "build_recent_rows_query", "run_rule_query"]

TIMEOUT_S = 10.0
_NOW = "now() /* of the alarm service */"
"""Stands for the time of the evaluation in a generated query."""


def build_change_query(reading: str, by: float, within_s: float, *, rises: bool) -> str:
    """Return SQL for the devices whose reading has risen, or fallen, by more than `by` in the last `within_s`.

    The period is moved by the offset of each device's clock, which is taken from its most punctual row. Rows from
    the future must not move it for the others, so the rows that are not ahead are one series. If one of the last two
    messages has a row that is ahead, the clock may be fast, and all rows up to that one are another series.
    """
    change = "value - min(value) OVER so_far" if rises else "max(value) OVER so_far - value"
    start = f"{_NOW} - to_seconds({within_s})"
    # A row that arrived "after" one with a higher seq is from before the server's clock was set back.
    return f"""WITH arrived AS (
            SELECT device, ts, value, received_at FROM readings r
            WHERE name = {quote_literal(reading)} AND NOT isnan(value) AND {IS_LIVE_SQL} AND received_at > {start}
            QUALIFY received_at <= min(received_at) OVER (PARTITION BY device, epoch ORDER BY seq DESC)),
        received AS (FROM arrived WHERE received_at < {_NOW} + INTERVAL 1 MINUTE),
        messages AS (
            SELECT device, received_at, max(ts) AS ts,
                rank() OVER (PARTITION BY device ORDER BY received_at DESC) AS age
            FROM received GROUP BY device, received_at),
        series AS (
            SELECT *, 0 AS age FROM received WHERE NOT {IS_AHEAD_SQL}
            UNION ALL SELECT r.*, m.age FROM received r JOIN (FROM messages WHERE age <= 2 AND {IS_AHEAD_SQL}) m
                ON r.device = m.device AND r.ts <= m.ts AND r.received_at <= m.received_at),
        recent AS (
            FROM series
            QUALIFY epoch(ts) + min(epoch(received_at) - epoch(ts)) OVER (PARTITION BY device, age) > epoch({start}))
        SELECT device, arg_max(value, change) AS value FROM (
            SELECT device, value, {change} AS change FROM recent
            WINDOW so_far AS (PARTITION BY device, age ORDER BY ts))
        GROUP BY device HAVING max(change) > {by!r}"""  # noqa: S608


def build_recent_rows_query(table: str, lasts_s: float) -> str:
    """Return SQL for the devices that have a row in `table` from the last `lasts_s` seconds.

    A row from the future must not hold the alarm open, which would hide all later rows. So it counts from its arrival,
    or, if the table has no `received_at`, once it is at most `lasts_s` away.
    """
    start = f"{_NOW} - to_seconds({lasts_s})"
    end = f"{_NOW} + to_seconds({max(lasts_s, AHEAD_US / 1e6)})"
    rows = f"""SELECT device, ts::TIMESTAMPTZ AS ts, TRY_CAST(received_at AS TIMESTAMPTZ) AS received_at
        FROM (FROM {quote_identifier(table)} WHERE ts > {start}
            UNION ALL BY NAME SELECT NULL AS received_at WHERE false)"""  # noqa: S608
    return f"""SELECT DISTINCT device FROM ({rows})
        WHERE {SEEN_AT_SQL} > {start} AND (received_at IS NOT NULL OR ts <= {end})"""  # noqa: S608


def run_rule_query(
    snapshot: InternalSnapshot, alarm: AlarmRule, device_details: DeviceDetails, now: datetime
) -> list[Occurrence]:
    """Run the rule's query and return an occurrence for each row of a device that the rule watches.

    Raise RejectError if the query fails or its columns are unusable.
    """
    sql = alarm.sql.replace(_NOW, f"{quote_literal(now.isoformat())}::TIMESTAMPTZ")
    rows = snapshot.query(sql, timeout_s=TIMEOUT_S).arrow()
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


class _Condition(msgspec.Struct):
    """A row that a rule's query returns. Except for `since`, the times are steady times."""

    query: int
    """The checksum of the query."""
    since: datetime
    first_true: datetime
    last_true: datetime
    first_false: datetime | None = None

    def is_raised(self, alarm: AlarmRule) -> bool:
        return (self.last_true - self.first_true).total_seconds() >= alarm.hold_s


class QueryEvaluator:
    """Evaluates query rules. Call `set_rules()` first. `problems` holds the latest error of each failing rule."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline, clock: Clock) -> None:
        self._timeline = timeline
        self._clock = clock
        self._conditions = {
            msgspec.json.decode(name.removeprefix("row "), type=prepare_type(AlarmKey)): msgspec.msgpack.decode(
                value, type=prepare_type(_Condition)
            )
            for name, value in stored["queries", "row"].items()
        }
        self._changed: set[AlarmKey] = set()
        self.problems: dict[str, str] = {}

    @property
    def is_changed(self) -> bool:
        """Whether a condition has begun or ended since the last `take_changes()`."""
        return bool(self._changed)

    def set_rules(
        self, alarms: Iterable[AlarmRule], device_details: DeviceDetails, holding: Iterable[Occurrence]
    ) -> None:
        """Switch to these rules and registry values. `holding` are the alarms whose condition has not ended."""
        self._rules = {alarm.name: alarm for alarm in alarms if alarm.kind == RuleKind.QUERY}
        self._device_details = device_details
        self._raised = {occurrence.key: occurrence for occurrence in holding}
        self._due_s: dict[str, float] = {}
        self.problems.clear()
        for key, condition in [*self._conditions.items()]:
            rule = self._rules.get(key[0])
            is_watched = rule is not None and rule.watches(key[1], device_details(key[1]))
            if key not in self._raised and not (rule and is_watched and condition.query == _checksum(rule)):
                self._forget(key)
        now = self._timeline.now
        steady = self._timeline.steady
        for key, occurrence in self._raised.items():
            if key not in self._conditions:  # An older version raised the alarm.
                lasted = max(now - occurrence.since, timedelta(seconds=occurrence.alarm.hold_s))
                self._conditions[key] = _Condition(
                    _checksum(occurrence.alarm), occurrence.since, steady - lasted, steady
                )

    def evaluate(self, snapshot: InternalSnapshot) -> list[Occurrence]:
        """Run the queries that are due. Return all query alarms that are open, and those that have just ended."""
        ended = []
        for alarm in self._rules.values():
            started_s = self._clock.monotonic_s()
            if not alarm.is_active_at(self._timeline.now):
                if self._due_s.get(alarm.name) != 0.0:
                    self._due_s[alarm.name] = 0.0
                    ended += [self._end(key, OUTSIDE_HOURS) for key in self._list_keys(alarm)]
            elif started_s >= self._due_s.get(alarm.name, 0.0):
                try:
                    ended += self._apply_result(
                        alarm, run_rule_query(snapshot, alarm, self._device_details, self._timeline.now)
                    )
                    self.problems.pop(alarm.name, None)
                except RejectError as error:
                    if is_missing_name_error(snapshot, alarm.sql, error):
                        ended += self._apply_result(alarm, [])  # A table that does not exist has no rows.
                        self.problems.pop(alarm.name, None)
                    else:
                        self.problems[alarm.name] = f"alarm {alarm.name}: {error}"
                self._due_s[alarm.name] = started_s + max(
                    alarm.every_s, compute_period_s(self._clock.monotonic_s() - started_s)
                )
        return [*self._raised.values(), *filter(None, ended)]

    def _apply_result(self, alarm: AlarmRule, occurrences: list[Occurrence]) -> list[Occurrence | None]:
        steady = self._timeline.steady
        query = _checksum(alarm)
        current = {occurrence.key: occurrence for occurrence in occurrences}
        ended: list[Occurrence | None] = []
        for key, occurrence in current.items():
            condition = self._conditions.get(key)
            if condition is None or condition.first_false or condition.query != query:
                self._changed.add(key)
            condition = self._conditions[key] = condition or _Condition(query, occurrence.since, steady, steady)
            condition.query = query
            condition.last_true = steady
            condition.first_false = None
            if condition.is_raised(alarm) != (key in self._raised):
                self._changed.add(key)
                if key in self._raised:  # `for` has been made longer.
                    ended.append(replace(self._raised.pop(key), until=self._timeline.now, reason=RULE_CHANGED))
                else:
                    self._raised[key] = replace(occurrence, since=condition.since)
        for key in self._list_keys(alarm):
            condition = self._conditions[key]
            if key in current:
                continue
            if condition.first_false is None:
                condition.first_false = steady
                self._changed.add(key)
            if condition.query != query:
                ended.append(self._end(key, RULE_CHANGED))
            elif key not in self._raised or (steady - condition.first_false).total_seconds() >= alarm.ends_after_s:
                ended.append(self._end(key))
        return ended

    def _list_keys(self, alarm: AlarmRule) -> list[AlarmKey]:
        return [key for key in self._conditions if key[0] == alarm.name]

    def _end(self, key: AlarmKey, reason: str | None = None) -> Occurrence | None:
        """Drop a condition, and return its ended alarm if it had one."""
        self._forget(key)
        occurrence = self._raised.pop(key, None)
        return occurrence and replace(occurrence, until=self._timeline.now, reason=reason)

    def _forget(self, key: AlarmKey) -> None:
        del self._conditions[key]
        self._changed.add(key)

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state that has changed since the last call, by step name."""
        changed, self._changed = self._changed, set()
        entries = {
            f"row {msgspec.json.encode(key).decode()}": (
                msgspec.msgpack.encode(self._conditions[key]) if key in self._conditions else TOMBSTONE
            )
            for key in changed
        }
        return {"queries": entries}


def _checksum(alarm: AlarmRule) -> int:
    return zlib.crc32(alarm.sql.encode())
