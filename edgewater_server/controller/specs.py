"""The spec of a revision says which devices get which release, configuration and secrets. This module is pure.

For code, the newest matching rule wins. For a value, a device's own beats the newest matching group's, which beats the
one for all devices. Values and secrets share their keys.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.releases import Blob

from .targets import ALL, Selector

__all__ = ["CodeRule", "Content", "Spec", "SpecIndex", "ValueRule"]


class CodeRule(msgspec.Struct, frozen=True):
    """The release for the devices in `to`, or None to remove the deployment. `revision` last stated this rule."""

    to: Selector
    release: Blob | None
    revision: int


class ValueRule(msgspec.Struct, frozen=True, omit_defaults=True):
    """A value for one device, for a group or for all."""

    to: Selector
    key: str
    value: Any
    secret: bool = False


class Content(NamedTuple):
    """All that one device runs for a deployment."""

    release: Blob
    config: dict[str, Any]
    secrets: dict[str, str]

    def encode(self) -> bytes:
        """Return bytes that are equal for equal content. Unlike `==`, they tell `true` from `1`."""
        return msgspec.json.encode(self, order="sorted")

    def count_config_bytes(self) -> int:
        return len(msgspec.json.encode(self.config | self.secrets))


class Spec(msgspec.Struct, frozen=True, omit_defaults=True):
    """The rules of a deployment, oldest first."""

    code: tuple[CodeRule, ...] = ()
    values: tuple[ValueRule, ...] = ()

    @property
    def releases(self) -> set[Blob]:
        return {rule.release for rule in self.code if rule.release is not None}

    def encode(self) -> bytes:
        """Return bytes that are equal for specs with the same rules, whichever revision stated them."""
        return msgspec.json.encode(([(rule.to, rule.release) for rule in self.code], self.values), order="sorted")

    def find_changed_values(self, other: Spec) -> set[tuple[Selector, str]]:
        """Return the targets and key of each value or secret that differs in `other`, or that only one spec has."""
        own, others = (
            {(rule.to, rule.key): msgspec.json.encode(rule, order="sorted") for rule in spec.values}
            for spec in (self, other)
        )
        return {scope for scope, _ in own.items() ^ others.items()}

    def with_release(self, to: Selector, release: Blob | None, revision: int) -> Spec:
        """Add a rule for code, and drop what it makes redundant."""
        kept = []
        for rule in self.code if to != ALL else ():
            if rule.to.devices and (remaining := rule.to.devices - to.devices):
                kept.append(replace(rule, to=Selector(devices=remaining)))
            elif not rule.to.devices and rule.to != to:
                kept.append(rule)
        return replace(self, code=(*kept, CodeRule(to, release, revision)))

    def with_release_for_present_targets(self, release: Blob, revision: int) -> Spec:
        code = tuple(CodeRule(rule.to, release, revision) if rule.release else rule for rule in self.code)
        return replace(self, code=code)

    def with_values(self, to: Selector, values: Mapping[str, Any], *, secret: bool) -> Spec:
        added = [ValueRule(scope, key, value, secret) for scope in _split(to) for key, value in values.items()]
        replaced = {(rule.to, rule.key) for rule in added}
        return replace(self, values=(*(rule for rule in self.values if (rule.to, rule.key) not in replaced), *added))

    def without_values(self, to: Selector, keys: Iterable[str]) -> Spec:
        """Delete values that were set for exactly these targets. Raise RejectError if a key has none."""
        scopes = set(_split(to))
        remaining = self.values
        for key in dict.fromkeys(keys):
            set_for = [rule.to for rule in remaining if rule.key == key]
            if scopes.isdisjoint(set_for):
                hint = f"; it is set for {'; '.join(map(str, set_for[:10]))}" if set_for else ""
                raise RejectError(f"{quote_value(key)} is not set for {to}{hint}")
            remaining = tuple(rule for rule in remaining if rule.key != key or rule.to not in scopes)
        return replace(self, values=remaining)

    def restored_from(self, earlier: Spec, revision: int) -> Spec:
        """Return the code and configuration of `earlier`. Its secrets are restored only if nothing else differs."""
        values = earlier.values
        if self._without_secrets().encode() != earlier._without_secrets().encode():
            secrets = [rule for rule in self.values if rule.secret]
            taken = {(rule.to, rule.key) for rule in secrets}
            values = (*(rule for rule in values if not rule.secret and (rule.to, rule.key) not in taken), *secrets)
        return Spec(tuple(replace(rule, revision=revision) for rule in earlier.code), values)

    def _without_secrets(self) -> Spec:
        return replace(self, values=tuple(rule for rule in self.values if not rule.secret))


def _split(to: Selector) -> list[Selector]:
    return [Selector(devices=frozenset([device])) for device in sorted(to.devices)] or [to]


class SpecIndex:
    """Evaluates a spec for one device, in time that does not depend on how many devices the spec names."""

    def __init__(self, spec: Spec) -> None:
        self._code = spec.code
        self._named_code = {device: place for place, rule in enumerate(spec.code) for device in rule.to.devices}
        self._group_code = [place for place, rule in enumerate(spec.code) if not rule.to.devices]
        self._group_values = sorted((rule for rule in spec.values if not rule.to.devices), key=lambda r: r.to != ALL)
        self._named_values = defaultdict[str, list[ValueRule]](list)
        for rule in spec.values:
            for device in rule.to.devices:
                self._named_values[device].append(rule)

    def find_code_rule(self, device: str, values: Mapping[str, str]) -> CodeRule | None:
        """Return the newest rule for code that matches a device with these registry values."""
        places = [place for place in self._group_code if self._code[place].to.matches(device, values)]
        newest = max([self._named_code.get(device, -1), *places])
        return self._code[newest] if newest >= 0 else None

    def resolve(self, device: str, values: Mapping[str, str]) -> Content | None:
        """Return what the device must run, or None if it is not a target."""
        rule = self.find_code_rule(device, values)
        if rule is None or rule.release is None:
            return None
        matching = [rule for rule in self._group_values if rule.to.matches(device, values)]
        winners = {rule.key: rule for rule in (*matching, *self._named_values.get(device, ()))}.values()
        return Content(
            rule.release,
            {rule.key: rule.value for rule in winners if not rule.secret},
            {rule.key: rule.value for rule in winners if rule.secret},
        )
