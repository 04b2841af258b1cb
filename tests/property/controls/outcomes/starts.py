"""Judge each command to run by the five rules of docs/controls.md. This module imports nothing of the product.

1. `force` overrides a person's value, which overrides `set` and the `default`. A new value is sent until confirmed.
2. If the device then leaves that value, this counts as its button, and stays until another value is wanted or chosen.
3. A device that returns gets the wanted value once more, unless its button was pressed before it left.
4. A person's On is never sent again to a device that has lost it.
5. `force` and `repeat` override the button.
"""

import math
from collections import Counter
from collections.abc import Callable
from enum import Enum, auto

from .machines import Machine
from .stories import Story
from .verdicts import Circumstances, Excuse, Fault

_PASS_S = 12
"""Within this time, a server that stores rows has acted on a message."""
_IN_FLIGHT_S = 2
_RETURN_S = 60
"""A return whose command has not come within this time of calm gets none."""


class _Hand(Enum):
    """What has become of a person's latest request."""

    AUTO = auto()
    OFF = auto()
    ON_CHOSEN = auto()
    ON_ARRIVED = auto()
    ON_LOST = auto()


class _Stop(Enum):
    """A stop at the button, after the device had confirmed on."""

    NONE = auto()
    UNREAD = auto()
    """Its report waits for the server. After a crash, it could also be a boot state."""
    READ = auto()
    HIDDEN = auto()
    """The device or the server was away, or a return had not had its command."""


class StartOracle:
    def __init__(self, machine: Machine, story: Story, counts: Counter[str], fail: Callable[[Fault], None]) -> None:
        self._machine = machine
        self._story = story
        self._counts = counts
        self._fail = fail
        self._now_s = 0

        self.is_alarm_open = False
        """Whether the readings that the probe has sent ask for the machine."""
        self._alarm_until_s = -math.inf
        self._hand = _Hand.AUTO
        self._on_until_s = -math.inf
        self._loss_known_s = math.inf

        self._has_on = False
        """Whether the present wish to run has reached the device."""
        self._confirmed_s = math.inf
        self._stop = _Stop.NONE
        self._stopped_s = 0
        self._unanswered_returns = 0
        self._return_until_s = -math.inf

    # What people, probes and devices do

    def note_request(self, value: str) -> None:
        self._hand = {"auto": _Hand.AUTO, "off": _Hand.OFF, "on": _Hand.ON_CHOSEN}[value]
        self._on_until_s = self._now_s + self._story.hand_for_s if value == "on" else -math.inf
        self._forget_value()

    def note_reading(self, level: float) -> None:
        was_open = self.is_alarm_open
        self.is_alarm_open = level < self._machine.starts_below or (was_open and level < self._machine.stops_above)
        if self.is_alarm_open != was_open:
            self.note_other_demand()

    def note_other_demand(self) -> None:
        """Note that the alarms may want another value. That changes nothing while a person's On runs the machine."""
        if self._hand is not _Hand.ON_ARRIVED or self._now_s > self._on_until_s or self._machine.is_dry:
            self._forget_value()

    def _forget_value(self) -> None:
        self._has_on = False
        self._confirmed_s = math.inf
        self._stop = _Stop.NONE

    def note_button(self, before: Circumstances) -> None:
        """Call this after the relay has switched."""
        self._stopped_s = self._now_s
        if self._machine.is_running or not self._has_on or before.was_reported_off:
            self._stop = _Stop.NONE
        elif not (before.is_reachable and before.can_write) or self._now_s <= self._return_until_s:
            self._stop = _Stop.HIDDEN
        else:
            self._stop = _Stop.UNREAD

    def note_return(self) -> None:
        self._unanswered_returns += 1
        self._return_until_s = self._now_s + _RETURN_S
        if self._hand is _Hand.ON_LOST:
            self._loss_known_s = min(self._loss_known_s, self._now_s)

    def note_crash(self) -> None:
        self.note_return()
        if self._stop is _Stop.UNREAD:
            self._stop = _Stop.HIDDEN

    def note_report_of_on(self, *, is_cached: bool) -> None:
        """A device that is still on has not booted. A gateway's word proves nothing, but cannot be doubted either."""
        self._loss_known_s = math.inf
        if not is_cached:
            self._return_until_s = -math.inf

    def follow(self, now_s: int, circumstances: Circumstances) -> None:
        """Call this once in each second."""
        self._now_s = now_s
        is_calm = circumstances.is_reachable and circumstances.stores_rows and not circumstances.is_power_unsteady
        if not is_calm and now_s <= self._return_until_s:
            self._return_until_s = now_s + _RETURN_S
        if self.is_alarm_open or (not circumstances.stores_rows and now_s <= self._alarm_until_s):
            self._alarm_until_s = now_s + _PASS_S

        if not circumstances.stores_rows:
            self._stopped_s = now_s
        elif self._stop is _Stop.UNREAD and now_s - self._stopped_s > _IN_FLIGHT_S:
            self._stop = _Stop.READ
        if self._machine.is_running:
            self._stop = _Stop.NONE

        is_reported = circumstances.is_state_known and not circumstances.was_reported_off
        if self._has_on and is_reported and circumstances.stores_rows:
            self._confirmed_s = min(self._confirmed_s, now_s + _PASS_S)
        elif now_s < self._confirmed_s:
            self._confirmed_s = math.inf
        self._follow_on(circumstances)

    def _follow_on(self, circumstances: Circumstances) -> None:
        if self._hand not in (_Hand.ON_ARRIVED, _Hand.ON_LOST):
            return

        self._hand = _Hand.ON_ARRIVED if self._machine.is_running else _Hand.ON_LOST
        if self._machine.is_running:
            self._loss_known_s = math.inf
        elif circumstances.is_known_dead or (circumstances.was_reported_off and circumstances.stores_rows):
            self._loss_known_s = min(self._loss_known_s, self._now_s)

    # What the server does

    def note_arrival(self, *, was_running: bool) -> None:
        """Judge a command that has reached the relay."""
        self._return_until_s = -math.inf
        if not self._machine.is_running:
            if self._hand is not _Hand.ON_LOST or not self.is_alarm_open:
                self._forget_value()
            self._unanswered_returns = 0
            return

        if not was_running:
            self._judge_start()
        if self._now_s >= self._confirmed_s and not self._story.options.has_timer:
            if not self._unanswered_returns:
                self._fail(Fault.SENT_AGAIN)
            self._unanswered_returns = max(0, self._unanswered_returns - 1)
        elif not self._has_on:
            self._unanswered_returns = 0

        self._has_on = True
        if self._hand is _Hand.ON_CHOSEN:
            self._hand = _Hand.ON_ARRIVED

    def _judge_start(self) -> None:
        is_repeated = self._story.options.has_timer
        if self._hand is _Hand.OFF:
            self._fail(Fault.STARTED_AGAINST_OFF)
        elif self._hand is _Hand.ON_CHOSEN and self._now_s <= self._on_until_s + _PASS_S:
            return
        elif self._now_s <= self._alarm_until_s or self.is_alarm_open:
            if self._stop is _Stop.HIDDEN and not is_repeated:
                self._counts[Excuse.HIDDEN_PRESS] += 1
            elif self._stop is not _Stop.NONE and not is_repeated:
                self._fail(Fault.STARTED_AGAINST_BUTTON)
        elif self._hand not in (_Hand.ON_ARRIVED, _Hand.ON_LOST):
            self._fail(Fault.STARTED_FOR_NOBODY)
        elif is_repeated and self._now_s - self._loss_known_s <= _IN_FLIGHT_S:
            self._counts[Excuse.EARLY_REPEAT] += 1
        else:
            self._fail(Fault.STARTED_FOR_A_LOST_ON)
