"""Derive from a threshold rule with `for` the rule for a probe that dies before it has confirmed its value.

That is a `silent = "usual"` rule on the same reading. `../silence/dead_probes.py` says when it watches a device.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from .config_types import AlarmRule, Receiver, RuleKind


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeRule(AlarmRule):
    """The no-data rule that accompanies the threshold rule named `parent`. It has no calls and no controls."""

    parent: str


def name_probe_rule(parent: str) -> str:
    """Return the name under which the alarms of a probe rule are stored."""
    return f"{parent}: no reading"


def derive_probe_rules(
    rules: Mapping[str, AlarmRule], receivers: Mapping[str, Receiver], excluded: Collection[str]
) -> dict[str, ProbeRule]:
    """Return the probe rules by name. A rule in the settings that has such a name takes the place of that one.

    Nothing has confirmed the value, so they notify no receiver that sends commands, and none of `excluded`.
    """
    allowed = {name for name, receiver in receivers.items() if not (receiver.over or name in excluded)}

    probe_rules = {}
    for rule in rules.values():
        name = name_probe_rule(rule.name)
        if rule.kind == RuleKind.THRESHOLD and rule.hold_s and rule.holds is None and name not in rules:
            probe_rules[name] = ProbeRule(
                name=name,
                parent=rule.name,
                kind=RuleKind.NO_DATA,
                to=tuple(receiver for receiver in rule.to if receiver in allowed),
                severity=rule.severity,
                watches=rule.watches,
                reading=rule.reading,
                stream=rule.stream,
                hours=rule.hours,
            )
    return probe_rules
