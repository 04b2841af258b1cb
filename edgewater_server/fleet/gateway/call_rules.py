"""Parse the `[[calls]]` rules of a settings file: who may call which function, and how a device is chosen."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from edgewater.protocol.call_messages import TIMEOUT_MAX_S
from edgewater.protocol.load_balancing import CALL_STRATEGIES
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable

LOCAL = "@local"
"""The caller's name when the gateway runs without TLS. No certificate can have this name."""

CALL_RULE_KEYS = {
    "function": "Required. A function without a rule can be called only by `@local`.",
    "callers": "The names of certificates. The default, `@local`, is any caller of an HTTP gateway without `identity`.",
    "devices": "The devices on which the call may run. The default is all.",
    "strategy": "Load balancing: `least-busy` (the default) takes the less busy of two random devices. The others are "
    "`random`, `round-robin`, `weighted` (by `weight` in each `[agent]`) and `hash`.",
    "key": "The header or parameter for `hash` (`edgewater-key`). The same value reaches the same device while that is "
    "healthy.",
    "safe": "`true` if the function is idempotent, so that it may run twice. The default is `false`.",
    "timeout_s": f"The deadline: 10 by default, and at most {TIMEOUT_MAX_S:g}. The header `Edgewater-Timeout` can "
    "shorten it. A device counts as offline if it does not respond in half of it (3 to 30 s).",
}
"""The keys of a `[[calls]]` table, each with its meaning, which `make reference` prints."""


@dataclass(frozen=True, slots=True)
class CallRule:
    """One `[[calls]]` entry. `function`, `callers` and `devices` hold names or glob patterns."""

    function: tuple[str, ...] = ("*",)
    callers: tuple[str, ...] = (LOCAL,)
    devices: tuple[str, ...] = ("*",)
    strategy: str = CALL_STRATEGIES[0]
    key: str = "edgewater-key"
    safe: bool = False
    timeout_s: float = 10.0


def matches_any_pattern(name: str, patterns: Iterable[str]) -> bool:
    return any(pattern == "*" or fnmatchcase(name, pattern) for pattern in patterns)


def read_call_rules(path: Path | None) -> list[CallRule]:
    """Return the rules in the file at `path`. Raise SettingsError, with the line, if one is invalid."""
    if path is None:
        return []
    document = TomlFile.read(path)
    return parse_call_rules(TomlTable(document, document.tables, None))


def parse_call_rules(top: TomlTable) -> list[CallRule]:
    """Return the rules in the root table of a settings file. Raise SettingsError, with the line, if one is invalid."""
    rules = []
    for table in top.tables("calls", tuple(CALL_RULE_KEYS)):
        with skip_on_error():
            rules.append(_parse_rule(table))
    return rules


def _parse_rule(table: TomlTable) -> CallRule:
    defaults = CallRule()
    if not table.texts("function"):
        table.fail('the function is missing; write function = "NAME"')
    timeout_s = table.number("timeout_s")
    if timeout_s is not None and not 0 < timeout_s <= TIMEOUT_MAX_S:
        table.fail(f"timeout_s is {timeout_s:g}; write more than 0 and at most {TIMEOUT_MAX_S:g}", "timeout_s")
    return CallRule(
        table.texts("function"),
        table.texts("callers") if "callers" in table else defaults.callers,
        table.texts("devices") if "devices" in table else defaults.devices,
        table.text("strategy", *CALL_STRATEGIES),
        table.text("key") or defaults.key,
        table.flag("safe"),
        timeout_s or defaults.timeout_s,
    )


def find_call_rule(rules: Sequence[CallRule], caller: str, function: str, device: str) -> CallRule | None:
    """Return the first rule that allows the call, or None.

    Only LOCAL may call a function that no rule mentions. Wildcards never match an agent's built-in functions, whose
    names start with `@`.
    """
    matching = [
        rule
        for rule in rules
        if function in rule.function or (function[0] != "@" and matches_any_pattern(function, rule.function))
    ]
    allowed = (rule for rule in matching or [CallRule()] if matches_any_pattern(caller, rule.callers))
    return next((rule for rule in allowed if not device or matches_any_pattern(device, rule.devices)), None)
