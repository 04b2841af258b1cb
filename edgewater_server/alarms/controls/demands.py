"""Find what the alarms ask of each target.

Limits: the age of a device's readings is queried only while it has an alarm with `set`, and only when the last known
reading is too old and new rows have arrived.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection
from datetime import datetime, timedelta

from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.silence.last_values import list_tables
from edgewater_server.alarms.thresholds.values import read_latest_device_times
from edgewater_server.alarms.timeline import Timeline
from edgewater_server.alarms.tracker import AlarmTracker
from lake.snapshots.internal_snapshot import InternalSnapshot

from .wanted import Demand, Demands, TargetKey

__all__ = ["DemandFinder"]

_Sensor = tuple[str, str]
"""A device, and the stream that a rule watches. That is empty for readings."""


class DemandFinder:
    """Applies the `set` and `force` of `rules` to the alarms whose condition holds."""

    def __init__(self, rules: AlarmConfig, details: DeviceDetails, timeline: Timeline) -> None:
        self._controls = rules.controls
        self._details = details
        self._timeline = timeline
        self._rules = {name: rule for name, rule in rules.alarms.items() if rule.sets or rule.forces}
        self._ranks = {name: rank for rank, name in enumerate(self._rules)}
        self._read_s: dict[_Sensor, float] = {}
        """The steady time of the latest reading that is known."""
        self._queried_versions: dict[_Sensor, object] = {}

    def find(self, tracker: AlarmTracker, snapshot: InternalSnapshot) -> dict[TargetKey, Demands]:
        """Return the demands of the targets that have any."""
        holding = {(name, device) for name, device, _, _ in tracker.list_holding_keys() if name in self._rules}
        ordered = sorted(holding, key=lambda alarm: (self._ranks[alarm[0]], alarm[1]))
        alarms = [(self._rules[name], device) for name, device in ordered]
        self._refresh_readings([(rule, device) for rule, device in alarms if not rule.is_event], snapshot)

        demands = defaultdict[TargetKey, Demands](Demands)
        for rule, device in alarms:
            details = self._details(device)
            for name, value in rule.forces:
                if target := self._controls[name].find_target(rule, device, details):
                    demands[name, target].forces.append(Demand(value, rule.name, device))
            for name, value in rule.sets:
                if target := self._controls[name].find_target(rule, device, details):
                    is_fresh = self._is_fresh(rule, device, self._controls[name].expires_s, tracker)
                    group = demands[name, target].sets if is_fresh else demands[name, target].lapsed
                    group.append(Demand(value, rule.name, device))
        return dict(demands)

    def _is_fresh(self, rule: AlarmRule, device: str, expires_s: float, tracker: AlarmTracker) -> bool:
        if not rule.is_event:
            return self._has_fresh_reading(rule, device, expires_s)

        # An event needs no further reading. Nor can one make an old event from a backlog current.
        key = rule.name, device, "", rule.reading
        entry = tracker.open.get(key) or tracker.closed[key]
        return self._timeline.get_age_s(entry.since) < rule.lasts_s + expires_s

    def _has_fresh_reading(self, rule: AlarmRule, device: str, expires_s: float) -> bool:
        if rule.kind != RuleKind.THRESHOLD:
            return True
        age_s = self._timeline.steady.timestamp() - self._read_s.get((device, rule.stream), -math.inf)
        return age_s < expires_s

    def _refresh_readings(self, alarms: Collection[tuple[AlarmRule, str]], snapshot: InternalSnapshot) -> None:
        sensors = {(device, rule.stream) for rule, device in alarms}
        self._read_s = {sensor: at_s for sensor, at_s in self._read_s.items() if sensor in sensors}
        self._queried_versions = {key: version for key, version in self._queried_versions.items() if key in sensors}

        stale = defaultdict[str, set[str]](set)
        for rule, device in alarms:
            if not all(self._has_fresh_reading(rule, device, self._controls[name].expires_s) for name, _ in rule.sets):
                stale[rule.stream].add(device)

        for stream, devices in stale.items():
            tables = list_tables(snapshot, stream)
            version = [snapshot.versions.get(table) for table in tables], snapshot.list_uncommitted_files(*tables)
            unknown = [device for device in devices if self._queried_versions.get((device, stream)) != version]
            if not unknown:
                continue

            now_s = self._timeline.steady.timestamp()
            for device, at in read_latest_device_times(snapshot, stream, unknown, self._find_oldest_useful()).items():
                self._read_s[device, stream] = now_s - self._timeline.get_age_s(at)
            self._queried_versions |= {(device, stream): version for device in unknown}

    def _find_oldest_useful(self) -> datetime:
        expires_s = max(control.expires_s for control in self._controls.values())
        return self._timeline.find_earliest(self._timeline.now - timedelta(seconds=expires_s))
