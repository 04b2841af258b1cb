"""Find the likely mistakes in valid controls, and in the rules that use them."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from edgewater.settings.toml_file import TomlFile
from edgewater.text.name_patterns import make_matcher
from edgewater_server.fleet.gateway.call_rules import find_call_rule

from .audiences import choose_for_control
from .config import AlarmConfig
from .config_types import AlarmRule, RuleKind
from .controls import Control
from .message_fields import format_topic


def check_controls(config: AlarmConfig, file: Path) -> list[str]:
    """Return the warnings about the controls of `file`, each with its line."""
    if not config.controls:
        return []

    document = TomlFile.read(file)
    warnings = list(_check_rules(config, document))
    call_devices = {name: _list_call_devices(config, name) for name in config.calls}
    topics = {name: _list_topics(config, name) for name, item in config.receivers.items() if item.kind == "mqtt"}
    for control in config.controls.values():
        if control.call:
            rivals = _list_rival_calls(config, control, call_devices)
        else:
            rivals = _list_rival_topics(control, topics)
        warnings += _check_control(config, control, rivals, document)

    if unwatched := [name for name in config.controls if not choose_for_control(config, name)]:
        warnings.append(
            f"{document.location('controls', unwatched[0])}: nobody is notified if control {' or '.join(unwatched)} "
            "has a problem; add a rule with problems = true for a receiver that takes built-in alarms, such as a mail "
            "address without a selector"
        )
    return warnings


def _check_rules(config: AlarmConfig, document: TomlFile) -> Iterator[str]:
    tables = document.tables.get("alarms", ()) if config.alarms else ()
    names = [table.get("name") if isinstance(table, dict) else None for table in tables]
    for rule in config.alarms.values():
        if rule.sets and (advice := _advise_against_chatter(rule)):
            yield (
                f"{document.location('alarms', names.index(rule.name), 'set')}: alarm rule {rule.name} changes "
                f"{rule.sets[0][0]} each time its condition flickers, which wears out a machine; add {advice}"
            )


def _check_control(config: AlarmConfig, control: Control, rivals: Iterator[str], document: TomlFile) -> Iterator[str]:
    name = control.name
    shared = "function" if control.call else "topic"
    for receiver in rivals:
        yield (
            f"{document.location('to', receiver)}: receiver {receiver} has the {shared} of control {name}, so each "
            "can undo what the other has set; remove the receiver, and give its rules set or force"
        )

    # A pattern is allowed in full if a rule's pattern matches its text.
    if control.call and not find_call_rule(config.call_rules, control.caller, control.function, control.device):
        devices = f"some or all of {control.device}" if control.has_pattern else control.device
        yield (
            f"{document.location('controls', name, 'call')}: [[calls]] does not let {control.caller} call "
            f"{control.function} on {devices}, so control {name} cannot act there; add a rule with "
            f'function = "{control.function}", callers = "{control.caller}" and devices = "{control.device}"'
        )


def _advise_against_chatter(rule: AlarmRule) -> str:
    """Return the keys that would delay the end of the rule's alarms, or "" if it has one or can have none."""
    has_hysteresis = rule.ends_above is not None or rule.ends_below is not None
    if has_hysteresis or rule.ends_after_s or rule.lasts_s or rule.kind is RuleKind.NO_DATA:
        return ""

    keys = []
    if rule.above is not None or "high" in rule.registered:
        keys.append("ends_below")
    if rule.below is not None or "low" in rule.registered:
        keys.append("ends_above")
    if not (keys and rule.holds):
        keys.append("ends_after")
    return " or ".join(keys)


def _list_rival_calls(config: AlarmConfig, control: Control, call_devices: Mapping[str, list[str]]) -> Iterator[str]:
    for name, devices in call_devices.items():
        if config.calls[name].function != control.call:
            continue
        if any(_may_overlap(device, control.device) for device in devices):
            yield name


def _list_rival_topics(control: Control, receiver_topics: Mapping[str, set[str]]) -> Iterator[str]:
    """The brokers are not compared, because a receiver names the stack's own by one of many addresses."""
    own_topic = control.build_topic(control.device)
    for name, topics in receiver_topics.items():
        if any(_may_overlap(topic, own_topic) for topic in topics):
            yield name


def _list_call_devices(config: AlarmConfig, receiver: str) -> list[str]:
    device = config.calls[receiver].device
    return [device] if device else _list_alarm_devices(config, receiver)


def _list_topics(config: AlarmConfig, receiver: str) -> set[str]:
    devices = _list_alarm_devices(config, receiver)
    places = config.receivers[receiver].places
    return {format_topic(place, {"device": device}) for place in places for device in devices}


def _list_alarm_devices(config: AlarmConfig, receiver: str) -> list[str]:
    """Return the names and patterns of the devices whose alarms `receiver` may get. Without a rule, that is all."""
    rules = [rule for rule in config.alarms.values() if receiver in rule.to]
    return [name for rule in rules for name in rule.watches.names or ("*",)] or ["*"]


def _may_overlap(first: str, second: str) -> bool:
    return bool(make_matcher((first,))(second) or make_matcher((second,))(first))
