"""Sites and what happens at them: some stories are written down, and the others are drawn from a seed."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.property.controls.scenarios import format_section

from .devices import NAME, Device, Esphome, Function, Options, Shelly, Tasmota, Thermostat, ZigbeePlug
from .machines import Machine, Room, Tank

PROBE_INTERVAL_S = 60
EXPIRES_S = 150
REPEAT_S = 60
SET_FOR_S = 720

_MAPPINGS = (
    {"name": "probes", "topic": "probes/+", "device": "{1}", "time": "ts"},
    {"name": "tasmota", "preset": "tasmota", "topic": ["tele/#", "stat/#"], "time": ""},
    {"name": "esphome", "preset": "esphome", "topic": ["+/+/+/state", "+/status"]},
    {"name": "shelly", "preset": "shelly", "topic": ["+/events/rpc", "+/online"]},
    {"name": "zigbee", "preset": "zigbee2mqtt"},
)


class Event(NamedTuple):
    """`Simulation` has a method `_do_KIND()` for each kind. A fault is repaired after `lasts_s`."""

    at_s: int
    kind: str
    lasts_s: int = 0
    channel: int = 0


@dataclass(frozen=True)
class Story:
    """A device with a timer gets `repeat`."""

    device: type[Device]
    machines: tuple[type[Machine], ...]
    events: tuple[Event, ...]
    lasts_s: int
    options: Options = field(default_factory=Options)
    hand_for_s: int = 7200
    has_set_for: bool = False
    has_own_probes: bool = False
    """Whether the probes are wired to the device that has the relays."""
    margin: float = -0.5
    """How far each level is at first above the one at which its rule starts the machine."""

    def name_probe(self, channel: int) -> str:
        return NAME if self.has_own_probes else f"probe-{channel}"

    def format_settings(self, device: Device, machines: Sequence[Machine]) -> str:
        """Only a rule that never fires has a receiver, so each message is one that the product has chosen to send."""
        fire = {"name": "fire", "reading": "smoke", "above": 1, "to": ["anna"]}
        sections = [("[[mappings]]", keys) for keys in _MAPPINGS]
        sections += [("[to.anna]", {"http": "http://127.0.0.1:9/anna"}), ("[[alarms]]", fire)]
        for channel, machine in enumerate(machines):
            keys = {"device": NAME, "expires": f"{EXPIRES_S}s", "hand_for": f"{self.hand_for_s}s"}
            if self.options.has_timer:
                keys["repeat"] = f"{REPEAT_S}s"
            if self.has_set_for:
                keys["set_for"] = f"{SET_FOR_S}s"
            sections.append((f"[controls.{machine.name}]", keys | device.list_control_keys(channel)))
            sections += [("[[alarms]]", rule) for rule in self._list_rules(channel, machine)]
        return "".join(format_section(header, keys) for header, keys in sections)

    def _list_rules(self, channel: int, machine: Machine) -> list[dict[str, object]]:
        probe = {"device": self.name_probe(channel), "reading": f"{machine.reading}{channel}"}
        value = Thermostat.WARM if self.device is Thermostat else "on"
        low = {"below": machine.starts_below, "ends_above": machine.stops_above, "set": {machine.name: value}}
        rules: list[dict[str, object]] = [{"name": f"low {channel}", **probe, **low}]
        if isinstance(machine, Tank):
            well = {"device": "well", "reading": f"depth{channel}", "below": 1}
            rules.append({"name": f"full {channel}", **probe, "above": Tank.full_above, "set": {machine.name: "off"}})
            rules.append({"name": f"dry {channel}", **well, "force": {machine.name: "off"}})
        return rules


_TIMER = Options(has_timer=True)
_ON = Event(40, "on")
_OFF = Event(40, "off")
_DRY = Event(100, "dry well", 2000)
_CUT = Event(70, "power cut", 5)
_SITE_CUT = Event(70, "site power cut", 20)

STORIES = {
    "calm-day": Story(Thermostat, (Room,), (), 720),
    "dead-probe": Story(Tasmota, (Room,), (Event(70, "dead probe", 2000),), 1200, _TIMER, has_own_probes=True),
    "power-cut-in-the-cold": Story(Esphome, (Room,), (Event(30, "power cut", 20),), 660),
    "power-cut-after-off": Story(Tasmota, (Tank,), (_OFF, Event(80, "power cut", 5)), 240, Options(boot_state="on")),
    "dead-plug": Story(Shelly, (Room,), (Event(30, "power cut", 2000),), 840),
    "full-disk": Story(Tasmota, (Tank,), (_ON, Event(90, "full disk", 2000), _DRY), 600, _TIMER, margin=9),
    "stalled-worker": Story(Esphome, (Tank,), (_ON, Event(90, "stalled worker", 2000), _DRY), 600, _TIMER),
    "unchanged-relay": Story(Shelly, (Tank,), (_OFF, Event(80, "off")), 600),
    "rename": Story(Tasmota, (Tank,), (_OFF, Event(80, "rename")), 120),
    "swapped-names": Story(Shelly, (Tank, Room), (_OFF, Event(80, "swap names")), 120),
    "stop-at-the-button": Story(Tasmota, (Room,), (Event(50, "button"), Event(90, "power cut", 10)), 240),
    "burst-pipe": Story(Esphome, (Tank,), (Event(70, "leak", 2000), Event(400, "crash")), 960, has_set_for=True),
    "off-after-a-failed-commit": Story(
        Esphome, (Room,), (Event(327, "flickering power"), Event(405, "full disk", 200), Event(883, "off")), 1260
    ),
    # Only an alarm starts a machine again.
    "site-power-cut-after-on": Story(Tasmota, (Room,), (_ON, _SITE_CUT), 180, Options(reconnect_s=11), margin=2.5),
    "function-restarts-after-on": Story(Function, (Room,), (_ON, _CUT), 150, margin=2.5),
    "press-after-a-reconnection": Story(Esphome, (Room,), (Event(30, "network cut", 5), Event(39, "button")), 80),
    "press-at-a-silent-relay": Story(Shelly, (Room,), (Event(30, "network cut", 5), Event(60, "button")), 120),
    "press-at-the-start": Story(Tasmota, (Room,), (Event(0, "quick button"),), 60),
    "press-with-a-slow-clock": Story(Shelly, (Room,), (_ON, Event(45, "button")), 70, Options(clock_offset_s=-3600)),
    # A heater comes back.
    "zigbee-plug-boots": Story(ZigbeePlug, (Room,), (_CUT,), 210),
    "shelly-boots": Story(Shelly, (Room,), (_CUT,), 210),
    "site-power-cut-in-the-cold": Story(ZigbeePlug, (Room,), (_SITE_CUT,), 240),
    # Confirmed needs a live device.
    "dead-gateway": Story(ZigbeePlug, (Room,), (Event(30, "dead gateway", 80),), 140),
    "unplugged-agent": Story(Function, (Room,), (Event(30, "network cut", 80),), 160),
    # No message can distinguish these starts.
    "press-while-away": Story(Esphome, (Room,), (Event(30, "network cut", 10), Event(35, "button")), 60),
    "repeat-meets-a-boot": Story(Tasmota, (Room,), (_ON, Event(92, "power cut", 5)), 130, _TIMER, margin=2.5),
}


def draw_story(seed: int) -> Story:
    rng = random.Random(seed)
    device = rng.choice((Tasmota, Tasmota, Esphome, Shelly, Shelly, ZigbeePlug, ZigbeePlug, Function, Thermostat))
    choices = ((Room,), (Tank,)) if device is ZigbeePlug else ((Room,), (Tank,), (Tank, Room))
    machines = (Room,) if device is Thermostat else rng.choice(choices)
    options = Options(
        boot_state="off" if device in (Esphome, Function) else rng.choice(("off", "off", "on", "last")),
        has_timer=device not in (Thermostat, Function) and rng.random() < 0.3,
        will_delay_s=rng.choice((1, 20, 45)),
        clock_offset_s=rng.choice((0, 0, 0, 30, -40, -3600)) if device is Shelly else 0,
        reports_on_connection=rng.random() < 0.4,
        reconnect_s=rng.randrange(1, 40),
    )
    has_set_for = rng.random() < 0.3

    events = _draw_events(rng, _list_kinds(device, machines, has_set_for=has_set_for), len(machines))
    has_own_probes = device is Tasmota and rng.random() < 0.5
    return Story(device, machines, events, 1560, options, rng.choice((200, 7200)), has_set_for, has_own_probes)


def _list_kinds(device: type[Device], machines: Sequence[type[Machine]], *, has_set_for: bool) -> list[str]:
    """Return the kinds of events that can happen at a site, with the more likely ones several times."""
    kinds = ["dead probe", "late probe", "network cut", "full disk", "stalled worker", "on", "auto", "rename"]
    kinds += ["restart", "crash", "server power cut"]
    if device is not Thermostat:
        kinds += ["on", "off", "power cut", "site power cut"] * 2 + ["power cut", "flickering power"]
    if device not in (Thermostat, Function):
        kinds += ["button"] * 2 + ["quick button"]
    if device is ZigbeePlug:
        kinds += ["dead gateway"] * 2
    if Tank in machines:
        kinds += ["dry well"]
    if len(machines) > 1:
        kinds += ["swap names"] * 2
    if has_set_for:
        kinds += ["stuck probe", "leak"] * 2
    return kinds


def _draw_events(rng: random.Random, kinds: Sequence[str], channels: int) -> tuple[Event, ...]:
    events = []
    for at_s in rng.sample(range(40, 900, 40), rng.randint(2, 5)):
        lasts_s = rng.choice((5, 30, 200, 1000))
        event = Event(at_s + rng.randrange(10), rng.choice(kinds), lasts_s, rng.randrange(channels))
        events.append(event)
        # A press is hardest to tell from a boot or a command in the seconds around an event's start or end.
        if "button" in kinds and rng.random() < 0.3:
            pressed_s = event.at_s + rng.choice((0, lasts_s)) + rng.randrange(-3, 20)
            events.append(Event(pressed_s, "button", channel=event.channel))
    return tuple(sorted(events))
