"""Warn of flapping alarms whose messages are delayed, and say how to change their rules."""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from edgewater.errors import quote_value
from edgewater.settings.unmatched_names import list_examples
from edgewater.status.notices import Notice
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.evaluation.occurrence import AlarmKey
from edgewater_server.alarms.receivers.notification import Notification

from .batches import KEY_MESSAGES_MAX
from .budgets import HOUR_S

_BACKLOG_AFTER_S = 5.0


def find_backlogged_keys(waiting: Iterable[Notification], made_s: Mapping[str, float], now_s: float) -> set[AlarmKey]:
    """Return the keys of which more messages from the last hour wait than fit into one turn, and not just briefly."""
    ages_s = defaultdict[AlarmKey, list[float]](list)
    for message in waiting:
        age_s = now_s - made_s.get(message.id, now_s)
        if message.number and age_s <= HOUR_S:
            ages_s[message.key].append(age_s)
    return {key for key, ages in ages_s.items() if len(ages) > KEY_MESSAGES_MAX and max(ages) >= _BACKLOG_AFTER_S}


def describe_flapping(keys_by_receiver: Mapping[str, set[AlarmKey]], rules: Mapping[str, AlarmRule]) -> list[Notice]:
    """Return one warning for each of `rules` that has a flapping key. A rule for events is meant to repeat."""
    subjects = defaultdict[str, set[str]](set)
    receivers = defaultdict[str, set[str]](set)
    for receiver, keys in keys_by_receiver.items():
        for name, device, site, _ in keys:
            if name in rules and not rules[name].is_event:
                receivers[name].add(f"[to.{receiver}]")
                if device or site:
                    subjects[name].add(device or site)

    notices = []
    for name in sorted(receivers):
        alarm = f"alarm {quote_value(name)}"
        if subjects[name]:
            alarm += f" of {list_examples(subjects[name])}"
        effect = f"its messages to {list_examples(receivers[name])} are delayed"
        text = f"{alarm} is flapping, so {effect}; {_advise(rules[name])}"
        notices.append(Notice(level="warning", kind="flapping alarm", name=name, text=text))
    return notices


def _advise(rule: AlarmRule) -> str:
    """Return the remedy, using only keys that the rule may have."""
    if rule.kind is RuleKind.NO_DATA:
        return "give the rule a longer period in silent"

    hysteresis = []
    if rule.above is not None or "high" in rule.registered:
        hysteresis.append("ends_below")
    if rule.below is not None or "low" in rule.registered:
        hysteresis.append("ends_above")

    if rule.ends_after_s or rule.table:
        remedy = "a longer ends_after"
    elif rule.holds and hysteresis:  # Such a rule may not have ends_after.
        remedy = "a longer for" if rule.hold_s else 'for = "1m"'
    else:
        remedy = 'ends_after = "5m"'
    if hysteresis:
        remedy += f", or more hysteresis with {' and '.join(hysteresis)}"
    return f"give the rule {remedy}"
