"""Evaluate no-data rules: find silent devices from the last-seen times that bridges and mappings report.

Silence is counted only while the device could have been heard (see `listening.py` and `deadlines.py`). So neither an
outage nor a lagging worker makes a device look silent. A restart of the alarm service alone changes nothing. Silence is
measured in steady time (see `../evaluation/timeline.py`).

The alarm of a device that belongs to a site is delayed until another device there is seen after the first was due,
which proves that the site is online. If none is seen, one alarm is raised for the whole site. When the site is back,
the timeouts of all its devices restart.

Likewise, a child's alarm is delayed until its gateway is seen after the child was due, and its timeout pauses while
the gateway is away. So a dead gateway raises one alarm. A rule that watches a child therefore watches its gateway too.
Many children that fall silent together share an alarm; see `silent_buses.py`.

Rules with a `reading` are left to `silent_readings.py`, which gets the `Sightings` from here.

The input comes from status files. A service that does not report its status counts as disconnected.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import get_gateway
from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.status.notices import Notice
from edgewater.text.units import format_duration
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.evaluation.occurrence import (
    NOT_EXPECTED,
    NOT_WATCHED,
    OUTSIDE_HOURS,
    RULE_CHANGED,
    AlarmKey,
    Occurrence,
)
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.status.device_stats import DevicePresence
from lake.devices.expectation import may_be_silent
from lake.views.inheritance import get_inherited_keys
from stream_jobs.jobs.state_store import StateEntries
from stream_jobs.presence.tracker import SILENT_MIN_US, SILENT_TIMES

from .deadlines import compute_deadline_s
from .ingest_status import IngestStatus
from .known_devices import KnownDevices
from .listening import Listening, SteadyTime
from .silent_buses import Child, SilentBuses

_PRECISION_S = 0.001
_NEVER_SEEN_TIMEOUT_S = 3600.0
"""The usual timeout of a device that has never been seen."""


class Sightings(NamedTuple):
    """The devices and their last-seen times, as the status reported them at the time `at`."""

    at: SteadyTime
    devices: Mapping[str, DevicePresence]
    seen: Mapping[str, SteadyTime]
    """When each of `devices` was last seen."""
    gateways: Collection[str]
    registered: Collection[str]
    """The devices that are expected even if they are not listed."""
    is_complete: bool
    listening: Listening


class _Watches:
    """Says whether `rule` watches a device, by itself or as the gateway of one of the expected `children`."""

    def __init__(self, rule: AlarmRule, device_details: DeviceDetails, children: Collection[str]) -> None:
        self.rule = rule
        self.all_gateways = {get_gateway(name) for name in children}
        self._device_details = device_details
        self._gateways = {get_gateway(name) for name in children if rule.watches(name, device_details(name))}

    def __call__(self, device: str) -> bool:
        return device in self._gateways or self.rule.watches(device, self._device_details(device))

    def has_own_site(self, device: str) -> bool:
        """Return False for a child that only inherits it. A lone gateway and such children are not a whole site."""
        return self.rule.together not in get_inherited_keys(self._device_details(device))


class NoDataEvaluator:
    """Evaluates the no-data rules of one stack."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline) -> None:
        self._timeline = timeline
        self._listening = Listening(stored, self._convert)
        self._silent: dict[AlarmKey, Occurrence] = {}
        self._buses = SilentBuses()
        seen = stored["silence", "seen"].get("seen")
        self._seen = msgspec.msgpack.decode(seen, type=prepare_type(dict[str, SteadyTime])) if seen else {}
        self._known = KnownDevices(stored["silence", "device"])
        self._rule_names: list[str] = []
        self._gateways_back_s: dict[str, float] = {}
        """The steady time at which a gateway with an alarm was seen again."""
        self.sightings: Sightings | None = None
        """The input of the last evaluation, or None if there are no rules."""
        self.notices: list[Notice] = []
        """A warning for each rule whose `silent` is too short for a device's send interval."""
        self._stored_period = self._listening.period
        self._stored_era = timeline.era
        self.is_changed = False
        """Whether there is state that is not stored yet."""

    def set_alarms(self, holding: Iterable[Occurrence]) -> None:
        """Continue from the alarms whose condition has not ended, for example after the rules have changed."""
        own = [occurrence for occurrence in holding if not occurrence.alarm.reading]
        self._silent = {occurrence.key: occurrence for occurrence in own if not occurrence.reading}
        self._buses = SilentBuses(occurrence for occurrence in own if occurrence.reading)
        for occurrence in self._silent.values():
            self._seen[occurrence.device] = get_silence_start(occurrence)

    def evaluate(
        self,
        document: IngestStatus,
        alarms: Iterable[AlarmRule],
        device_details: DeviceDetails,
        registered: Collection[str] = (),
    ) -> list[Occurrence]:
        """Return the no-data alarms that are open, and those that have ended since the last evaluation.

        `document` is the stack's status. `registered` lists the devices that are expected even if they were never seen.
        """
        rules = [alarm for alarm in alarms if alarm.kind == RuleKind.NO_DATA]
        listening = self._listening
        self.is_changed |= listening.update_server(document) and bool(rules)
        device_rules = [rule for rule in rules if not rule.reading]
        self._rule_names = [rule.name for rule in device_rules]
        listening.sites_back_s = {key: at for key, at in listening.sites_back_s.items() if key[0] in self._rule_names}
        self.notices = []
        self.sightings = None
        if not rules:
            return []

        now = self._convert(document["devices"]["at"])
        devices = {item["device"]: item for item in document["devices"]["devices"]}
        # A device that is missing from an incomplete list may still be online.
        is_complete = listening.period is not None and document["devices"]["known"] <= len(devices)
        if is_complete:
            is_shared = "gaps" in document  # Only a cluster's status has this key.
            devices = self._known.add_unlisted(devices, now.wall_s, device_details, is_shared=is_shared)
        self._update_seen(devices)
        listening.update_mappings(document, devices.values(), is_complete)

        unlisted = {name: now for name in registered if name not in devices}
        last_seen = listening.wait_for_unlisted(unlisted) if is_complete else unlisted
        last_seen |= {name: self._seen[name] for name in devices}
        children = [name for name in last_seen if get_gateway(name) and not may_be_silent(device_details(name))]
        for child in set(children).difference(devices):  # It may be registered before its gateway has ever connected.
            last_seen.setdefault(get_gateway(child), last_seen[child])
        gateways = {get_gateway(name) for name in children}
        has_reading_rules = len(device_rules) < len(rules)
        senders = devices if has_reading_rules else {name: devices[name] for name in gateways if name in devices}
        listening.update_senders(senders, gateways, is_complete)
        self.sightings = Sightings(now, devices, self._seen, gateways, registered, is_complete, listening)

        ended = []
        for alarm in device_rules:
            watches = _Watches(alarm, device_details, children)
            sites = defaultdict[str, dict[str, SteadyTime]](dict)
            for name, at in last_seen.items():
                if not may_be_silent(device_details(name)) and not (name in devices and devices[name]["ended"]):
                    sites[device_details(name).get(alarm.together, "")][name] = at

            for occurrence in [item for item in self._silent.values() if item.alarm.name == alarm.name]:
                members = sites.get(occurrence.site, {}) if is_complete or occurrence.site in sites else None
                if occurrence.device and (is_complete or occurrence.device in devices):
                    members = {occurrence.device: now}
                if end := self._find_end(watches, occurrence, devices, members, now, device_details):
                    until_s, reason = end
                    ended.append(replace(self._silent.pop(occurrence.key), until=_to_datetime(until_s), reason=reason))

            by_gateway = self._group_children(alarm, children, devices)
            if is_complete:
                ended += self._end_bus_alarms(watches, by_gateway, now)
            earlier = {*self._silent}
            if alarm.is_active_at(_to_datetime(now.wall_s)):
                for site, site_seen in sites.items():
                    self._evaluate_site(watches, site, site_seen, devices, now.steady_s)
            self._merge_bus_alarms(watches, by_gateway, earlier)
            if len(self.notices) < WARNINGS_MAX and (notice := _check_send_intervals(watches, devices.values())):
                self.notices.append(notice)

        if is_complete:
            self._seen = {name: self._seen[name] for name in devices}
            self._gateways_back_s = {name: at_s for name, at_s in self._gateways_back_s.items() if name in devices}
        return [*self._silent.values(), *self._buses.open.values(), *ended]

    def _group_children(
        self, alarm: AlarmRule, children: Iterable[str], devices: Mapping[str, DevicePresence]
    ) -> dict[str, list[Child]]:
        """Return the listed children that have no alarm of their own, by gateway."""
        by_gateway = defaultdict[str, list[Child]](list)
        for name in children:
            if name in devices and AlarmKey(alarm.name, name) not in self._silent:
                timeout_s = alarm.silent_s or _usual_timeout_s(devices[name])
                by_gateway[get_gateway(name)].append(Child(name, self._seen[name].steady_s, timeout_s))
        return by_gateway

    def _end_bus_alarms(
        self, watches: _Watches, by_gateway: Mapping[str, list[Child]], now: SteadyTime
    ) -> list[Occurrence]:
        ended = self._buses.end_alarms(watches.rule, by_gateway, watches, _to_datetime(now.wall_s))
        # The last children of a bus that is back may not have been polled yet.
        self._gateways_back_s |= {bus.device: now.steady_s for bus in ended if bus.reason is None}
        return ended

    def _merge_bus_alarms(
        self, watches: _Watches, by_gateway: Mapping[str, list[Child]], earlier: Collection[AlarmKey]
    ) -> None:
        """Replace the alarms that are not among the `earlier` ones by those of their buses."""
        new = [occurrence for key, occurrence in self._silent.items() if key not in earlier]
        if not new or watches.rule.together == "none" or watches.rule.moves_machines:
            return
        watched = {name: [child for child in children if watches(child.name)] for name, children in by_gateway.items()}
        for name in self._buses.absorb(new, watched):
            self._silent.pop(AlarmKey(watches.rule.name, name), None)

    def _update_seen(self, devices: Mapping[str, DevicePresence]) -> None:
        """Convert each last-seen time while it is new. Later it could belong to either side of a step back."""
        for name, device in devices.items():
            if name not in self._seen or abs(self._seen[name].wall_s - device["seen_at"]) > _PRECISION_S:
                self._seen[name] = self._convert(device["seen_at"])

    def _convert(self, wall_s: float) -> SteadyTime:
        timeline = self._timeline
        era = timeline.find_era(_to_datetime(wall_s)) if timeline.has_steps else timeline.era
        return SteadyTime(wall_s + era.steady_offset.total_seconds(), wall_s)

    def _find_end(
        self,
        watches: _Watches,
        occurrence: Occurrence,
        devices: Mapping[str, DevicePresence],
        members: Iterable[str] | None,
        now: SteadyTime,
        device_details: DeviceDetails,
    ) -> tuple[float, str | None] | None:
        """Return the wall time and the reason if the alarm has ended. `members` are its devices, if known."""
        alarm = watches.rule
        names = [occurrence.device] if occurrence.device else [*(members or ())]
        since = get_silence_start(occurrence)
        seen = max((self._seen[name] for name in names if name in devices), default=since)
        if seen.steady_s > since.steady_s + 1:
            if occurrence.site:
                self._listening.sites_back_s[alarm.name, occurrence.site] = seen.steady_s
                self.is_changed = True
            self._gateways_back_s |= dict.fromkeys(watches.all_gateways.intersection(names), seen.steady_s)
            return seen.wall_s, None

        if occurrence.device and may_be_silent(device_details(occurrence.device)):
            return now.wall_s, NOT_EXPECTED
        if members is not None and not any(map(watches, names)):
            return now.wall_s, NOT_WATCHED if names else NOT_EXPECTED
        if not alarm.is_active_at(_to_datetime(now.wall_s)):
            return now.wall_s, OUTSIDE_HOURS
        # The status may be older than the one that raised the alarm, so the timeline's time counts too.
        silent_s = max(now.steady_s, self._timeline.steady.timestamp()) - since.steady_s
        if silent_s < (alarm.silent_s or 0.0):
            return now.wall_s, RULE_CHANGED
        return None

    def _evaluate_site(
        self,
        watches: _Watches,
        site: str,
        last_seen: Mapping[str, SteadyTime],
        devices: Mapping[str, DevicePresence],
        now_s: float,
    ) -> None:
        """Open an alarm for each overdue device of `site`, or one for the whole site."""
        if self._listening.period is None:
            return  # During an outage of the server, every device looks silent.

        alarm = watches.rule
        from_s = self._listening.sites_back_s.get((alarm.name, site), 0.0)
        due = {name: self._get_due_s(alarm, name, max(at.steady_s, from_s), devices) for name, at in last_seen.items()}
        late = [name for name, at in due.items() if at < now_s and watches(name)]
        if not late or (alarm.name, "", site, "") in self._silent:
            return  # Nothing is overdue, or the site's alarm covers it.

        newest = max(last_seen.values())
        audible = (name for name in last_seen if not self._listening.is_mapping_out(devices.get(name)))
        together = bool(site) and sum(map(watches.has_own_site, audible)) > 1
        # A device that sends only on events has no deadline, so the site's alarm does not wait for it.
        is_any_awaited = together and any(now_s <= at < math.inf for at in due.values())
        if together and not is_any_awaited and newest.steady_s <= max(due[name] for name in late):
            occurrence = begin_silence(alarm, "", site, newest)
            self._silent.setdefault(occurrence.key, occurrence)
            return

        for name in late:
            if not together or newest.steady_s > due[name]:
                occurrence = begin_silence(alarm, name, "", last_seen[name])
                self._silent.setdefault(occurrence.key, occurrence)

    def _get_due_s(self, alarm: AlarmRule, name: str, since_s: float, devices: Mapping[str, DevicePresence]) -> float:
        """Return the steady time at which a device is overdue. It is infinite while its gateway may be the cause."""
        device = devices.get(name)
        gateway_name = get_gateway(name)
        since_s = max(since_s, self._gateways_back_s.get(gateway_name, 0.0))
        timeout_s = alarm.silent_s or _usual_timeout_s(device)

        due_s = since_s + timeout_s
        if outages := self._listening.list_outages(since_s, device, gateway_name):
            normal_gap_s = _usual_timeout_s(device) if device and device["regular"] else math.inf
            due_s = compute_deadline_s(since_s, timeout_s, normal_gap_s, outages)
        if not gateway_name:
            return due_s

        gateway = devices.get(gateway_name)
        if gateway is None or gateway["ended"] or gateway["silent"]:
            return math.inf

        has_alarm = any(AlarmKey(rule, gateway_name) in self._silent for rule in self._rule_names)
        return due_s if self._seen[gateway_name].steady_s > due_s and not has_alarm else math.inf

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state to store, by step name."""
        self.is_changed = False
        entries = self._listening.take_changes()
        entries |= self._known.take_changes(exact=self._listening.period is not self._stored_period)
        self._stored_period = self._listening.period
        if self._stored_era.back != self._timeline.era.back:
            entries["seen"] = msgspec.msgpack.encode(self._seen)  # These times will soon occur a second time.
        self._stored_era = self._timeline.era
        return {"silence": entries}


def _check_send_intervals(watches: _Watches, devices: Iterable[DevicePresence]) -> Notice | None:
    """Return a warning if the rule would raise an alarm between two transmissions of a device."""
    rule = watches.rule
    if not rule.silent_s:
        return None
    for device in devices:
        interval_s = device.get("send_interval_s", 0.0)
        if interval_s >= rule.silent_s and not device["ended"] and watches(device["device"]):
            text = (
                f"alarm rule {rule.name} allows {format_duration(rule.silent_s)} of silence, but device "
                f"{device['device']} sends only every {format_duration(interval_s)}; raise silent or lower "
                "send_interval_s"
            )
            return Notice(level="warning", kind="alarm rule", name=rule.name, text=text)
    return None


def begin_silence(alarm: AlarmRule, device: str, site: str, since: SteadyTime) -> Occurrence:
    """Return the open alarm of a device, or of a whole site, that was last seen at `since`."""
    offset = timedelta(seconds=since.steady_s - since.wall_s)
    return Occurrence(alarm, device, "", _to_datetime(since.wall_s), site=site, offset=offset)


def get_silence_start(occurrence: Occurrence) -> SteadyTime:
    """Return the `since` that `begin_silence()` was given."""
    return SteadyTime((occurrence.since + occurrence.offset).timestamp(), occurrence.since.timestamp())


def _usual_timeout_s(device: DevicePresence | None) -> float:
    """Return the longest gap that is still normal for the device. It is infinite for one that sends irregularly."""
    if device is None:
        return _NEVER_SEEN_TIMEOUT_S
    if not device["usual_s"] or not (device["silent"] or device["regular"]):
        return math.inf
    return float(max(SILENT_TIMES * device["usual_s"], SILENT_MIN_US / 1e6))


def _to_datetime(at_s: float) -> datetime:
    return datetime.fromtimestamp(at_s, UTC)
