"""Relays, a function and a thermostat, with the habits that their makers document. Time is in whole seconds."""

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, NamedTuple, Protocol

from tests.property.controls.server import START

from .machines import Machine

NAME = "board"
TIMER_S = 150
_CONNECT_S = 4


class Message(NamedTuple):
    topic: str
    payload: str
    is_retained: bool = False


@dataclass(frozen=True)
class Options:
    """What an owner can configure in a device, or has neglected to."""

    boot_state: str = "off"
    """It is "off", "on" or "last"."""
    has_timer: bool = False
    """Whether a relay switches off TIMER_S after the last command to switch on."""
    will_delay_s: int = 45
    clock_offset_s: int = 0
    reports_on_connection: bool = False
    """Whether a Shelly sends its full status when it connects."""
    reconnect_s: int = 15
    """How long it takes to find a broker that has come back."""


class Observer(Protocol):
    """The broker, and those who judge what it gets."""

    def publish(self, message: Message) -> None: ...

    def note_return(self) -> None: ...

    def note_report_of_on(self, channel: int, *, is_cached: bool) -> None: ...


class Device:
    """It has a channel for each machine. Commands that arrive while it is not connected are lost."""

    availability: ClassVar[tuple[str, str, str] | None] = None
    """The topic, and its payloads for online and offline."""
    has_gateway: ClassVar[bool] = False

    def __init__(self, machines: Sequence[Machine], options: Options, observer: Observer) -> None:
        self.machines = machines
        self.options = options
        self.now_s = 0
        self.has_power = self.has_network = self._has_broker = True
        self.is_connected = False
        self._is_will_published = False
        self.reported: dict[int, bool] = {}
        """The state that each channel has last published."""
        self.unreported = set(range(len(machines)))
        """The channels that have not published their state since the device connected."""
        self._observer = observer
        self._publish = observer.publish
        self._saved = [machine.is_running for machine in machines]
        self._has_booted = True
        self._connects_at_s = 0
        self._will_at_s = self._disconnected_s = math.inf
        self._timers_s: dict[int, int] = {}

    @property
    def is_known_dead(self) -> bool:
        return self._is_will_published

    @property
    def is_absence_hidden(self) -> bool:
        is_will_due = self._will_at_s <= self.now_s + self.options.will_delay_s
        return self.availability is not None and not (self.is_connected or self.is_known_dead or is_will_due)

    def find_run(self) -> str | None:
        """Return the run of the function that a call would reach, if any."""
        return None

    def list_control_keys(self, channel: int) -> dict[str, object]:
        """Return the keys of the control for a channel, as the guide has them."""
        raise NotImplementedError

    def find_channel(self, topic: str, payload: str) -> int:
        topics = [self.list_control_keys(channel)["mqtt"] for channel in range(len(self.machines))]
        return topics.index(topic.replace(NAME, "{device}"))

    def receive(self, channel: int, payload: str) -> None:
        self.switch(channel, is_on=payload == "ON")

    def switch(self, channel: int, *, is_on: bool) -> None:
        """Obey a command, the button or the timer."""
        machine = self.machines[channel]
        has_changed = machine.is_running != is_on
        machine.is_running = self._saved[channel] = is_on
        self._timers_s.pop(channel, None)
        if is_on and self.options.has_timer:
            self._timers_s[channel] = self.now_s + TIMER_S
        if has_changed:
            self._report(channel)

    def cut_power(self) -> None:
        self.has_power = False
        self._timers_s.clear()
        for machine in self.machines:
            machine.is_running = False
        self.disconnect()

    def boot(self) -> None:
        self.has_power = self._has_booted = True
        self._connects_at_s = max(self._connects_at_s, self.now_s + _CONNECT_S)
        for channel, was_on in enumerate(self._saved):
            self.switch(channel, is_on={"on": True, "off": False, "last": was_on}[self.options.boot_state])

    def disconnect(self) -> None:
        if self.is_connected:
            self.is_connected = False
            self._disconnected_s = self.now_s
            self._will_at_s = self.now_s + self.options.will_delay_s

    def lose_broker(self) -> None:
        """A broker that loses power publishes no will."""
        self.disconnect()
        self._has_broker = False
        self._will_at_s = math.inf

    def find_broker(self) -> None:
        self._has_broker = True
        self._connects_at_s = self.now_s + self.options.reconnect_s

    def advance(self, now_s: int) -> None:
        self.now_s = now_s
        for channel, until_s in [*self._timers_s.items()]:
            if now_s >= until_s:
                self.switch(channel, is_on=False)
        self._follow_connection(now_s)

    def _can_connect(self) -> bool:
        return self.has_power and self.has_network and self._has_broker and self.now_s >= self._connects_at_s

    def _follow_connection(self, now_s: int) -> None:
        connects = not self.is_connected and self._can_connect()
        # A broker also publishes the will when a new connection takes the session over.
        if now_s >= self._will_at_s or (connects and self._will_at_s < math.inf):
            self._will_at_s = math.inf
            self._announce(is_online=False)
        if connects:
            self.is_connected = True
            self.unreported = set(range(len(self.machines)))
            self._announce(is_online=True)
            if self._reports_when_connected():
                self._report_all()
            self._has_booted = False

    def _announce(self, *, is_online: bool) -> None:
        if self.availability is not None:
            self._is_will_published = not is_online
            topic, online, offline = self.availability
            self._publish(Message(topic, online if is_online else offline, is_retained=True))
            if is_online:
                self._observer.note_return()

    def _reports_when_connected(self) -> bool:
        return True

    def _report_all(self) -> None:
        for channel in range(len(self.machines)):
            self._report(channel)

    def _report(self, channel: int) -> None:
        if self.is_connected:
            self.reported[channel] = self.machines[channel].is_running
            self.unreported.discard(channel)
            self._publish_state(channel)

    def _publish_state(self, channel: int) -> None:
        is_on = self.reported[channel]
        self._publish(self._format_state(channel, is_on=is_on))
        if is_on:
            self._observer.note_report_of_on(channel, is_cached=self.has_gateway)

    def _format_state(self, channel: int, *, is_on: bool) -> Message:
        raise NotImplementedError


class Tasmota(Device):
    """It reports at each command, change and boot, and every five minutes, but not when it only reconnects."""

    availability = f"tele/{NAME}/LWT", "Online", "Offline"

    def _name_relay(self, channel: int) -> str:
        return "POWER" if len(self.machines) == 1 else f"POWER{channel + 1}"

    def list_control_keys(self, channel: int) -> dict[str, object]:
        relay = self._name_relay(channel)
        return {"mqtt": f"cmnd/{{device}}/{relay}", "on": "ON", "off": "OFF", "default": "off", "confirm": relay}

    def receive(self, channel: int, payload: str) -> None:
        if self.machines[channel].is_running == (payload == "ON"):
            self._report(channel)
        super().receive(channel, payload)

    def advance(self, now_s: int) -> None:
        super().advance(now_s)
        if now_s % 300 == 240:
            self._report_all()

    def _reports_when_connected(self) -> bool:
        return self._has_booted

    def _format_state(self, channel: int, *, is_on: bool) -> Message:
        return Message(f"stat/{NAME}/{self._name_relay(channel)}", "ON" if is_on else "OFF")


class Esphome(Device):
    """It retains its states, and reboots after 15 minutes without a broker."""

    availability = f"{NAME}/status", "online", "offline"

    def list_control_keys(self, channel: int) -> dict[str, object]:
        topic = f"{{device}}/switch/relay{channel}/command"
        return {"mqtt": topic, "on": "ON", "off": "OFF", "default": "off", "confirm": f"relay{channel}"}

    def advance(self, now_s: int) -> None:
        super().advance(now_s)
        if self.has_power and not self.is_connected and now_s - self._disconnected_s >= 900:
            self._disconnected_s = now_s
            self.boot()

    def _format_state(self, channel: int, *, is_on: bool) -> Message:
        return Message(f"{NAME}/switch/relay{channel}/state", "ON" if is_on else "OFF", is_retained=True)


class Shelly(Device):
    """Its relays share one topic for commands. It dates its reports by its own clock.

    It notifies only of changes, so it says nothing of its relays after a boot, or at a command that changes nothing.
    """

    availability = f"{NAME}/online", "true", "false"

    def list_control_keys(self, channel: int) -> dict[str, object]:
        keys: dict[str, object] = {"mqtt": "{device}/rpc", "default": "off", "confirm": f"switch:{channel}.output"}
        for value in ("on", "off"):
            keys[value] = {"id": 1, "method": "Switch.Set", "params": {"id": channel, "on": value == "on"}}
        return keys

    def find_channel(self, topic: str, payload: str) -> int:
        assert topic == f"{NAME}/rpc"
        return int(json.loads(payload)["params"]["id"])

    def receive(self, channel: int, payload: str) -> None:
        self.switch(channel, is_on=json.loads(payload)["params"]["on"])

    def _reports_when_connected(self) -> bool:
        return self.options.reports_on_connection

    def _format_state(self, channel: int, *, is_on: bool) -> Message:
        ts = START.timestamp() + self.now_s + self.options.clock_offset_s
        params = {"ts": ts, f"switch:{channel}": {"id": channel, "output": is_on}}
        return Message(f"{NAME}/events/rpc", json.dumps({"src": NAME, "method": "NotifyStatus", "params": params}))


class ZigbeePlug(Device):
    """A plug behind Zigbee2MQTT, which runs on the server's host and has one will for all its devices.

    Zigbee2MQTT calls a plug offline after ten minutes of silence. When the plug announces a boot or is heard again, it
    reads the state 2 s later. Each other message repeats the cached state, and so does its own start.
    """

    availability = f"zigbee2mqtt/{NAME}/availability", '{"state":"online"}', '{"state":"offline"}'
    has_gateway = True
    is_gateway_running = True
    _is_gateway_connected = _is_gateway_dead = False
    _gateway_connects_at_s = 0
    _read_at_s = math.inf

    @property
    def is_known_dead(self) -> bool:
        return self._is_gateway_dead or super().is_known_dead

    def list_control_keys(self, channel: int) -> dict[str, object]:
        return {"mqtt": "zigbee2mqtt/{device}/set", "on": "ON", "off": "OFF", "default": "off", "confirm": "state"}

    def receive(self, channel: int, payload: str) -> None:
        if self.machines[channel].is_running == (payload == "ON"):
            self._report(channel)
        super().receive(channel, payload)

    def disconnect(self) -> None:
        if self.is_connected:
            self.is_connected = False
            self._will_at_s = self.now_s + 600

    def lose_broker(self) -> None:
        super().lose_broker()
        self._is_gateway_connected = False

    def find_broker(self) -> None:
        self._has_broker = True
        self._gateway_connects_at_s = self.now_s + self.options.reconnect_s

    def _follow_connection(self, now_s: int) -> None:
        self._follow_gateway(now_s)
        is_in_range = self.has_power and self.has_network and now_s >= self._connects_at_s
        if not self._is_gateway_connected:
            self._has_booted &= not is_in_range  # Nobody hears its announcement.
        elif is_in_range and not self.is_connected:
            self._join(now_s)
        elif now_s >= self._will_at_s:
            self._will_at_s = math.inf
            self._announce(is_online=False)

        if now_s >= self._read_at_s:
            self._read_at_s = math.inf
            self._report(0)
        elif self.is_connected and now_s % 120 == 110:
            self._repeat_cache()

    def _follow_gateway(self, now_s: int) -> None:
        should_connect = self.is_gateway_running and self._has_broker and now_s >= self._gateway_connects_at_s
        if should_connect == self._is_gateway_connected:
            return

        self._is_gateway_connected = should_connect
        self._is_gateway_dead = not should_connect
        state = json.dumps({"state": "online" if should_connect else "offline"})
        self._publish(Message("zigbee2mqtt/bridge/state", state, is_retained=True))
        self.is_connected = False
        if should_connect:
            self._will_at_s = math.inf if self._is_will_published else now_s + 600
            self._announce(is_online=not self._is_will_published)
            self._repeat_cache()

    def _join(self, now_s: int) -> None:
        self.is_connected = True
        self.unreported = {0}
        self._will_at_s = math.inf
        if self._is_will_published or self._has_booted:
            self._read_at_s = now_s + 2
        if self._is_will_published:
            self._announce(is_online=True)
        if self._has_booted:
            self._has_booted = False
            event = {"type": "device_announce", "data": {"friendly_name": NAME, "ieee_address": "0x00124b0000000001"}}
            self._publish(Message("zigbee2mqtt/bridge/event", json.dumps(event)))
            self._observer.note_return()
            self._repeat_cache()

    def _repeat_cache(self) -> None:
        if self.reported:
            self._publish_state(0)

    def _format_state(self, channel: int, *, is_on: bool) -> Message:
        return Message(f"zigbee2mqtt/{NAME}", json.dumps({"state": "ON" if is_on else "OFF", "linkquality": 120}))


class Function(Device):
    """An agent's function that switches a relay. It has no button and no readings, and each boot begins a new run."""

    _runs = 1
    _known_runs = 0

    @property
    def is_known_dead(self) -> bool:
        return not self.is_connected

    def find_run(self) -> str | None:
        return f"run-{self._runs}" if self.is_connected else None

    def list_control_keys(self, channel: int) -> dict[str, object]:
        return {"call": f"relay{channel}", "on": {"closed": True}, "off": {"closed": False}, "default": "off"}

    def find_channel(self, topic: str, payload: str) -> int:
        return int(topic.removeprefix("relay"))

    def receive(self, channel: int, payload: str) -> None:
        self.switch(channel, is_on=payload == "on")
        self.reported[channel] = payload == "on"
        self.unreported.discard(channel)

    def boot(self) -> None:
        super().boot()
        self._runs += 1

    def _announce(self, *, is_online: bool) -> None:
        if is_online and self._known_runs != self._runs:
            self._known_runs = self._runs
            self._observer.note_return()

    def _report(self, channel: int) -> None:
        """Only the answer to a call tells of the relay."""


class Thermostat(Device):
    """A radiator's valve behind Zigbee2MQTT, without availability.

    It wakes up every 50 s for the last command, and rounds to half degrees. Each message repeats the cached setpoint.
    """

    WARM = 28.3
    _setpoint = 8.0
    _waiting: float | None = None

    def list_control_keys(self, channel: int) -> dict[str, object]:
        reading = "occupied_heating_setpoint"
        keys = {"mqtt": "zigbee2mqtt/{device}/set", "send": {reading: "{value}"}, "range": [5, 30]}
        return {**keys, "default": 8.2, "confirm": reading}

    def receive(self, channel: int, payload: str) -> None:
        self._waiting = json.loads(payload)["occupied_heating_setpoint"]

    def advance(self, now_s: int) -> None:
        super().advance(now_s)
        if self._waiting is not None and now_s % 50 == 0:
            self._setpoint, self._waiting = round(self._waiting * 2) / 2, None
            self._report(0)
        elif now_s % 300 == 0:
            self._report(0)
        self.machines[0].is_running = self.machines[0].level < self._setpoint

    def _format_state(self, channel: int, *, is_on: bool) -> Message:
        return Message(f"zigbee2mqtt/{NAME}", json.dumps({"occupied_heating_setpoint": self._setpoint, "battery": 80}))
