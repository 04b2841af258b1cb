"""Say how each target is doing, in its record and in the service's status.

The text of a problem names no user and no rule, because it may go to the customer who owns the device.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

from edgewater.errors import quote_value
from edgewater.protocol.names import label_device
from edgewater.status.notices import Notice
from edgewater.status.services import ControlProblem
from edgewater.text.units import format_duration
from edgewater_server.alarms.definition.config_types import sanitize_field
from edgewater_server.alarms.definition.controls import OFF

from .demands import explain_lapse
from .returns import BOOTS_MAX, was_restarted
from .tables import Source, State, TargetRecord, format_value
from .target import RESTORED, Outage, Problem, Target, Withheld
from .target_set import TARGETS_MAX

UNCONFIRMED_S = 120.0
PROBLEMS_MAX = 50
_UNREPORTED_S = 600.0
_SHOWN_S = 3600.0
"""How long an ended On and a value that was sent again are shown."""
_NAMED_MAX = 5
_CHANGED = "it was changed at the device"
_RESTARTED = (
    "the value was sent again when the device returned, which also undoes a press of its button while it was away"
)


def update_state(target: Target, steady_s: float, monotonic_s: float) -> None:
    """Set the target's problem, and the `state` and `detail` of its record."""
    record = target.record
    previous = target.problem
    problem = target.problem = _find_problem(target, steady_s, monotonic_s)

    # The reason of a failure may differ with each retry, which is not worth a commit.
    is_unconfirmed = problem is not None and problem.cause == "unconfirmed"
    if is_unconfirmed and record.state == State.PROBLEM and (previous is None or previous.cause == "unconfirmed"):
        return

    record.detail = ""
    if problem is not None:
        record.state = State.PAUSED if problem.cause == "paused" else State.PROBLEM
        record.detail = problem.text
    elif record.wanted is None:
        record.state = State.IDLE
    elif absence := _describe_absence(record):
        record.state, record.detail = State.WAITING, absence
    elif record.is_changed_at_device:
        record.state, record.detail = State.CHANGED, "at the device, which is left as it is"
    elif not record.is_settled or record.waiting_since_s:
        record.state = State.WAITING
    else:
        record.state = State.CONFIRMED if target.control.call or target.control.confirm else State.SENT
        if steady_s - record.resent_s < _SHOWN_S and was_restarted(record):
            record.detail = _RESTARTED


def _describe_absence(record: TargetRecord) -> str:
    if record.is_offline:
        return "the device is offline"
    return "the device may have restarted, and has not reported its value" if record.unreported_since_s else ""


def _find_problem(target: Target, steady_s: float, monotonic_s: float) -> Problem | None:
    """Return the target's worst problem, if it has any."""
    record, control = target.record, target.control
    if problem := _explain_spellings(target) or _find_absence(target, steady_s) or _explain_withholding(target):
        return problem

    is_overdue = bool(record.waiting_since_s) and steady_s - record.waiting_since_s >= UNCONFIRMED_S
    is_repeating = record.is_settled and bool(control.repeat_s)
    failure = target.round.failure
    is_repeat_failing = is_repeating and failure is not None and monotonic_s - failure.since_s >= UNCONFIRMED_S
    if is_overdue or is_repeat_failing:
        return Problem("unconfirmed", _explain_unconfirmed(target))
    if record.pause:
        warning = ", and the machine may still be running" if record.pause == RESTORED else ""
        return Problem("paused", f"{record.pause}{warning}; choose a value or Auto to continue")
    if record.is_changed_at_device and record.source == Source.ALARM:
        return Problem("changed", f"{_CHANGED}, although an alarm wants {format_value(record.wanted)}")
    if record.is_changed_at_device and record.hand == record.wanted == OFF:
        return Problem(
            "running", "it was switched on at the device, although a person chose Off; choose Off again to stop it"
        )
    return _find_ended_value(target, steady_s)


def _explain_spellings(target: Target) -> Problem | None:
    if len(target.contact.spellings) < 2:
        return None
    names = " and ".join(map(quote_value, target.contact.spellings))
    chosen = quote_value(target.record.topic_name or target.record.device)
    return Problem(
        "two-names", f"{names} are stored as one device, and only {chosen} gets the commands; rename one of them"
    )


def _find_absence(target: Target, steady_s: float) -> Problem | None:
    record = target.record
    is_known_off = record.is_settled and (record.reported if record.is_changed_at_device else record.wanted) == OFF
    if record.offline_since_s and steady_s - record.offline_since_s >= UNCONFIRMED_S and not is_known_off:
        return Problem("offline", "the device has been offline for over two minutes, so its value is unknown")
    if record.unreported_since_s and steady_s - record.unreported_since_s >= _UNREPORTED_S:
        return Problem(
            "unreported", "the device may have restarted, and has reported no value for ten minutes; choose a value"
        )
    return None


def _explain_withholding(target: Target) -> Problem | None:
    if target.withheld is Withheld.RESTARTING:
        return Problem(
            "restarts",
            f"the device has restarted {BOOTS_MAX} times in ten minutes, so it gets its value again only after a "
            "pause; check its power supply",
        )
    if target.withheld is Withheld.STALLED:
        age = format_duration(target.control.expires_s)
        return Problem(
            "not-repeated",
            f"the value is no longer repeated, because the server has been behind with storing readings for {age}",
        )
    return None


def _explain_unconfirmed(target: Target) -> str:
    reason = target.round.failure.reason if target.round.failure else None
    if not reason and target.reports.clock_behind_s:
        age = format_duration(target.reports.clock_behind_s)
        reason = f'its reports are dated {age} before their arrival; set its clock, or `time = ""` in its mapping'
    if not reason and target.control.confirm:
        reason = f"the device does not report that value as its reading {target.control.confirm}"
    is_repeated = target.record.is_settled and not target.record.doubted_s
    text = f"the value was not {'repeated' if is_repeated else 'confirmed'} for two minutes"
    return f"{text}: {reason}" if reason else text


def _find_ended_value(target: Target, steady_s: float) -> Problem | None:
    """Return the problem of a value that no longer applies, although an alarm or a person still expects it."""
    record, control = target.record, target.control
    if target.is_set_spent and record.set_by:
        limit = f"{format_duration(control.set_for_s)}, which is its `set_for`"
        if not 0 < control.set_for_s <= record.set_total_s:
            limit = "as long as its `set_for` allowed before an edit"
        return Problem("set-for", f"alarms have set it for {limit}; choose Auto to let them continue")
    if target.demands.lapsed:
        return Problem("stale", explain_lapse(target.demands.lapsed[0], control.expires_s))
    if record.on_ended_s and steady_s - record.on_ended_s < _SHOWN_S:
        cause = "may have restarted or has a new topic" if record.topic_name else "may have restarted"
        return Problem("on-ended", f"the device {cause}, which ended a person's On; choose On to start it again")
    return None


def list_problems(targets: Iterable[Target], crowded: Collection[str]) -> list[ControlProblem]:
    """Return the problems for the status."""
    too_many = f"matches more than {TARGETS_MAX} devices, and ignores the others; divide it into several controls"
    problems = [ControlProblem(control=name, device="", cause="too-many", text=too_many) for name in sorted(crowded)]
    for target in targets:
        if target.problem is not None:
            cause, text = target.problem
            prefix = "is paused:" if cause == "paused" else "has a problem:"
            name, device = target.key
            problems.append(ControlProblem(control=name, device=device, cause=cause, text=f"{prefix} {text}"[:500]))
    return problems


def list_blocked_controls(names: Iterable[str], table: str) -> list[ControlProblem]:
    """Return a problem for each control, because `table` is not Edgewater's."""
    text = f"does nothing, because another table has the name {table}; run `edgewater lake drop {table}`"
    return [ControlProblem(control=name, device="", cause="foreign-table", text=text) for name in names]


def list_notices(targets: Iterable[Target]) -> Iterator[Notice]:
    """Yield the lasting Offs, and the differences that are no problem, with one notice of each kind for a control."""
    offs, forced, changed, unchecked = (defaultdict[str, list[str]](list) for _ in range(4))
    for target in targets:
        record = target.record
        device = label_device(record.device)
        if record.hand == OFF and not record.is_changed_at_device:
            group = offs if record.wanted == OFF else forced
            group[record.control].append(f"{device} (by {sanitize_field(record.user)})")
        if record.state == State.CHANGED:
            changed[record.control].append(f"{device} (wanted {format_value(record.wanted)})")
        if target.contact.outage is Outage.FUNCTION and target.round.checks.error:
            unchecked[record.control].append(f"{device} ({target.round.checks.error})")

    for name, items in offs.items():
        text = f"control {name} stays off until somebody chooses On or Auto: {_join(items)}"
        yield Notice(level="note", kind="control", name=f"{name} off", text=text[:500])
    for name, items in forced.items():
        yield make_notice(f"{name} forced", f"an alarm forces control {name} on, although it is Off: {_join(items)}")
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
