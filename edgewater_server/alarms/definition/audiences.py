"""Choose the receivers of alarms about Edgewater itself.

These alarms can name any device, address or job. So a receiver with `built_in = false`, such as a customer's, gets none
of them. Lamps and calls do not get the built-in alarms either.
"""

from collections.abc import Iterable

from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.status.notices import Notice

from .config import AlarmConfig
from .config_types import AlarmRule, RuleKind


def list_excluded(config: AlarmConfig) -> set[str]:
    """Return the receivers with `built_in = false`, which a selector implies."""
    return {name for name, receiver in config.receivers.items() if not receiver.built_in}


def list_operators(config: AlarmConfig, rules: Iterable[AlarmRule]) -> set[str]:
    """Return those receivers of `rules` that take built-in alarms."""
    names = _list_receivers(rules) & config.receivers.keys()
    return {name for name in names if config.receivers[name].built_in and not config.receivers[name].over}


def choose_for_outage(config: AlarmConfig) -> set[str]:
    """Return the receivers to notify when no device can be heard.

    They are those of the `silent` rules. If `built_in = false` leaves none, they are those of all rules.
    """
    silence_rules = _list_rules(config, RuleKind.NO_DATA)
    operators = list_operators(config, silence_rules)
    if not operators and _list_receivers(silence_rules) & list_excluded(config):
        return list_operators(config, config.alarms.values())
    return operators


def choose_substitutes(config: AlarmConfig, name: str) -> set[str]:
    """Return the receivers to notify when the receiver `name` keeps failing.

    They are the other receivers of its rules, or those of all rules if there are none, and those of the rules for
    problems. A mail or chat receiver with several addresses is notified itself too, because the others may work.
    """
    own_rules = [rule for rule in config.alarms.values() if name in rule.to]
    substitutes = _choose_operators(config, own_rules, failing=name)

    receiver = config.receivers.get(name)
    if receiver is not None and receiver.built_in and receiver.is_person and len(receiver.places) > 1:
        substitutes.add(name)
    return substitutes


def choose_for_control(config: AlarmConfig, name: str) -> set[str]:
    """Return the receivers to notify when the control `name` has a problem.

    They are those of the rules that set or force it, or of all rules if there are none, and those of the rules for
    problems.
    """
    own_rules = [rule for rule in config.alarms.values() if name in dict(rule.sets + rule.forces)]
    return _choose_operators(config, own_rules)


def _choose_operators(config: AlarmConfig, own_rules: list[AlarmRule], failing: str | None = None) -> set[str]:
    """Return the receivers to notify of a failure in something that `own_rules` use, except for `failing`."""

    def list_others(rules: Iterable[AlarmRule]) -> set[str]:
        return list_operators(config, rules) - {failing}

    operators = list_others(_list_rules(config, RuleKind.PROBLEM))
    if own_rules or not operators:
        operators |= list_others(own_rules) or list_others(config.alarms.values())
    return operators


def check_audiences(config: AlarmConfig) -> list[Notice]:
    """Warn of receivers that get too much or too little, including a Home Assistant that gets its own states back."""
    patterns = [_make_notice(rule, text) for rule, text in config.pattern_warnings.items()]
    return [*config.statestream.notices, *patterns, *_check_excluded(config)][:WARNINGS_MAX]


def _check_excluded(config: AlarmConfig) -> list[Notice]:
    """Warn if `built_in = false` leaves nobody to learn of problems, or if such a receiver hears of all devices."""
    excluded = list_excluded(config)
    if not excluded:
        return []

    notices = []
    rules = config.alarms.values()
    for group in (rules, _list_rules(config, RuleKind.PROBLEM)):
        if _list_receivers(group) & excluded and not list_operators(config, group):
            text = (
                "nobody is notified of the server's own problems, because of built_in = false or a selector; "
                "add a rule with problems = true for a receiver that has neither"
            )
            notices.append(_make_notice("", text))
            break

    without_selector = {name for name in excluded if config.receivers[name].selector is None}
    for rule in rules:
        # A query may select its devices itself.
        has_selection = rule.watches.patterns or (rule.sql and not rule.table)
        if not has_selection and (names := without_selector.intersection(rule.to)):
            text = (
                f"alarm rule {rule.name} tells {min(names)}, which has built_in = false, about all devices; "
                'give it a site or a label, or device = "*" if you mean that'
            )
            notices.append(_make_notice(rule.name, text))
    return notices


def _make_notice(rule: str, text: str) -> Notice:
    return Notice(level="warning", kind="receivers of alarm", name=rule[:100], text=text[:500])


def _list_rules(config: AlarmConfig, kind: RuleKind) -> list[AlarmRule]:
    return [rule for rule in config.alarms.values() if rule.kind == kind]


def _list_receivers(rules: Iterable[AlarmRule]) -> set[str]:
    return {name for rule in rules for name in rule.to}
