"""Raise one built-in alarm for each control that has a problem on any of its devices.

Limits: nothing is stored but the alarm itself. So a restart of the service starts both delays anew, and takes an open
alarm to be about the problems that its control has then.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from edgewater.protocol.names import label_device
from edgewater.status.conditions import Condition
from edgewater.status.services import ControlProblem, to_control_condition
from edgewater_server.alarms.definition.audiences import choose_for_control
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.evaluation.occurrence import NOT_WATCHED, Occurrence
from edgewater_server.alarms.evaluation.timeline import Timeline

CONTROL_ALARM_DELAY = timedelta(minutes=1)
"""A control that has had a problem for this long raises its alarm."""
_CALM_PERIOD = timedelta(minutes=10)
"""The alarm ends after this long without a problem, so that one which comes and goes is sent once."""
_RULE_PREFIX = "Edgewater cannot control "
_NAMED_MAX = 3


@dataclass(slots=True)
class _OpenAlarm:
    """`announced` has the keys of the problems that it was raised for. `calm_since` is a steady time."""

    receivers: Collection[str]
    announced: set[str] = field(default_factory=set)
    calm_since: datetime | None = None


class ControlAlarms:
    """Follows the problems of one stack's controls."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._open: dict[str, _OpenAlarm] = {}
        self._trouble_since: dict[str, datetime] = {}
        """The steady time since which each control has had a problem."""
        self._unheard_at: dict[str, datetime] = {}
        """The last steady time at which an offline device's mapping had an outage, by the key of its problem."""
        self._unheard_controls: set[str] = set()
        """The controls that have such a device now."""

    def evaluate(
        self,
        problems: Iterable[ControlProblem],
        rules: AlarmConfig,
        open_alarms: Mapping[str, Collection[str]],
        is_unheard: Callable[[str], bool],
    ) -> list[Occurrence]:
        """Return the alarms that are open, and those that have just ended.

        `open_alarms` has the receivers of the built-in alarms whose condition has not ended, by the name of the rule.
        `is_unheard` tells whether a device's mapping has an outage.
        """
        steady = self._timeline.steady
        self._unheard_at = {key: at for key, at in self._unheard_at.items() if steady - at < CONTROL_ALARM_DELAY}
        self._unheard_controls = set()
        by_control = defaultdict[str, list[Condition]](list)
        for problem in problems:
            condition = to_control_condition(problem, part="")
            by_control[problem["control"]].append(condition)
            if condition.cause == "offline" and is_unheard(condition.device):
                self._unheard_at[condition.key] = steady
                self._unheard_controls.add(problem["control"])

        self._follow_open_alarms(open_alarms, by_control)
        occurrences = [self._continue_alarm(name, rules, has_problem=name in by_control) for name in self._open]

        previous, self._trouble_since = self._trouble_since, {}
        for name, conditions in by_control.items():
            certain = [condition for condition in conditions if self._unheard_at.get(condition.key) != steady]
            if not certain:
                continue
            since = self._trouble_since[name] = previous.get(name, steady)
            if name not in self._open and steady - since >= CONTROL_ALARM_DELAY:
                occurrences.append(self._raise_alarm(name, rules, certain, steady - since))
        return occurrences

    def _follow_open_alarms(
        self, open_alarms: Mapping[str, Collection[str]], by_control: Mapping[str, list[Condition]]
    ) -> None:
        """Take over the stored alarms, and forget those that have ended or could not be stored."""
        previous, self._open = self._open, {}
        for rule, receivers in open_alarms.items():
            if rule.startswith(_RULE_PREFIX):
                name = rule.removeprefix(_RULE_PREFIX)
                alarm = self._open[name] = previous.get(name) or _OpenAlarm(receivers)
                if not alarm.announced:
                    alarm.announced = {condition.key for condition in by_control.get(name, ())}

    def _continue_alarm(self, name: str, rules: AlarmConfig, *, has_problem: bool) -> Occurrence:
        alarm = self._open[name]
        now, steady = self._timeline.now, self._timeline.steady
        rule = _make_rule(name, alarm.receivers)
        if name not in rules.controls:
            return Occurrence(rule, "", "", now, until=now, reason=NOT_WATCHED)

        alarm.calm_since = None if has_problem else alarm.calm_since or steady
        calm = steady - (alarm.calm_since or steady)
        return Occurrence(rule, "", "", now, until=now - calm if calm >= _CALM_PERIOD else None)

    def _raise_alarm(self, name: str, rules: AlarmConfig, conditions: list[Condition], age: timedelta) -> Occurrence:
        receivers = choose_for_control(rules, name)
        self._open[name] = _OpenAlarm(receivers, {condition.key for condition in conditions})
        since = self._timeline.now - age
        return Occurrence(_make_rule(name, receivers), "", "", since, more={"why": _describe_problems(conditions)})

    def choose_for_outage(self, rules: AlarmConfig) -> set[str]:
        """Return the receivers who must learn of an outage, because it keeps the alarm of a control from them.

        Those of the rules for problems are left out, since the outage is a problem.
        """
        receivers = {receiver for name in self._unheard_controls for receiver in choose_for_control(rules, name)}
        return receivers.difference(*(rule.to for rule in rules.alarms.values() if rule.kind == RuleKind.PROBLEM))

    def list_informed(self, problem: Condition, rules: AlarmConfig) -> set[str]:
        """Return the receivers to which a rule for problems must not send this problem of a control.

        They have got it from the control's alarm, or are about to. Nobody gets an offline device during an outage of
        its mapping, or just after it.
        """
        if problem.key in self._unheard_at:
            return {*rules.receivers, *rules.calls}

        name = problem.name.removesuffix(f"/{problem.device}")
        if (alarm := self._open.get(name)) is None:
            return choose_for_control(rules, name)
        return set(alarm.receivers) if problem.key in alarm.announced else set()


def name_control_rule(control: str) -> str:
    """Return the name of the built-in rule about a control."""
    return _RULE_PREFIX + control


def _make_rule(control: str, receivers: Iterable[str]) -> AlarmRule:
    return AlarmRule(name=name_control_rule(control), kind=RuleKind.BUILT_IN, to=tuple(sorted(receivers)), text="{why}")


def _describe_problems(conditions: list[Condition]) -> str:
    """Describe the first problem of a control, and name the other devices that have one."""
    first, *others = conditions
    text = "C" + str(first).removeprefix("c")
    if not others:
        return text

    names = ", ".join(label_device(condition.device) for condition in others[:_NAMED_MAX])
    more = f" and {len(others) - _NAMED_MAX:,} more" if len(others) > _NAMED_MAX else ""
    return f"{text}. It also has a problem on {names}{more}"
