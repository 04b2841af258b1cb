"""Run a story second by second, and collect what the oracle finds."""

import json
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from tests.property.controls.real_server import RealServer, open_real_server
from tests.property.controls.server import START

from .devices import Message, Thermostat
from .machines import Probe, Tank
from .oracle import MachineOracle
from .stack import Stack
from .stories import PROBE_INTERVAL_S, Event, Story
from .verdicts import Circumstances, Fault

_CALM_PASS_S = 10
_BUSY_PASS_S = 2
_BUSY_S = 12


class Result(NamedTuple):
    """`faults` has the time at which each was first found."""

    faults: dict[Fault, int]
    counts: Counter[str]
    history: list[str]


def run_story(story: Story) -> Result:
    with open_real_server() as server:
        return Simulation(story, server).run()


class Simulation:
    """Each kind of event is a method `_do_KIND()`. One that breaks something has it repaired later."""

    def __init__(self, story: Story, server: RealServer) -> None:
        self._story = story
        self._result = Result({}, Counter(), [])
        self._now_s = 0
        self._busy_until_s = 0
        self._agenda = defaultdict[int, list[Callable[[], None]]](list)
        self._broken: set[tuple[str, int]] = set()
        self._is_power_unsteady = False
        self._boots = 0

        names = ("alpha", "beta")
        self._machines = [
            kind(names[index], kind.starts_below + story.margin) for index, kind in enumerate(story.machines)
        ]
        self._device = story.device(self._machines, story.options, self)
        self._stack = Stack(server, self._receive_command, self._receive_message, self._device.find_run)
        self._oracles = [
            MachineOracle(machine, story, self._result.counts, partial(self._fail, channel))
            for channel, machine in enumerate(self._machines)
        ]
        self._commands: list[tuple[str, str]] = []
        self._quick_presses: set[int] = set()
        self._is_confirmed = [False] * len(self._machines)
        self._open_messages: dict[str, str] = {}

    def _log(self, text: str) -> None:
        machines = " ".join(f"{item.level:5.1f} {'on ' if item.is_running else 'off'}" for item in self._machines)
        self._result.history.append(f"{self._now_s:5} s  {machines}  {text}")

    def _fail(self, channel: int, fault: Fault) -> None:
        if fault not in self._result.faults:
            self._result.faults[fault] = self._now_s
            self._log(f"FAULT of {self._machines[channel].name}: {fault}")

    def run(self) -> Result:
        self._write_settings()
        self._stack.start()
        for event in self._story.events:
            self._agenda[event.at_s].append(partial(self._begin, event))

        for now_s in range(self._story.lasts_s):
            self._now_s = self._stack.now_s = now_s
            self._device.advance(now_s)
            self._deliver_commands()
            for action in self._agenda.pop(now_s, ()):
                action()
            if now_s % PROBE_INTERVAL_S == 0:
                self._measure()

            is_busy = now_s <= self._busy_until_s and not self._stack.is_disk_full
            if now_s % (_BUSY_PASS_S if is_busy else _CALM_PASS_S) == 0:
                self._stack.run_once()
                self._read_cards()
            for channel, machine in enumerate(self._machines):
                machine.advance_one_second()
                is_told = any(machine.name in text for text in self._open_messages.values())
                self._oracles[channel].check(
                    now_s, self._describe(channel), is_told=is_told, is_confirmed=self._is_confirmed[channel]
                )
        return self._result

    def _read_cards(self) -> None:
        """That takes a query, so it is done only while the answer matters."""
        is_dead = self._device.is_known_dead
        self._is_confirmed = [is_dead and self._stack.is_confirmed(machine.name) for machine in self._machines]

    def _describe(self, channel: int) -> Circumstances:
        device = self._device
        return Circumstances(
            is_reachable=device.is_connected,
            is_known_dead=device.is_known_dead,
            is_absence_hidden=device.is_absence_hidden,
            stores_rows=self._stack.stores_rows,
            can_write=self._stack.can_write,
            is_state_known=channel not in device.unreported and device.options.clock_offset_s >= 0,
            was_reported_off=not device.reported.get(channel),
            is_power_unsteady=self._is_power_unsteady,
        )

    # Messages and commands

    def publish(self, message: Message) -> None:
        self._log(f"<- {message.topic} {message.payload[-60:]}")
        self._busy_until_s = self._now_s + _BUSY_S
        self._stack.publish(message)

    def note_return(self) -> None:
        for oracle in self._oracles:
            oracle.note_return()

    def note_report_of_on(self, channel: int, *, is_cached: bool) -> None:
        self._oracles[channel].starts.note_report_of_on(is_cached=is_cached)

    def _measure(self) -> None:
        if not self._stack.has_power:
            return

        now_s = START.timestamp() + self._now_s
        for channel, machine in enumerate(self._machines):
            if isinstance(machine, Tank):
                well = {"ts": now_s, f"depth{channel}": 0.2 if machine.is_dry else 5.0}
                self._stack.publish(Message("probes/well", json.dumps(well)))
            if self._story.has_own_probes and not self._device.is_connected:
                continue

            values = {"ts": now_s - 3600 * (machine.probe is Probe.LATE), "battery": 90}
            if (value := machine.measure()) is not None:
                values[f"{machine.reading}{channel}"] = value
                self._oracles[channel].starts.note_reading(value)
            self._stack.publish(Message(f"probes/{self._story.name_probe(channel)}", json.dumps(values)))

    def _receive_command(self, topic: str, payload: str) -> None:
        self._commands.append((topic, payload))
        self._busy_until_s = self._now_s + _BUSY_S

    def _deliver_commands(self) -> None:
        commands, self._commands = self._commands, []
        for topic, payload in commands:
            channel = self._device.find_channel(topic, payload)
            machine = self._machines[channel]
            was_running = machine.is_running
            self._log(f"-> {topic} {payload[-32:]}")
            has_arrived = self._device.is_connected
            if has_arrived:
                self._device.receive(channel, payload)

            oracle = self._oracles[channel]
            has_started = machine.is_running and not was_running
            oracle.note_command(has_arrived=has_arrived, has_started=has_started)
            if has_arrived and self._story.device is not Thermostat:  # Its valve moves by itself.
                oracle.starts.note_arrival(was_running=was_running)
            if has_started and channel in self._quick_presses:
                self._quick_presses.remove(channel)
                self._begin(Event(self._now_s, "button", channel=channel))

    def _receive_message(self, fields: dict[str, str]) -> None:
        text = f"{fields['alarm']}: {fields.get('text', '')}"
        self._log(f"message {fields['event']}: {text}")
        if fields["event"] == "ended":
            self._open_messages.pop(fields["number"], None)
            return

        self._open_messages[fields["number"]] = text
        named = [oracle for oracle, item in zip(self._oracles, self._machines, strict=True) if item.name in text]
        for oracle in named or self._oracles:
            oracle.note_message(text)

    # Events

    def _begin(self, event: Event) -> None:
        self._log(f"{event.kind} of channel {event.channel}, for {event.lasts_s} s")
        self._result.counts[event.kind] += 1
        self._note_event()
        getattr(self, f"_do_{event.kind.replace(' ', '_')}")(event)

    def _note_event(self) -> None:
        self._busy_until_s = self._now_s + _BUSY_S
        for oracle in self._oracles:
            oracle.note_event()

    def _break(self, event: Event, part: object, attribute: str, value: object) -> None:
        """Give an attribute another value while the event lasts, unless an earlier event has done so."""
        key = attribute, id(part)
        if key in self._broken:
            return
        self._broken.add(key)
        normal = getattr(part, attribute)
        setattr(part, attribute, value)

        def repair() -> None:
            self._log(f"end of {event.kind}")
            self._broken.remove(key)
            setattr(part, attribute, normal)
            self._note_event()

        self._agenda[self._now_s + event.lasts_s].append(repair)

    def _do_dead_probe(self, event: Event) -> None:
        self._break(event, self._machines[event.channel], "probe", Probe.DEAD)

    def _do_late_probe(self, event: Event) -> None:
        self._break(event, self._machines[event.channel], "probe", Probe.LATE)

    def _do_stuck_probe(self, event: Event) -> None:
        self._break(event, self._machines[event.channel], "probe", Probe.STUCK)

    def _do_leak(self, event: Event) -> None:
        self._break(event, self._machines[event.channel], "is_leaking", value=True)

    def _do_dry_well(self, event: Event) -> None:
        self._break(event, self._machines[0], "is_dry", value=True)

    def _do_full_disk(self, event: Event) -> None:
        self._break(event, self._stack, "is_disk_full", value=True)

    def _do_stalled_worker(self, event: Event) -> None:
        self._break(event, self._stack, "is_worker_stalled", value=True)

    def _do_network_cut(self, event: Event) -> None:
        self._break(event, self._device, "has_network", value=False)
        self._device.disconnect()

    def _do_power_cut(self, event: Event) -> None:
        if self._device.has_power:
            self._device.cut_power()
            self._agenda[self._now_s + event.lasts_s].append(self._boot)

    def _boot(self) -> None:
        self._device.boot()
        self._log("boot")
        self._note_event()
        self._boots += 1
        self._is_power_unsteady = self._boots > 2

    def _do_dead_gateway(self, event: Event) -> None:
        self._break(event, self._device, "is_gateway_running", value=False)

    def _do_server_power_cut(self, event: Event) -> None:
        if self._stack.has_power:
            self._stack.has_power = False
            self._device.lose_broker()
            self._agenda[self._now_s + event.lasts_s].append(self._boot_server)

    def _boot_server(self) -> None:
        self._log("the server boots")
        self._stack.has_power = True
        self._device.find_broker()
        self._start_after_crash()
        self._note_event()

    def _do_site_power_cut(self, event: Event) -> None:
        self._do_server_power_cut(event)
        self._do_power_cut(event)

    def _do_flickering_power(self, _event: Event) -> None:
        for delay_s in (1, 31, 61, 91):
            self._agenda[self._now_s + delay_s].append(partial(self._do_power_cut, Event(0, "power cut", 3)))

    def _do_button(self, event: Event) -> None:
        if self._device.has_power:
            before = self._describe(event.channel)
            self._device.switch(event.channel, is_on=not self._machines[event.channel].is_running)
            self._oracles[event.channel].note_button(before)

    def _do_quick_button(self, event: Event) -> None:
        """Somebody stops the machine in the second in which the server next starts it."""
        self._quick_presses.add(event.channel)

    def _request(self, event: Event, value: str) -> None:
        text = str(Thermostat.WARM) if value == "on" and self._story.device is Thermostat else value
        self._stack.run_once()
        self._deliver_commands()  # These were decided before the request.
        if self._stack.request(self._machines[event.channel].name, text):
            self._oracles[event.channel].note_request(value)
        else:
            self._log("the request has failed")

    def _do_off(self, event: Event) -> None:
        self._request(event, "off")

    def _do_on(self, event: Event) -> None:
        self._request(event, "on")

    def _do_auto(self, event: Event) -> None:
        self._request(event, "auto")

    def _write_settings(self) -> None:
        self._stack.write_settings(self._story.format_settings(self._device, self._machines))

    def _do_rename(self, event: Event) -> None:
        if self._stack.can_write:
            self._machines[event.channel].name = f"unit{self._now_s:04}"
            self._write_settings()

    def _do_swap_names(self, _event: Event) -> None:
        if self._stack.can_write:
            first, second = self._machines
            first.name, second.name = second.name, first.name
            self._write_settings()

    def _do_restart(self, _event: Event) -> None:
        if self._stack.can_write:
            self._stack.stop()
            self._stack.start()
        elif self._stack.has_power:
            self._stack.stop()
            self._start_after_crash()  # The stop could not be stored.

    def _do_crash(self, _event: Event) -> None:
        if self._stack.has_power:
            self._start_after_crash()

    def _start_after_crash(self) -> None:
        self._stack.start()
        for oracle in self._oracles:
            oracle.starts.note_crash()
