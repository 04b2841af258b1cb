"""Warn of a rule that never sees one of its words, because a mapping stores an ambiguous number for it.

The reverse is a rule with a number, on a reading that a mapping's `texts` stores as text.
"""

from collections.abc import Iterator

from edgewater.errors import quote_value
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule
from edgewater_server.alarms.definition.stored_words import find_text_mapping, list_stored_words

from .rule_names import format_rule_setting


def check_mapped_words(rules: AlarmConfig) -> dict[str, str]:
    """Return a warning for each rule that misses a value because of a mapping, by the rule's name."""
    warnings = {}
    for rule in rules.alarms.values():
        if clauses := [*_describe_missed_values(rule, rules)]:
            verb = "also fires for" if rule.is_negated else "misses"
            warnings[rule.name] = f"{format_rule_setting(rule)} {verb} {', and '.join(clauses)}"
    return warnings


def _describe_missed_values(alarm: AlarmRule, rules: AlarmConfig) -> Iterator[str]:
    key = "not_equals" if alarm.is_negated else "equals"
    for stored in list_stored_words(alarm, rules.mappings):
        digits = _format_digits(stored.number)
        advice = f"{stored.doubt}; add {digits} to `{key}` if it is what you mean"
        yield f"{quote_value(stored.word)}, which mapping {stored.mapping} stores as {digits} ({advice})"

    # A text such as "007" also stands for its number, so beside a text a number need not be the user's.
    has_only_numbers = alarm.equals and not any(isinstance(value, str) for value in alarm.equals)
    if has_only_numbers and (mapping := find_text_mapping(alarm, rules.mappings)):
        digits = _format_digits(alarm.equals[0])
        yield f"{digits}, which mapping {mapping} stores as text (write it in quotes, as it is sent)"


def _format_digits(number: float | str) -> str:
    return repr(number).removesuffix(".0")
