"""The declaration of a control: a switch or a bounded number. control_config.py parses it."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import get_gateway
from edgewater.text.name_patterns import is_pattern, make_matcher
from edgewater_server.brokers.mqtt_broker.command_topics import fill_command_topic
from edgewater_server.fleet.gateway.call_rules import LOCAL

from .config_types import AlarmRule, ControlValue, Receiver
from .message_fields import format_topic

__all__ = ["OFF", "ON", "VALUE_FIELD", "Control", "ControlValue", "describe_actions", "format_value"]

ON = "on"
OFF = "off"
VALUE_FIELD = "{value}"
_NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class Control:
    """A `[controls.NAME]` section. keys.py explains the settings.

    It has either `call` or `mqtt`. A switch has `on` and `off`, and a number has `send` and `range`.
    """

    name: str
    device: str
    """A name or a pattern."""
    call: str = ""
    """The function, which may include a path."""
    caller: str = LOCAL
    """The name under which the HTTP gateway knows `identity`."""
    mqtt: str = ""
    """The topic, which may contain `{device}`."""
    server: str = ""
    """If it is empty, commands go to all of the stack's brokers."""
    user: str = ""
    password: str = ""
    ca_file: str = ""
    identity: str = ""
    """The folder of a client certificate, for the broker or the HTTP gateway."""
    folder: str = ""
    """With `server`, the folder of the settings file, for secrets."""
    on: Any = None
    off: Any = None
    send: Any = None
    range: tuple[float, float] | None = None
    default: ControlValue | None = None
    confirm: str = ""
    repeat_s: float = 0.0
    """0 means that a confirmed value is not sent again."""
    hand_for_s: float = 7200.0
    expires_s: float = 600.0
    set_for_s: float = 0.0
    """0 means that alarms may keep it from its default for any time."""
    users: tuple[str, ...] = ()
    """The names or patterns of the viewers who may use the control."""

    @property
    def is_switch(self) -> bool:
        return self.range is None

    @property
    def has_pattern(self) -> bool:
        return is_pattern(self.device)

    @property
    def function(self) -> str:
        """The name of the function, without its path."""
        return self.call.partition("/")[0]

    @property
    def broker(self) -> Receiver:
        """`server` and its credentials, in the form that `receivers.mqtt.connect()` takes."""
        return Receiver(
            self.name,
            "mqtt",
            (self.mqtt,),
            server=self.server,
            user=self.user,
            password=self.password,
            ca_file=self.ca_file,
            identity=self.identity,
            folder=self.folder,
        )

    def matches(self, device: str) -> bool:
        """Return True if `device` has this control. A gateway's child has no functions."""
        if not device or (self.call and get_gateway(device)):
            return False
        return bool(make_matcher((self.device,))(device))

    def find_target(self, rule: AlarmRule, device: str, details: Mapping[str, str]) -> str | None:
        """Return the device on which an alarm of `rule` for `device` acts, or None. `details` are from the registry."""
        if not rule.acts_for(device, details):
            return None
        if not self.has_pattern:
            return self.device
        return device if self.matches(device) else None

    def parse_value(self, value: object) -> ControlValue:
        """Return a text or a number as a value of this control. Raise RejectError if it is none."""
        if self.range is None:
            if isinstance(value, str) and value in (ON, OFF):
                return value
            raise RejectError(f'{self.name} is a switch and cannot be {quote_value(value)}; use "on" or "off"')

        low, high = self.range
        number = float(value) if isinstance(value, str) and _NUMBER.fullmatch(value) else value
        if isinstance(number, int | float) and not isinstance(number, bool) and low <= number <= high:
            return float(number) + 0.0  # The addition turns -0.0 into 0.0.
        raise RejectError(
            f"{self.name} cannot be {quote_value(value)}; use a number from {format_value(low)} to {format_value(high)}"
        )

    def address_to(self, name: str) -> Control:
        """Return the control with `name` for `{device}` in its topic, unless that gives no valid topic."""
        topic = fill_command_topic(self.mqtt, name)
        return replace(self, mqtt=topic) if topic else self

    def build_topic(self, device: str) -> str:
        return format_topic(self.mqtt, {"device": device})

    def build_document(self, value: ControlValue) -> Any:
        """Return the JSON value or the text that sets `value`. Raise RejectError if the value is invalid."""
        checked = self.parse_value(value)
        if isinstance(checked, str):
            return self.on if checked == ON else self.off
        return _fill_value(self.send, _simplify(checked))

    def build_payload(self, value: ControlValue) -> bytes:
        """Return the MQTT payload or the body of the call. Raise RejectError if the value is invalid."""
        document = self.build_document(value)
        return (document if isinstance(document, str) else json.dumps(document, ensure_ascii=False)).encode()


def describe_actions(rule: AlarmRule) -> str:
    """Return a text such as "sets pump to on", or "" if the rule has no control."""
    actions = [f"sets {name} to {format_value(value)}" for name, value in rule.sets]
    actions += [f"forces {name} to {format_value(value)}" for name, value in rule.forces]
    return ", ".join(actions)


def format_value(value: ControlValue) -> str:
    """Return a value for display, such as `on`, `21` or `21.5`."""
    return value if isinstance(value, str) else str(_simplify(value))


def _simplify(number: float) -> float:
    """Return a whole number as an int, because some firmware refuses `21.0`."""
    return int(number) if number % 1 == 0 and abs(number) < 2**53 else number


def _fill_value(template: Any, number: float) -> Any:
    if isinstance(template, dict):
        return {key: _fill_value(item, number) for key, item in template.items()}
    if isinstance(template, list):
        return [_fill_value(item, number) for item in template]
    return number if template == VALUE_FIELD else template
