"""The devices, their relays and their links. `Plant` is also the transport through which a service reaches them."""

import json
import random
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import NamedTuple

from edgewater.system.clock import Clock
from edgewater_server.alarms.controls.transport import RunResult, SendOutcome, SendResult
from edgewater_server.alarms.definition.controls import Control

from .scenarios import Actuator, Settings, Value

LINKS = ("offline", "offline", "slow", "loses responses", "loses commands", "works", "works")
_READING_INTERVAL_S = 35
_BACKLOG_PAUSE_S = 4


class Reading(NamedTuple):
    device: str
    name: str
    value: float
    measured_s: float
    is_imported: bool = False


@dataclass
class Device:
    """It keeps measuring while it is offline, and later sends that backlog in two parts."""

    sensors: dict[str, float] = field(default_factory=dict)
    link: str = "works"
    run: int = 1
    read_at_s: float = 0.0
    backlog: list[Reading] = field(default_factory=list)


class Command(NamedTuple):
    """`number` counts the attempts in the order in which they began."""

    number: int
    control: str
    value: Value


class Plant:
    def __init__(self, settings: Settings, seed: int, on_apply: Callable[[Command], None]) -> None:
        self.now_s = 0.0
        self.actuators = {actuator.name: actuator for actuator in settings.actuators}
        self.devices = {item.device: Device() for item in (*settings.actuators, *settings.rules)}
        for rule in settings.rules:
            self.devices[rule.device].sensors[rule.name] = 0.0

        self._rng = random.Random(seed)
        # Some machines are running when their control is declared.
        self.relays = {item.name: self.draw_value(item, self._rng) for item in settings.actuators}
        self.held = {name: {value} for name, value in self.relays.items()}
        """The values that each relay has had since the model last cleared them."""
        self.started: list[Command] = []
        self.checked_runs: dict[str, int] = {}
        """The run that a check has found since each control's latest attempt."""
        self.expected_runs: dict[str, int | None] = {}
        """The same as of that attempt's start."""
        self._attempts = 0
        self._on_apply = on_apply
        self._pending: list[tuple[float, Callable[[], None]]] = []

    @staticmethod
    def draw_value(actuator: Actuator, rng: random.Random) -> Value:
        return rng.choice(("on", "on", "off") if actuator.maximum is None else (12.0, 16.0, 20.0, 24.0))

    @property
    def is_busy(self) -> bool:
        return bool(self._pending)

    def switch(self, control: str, value: Value) -> None:
        self.relays[control] = value
        self.held[control].add(value)
        if self.actuators[control].confirm:
            self.devices[self.actuators[control].device].read_at_s = 0.0

    def reboot(self, device: str) -> None:
        self.devices[device].run += 1
        for actuator in self.actuators.values():
            if actuator.device == device:
                self.switch(actuator.name, "off" if actuator.maximum is None else 8.0)

    def deliver(self) -> None:
        """Let the commands and responses arrive that are due."""
        due = sorted((item for item in self._pending if item[0] <= self.now_s), key=lambda item: item[0])
        self._pending = [item for item in self._pending if item[0] > self.now_s]
        for _, action in due:
            action()

    def take_readings(self) -> list[Reading]:
        """Return the readings that reach the server now."""
        readings = []
        for name, device in self.devices.items():
            if self.now_s < device.read_at_s:
                continue
            device.read_at_s = self.now_s + _READING_INTERVAL_S
            device.backlog += [Reading(name, key, value, self.now_s) for key, value in device.sensors.items()]
            if device.link == "offline":
                continue

            if old := [reading for reading in device.backlog if reading.measured_s < self.now_s - 20]:
                readings += old
                device.backlog = device.backlog[len(old) :]
                device.read_at_s = self.now_s + _BACKLOG_PAUSE_S
                continue
            readings += device.backlog
            device.backlog = []
            for actuator in self.actuators.values():
                if actuator.device == name and actuator.confirm:
                    readings.append(Reading(name, actuator.confirm, to_number(self.relays[actuator.name]), self.now_s))
        return readings

    def send(self, control: str, value: Value, time_left_s: float) -> Future[SendResult]:
        self._attempts += 1
        command = Command(self._attempts, control, value)
        self.started.append(command)
        self.expected_runs[control] = self.checked_runs.pop(control, None)
        actuator = self.actuators[control]
        device = self.devices[actuator.device]
        future = Future[SendResult]()

        def respond(after_s: float, outcome: SendOutcome, reason: str = "") -> None:
            def arrive(run: int = device.run) -> None:
                if not actuator.is_call or outcome != SendOutcome.DONE:
                    future.set_result(SendResult(outcome, reason))
                elif device.run == run:
                    future.set_result(SendResult(outcome, reason, str(run)))
                else:  # A function that has not run cannot report a success.
                    future.set_result(SendResult(SendOutcome.UNKNOWN, "no response"))

            self._pending.append((self.now_s + after_s, arrive))

        def apply(run: int = device.run) -> None:
            if device.run == run:
                self._on_apply(command)
                self.switch(control, value)

        delay_s = 0.1 if device.link == "works" else self._rng.uniform(0.1, time_left_s - 1.1)
        if device.link not in ("offline", "loses commands"):
            self._pending.append((self.now_s + delay_s, apply))

        if device.link == "loses responses":
            respond(0.1, SendOutcome.UNKNOWN, "the connection broke")
        elif device.link in ("works", "slow"):
            respond(delay_s, SendOutcome.DONE)
        elif not actuator.is_call:
            respond(0.1, SendOutcome.DONE)  # The broker has taken the message.
        elif device.link == "offline":
            respond(0.1, SendOutcome.REFUSED, "the device is offline")
        else:
            respond(time_left_s, SendOutcome.UNKNOWN, "no response")
        return future

    def check_run(self, control: str, name: str) -> Future[RunResult]:
        device = self.devices[name]
        if device.link != "offline":
            self.checked_runs[control] = device.run
        future = Future[RunResult]()
        result = RunResult(str(device.run), "") if device.link != "offline" else RunResult("", "the device is offline")
        if device.link == "slow":
            self._pending.append((self.now_s + self._rng.uniform(1, 8), lambda: future.set_result(result)))
        else:
            future.set_result(result)
        return future


class Transport:
    """A service's way to the plant. A device understands only the payloads, as a real one does."""

    def __init__(self, plant: Plant, clock: Clock, before_send: Callable[[], None]) -> None:
        self._plant = plant
        self._clock = clock
        self._before_send = before_send

    def start_send(self, control: Control, device: str, value: Value, deadline_s: float) -> Future[SendResult]:
        self._before_send()
        assert device == self._plant.actuators[control.name].device, f"{control.name} was sent to {device}"
        payload = control.build_payload(value).decode()
        document = json.loads(payload) if payload.startswith("{") else {"to": payload.lower()}
        received = document["to"] if isinstance(document["to"], str) else float(document["to"])
        return self._plant.send(document.get("relay", control.name), received, deadline_s - self._clock.monotonic_s())

    def start_run_check(self, control: Control, device: str) -> Future[RunResult]:
        return self._plant.check_run(control.name, device)

    def close(self) -> None:
        """Each attempt has started at once, so there is none to drop."""


def to_number(value: Value) -> float:
    return float(value == "on") if isinstance(value, str) else value
