"""Backtest alarm rules on the rows that are already in the lake (`edgewater alarms test`).

Threshold rules use the same code as the running service. No-data rules look for gaps between the arrival times of rows.
An outage of the pipeline cannot be recognized here, so it counts as a gap too. Query rules are evaluated once, at the
current time. Nothing is written and nobody is notified.

Limits: the readings of the requested period are read once for all threshold rules, and once for each no-data rule.
"""

from __future__ import annotations

from collections import defaultdict
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from .config import Rules
from .config_types import Known
from .occurrence import Current
from .query_rules import answer_of
from .threshold_rules import Limits

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["past_alarms"]

_PAUSES = """SELECT device, came, next_came FROM (
    SELECT device, came, lead(came) OVER (PARTITION BY device ORDER BY came) AS next_came, max(came) OVER () AS newest
    FROM (SELECT DISTINCT device, received_at AS came FROM readings WHERE received_at >= ?))
    QUALIFY epoch(coalesce(next_came, newest) - came)
        > coalesce(?::DOUBLE, greatest(30, 4 * median(epoch(next_came - came)) OVER (PARTITION BY device)))"""


def past_alarms(lake: Commits, rules: Rules, device_details: Known, since: datetime) -> list[Current]:
    """Return the alarms that rows received since `since` would have raised, ordered by their start."""
    snapshot = lake.snapshot()
    thresholds = Limits(defaultdict(dict), since)
    now = datetime.now(UTC)
    thresholds.use(rules.alarms.values(), device_details)
    occurrences = [occurrence for evaluation in thresholds.look(snapshot, now) for occurrence in evaluation.found]
    for alarm in rules.alarms.values():
        if alarm.kind == "asked":
            occurrences += answer_of(snapshot, alarm, device_details, now)
        if alarm.kind == "silence" and "readings" in snapshot.tables:
            gaps = snapshot.query(_PAUSES, [since, alarm.silent_s]).arrow().to_pylist()
            occurrences += [
                Current(alarm, row["device"], "", row["came"], row["next_came"])
                for row in gaps
                if alarm.watches(row["device"], device_details(row["device"]))
            ]
    return sorted(occurrences, key=lambda occurrence: occurrence.since)
