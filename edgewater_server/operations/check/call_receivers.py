"""Warn of receivers whose calls compete for one function, because only a control can resolve that."""

import json
from itertools import combinations
from pathlib import Path

from edgewater.settings.toml_file import TomlFile
from edgewater_server.alarms.definition.call_receiver import CallReceiver
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import FIELD


def describe_competing_calls(file: Path, rules: AlarmConfig) -> list[str]:
    """Return a warning for each function whose `start` or `end` can differ between alarms that are open together."""
    rule_counts = {name: sum(name in rule.to for rule in rules.alarms.values()) for name in rules.calls}
    used = [receiver for name, receiver in rules.calls.items() if rule_counts[name]]

    causes: dict[str, tuple[str, str]] = {}
    for first, second in combinations(used, 2):
        may_share_device = first.device == second.device or not (first.device and second.device)
        is_equal = (first.start, first.end) == (second.start, second.end)
        if first.function == second.function and may_share_device and (not is_equal or _has_varying_field(first)):
            causes.setdefault(first.function, (second.name, f"[to.{first.name}] and [to.{second.name}] call"))
    for receiver in used:
        if (receiver.device or rule_counts[receiver.name] > 1) and _has_varying_field(receiver):
            causes.setdefault(receiver.function, (receiver.name, f"[to.{receiver.name}] calls"))

    return [
        f"{TomlFile.read(file).location('to', name)}: {subject} {function} with a start or end that can differ between "
        "alarms; while they overlap, the newest start wins and no end is called. For anything that stays on, declare "
        "[controls.NAME] instead (docs/controls.md)"
        for function, (name, subject) in causes.items()
    ]


def _has_varying_field(receiver: CallReceiver) -> bool:
    fields = set(FIELD.findall(json.dumps([receiver.start, receiver.end])))
    # A call to the alarm's own device always has that device's name and site.
    return bool(fields if receiver.device else fields - {"device", "site"})
