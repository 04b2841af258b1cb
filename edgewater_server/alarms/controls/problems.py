"""Say how each target is doing, in its record and in the service's status.

The text of a problem names no user and no rule, because it may go to the customer who owns the device.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

from edgewater.protocol.names import label_device
from edgewater.status.notices import Notice
from edgewater.status.services import ControlProblem
from edgewater.text.units import format_duration
from edgewater_server.alarms.definition.config_types import sanitize_field
from edgewater_server.alarms.definition.controls import OFF

from .tables import Source, State, format_value
from .target import Target
from .target_set import TARGETS_MAX

__all__ = ["list_blocked_controls", "list_notices", "list_problems", "make_notice", "update_state"]

UNCONFIRMED_S = 120.0
PROBLEMS_MAX = 50
_NAMED_MAX = 5
_CHANGED = "it was changed at the device"


def update_state(target: Target, steady_s: float, monotonic_s: float) -> None:
    """Set the target's problem, and the `state` and `detail` of its record."""
    record = target.record
    cause, text = _find_problem(target, steady_s, monotonic_s)
    # The reason of a failure may differ with each retry, which is not worth a commit.
    is_same_failure = cause == "unconfirmed" and record.state == State.PROBLEM and target.problem[0] in ("", cause)
    target.problem = cause, text
    if is_same_failure:
        return

    record.detail = text
    if cause:
        record.state = State.PAUSED if cause == "paused" else State.PROBLEM
    elif record.wanted is None:
        record.state = State.IDLE
    elif record.is_changed_at_device:
        record.state, record.detail = State.CHANGED, "at the device, which is left as it is"
    elif not record.is_settled:
        record.state = State.WAITING
    else:
        record.state = State.CONFIRMED if target.control.call or target.control.confirm else State.SENT


def _find_problem(target: Target, steady_s: float, monotonic_s: float) -> tuple[str, str]:
    """Return the cause and the text of the target's worst problem, or two empty strings."""
    record, control = target.record, target.control
    wanted = format_value(record.wanted)
    is_overdue = bool(record.waiting_since_s) and steady_s - record.waiting_since_s >= UNCONFIRMED_S
    is_repeating = record.is_settled and bool(control.repeat_s)
    is_repeat_failing = is_repeating and monotonic_s - target.round.failing_since_s >= UNCONFIRMED_S
    if is_overdue or is_repeat_failing:
        reason = target.round.failure
        if not reason and control.confirm:
            reason = f"the device does not report that value as its reading {control.confirm}"
        text = f"the value was not {'repeated' if record.is_settled else 'confirmed'} for two minutes"
        return "unconfirmed", f"{text}: {reason}" if reason else text
    if record.pause:
        return "paused", f"{record.pause}; choose a value or Auto to continue"
    if record.is_changed_at_device and record.source == Source.ALARM:
        return "changed", f"{_CHANGED}, although an alarm wants {wanted}"
    if target.demands.lapsed:
        age = format_duration(control.expires_s)
        return "stale", f"an alarm no longer sets it, because the alarm's device has had no reading for {age}"
    return "", ""


def list_problems(targets: Iterable[Target], crowded: Collection[str]) -> list[ControlProblem]:
    """Return the problems for the status."""
    too_many = f"matches more than {TARGETS_MAX} devices, and ignores the others; divide it into several controls"
    problems = [ControlProblem(control=name, device="", cause="too-many", text=too_many) for name in sorted(crowded)]
    for target in targets:
        cause, text = target.problem
        if cause:
            prefix = "is paused:" if cause == "paused" else "has a problem:"
            name, device = target.key
            problems.append(ControlProblem(control=name, device=device, cause=cause, text=f"{prefix} {text}"[:500]))
    return problems[:PROBLEMS_MAX]


def list_blocked_controls(names: Iterable[str], table: str) -> list[ControlProblem]:
    """Return a problem for each control, because `table` is not Edgewater's."""
    text = f"does nothing, because another table has the name {table}; run `edgewater lake drop {table}`"
    return [ControlProblem(control=name, device="", cause="foreign-table", text=text) for name in names][:PROBLEMS_MAX]


def list_notices(targets: Iterable[Target]) -> Iterator[Notice]:
    """Yield the lasting Offs, and the differences that are no problem, with one notice of each kind for a control."""
    offs, changed, unchecked = (defaultdict[str, list[str]](list) for _ in range(3))
    for target in targets:
        record = target.record
        device = label_device(record.device)
        if record.hand == OFF:
            offs[record.control].append(f"{device} (by {sanitize_field(record.user)})")
        if record.state == State.CHANGED:
            changed[record.control].append(f"{device} (wanted {format_value(record.wanted)})")
        if record.state == State.CONFIRMED and target.round.check_error:
            unchecked[record.control].append(f"{device} ({target.round.check_error})")

    for name, items in offs.items():
        text = f"control {name} stays off until somebody chooses On or Auto: {_join(items)}"
        yield Notice(level="note", kind="control", name=f"{name} off", text=text[:500])
    for name, items in changed.items():
        yield make_notice(f"{name} changed", f"control {name} was changed at the device: {_join(items)}")
    for name, items in unchecked.items():
        yield make_notice(f"{name} run", f"control {name} cannot check that its function still runs: {_join(items)}")


def make_notice(name: str, text: str) -> Notice:
    """Return a warning about a control."""
    return Notice(level="warning", kind="control", name=name[:100], text=text[:500])


def _join(items: list[str]) -> str:
    more = f" and {len(items) - _NAMED_MAX} more" if len(items) > _NAMED_MAX else ""
    return ", ".join(items[:_NAMED_MAX]) + more
