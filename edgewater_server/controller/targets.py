"""Parse targets, and match devices against them: `all`, `pump-7,pump-8` or `site=north label.kind=pi4`."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping

import msgspec

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import check_device

__all__ = ["ALL", "Selector", "parse_selector"]

_KEY = re.compile(r"name|site|owner|position|label\.[a-z][a-z0-9_]{0,40}")
_FORMS = 'write all, device names such as pump-7,pump-8, or conditions such as "site=north label.kind=pi4"'


class Selector(msgspec.Struct, frozen=True, omit_defaults=True):
    """The named `devices`, or those whose registry values meet all `conditions`. With neither, it matches all."""

    devices: frozenset[str] = frozenset()
    conditions: tuple[tuple[str, str], ...] = ()

    def matches(self, device: str, values: Mapping[str, str]) -> bool:
        if self.devices:
            return device in self.devices
        return all(values.get(key) == value for key, value in self.conditions)

    def __str__(self) -> str:
        conditions = " ".join(f"{key}={shlex.quote(value)}" for key, value in self.conditions)
        return ",".join(sorted(self.devices)) or conditions or "all"


ALL = Selector()


def parse_selector(text: str) -> Selector:
    """Parse targets as a user writes them. Raise RejectError if they are invalid."""
    try:
        words = shlex.split(text)
    except ValueError:
        words = []
    if words == ["all"]:
        return ALL
    if "=" not in text:
        names = frozenset(" ".join(words).replace(",", " ").split())
        if not names or "all" in names:
            raise RejectError(f"the targets {quote_value(text)} are invalid; {_FORMS}")
        return Selector(devices=frozenset(map(check_device, names)))
    conditions: dict[str, str] = {}
    for word in words or [""]:
        key, _, value = word.partition("=")
        if conditions and "=" not in word:
            last_key, last_value = list(conditions.items())[-1]
            example = f"{last_key}={shlex.quote(f'{last_value} {word}')}"
            raise RejectError(f'the targets {quote_value(text)} are invalid; quote a value with spaces: "{example}"')
        if not value or "=" in value or key in conditions:
            raise RejectError(f"the targets {quote_value(text)} are invalid; {_FORMS}")
        if not _KEY.fullmatch(key):
            raise RejectError(f"devices have no {quote_value(key)}; use site, name, owner, position or label.NAME")
        conditions[key] = value
    return Selector(conditions=tuple(sorted(conditions.items())))
