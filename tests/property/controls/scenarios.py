"""Draw a site's settings and a series of events from a seed."""

import json
import random
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

Value = str | float

TICK_S = 1.03
"""No duration of the settings or the design is a multiple of this, so nothing happens exactly at a limit."""
HAND_FOR_S = 200
EXPIRES_S = 90
REPEAT_S = 40
CALM_S = 120


@dataclass(frozen=True)
class Actuator:
    """A control, which has one target. It is a switch unless it has a `maximum`."""

    name: str
    device: str
    is_call: bool = False
    default: Value | None = None
    confirm: str = ""
    repeats: bool = False
    maximum: float | None = None

    def allows(self, value: Value) -> bool:
        if self.maximum is None:
            return value in ("on", "off")
        return isinstance(value, float) and 5 <= value <= self.maximum


class Rule(NamedTuple):
    """An alarm that holds while the reading `name` of `device` is above `limit`. Readings are 0 or 10."""

    name: str
    device: str
    action: str
    control: str
    value: Value
    limit: int = 5


@dataclass(frozen=True)
class Settings:
    actuators: tuple[Actuator, ...]
    rules: tuple[Rule, ...]

    def format(self) -> str:
        sections = [(f"[controls.{item.name}]", _list_control_keys(item)) for item in self.actuators]
        for rule in self.rules:
            keys = {"name": rule.name, "device": rule.device, "reading": rule.name, "above": rule.limit}
            sections.append(("[[alarms]]", keys | {"ends_below": 4, rule.action: {rule.control: rule.value}}))
        return "".join(
            format_section(header, {key: value for key, value in keys.items() if value}) for header, keys in sections
        )


def format_section(header: str, keys: Mapping[str, object]) -> str:
    return header + "\n" + "".join(f"{key} = {_format_toml(value)}\n" for key, value in keys.items())


def _list_control_keys(actuator: Actuator) -> dict[str, Any]:
    keys: dict[str, Any] = {"device": actuator.device, "default": actuator.default, "confirm": actuator.confirm}
    keys["repeat"] = actuator.repeats and f"{REPEAT_S}s"
    if actuator.default is not None:
        keys |= {"hand_for": f"{HAND_FOR_S}s", "expires": f"{EXPIRES_S}s"}

    if actuator.is_call:
        return keys | {"call": "relay"} | {value: {"relay": actuator.name, "to": value} for value in ("on", "off")}
    keys["mqtt"] = f"cmnd/{{device}}/{actuator.name}"
    if actuator.maximum is None:
        return keys | {"on": "ON", "off": "OFF"}
    return keys | {"device": "radiator-*", "send": {"to": "{value}"}, "range": [5, actuator.maximum]}


def _format_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {_format_toml(item)}" for key, item in value.items()) + " }"
    return json.dumps(value)


_PUMP = Settings(
    (Actuator("pump", "station", is_call=True, default="off"),),
    (
        Rule("full", "tank", "set", "pump", "off"),
        Rule("low", "tank", "set", "pump", "on"),
        Rule("dry", "well", "force", "pump", "off"),
        Rule("fire", "station", "force", "pump", "on"),
    ),
)
_TWO_PUMPS = Settings(
    (Actuator("north", "board", is_call=True, default="off"), Actuator("south", "board", is_call=True, default="off")),
    (
        Rule("north_wet", "board", "set", "north", "on"),
        Rule("south_wet", "board", "set", "south", "on"),
        Rule("blocked", "well", "force", "south", "off"),
    ),
)
_HEATING = Settings(
    (Actuator("heating", "radiator-1", default=16.0, confirm="setpoint", maximum=25.0),),
    (Rule("cold", "radiator-1", "set", "heating", 20.0), Rule("window", "radiator-1", "force", "heating", 5.0)),
)
_PLUG_RULES = (Rule("frost", "tank", "set", "plug", "on"), Rule("smoke", "well", "force", "plug", "off"))
_PLUG = Actuator("plug", "socket", default="off", confirm="power")
_MQTT_PARTS = (
    _HEATING,
    _HEATING,
    Settings((_PLUG,), _PLUG_RULES),
    Settings((_PLUG,), _PLUG_RULES),
    Settings((replace(_PLUG, repeats=True),), _PLUG_RULES),
    Settings((replace(_PLUG, confirm="", repeats=True),), _PLUG_RULES),
    Settings((replace(_PLUG, default=None),), ()),
)

_WEIGHTS = {
    "condition": 24,
    "tap": 20,
    "stale page": 4,
    "double tap": 4,
    "bad value": 2,
    "tap from the future": 1,
    "link": 12,
    "reboot": 4,
    "local switch": 9,
    "false report": 3,
    "close": 3,
    "stop": 2,
    "crash": 4,
    "power cut": 2,
    "takeover": 4,
    "edit": 4,
    "retire": 1,
    "backup": 2,
    "restore": 2,
    "clock step": 2,
}


class Event(NamedTuple):
    """The model draws the details from `seed`, because they depend on the state of the plant."""

    tick: int
    kind: str
    seed: int


class Scenario(NamedTuple):
    seed: int
    settings: Settings
    events: tuple[Event, ...]
    ticks: int


def generate_scenario(seed: int, bursts: int = 4) -> Scenario:
    """Return bursts of events. Most are followed by enough calm to judge the relays, and the last one always is."""
    rng = random.Random(seed)
    parts = rng.choice((_PUMP, _TWO_PUMPS)), rng.choice(_MQTT_PARTS)
    settings = Settings(parts[0].actuators + parts[1].actuators, parts[0].rules + parts[1].rules)

    events = []
    tick = 3
    for burst in range(bursts):
        for kind in rng.choices([*_WEIGHTS], [*_WEIGHTS.values()], k=rng.randint(6, 16)):
            tick += rng.choice((0, 1, 1, 2, 3, 5, 8, 14))
            events.append(Event(tick, kind, rng.getrandbits(32)))
        is_last = burst == bursts - 1
        if is_last or rng.random() < 0.6:
            events.append(Event(tick + rng.choice((1, 15)), "repair", 0))
        tick += 190 if is_last else rng.choice((40, 160, 190))
    return Scenario(seed, settings, tuple(events), tick)
