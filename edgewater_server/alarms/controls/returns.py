"""Follow a device that goes offline and returns, and tell its boot state from a change that a person has made.

Nothing here reads a clock or does I/O. All times are steady times.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from edgewater_server.alarms.definition.controls import ON

from .reports import confirms
from .tables import Value
from .target import Target

__all__ = [
    "BOOTS_MAX",
    "Presence",
    "apply_presence",
    "apply_report",
    "is_restarting",
    "resend_after_return",
]

BOOTS_MAX = 3
_BOOTS_WITHIN_S = 600.0
_BOOT_S = 10.0
"""A device reports its boot state within this time of its return."""
_EARLY_S = 1.0
"""Some devices publish their state just before they say that they are online."""


class Presence(NamedTuple):
    """A device's availability, and since when it has been so. `returned_s` is its latest return, or 0."""

    is_online: bool
    since_s: float
    returned_s: float


def apply_presence(target: Target, presence: Presence | None, now_s: float) -> None:
    """Note whether the device is offline, or has returned. With None, it does not say."""
    record = target.record
    target.online_since_s = presence.since_s if presence and presence.is_online else None
    record.is_offline = presence is not None and not presence.is_online
    if record.is_offline and record.wanted is not None:
        record.offline_since_s = record.offline_since_s or now_s
    else:
        record.offline_since_s = 0.0

    if presence is None:
        record.unreported_since_s = 0.0
    elif presence.returned_s > record.returned_s + _EARLY_S:  # Times from another host vary a little.
        record.returned_s = presence.returned_s
        if record.is_settled and not record.is_changed_at_device and record.settled_s < record.returned_s:
            record.unreported_since_s = record.unreported_since_s or now_s


def apply_report(target: Target, value: Value, arrived_s: float, now_s: float) -> bool:
    """Apply the latest reading of `confirm`, which may be a boot state. Return False if it cannot be judged yet."""
    record = target.record
    is_new_difference = (
        arrived_s > target.judged_s and record.wanted is not None and not confirms(target.control, record.wanted, value)
    )
    if is_new_difference and record.is_offline and now_s - arrived_s < _EARLY_S:
        return False  # Its return may be on the way.

    if is_new_difference and _is_boot_state(target, arrived_s):
        _note_boot(target, now_s)
    if arrived_s >= record.returned_s - _EARLY_S:
        record.unreported_since_s = 0.0
    if not target.note_report(value, arrived_s, now_s):
        return False
    target.judged_s = arrived_s
    return True


def _is_boot_state(target: Target, arrived_s: float) -> bool:
    record = target.record
    if record.is_changed_at_device or record.returned_s in _list_boots(target):
        return False
    if record.settled_s >= min(record.returned_s, arrived_s):
        return False  # The value has been confirmed since.
    return -_EARLY_S <= arrived_s - record.returned_s <= _BOOT_S


def _note_boot(target: Target, now_s: float) -> None:
    record = target.record
    record.boots = json.dumps([*_list_boots(target), record.returned_s][-BOOTS_MAX:])
    # A machine that a person has started must not start again by itself. An On that never arrived is still sent.
    if record.hand == ON and record.reported == ON:
        target.end_hand()
        target.update_wanted(now_s)
        if record.wanted != ON:
            record.on_ended_s = now_s
    target.clear_confirmation(now_s)


def resend_after_return(target: Target, now_s: float) -> None:
    """Send a `force` or off again if the device has returned without a report. Other values might undo a button."""
    record = target.record
    if not record.unreported_since_s:
        return
    if target.control.confirm and now_s - record.unreported_since_s < _BOOT_S:
        return

    if target.wants_safe_value:
        target.doubt(now_s)
    if not target.control.confirm:
        record.unreported_since_s = 0.0  # No report will come.


def is_restarting(target: Target, now_s: float) -> bool:
    """Return True for ten minutes after a series of boots, which the load itself may have caused."""
    boots_s = _list_boots(target)
    if len(boots_s) < BOOTS_MAX:
        return False
    return boots_s[-1] - boots_s[0] <= _BOOTS_WITHIN_S and now_s - boots_s[-1] < _BOOTS_WITHIN_S


def _list_boots(target: Target) -> list[float]:
    return json.loads(target.record.boots) if target.record.boots else []
