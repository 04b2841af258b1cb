"""Find the threshold rules whose meaning for a device has changed, by an edit of the settings or of the registry.

The rules and registry values of the last evaluation are stored, so an edit while the service is stopped is found too.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

import msgspec

from edgewater.protocol.names import get_gateway
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails
from lake.devices.reading_settings import ReadingKind, list_setting_keys
from lake.devices.registry import ALL_DEVICES
from lake.views.inheritance import get_own_values, inherit_values
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries

_Registry = dict[str, dict[str, str]]


@dataclass(frozen=True, slots=True)
class Edit:
    """The difference between two versions of the rules and the registry."""

    rules: Mapping[str, AlarmRule]
    """The rules that may have changed for some device, by name."""
    edited: Collection[str]
    """The names of those that are new or have changed themselves."""
    devices: Collection[str] | None
    """The devices that may be affected together with their children, or None for all."""
    previous: _Registry

    def affects(self, rule: AlarmRule, device: str) -> bool:
        """Return True if `rule`, which watches `device` and has its thresholds filled in, is new or changed for it."""
        if rule.name in self.edited:
            return True
        if rule.name not in self.rules:
            return False

        # The rule itself is the same, but a value that it takes from the registry has changed for some device.
        details = _look_up(self.previous, device)
        before = self.rules[rule.name].resolve_for_device(details)
        is_same = (before.above, before.below, before.is_state) == (rule.above, rule.below, rule.is_state)
        return not (is_same and rule.watches(device, details))


class EditDetector:
    """Compares each version of the threshold rules with the previous one."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries]) -> None:
        digests = stored["edits", "rules"].get("rules")
        self._digests: dict[str, str] | None = None if digests is None else msgspec.msgpack.decode(digests)
        self._registry: _Registry = {
            name.removeprefix("device "): msgspec.msgpack.decode(value)
            for name, value in stored["edits", "device"].items()
        }
        self._changes: StateEntries = {}

    @property
    def is_changed(self) -> bool:
        """Whether there is a version that is not stored yet."""
        return bool(self._changes)

    def compare(
        self,
        rules: list[AlarmRule],
        device_details: DeviceDetails,
        registered: Iterable[str],
        paused: Collection[str] = (),
    ) -> Edit | None:
        """Switch to this version. Return the edit, or None if nothing has changed or there is no previous version.

        The `paused` rules keep their previous version, so that their return is no edit.
        """
        digests = {rule.name: _digest_condition(rule) for rule in rules}
        keys = {key for rule in rules for key in _list_registry_keys(rule)}
        if kept := {name: digest for name, digest in (self._digests or {}).items() if name in paused}:
            digests |= kept
            keys.update(*self._registry.values())
        registry = _select_values(keys, device_details, registered)
        previous_digests = self._digests
        previous = self._registry
        self._digests = digests
        self._registry = registry
        if digests != previous_digests:
            self._changes["rules"] = msgspec.msgpack.encode(digests)

        devices = set()
        changed_keys = set[str]()
        for device in {*registry, *previous}:
            values = registry.get(device)
            if values != previous.get(device):
                self._changes[f"device {device}"] = TOMBSTONE if values is None else msgspec.msgpack.encode(values)
            new = registry.get(device, registry.get(ALL_DEVICES, {}))
            old = previous.get(device, previous.get(ALL_DEVICES, {}))
            if new != old:
                devices.add(device)
                changed_keys.update(key for key, _ in new.items() ^ old.items())

        if previous_digests is None:
            return None
        edited = {name for name, digest in digests.items() if previous_digests.get(name) != digest}
        changed = {
            rule.name: rule
            for rule in rules
            if rule.name in edited or changed_keys.intersection(_list_registry_keys(rule))
        }
        if not changed:
            return None
        return Edit(changed, edited, None if edited or ALL_DEVICES in devices else devices, previous)

    def list_state_rules(self, rules: Iterable[AlarmRule]) -> list[AlarmRule]:
        """Return the rules that may watch a state on some device, by the registry of the last `compare()`."""
        keys = {key for values in self._registry.values() for key in values if values[key] == ReadingKind.STATE}
        return [rule for rule in rules if rule.is_state or keys.intersection(_list_kind_keys(rule))]

    def take_changes(self) -> StateEntries:
        """Return the entries that have changed since the last call."""
        changes, self._changes = self._changes, {}
        return changes


def _select_values(keys: Collection[str], device_details: DeviceDetails, registered: Iterable[str]) -> _Registry:
    """Return the defaults for `keys`, and the values of each device that has others."""
    if not keys:
        return {}

    registry: _Registry = {}
    for device in (ALL_DEVICES, *registered):
        values = {key: value for key, value in get_own_values(device_details(device)).items() if key in keys}
        if values != registry.get(ALL_DEVICES, {}):
            registry[device] = values
    return registry


def _look_up(registry: _Registry, device: str) -> Mapping[str, str]:
    """Return a device's values in a stored registry, whose entries include the defaults but nothing inherited."""
    defaults = registry.get(ALL_DEVICES, {})
    own = dict(registry.get(device, {}).items() - defaults.items())
    gateway = dict(registry.get(get_gateway(device), {}).items() - defaults.items())
    return inherit_values(own, gateway, defaults)


def _list_registry_keys(rule: AlarmRule) -> list[str]:
    limit_keys = list_setting_keys(rule.stream, rule.reading, rule.registered)
    return [*rule.watches.registry_keys, *limit_keys, *_list_kind_keys(rule)]


def _list_kind_keys(rule: AlarmRule) -> list[str]:
    return list_setting_keys(rule.stream, rule.reading, ["kind"]) if rule.follows_kind else []


def _digest_condition(rule: AlarmRule) -> str:
    """Return a hash of the settings that decide when the rule's alarms are open."""
    limits = rule.above, rule.below, rule.registered, rule.ends_below, rule.ends_above
    timing = rule.times, bool(rule.holds), rule.hold_s, rule.ends_after_s, rule.hours and rule.hours.describe()
    # A rule on a reading keeps the digest that earlier releases stored, so an upgrade is not taken for an edit.
    source = (rule.stream, rule.reading) if rule.stream else rule.reading
    settings: list[object] = [source, rule.watches.patterns, limits, timing]
    if rule.equals or rule.holds is False:
        settings += [rule.equals, rule.holds]
    if rule.is_negated:
        settings.append("not_equals")
    if rule.is_event:
        settings += ["lasts", rule.lasts_s]
    if rule.merge_within_s:
        settings += ["merge_within", rule.merge_within_s]
    return hashlib.sha256(msgspec.json.encode(settings)).hexdigest()[:16]
