"""What the design wants of one target. It shares no code with the product, and counts in true time.

Where the design allows two outcomes, the oracle follows both, so it holds a set of possible states.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

from .scenarios import HAND_FOR_S, Actuator, Value


class Demands(NamedTuple):
    """What the alarms ask for: the first `force`, and the first `set` that has a fresh reading."""

    force: Value | None = None
    set: Value | None = None
    has_lapsed_set: bool = False


class Belief(NamedTuple):
    """A possible state of a target."""

    wanted: Value | None = None
    source: str = ""
    hand: Value | None = None
    hand_until_s: float = math.inf
    is_paused: bool = False
    has_had_value: bool = False
    sent_s: float = math.inf
    """When the first attempt began that a report can confirm."""
    is_confirmed: bool = False
    is_overridden: bool = False
    """Whether somebody has changed the value at the device, and it is to stay."""
    held_s: float | None = None
    """Since when a person's On waits for proof that the device still has it. It is infinite until a service runs."""


class TargetOracle:
    def __init__(self, actuator: Actuator) -> None:
        self.actuator = actuator
        self.beliefs = {Belief()}
        self.demands = Demands()
        self._is_starting = False

    def list_sendable(self) -> set[Value | None]:
        """Return the values that the relay may be given now. None means that it may be left alone."""
        return {None if self._is_left_alone(item) else item.wanted for item in self.beliefs}

    def _is_left_alone(self, belief: Belief) -> bool:
        if belief.held_s is not None:
            return not self.actuator.is_call  # A function's run soon confirms the On or ends it.
        return belief.is_overridden and not self.actuator.repeats

    def note_attempt(self, now_s: float) -> None:
        self.beliefs = {item._replace(sent_s=min(item.sent_s, now_s)) for item in self.beliefs}

    def note_crash(self) -> None:
        self.beliefs = {item._replace(is_confirmed=False, sent_s=math.inf) for item in self.beliefs}
        self.beliefs = self._hold(self.beliefs)

    def note_stop(self) -> None:
        self._is_starting = True

    def note_unknown_run(self) -> None:
        """Note that the function has restarted, or that the server cannot tell whether it has."""
        if self.actuator.is_call:
            self.beliefs = self._hold(self.beliefs)

    def _hold(self, beliefs: set[Belief]) -> set[Belief]:
        return {item._replace(held_s=math.inf) if item.hand == "on" else item for item in beliefs}

    def pause(self) -> None:
        self.beliefs = {item._replace(is_paused=True, hand=None) for item in self.beliefs}

    def note_reports(self, reports: Sequence[tuple[float, Value]], demands: Demands) -> None:
        """Apply the times and values that the device has reported since the last pass, or only the last of them.

        If `set` has changed beneath a person's value since that pass, either may have come first.
        """
        covered = {belief for belief in self.beliefs if belief.source == "person" and demands.force is None}
        self.beliefs = self._apply_reports(self.beliefs, reports)
        self.demands = demands
        self.beliefs |= self._apply_reports(covered, reports)

    def _apply_reports(self, earlier: set[Belief], reports: Sequence[tuple[float, Value]]) -> set[Belief]:
        beliefs = set()
        for belief in earlier:
            beliefs.add(self._apply_report(belief, *reports[-1]))
            for report in reports:
                belief = self._apply_report(belief, *report)  # noqa: PLW2901 - each report builds on the last
            beliefs.add(belief)
        return beliefs

    def _apply_report(self, belief: Belief, at_s: float, value: Value) -> Belief:
        if belief.hand not in (None, "off") and at_s > belief.hand_until_s:  # The person's value had lapsed by then.
            belief = self._choose(belief._replace(hand=None))
        if belief.held_s is not None and belief.hand == "on":
            if value != "on":
                return self._choose(belief._replace(hand=None))
            return belief._replace(held_s=None, is_confirmed=True) if at_s > belief.held_s else belief
        if value == belief.wanted:
            if at_s > belief.sent_s or belief.is_overridden:
                return belief._replace(is_confirmed=True, is_overridden=False)
            return belief
        if not belief.is_confirmed:
            return belief

        belief = belief._replace(is_confirmed=False, sent_s=math.inf)
        if belief.source == "force":
            return belief
        # What follows the person's value is no new wanted value, or the local switch would be fought at once.
        belief = self._choose(belief._replace(hand="off" if belief.hand == "off" else None))
        is_as_wanted = value == belief.wanted
        return belief._replace(is_overridden=not is_as_wanted, is_confirmed=is_as_wanted)

    def advance(self, demands: Demands, now_s: float) -> None:
        self.demands = demands
        if self._is_starting:
            self._is_starting = False
            # Without repeats, an On is held only if it was not confirmed, which a late report may decide either way.
            self.beliefs = self._hold(self.beliefs) | (set() if self.actuator.repeats else self.beliefs)

        beliefs = set()
        for belief in self.beliefs:
            hand = belief.hand
            has_ended = now_s > belief.hand_until_s or demands.force is not None
            if hand not in (None, "off") and (has_ended or not self.actuator.allows(hand)):
                hand = None
            beliefs.add(self._choose(belief if hand == belief.hand else belief._replace(hand=hand)))
        self.beliefs = {outcome for belief in beliefs for outcome in self._advance_hold(belief, now_s)}

    def _advance_hold(self, belief: Belief, now_s: float) -> list[Belief]:
        if belief.held_s is None:
            return [belief]

        held = belief._replace(held_s=min(belief.held_s, now_s))
        ended = self._choose(belief._replace(hand=None, is_confirmed=False, sent_s=math.inf))
        if self.actuator.is_call:
            return [held, ended]
        return [ended if ended.wanted == "on" else held]

    def accept(self, value: Value | None, now_s: float) -> None:
        """Apply a person's request. None stands for Auto."""
        lapses = value not in (None, "off") and self.actuator.default is not None
        until_s = now_s + HAND_FOR_S if lapses else math.inf
        beliefs = set()
        for belief in self.beliefs:
            chosen = self._choose(
                belief._replace(hand=value, hand_until_s=until_s, is_paused=False, has_had_value=True, held_s=None)
            )
            # The design does not say whether a request for the present value asks for a new confirmation.
            beliefs.add(chosen._replace(is_overridden=False, is_confirmed=False, sent_s=math.inf))
            if not chosen.is_overridden:
                beliefs.add(chosen)
        self.beliefs = beliefs

    def _choose(self, belief: Belief) -> Belief:
        if belief.hand != "on":
            belief = belief._replace(held_s=None)
        choices = [("force", self.demands.force)]
        if not belief.is_paused:
            choices += [("person", belief.hand), ("set", self.demands.set)]
            choices += [("default", self.actuator.default)] if belief.has_had_value else []
        source, wanted = next((choice for choice in choices if choice[1] is not None), ("", None))
        if (source, wanted) == (belief.source, belief.wanted):
            return belief

        if wanted != belief.wanted or (source == "force" and belief.is_overridden):
            belief = belief._replace(is_confirmed=False, is_overridden=False, sent_s=math.inf)
        return belief._replace(wanted=wanted, source=source, has_had_value=belief.has_had_value or wanted is not None)
