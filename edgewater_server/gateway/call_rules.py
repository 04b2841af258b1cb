"""`[[calls]]` of a settings file: who may call what, and how a device is chosen for it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from edgewater.protocol.call_messages import TIMEOUT_MAX_S
from edgewater.protocol.load_balancing import CALL_STRATEGIES
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable

__all__ = ["LOCAL", "Rule", "among", "read_rules", "rule_for"]

LOCAL = "@local"
"""Who calls a gateway without identity; no certificate can have this name."""


@dataclass(frozen=True, slots=True)
class Rule:
    """One of them; the first three are names, with `*` for any letters."""

    function: tuple[str, ...] = ("*",)
    callers: tuple[str, ...] = (LOCAL,)
    devices: tuple[str, ...] = ("*",)
    strategy: str = CALL_STRATEGIES[0]
    key: str = "edgewater-key"
    safe: bool = False
    timeout_s: float = 10.0


def among(name: str, patterns: Iterable[str]) -> bool:
    """Whether one of the patterns means `name`."""
    return any(pattern == "*" or fnmatchcase(name, pattern) for pattern in patterns)


def read_rules(path: Path | None) -> list[Rule]:
    """SettingsError names the line of what is wrong."""
    if path is None:
        return []
    document = TomlFile.read(path)
    return [_rule(table) for table in TomlTable(document, document.tables, None).tables("calls", Rule.__slots__)]


def _rule(table: TomlTable) -> Rule:
    usual = Rule()
    if not table.texts("function"):
        table.wrong('say which function it is about: function = "NAME"')
    timeout_s = table.number("timeout_s")
    if timeout_s is not None and not 0 < timeout_s <= TIMEOUT_MAX_S:
        table.wrong(f"timeout_s is {timeout_s:g}; write more than 0 and at most {TIMEOUT_MAX_S:g}", "timeout_s")
    return Rule(
        table.texts("function"),
        table.texts("callers") if "callers" in table else usual.callers,
        table.texts("devices") if "devices" in table else usual.devices,
        table.text("strategy", *CALL_STRATEGIES),
        table.text("key") or usual.key,
        table.flag("safe"),
        timeout_s or usual.timeout_s,
    )


def rule_for(rules: Sequence[Rule], caller: str, function: str, device: str) -> Rule | None:
    """The first that allows it. A function that no rule is about is for LOCAL alone; no `*` means an agent's own."""
    about = [
        rule for rule in rules if function in rule.function or (function[0] != "@" and among(function, rule.function))
    ]
    allowed = (rule for rule in about or [Rule()] if among(caller, rule.callers))
    return next((rule for rule in allowed if not device or among(device, rule.devices)), None)
