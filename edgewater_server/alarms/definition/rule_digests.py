"""Compute a digest for each alarm rule and control, by which the hosts of a cluster compare them.

Hosts of different releases compare these digests. So they cover the tables as written, and must never change.
"""

import json
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from edgewater.text.name_patterns import make_matcher
from stream_jobs.cluster.digests import compute_digest, remove_passwords
from stream_jobs.cluster.rule_difference import EntryKind


def compute_rule_digests(tables: Mapping[str, Any], project_zone: str | None) -> dict[str, str]:
    """Return the entries for `compare_rules()`, from the tables of a valid settings file."""
    zone = tables.get("alarm", {}).get("timezone") or project_zone
    acting = {name: table for name, table in tables.get("to", {}).items() if "call" in table or "over" in table}

    entries = {}
    actions = defaultdict[str, list[str]](list)
    forces = defaultdict[str, dict[str, str | float]](dict)
    for rule in tables.get("alarms", []):
        receivers = _select_receivers(rule.get("to", []), acting)
        digest = compute_digest(remove_passwords([rule, receivers, zone if "hours" in rule else None]))
        entries[EntryKind.RULE.make_key(rule["name"])] = digest
        for control in (*rule.get("set", {}), *rule.get("force", {})):
            actions[control].append(digest)
        for control, value in rule.get("force", {}).items():
            forces[control][rule["name"]] = value

    for name, control in tables.get("controls", {}).items():
        entries[EntryKind.CONTROL.make_key(name)] = compute_digest(remove_passwords(control))
        entries[EntryKind.ACTIONS.make_key(name)] = compute_digest(actions[name])
        entries[EntryKind.FORCES.make_key(name)] = json.dumps(forces[name])
    return entries


def _select_receivers(to: str | list[str], receivers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the tables of the receivers that a rule's `to` includes. A pattern never includes a call."""
    names = (to,) if isinstance(to, str) else tuple(to)
    if not (names and receivers):
        return {}

    matches = make_matcher(names)
    return {name: table for name, table in receivers.items() if name in names or ("over" in table and matches(name))}
