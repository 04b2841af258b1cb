"""Refuse a change that would show one customer's history to another. A customer is a limited viewer.

A viewer sees the whole history of a device, so the checks come before a change of the registry or of a selector.

Limits: transactions on the registry's tables are not checked, nor are commands on a host without the users file.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import get_gateway
from edgewater_server.console.users import read_users
from edgewater_server.status.reader import open_stack_lake
from lake.devices.registry import (
    ALL_DEVICES,
    RegistryEntry,
    apply_changes,
    make_metadata_lookup,
    read_registry,
    read_used_keys,
)
from lake.devices.selector import ALL, Selector, is_condition_key, parse_selector
from lake.stores.location import locate_lake

from .visible_devices import list_stored_devices

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_NAMES_SHOWN = 5
_UNKNOWN = "it is unknown which limited viewers this affects: {}"

_Changes = Mapping[str, Mapping[str, str]]
_Viewers = Mapping[str, frozenset[str]]
"""The limited viewers who see each device."""


class SharedHistoryError(RejectError):
    """A change needs consent. `reason` says who would see what, without the advice for the command line."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"{reason}. Nothing was changed. If the hardware goes to another customer, give it a new id. "
            "If its history may be shared, add --share-history"
        )
        self.reason = reason


@dataclass(frozen=True, slots=True)
class _Assignment:
    """Each device's registry values and limited viewers, before or after a change."""

    values: Mapping[str, Mapping[str, str]]
    viewers: _Viewers


def check_registry_change(
    directory: Path, snapshot: InternalSnapshot, changes: _Changes, *, share_history: bool
) -> list[str]:
    """Return the warnings about `changes` (device -> key -> value), which `snapshot` must not have yet.

    Raise SharedHistoryError if they assign a device with stored rows anew, unless `share_history` is set.
    """
    changed_keys = {key for values in changes.values() for key in values if is_condition_key(key)}
    if not changed_keys:
        return []

    try:
        limits = _read_limits(directory)
    except StopError as error:
        if share_history:
            return [_UNKNOWN.format(error)]
        raise SharedHistoryError(_UNKNOWN.format(error)) from None
    if not any(changed_keys.intersection(limit.registry_keys) for limit in limits.values()):
        return []

    registry = read_registry(snapshot)
    stored = list_stored_devices(snapshot)
    devices = {*stored, *registry, *changes} - {"", ALL_DEVICES}
    if ALL_DEVICES not in changes:
        families = {get_gateway(device) or device for device in changes}
        devices = {device for device in devices if (get_gateway(device) or device) in families}

    after = _assign_devices(limits, apply_changes(registry, changes), devices)
    if not share_history:
        before = _assign_devices(limits, registry, devices & stored)
        _refuse_new_viewers(_find_later_viewers(limits, before, after, read_used_keys(snapshot)))
    return [*_describe_shared_gateways(after.viewers)]


def check_limit_change(directory: Path, name: str, devices: str) -> None:
    """Raise SharedHistoryError if the selector `devices` would show the limited viewer `name` further stored rows.

    Earlier selectors are not stored, so any device that the viewer gains may have been another customer's.
    """
    old_limit = _read_limits(directory).get(name)
    new_limit = parse_selector([devices])
    if old_limit is None or new_limit in (ALL, old_limit):
        return
    if not (directory / "run").is_dir() and locate_lake(directory) is None:
        return  # The stack has never run, so there are no rows.

    try:
        with open_stack_lake(directory) as lake:
            snapshot = lake.snapshot()
            stored = list_stored_devices(snapshot) - {""}
            get_values = make_metadata_lookup(read_registry(snapshot))
    except StopError as error:
        raise SharedHistoryError(f"it is unknown which devices {name} would gain: {error}") from None

    gained = {*new_limit.select(stored, get_values)} - {*old_limit.select(stored, get_values)}
    _refuse_new_viewers(dict.fromkeys(gained, frozenset([name])))


def describe_replacement(directory: Path, snapshot: InternalSnapshot, device: str) -> list[str]:
    """Return a warning if limited viewers will see what new hardware sends as `device` or its children."""
    try:
        limits = _read_limits(directory)
    except StopError as error:
        return [_UNKNOWN.format(error)]
    if not limits:
        return []

    family = [name for name in list_stored_devices(snapshot) if device in (name, get_gateway(name))]
    by_device = _assign_devices(limits, read_registry(snapshot), family).viewers
    viewers = {viewer for names in by_device.values() for viewer in names}
    if not viewers:
        return []

    warning = (
        f"the new hardware continues the history of {device}, which {_format_names(viewers)} can see. "
        "If it is for another customer, give it a new id instead"
    )
    return [warning]


def _read_limits(directory: Path) -> dict[str, Selector]:
    return {name: user.limit for name, user in read_users(directory).items() if user.limit is not None}


def _assign_devices(
    limits: Mapping[str, Selector], registry: Mapping[str, RegistryEntry], devices: Iterable[str]
) -> _Assignment:
    get_values = make_metadata_lookup(registry)
    values = {device: get_values(device) for device in devices}

    # Most selectors need an exact value or name, so a device is compared with only a few of them.
    by_condition = defaultdict[tuple[str, str], list[str]](list)
    others = []
    for name, limit in limits.items():
        conditions = [("device", device) for device in limit.devices] or [*limit.conditions[:1]]
        for condition in conditions:
            by_condition[condition].append(name)
        if not conditions:
            others.append(name)

    viewers = {}
    for device, own_values in values.items():
        candidates = [*others]
        for condition in (("device", device), *own_values.items()):
            candidates += by_condition.get(condition, ())
        viewers[device] = frozenset(name for name in candidates if limits[name].matches(device, own_values))
    return _Assignment(values, viewers)


def _find_later_viewers(
    limits: Mapping[str, Selector], before: _Assignment, after: _Assignment, used_keys: Mapping[str, set[str]]
) -> _Viewers:
    """Return the viewers who gain each device of `before`, unless that is the device's first assignment."""
    tested_keys = {key for limit in limits.values() for key in limit.registry_keys}
    later_viewers = {}
    for device, old_viewers in before.viewers.items():
        gained = after.viewers[device] - old_viewers
        if old_viewers <= after.viewers[device]:
            # Nobody loses the device, but an earlier value shows that it may have been in stock between two customers.
            old_values, new_values = before.values[device], after.values[device]
            sources = (device, get_gateway(device), ALL_DEVICES)
            earlier_keys = {key for source in sources for key in used_keys.get(source, ())}
            changed_again = {key for key in earlier_keys if old_values.get(key) != new_values.get(key)}
            cleared_keys = earlier_keys - old_values.keys()
            if old_viewers or cleared_keys.isdisjoint(tested_keys):
                gained = frozenset(name for name in gained if changed_again.intersection(limits[name].registry_keys))
        if gained:
            later_viewers[device] = gained
    return later_viewers


def _refuse_new_viewers(new_viewers: _Viewers) -> None:
    """Raise SharedHistoryError if there are any."""
    devices_by_viewers = defaultdict[frozenset[str], list[str]](list)
    for device, viewers in sorted(new_viewers.items()):
        devices_by_viewers[viewers].append(device)

    reasons = [
        f"{_format_names(viewers)} would see all earlier readings and alarms of {_format_names(devices)}"
        for viewers, devices in devices_by_viewers.items()
    ]
    if reasons:
        more = f"; and {len(reasons) - _NAMES_SHOWN:,} more such cases" if len(reasons) > _NAMES_SHOWN else ""
        raise SharedHistoryError("; ".join(reasons[:_NAMES_SHOWN]) + more)


def _describe_shared_gateways(viewers: _Viewers) -> Iterator[str]:
    outsiders = defaultdict[str, set[str]](set)
    for device, own_viewers in viewers.items():
        gateway = get_gateway(device)
        if own_viewers and (others := viewers.get(gateway, frozenset()) - own_viewers):
            outsiders[gateway] |= others

    for gateway, names in sorted(outsiders.items()):
        yield (
            f"{_format_names(names)} can see the gateway {gateway}, which also serves other customers. New children "
            "inherit its site and labels, and its alarms name its site, so give it those of no customer"
        )


def _format_names(names: Iterable[str]) -> str:
    ordered = sorted(names)
    more = f" and {len(ordered) - _NAMES_SHOWN:,} more" if len(ordered) > _NAMES_SHOWN else ""
    return ", ".join(ordered[:_NAMES_SHOWN]) + more
