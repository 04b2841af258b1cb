"""Check the four properties for one relay. The page is what a person sees, and never says what is right."""

import math
from collections import Counter

from edgewater_server.alarms.controls.views import ControlView

from .oracle import TargetOracle
from .plant import Command, Plant
from .scenarios import CALM_S, REPEAT_S, TICK_S, Actuator, Value

DEADLINE_S = 10
_SLACK_S = 6 * TICK_S
"""A calm service makes a pass only every few ticks."""


class RelayJudge:
    def __init__(self, actuator: Actuator, plant: Plant, counts: Counter[str]) -> None:
        self.oracle = TargetOracle(actuator)
        self.page: ControlView | None = None
        self.changes = 0
        """Counts the changes of the wanted value and the accepted requests, each of which outdates a page."""
        self.disturbed_s = 0.0
        self._name = actuator.name
        self._plant = plant
        self._counts = counts
        self._sendable: set[Value | None] = {None}
        self._wanted: set[Value | None] = {None}
        self._wanted_at_s: dict[Value | None, float] = {}
        self._applied: Command | None = None
        self._attempted_s = -math.inf
        self._unreached_since_s = math.inf
        self._started_run: int | None = None
        """The run of the function that has got a person's present On."""

    @property
    def is_calm(self) -> bool:
        return self._plant.now_s - self.disturbed_s > CALM_S

    def _require(self, holds: bool, number: int, text: str) -> None:
        assert holds, (
            f"property {number}, {self._name} at {self._plant.now_s:.0f} s: {text}\n"
            f"relay: {self._plant.relays[self._name]}\noracle: {self.oracle.beliefs}\npage: {self.page}"
        )

    def note_decision(self) -> None:
        """Remember what the oracle wants now that the service has had the chance to know it."""
        wanted = {belief.wanted for belief in self.oracle.beliefs}
        sendable = self.oracle.list_sendable()
        if len(wanted) == len(self._wanted) == 1 and wanted != self._wanted:
            self.changes += 1
        if (wanted, sendable) != (self._wanted, self._sendable):
            self.disturbed_s = self._plant.now_s
            self._unreached_since_s = math.inf
        self._wanted, self._sendable = wanted, sendable
        for value in sendable:
            self._wanted_at_s[value] = self._plant.now_s

    def check_applied(self, command: Command) -> None:
        age_s = self._plant.now_s - self._wanted_at_s.get(command.value, -math.inf)
        self._require(age_s <= DEADLINE_S, 2, f"{command.value} was applied, and was last wanted {age_s:.0f} s ago")
        if self._applied and self._applied.number > command.number:
            self._require(False, 2, f"{command} has overtaken {self._applied}")
        if command.value == "on" and self.oracle.actuator.is_call and self.page and self.page.source == "user":
            run = self._plant.devices[self.oracle.actuator.device].run
            # No server can know of a restart between its check of the run and its call.
            known_runs = None, run, self._plant.expected_runs[self._name]
            self._require(self._started_run in known_runs, 2, "a person's On was sent again after a restart")
            self._started_run = run
        self._applied = command
        self._plant.held[self._name].clear()
        self._counts["applied"] += 1

    def check_attempt(self) -> None:
        now_s = self._plant.now_s
        if self.is_calm:
            is_repeat = self.oracle.actuator.repeats and now_s - self._attempted_s >= REPEAT_S
            self._require(is_repeat, 4, "a calm target got a command")
            self._counts["repeated"] += 1
        if self.page is None or self.page.state != "confirmed":
            self._plant.held[self._name] = {self._plant.relays[self._name]}
        self._attempted_s = now_s
        self.oracle.note_attempt(now_s)

    def note_request(self, value: Value | None) -> None:
        self.oracle.accept(value, self._plant.now_s)
        self.changes += 1
        self.disturbed_s = self._plant.now_s
        self._started_run = None

    def note_restart(self) -> None:
        self.disturbed_s = self._plant.now_s
        self._unreached_since_s = math.inf

    def check_relay(self) -> None:
        """Judge the relay and the page after a pass."""
        self._require(self.page is not None, 3, "the control is not shown")
        assert self.page is not None
        actuator = self.oracle.actuator
        relay = self._plant.relays[self._name]
        if self.page.state == "confirmed":
            self._require(actuator.is_call or bool(actuator.confirm), 3, "nothing can have confirmed it")
            self._require(self.page.wanted in self._plant.held[self._name], 3, "it is confirmed, and was never so")

        is_flagged = self.page.state in ("problem", "paused")
        if relay in self._sendable or None in self._sendable or self.page.wanted in self._plant.held[self._name]:
            self._unreached_since_s = math.inf
        self._unreached_since_s = min(self._unreached_since_s, self._plant.now_s)
        if self._plant.now_s - self._unreached_since_s > CALM_S + _SLACK_S and (actuator.is_call or actuator.confirm):
            self._require(is_flagged, 3, "it has not been confirmed for two minutes, and that is no problem")
            self._counts["visibly unconfirmed"] += 1

        if self.is_calm:
            self._check_calm(relay, self.page, is_flagged=is_flagged)

    def _check_calm(self, relay: Value, page: ControlView, *, is_flagged: bool) -> None:
        beliefs = self.oracle.beliefs
        self._require(relay in self._sendable or None in self._sendable, 1, "the relay has another value")
        self._counts.update({f"calm with {belief.source or 'nothing'}" for belief in beliefs})
        if self.oracle.actuator.repeats and None not in self._sendable:
            self._require(self._plant.now_s - self._attempted_s < REPEAT_S + _SLACK_S, 4, "a repeat is missing")

        if all(belief.held_s is not None for belief in beliefs):
            self._require(page.state != "confirmed", 3, "an On is confirmed, although the device may have lost it")
            self._counts["held On"] += 1
        if all(belief.wanted not in (None, relay) and belief.held_s is None for belief in beliefs):
            self._require(page.reported == relay and page.state != "confirmed", 3, "a change at the device is hidden")
            self._require(is_flagged or any(item.source != "set" for item in beliefs), 3, "an alarm is defied")
            self._require(is_flagged or any(item.hand != "off" for item in beliefs), 3, "an Off is defied")
            self._counts["changed at the device"] += 1
        if all(belief.is_paused for belief in beliefs):
            self._require(is_flagged, 3, "a pause is hidden")
            self._counts["paused"] += 1
        elif self.oracle.demands.has_lapsed_set and all(belief.source == "default" for belief in beliefs):
            self._require(is_flagged, 3, "a lapsed `set` is hidden")
