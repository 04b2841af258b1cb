"""The one rule that gives a target its wanted value. This module is pure."""

from dataclasses import dataclass, field
from typing import NamedTuple

from .tables import Source, TargetRecord, Value


class TargetKey(NamedTuple):
    """The names of a control and of a device that has it."""

    control: str
    device: str


class Demand(NamedTuple):
    """The value that the alarm of `rule` for `device` asks for."""

    value: Value
    rule: str
    device: str
    reading: str = ""
    """For a lapsed `set`, the reading that is too old. It is empty if any reading of the device would do."""
    behind_s: float = 0.0
    """For a lapsed `set` whose readings still arrive, how old they are on arrival."""
    is_stale: bool = False
    """Whether a `force` lacks a fresh reading, so that it may never end."""
    has_differing_rules: bool = False
    """Whether a `set` has lapsed because this host's rules for the control are not the first host's."""


@dataclass(slots=True)
class Demands:
    """What alarms ask of one target, in the order of their rules. `lapsed` are the `set`s without a fresh reading."""

    forces: list[Demand] = field(default_factory=list)
    sets: list[Demand] = field(default_factory=list)
    lapsed: list[Demand] = field(default_factory=list)


class Wanted(NamedTuple):
    """A wanted value and where it comes from. With None, the actuator is left as it is."""

    value: Value | None
    source: Source
    rule: str = ""
    rule_device: str = ""


_NOTHING = Wanted(None, Source.NONE)


def find_wanted(record: TargetRecord, demands: Demands, default: Value | None) -> Wanted:
    """Return the first value that applies. A person's value that has ended must be gone from `record`."""
    if demands.forces:
        return _follow(demands.forces[0], Source.FORCE)
    if record.pause:
        return _NOTHING
    if record.hand is not None:
        return Wanted(record.hand, Source.USER)
    if demands.sets:
        return _follow(demands.sets[0], Source.ALARM)
    if not record.is_used:
        return _NOTHING  # A new control must not stop a running machine.
    return _NOTHING if default is None else Wanted(default, Source.DEFAULT)


def _follow(demand: Demand, source: Source) -> Wanted:
    return Wanted(demand.value, source, demand.rule, demand.device)
