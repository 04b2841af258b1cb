"""Look for newer values before a call. A backlog shows what was true earlier, and its next rows may end the alarm."""

from datetime import datetime

from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.thresholds.values import SeriesKey, read_latest_times
from lake.snapshots.internal_snapshot import InternalSnapshot

from .records import is_stale
from .table import STALE, CallRecord


def refresh_measured_at(
    records: list[CallRecord], rules: AlarmConfig, snapshot: InternalSnapshot, now: datetime
) -> list[CallRecord]:
    """Update `measured_at` of the stale calls. Return those that have begun to wait for a reading, to be stored."""
    stale = [record for record in records if is_stale(record, now)]
    if not stale:
        return []

    since = now - max(record.lifetime for record in stale)
    # A call whose rule is gone gets no newer value, since a reading may have the same name as its column.
    # Only a threshold is confirmed by newer values. They say nothing about a change that is over.
    keys = {}
    for record in stale:
        rule = rules.alarms.get(record.rule)
        if rule is not None and rule.kind == RuleKind.THRESHOLD:
            keys[record] = SeriesKey(record.alarm_device, record.reading, rule.stream)

    for with_text in (False, True):
        group = {record: key for record, key in keys.items() if rules.alarms[record.rule].is_state == with_text}
        latest = read_latest_times(snapshot, group.values(), since, with_text=with_text)
        for record, key in group.items():
            record.measured_at = latest.get(key, record.measured_at)

    waiting = [record for record in stale if is_stale(record, now) and record.detail != STALE]
    for record in waiting:
        record.detail = STALE
    return waiting
