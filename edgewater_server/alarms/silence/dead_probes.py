"""Say which devices the probe rules (`../definition/probe_rules.py`) watch: those whose run is unconfirmed.

`silent_readings.py` judges their silence like that of any other reading. The run itself keeps waiting, so a reading
that confirms it still raises the threshold rule's own alarm.

A run is left out if its last reading came before this lake's first service with probe rules. Otherwise the upgrade
would raise an alarm for every probe that was ever removed while it was hot.
"""

import math
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import msgspec

from edgewater.protocol.names import get_gateway
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails
from edgewater_server.alarms.definition.probe_rules import ProbeRule
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.thresholds.unconfirmed_runs import UnconfirmedRun, UnconfirmedRuns
from stream_jobs.jobs.state_store import StateEntries

from .last_values import LastValue


class DeadProbes:
    """The unconfirmed runs at the last read of the values. Call `set_runs()` first.

    A pass evaluates the thresholds after the silences. So the runs reflect only the values up to the previous read,
    and after a restart or an edit they are unknown until the second read.
    """

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline) -> None:
        self._timeline = timeline
        since = stored["dead probes", "since"].get("since")
        self._since: datetime = msgspec.msgpack.decode(since) if since else timeline.steady
        self._is_stored = bool(since)

    def set_runs(self, runs: UnconfirmedRuns) -> None:
        """Follow these runs, which the threshold evaluator keeps up to date."""
        self._runs = runs
        self._by_rule: dict[str, dict[str, UnconfirmedRun]] | None = None
        self._evaluated_s = self._read_s = -math.inf

    def note_read(self, present_s: float) -> None:
        """Take the current runs, now that the values up to the steady time `present_s` have been read."""
        self._evaluated_s, self._read_s = self._read_s, present_s
        if self._evaluated_s > -math.inf:
            self._by_rule = self._runs.group_by_rule(self._since)

    @property
    def is_idle(self) -> bool:
        """Whether it is known that no run is unconfirmed."""
        return self._by_rule is not None and not self._by_rule

    def rules_out(self, rule: AlarmRule, device: str) -> bool:
        """Return True if `rule` is a probe rule, and the device is known to have no unconfirmed run."""
        return isinstance(rule, ProbeRule) and self._by_rule is not None and device not in self._get_runs(rule)

    def list_candidates(self, rule: ProbeRule, last_values: Mapping[str, LastValue]) -> list[str]:
        """Return the devices whose last value has left a run unconfirmed."""
        candidates = []
        for device in self._get_runs(rule):
            last = last_values.get(device)
            if last is not None and last.steady_s <= self._evaluated_s and not self._has_left_hours(rule, last):
                candidates.append(device)
        return candidates

    def _has_left_hours(self, rule: ProbeRule, last: LastValue) -> bool:
        """The end of `hours` ends a run, but the stored state shows that only with the next value."""
        if rule.hours is None:
            return False
        start = datetime.fromtimestamp(last.wall_s, UTC)
        end = min(max(start, self._timeline.now), start + timedelta(weeks=1))
        return not all(is_inside for _, is_inside in rule.hours.list_changes(start, end))

    def describe(self, rule: ProbeRule, alarms: list[Occurrence], details: DeviceDetails) -> list[Occurrence]:
        """Add the last value to each alarm about a reading, and the probes behind it to that of a gateway or site."""
        runs = self._get_runs(rule)
        behind = defaultdict[tuple[str, str], list[str]](list)
        for device in runs:
            sender = get_gateway(device) or device
            behind[sender, ""].append(device)
            behind["", details(sender).get(rule.together, "")].append(device)

        described = []
        for alarm in {alarm.key: alarm for alarm in alarms}.values():
            if alarm.reading:
                run = runs[alarm.device]
                described.append(replace(alarm, value=run.value, bound=run.bound))
            else:
                described.append(replace(alarm, silent_children=tuple(behind[alarm.device, alarm.site])))
        return described

    def _get_runs(self, rule: ProbeRule) -> Mapping[str, UnconfirmedRun]:
        return self._by_rule.get(rule.parent, {}) if self._by_rule else {}

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state to store, by step name. Every service commits in its first pass."""
        if self._is_stored:
            return {}
        self._is_stored = True
        return {"dead probes": {"since": msgspec.msgpack.encode(self._since)}}
