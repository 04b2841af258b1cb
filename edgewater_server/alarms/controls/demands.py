"""Find what the alarms ask of each target.

The `set` of a threshold needs a fresh value of the rule's own reading, since a device outlives its probes. A value that
holds is sent only when it changes, so any reading of its device will do.

Limits: the age of a reading is queried only while it has an alarm with `set` or `force`, and only when the last known
value is too old and new rows have arrived.
"""

import math
from collections import defaultdict
from collections.abc import Collection
from datetime import datetime, timedelta
from typing import NamedTuple

from edgewater.text.units import format_duration
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import (
    AlarmRule,
    DeviceDetails,
    RuleKind,
    is_unavailable,
    sanitize_field,
)
from edgewater_server.alarms.evaluation.occurrence import AlarmKey
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.silence.last_values import list_tables
from edgewater_server.alarms.thresholds.values import ValueSource, read_latest_arrivals
from edgewater_server.alarms.tracking.tracker import AlarmTracker
from lake.snapshots.internal_snapshot import InternalSnapshot

from .wanted import Demand, Demands, TargetKey

_BEHIND_S_MIN = 60.0
"""A smaller delay is not blamed for a lapse, unless it is half of `expires`."""


class _Sensor(NamedTuple):
    """The values that keep the `set` of an alarm fresh."""

    device: str
    source: ValueSource


class _LastValue(NamedTuple):
    """The steady times of a sensor's latest value that is known."""

    measured_s: float = -math.inf
    received_s: float = -math.inf


class DemandFinder:
    """Applies the `set` and `force` of `rules` to the alarms whose condition holds."""

    def __init__(self, rules: AlarmConfig, details: DeviceDetails, timeline: Timeline) -> None:
        self._controls = rules.controls
        self._details = details
        self._timeline = timeline
        self._rules = {name: rule for name, rule in rules.alarms.items() if rule.sets or rule.forces}
        self._ranks = {name: rank for rank, name in enumerate(self._rules)}
        self._last_values: dict[_Sensor, _LastValue] = {}
        self._queried_versions: dict[_Sensor, object] = {}

    def find(self, tracker: AlarmTracker, snapshot: InternalSnapshot) -> dict[TargetKey, Demands]:
        """Return the demands of the targets that have any."""
        holding = {(key.rule, key.device) for key in tracker.list_holding_keys() if key.rule in self._rules}
        ordered = sorted(holding, key=lambda alarm: (self._ranks[alarm[0]], alarm[1]))
        alarms = [(self._rules[name], device) for name, device in ordered]
        self._refresh_readings([(rule, device) for rule, device in alarms if not rule.is_event], snapshot)

        demands = defaultdict[TargetKey, Demands](Demands)
        for rule, device in alarms:
            details = self._details(device)
            for name, value in rule.forces:
                if target := self._controls[name].find_target(rule, device, details):
                    is_stale = not self._is_fresh(rule, device, self._controls[name].expires_s, tracker)
                    demands[TargetKey(name, target)].forces.append(Demand(value, rule.name, device, is_stale=is_stale))
            for name, value in rule.sets:
                if target := self._controls[name].find_target(rule, device, details):
                    demand, expires_s = Demand(value, rule.name, device), self._controls[name].expires_s
                    if self._is_fresh(rule, device, expires_s, tracker):
                        demands[TargetKey(name, target)].sets.append(demand)
                    else:
                        demands[TargetKey(name, target)].lapsed.append(self._add_lapse_cause(demand, rule, expires_s))
        return dict(demands)

    def _is_fresh(self, rule: AlarmRule, device: str, expires_s: float, tracker: AlarmTracker) -> bool:
        if not rule.is_event:
            return self._has_fresh_reading(rule, device, expires_s)

        # An event needs no further reading. Nor can one make an old event from a backlog current.
        key = AlarmKey(rule.name, device, reading=rule.reading)
        entry = tracker.open.get(key) or tracker.closed[key]
        return self._timeline.get_age_s(entry.since) < rule.lasts_s + expires_s

    def _has_fresh_reading(self, rule: AlarmRule, device: str, expires_s: float) -> bool:
        if rule.kind != RuleKind.THRESHOLD:
            return True
        last = self._last_values.get(self._find_sensor(rule, device), _LastValue())
        return self._timeline.steady.timestamp() - last.measured_s < expires_s

    def _find_sensor(self, rule: AlarmRule, device: str) -> _Sensor:
        rule = rule.resolve_for_device(self._details(device))
        looks_for_missing_value = not rule.is_negated and any(map(is_unavailable, rule.equals))
        if rule.holds or looks_for_missing_value:
            return _Sensor(device, ValueSource(rule.stream))
        return _Sensor(device, ValueSource(rule.stream, rule.reading, with_text=rule.is_state))

    def _add_lapse_cause(self, demand: Demand, rule: AlarmRule, expires_s: float) -> Demand:
        if rule.is_event:
            return demand

        sensor = self._find_sensor(rule, demand.device)
        last = self._last_values.get(sensor, _LastValue())
        demand = demand._replace(reading=sensor.source.name)
        if self._timeline.steady.timestamp() - last.received_s >= expires_s:
            return demand

        behind_s = last.received_s - last.measured_s
        return demand._replace(behind_s=behind_s) if behind_s >= min(_BEHIND_S_MIN, expires_s / 2) else demand

    def _refresh_readings(self, alarms: Collection[tuple[AlarmRule, str]], snapshot: InternalSnapshot) -> None:
        sensors = set()
        stale = defaultdict[ValueSource, set[str]](set)
        for rule, device in alarms:
            sensors.add(sensor := self._find_sensor(rule, device))
            expires_s = min(self._controls[name].expires_s for name, _ in (*rule.sets, *rule.forces))
            if not self._has_fresh_reading(rule, device, expires_s):
                stale[sensor.source].add(device)
        self._last_values = {sensor: last for sensor, last in self._last_values.items() if sensor in sensors}
        self._queried_versions = {key: version for key, version in self._queried_versions.items() if key in sensors}

        for source, devices in stale.items():
            tables = list_tables(snapshot, source.stream)
            version = [snapshot.versions.get(table) for table in tables], snapshot.list_uncommitted_files(*tables)
            unknown = [device for device in devices if self._queried_versions.get(_Sensor(device, source)) != version]
            if not unknown:
                continue

            now_s = self._timeline.steady.timestamp()
            for device, times in read_latest_arrivals(snapshot, source, unknown, self._find_oldest_useful()).items():
                steady_times = (now_s - self._timeline.get_age_s(at) for at in times)
                self._last_values[_Sensor(device, source)] = _LastValue(*steady_times)
            self._queried_versions |= {_Sensor(device, source): version for device in unknown}

    def _find_oldest_useful(self) -> datetime:
        expires_s = max(control.expires_s for control in self._controls.values())
        return self._timeline.find_earliest(self._timeline.now - timedelta(seconds=expires_s))


def explain_lapse(demand: Demand, expires_s: float) -> str:
    """Return the text of the problem of a lapsed `set`. It names no rule, because customers may read it."""
    start, age = "an alarm no longer sets it, because", format_duration(expires_s)
    if demand.has_differing_rules:
        return (
            f"{start} the host that runs the alarms now has other rules for it than the first host; "
            "start the first host, or pull the project on the others"
        )

    reading = f"reading {sanitize_field(demand.reading)}" if demand.reading else "reading"
    if demand.behind_s:
        # The text is stored, so it must not change with each reading.
        behind_s = round(demand.behind_s / 60) * 60 or round(demand.behind_s)
        return (
            f"{start} the latest {reading} of the alarm's device was dated {format_duration(behind_s)} before it "
            "arrived; set that device's clock, unless it is sending a backlog"
        )

    text = f"{start} the alarm's device has had no {reading} for {age}"
    if demand.reading:
        text += "; check the sensor, or if it sends only changes, give the rule holds = true"
    return text
