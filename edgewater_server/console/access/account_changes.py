"""Refuse a selector that would show one customer's history to another, and mark the devices that an account loses."""

from pathlib import Path

from edgewater.errors import EdgewaterError
from edgewater_server.console.users import read_limits
from edgewater_server.status.reader import open_stack_lake
from lake.devices.customer_marks import plan_marks
from lake.devices.registry import make_metadata_lookup, read_registry
from lake.devices.selector import ALL, parse_selector
from lake.stores.location import locate_lake

from .former_customers import (
    Limits,
    SharedHistoryError,
    find_marked_devices,
    list_devices_with_rows,
    refuse_new_viewers,
    store_marks,
)


def check_limit_change(directory: Path, name: str, devices: str) -> None:
    """Raise SharedHistoryError if the selector `devices` needs consent for the user `name`, who may be new.

    A new limited viewer may not gain a marked device, unless a colleague has the same selector. An existing one may
    gain no device with rows, because a mistyped selector can also match those that another customer still has.
    """
    limits = read_limits(directory)
    old_limit = limits.get(name)
    new_limit = parse_selector([devices])
    is_colleague = old_limit is None and new_limit in limits.values()
    if is_colleague or new_limit in (ALL, old_limit) or not _has_lake(directory):
        return

    try:
        with open_stack_lake(directory) as lake:
            snapshot = lake.snapshot()
            protected = list_devices_with_rows(snapshot)
            if old_limit is None:
                protected &= find_marked_devices(snapshot, limits)
            get_values = make_metadata_lookup(read_registry(snapshot))
    except (EdgewaterError, OSError) as error:
        raise SharedHistoryError(f"it is unknown which devices {name} would gain: {error}") from None

    gained = set(new_limit.select(protected, get_values))
    if old_limit is not None:
        gained.difference_update(old_limit.select(gained, get_values))
    refuse_new_viewers(dict.fromkeys(gained, frozenset([name])))


def record_limit_change(directory: Path, earlier_limits: Limits) -> list[str]:
    """Mark the devices that viewers have lost since the users file had `earlier_limits`, and return the warnings.

    It runs after the change, so that a lake that cannot be reached does not keep an account open.
    """
    limits = read_limits(directory)
    if not _has_lake(directory):
        return []

    try:
        with open_stack_lake(directory) as lake:
            snapshot = lake.snapshot()
            store_marks(lake, plan_marks(snapshot, find_marked_devices(snapshot, limits, earlier_limits), limits))
    except (EdgewaterError, OSError) as error:
        warning = (
            "the lake could not record this change, so it may not be refused if this viewer's former devices go to "
            f"another customer; give them new ids: {error}"
        )
        return [warning]
    return []


def _has_lake(directory: Path) -> bool:
    """Return False if the stack has never run, so that there are no rows."""
    return (directory / "run").is_dir() or locate_lake(directory) is not None
