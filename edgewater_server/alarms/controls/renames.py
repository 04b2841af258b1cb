"""Find the stored record of each control of one device, although names may have changed. This module is pure.

A control's state belongs to its actuator, which the digests `address` and `message` identify. The name counts only
where they do not decide.
"""

import hashlib
from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from edgewater_server.alarms.definition.controls import OFF, ON, Control

from .tables import State, TargetRecord

AMBIGUOUS = "after an edit, it may be an actuator that was switched off, paused or past its `set_for`"


class Actuator(NamedTuple):
    """The digests that tell the actuators of a device apart. Two relays may share an address."""

    address: str
    message: str


class Match(NamedTuple):
    """The record that a control continues, and the others that may be its actuator's and were held back."""

    record: TargetRecord | None
    rivals: tuple[TargetRecord, ...] = ()


def identify_actuator(control: Control) -> Actuator:
    """Return the digests of a control. They are stored, so what they cover must not change."""
    address = _digest(control.call, control.mqtt, control.server.rpartition("@")[2])
    return Actuator(address, _digest(control.on, control.off, control.send, control.confirm))


def _digest(*settings: object) -> str:
    return hashlib.sha256(repr(settings).encode()).hexdigest()[:16]


def get_actuator(record: TargetRecord) -> Actuator:
    return Actuator(record.address, record.message)


def is_held_back(record: TargetRecord) -> bool:
    """Return True if no `set` may start the record's machine."""
    return record.hand == OFF or bool(record.pause) or record.is_spent or is_stopped_at_device(record)


def is_stopped_at_device(record: TargetRecord) -> bool:
    return record.is_changed_at_device and record.wanted == ON


def match_records(actuators: Mapping[str, Actuator], records: Collection[TargetRecord]) -> dict[str, Match]:
    """Match controls, given by name, with all records of their device. No record is given to two controls."""
    present = {record.control: record for record in records if record.state != State.REMOVED}
    removed = {record.control: record for record in records if record.state == State.REMOVED}

    certain = _take_same_actuators(actuators, present)
    found = dict(certain)
    found |= {name: present.pop(name) for name in actuators if name not in found and name in present}
    found |= _take_same_actuators({name: actuators[name] for name in actuators if name not in found}, removed)
    found |= {name: removed.pop(name) for name in actuators if name not in found and name in removed}

    # These may have been renamed and edited at once.
    strays = [*present.values(), *removed.values()]
    strays += [record for name, record in found.items() if record.address != actuators[name].address]

    matches = {}
    for name, actuator in actuators.items():
        own = found.get(name)
        rivals = [] if name in certain else [record for record in records if get_actuator(record) == actuator]
        if own is None or own.address != actuator.address:
            rivals += [record for record in strays if not record.has_caused_pause]
        matches[name] = Match(own, tuple(record for record in rivals if record is not own and is_held_back(record)))
    return matches


def _take_same_actuators(
    actuators: Mapping[str, Actuator], records: dict[str, TargetRecord]
) -> dict[str, TargetRecord]:
    """Remove and return the records with a control's digests, if they also have its name or match one to one."""
    taken = {}
    for name, actuator in actuators.items():
        if name in records and get_actuator(records[name]) == actuator:
            taken[name] = records.pop(name)

    control_counts = Counter(actuator for name, actuator in actuators.items() if name not in taken)
    record_counts = Counter(get_actuator(record) for record in records.values())
    former_names = {get_actuator(record): name for name, record in records.items()}
    for name, actuator in actuators.items():
        if name not in taken and control_counts[actuator] == record_counts[actuator] == 1:
            taken[name] = records.pop(former_names[actuator])
    return taken
