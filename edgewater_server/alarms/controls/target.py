"""A control on one device, and how its record changes with alarms, time, results and the device's reports.

Nothing here reads a clock or does I/O. Each `now_s` is a steady time (see `../timeline.py`).
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from dataclasses import dataclass, field

from edgewater_server.alarms.definition.controls import OFF, Control

from .reports import confirms
from .tables import Source, TargetRecord, Value
from .wanted import Demands, TargetKey, find_wanted

__all__ = ["DEADLINE_S", "ENDED_FORCE", "RESTORED", "Round", "Target"]

DEADLINE_S = 10.0
"""An attempt has no effect after this long."""
RESTORED = "the lake was restored or rolled back"
ENDED_FORCE = "an edit or a retirement ended an alarm that forced it"
_UNCONFIRMED_MAX = 16


@dataclass(slots=True, eq=False)
class Round:
    """The attempts since the confirmation was last cleared. It is not stored.

    `started_s` is the steady time of the first attempt. The other times are monotonic.
    """

    started_s: float = math.inf
    unconfirmed: tuple[Value, ...] = ()
    """The earlier values that were sent and never confirmed, so that their reports may still be on their way."""
    value: Value | None = None
    """The value that the attempts of this round have sent."""
    attempts: int = 0
    sent_s: float = -math.inf
    due_s: float = -math.inf
    failure: str = ""
    failing_since_s: float = math.inf
    check_due_s: float = -math.inf
    check_error: str = ""
    wants_check: bool = False
    is_run_checked: bool = False
    """Whether the function's run has been checked since the device began to report another value."""


@dataclass(slots=True, eq=False)
class Target:
    """A target that the settings have now."""

    control: Control
    record: TargetRecord
    demands: Demands = field(default_factory=Demands)
    round: Round = field(default_factory=Round)
    reports_from_s: float | None = None
    is_newly_paused: bool = False
    problem: tuple[str, str] = ("", "")
    """The cause and the text, which are empty if there is none."""

    def __post_init__(self) -> None:
        if self.record.sent_s and not self.record.is_settled:
            self.round.started_s = self.reports_from_s = self.record.sent_s
            self.round.value = self.record.wanted

    def note_stop(self) -> None:
        """Let a report that arrives during the stop confirm the value, unless an earlier value may follow it."""
        if self.round.started_s < math.inf and not (self.record.is_settled or self.round.unconfirmed):
            self.record.sent_s = self.round.started_s

    @property
    def key(self) -> TargetKey:
        return self.record.control, self.record.device

    @property
    def hand_lapses(self) -> bool:
        """Whether a person's value ends after `hand_for`. Without a default, nothing would take its place."""
        return self.record.hand not in (None, OFF) and self.control.default is not None

    def apply_demands(self, demands: Demands, is_disowned: Callable[[str, str], bool], now_s: float) -> None:
        """Follow the alarms. `is_disowned` tells, by rule and device, whether a `force` did not end by itself."""
        record = self.record
        forces = [(demand.rule, demand.device) for demand in demands.forces]
        forced_by = json.dumps(forces) if forces else ""
        if forced_by != record.forced_by:
            ended = {(rule, device) for rule, device in json.loads(record.forced_by or "[]")}.difference(forces)
            if any(is_disowned(*alarm) for alarm in ended):
                self.pause(ENDED_FORCE)
        record.forced_by = forced_by
        self.demands = demands

        if demands.forces and record.hand != OFF:
            self.end_hand()
        if self.hand_lapses and now_s >= record.hand_until_s:
            self.end_hand()
        self.update_wanted(now_s)

    def pause(self, reason: str) -> None:
        """Let only `force` act, until a person chooses a value."""
        self.is_newly_paused = True
        self.record.pause = reason
        self.record.revision += 1
        self.end_hand()

    def end_hand(self) -> None:
        record = self.record
        record.hand = None
        record.hand_until_s = 0.0
        record.user = ""

    def update_wanted(self, now_s: float) -> None:
        """Compute the wanted value, and have it sent if it is new."""
        record = self.record
        previous = record.wanted
        self._store_wanted()
        if record.wanted != previous:
            self.clear_confirmation(now_s)
        if record.source == Source.FORCE and record.is_changed_at_device:
            self.clear_confirmation(now_s)

    def _store_wanted(self) -> None:
        record = self.record
        wanted = find_wanted(record, self.demands, self.control.default)
        if (wanted.value, wanted.source) != (record.wanted, record.source):
            record.revision += 1
        record.wanted, record.source, record.rule, record.rule_device = wanted
        record.is_used |= wanted.value is not None

    def clear_confirmation(self, now_s: float) -> None:
        """Have the wanted value sent until it is confirmed again."""
        record = self.record
        unconfirmed = self.round.unconfirmed
        if self.round.value is not None:
            unconfirmed = (*unconfirmed[-_UNCONFIRMED_MAX:], self.round.value)
        self.round = Round(unconfirmed=() if record.is_settled else unconfirmed)
        record.sent_s = 0.0
        record.is_settled = record.is_changed_at_device = False
        record.run = ""
        # The wait goes on across values, or an alarm that comes and goes would hide a dead actuator.
        record.waiting_since_s = 0.0 if record.wanted is None else record.waiting_since_s or now_s

    def doubt(self, now_s: float) -> None:
        """Note that the actuator may have lost its value. That is no reason to undo a change at the device."""
        if not self.record.is_changed_at_device:
            self.clear_confirmation(now_s)

    def note_success(self, run: str, now_s: float) -> None:
        """Apply an attempt of this round that is done."""
        if self.control.confirm:
            self.note_run(run, now_s)
        else:
            self._settle()
            self.record.run = run

    def note_run(self, run: str, now_s: float) -> None:
        """Apply the function's present run. None is stored if the response to the call was lost."""
        if self.record.run not in ("", run) and self.record.is_settled:
            self.doubt(now_s)
        else:
            self.record.run = run

    def _settle(self) -> None:
        self.record.is_settled = True
        self.record.is_changed_at_device = False
        self.record.waiting_since_s = 0.0

    def note_report(self, value: Value, arrived_s: float, now_s: float) -> bool:
        """Apply the latest reading of `confirm`. Return False if it cannot be judged before a check of the run."""
        record = self.record
        if record.wanted is None:
            return True

        is_wanted = confirms(self.control, record.wanted, value)
        if not record.is_settled:
            if is_wanted and arrived_s >= self.round.started_s:
                self._settle()
                record.settled_s = arrived_s
        elif is_wanted:
            self._settle()
            self.round.wants_check = self.round.is_run_checked = False
        elif arrived_s >= record.settled_s:
            return self._note_other_value(value, arrived_s, now_s)
        return True

    def _note_other_value(self, value: Value, arrived_s: float, now_s: float) -> bool:
        record = self.record
        if record.is_changed_at_device:
            return True

        was_sent = any(confirms(self.control, earlier, value) for earlier in self.round.unconfirmed)
        is_echo = was_sent and arrived_s < self.round.started_s + DEADLINE_S
        if record.source == Source.FORCE or is_echo:
            self.clear_confirmation(now_s)
            return True
        if self.control.call and not self.round.is_run_checked:
            self.round.wants_check = True  # A function that has restarted reports another value, too.
            return False

        if record.hand != OFF:
            self.end_hand()
        self._store_wanted()  # What takes the place of a person's value must not undo the change either.
        if record.wanted is None:
            self.clear_confirmation(now_s)
        else:
            record.is_changed_at_device = not confirms(self.control, record.wanted, value)
            if record.is_changed_at_device and self.control.repeat_s:
                record.waiting_since_s = now_s  # A repeat is to undo the change, and it is a problem if none does.
            record.settled_s = arrived_s
            self.round = Round(sent_s=self.round.sent_s, check_due_s=self.round.check_due_s)
        return True
