"""Keep the targets in step with the settings and the devices, and find the rows that must be stored.

A record follows its actuator through renames (see `renames.py`). If another actuator takes the name of one that was
held back, the record is kept under a name that no control can have.

Limits: a pattern has at most TARGETS_MAX targets. They are the devices that were found first.
"""

import copy
import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import datetime

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater_server.alarms.definition.config_types import DeviceDetails
from edgewater_server.alarms.definition.controls import OFF, Control
from lake.devices.expectation import is_retired
from lake.snapshots.internal_snapshot import InternalSnapshot

from .removals import Removals
from .renames import (
    AMBIGUOUS,
    Actuator,
    Match,
    get_actuator,
    identify_actuator,
    is_held_back,
    is_stopped_at_device,
    match_records,
)
from .returns import note_crash
from .tables import CONTROLS, Declaration, State, TargetRecord, build_control_rows, format_value, load_controls
from .target import ENDED_FORCE, Target
from .wanted import TargetKey

_log = logging.getLogger("edgewater.alarms")

TARGETS_MAX = 1000
_RETURN_S = 3600.0
"""A target that an edit has removed continues as it was if it returns this soon, as in a rename with two saves."""
_NO_ACTUATOR = "none"
"""The address of a record whose state has moved to another name."""


class TargetSet:
    """The targets of one lake. `on_release` gets each one that loses its actuator, with a warning if it was active."""

    def __init__(self, on_release: Callable[[TargetKey, str], None]) -> None:
        self.active: dict[TargetKey, Target] = {}
        self.crowded: set[str] = set()
        """The controls whose pattern matches too many devices."""
        self.removals = Removals()
        self._on_release = on_release
        self._records: dict[TargetKey, TargetRecord] = {}
        self._stored: dict[TargetKey, TargetRecord] = {}
        self._declarations: dict[str, Declaration] = {}
        self._published: dict[str, Declaration] = {}
        self._controls: Mapping[str, Control] = {}
        self._untouched: Collection[str] = ()
        self._actuators: dict[str, Actuator] = {}
        self._patterns: list[Control] = []
        self._devices: set[str] = set()
        self._counts = Counter[str]()

    def load(self, snapshot: InternalSnapshot) -> list[TargetRecord]:
        """Return the stored records, which replace those in memory. Call `set_controls()` next."""
        self._published, records = load_controls(snapshot)
        self._records = {_get_key(record): record for record in records}
        self._stored = {key: copy.copy(record) for key, record in self._records.items()}
        for key, target in list(self.active.items()):
            stored = self._records.get(key)
            if stored == target.record:
                target.record = self._records[key]
            elif stored and stored.state != State.REMOVED and get_actuator(stored) == get_actuator(target.record):
                self.active[key] = target.roll_back(stored)
            else:
                del self.active[key]
        return records

    def set_controls(
        self, controls: Mapping[str, Control], details: DeviceDetails, now_s: float, untouched: Collection[str] = ()
    ) -> None:
        """Switch to these declarations and registry values. What is stored for the `untouched` controls stays."""
        self._untouched = untouched
        self._details = details
        self._edited_s = now_s
        self._controls = controls
        self._actuators = {name: identify_actuator(control) for name, control in controls.items()}
        self._declarations = {name: _declare(control) for name, control in controls.items()}
        self._declarations |= {name: stored for name, stored in self._published.items() if name in untouched}
        self._patterns = [control for control in controls.values() if control.has_pattern]
        self._devices = set()
        self._counts = Counter()
        self.crowded = set()

        named = defaultdict[str, list[str]](list)
        for control in controls.values():
            if not control.has_pattern:
                named[control.device].append(control.name)

        previous, self.active = self.active, {}
        records = self._group_records()
        for device in dict.fromkeys([*records, *named]):
            names = [] if is_retired(details(device)) else [*named[device], *self._list_patterns(device)]
            matches = match_records({name: self._actuators[name] for name in names}, records[device])
            # A device that gains a control may have kept its actuator, and a retired one is left alone.
            has_gained = any(not self._is_unchanged(name, match.record) for name, match in matches.items())
            may_stop = not (has_gained or is_retired(details(device)))
            if not may_stop:
                self.removals.cancel(device)

            # A pattern gets a new target only when the device is found, unless this edit pauses it.
            for name in matches.keys() - named[device]:
                if not (self._is_current(matches[name].record) or matches[name].rivals):
                    del matches[name]
            self._apply_matches(device, matches, records[device], previous, may_stop=may_stop)

        self.removals.cancel_shared(self.active)
        self.removals.remember(controls, untouched)

    def add_devices(self, devices: Iterable[str]) -> None:
        """Give these devices the controls whose pattern they match."""
        if not self._patterns:
            return
        new_devices = set(devices) - self._devices
        if not new_devices:
            return

        self._devices |= new_devices
        records = self._group_records()
        for device in sorted(new_devices):
            names = [name for name in self._list_patterns(device) if TargetKey(name, device) not in self.active]
            if not names or is_retired(self._details(device)):
                continue

            # The device's other controls take part, so that their records are not given away.
            taken = [record.control for record in records[device] if TargetKey(record.control, device) in self.active]
            matches = match_records({name: self._actuators[name] for name in (*taken, *names)}, records[device])
            removed = [record for record in records[device] if record.state == State.REMOVED]
            self._apply_matches(device, {name: matches[name] for name in names}, removed, {}, may_stop=False)
        self.removals.cancel_shared(self.active)

    def _is_unchanged(self, name: str, record: TargetRecord | None) -> bool:
        """Return True if `record` is active and has the actuator of the control `name`, under any name."""
        return record is not None and record.state != State.REMOVED and get_actuator(record) == self._actuators[name]

    def _is_current(self, record: TargetRecord | None) -> bool:
        """Return True if there is a record, and it is not removed, or may still return as it was."""
        if record is None:
            return False
        return record.state != State.REMOVED or self._edited_s - record.removed_s < _RETURN_S

    def _list_patterns(self, device: str) -> list[str]:
        return [control.name for control in self._patterns if control.matches(device)]

    def _group_records(self) -> defaultdict[str, list[TargetRecord]]:
        by_device = defaultdict[str, list[TargetRecord]](list)
        for record in self._records.values():
            if record.control not in self._untouched:
                by_device[record.device].append(record)
        return by_device

    def _apply_matches(
        self,
        device: str,
        matches: Mapping[str, Match],
        records: Collection[TargetRecord],
        previous: Mapping[TargetKey, Target],
        *,
        may_stop: bool,
    ) -> None:
        """Start the targets of `matches`, and release those of the device's `records` that none of them continues.

        With `may_stop`, a released actuator gets off if that was its default.
        """
        self.crowded |= {name for name in matches if self._counts[name] >= TARGETS_MAX}
        matches = {name: match for name, match in matches.items() if self._counts[name] < TARGETS_MAX}
        # A request from a page that showed another actuator under the name must not fit.
        next_revision = max((record.revision + 1 for record in records), default=0)

        for record in records:
            record.has_caused_pause |= any(record is rival for match in matches.values() for rival in match.rivals)

        new_names = {match.record.control: name for name, match in matches.items() if match.record}
        for record in records:
            new_name = new_names.get(record.control)
            if new_name is not None and get_actuator(record) == self._actuators[new_name]:
                if new_name != record.control or record.state == State.REMOVED:
                    self._vacate(record)
                continue

            if record.state != State.REMOVED and not (new_name and record.address == self._actuators[new_name].address):
                event = self._describe_release(record, has_new_address=new_name is not None)
                if may_stop and (control := self.removals.find_control(record)):
                    self._release_with_off(record, control, event)
                else:
                    self._release(record, event)
            if record.control in matches:
                self._set_aside(record, next_revision)

        for name, match in matches.items():
            key = TargetKey(name, device)
            target = self._continue_target(key, match.record, previous, next_revision)
            if match.rivals and not (target.record.hand == OFF or target.record.pause):
                target.pause(AMBIGUOUS)
            self._records[key] = target.record
            self.active[key] = target
            self._counts[name] += 1

        for name, match in matches.items():
            self._drop_rivals(self._actuators[name], match.rivals)

    def _drop_rivals(self, actuator: Actuator, rivals: Iterable[TargetRecord]) -> None:
        """Forget the removed records of an actuator that is paused for them, or they would cause another pause."""
        for rival in rivals:
            is_kept = rival.state == State.REMOVED and self._records[_get_key(rival)] is rival
            if is_kept and get_actuator(rival) == actuator:
                self._vacate(rival)

    def _continue_target(
        self, key: TargetKey, record: TargetRecord | None, previous: Mapping[TargetKey, Target], next_revision: int
    ) -> Target:
        """Return the target of `key`, with as much of `record` as applies to its actuator."""
        name, device = key
        control, actuator = self._controls[name], self._actuators[name]
        if record is None:
            target = Target(control, TargetRecord(control=name, device=device, revision=next_revision))
        elif record.state != State.REMOVED and record.address == actuator.address:
            target = previous.get(TargetKey(record.control, device)) or Target(control, record)
        else:
            is_whole = self._is_current(record) and get_actuator(record) == actuator and not record.pause
            target = Target(control, copy.copy(record) if is_whole else _reduce_after_edit(record, self._edited_s))
            target.record.state = State.IDLE
            target.record.removed_s = 0.0
            target.record.revision = next_revision
            target.record.is_used |= target.is_set_spent  # Only the default can stop what alarms have started.

        if target.record.control != name:
            _log.info("control %s of %s continues as %s", target.record.control, device, name)
            target.record.control = name
            target.record.revision = next_revision
        target.record.has_caused_pause = False
        _apply_declaration(target, control, actuator, self._edited_s)
        return target

    def _describe_release(self, record: TargetRecord, *, has_new_address: bool) -> str:
        name, device = record.control, record.device
        if has_new_address:
            return f"control {name} of {device} has a new target"
        if is_retired(self._details(device)):
            return f"{device} was retired, and has lost its control {name}"
        return f"control {name} no longer includes {device}"

    def _release(self, record: TargetRecord, event: str) -> None:
        """Leave an actuator as it is, and keep its record for a return."""
        warning = ""
        if record.wanted is not None:
            warning = f"{event}; the former actuator stays as it is, and was last wanted {format_value(record.wanted)}"
            _log.warning("%s", warning)

        removed = _reduce(record, self._edited_s)
        if not (removed.pause or is_retired(self._details(record.device))):
            removed = replace(record, state=State.REMOVED, revision=removed.revision, removed_s=self._edited_s)
        self._records[_get_key(record)] = removed
        self._on_release(_get_key(record), warning)

    def _release_with_off(self, record: TargetRecord, control: Control, event: str) -> None:
        """Send an actuator off, and keep only those parts of its record that stay true, or that hold it back."""
        _log.info("%s; the former actuator is to get off, which was its default", event)
        self.removals.add(control, record, self._edited_s)

        removed = replace(_reduce(record, self._edited_s), is_used=True, set_by=record.set_by)
        if is_stopped_at_device(record):
            removed = replace(record, state=State.REMOVED, revision=removed.revision)
        removed.removed_s = self._edited_s
        self._records[_get_key(record)] = removed

        wanted = format_value(record.wanted)
        self._on_release(
            _get_key(record), f"{event}; the former actuator has not got off, and was last wanted {wanted}"
        )

    def _vacate(self, record: TargetRecord) -> None:
        """Leave nothing under the name of a record whose state goes on elsewhere."""
        name, device = key = _get_key(record)
        self._records[key] = TargetRecord(
            control=name, device=device, revision=record.revision + 1, state=State.REMOVED, address=_NO_ACTUATOR
        )
        self._on_release(key, "")

    def _set_aside(self, record: TargetRecord, revision: int) -> None:
        """Keep what holds back an actuator whose name now belongs to another one."""
        kept = _reduce_after_edit(record, self._edited_s)
        kept.control, kept.revision = f"~{record.address}{record.message}", revision
        if record.message and is_held_back(kept):
            self._records[_get_key(kept)] = kept

    def forget_device(self, device: str) -> None:
        """Drop the records of a device that was erased, so that they are not written again."""
        self.removals.cancel(device)
        for key in [key for key in self._records if key.device == device]:
            del self._records[key]
            self._stored.pop(key, None)
            self.active.pop(key, None)
            self._on_release(key, "")

    def take_changes(self, changed_at: datetime) -> dict[str, pa.Table]:
        """Return the rows that differ from the stored ones, by table."""
        changed = {key: record for key, record in self._records.items() if record != self._stored.get(key)}
        declarations: dict[str, Declaration | None] = {}
        if self._declarations != self._published:
            names = sorted(self._declarations.keys() | self._published.keys())
            declarations = {name: self._declarations.get(name) for name in names}
        if not (changed or declarations):
            return {}

        self._stored |= {key: copy.copy(record) for key, record in changed.items()}
        self._published = self._declarations
        return {CONTROLS: build_control_rows(changed.values(), changed_at, declarations)}


def _declare(control: Control) -> Declaration:
    return Declaration(
        name=control.name,
        device=control.device,
        range=control.range,
        users=control.users,
        default=control.default,
        confirm=control.confirm,
        topic=control.mqtt,
    )


def _reduce(record: TargetRecord, now_s: float) -> TargetRecord:
    """Return a removed record that is like a new one, but keeps a pause, an Off and the time that `set_for` counts."""
    kept = TargetRecord(control=record.control, device=record.device, revision=record.revision + 1, state=State.REMOVED)
    kept.address, kept.message = get_actuator(record)
    kept.set_total_s = record.measure_set_s(now_s)
    kept.is_spent = record.is_spent
    kept.has_caused_pause = record.has_caused_pause
    kept.pause = ENDED_FORCE if record.forced_by else record.pause
    if record.hand == OFF and not kept.pause:
        kept.hand, kept.user = OFF, record.user
    return kept


def _reduce_after_edit(record: TargetRecord, now_s: float) -> TargetRecord:
    """Like `_reduce()`, but a stop at the device becomes a pause, since a new target would undo it."""
    kept = _reduce(record, now_s)
    if is_stopped_at_device(record) and not kept.pause:
        kept.pause = AMBIGUOUS
    return kept


def _get_key(record: TargetRecord) -> TargetKey:
    return TargetKey(record.control, record.device)


def _apply_declaration(target: Target, control: Control, actuator: Actuator, now_s: float) -> None:
    record = target.record
    target.control = control
    if record.hand is not None:
        try:
            control.parse_value(record.hand)
        except RejectError:
            target.end_manual_value()  # The range has changed.

    record.address = actuator.address
    if record.message != actuator.message:
        record.message = actuator.message
        _apply_new_messages(target, now_s)


def _apply_new_messages(target: Target, now_s: float) -> None:
    """Have the wanted value sent again, unless that would start a machine that is held back."""
    record = target.record
    if record.is_changed_at_device:
        return

    record.reported = record.reported_at = None
    if target.wants_persons_on:
        note_crash(target, now_s)  # Nothing tells whether this actuator has the On, so it is held in the same way.
    elif not record.is_owed and target.withheld is None:  # Otherwise the command that waits has the new messages.
        target.clear_confirmation(now_s)
