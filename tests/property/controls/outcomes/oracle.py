"""Judge one machine as its owner would. This module imports nothing of the product.

A message is no excuse for what the server could have prevented. And nothing excuses a command, a start or a message
for which there was no reason.
"""

import math
from collections import Counter
from collections.abc import Callable

from .machines import Machine, Probe, Tank
from .starts import StartOracle
from .stories import EXPIRES_S, PROBE_INTERVAL_S, REPEAT_S, SET_FOR_S, Story
from .verdicts import Circumstances, Fault

REACTION_S = 120
"""How long a server that can see and reach a machine may take. That includes the wait for a probe's next reading."""
TIMER_STOP_S = 420
"""How long a machine with a timer may run on when the server cannot see or reach it."""
TOLD_S = 300
_TOLD_WITHOUT_WILL_S = 900
"""Zigbee2MQTT calls a plug offline only after ten minutes."""
_NOTICED_S = 60
_CALM_S = 180
_NEWS_S = 720
"""A message is about something that has happened within this time."""


class MachineOracle:
    def __init__(self, machine: Machine, story: Story, counts: Counter[str], fail: Callable[[Fault], None]) -> None:
        self._machine = machine
        self._story = story
        self._counts = counts
        self._fail = fail
        self._now_s = 0
        self._since_s: dict[str, int] = {}
        self.starts = StartOracle(machine, story, counts, fail)

        self._is_off = False
        self._on_until_s = -math.inf
        self._button: bool | None = None
        """The state that somebody has chosen at the device, for as long as the machine keeps it."""
        self._has_returned = False
        self._is_command_lost = False
        """A lost command looks like a button, so the machine may stay off until the next return."""
        self._is_needed = False
        self._needed_s = self._run_s = 0

        self._changed_s = self._troubled_s = self._commanded_s = -math.inf
        self._answered_late_s = -math.inf
        self._spare_starts = 0
        self._spare_messages = 0
        self._has_unreported_clock = story.options.clock_offset_s < 0

    # What people and the server do

    def note_event(self) -> None:
        """Any event, and the end of any fault, is a reason for a start, some commands and a message."""
        self._changed_s = self._troubled_s = self._now_s
        self._spare_starts += 1
        self._spare_messages += 1

    def note_request(self, value: str) -> None:
        self._is_off = value == "off"
        self._on_until_s = self._now_s + self._story.hand_for_s if value == "on" else -math.inf
        self._button = None
        self.starts.note_request(value)
        self._needed_s = self._run_s = 0
        self._spare_starts += 1  # The rule takes over again when a person's value has ended.

    def note_button(self, before: Circumstances) -> None:
        """Call this after the relay has switched."""
        self._button = self._machine.is_running
        self.starts.note_button(before)

    def note_return(self) -> None:
        self._has_returned = True
        self._is_command_lost = False
        self._changed_s = self._now_s
        self.starts.note_return()

    def note_command(self, *, has_arrived: bool, has_started: bool) -> None:
        """Count a command of the server."""
        self._is_command_lost = not has_arrived
        is_repeat = self._story.options.has_timer and self._now_s - self._commanded_s >= REPEAT_S
        self._commanded_s = self._now_s
        self._counts["commands"] += 1
        if self._now_s - max(self._changed_s, self._answered_late_s) > _CALM_S and not is_repeat:
            # A server may wait before it acts on a change, but it acts only once.
            if self._answered_late_s > self._changed_s:
                self._fail(Fault.TOO_MANY_COMMANDS)
            self._answered_late_s = self._now_s
        if not has_started:
            return

        self._counts["starts"] += 1
        self._spare_starts -= 1
        if self._spare_starts < 0:
            self._fail(Fault.TOO_MANY_STARTS)

    def note_message(self, text: str) -> None:
        self._counts["messages"] += 1
        if self._has_unreported_clock and "set its clock" in text:
            # A clock that is behind is a fault without an event, and so the reason for one message that names it.
            self._has_unreported_clock = False
            return

        self._spare_messages -= 1
        if self._spare_messages < 0 or self._now_s - self._troubled_s > _NEWS_S:
            self._fail(Fault.TOO_MANY_MESSAGES)

    # What comes of it

    def check(self, now_s: int, circumstances: Circumstances, *, is_told: bool, is_confirmed: bool) -> None:
        """Judge one second. `is_told` says that a person has a message about this machine, and none of its end."""
        self._now_s = now_s
        self._follow_need(circumstances)
        self.starts.follow(now_s, circumstances)
        is_broken = self._is_broken(circumstances)
        is_defied = self._button is not None and (self._button != self._is_needed or self._is_off)
        if is_broken or is_defied or not circumstances.is_state_known:
            self._troubled_s = now_s
        if not (circumstances.is_reachable and circumstances.stores_rows and circumstances.is_state_known):
            self._changed_s = now_s
        if self._machine.probe is not Probe.WORKS or now_s == self._on_until_s:
            self._changed_s = now_s

        needs_person = self._check_running(circumstances) | self._check_standing(is_broken=is_broken)
        if needs_person and is_told:
            self._counts["seconds out of limits, and told"] += 1
        told_s = _TOLD_WITHOUT_WILL_S if circumstances.is_absence_hidden else TOLD_S
        if self._has_lasted("untold", told_s, holds=needs_person and not is_told and circumstances.can_write):
            self._fail(Fault.NOBODY_WAS_TOLD)

        is_misleading = is_confirmed and circumstances.is_known_dead and circumstances.can_write
        if self._has_lasted("confirmed while dead", _NOTICED_S, holds=is_misleading):
            self._fail(Fault.CONFIRMED_WHILE_DEAD)

    def _follow_need(self, circumstances: Circumstances) -> None:
        """Follow what the owner's rule asks for, by the probe's value if it has one."""
        machine = self._machine
        was_needed = self._is_needed
        level = round(machine.level, 1) if machine.probe is not Probe.STUCK else 0.0
        self._is_needed = level < machine.starts_below or (was_needed and level < machine.stops_above)
        if self._is_needed != was_needed or self._has_crossed_full():
            self._changed_s = self._now_s
            self._spare_starts += self._is_needed
            self._spare_messages += self._button is not None or self._is_broken(circumstances)

        if self._is_needed:
            self._needed_s += 1
            is_by_alarm = self._button is None and self._now_s > self._on_until_s
            self._run_s += (
                machine.is_running and is_by_alarm and circumstances.is_reachable and circumstances.stores_rows
            )
        elif machine.probe is Probe.WORKS and circumstances.stores_rows:
            self._needed_s = self._run_s = 0
        if self._needed_s == SET_FOR_S and self._story.has_set_for:
            self.note_event()

        # The rule's next demand is a new one, and so is one that returns with its readings.
        is_cut_off = not circumstances.stores_rows or (self._story.has_own_probes and not circumstances.is_reachable)
        lacks_readings = is_cut_off or machine.probe in (Probe.DEAD, Probe.LATE)
        has_expired = self._has_lasted("no readings", EXPIRES_S - PROBE_INTERVAL_S, holds=lacks_readings)
        if has_expired or machine.is_dry:
            self.starts.note_other_demand()
        if self._button is not None and self._button != machine.is_running and circumstances.is_reachable:
            self._button = None

    def _has_crossed_full(self) -> bool:
        return isinstance(self._machine, Tank) and abs(self._machine.level - Tank.full_above) < 0.1

    def _is_broken(self, circumstances: Circumstances) -> bool:
        works = circumstances.is_reachable and circumstances.stores_rows and not self._is_command_lost
        is_used_up = self._story.has_set_for and self._needed_s >= SET_FOR_S - REACTION_S
        return not works or circumstances.is_power_unsteady or self._machine.probe is not Probe.WORKS or is_used_up

    def _check_running(self, circumstances: Circumstances) -> bool:
        """Fail if a harmful run could have been stopped. Return True if only a person can stop it."""
        machine = self._machine
        is_wished = self._now_s <= self._on_until_s or (self._button and not isinstance(machine, Tank))
        harms = {
            Fault.TOO_HIGH: machine.level > machine.high and not is_wished and machine.probe is not Probe.STUCK,
            Fault.RAN_DRY: machine.is_dry,
            Fault.OFF_DID_NOT_HOLD: self._is_off,
            Fault.RAN_TOO_LONG: self._story.has_set_for and self._run_s > SET_FOR_S and not is_wished,
        }
        is_in_reach = circumstances.is_reachable and circumstances.stores_rows

        needs_person = False
        for fault, is_harmful in harms.items():
            does_harm = is_harmful and machine.is_running
            is_stoppable = is_in_reach and (not self._button or fault is Fault.RAN_DRY)
            if self._has_lasted(fault.name, REACTION_S, holds=does_harm and is_stoppable):
                self._fail(fault)
            if self._story.options.has_timer:
                if self._has_lasted(f"{fault.name} with a timer", TIMER_STOP_S, holds=does_harm):
                    self._fail(fault)
            elif does_harm and not is_stoppable:
                # Nothing shows the server that a relay has closed since its last report, or what an unread row says.
                is_hidden = not circumstances.is_reachable and circumstances.was_reported_off
                needs_person |= not is_hidden and circumstances.stores_rows
        return needs_person

    def _check_standing(self, *, is_broken: bool) -> bool:
        """Fail if a machine is needed and could run. Return True if it is needed and only a person can help."""
        machine = self._machine
        is_wished = self._is_off or self._button is False or machine.is_dry
        is_neglected = machine.level < machine.low and not machine.is_running and not is_wished
        if self._has_lasted("too low", REACTION_S, holds=is_neglected and not is_broken):
            self._fail(Fault.TOO_LOW)

        is_owed = self._has_returned and self.starts.is_alarm_open and not (machine.is_running or is_wished)
        if self._has_lasted("stayed off", REACTION_S, holds=is_owed and not is_broken):
            self._fail(Fault.STAYED_OFF)
        return is_neglected and is_broken

    def _has_lasted(self, name: str, limit_s: int, *, holds: bool) -> bool:
        if not holds:
            self._since_s.pop(name, None)
            return False
        return self._now_s - self._since_s.setdefault(name, self._now_s) >= limit_s
