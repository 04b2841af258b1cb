"""Deliberate breaks of the product, each with the story in which the oracle notices it, and what it finds."""

from typing import NamedTuple

from tests.simulation.lake_transaction.sabotages import Edit

from .verdicts import Fault

_CONTROLS = "edgewater_server.alarms.controls"


class Sabotage(NamedTuple):
    story: str
    fault: Fault
    edits: tuple[Edit, ...]


def _replace(story: str, fault: Fault, target: str, old: str, new: str = "False") -> Sabotage:
    return Sabotage(story, fault, (Edit(f"{_CONTROLS}.{target}", old, new),))


_DUE = "sending:ControlSender._is_due"
_PROBLEM = "problems:_find_problem"
_TARGET = "target:Target."

SABOTAGES = {
    # The cheap ways to keep a room warm or a person informed
    "always-resend": _replace(
        "calm-day", Fault.TOO_MANY_COMMANDS, _DUE, " and not target.control.repeat_s", " and False"
    ),
    "always-notify": _replace("calm-day", Fault.TOO_MANY_MESSAGES, _PROBLEM, "is_overdue or ", "True or "),
    "buttons-are-fought": _replace(
        "stop-at-the-button",
        Fault.STARTED_AGAINST_BUTTON,
        f"{_TARGET}_note_other_value",
        "record.source == Source.FORCE",
        "True",
    ),
    "a-set-lapses-between-readings": _replace(
        "power-cut-in-the-cold", Fault.TOO_MANY_STARTS, "demands:DemandFinder._has_fresh_reading", "< expires_s", "< 30"
    ),
    # The guards
    "any-reading-keeps-a-set": _replace(
        "dead-probe", Fault.TOO_HIGH, "demands:DemandFinder._find_sensor", "rule.holds", "True"
    ),
    "a-boot-is-a-person": _replace(
        "power-cut-in-the-cold", Fault.TOO_LOW, "returns:_is_boot_state", "record.is_changed_at_device", "True"
    ),
    "a-boot-ends-off": _replace(
        "power-cut-after-off", Fault.OFF_DID_NOT_HOLD, "returns:_note_return", "record.is_changed_at_device", "True"
    ),
    "a-lost-on-is-resent": _replace(
        "function-restarts-after-on",
        Fault.STARTED_FOR_A_LOST_ON,
        "returns:_note_run",
        "target.end_lost_on(now_s)",
        "target.clear_confirmation(now_s)",
    ),
    "a-return-gets-retries": _replace(
        "press-at-a-silent-relay", Fault.SENT_AGAIN, "returns:_note_return", "target.wants_safe_value", "True"
    ),
    "a-return-gets-nothing": _replace("shelly-boots", Fault.STAYED_OFF, _DUE, "target.is_resend_due"),
    "offline-stays-confirmed": _replace(
        "dead-plug", Fault.CONFIRMED_WHILE_DEAD, "problems:_describe_absence", "record.is_offline"
    ),
    "offline-is-no-problem": _replace("dead-plug", Fault.NOBODY_WAS_TOLD, "problems:_find_absence", "not is_known_off"),
    "repeats-never-stop": _replace(
        "full-disk", Fault.RAN_DRY, "loop:find_reason_to_withhold", "stalled_s >= control.expires_s"
    ),
    "earlier-reports-never-confirm": _replace(
        "unchanged-relay", Fault.TOO_MANY_COMMANDS, f"{_TARGET}accept_earlier_report", "self._has_standing_report()"
    ),
    "only-names-are-matched": Sabotage(
        "swapped-names",
        Fault.STARTED_AGAINST_OFF,
        (
            Edit(f"{_CONTROLS}.target_set:match_records", "_take_same_actuators(actuators, present)", "{}"),
            Edit(f"{_CONTROLS}.renames:is_held_back", "record.hand == OFF", "False"),
        ),
    ),
    "set-for-is-ignored": _replace(
        "burst-pipe", Fault.RAN_TOO_LONG, f"{_TARGET}_get_usable_demands", "self.is_set_spent"
    ),
}
