"""The spec of a revision says which devices get which release, configuration and secrets. This module is pure.

For code, the newest matching rule wins. For a value, a device's own beats the newest matching group's, which beats the
one for all devices. Values and secrets share their keys.

An edit is a spec with only the rules of one command. Merging edits gives the same result in any order, because each
rule knows the revision that asked for it.
"""

import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.releases import Blob
from lake.devices.selector import ALL, Selector

CODE_ORIGIN = ""
"""The key of the code among the origins. No value can have it."""


class CodeRule(msgspec.Struct, frozen=True, omit_defaults=True):
    """The release for the devices in `to`, or None to remove the deployment.

    Attributes:
        revision: The revision with which the rule last took effect. A device that is behind it has not tried the code.
        origin: The revision that asked for the rule, or 0 if it is older than this field.
        overwrites: The revision that allowed the rule to replace what a device has and a restored store lacks, or 0.
    """

    to: Selector
    release: Blob | None
    revision: int
    origin: int = 0
    overwrites: int = 0


class ValueRule(msgspec.Struct, frozen=True, omit_defaults=True):
    """A value for one device, for a group or for all. `origin` is the revision that asked for it."""

    to: Selector
    key: str
    value: Any
    secret: bool = False
    origin: int = 0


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
    """The rules of a deployment, oldest first. `unset` has the values that were deleted, without their content."""

    code: tuple[CodeRule, ...] = ()
    values: tuple[ValueRule, ...] = ()
    unset: tuple[ValueRule, ...] = ()

    @property
    def releases(self) -> set[Blob]:
        return {rule.release for rule in self.code if rule.release is not None}

    @property
    def selectors(self) -> set[Selector]:
        return {rule.to for rule in self.code} | {rule.to for rule in (*self.values, *self.unset)}

    @property
    def origins(self) -> set[int]:
        return {rule.origin for rule in self.code} | {rule.origin for rule in (*self.values, *self.unset)}

    def encode(self) -> bytes:
        """Return bytes that are equal for specs with the same rules, whichever revision stated them."""
        code = [(rule.to, rule.release) for rule in self.code]
        values = [(rule.to, rule.key, rule.value, rule.secret) for rule in self.values]
        return msgspec.json.encode((code, values), order="sorted")

    def merge(self, edit: Spec) -> Spec:
        """Return the rules of both in the order in which they were asked for, less those that later ones replace."""
        code = _drop_replaced_code(sorted((*self.code, *edit.code), key=lambda rule: rule.origin))
        entries = [(rule, True) for rule in (*self.unset, *edit.unset)]
        entries += [(rule, False) for rule in (*self.values, *edit.values)]
        newest: dict[tuple[Selector, str], tuple[ValueRule, bool]] = {}
        for rule, is_unset in sorted(entries, key=lambda entry: entry[0].origin):
            newest.pop((rule.to, rule.key), None)
            newest[rule.to, rule.key] = (rule, is_unset)
        values = tuple(rule for rule, is_unset in newest.values() if not is_unset)
        return Spec(code, values, tuple(rule for rule, is_unset in newest.values() if is_unset))

    def subtract(self, earlier: Spec, revision: int) -> Spec:
        """Return an edit that turns `earlier` into this spec."""
        code = itertools.dropwhile(lambda rule: rule in earlier.code, self.code)
        old = {(rule.to, rule.key): msgspec.json.encode(rule) for rule in earlier.values}
        values = [rule for rule in self.values if old.pop((rule.to, rule.key), None) != msgspec.json.encode(rule)]
        return Spec(
            tuple(replace(rule, origin=revision) for rule in code),
            tuple(replace(rule, origin=revision) for rule in values),
            tuple(ValueRule(to, key, None, origin=revision) for to, key in old),
        )

    def with_release(self, to: Selector, release: Blob | None, revision: int) -> Spec:
        return self.merge(Spec((CodeRule(to, release, revision, revision),)))

    def create_edit_for_present_targets(self, release: Blob, revision: int) -> Spec:
        code = (
            CodeRule(rule.to, release, revision, revision) if rule.release else replace(rule, origin=revision)
            for rule in self.code
        )
        return Spec(tuple(code))

    def with_values(self, to: Selector, values: Mapping[str, Any], revision: int, *, secret: bool) -> Spec:
        added = (
            ValueRule(scope, key, value, secret, revision) for scope in _split(to) for key, value in values.items()
        )
        return self.merge(Spec(values=tuple(added)))

    def create_unset_edit(self, to: Selector, keys: Iterable[str], revision: int) -> Spec:
        """Return the deletion of the values of exactly these targets. Raise RejectError if a key has none."""
        scopes = set(_split(to))
        unset: list[ValueRule] = []
        for key in dict.fromkeys(keys):
            set_for = [rule.to for rule in self.values if rule.key == key]
            if scopes.isdisjoint(set_for):
                hint = f"; it is set for {'; '.join(map(str, set_for[:10]))}" if set_for else ""
                raise RejectError(f"{quote_value(key)} is not set for {to}{hint}")
            unset += (ValueRule(scope, key, None, origin=revision) for scope in set_for if scope in scopes)
        return Spec(unset=tuple(unset))

    def taking_effect_with(self, revision: int) -> Spec:
        return replace(self, code=tuple(replace(rule, revision=revision) for rule in self.code))

    def overwriting(self, revision: int) -> Spec:
        return replace(self, code=tuple(replace(rule, overwrites=revision) for rule in self.code))

    def restored_from(self, earlier: Spec, revision: int) -> Spec:
        """Return the code and configuration of `earlier`. Its secrets are restored only if nothing else differs."""
        if self._without_secrets().encode() != earlier._without_secrets().encode():
            secrets = [rule for rule in self.values if rule.secret]
            taken = {(rule.to, rule.key) for rule in secrets}
            values = (rule for rule in earlier.values if not rule.secret and (rule.to, rule.key) not in taken)
            unset = (rule for rule in earlier.unset if (rule.to, rule.key) not in taken)
            earlier = Spec(earlier.code, (*values, *secrets), tuple(unset))
        return earlier.taking_effect_with(revision)

    def _without_secrets(self) -> Spec:
        return replace(self, values=tuple(rule for rule in self.values if not rule.secret))


def _drop_replaced_code(rules: list[CodeRule]) -> tuple[CodeRule, ...]:
    kept: list[CodeRule] = []
    named: set[str] = set()
    groups: set[Selector] = set()
    for rule in reversed(rules):
        if remaining := rule.to.devices - named:
            kept.append(replace(rule, to=Selector(devices=remaining)))
            named |= remaining
        elif not rule.to.devices and rule.to not in groups:
            kept.append(rule)
            groups.add(rule.to)
        if rule.to == ALL:
            break
    return tuple(reversed(kept))


def _split(to: Selector) -> list[Selector]:
    return [Selector(devices=frozenset([device])) for device in sorted(to.devices)] or [to]


class SpecIndex:
    """Evaluates a spec for one device, in time that does not depend on how many devices the spec names."""

    def __init__(self, spec: Spec) -> None:
        self._code = spec.code
        self._unset = spec.unset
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
        winners = self._find_value_rules(device, values)
        return Content(
            rule.release,
            {rule.key: rule.value for rule in winners if not rule.secret},
            {rule.key: rule.value for rule in winners if rule.secret},
        )

    def _find_value_rules(self, device: str, values: Mapping[str, str]) -> Iterable[ValueRule]:
        matching = [rule for rule in self._group_values if rule.to.matches(device, values)]
        return {rule.key: rule for rule in (*matching, *self._named_values.get(device, ()))}.values()

    def find_origins(self, device: str, values: Mapping[str, str]) -> dict[str, int]:
        """Return the revision that asked for the device's code and for each of its values, or {} if it has no code."""
        code = self.find_code_rule(device, values)
        if code is None or code.release is None:
            return {}
        return {CODE_ORIGIN: code.origin} | {rule.key: rule.origin for rule in self._find_value_rules(device, values)}

    def find_unset_since(self, revision: int, device: str, values: Mapping[str, str]) -> set[str]:
        """Return the keys that were deleted for the device after `revision`."""
        return {rule.key for rule in self._unset if rule.origin > revision and rule.to.matches(device, values)}
