"""Refuse a change of the registry that would show one customer's history to another, and mark the lost devices.

A limited viewer sees the whole history of a device, so the check comes before the change.

Limits: users' own transactions on the registry's tables are not checked.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import get_gateway
from edgewater_server.console.users import LIMITED_FILE, read_limits
from lake.devices.customer_marks import NO_MARKS, MarksUpdate, plan_marks, read_recorded_limits
from lake.devices.registry import ALL_DEVICES, RegistryEntry, apply_changes, make_metadata_lookup, read_registry
from lake.devices.selector import is_condition_key

from .former_customers import (
    Limits,
    SharedHistoryError,
    Viewers,
    find_marked_devices,
    find_viewers,
    format_names,
    list_devices_with_rows,
    refuse_new_viewers,
)

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_UNKNOWN = "it is unknown which limited viewers this affects: {}"

_Changes = Mapping[str, Mapping[str, str]]


@dataclass(frozen=True, slots=True)
class CheckedChange:
    """The `marks` that must be stored with a change of the registry, and the warnings about it."""

    marks: MarksUpdate = NO_MARKS
    warnings: list[str] = field(default_factory=list)


def check_registry_change(
    directory: Path, snapshot: InternalSnapshot, changes: _Changes, *, share_history: bool, erased: str | None = None
) -> CheckedChange:
    """Check `changes` (device -> key -> value), which `snapshot` must not have yet.

    Raise SharedHistoryError if a viewer would gain a device that has had a customer, unless `share_history` is set.
    A device that is about to be `erased` has no history to protect.
    """
    changed_keys = {key for values in changes.values() for key in values if is_condition_key(key)}
    if not changed_keys:
        return CheckedChange()

    # A further host has no users file, so the selectors that the lake has recorded take its place.
    recorded = read_recorded_limits(snapshot)
    limits = recorded or {}
    warnings = []
    try:
        if (directory / LIMITED_FILE).exists():
            limits = read_limits(directory)
    except StopError as error:
        if not share_history:
            raise SharedHistoryError(_UNKNOWN.format(error)) from None
        warnings.append(_UNKNOWN.format(error))
    if not limits and not recorded:
        return CheckedChange(warnings=warnings)

    marked = find_marked_devices(snapshot, limits)
    if any(changed_keys.intersection(limit.registry_keys) for limit in limits.values()):
        before, after = _compare_viewers(snapshot, limits, changes)
        before = {device: viewers for device, viewers in before.items() if device != erased}
        marked |= {device for device, viewers in before.items() if viewers - after[device]}
        if not share_history:
            refuse_new_viewers({device: after[device] - before[device] for device in marked & before.keys()})
        warnings += _describe_shared_gateways(after)
    return CheckedChange(plan_marks(snapshot, marked, limits), warnings)


def check_erasure(directory: Path, snapshot: InternalSnapshot, gateway: str) -> MarksUpdate:
    """Return the marks to store before a device is erased. Its children keep their rows, but lose what they inherit.

    Raise RejectError if the values for all devices would then give a child to another customer.
    """
    entry = read_registry(snapshot, gateway).get(gateway)
    if entry is None or not any(get_gateway(device) == gateway for device in list_devices_with_rows(snapshot)):
        return NO_MARKS

    changes = {gateway: dict.fromkeys(entry.values, "")}
    try:
        return check_registry_change(directory, snapshot, changes, share_history=False, erased=gateway).marks
    except SharedHistoryError as error:
        raise RejectError(
            f"without the site and labels of {gateway}, {error.reason}. Nothing was erased. "
            "Clear or change them first, with `edgewater devices set`"
        ) from None


def describe_replacement(directory: Path, snapshot: InternalSnapshot, device: str) -> list[str]:
    """Return a warning if limited viewers will see what new hardware sends as `device` or its children."""
    try:
        limits = read_limits(directory)
    except StopError as error:
        return [_UNKNOWN.format(error)]
    if not limits:
        return []

    family = [name for name in list_devices_with_rows(snapshot) if device in (name, get_gateway(name))]
    by_device = _assign_devices(limits, read_registry(snapshot), family)
    viewers = {viewer for names in by_device.values() for viewer in names}
    if not viewers:
        return []

    warning = (
        f"the new hardware continues the history of {device}, which {format_names(viewers)} can see. "
        "If it is for another customer, give it a new id instead"
    )
    return [warning]


def _compare_viewers(snapshot: InternalSnapshot, limits: Limits, changes: _Changes) -> tuple[Viewers, Viewers]:
    """Return the viewers of the affected devices before and after `changes`. The former omit devices without rows."""
    registry = read_registry(snapshot)
    stored = list_devices_with_rows(snapshot)
    devices = {*stored, *registry, *changes} - {"", ALL_DEVICES}
    if ALL_DEVICES not in changes:
        families = {get_gateway(device) or device for device in changes}
        devices = {device for device in devices if (get_gateway(device) or device) in families}

    before = _assign_devices(limits, registry, devices & stored)
    return before, _assign_devices(limits, apply_changes(registry, changes), devices)


def _assign_devices(limits: Limits, registry: Mapping[str, RegistryEntry], devices: Iterable[str]) -> Viewers:
    get_values = make_metadata_lookup(registry)
    return find_viewers(limits, {device: get_values(device) for device in devices})


def _describe_shared_gateways(viewers: Viewers) -> Iterator[str]:
    outsiders = defaultdict[str, set[str]](set)
    for device, own_viewers in viewers.items():
        gateway = get_gateway(device)
        if own_viewers and (others := viewers.get(gateway, frozenset()) - own_viewers):
            outsiders[gateway] |= others

    for gateway, names in sorted(outsiders.items()):
        yield (
            f"{format_names(names)} can see the gateway {gateway}, which also serves other customers. New children "
            "inherit its site and labels, and its alarms name its site, so give it those of no customer"
        )
