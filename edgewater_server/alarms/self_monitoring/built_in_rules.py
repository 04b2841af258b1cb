"""Evaluate the built-in rules about Edgewater itself: outages, receivers, calls, controls and deployments."""

from collections.abc import Iterator
from datetime import datetime, timedelta

from edgewater.status.conditions import Condition
from edgewater_server.alarms.calls.queue import CallQueue
from edgewater_server.alarms.controls.loop import ControlLoop
from edgewater_server.alarms.definition.audiences import choose_for_outage, choose_substitutes, list_operators
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.delivery.delivery_queue import NotificationSender
from edgewater_server.alarms.evaluation.occurrence import AlarmKey, Occurrence
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.silence.ingest_status import IngestStatus, list_disconnected_services, list_mapping_outages
from edgewater_server.alarms.tracking.tracker import AlarmRecord, AlarmTracker

from .control_alarms import ControlAlarms

DISCONNECTED_ALARM_DELAY = timedelta(minutes=1)
"""A broker, bridge or mapping that is down for this long raises a built-in alarm."""
RECEIVER_ALARM_DELAY = timedelta(minutes=5)
"""A receiver that fails for this long raises a built-in alarm."""
DEPLOYMENT_ALARM_DELAY = timedelta(minutes=1)
"""A paused rollout, or a device that cannot run its revision, raises a built-in alarm after this long."""
_DEPLOYMENT_RULE_PREFIX = "Edgewater cannot deploy "
_MAPPING_RULE_PREFIX = "Edgewater cannot hear mapping "
_NOTHING_HEARD = "Edgewater hears nothing"


class BuiltInEvaluator:
    """Evaluates the built-in rules of one stack. It stores nothing, so the delays restart with the service."""

    def __init__(self, timeline: Timeline, sender: NotificationSender, calls: CallQueue, controls: ControlLoop) -> None:
        self._timeline = timeline
        self._sender = sender
        self._calls = calls
        self._controls = controls
        self._control_alarms = ControlAlarms(timeline)
        self._trouble_since: dict[str, datetime] = {}
        """The steady time since which the condition of each built-in rule has held."""

    def evaluate(
        self, document: IngestStatus, rules: AlarmConfig, tracker: AlarmTracker, now: datetime
    ) -> Iterator[Occurrence]:
        """Yield the alarms that are open, and those of controls that have just ended."""
        steady = self._timeline.steady
        previous, self._trouble_since = self._trouble_since, {}

        def raise_after(name: str, since: datetime, after: timedelta, to: set[str], text: str) -> Iterator[Occurrence]:
            started = previous.get(name) or steady - (now - since)
            self._trouble_since[name] = started
            if steady - started >= after or tracker.is_holding(AlarmKey(name)):
                rule = AlarmRule(name=name, kind=RuleKind.BUILT_IN, to=tuple(sorted(to)), text="{why}")
                yield Occurrence(rule, "", "", now - (steady - started), more={"why": text})

        open_alarms = {entry.rule: entry.told.splitlines() for entry in _list_holding(tracker)}
        problems = self._controls.list_problems()
        yield from self._control_alarms.evaluate(problems, rules, open_alarms, self._controls.has_outage)

        alarms = rules.alarms.values()
        to = choose_for_outage(rules) | self._control_alarms.choose_for_outage(rules)
        is_outage_open = any(rule == _NOTHING_HEARD or rule.startswith(_MAPPING_RULE_PREFIX) for rule in open_alarms)
        if to or any(alarm.kind == RuleKind.NO_DATA for alarm in alarms) or (is_outage_open and rules.controls):
            for name, text in _describe_outages(document, tracker).items():
                yield from raise_after(name, now, DISCONNECTED_ALARM_DELAY, to, text)

        for name, (since, reason) in self._sender.problems.items():
            if any(name in alarm.to or alarm.kind == RuleKind.PROBLEM for alarm in alarms):
                to = choose_substitutes(rules, name)
                text = f"Alarms do not reach {name}: {reason}"
                yield from raise_after(f"Edgewater cannot tell {name}", since, RECEIVER_ALARM_DELAY, to, text)

        for name, reason in self._calls.describe_failures().items():
            to = choose_substitutes(rules, name)
            text = f"A call of {name} failed within the last hour: {reason}"
            yield from raise_after(f"Edgewater cannot call {name}", now, timedelta(0), to, text)

        # A restart is noticed here, so that its alarm is raised before a repeated call can end it.
        self._calls.restarts.collect_checks()
        for restart in self._calls.restarts.list_restarts(rules):
            device, function = restart.target
            name = f"Edgewater saw {function} restart on {device}"
            if AlarmKey(name) in tracker.closed and not restart.will_repeat:
                self._calls.restarts.dismiss(restart.target)
            else:
                to = {other for receiver in restart.receivers for other in choose_substitutes(rules, receiver)}
                yield from raise_after(name, now, timedelta(0), to, restart.text)

        for name, text in _describe_deployment_problems(document, tracker).items():
            to = list_operators(rules, alarms)
            yield from raise_after(name, now, DEPLOYMENT_ALARM_DELAY, to, text)

    def list_informed(self, problem: Condition, rules: AlarmConfig) -> set[str]:
        """Return the receivers to which a rule for problems must not send this problem of a control."""
        return self._control_alarms.list_informed(problem, rules)


def _describe_outages(document: IngestStatus, tracker: AlarmTracker) -> dict[str, str]:
    """Return the text of each alarm about devices that cannot be heard, by the name of its rule."""
    if disconnected := list_disconnected_services(document):
        text = f"No data arrives through {', '.join(disconnected)}: silent devices cannot be detected"
        # This alarm covers the mappings too, but it must not end the alarms that they already have.
        return {_NOTHING_HEARD: text} | _get_current_texts(tracker, _MAPPING_RULE_PREFIX)

    texts = {}
    for (_, mapping), reason in list_mapping_outages(document).items():
        text = f"No data arrives through mapping {mapping}, because {reason}: its silent devices cannot be detected"
        texts[_MAPPING_RULE_PREFIX + mapping] = text
    return texts


def _describe_deployment_problems(document: IngestStatus, tracker: AlarmTracker) -> dict[str, str]:
    """Return the text of each alarm about a deployment, by the name of its rule."""
    if not document["problems"].is_known("controller"):
        # A restart of the controller must not end these alarms and raise them again.
        return _get_current_texts(tracker, _DEPLOYMENT_RULE_PREFIX)

    texts: dict[str, str] = {}
    for problem in document["problems"].problems:
        if problem.kind == "deployment":
            texts.setdefault(_DEPLOYMENT_RULE_PREFIX + problem.name, f"Deployment {problem.name} {problem.text}")
    return texts


def _get_current_texts(tracker: AlarmTracker, rule_prefix: str) -> dict[str, str]:
    """Return the texts of the built-in alarms of one family whose condition has not ended, by the name of the rule."""
    return {entry.rule: entry.text for entry in _list_holding(tracker) if entry.rule.startswith(rule_prefix)}


def _list_holding(tracker: AlarmTracker) -> list[AlarmRecord]:
    """Return the built-in alarms whose condition has not ended, even if a user has closed them."""
    entries = (*tracker.open.values(), *tracker.closed.values())
    return [entry for entry in entries if entry.kind == RuleKind.BUILT_IN]
