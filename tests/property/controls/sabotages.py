"""Deliberate breaks of the guards of controls, each with a seed for which the model test notices it.

After a change to the scenarios, find a new seed with `python -m tests.property.controls --sabotage NAME`.
"""

from tests.property.alarms.sabotages import Sabotage
from tests.simulation.lake_transaction.sabotages import Edit


def _replace(seed: int, target: str, old: str, new: str = "False") -> Sabotage:
    return Sabotage(seed, (Edit(f"edgewater_server.alarms.controls.{target}", old, new),))


_WANTED = "target:find_wanted"  # It is replaced in the module that has imported it.
_TARGET = "target:Target."
_OTHER = "target:Target._note_other_value"
_REFUSAL = "judging:_find_refusal"
_DUE = "sending:ControlSender._is_due"
_LOOP = "loop:ControlLoop."
_PROBLEM = "problems:_find_problem"

SABOTAGES = {
    # The rule
    "force-is-ignored": _replace(82, _WANTED, "if demands.forces:", "if False:"),
    "the-last-force-wins": _replace(82, _WANTED, "forces[0]", "forces[-1]"),
    "the-last-set-wins": _replace(39, _WANTED, "sets[0]", "sets[-1]"),
    "set-beats-a-person": _replace(61, _WANTED, "hand is not None", "hand is not None and not demands.sets"),
    "a-new-control-sends-its-default": _replace(61, _WANTED, "not record.is_used"),
    "set-never-lapses": _replace(42, "demands:DemandFinder._has_fresh_reading", "< expires_s", "< math.inf"),
    "a-persons-value-never-lapses": _replace(4, f"{_TARGET}apply_demands", "now_s >= record.hand_until_s"),
    "force-cancels-nothing": _replace(16, f"{_TARGET}apply_demands", "demands.forces and record.hand != OFF"),
    "force-cancels-off": _replace(61, f"{_TARGET}apply_demands", " and record.hand != OFF", ""),
    # Pauses
    "a-pause-stops-nothing": _replace(52, _WANTED, "record.pause"),
    "edits-lift-a-force": _replace(52, f"{_TARGET}apply_demands", "is_disowned(*alarm)"),
    "restores-go-unnoticed": _replace(0, f"{_LOOP}load", "read_restore_mark(self._lake)", "0"),
    # Requests
    "old-requests-count": _replace(1, _REFUSAL, "age_s > AGE_MAX_S"),
    "future-requests-count": _replace(1, _REFUSAL, "age_s < -_CLOCK_SKEW_MAX_S"),
    "a-fast-clock-refuses-off": _replace(6, _REFUSAL, "waited_s <= AGE_MAX_S"),
    "revisions-are-ignored": _replace(0, _REFUSAL, "request.revision != target.record.revision"),
    "force-refuses-nothing": _replace(2, _REFUSAL, "target.demands.forces"),
    "off-can-be-refused": _replace(1, _REFUSAL, "request.value == OFF"),
    "values-are-not-checked": _replace(0, _REFUSAL, "request.value != AUTO"),
    # Confirmation
    "a-new-value-keeps-the-confirmation": _replace(0, f"{_TARGET}update_wanted", "record.wanted != previous"),
    "earlier-reports-confirm": _replace(21, f"{_TARGET}note_report", " and self.round.has_started_by(arrived_s)", ""),
    "new-runs-go-unnoticed": _replace(44, "returns:_note_run", 'record.run not in ("", run)'),
    "a-crash-keeps-confirmations": _replace(4, f"{_LOOP}_apply_demands", "self._has_crashed or ", ""),
    "old-results-confirm": _replace(
        99, "sending:ControlSender.collect", " and targets[key].round is attempt.round", ""
    ),
    "failures-confirm": _replace(2, "sending:ControlSender._apply_result", "result.outcome != SendOutcome.DONE"),
    # Changes at the device
    "local-switches-are-fought": _replace(78, _OTHER, "record.source == Source.FORCE", "True"),
    "a-crash-undoes-a-local-switch": _replace(78, "loop:note_crash", "record.is_changed_at_device"),
    "a-local-switch-ends-no-value": _replace(100, _OTHER, "record.hand != OFF"),
    "any-report-is-an-echo": _replace(9, _OTHER, "may_be_echo = ", "may_be_echo = True or "),
    # A person's On
    "a-crash-resends-on": _replace(3, "loop:note_crash", "target.wants_persons_on"),
    "a-held-on-is-sent": _replace(19, "sending:_may_have_lost_on", "record.is_owed"),
    "a-new-run-confirms-on": _replace(44, "returns:_note_run", "record.run == run", "True"),
    # Sending
    "attempts-overlap": _replace(0, _DUE, "target.key in self._attempts"),
    "unknown-outcomes-are-not-awaited": _replace(77, _DUE, "now_s < self._blocked_until_s.get(target.key, now_s)"),
    "a-new-owner-does-not-wait": _replace(115, _DUE, "now_s < self._held_until_s"),
    "stale-owners-send": _replace(0, f"{_LOOP}_verify_ownership", "self._lake.catch_up()", "pass"),
    "confirmed-values-are-sent": _replace(0, _DUE, "target.record.is_settled and not target.control.repeat_s"),
    "nothing-is-repeated": _replace(1, _DUE, " and not target.control.repeat_s", ""),
    # Problems
    "unconfirmed-is-no-problem": _replace(18, _PROBLEM, "is_overdue or ", ""),
    "failing-repeats-hide-a-change": _replace(2295, _OTHER, "record.waiting_since_s = now_s", "pass"),
    "a-pause-is-no-problem": _replace(0, _PROBLEM, "if record.pause:", "if False:"),
    "a-defied-alarm-is-no-problem": _replace(21, _PROBLEM, "record.source == Source.ALARM"),
}
