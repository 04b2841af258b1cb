"""Find the alarm rules and controls in which a host differs from the first. This module is pure.

They are compared by the entries of one part of `ProjectDigests`, which `alarms/definition/rule_digests.py` computes.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

RULES = "rules and controls"
"""The key in `ProjectDigests.parts`. Version 0.8 neither writes nor reads it."""
_NAMED_MAX = 5
_NAME_CHARACTERS_MAX = 60


class EntryKind(StrEnum):
    """The first word of an entry's key. The name of a rule or a control follows it."""

    RULE = "rule"
    CONTROL = "control"
    ACTIONS = "actions"
    """The digest of the rules that set or force a control, in their order."""
    FORCES = "forces"
    """No digest, but the JSON of the values to which rules force a control, by rule and in their order."""

    def make_key(self, name: str) -> str:
        return f"{self} {name}"


@dataclass(frozen=True, slots=True)
class RuleDifference:
    """The names of what the two hosts define differently, or only one of them has."""

    rules: frozenset[str] = frozenset()
    controls: frozenset[str] = frozenset()
    """The controls whose own table differs."""
    first_forces: Mapping[str, Mapping[str, str | float]] = field(default_factory=dict)
    """Each other control whose rules differ, with the first host's `force` values by rule, in their order."""

    def list_effects(self) -> list[str]:
        """Say what a host does about the difference while it runs the alarms."""
        effects = []
        if self.rules:
            effects.append(f"leaves alone {_format_names('rule', self.rules)}")
        if self.first_forces:
            effects.append(f"lets no alarm set {_format_names('control', self.first_forces)}")
        if self.controls:
            effects.append(f"sends nothing to {_format_names('control', self.controls)}")
        return effects


NO_DIFFERENCE = RuleDifference()


def compare_rules(own: Mapping[str, str], first: Mapping[str, str] | None) -> RuleDifference:
    """Compare two hosts' entries. Nothing is known to differ if the first host has stored none."""
    if first is None:
        return NO_DIFFERENCE

    differing = [key.partition(" ") for key in {*own, *first} if own.get(key) != first.get(key)]

    def list_names(wanted: EntryKind) -> frozenset[str]:
        return frozenset(name for kind, _, name in differing if kind == wanted)

    controls = list_names(EntryKind.CONTROL)
    first_forces = {
        name: json.loads(first.get(EntryKind.FORCES.make_key(name), "{}"))
        for name in list_names(EntryKind.ACTIONS) - controls
    }
    return RuleDifference(list_names(EntryKind.RULE), controls, first_forces)


def _format_names(noun: str, names: Collection[str]) -> str:
    listed = ", ".join(f'"{name[:_NAME_CHARACTERS_MAX]}"' for name in sorted(names)[:_NAMED_MAX])
    more = f" and {len(names) - _NAMED_MAX:,} more" if len(names) > _NAMED_MAX else ""
    return f"the {noun}{'s' if len(names) > 1 else ''} {listed}{more}"
