"""Evaluate `silent` rules that have a `reading`: find the devices whose last value (`last_values.py`) is too old.

As in `no_data_rules.py`, silence is steady time in which all brokers, bridges and mappings were up. Values come from
the lake, so the present is the time up to which the workers have written it, and their lag raises nothing.

A value that is overdue is traced to its sender, which is the device or a child's gateway:

    the sender was seen after the value was due     an alarm for the device's reading
    the sender has shut down cleanly before that    no alarm, so that runs with `--once` are judged one by one
    its whole site is silent                        one alarm for the site
    the gateway is silent                           one alarm for the gateway
    the device is silent                            an alarm for the device's reading

Many children whose values stop together share an alarm (`silent_buses.py`). Timeouts restart when the alarm of a site,
gateway or bus ends. An agent's clean shutdown counts as an outage (`deadlines.py`).

A probe rule watches only the devices that `dead_probes.py` names.

Limits: a rule visits only the devices whose last value is older than its timeout.
"""

import bisect
import itertools
import math
import statistics
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from types import MappingProxyType

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import get_gateway
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.definition.probe_rules import ProbeRule
from edgewater_server.alarms.evaluation.lateness import get_send_interval_s
from edgewater_server.alarms.evaluation.occurrence import (
    NOT_EXPECTED,
    NOT_WATCHED,
    OUTSIDE_HOURS,
    RULE_CHANGED,
    AlarmKey,
    Occurrence,
)
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.evaluation.value_sources import get_arrival_column
from edgewater_server.alarms.thresholds.unconfirmed_runs import UnconfirmedRuns
from edgewater_server.alarms.thresholds.values import IS_LIVE_SQL
from lake.devices.expectation import is_retired, may_be_silent
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_identifier
from stream_jobs.jobs.state_store import StateEntries
from stream_jobs.presence.tracked_device import IRREGULAR_US, SILENT_MIN_US, SILENT_TIMES, is_decommissioned

from .dead_probes import DeadProbes
from .deadlines import compute_deadline_s
from .last_values import ARRIVALS_KEPT, LastValues, Source, list_tables, select_arrivals
from .listening import SteadyTime
from .no_data_rules import Sightings, begin_silence, get_silence_start
from .silent_buses import Child, SilentBuses, is_bus_alarm

_USUAL_MIN_S = SILENT_MIN_US / 1e6
_IRREGULAR_S = IRREGULAR_US / 1e6
_READ_INTERVAL_S = 5.0
_IDLE_READ_INTERVAL_S = _USUAL_MIN_S - _READ_INTERVAL_S
"""Leaves time for two reads before the value of a run that has begun meanwhile is overdue."""
_SHUTDOWN_SETTLE_S = 15.0
"""An agent that has started again counts as shut down until its first report, which comes within this time."""


@dataclass
class _Pass:
    """What one evaluation knows."""

    sightings: Sightings
    details: DeviceDetails
    sites: dict[str, dict[str, list[str]]] = field(default_factory=dict)
    """The senders that should be online, by a rule's `together` and by site."""
    newest: dict[tuple[str, str], SteadyTime] = field(default_factory=dict)

    def get_send_interval_s(self, sender: str) -> float:
        device = self.sightings.devices.get(sender)
        return device.get("send_interval_s", 0.0) if device else 0.0

    def list_senders(self, together: str, site: str) -> list[str]:
        if together not in self.sites:
            self.sites[together] = defaultdict(list)
            for name, device in self.sightings.devices.items():
                if not (get_gateway(name) or device["ended"] or may_be_silent(self.details(name))):
                    self.sites[together][self.details(name).get(together, "")].append(name)
        return self.sites[together][site]

    def find_newest(self, together: str, site: str) -> SteadyTime | None:
        """Return when the site was last seen, or None if it has no senders."""
        if (together, site) not in self.newest and (senders := self.list_senders(together, site)):
            self.newest[together, site] = max(self.sightings.seen[name] for name in senders)
        return self.newest.get((together, site))


class SilentReadingEvaluator:
    """Evaluates the `silent` rules with a `reading`. Call `set_rules()` first."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline) -> None:
        self._timeline = timeline
        self._values = LastValues(stored, timeline)
        self._probes = DeadProbes(stored, timeline)
        self._present_s = -math.inf
        """The steady time up to which all received values have been read."""
        self._back_s: dict[tuple[str, str, str], float] = {}
        """The steady time at which the alarm of a gateway or site ended, by rule, gateway and site."""
        if back := stored["silent readings", "back"].get("back"):
            self._back_s = msgspec.msgpack.decode(back, type=prepare_type(dict[tuple[str, str, str], float]))
        self._has_returns = False

    def set_rules(self, alarms: Iterable[AlarmRule], holding: Iterable[Occurrence], runs: UnconfirmedRuns) -> None:
        """Switch to these rules. `holding` are the no-data alarms whose condition has not ended."""
        self._rules = {rule.name: rule for rule in alarms if rule.kind == RuleKind.NO_DATA and rule.reading}
        self._has_only_probe_rules = all(isinstance(rule, ProbeRule) for rule in self._rules.values())
        self._probes.set_runs(runs)
        own = [occurrence for occurrence in holding if occurrence.alarm.reading]
        self._buses = SilentBuses(item for item in own if is_bus_alarm(item.device, item.reading))
        self._silent = {item.key: item for item in own if item.key not in self._buses.open}
        self._values.set_sources({_get_source(rule) for rule in self._rules.values()})
        self._back_s = {key: at_s for key, at_s in self._back_s.items() if key[0] in self._rules}

        timeouts_s = [rule.silent_s or _USUAL_MIN_S for rule in self._rules.values()]
        self._read_interval_s = min(_READ_INTERVAL_S, min(timeouts_s, default=0.0) / 4)
        self._next_read_s = -math.inf

    def evaluate(
        self,
        snapshot: InternalSnapshot,
        committed_until: datetime | None,
        sightings: Sightings | None,
        device_details: DeviceDetails,
    ) -> list[Occurrence]:
        """Return the alarms that are open, and those that have ended since the last evaluation.

        `snapshot` has every row received before `committed_until`, which is None if that time is unknown.
        """
        if not self._rules or sightings is None:
            return []

        now_s = self._timeline.steady.timestamp()
        is_reading = committed_until is not None and now_s >= self._next_read_s
        if is_reading and committed_until is not None:
            self._values.read(snapshot, committed_until)
            self._present_s = now_s - self._timeline.get_age_s(committed_until)
            self._probes.note_read(self._present_s)
            is_idle = self._has_only_probe_rules and self._probes.is_idle and not (self._silent or self._buses.open)
            self._next_read_s = now_s + (_IDLE_READ_INTERVAL_S if is_idle else self._read_interval_s)

        current = _Pass(sightings, device_details)
        ended = []
        for key, occurrence in [*self._silent.items()]:
            if end := self._find_end(occurrence, current):
                del self._silent[key]
                until_s, reason = end
                ended.append(replace(occurrence, until=datetime.fromtimestamp(until_s, UTC), reason=reason))

        if is_reading:
            ended += self._end_bus_alarms(current)
        if is_reading and sightings.listening.period is not None:
            self._forget_gone_devices(current)
            self._raise_overdue(current)
        return [*self._silent.values(), *self._buses.open.values(), *ended]

    def get_last_value_s(self, rule: AlarmRule, device: str) -> float | None:
        """Return the wall time of the device's last value of the rule's reading, or None if there is none."""
        if rule.name not in self._rules:
            return None
        last = self._values.by_source[_get_source(rule)].get(device)
        return None if last is None else last.wall_s

    def _watches(self, rule: AlarmRule, device: str, current: _Pass) -> bool:
        return not self._probes.rules_out(rule, device) and _is_watched(rule, device, current.details)

    def _group_children(self, rule: AlarmRule, current: _Pass) -> dict[str, list[Child]]:
        """Return the children that have had the reading and have no alarm of their own, by gateway."""
        by_gateway = defaultdict[str, list[Child]](list)
        for name, last in self._values.by_source[_get_source(rule)].items():
            if (gateway := get_gateway(name)) and _get_key(rule, name) not in self._silent:
                timeout_s = _get_timeout_s(rule, last.arrivals_s, current.get_send_interval_s(gateway))
                by_gateway[gateway].append(Child(name, last.steady_s, timeout_s))
        return by_gateway

    def _end_bus_alarms(self, current: _Pass) -> list[Occurrence]:
        ended = []
        for rule_name in {bus.alarm.name for bus in self._buses.open.values()}:
            rule = self._rules[rule_name]
            is_watched = partial(self._watches, rule, current=current)
            ended += self._buses.end_alarms(rule, self._group_children(rule, current), is_watched, self._timeline.now)

        for bus in ended:
            if bus.reason is None:  # Its last children may not have been polled yet.
                self._note_return(bus, self._present_s)
        return ended

    def _note_return(self, occurrence: Occurrence, at_s: float) -> None:
        self._back_s[occurrence.alarm.name, occurrence.device, occurrence.site] = at_s
        self._has_returns = True

    def _forget_gone_devices(self, current: _Pass) -> None:
        for source, by_device in self._values.by_source.items():
            for name in by_device.keys() - current.sightings.devices.keys():
                unseen_us = (self._present_s - by_device[name].steady_s) * 1e6
                is_gone = is_decommissioned(unseen_us, 0.0) and name not in current.sightings.registered
                if current.sightings.is_complete and (is_gone or is_retired(current.details(name))):
                    self._values.forget(source, name)

    def _raise_overdue(self, current: _Pass) -> None:
        present_s = min(self._present_s, current.sightings.at.steady_s)
        by_source = self._values.by_source
        sources = {_get_source(rule) for rule in self._rules.values() if not isinstance(rule, ProbeRule)}
        oldest_first = {
            source: sorted((last.steady_s, name) for name, last in by_source[source].items()) for source in sources
        }
        for rule in self._rules.values():
            if not rule.is_active_at(self._timeline.now):
                continue

            if isinstance(rule, ProbeRule):
                names = self._probes.list_candidates(rule, by_source[_get_source(rule)])
            else:
                candidates = oldest_first[_get_source(rule)]
                count = bisect.bisect(candidates, (present_s - (rule.silent_s or _USUAL_MIN_S), ""))
                names = [name for _, name in candidates[:count]]

            overdue = []
            for name in names:
                if _get_key(rule, name) in self._silent or not _is_watched(rule, name, current.details):
                    continue
                if occurrence := self._judge(rule, name, current, present_s):
                    overdue.append(occurrence)

            on_buses = self._open_bus_alarms(rule, overdue, current)
            overdue = [occurrence for occurrence in overdue if occurrence.device not in on_buses]
            if overdue and isinstance(rule, ProbeRule):
                overdue = self._probes.describe(rule, overdue, current.details)
            for occurrence in overdue:
                self._silent.setdefault(occurrence.key, occurrence)

    def _open_bus_alarms(self, rule: AlarmRule, overdue: list[Occurrence], current: _Pass) -> set[str]:
        """Return the children whose bus has, or is about to get, one alarm for all of them."""
        if rule.together == "none" or rule.moves_machines or not any(get_gateway(item.device) for item in overdue):
            return set()

        watched = {
            gateway: [child for child in children if self._watches(rule, child.name, current)]
            for gateway, children in self._group_children(rule, current).items()
        }
        return self._buses.absorb(overdue, watched)

    def _judge(self, rule: AlarmRule, name: str, current: _Pass, present_s: float) -> Occurrence | None:
        """Return the alarm that the age of a device's last value calls for, if any."""
        sightings = current.sightings
        last = self._values.by_source[_get_source(rule)][name]
        last_time = SteadyTime(last.steady_s, last.wall_s)
        own_alarm = replace(begin_silence(rule, name, "", last_time), reading=rule.reading)
        sender_name = get_gateway(name) or name
        sender = sightings.devices.get(sender_name)
        if sender is None and not (sightings.is_complete and name in sightings.registered):
            return None  # The device is not expected, or may only be missing from an incomplete list.

        seen = sightings.seen[sender_name] if sender else last_time
        send_interval_s = current.get_send_interval_s(sender_name)
        timeout_s = _get_timeout_s(rule, last.arrivals_s, send_interval_s)
        normal_gap_s = _get_usual_timeout_s(last.arrivals_s, send_interval_s)
        site = current.details(sender_name).get(rule.together, "")
        if sender and sender["ended"]:
            has_settled = present_s > seen.steady_s + min(timeout_s, _SHUTDOWN_SETTLE_S)
            outages = sightings.listening.list_outages(last.steady_s, sender)
            is_overdue = seen.steady_s > compute_deadline_s(last.steady_s, timeout_s, normal_gap_s, outages)
            return own_alarm if has_settled and is_overdue else None

        restarts_s = [self._back_s.get(key, 0.0) for key in ((rule.name, sender_name, ""), (rule.name, "", site))]
        since_s = max(last.steady_s, *restarts_s)
        outages = sightings.listening.list_outages(since_s, sender, sender_name)
        due_s = compute_deadline_s(since_s, timeout_s, normal_gap_s, outages)
        is_covered = AlarmKey(rule.name, site=site) in self._silent or AlarmKey(rule.name, sender_name) in self._silent
        if present_s <= due_s or is_covered:
            return None
        if seen.steady_s > due_s:
            return own_alarm  # The sender is alive, so only this reading has stopped.

        # An agent that is alive may only be between two reports.
        away_s = max(timeout_s, SILENT_TIMES * sender["usual_s"]) if sender and sender["regular"] else timeout_s
        is_grouped = bool(site) and len(current.list_senders(rule.together, site)) > 1
        newest = current.find_newest(rule.together, site) if is_grouped else None
        if newest is not None and newest.steady_s <= due_s:
            return begin_silence(rule, "", site, newest) if present_s > newest.steady_s + away_s else None
        if sender_name == name and name not in sightings.gateways:
            return own_alarm  # No other device depends on this one.
        return begin_silence(rule, sender_name, "", seen) if present_s > seen.steady_s + away_s else None

    def _find_end(self, occurrence: Occurrence, current: _Pass) -> tuple[float, str | None] | None:
        """Return the wall time and the reason if the alarm has ended."""
        rule = occurrence.alarm
        since_s = get_silence_start(occurrence).steady_s
        now_s = self._timeline.now.timestamp()
        by_device = self._values.by_source[_get_source(rule)]
        if occurrence.reading:
            last = by_device.get(occurrence.device)
            if last is not None and last.arrivals_s and last.steady_s > since_s + 0.001:
                return last.wall_s, None
        elif (seen := _find_last_seen(occurrence, current)) and seen.steady_s > since_s + 1:
            self._note_return(occurrence, seen.steady_s)
            return seen.wall_s, None

        if reason := self._explain_unwatched(occurrence, current, by_device):
            return now_s, reason
        if not rule.is_active_at(self._timeline.now):
            return now_s, OUTSIDE_HOURS
        silent_s = self._timeline.steady.timestamp() - since_s
        if silent_s < (rule.silent_s or 0.0):
            return now_s, RULE_CHANGED
        return None

    def _explain_unwatched(self, occurrence: Occurrence, current: _Pass, devices: Collection[str]) -> str | None:
        """Return why the alarm's rule no longer covers it, or None if it does. `devices` have had the reading."""
        rule = occurrence.alarm
        sightings = current.sightings
        if occurrence.device:
            is_listed = occurrence.device in sightings.devices or occurrence.device in sightings.registered
            if may_be_silent(current.details(occurrence.device)) or (sightings.is_complete and not is_listed):
                return NOT_EXPECTED
        if occurrence.reading:
            return None if self._watches(rule, occurrence.device, current) else NOT_WATCHED
        if not sightings.is_complete or self._next_read_s == -math.inf:
            return None  # The devices, or their values, are not known yet.

        senders = {occurrence.device} if occurrence.device else {*current.list_senders(rule.together, occurrence.site)}
        behind = (name for name in devices if (get_gateway(name) or name) in senders)
        return None if any(self._watches(rule, name, current) for name in behind) else NOT_WATCHED

    @property
    def is_changed(self) -> bool:
        """Whether there is state that must be stored now."""
        return self._has_returns or self._values.is_changed

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state to store, by step name."""
        changes = self._values.take_changes() | self._probes.take_changes()
        if self._has_returns:
            changes["silent readings"] = {"back": msgspec.msgpack.encode(self._back_s)}
        self._has_returns = False
        return changes


def _get_source(rule: AlarmRule) -> Source:
    return Source(rule.stream, rule.reading)


def _get_key(rule: AlarmRule, device: str) -> AlarmKey:
    return AlarmKey(rule.name, device, reading=rule.reading)


def _is_watched(rule: AlarmRule, device: str, device_details: DeviceDetails) -> bool:
    details = device_details(device)
    return rule.watches(device, details) and not may_be_silent(details)


def _find_last_seen(occurrence: Occurrence, current: _Pass) -> SteadyTime | None:
    """Return when the gateway or site of an alarm was last seen."""
    if occurrence.site:
        return current.find_newest(occurrence.alarm.together, occurrence.site)
    if occurrence.device in current.sightings.devices:
        return current.sightings.seen[occurrence.device]
    return None


def _get_timeout_s(rule: AlarmRule, arrivals_s: list[int], send_interval_s: float) -> float:
    """Return how long after a value the next one must have arrived. A metered sender holds it back for a while."""
    if rule.silent_s:
        return rule.silent_s + send_interval_s
    return _get_usual_timeout_s(arrivals_s, send_interval_s)


def _get_usual_timeout_s(arrivals_s: list[int], send_interval_s: float) -> float:
    """Return the longest gap between two values that is still normal."""
    gaps_s = [max(later - earlier, send_interval_s) for earlier, later in itertools.pairwise(arrivals_s)]
    if len(gaps_s) < 2:
        return max(_IRREGULAR_S, SILENT_TIMES * max([send_interval_s, *gaps_s]))

    usual_s = statistics.median(gaps_s)
    # Arrivals are whole seconds, and a single long outage must not make a reading irregular.
    spread_s = statistics.fmean(min(abs(gap_s - usual_s), usual_s) for gap_s in gaps_s)
    is_regular = spread_s <= usual_s / 2 or SILENT_TIMES * max(gaps_s) <= _USUAL_MIN_S
    return max(SILENT_TIMES * usual_s, _USUAL_MIN_S if is_regular else _IRREGULAR_S)


def replay_silent_reading(
    snapshot: InternalSnapshot,
    rule: AlarmRule,
    device_details: DeviceDetails,
    since: datetime,
    send_intervals_s: Mapping[str, float] = MappingProxyType({}),
) -> list[Occurrence]:
    """Return the alarms that `rule` would have raised for the rows received from `since` on.

    The lake shows neither outages nor clean shutdowns, so these count as silence, and each device has its own alarm.
    The present is the arrival of the newest row of the reading's table.
    """
    tables = list_tables(snapshot, rule.stream)
    if not tables:
        return []

    sql = f"""WITH marked AS (
            SELECT device, received_at, is_number, is_text,
                min(received_at) FILTER (is_number) OVER (PARTITION BY device) AS numeric_since,
                min(received_at) OVER (PARTITION BY device) AS first_at
            FROM ({select_arrivals(snapshot, rule.stream, [rule.reading])}) WHERE received_at >= $1),
        arrivals AS (
            SELECT DISTINCT device, received_at FROM marked
            WHERE is_number OR received_at = first_at OR (is_text AND (received_at < numeric_since) IS NOT false)),
        gaps AS (
            SELECT device, received_at, lead(received_at) OVER by_time AS next_at,
                list(epoch(received_at)::BIGINT) OVER (by_time ROWS {ARRIVALS_KEPT - 1} PRECEDING) AS arrivals_s
            FROM arrivals WINDOW by_time AS (PARTITION BY device ORDER BY received_at))
        SELECT *, epoch(coalesce(next_at, $2) - received_at) AS gap_s FROM gaps WHERE gap_s > $3"""  # noqa: S608 - quoted
    present = max(_find_newest_arrival(snapshot, table, since) for table in tables)

    occurrences = []
    for row in snapshot.query(sql, [since, present, rule.silent_s or _USUAL_MIN_S]).arrow().to_pylist():
        device = row["device"]
        send_interval_s = get_send_interval_s(send_intervals_s, device)
        timeout_s = _get_timeout_s(rule, sorted(set(row["arrivals_s"])), send_interval_s)
        due = row["received_at"] + timedelta(seconds=timeout_s)
        if _is_watched(rule, device, device_details) and _is_active_between(rule, due, row["next_at"] or present):
            occurrences.append(Occurrence(rule, device, rule.reading, row["received_at"], row["next_at"]))
    return occurrences


def _find_newest_arrival(snapshot: InternalSnapshot, table: str, since: datetime) -> datetime:
    """Return when the last row arrived that was not imported, or `since` if there is none after that."""
    arrival = get_arrival_column(snapshot, table)
    has_function = any(column.name == "function" for column in snapshot.columns(table))
    is_live = IS_LIVE_SQL if has_function else "true"
    sql = f"SELECT max({arrival}) FROM {quote_identifier(table)} r WHERE {arrival} >= ? AND {is_live}"  # noqa: S608 - quoted
    newest: datetime | None = snapshot.query(sql, [since]).arrow()[0][0].as_py()
    return newest or since


def _is_active_between(rule: AlarmRule, start: datetime, end: datetime) -> bool:
    """Return True if the period is not empty, and the rule's `hours` include a minute of it."""
    minutes = math.ceil(min(end - start, timedelta(weeks=1)) / timedelta(minutes=1))
    return any(rule.is_active_at(start + timedelta(minutes=minute)) for minute in range(minutes))
