"""Backtest alarm rules on the rows that are already in the lake (`edgewater alarms test`).

Threshold rules use the same code as the running service, but include imported rows. No-data rules look for gaps between
the arrival times of rows that were not imported. An outage of the pipeline cannot be recognized here, so it counts as a
gap too. Query rules are evaluated once, at the current time. Nothing is written and nobody is notified.

Limits: the readings of the requested period are read once for all threshold rules, and once for each no-data rule.
"""

from __future__ import annotations

from collections import defaultdict
from datetime import datetime
from typing import TYPE_CHECKING

from edgewater.system.clock import SystemClock

from .config import AlarmConfig
from .config_types import DeviceDetails, RuleKind
from .occurrence import Occurrence
from .query_rules import run_rule_query
from .threshold_rules import ThresholdEvaluator
from .threshold_values import IS_LIVE_SQL
from .timeline import Timeline

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["backtest_rules"]

_ARRIVAL_GAPS_SQL = f"""SELECT device, came, next_came FROM (
    SELECT device, came, lead(came) OVER (PARTITION BY device ORDER BY came) AS next_came, max(came) OVER () AS newest
    FROM (SELECT DISTINCT device, received_at AS came FROM readings r WHERE received_at >= ? AND {IS_LIVE_SQL}))
    QUALIFY epoch(coalesce(next_came, newest) - came)
        > coalesce(?::DOUBLE, greatest(30, 4 * median(epoch(next_came - came)) OVER (PARTITION BY device)))"""  # noqa: S608


def backtest_rules(
    lake: Commits, rules: AlarmConfig, device_details: DeviceDetails, since: datetime
) -> list[Occurrence]:
    """Return the alarms that rows received since `since` would have raised, ordered by their start."""
    snapshot = lake.snapshot()
    timeline = Timeline(SystemClock())
    thresholds = ThresholdEvaluator(defaultdict(dict), timeline, since)
    now = timeline.now
    thresholds.set_rules(rules.alarms.values(), device_details, ())
    occurrences = [
        occurrence for evaluation in thresholds.evaluate(snapshot, now) for occurrence in evaluation.occurrences
    ]
    for alarm in rules.alarms.values():
        if alarm.kind == RuleKind.QUERY:
            occurrences += run_rule_query(snapshot, alarm, device_details, now)
        if alarm.kind == RuleKind.NO_DATA and "readings" in snapshot.tables:
            gaps = snapshot.query(_ARRIVAL_GAPS_SQL, [since, alarm.silent_s]).arrow().to_pylist()
            occurrences += [
                Occurrence(alarm, row["device"], "", row["came"], row["next_came"])
                for row in gaps
                if alarm.watches(row["device"], device_details(row["device"]))
            ]
    return sorted(occurrences, key=lambda occurrence: occurrence.since)
