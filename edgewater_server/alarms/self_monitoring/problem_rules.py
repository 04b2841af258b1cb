"""Evaluate rules with `problems = true`: raise an alarm for each problem of the stack's status that lasts.

A problem counts from the time when this service first saw it, in steady time. It has cleared when it has been absent
for the rule's `ends_after`, while its service or device was able to report it. The `reading` of its alarm is its key.

Problems of a device and its children that begin together share one alarm, which ends with the last of them. So do
damaged files. Problems for different receivers do not. A single loss of data is raised at once.

Guarantees: nothing is raised that a `silent` rule or a built-in alarm tells the same receivers. Problems of receivers
are left to the built-in alarms, so that a message cannot keep its own cause alive. A receiver with `built_in = false`
gets only the problems of the rule's devices.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import get_gateway, label_device
from edgewater.status.conditions import Condition
from edgewater.text.plurals import count_of
from edgewater_server.alarms.definition.audiences import choose_for_outage, list_excluded
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.evaluation.occurrence import NOT_EXPECTED, NOT_WATCHED, OUTSIDE_HOURS, AlarmKey, Occurrence
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.silence.ingest_status import (
    IngestStatus,
    list_disconnected_services,
    list_mapping_outages,
    measure_audible_s,
)
from edgewater_server.alarms.tracking.routing import list_selectors
from edgewater_server.status.device_stats import DevicePresence
from lake.devices.expectation import may_be_silent
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries
from stream_jobs.presence.tracked_device import is_decommissioned

TOGETHER_S = 60.0
"""Problems begin together if they are at most this, plus a silent device's usual interval, apart."""
_STORED_AFTER_S = 10.0
"""A younger problem is not worth a commit. It counts anew after a restart."""
_NAMED_MAX = 3
_BUILT_IN_KINDS = ("deployment", "receiver")

_ControlAudience = Callable[[Condition, AlarmConfig], set[str]]
"""A function that returns the receivers who get a control's problem from its built-in alarm."""


class _Tracked(msgspec.Struct):
    """A problem that one rule follows.

    `noticed_s` is a steady time, and `since` the wall time of its start. `alarm` is the device and the reading of
    the alarm that announces it, once there is one. `is_shared` says that the problem was seen in a cluster's status.
    """

    rule: str
    key: str
    part: str
    device: str
    is_silence: bool
    noticed_s: float
    began_s: float
    since: datetime
    alarm: tuple[str, str] | None = None
    is_shared: bool = False

    @property
    def family(self) -> str:
        """The device or its gateway, or "" for a problem of the server."""
        return get_gateway(self.device) or self.device

    @property
    def group(self) -> str:
        """The name that problems have in common if they may share an alarm."""
        if self.key.endswith(":dropped"):
            return self.key  # Its alarm lasts an hour, and would hide the device's next problems.
        if self.key.startswith("damage:"):
            return "damage:"
        if self.key.startswith("control:"):
            return self.key  # Some receivers get it from a built-in alarm, and would miss what shares its alarm.
        return self.family or self.key


class _Stack:
    """The status of one evaluation, with the indexes that the rules need."""

    def __init__(
        self,
        document: IngestStatus,
        rules: AlarmConfig,
        device_details: DeviceDetails,
        control_audience: _ControlAudience,
    ) -> None:
        self._rules = rules
        self._control_audience = control_audience
        self.excluded = list_excluded(rules)
        self._listing = document["problems"]
        self._at_s = document["at"]
        self._parts = {process["name"] for process in document["processes"]}
        self.is_shared = "gaps" in document
        self._is_list_complete = document["devices"]["known"] <= len(document["devices"]["devices"])
        self._device_details = device_details
        self._silence_rules = [rule for rule in rules.alarms.values() if rule.kind == RuleKind.NO_DATA]
        self._disconnected = list_disconnected_services(document)
        self.devices = {device["device"]: device for device in document["devices"]["devices"]}
        self._services_with_outage = {*self._disconnected, *(service for service, _ in list_mapping_outages(document))}
        inaudible = {name for name, device in self.devices.items() if measure_audible_s(document, device) is None}

        self._owners: dict[tuple[str, str], set[str]] = {}
        self._children = defaultdict[str, list[str]](list)
        for name in self.devices:
            if gateway := get_gateway(name):
                self._children[gateway].append(name)

        self.problems: dict[str, Condition] = {}
        for problem in self._listing.problems:
            only_looks_silent = problem.cause == "silent" and (self._disconnected or problem.device in inaudible)
            if problem.kind not in _BUILT_IN_KINDS and not only_looks_silent:
                self.problems.setdefault(problem.key, problem)

    def explain_unwatched(self, rule: AlarmRule, device: str, *, is_silence: bool) -> str | None:
        """Return why the rule leaves out a problem of `device`, or None if it does not."""
        if not device:
            return None  # Every rule watches the server.
        details = self._device_details(device)
        if not rule.watches(device, details) or (is_silence and self._has_silence_rule(device)):
            return NOT_WATCHED
        if is_silence and may_be_silent(details):
            return NOT_EXPECTED
        return None

    def _has_silence_rule(self, device: str) -> bool:
        names = (device, *self._children.get(device, ()))  # A rule that watches a child also watches its gateway.
        rules = (rule for rule in self._silence_rules if not rule.reading)
        return any(rule.watches(name, self._device_details(name)) for rule in rules for name in names)

    def list_silent_children(self, tracked: _Tracked) -> list[str]:
        """Return the children of a gateway whose problem is that it is silent."""
        return self._children.get(tracked.device, []) if tracked.is_silence else []

    def list_owners(self, rule: AlarmRule, device: str) -> set[str]:
        """Return those of the rule's receivers whose selector matches `device`."""
        if (rule.name, device) not in self._owners:
            details = self._device_details(device)
            selectors = list_selectors(self._rules, rule).items()
            self._owners[rule.name, device] = {
                name for name, selector in selectors if selector.matches(device, details)
            }
        return self._owners[rule.name, device]

    def list_informed(self, problem: Condition) -> set[str]:
        """Return the receivers to which a built-in alarm about a control or a disconnection reports this problem."""
        if problem.kind == "control":
            return self._control_audience(problem, self._rules)

        is_disconnection = problem.cause in ("not-running", "blocked") or problem.cause.startswith("broker-")
        is_reported = problem.kind == "service" and is_disconnection and problem.part in self._services_with_outage
        is_gap = (problem.part, problem.cause) in (("log", "unreachable"), ("bridge", "missing"))
        if is_reported or (is_gap and self._disconnected):
            return {name for rule in self._silence_rules for name in rule.to} | choose_for_outage(self._rules)
        return set()

    def has_cleared(self, tracked: _Tracked) -> bool:
        """Return True if a problem is not listed, although its service or device could have reported it."""
        if tracked.key in self.problems or not self._listing.is_known(tracked.part):
            return False
        if not tracked.key.startswith("device:"):
            return True

        device = self.devices.get(tracked.device)
        if tracked.is_silence and tracked.is_shared and tracked.part not in self._parts:
            return self._has_silence_ended(tracked, device)
        if device is None:
            return self._is_list_complete and not self._disconnected
        if device["ended"]:
            return True  # A device that has shut down cleanly has no problems.
        if tracked.is_silence:
            # A bridge that has just started does not call any device silent yet.
            return abs(device["seen_at"] - tracked.since.timestamp()) > 1
        return not (device["silent"] or self._disconnected)

    def _has_silence_ended(self, tracked: _Tracked, device: DevicePresence | None) -> bool:
        """Judge a device whose last sighting has gone with a lost or retired host. Others may know an older one."""
        since_s = tracked.since.timestamp()
        if device is not None and (device["ended"] or device["seen_at"] > since_s + 1):
            return True
        return is_decommissioned((self._at_s - since_s) * 1e6, 0)


class ProblemEvaluator:
    """Evaluates the problem rules of one stack."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline) -> None:
        self._timeline = timeline
        self._stored = dict(stored["problems", "problem"])
        self._tracked: dict[tuple[str, str], _Tracked] = {}
        for value in self._stored.values():
            tracked = msgspec.msgpack.decode(value, type=prepare_type(_Tracked))
            self._tracked[tracked.rule, tracked.key] = tracked
        self._cleared_s: dict[tuple[str, str], float] = {}
        """The steady time since which a tracked problem has been absent."""
        self._changes: StateEntries = {}

    @property
    def is_changed(self) -> bool:
        """Whether there is state that is not stored yet."""
        return bool(self._changes)

    def evaluate(
        self,
        document: IngestStatus,
        rules: AlarmConfig,
        device_details: DeviceDetails,
        is_holding: Callable[[AlarmKey], bool],
        control_audience: _ControlAudience,
    ) -> list[Occurrence]:
        """Return the alarms that are open, and those that have ended since the last evaluation."""
        problem_rules = [rule for rule in rules.alarms.values() if rule.kind == RuleKind.PROBLEM]
        by_rule = defaultdict[str, dict[str, _Tracked]](dict)
        for tracked in self._tracked.values():
            if tracked.alarm is not None and not is_holding(_get_alarm_key(tracked.rule, tracked.alarm)):
                tracked.alarm = None  # An edit has ended the alarm, which may have been shared with another device.
            by_rule[tracked.rule][tracked.key] = tracked

        occurrences = []
        if problem_rules:
            stack = _Stack(document, rules, device_details, control_audience)
            for rule in problem_rules:
                occurrences += self._evaluate_rule(rule, by_rule[rule.name], stack)

        self._tracked = {(rule.name, key): item for rule in problem_rules for key, item in by_rule[rule.name].items()}
        self._cleared_s = {key: at_s for key, at_s in self._cleared_s.items() if key in self._tracked}
        self._note_changes()
        return occurrences

    def _evaluate_rule(self, rule: AlarmRule, followed: dict[str, _Tracked], stack: _Stack) -> list[Occurrence]:
        """Update `followed`, the rule's problems by key, and return the rule's alarms."""
        for key, problem in stack.problems.items():
            is_silence = problem.cause == "silent"
            if key in followed:
                followed[key].part = problem.part
            elif stack.explain_unwatched(rule, problem.device, is_silence=is_silence) is None:
                followed[key] = self._start_tracking(rule, problem)
            if key in followed:
                followed[key].is_shared = stack.is_shared

        ends = {}
        for tracked in [*followed.values()]:
            if (end := self._find_end(rule, tracked, stack)) is not None:
                del followed[tracked.key]
                if tracked.alarm is not None:
                    ends[tracked.alarm] = end

        alarms = {item.alarm: Occurrence(rule, *item.alarm, item.since) for item in followed.values() if item.alarm}
        if not rule.is_active_at(self._timeline.now):
            ends |= dict.fromkeys(alarms, (self._timeline.now, OUTSIDE_HOURS))
            alarms = {}

        occurrences = list(alarms.values())
        for (device, reading), (until, reason) in ends.items():
            if (device, reading) not in alarms:
                occurrences.append(Occurrence(rule, device, reading, until, until, reason=reason))
        if rule.is_active_at(self._timeline.now):
            occurrences += self._raise_due(rule, followed.values(), stack)
        return occurrences

    def _start_tracking(self, rule: AlarmRule, problem: Condition) -> _Tracked:
        now_s = self._timeline.steady.timestamp()
        since = self._timeline.now if problem.since is None else datetime.fromtimestamp(problem.since, UTC)
        is_silence = problem.cause == "silent"
        return _Tracked(
            rule=rule.name,
            key=problem.key,
            part=problem.part,
            device=problem.device,
            is_silence=is_silence,
            noticed_s=now_s,
            began_s=now_s - self._timeline.get_age_s(since),
            since=since,
        )

    def _find_end(self, rule: AlarmRule, tracked: _Tracked, stack: _Stack) -> tuple[datetime, str | None] | None:
        """Return the time and the reason if the rule need not follow the problem any longer."""
        now = self._timeline.now
        if reason := stack.explain_unwatched(rule, tracked.device, is_silence=tracked.is_silence):
            return now, reason
        if tracked.is_silence and tracked.alarm is None and tracked.key not in stack.problems:
            return now, None  # After an outage of the server, a device gets the whole duration to come back.

        if not stack.has_cleared(tracked):
            self._cleared_s.pop((rule.name, tracked.key), None)
            return None
        now_s = self._timeline.steady.timestamp()
        absent_s = now_s - self._cleared_s.setdefault((rule.name, tracked.key), now_s)
        if absent_s < rule.ends_after_s:
            return None
        is_forgotten = tracked.is_silence and tracked.device not in stack.devices
        return now - timedelta(seconds=absent_s), NOT_EXPECTED if is_forgotten else None

    def _raise_due(self, rule: AlarmRule, followed: Iterable[_Tracked], stack: _Stack) -> list[Occurrence]:
        """Give each problem that has lasted an alarm, and return the new alarms."""
        families = defaultdict[str, list[_Tracked]](list)
        # A device's own problem leads an alarm, because it is the likely cause of its children's.
        for tracked in sorted(followed, key=lambda item: (item.device != item.family, item.key)):
            families[tracked.group].append(tracked)

        now_s = self._timeline.steady.timestamp()
        raised = []
        for family in families.values():
            for tracked in family:
                problem = stack.problems.get(tracked.key)
                is_due = problem is not None and (problem.is_single_loss or now_s - tracked.noticed_s >= rule.hold_s)
                if is_due and tracked.alarm is None and (occurrence := _raise(rule, tracked, family, stack)):
                    raised.append(occurrence)
        return raised

    def _note_changes(self) -> None:
        now_s = self._timeline.steady.timestamp()
        entries = {}
        for key, tracked in self._tracked.items():
            if tracked.alarm is not None or now_s - tracked.noticed_s >= _STORED_AFTER_S:
                entries[f"problem {msgspec.json.encode(key).decode()}"] = msgspec.msgpack.encode(tracked)

        self._changes |= {name: value for name, value in entries.items() if self._stored.get(name) != value}
        self._changes |= dict.fromkeys(self._stored.keys() - entries.keys(), TOMBSTONE)
        self._stored = entries

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state to store, by step name."""
        changes, self._changes = self._changes, {}
        return {"problems": changes}


def _raise(rule: AlarmRule, tracked: _Tracked, family: list[_Tracked], stack: _Stack) -> Occurrence | None:
    """Return a new alarm for a problem and those that began with it, or None if its receivers know enough."""
    companions = [other for other in family if _began_together(tracked, other, stack)]
    owners = stack.list_owners(rule, tracked.device)
    companions = [other for other in companions if stack.list_owners(rule, other.device) == owners]
    if tracked.is_silence and (alarm := next((other.alarm for other in companions if other.alarm), None)):
        tracked.alarm = alarm  # Silence is noticed later than its cause.
        return None

    skipped = stack.list_informed(stack.problems[tracked.key])
    if not tracked.device:
        skipped |= stack.excluded
    receivers = tuple(name for name in rule.to if name not in skipped)
    if rule.to and not receivers:
        return None

    members = [other for other in companions if other.alarm is None and other.key in stack.problems]
    leader = members[0]
    alarm = leader.device, leader.key
    if any(other.alarm == alarm for other in family):
        # The problem has returned, and its first alarm is still open for the others that began with it.
        tracked.alarm = alarm
        return None
    for member in members:
        member.alarm = alarm

    text = _describe_problems([stack.problems[member.key] for member in members])
    children = tuple(child for member in members for child in stack.list_silent_children(member))
    return Occurrence(
        replace(rule, to=receivers), *alarm, leader.since, more={"problem": text}, silent_children=children
    )


def _began_together(first: _Tracked, second: _Tracked, stack: _Stack) -> bool:
    # A device was last seen up to one interval before the failure.
    silent = [stack.devices.get(tracked.device) for tracked in (first, second) if tracked.is_silence]
    interval_s = max((device["usual_s"] for device in silent if device is not None), default=0.0)
    return abs(first.began_s - second.began_s) <= TOGETHER_S + interval_s


def _get_alarm_key(rule: str, alarm: tuple[str, str]) -> AlarmKey:
    device, reading = alarm
    return AlarmKey(rule, device, reading=reading)


def _describe_problems(problems: list[Condition]) -> str:
    """Describe the problems of one alarm."""
    if len(problems) == 1:
        return str(problems[0])

    silent = [problem for problem in problems if problem.cause == "silent"]
    others = [problem for problem in problems if problem.cause != "silent"]
    parts = []
    if silent:
        names = ", ".join(label_device(problem.device) for problem in silent[:_NAMED_MAX])
        more = ", ..." if len(silent) > _NAMED_MAX else ""
        verb = "is" if len(silent) == 1 else "are"
        parts.append(f"{count_of(len(silent), 'device')} {verb} silent ({names}{more})")
    parts += map(str, others[:_NAMED_MAX])
    if len(others) > _NAMED_MAX:
        parts.append(f"and {count_of(len(others) - _NAMED_MAX, 'more problem')}")
    return "; ".join(parts)
