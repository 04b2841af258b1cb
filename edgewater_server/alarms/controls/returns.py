"""Follow a device that leaves and returns, and tell its boot state from a press of its button.

A return is a live `online`, a function's new run, or a crash of the server. It gets the wanted value once more, since
retries would undo the button of a relay that reports only changes. A person's On is held instead, until the device
shows whether it still has it. Returns and reports reach the service on two paths, so their own times give their order.

A target keeps `is_settled` through a will and a return, so neither starts retries. For `force` and off, a return clears
the confirmation instead. `is_owed` marks a held On and a pending resend, which is that one command, sent at `resent_s`.
A function has no will, so its run is checked before each retry of an On.

Another value is the boot state if it arrived between `doubted_s`, a second before the return, and `resent_s`, and no
report of the wanted value came first. Zigbee2MQTT's report does not count for that, because it may be cached. Any other
difference is the button. The time of a crash or a new run is unknown, so every unjudged report counts as later.

Nothing here reads a clock or does I/O. All times are steady times.
"""

import json
from typing import NamedTuple

from .reports import confirms
from .rounds import DifferenceCheck, Sent
from .tables import TargetRecord, Value
from .target import EARLY_S, Outage, Target

BOOTS_MAX = 3
_BOOTS_WITHIN_S = 600.0
_JITTER_S = 1.0
"""Times from another host vary a little."""


class Presence(NamedTuple):
    """A device's availability, and since when it has been so. `returned_s` is its latest return, or 0."""

    is_online: bool
    since_s: float
    returned_s: float
    is_cached: bool = False
    """Whether a gateway may repeat the device's old values at its return."""
    has_will: bool = True
    """False if only the way to the device is watched, so that the device itself may be gone unnoticed."""


def apply_presence(target: Target, presence: Presence | None, now_s: float) -> None:
    """Note whether the device is offline, or has returned. With None, it does not say."""
    record, contact = target.record, target.contact
    contact.online_since_s = presence.since_s if presence and presence.is_online and presence.has_will else None
    contact.is_cached = presence is not None and presence.is_cached
    if target.control.mqtt and (presence or contact.outage is not Outage.MAPPING):
        record.has_will = presence is not None and presence.has_will

    if presence and presence.returned_s > record.returned_s + _JITTER_S:
        record.returned_s = presence.returned_s
        _note_announced_return(target, now_s)
    if presence and not presence.is_online and not record.is_offline:
        _hold_on(target, presence.since_s, now_s)
    target.end_redundant_on(now_s)

    record.is_offline = presence is not None and not presence.is_online
    if record.is_offline and record.wanted is not None:
        record.offline_since_s = record.offline_since_s or now_s
    else:
        record.offline_since_s = 0.0


def _note_announced_return(target: Target, now_s: float) -> None:
    record = target.record
    since_s = record.returned_s - EARLY_S
    if record.is_changed_at_device and abs(record.settled_s - record.returned_s) <= EARLY_S:
        # That was its boot state, whose report has reached the service before the return.
        record.is_changed_at_device = False
        _note_return(target, since_s, now_s)
        record.unreported_since_s = 0.0
        record.waiting_since_s = now_s
    elif not record.is_settled or record.doubted_s or record.settled_s < record.returned_s:
        _note_return(target, since_s, now_s)


def note_crash(target: Target, now_s: float) -> None:
    """Note that the device may have lost power with the server. Call this before judging its reports."""
    record = target.record
    if target.wants_persons_on or (record.is_settled and record.has_will):
        _note_return(target, now_s, now_s)
    elif not record.is_changed_at_device:
        target.clear_confirmation(now_s)  # No return would tell when it is back, so it gets retries.


def note_start(target: Target, now_s: float) -> None:
    """Note that the service may have missed a boot. Call this after judging the reports from before its start."""
    if not target.wants_persons_on:
        return

    if (sent_s := target.find_attempt_bound_s(now_s)) is not None:
        target.attempted_s = sent_s  # The next report is newer than any attempt.
    _hold_on(target, now_s, now_s)


def _note_return(target: Target, since_s: float, now_s: float) -> None:
    """Note that the device may have lost its value. That is no reason to undo a change at the device."""
    record = target.record
    if record.is_changed_at_device:
        return

    if not record.is_settled:
        _hold_on(target, since_s, now_s)
    elif target.wants_safe_value:
        target.clear_confirmation(now_s)
    else:
        _mark_value_unknown(target, since_s, now_s)


def _hold_on(target: Target, since_s: float, now_s: float) -> None:
    """Stop the retries and repeats of a person's On that may have reached the device by `since_s`."""
    record = target.record
    if not target.wants_persons_on or record.is_changed_at_device:
        return

    if not record.is_settled and target.round.may_be_delivered_by(since_s + EARLY_S):
        record.is_settled = True  # `waiting_since_s` stays, so that the missing confirmation becomes a problem.
        record.settled_s = since_s
        _mark_value_unknown(target, since_s, now_s)
    elif record.is_settled and target.control.repeat_s:
        _mark_value_unknown(target, since_s, now_s)


def _mark_value_unknown(target: Target, since_s: float, now_s: float) -> None:
    """Have the value resent once, or hold a person's On. The device's reports count from `since_s`."""
    record, control = target.record, target.control
    record.doubted_s = max(record.doubted_s, since_s) if target.is_on_held else since_s
    record.is_owed = True
    record.resent_s = 0.0
    target.round.is_resend = False
    if target.round.checks.difference is DifferenceCheck.DONE:
        target.round.checks.difference = DifferenceCheck.NOT_ASKED

    if control.confirm or (target.wants_persons_on and (control.call or control.repeat_s)):
        record.unreported_since_s = record.unreported_since_s or now_s
    elif not target.wants_persons_on:
        record.waiting_since_s = record.waiting_since_s or now_s


def apply_report(target: Target, value: Value, arrived_s: float, now_s: float, *, is_live: bool) -> bool:
    """Apply a reading of `confirm`, which may be a boot state. Return False if it cannot be judged yet."""
    record = target.record
    is_wanted = record.wanted is not None and confirms(target.control, record.wanted, value)
    is_difference = record.is_settled and not is_wanted and arrived_s >= record.settled_s
    if is_difference and target.reports.is_judged(arrived_s) and value == record.reported:
        return True
    if is_difference and record.is_offline and now_s - arrived_s < EARLY_S:
        return False  # Its return may be on the way.

    if is_difference and target.is_on_held:
        target.end_lost_on(now_s)
    elif is_difference and _is_boot_state(record, arrived_s):
        record.settled_s = arrived_s  # A restart of the service must not judge it again.
        record.unreported_since_s = 0.0
        record.waiting_since_s = record.waiting_since_s or now_s
    elif not target.note_report(value, arrived_s, now_s):
        return False
    elif is_wanted and is_live and arrived_s > max(record.doubted_s, record.returned_s - EARLY_S):
        _note_kept_value(target)
    target.reports.judged_s = arrived_s
    return True


def _is_boot_state(record: TargetRecord, arrived_s: float) -> bool:
    """Return True if another value has arrived between a return and its command, and not after the wanted one."""
    if record.is_changed_at_device or not record.doubted_s:
        return False

    # Only an announced return has a known time. A crash or a new run may have come before any unjudged report.
    is_announced = record.doubted_s < record.returned_s
    if is_announced and arrived_s < record.doubted_s:
        return False
    return record.is_owed or arrived_s <= record.resent_s


def _note_kept_value(target: Target) -> None:
    record = target.record
    record.unreported_since_s = 0.0
    if target.is_on_held:
        target.forget_return()
    elif not (record.is_owed and target.contact.is_cached):  # A gateway may still report the real boot state.
        record.doubted_s = 0.0


def note_success(target: Target, run: str, now_s: float) -> None:
    """Apply an attempt of this round that is done. `run` is that of the function that has got it."""
    record, current = target.record, target.round
    current.done_s = now_s if current.done_s is None else min(current.done_s, now_s)
    if target.control.confirm or (target.wants_persons_on and record.is_settled):
        if target.control.call:
            _note_run(target, run, now_s)
        return

    if not record.is_settled:
        assert current.started_s is not None, "only a new round ends a confirmation"
        record.settled_s = current.started_s
    if not record.is_owed:
        target.settle()
        target.forget_return()
    record.run = run


def note_resend(target: Target) -> None:
    """Note that the latest attempt was the one command for a return."""
    record = target.record
    assert not isinstance(target.attempted_s, Sent), "this round has had an attempt"
    target.round.is_resend = record.is_owed = False
    record.resent_s = target.attempted_s
    if _may_have_booted(record):
        record.boots = json.dumps([*_list_boots(record), record.resent_s][-BOOTS_MAX:])


def note_checked_run(target: Target, run: str, now_s: float) -> None:
    """Apply the function's present run, which a check has found."""
    if run != target.contact.last_run and not target.record.is_settled:
        _hold_on(target, now_s, now_s)
    target.contact.last_run = run
    if target.record.is_settled:  # Storing the run of an On that has never arrived would let that run confirm it.
        _note_run(target, run, now_s)


def _note_run(target: Target, run: str, now_s: float) -> None:
    """No run is stored if the response to the call was lost."""
    record = target.record
    if record.is_settled and record.run not in ("", run):
        _note_return(target, now_s, now_s)

    if target.is_on_held and not target.control.confirm:
        if record.run == run:
            target.forget_return()
        else:
            target.end_lost_on(now_s)
    record.run = run


def is_restarting(target: Target, now_s: float) -> bool:
    """Return True if a return's command must wait, because the load itself may cause a series of boots."""
    record = target.record
    if not record.is_owed or target.is_on_held or not _may_have_booted(record):
        return False
    boots_s = _list_boots(record)
    return len(boots_s) >= BOOTS_MAX and now_s - boots_s[0] < _BOOTS_WITHIN_S


def was_restarted(record: TargetRecord) -> bool:
    """Return True if the command for the latest return may have changed the value, and so undone a button."""
    return bool(record.resent_s) and record.resent_s in _list_boots(record)


def _may_have_booted(record: TargetRecord) -> bool:
    """Return True unless the device has reported the wanted value since its return."""
    return bool(record.unreported_since_s or record.waiting_since_s)


def _list_boots(record: TargetRecord) -> list[float]:
    return json.loads(record.boots) if record.boots else []
