"""Parse and validate `[controls.NAME]`, and the `set` and `force` of alarm rules. keys.py lists the keys."""

import json
import re
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from edgewater.errors import quote_value
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_table import TomlTable
from edgewater.text.name_patterns import is_pattern
from edgewater.tls.identity import read_certificate_info
from edgewater_server.brokers.mqtt_broker.command_topics import parse_control_device, parse_control_topic
from lake.devices.selector import Selector, read_selector

from .call_receiver import parse_function
from .config_types import FIELD, ControlValue, parse_seconds
from .controls import VALUE_FIELD, Control
from .keys import BROKER_KEYS, CONTROL_KEYS
from .receiver_config import ReceiverParser

CONTROLS_MAX = 1000
_NAME = re.compile(r"\w[\w.-]{0,63}", re.ASCII)
_DURATIONS = ("1s", "365d")


class ControlParser:
    """Parses the controls of the file whose root table is `top`. It raises SettingsError, with the line."""

    def __init__(self, top: TomlTable, folder: Path, receivers: ReceiverParser) -> None:
        self.controls: dict[str, Control] = {}
        self._folder = folder
        self._receivers = receivers
        tables = top.table("controls")
        self._names = tuple(tables.values)
        if len(self._names) > CONTROLS_MAX:
            tables.fail(f"there are {len(self._names)} controls; write at most {CONTROLS_MAX}, and use patterns")

        for name in self._names:
            with skip_on_error():
                if name in CONTROL_KEYS and not isinstance(tables.values[name], dict | list):
                    tables.fail("a control needs a name; write [controls.pump] above its keys", name)
                self.controls[name] = self._parse_control(name, tables.table(name, tuple(CONTROL_KEYS)))

    def parse_actions(self, rule: TomlTable, key: str) -> tuple[tuple[str, ControlValue], ...]:
        """Return the controls and values of a rule's `set` or `force`."""
        if key not in rule:
            return ()
        values = rule.values[key]
        if not isinstance(values, dict) or not values:
            rule.fail(f'{key} needs a control and its value; write {key} = {{ pump = "on" }}', key)

        actions = []
        for name, value in values.items():
            if name not in self._names:
                otherwise = f"write a section [controls.{name}]"
                advice = suggest_name(name, self._names, f"{otherwise}; there are") if self._names else otherwise
                rule.fail(f"there is no control {quote_value(name)}; {advice}", key)
            if key == "force" and name in rule.table("set"):
                rule.fail(f"{name} is in both set and force; remove one of them", key)
            if control := self.controls.get(name):  # An invalid control has its own error.
                _check_action(rule, key, control, read_selector(rule))
                with rule.errors_at(key):
                    actions.append((name, control.parse_value(value)))
        return tuple(actions)

    def _parse_control(self, name: str, table: TomlTable) -> Control:
        if not _NAME.fullmatch(name):
            table.fail(f"a control cannot be named {quote_value(name)}; use 1 to 64 letters, digits, '_', '.', '-'")
        if ("call" in table) == ("mqtt" in table):
            table.fail(f'[controls.{name}] needs either call = "FUNCTION" or mqtt = "TOPIC"')
        for key in ("hand_for", "set_for"):
            if key in table and "default" not in table:
                table.fail(f"{key} needs a default to return to; add default = ..., or remove {key}", key)

        control = Control(
            name=name,
            device=parse_control_device(table),
            confirm=table.text("confirm"),
            repeat_s=parse_seconds(table, "repeat", between=_DURATIONS) if "repeat" in table else 0.0,
            hand_for_s=parse_seconds(table, "hand_for", "2h", between=_DURATIONS),
            expires_s=parse_seconds(table, "expires", "10m", between=_DURATIONS),
            set_for_s=parse_seconds(table, "set_for", between=_DURATIONS) if "set_for" in table else 0.0,
            users=table.texts("users"),
            **(self._parse_call(table) if "call" in table else self._parse_mqtt(table)),
            **_parse_payloads(table),
        )
        if control.mqtt and not (control.confirm or control.repeat_s):
            table.fail(
                "MQTT does not tell whether a command has arrived; name the reading that reports it with "
                'confirm = "READING", or send it regularly with repeat = "1m"',
                "mqtt",
            )
        if "default" not in table:
            return control
        with table.errors_at("default"):
            return replace(control, default=control.parse_value(table.values["default"]))

    def _parse_call(self, table: TomlTable) -> dict[str, Any]:
        for key in BROKER_KEYS:
            if key in table and key != "identity":
                advice = "did you mean users?" if key == "user" else "remove it"
                table.fail(f"{key} is for mqtt, and cannot be used with call; {advice}", key)

        fields = {"call": parse_function(table)}
        if identity := table.text("identity"):
            folder = self._folder.absolute() / Path(identity).expanduser()
            with table.errors_at("identity"):
                fields |= {"identity": str(folder), "caller": read_certificate_info(folder).name}
        return fields

    def _parse_mqtt(self, table: TomlTable) -> dict[str, Any]:
        topic = parse_control_topic(table)
        if "server" in table:
            return {"mqtt": topic, **self._receivers.parse_broker(table)}

        for key in BROKER_KEYS:
            if key in table:
                advice = "did you mean users?" if key == "user" else "remove it to use the stack's own brokers"
                table.fail(f'{key} needs server = "mqtt://HOST"; {advice}', key)
        return {"mqtt": topic}


def _parse_payloads(table: TomlTable) -> dict[str, Any]:
    keys = {key for key in ("on", "off", "send", "range") if key in table}
    if keys == {"send", "range"}:
        return {"send": _parse_payload(table, "send"), "range": _parse_range(table)}
    if keys != {"on", "off"}:
        table.fail("a control needs either on and off (a switch), or send and range (a number)")

    on = _parse_payload(table, "on")
    off = _parse_payload(table, "off")
    if json.dumps(on, sort_keys=True) == json.dumps(off, sort_keys=True):
        table.fail("on and off are the same; a command may be sent twice, so write a state and not a toggle", "off")
    return {"on": on, "off": off}


def _parse_payload(table: TomlTable, key: str) -> Any:
    payload = table.values[key]
    if "call" in table and not isinstance(payload, Mapping):
        example = f'level = "{VALUE_FIELD}"' if key == "send" else "closed = true"
        table.fail(f"{key} holds the arguments of the function; write a table such as {key} = {{ {example} }}", key)
    try:
        text = json.dumps(payload, allow_nan=False)
    except TypeError, ValueError:
        table.fail(f"{key} is sent as JSON, which has no dates, times, nan or inf; write such a value as a text", key)

    values = _count_value_fields(payload)
    fields = FIELD.findall(text)
    if key != "send" and fields:
        table.fail(f"{key} is sent as it is, and cannot contain {{{fields[0]}}}; write the value itself", key)
    if other := next((field for field in fields if field != "value"), None):
        table.fail(f'there is no field {{{other}}}; send can contain only "{VALUE_FIELD}"', key)
    if key == "send" and not 0 < values == len(fields):
        table.fail(
            f'send needs "{VALUE_FIELD}" as a whole value; '
            f'write send = {{ level = "{VALUE_FIELD}" }}, or with mqtt also send = "{VALUE_FIELD}"',
            key,
        )
    return payload


def _count_value_fields(payload: Any) -> int:
    if isinstance(payload, dict | list):
        return sum(map(_count_value_fields, payload.values() if isinstance(payload, dict) else payload))
    return int(payload == VALUE_FIELD)


def _parse_range(table: TomlTable) -> tuple[float, float]:
    bounds = table.values["range"]
    is_pair = isinstance(bounds, list) and len(bounds) == 2
    are_numbers = is_pair and all(type(bound) in (int, float) and abs(bound) <= sys.float_info.max for bound in bounds)
    if not are_numbers or bounds[0] >= bounds[1]:
        table.fail(f"range is {quote_value(bounds)}; write the lowest and the highest number, as in [5, 25]", "range")
    return float(bounds[0]), float(bounds[1])


def _check_action(rule: TomlTable, key: str, control: Control, watches: Selector) -> None:
    name = control.name
    if control.default is None:
        rule.fail(f"{name} needs a value for when the alarm is over; add default = ... to [controls.{name}]", key)
    if not control.has_pattern and not watches.patterns:
        rule.fail(
            f"an alarm of any device would change {name} on {control.device}; "
            "say whose alarms count with device, site or label",
            key,
        )

    if control.has_pattern and "silent" in rule and rule.text("together") != "none":
        rule.fail(f'the alarm of a whole silent site has no device to set {name} on; add together = "none"', key)

    names = watches.names
    if control.has_pattern and names and not any(is_pattern(device) or control.matches(device) for device in names):
        rule.fail(
            f"{name} has the pattern {quote_value(control.device)}, so an alarm acts only on its own device, and "
            f"{names[0]} does not match; to act on another device, declare a control that names it",
            key,
        )
