"""Choose which of a rule's receivers get an alarm. The choice is made once, so that an end follows its start.

A receiver with a selector gets the alarms that a limited viewer would see: those of its devices, and that of a site
whose devices are all its own. The silence of a shared site, gateway or bus replaces the alarms of the devices behind
it, so their receivers get a summary that names only their own. `../delivery/held_ends.py` decides when it ends.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from edgewater.errors import quote_value
from edgewater.protocol.names import get_gateway, label_device
from edgewater.settings.unmatched_names import list_examples
from edgewater.text.plurals import count_of
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind, sanitize_field
from edgewater_server.alarms.definition.probe_rules import ProbeRule
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.silence.silent_buses import is_group_alarm
from lake.devices.expectation import may_be_silent
from lake.devices.selector import Selector
from lake.devices.selector_hints import explain_empty_selection

_NAMED_MAX = 3


class Recipients(NamedTuple):
    """The receivers of one alarm. Those in `summaries` get that text instead of the alarm's own."""

    names: list[str]
    summaries: dict[str, str]
    silent_devices: dict[str, dict[str, str]]
    """For each receiver whose end must wait for certain devices, their display names by device."""


def list_selectors(config: AlarmConfig, rule: AlarmRule) -> dict[str, Selector]:
    """Return the selectors of those of the rule's receivers that have one, by receiver."""
    receivers = (config.receivers[name] for name in rule.to if name in config.receivers)
    return {receiver.name: receiver.selector for receiver in receivers if receiver.selector}


class AlarmRouter:
    """Chooses receivers. `devices` are all known devices, and are read only when an alarm about silence needs them."""

    def __init__(self, config: AlarmConfig, device_details: DeviceDetails, devices: Iterable[str]) -> None:
        self._config = config
        self._details = device_details
        self._devices = devices
        self._groups: dict[str, defaultdict[str, list[str]]] = {}

    def choose_recipients(self, occurrence: Occurrence) -> Recipients:
        """Return the receivers of a new alarm."""
        rule = occurrence.alarm
        selectors = list_selectors(self._config, rule)
        lamps = self._list_lamps(occurrence)
        if not selectors and not lamps:
            return Recipients([*rule.to], {}, {})

        subjects = self._list_subjects(occurrence)
        silenced = self._list_silenced(occurrence, subjects)
        recipients = Recipients([], {}, {})
        for name in rule.to:
            own = selectors[name].select(silenced, self._details) if name in selectors else sorted(silenced)
            if name not in selectors or self._selects_all(selectors[name], subjects):
                recipients.names.append(name)
                if name in lamps:
                    recipients.silent_devices[name] = self._name_devices(own)
            elif own:
                recipients.names.append(name)
                names = recipients.silent_devices[name] = self._name_devices(own)
                recipients.summaries[name] = describe_devices([*names.values()], rule.reading, "silent")
        return recipients

    def _list_lamps(self, occurrence: Occurrence) -> list[str]:
        """Return the receivers with `over` of a site's or bus's alarm. They cannot say that it is only partly over."""
        if not is_group_alarm(occurrence.device, occurrence.site, occurrence.reading):
            return []
        receivers = self._config.receivers
        return [name for name in occurrence.alarm.to if name in receivers and receivers[name].over]

    def _selects_all(self, selector: Selector, devices: list[str]) -> bool:
        return bool(devices) and all(selector.matches(device, self._details(device)) for device in devices)

    def _list_subjects(self, occurrence: Occurrence) -> list[str]:
        """Return the alarm's device, or all devices of its site. An alarm about the server has none."""
        if not occurrence.site:
            return [occurrence.device] if occurrence.device else []

        key = occurrence.alarm.together
        if key not in self._groups:
            self._groups[key] = defaultdict(list)
            for device in self._names:
                self._groups[key][self._details(device).get(key, "")].append(device)
        return self._groups[key][occurrence.site]

    def _list_silenced(self, occurrence: Occurrence, subjects: list[str]) -> list[str]:
        """Return the silent devices that get no alarm of their own because of this one."""
        rule = occurrence.alarm
        devices = set(occurrence.silent_children)
        if rule.kind == RuleKind.NO_DATA and not occurrence.reading and not isinstance(rule, ProbeRule):
            devices.update(subjects, *(self._children.get(device, ()) for device in subjects))

        details = {device: self._details(device) for device in devices}
        return [
            device for device, values in details.items() if rule.watches(device, values) and not may_be_silent(values)
        ]

    @cached_property
    def _names(self) -> set[str]:
        return set(self._devices)

    @cached_property
    def _children(self) -> dict[str, list[str]]:
        children = defaultdict[str, list[str]](list)
        for device in self._names:
            children[get_gateway(device)].append(device)
        return children

    def _name_devices(self, devices: list[str]) -> dict[str, str]:
        return {device: sanitize_field(label_device(device, self._details(device).get("name"))) for device in devices}


def describe_devices(names: Sequence[str], reading: str, state: str) -> str:
    """Return a text such as `Boiler, Heat pump: silent`. With a `reading`, the state is that reading's."""
    listed = ", ".join(names[:_NAMED_MAX])
    if len(names) > _NAMED_MAX:
        listed += f" and {len(names) - _NAMED_MAX:,} more"
    return f"{listed}: {reading} {state}" if reading else f"{listed}: {state}"


def check_reach(
    config: AlarmConfig, watched: Mapping[str, Collection[str]], devices: Mapping[str, Mapping[str, str]]
) -> dict[str, str]:
    """Warn of devices whose alarms reach nobody, and of receivers that select no device. Return the warnings by rule.

    `watched` has the devices of each rule, and `devices` has the registry values of all known devices.
    """
    selections: dict[str, list[str]] = {}
    warnings = {}
    for rule in config.alarms.values():
        setting = f"alarm {quote_value(rule.name)}"
        selectors = list_selectors(config, rule)
        for name, selector in selectors.items():
            if name in selections:
                continue  # One warning about a receiver is enough.
            selections[name] = [device for device, values in devices.items() if selector.matches(device, values)]
            if devices and not selections[name]:
                warnings[rule.name] = f"{setting} never notifies {name}: {explain_empty_selection(selector, devices)}"

        if selectors and len(selectors) == len(rule.to):
            reached = {device for name in selectors for device in selections[name]}
            if rule.kind == RuleKind.NO_DATA and not rule.reading:
                reached |= {get_gateway(device) for device in reached}
            if missed := (devices.keys() & watched[rule.name]) - reached:
                warnings[rule.name] = (
                    f"{setting} notifies nobody of {count_of(len(missed), 'device')} ({list_examples(missed)}); "
                    "correct the registry, or add a receiver without a selector"
                )
    return warnings
