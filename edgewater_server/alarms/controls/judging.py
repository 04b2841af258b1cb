"""Judge people's requests, and apply those that are accepted. The console has checked the rights."""

import math
from datetime import datetime

import msgspec

from edgewater.errors import RejectError
from edgewater_server.alarms.definition.controls import OFF

from .tables import AUTO, ControlRequest, Verdict
from .target import Target

AGE_MAX_S = 15.0
_CLOCK_SKEW_MAX_S = 2.0


def judge_request(
    request: ControlRequest,
    target: Target | None,
    now: datetime,
    now_s: float,
    *,
    is_void: bool,
    waited_s: float = math.inf,
) -> ControlRequest:
    """Return `request` with its verdict. `now_s` is the steady time, and `is_void` says that a pause has just begun.

    `waited_s` is the monotonic time since the last pass that did not see the request.
    """
    if target is None:
        reason = "the device has no such control any more"
    elif not (reason := _find_refusal(request, target, now, is_void=is_void, waited_s=waited_s)):
        _apply(request, target, now_s)

    verdict = Verdict.REFUSED if reason else Verdict.ACCEPTED
    return msgspec.structs.replace(request, verdict=verdict, reason=reason, judged_at=now)


def _find_refusal(request: ControlRequest, target: Target, now: datetime, *, is_void: bool, waited_s: float) -> str:
    try:
        if request.value != AUTO:
            target.control.parse_value(request.value)
    except RejectError as error:
        return str(error)

    age_s = (now - request.shown_at).total_seconds()
    if is_void:
        return f"the control was paused, because {target.record.pause}; choose again"

    # The age compares the clocks of two hosts, and a wrong one must not keep a machine running.
    is_off = request.value == OFF
    if age_s > AGE_MAX_S and not (is_off and waited_s <= AGE_MAX_S):
        return f"the request is over {AGE_MAX_S:.0f} s old; try again"
    if is_off:
        return ""
    if age_s < -_CLOCK_SKEW_MAX_S:
        return "the request is from the future; try again, and check the clocks of the hosts"
    if target.demands.forces:
        return _explain_force(target)
    if request.revision != target.record.revision:
        return "the control has changed meanwhile; look at it and try again"
    return ""


def _explain_force(target: Target) -> str:
    if not any(demand.is_stale for demand in target.demands.forces):
        return "an alarm forces this control; try again when it has ended"
    return (
        "an alarm forces this control, and cannot end while its sensor sends nothing; repair the sensor, "
        "or remove the alarm's rule from the settings and choose again"
    )


def _apply(request: ControlRequest, target: Target, now_s: float) -> None:
    record, control = target.record, target.control
    record.pause = ""
    record.is_used = True
    record.revision += 1
    record.boots = ""
    record.on_ended_s = 0.0
    target.reset_set_time()
    target.end_manual_value()

    if request.value != AUTO:
        record.hand = control.parse_value(request.value)
        record.user = request.user
        record.hand_until_s = now_s + control.hand_for_s

    target.update_wanted(now_s)
    # A person who asks for the present value again may know that the actuator does not have it.
    if record.is_changed_at_device or (record.hand is not None and record.hand == record.wanted):
        target.clear_confirmation(now_s)
