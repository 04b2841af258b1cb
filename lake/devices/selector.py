"""Choose devices by name, pattern, site and label. Rules, panels, commands and deployments share this module.

A selector is written as text, `pump-* site=north label.kind=pi4`, or as the TOML keys `device`, `site` and `label`.
Every key must match, and one of a key's values is enough. The module is pure, and imports no large library.
"""

import glob
import re
import shlex
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import check_device_or_child
from edgewater.text.name_patterns import compile_patterns, is_pattern, make_matcher
from lake.devices.expectation import is_retired
from lake.views.inheritance import get_own_values

if TYPE_CHECKING:
    from edgewater.settings.toml_table import TomlTable

SELECTOR_HELP = "all, names such as pump-7,pump-8, patterns such as 'pump-*', or conditions such as site=north"
SELECTOR_KEYS = {
    "device": "Only these devices: a name or a list, with `*` as a wildcard. The default is all.",
    "site": "Only the devices of these sites, written like `device`.",
    "label": 'Only the devices with these labels, as in `label.kind = "pump"`.',
}

_DEVICE = "device"
_CONDITION_KEY = re.compile(r"name|site|owner|position|label\.[a-z][a-z0-9_]{0,40}")
_NAME = re.compile(r"(?:\[[^\[\]]+\]|[^\s,])+")
"""Commas and spaces separate names, except in the brackets of a pattern."""
_FORMS = 'write all, device names such as pump-7,pump-8, or a pattern and conditions such as "pump-* site=north"'
_ESCAPED_WILDCARD = re.compile(r"\[([*?\[])\]")


class Selector(msgspec.Struct, frozen=True, omit_defaults=True):
    """A choice of devices. An empty one matches all. Deployments store it as JSON, so the fields must keep their names.

    Attributes:
        devices: Exact names. A selector that has them has nothing else, so callers can index it by name.
        conditions: Registry keys, each with the exact value that it must have.
        patterns: Registry keys or `device`, each with shell-style patterns of which one must match.
        own_values_only: Whether to ignore what a child inherits from its gateway.
    """

    devices: frozenset[str] = frozenset()
    conditions: tuple[tuple[str, str], ...] = ()
    patterns: tuple[tuple[str, tuple[str, ...]], ...] = ()
    own_values_only: bool = False

    def __call__(self, device: str, values: Mapping[str, str]) -> bool:
        """Return True if `device`, which has these registry values, is selected and not retired."""
        return not is_retired(values) and self.matches(device, values)

    def matches(self, device: str, values: Mapping[str, str]) -> bool:
        """Return True if `device` is selected, even if it is retired."""
        if self.devices:
            return device in self.devices
        if self.own_values_only:
            values = get_own_values(values)

        for key, any_of in self.patterns:
            if not make_matcher(any_of)(device if key == _DEVICE else values.get(key, "")):
                return False
        return all(values.get(key) == value for key, value in self.conditions)

    def select(self, devices: Iterable[str], get_values: Callable[[str], Mapping[str, str]]) -> list[str]:
        """Return the sorted names of those `devices` that match, even if they are retired."""
        return sorted(device for device in devices if self.matches(device, get_values(device)))

    @property
    def names(self) -> tuple[str, ...]:
        """The device names and their patterns."""
        return tuple(sorted(self.devices)) or dict(self.patterns).get(_DEVICE, ())

    @property
    def literal_names(self) -> set[str]:
        """The device names that are given without wildcards."""
        return {name for name in self.names if not is_pattern(name)}

    @property
    def registry_keys(self) -> list[str]:
        """The registry keys on which the choice depends, such as `site`."""
        return [key for key, _ in (*self.patterns, *self.conditions) if key != _DEVICE]

    def __str__(self) -> str:
        """Return the text form."""
        pairs = [*self.conditions]
        for key, any_of in self.patterns:
            if key != _DEVICE:
                pairs += [(key, _format_pattern(pattern)) for pattern in any_of]
        conditions = [f"{key}={shlex.quote(value)}" for key, value in sorted(pairs)]
        return " ".join([",".join(self.names), *conditions]).strip() or "all"


ALL = Selector()


def is_condition_key(key: str) -> bool:
    """Return True if a selector can test this key of the registry."""
    return _CONDITION_KEY.fullmatch(key) is not None


def read_selector(table: TomlTable) -> Selector:
    """Return the selector that the `SELECTOR_KEYS` of a TOML table give. Raise SettingsError if they are invalid."""
    labels = table.table("label")
    patterns = [(key, table.texts(key)) for key in (_DEVICE, "site")]
    patterns += [(f"label.{name}", labels.texts(name)) for name in labels.values]
    return Selector(patterns=tuple((key, texts) for key, texts in patterns if texts))


def parse_selector(text: str | Sequence[str], known_values: Container[tuple[str, str]] = ()) -> Selector:
    """Parse the text form, or its words as a shell has split them. Raise RejectError if it is invalid.

    A condition's value is a pattern if it has a `*`, unless it is among the `known_values` (key, value).
    """
    words = _split_words(text)
    if words == ["all"]:
        return ALL

    invalid = f"the selector {quote_value(text if isinstance(text, str) else ' '.join(text))} is invalid"
    first_condition = next((index for index, word in enumerate(words) if "=" in word), len(words))
    names = sorted(set(_NAME.findall(" ".join(words[:first_condition]))))
    values_by_key = _parse_conditions(words[first_condition:], invalid)

    if "all" in names or not (names or values_by_key):
        raise RejectError(f"{invalid}; {_FORMS}")
    for name in names:
        _check_name(name)
    if not values_by_key and not any(map(is_pattern, names)):
        return Selector(devices=frozenset(names))

    conditions = []
    patterns = [(_DEVICE, tuple(names))] if names else []
    for key, values in sorted(values_by_key.items()):
        exact = {value for value in values if "*" not in value or (key, value) in known_values}
        if len(values) == 1 and exact:
            conditions.append((key, exact.pop()))
        else:
            any_of = [glob.escape(value) if value in exact else value for value in values]
            patterns.append((key, tuple(sorted(any_of))))
    return Selector(conditions=tuple(conditions), patterns=tuple(patterns))


def _split_words(text: str | Sequence[str]) -> list[str]:
    if not isinstance(text, str):
        # A command also takes the whole selector in one argument, as `--to` does. But `site=North Hall`
        # is one condition whose quotes the shell has removed.
        is_one_condition = len(text) == 1 and re.fullmatch(r"[^\s=]+=[^='\"][^=]*", text[0])
        if len(text) != 1 or is_one_condition:
            return list(text)
        text = text[0]

    try:
        return shlex.split(text)
    except ValueError:
        raise RejectError(f"the selector {quote_value(text)} is invalid; close its quotation mark") from None


def _parse_conditions(words: list[str], invalid: str) -> dict[str, set[str]]:
    values_by_key: dict[str, set[str]] = {}
    key = value = ""
    for word in words:
        if "=" not in word:
            example = f"{key}={shlex.quote(f'{value} {word}')}"
            raise RejectError(f'{invalid}; put names first, and quote a value with spaces: "{example}"')

        key, _, value = word.partition("=")
        if not value or "=" in value:
            raise RejectError(f"{invalid}; {_FORMS}")
        if not is_condition_key(key):
            raise RejectError(f"devices have no {quote_value(key)}; use site, name, owner, position or label.NAME")
        values_by_key.setdefault(key, set()).add(value)
    return values_by_key


def _check_name(name: str) -> None:
    if is_pattern(name):
        compile_patterns([name])
    else:
        check_device_or_child(name)


def _format_pattern(pattern: str) -> str:
    """Return a pattern as the value of a condition, in which `?` and `[` need no escape unless there is a `*`."""
    return pattern if "*" in pattern else _ESCAPED_WILDCARD.sub(r"\1", pattern)
