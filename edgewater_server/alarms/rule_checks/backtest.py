"""Backtest alarm rules on the rows that are already in the lake (`edgewater alarms test`).

Thresholds, `rises`, `falls` and `table` use the same code as the running service, but include imported rows. No-data
rules look for gaps between the arrival times of rows that were not imported. An outage of the pipeline cannot be
recognized here, so it counts as a gap too. Nothing is written and nobody is notified.

Limits: the values of the requested period are read once for all thresholds, once for all `rises` and `falls`, and once
for each other rule.
"""

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.system.clock import Clock, SystemClock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.evaluation.lateness import SendIntervals
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.evaluation.periods import Period, list_alarms_in
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.queries.change_rules import replay_changes
from edgewater_server.alarms.queries.table_rules import TableRule
from edgewater_server.alarms.silence.silent_readings import replay_silent_reading
from edgewater_server.alarms.thresholds.rules import ThresholdEvaluator
from edgewater_server.alarms.thresholds.values import IS_LIVE_SQL
from lake.names.references import is_missing_name_error
from lake.planner.expired_rows import find_complete_from_s, format_local_time
from lake.planner.expiry_notes import list_inputs
from lake.project_zone import find_timezone

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

_ARRIVAL_GAPS_SQL = f"""SELECT device, came, next_came FROM (
    SELECT device, came, lead(came) OVER (PARTITION BY device ORDER BY came) AS next_came, max(came) OVER () AS newest
    FROM (SELECT DISTINCT device, received_at AS came FROM readings r WHERE received_at >= ? AND {IS_LIVE_SQL}))
    QUALIFY epoch(coalesce(next_came, newest) - came)
        > coalesce(?::DOUBLE, greatest(30, 4 * median(epoch(next_came - came)) OVER (PARTITION BY device)))"""  # noqa: S608


def can_replay(rule: AlarmRule) -> bool:
    """Return False if the lake does not show what the rule saw, as for a query or for the problems of `status`."""
    return rule.kind in (RuleKind.THRESHOLD, RuleKind.NO_DATA) or rule.change is not None or bool(rule.table)


def describe_expired_input(snapshot: InternalSnapshot, rules: AlarmConfig, since: datetime) -> list[str]:
    """Return a warning for each table that the rules read, and of which rows since `since` may have expired."""
    tables = {table for rule in rules.alarms.values() if can_replay(rule) for table in _list_inputs(snapshot, rule)}
    warnings = []
    for table in sorted(tables):
        complete_from_s = find_complete_from_s(snapshot, table)
        if complete_from_s > max(since.timestamp(), 0):
            cutoff = format_local_time(snapshot, complete_from_s)
            warnings.append(f"rows of {table} before {cutoff} have expired, so earlier alarms may be missing")
    return warnings


def _list_inputs(snapshot: InternalSnapshot, rule: AlarmRule) -> set[str]:
    """Return the tables whose rows the rule is replayed on, including those behind views of jobs."""
    if not (rule.table or rule.stream):
        return {READINGS, READINGS_TEXT} if rule.reading else {READINGS}
    return list_inputs(snapshot, (rule.table or rule.stream).lower())


def backtest_rules(
    lake: Commits,
    rules: AlarmConfig,
    device_details: DeviceDetails,
    since: datetime,
    send_intervals: SendIntervals,
    clock: Clock | None = None,
) -> list[Occurrence]:
    """Return the alarms that rows received since `since` would have raised, ordered by their start."""
    snapshot = lake.snapshot()
    timeline = Timeline(clock or SystemClock())
    now = timeline.now
    alarms = rules.alarms.values()

    thresholds = ThresholdEvaluator(defaultdict(dict), timeline, since)
    thresholds.set_rules(alarms, device_details, ())
    occurrences = [
        occurrence for evaluation in thresholds.evaluate(snapshot, now) for occurrence in evaluation.occurrences
    ]

    histories = [*replay_changes(snapshot, alarms, device_details, send_intervals, since)]
    local_snapshot = snapshot.with_timezone(find_timezone(lake, explicit=rules.query_zone))
    for alarm in alarms:
        if alarm.table:
            histories += _replay_table(local_snapshot, alarm, device_details, send_intervals, (since, now))
        elif alarm.kind == RuleKind.NO_DATA and alarm.reading:
            occurrences += replay_silent_reading(snapshot, alarm, device_details, since, send_intervals)
        elif alarm.kind == RuleKind.NO_DATA:
            occurrences += _replay_silence(snapshot, alarm, device_details, since)

    for periods in histories:
        occurrences += [alarm for alarm in list_alarms_in(periods, now) if alarm.until is None or alarm.until > since]
    return sorted(occurrences, key=lambda occurrence: occurrence.since)


def _replay_table(
    snapshot: InternalSnapshot,
    rule: AlarmRule,
    device_details: DeviceDetails,
    send_intervals: SendIntervals,
    period: tuple[datetime, datetime],
) -> Iterator[list[Period]]:
    try:
        yield from TableRule(snapshot, rule, device_details, send_intervals).replay(*period)
    except RejectError as error:
        if not is_missing_name_error(snapshot, rule.sql, error):  # A table that does not exist has no rows.
            raise RejectError(f"alarm {quote_value(rule.name)}: {error}") from None


def _replay_silence(
    snapshot: InternalSnapshot, rule: AlarmRule, device_details: DeviceDetails, since: datetime
) -> list[Occurrence]:
    if "readings" not in snapshot.tables:
        return []
    gaps = snapshot.query(_ARRIVAL_GAPS_SQL, [since, rule.silent_s]).arrow().to_pylist()
    return [
        Occurrence(rule, row["device"], "", row["came"], row["next_came"])
        for row in gaps
        if rule.watches(row["device"], device_details(row["device"]))
    ]
