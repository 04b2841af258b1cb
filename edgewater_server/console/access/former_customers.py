"""Find the devices that have had a customer, and refuse to show them to another. A customer is a limited viewer.

The users file and the lake cannot change in one transaction. The lake therefore also records the viewers' selectors,
and each check first marks what they have lost since, for example by an edit of the file.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater.protocol.names import get_gateway
from lake.devices.customer_marks import NO_MARKS, MarksUpdate, read_marked_devices, read_recorded_limits
from lake.devices.registry import ALL_DEVICES, make_metadata_lookup, read_registry, read_used_keys
from lake.devices.selector import Selector
from lake.tables.own_tables import OWN_TABLES

from .visible_devices import list_stored_devices

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

_NAMES_SHOWN = 5

type Limits = Mapping[str, Selector]
"""The selector of each limited viewer."""
type Viewers = Mapping[str, frozenset[str]]
"""The limited viewers who see each device."""


class SharedHistoryError(RejectError):
    """A change needs consent. `reason` says who would see what, without the advice for the command line."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"{reason}. Nothing was changed. If the hardware goes to another customer, give it a new id. "
            "If its history may be shared, add --share-history"
        )
        self.reason = reason


def list_devices_with_rows(snapshot: InternalSnapshot) -> set[str]:
    """Return the devices that have history. That of a rental, for example, is only in the results of a job."""
    devices = list_stored_devices(snapshot)
    for table in set(snapshot.tables) - OWN_TABLES:
        for column in snapshot.stored_columns(table):
            if column.name.lower() == "device" and column.type == "string":
                devices.update(snapshot.distinct_values(table, column.name))
    return devices - {""}


def find_marked_devices(snapshot: InternalSnapshot, limits: Limits, earlier_limits: Limits | None = None) -> set[str]:
    """Return the devices that have had a customer, including those whose marks are not stored yet.

    `limits` are today's selectors. A command that has just changed the users file also gives the `earlier_limits`.
    """
    marked = read_marked_devices(snapshot)
    recorded = read_recorded_limits(snapshot)
    if recorded is None:
        marked |= _find_devices_in_stock(snapshot, limits if earlier_limits is None else earlier_limits)

    earlier = {*(recorded or {}).items(), *(earlier_limits or {}).items()}
    replaced = [(limit, limits.get(name)) for name, limit in earlier if limits.get(name) != limit]
    if not replaced:
        return marked

    stored = list_devices_with_rows(snapshot)
    get_values = make_metadata_lookup(read_registry(snapshot))
    for old_limit, new_limit in replaced:
        seen = old_limit.select(stored, get_values)
        still_seen = [] if new_limit is None else new_limit.select(seen, get_values)
        marked |= set(seen).difference(still_seen)
    return marked


def _find_devices_in_stock(snapshot: InternalSnapshot, limits: Limits) -> set[str]:
    """Return the devices that may have lost a customer under release 0.10, which stored no marks.

    They have rows, nobody sees them, and they have had a key that a selector tests.
    """
    tested_keys = {key for limit in limits.values() for key in limit.registry_keys}
    if not tested_keys:
        return set()

    assigned = {name for name, keys in read_used_keys(snapshot).items() if not keys.isdisjoint(tested_keys)}
    stored = list_devices_with_rows(snapshot)
    candidates = [device for device in stored if not assigned.isdisjoint((device, get_gateway(device), ALL_DEVICES))]

    get_values = make_metadata_lookup(read_registry(snapshot))
    viewers = find_viewers(limits, {device: get_values(device) for device in candidates})
    return {device for device in candidates if not viewers[device]}


def find_viewers(limits: Limits, values_by_device: Mapping[str, Mapping[str, str]]) -> Viewers:
    """Return the viewers of each device, given its registry values."""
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
    for device, values in values_by_device.items():
        candidates = [*others]
        for condition in (("device", device), *values.items()):
            candidates += by_condition.get(condition, ())
        viewers[device] = frozenset(name for name in candidates if limits[name].matches(device, values))
    return viewers


def store_marks(lake: Commits, marks: MarksUpdate) -> None:
    """Store `marks` in a transaction of their own."""
    from lake.user_transactions.commit import publish_all

    if marks != NO_MARKS:
        lake.write(marks.build_tables(datetime.now(UTC)), marks.links)
        publish_all(lake)  # If another process leads, the marks are not visible yet.


def refuse_new_viewers(new_viewers: Viewers) -> None:
    """Raise SharedHistoryError if a device has any."""
    devices_by_viewers = defaultdict[frozenset[str], list[str]](list)
    for device, viewers in sorted(new_viewers.items()):
        if viewers:
            devices_by_viewers[viewers].append(device)

    reasons = [
        f"{format_names(viewers)} would see all earlier readings and alarms of {format_names(devices)}"
        for viewers, devices in devices_by_viewers.items()
    ]
    if reasons:
        more = f"; and {len(reasons) - _NAMES_SHOWN:,} more such cases" if len(reasons) > _NAMES_SHOWN else ""
        raise SharedHistoryError("; ".join(reasons[:_NAMES_SHOWN]) + more)


def format_names(names: Iterable[str]) -> str:
    """Return the first few names, and the number of the others."""
    ordered = sorted(names)
    more = f" and {len(ordered) - _NAMES_SHOWN:,} more" if len(ordered) > _NAMES_SHOWN else ""
    return ", ".join(ordered[:_NAMES_SHOWN]) + more
