"""Find the ids of the devices that a limited viewer may see.

Guarantees: each call uses the registry of the lake's latest snapshot. Retired devices stay visible with their history.
"""

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

from lake.devices.selector import Selector

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


class _Matcher(NamedTuple):
    """Selects among the devices of one `version` of the fleet."""

    version: object
    select: Callable[[Selector], frozenset[str]]


class VisibleDevices:
    """Matches a selector again only when the registry or the set of devices has changed. It is thread-safe."""

    def __init__(self, get_snapshot: Callable[[], InternalSnapshot]) -> None:
        self._get_snapshot = get_snapshot
        self._matcher: _Matcher | None = None

    def select(self, limit: Selector) -> frozenset[str]:
        """Return the devices that match `limit`, among those that are registered or have stored rows."""
        snapshot = self._get_snapshot()
        from lake.devices.registry import ALL_DEVICES, get_registry_version, make_metadata_lookup, read_registry

        stored = list_stored_devices(snapshot)
        version = (get_registry_version(snapshot), stored)
        matcher = self._matcher
        if matcher is None or matcher.version != version:
            registry = read_registry(snapshot)
            devices = (stored | registry.keys()) - {"", ALL_DEVICES}
            get_values = make_metadata_lookup(registry)
            matcher = _Matcher(version, cache(lambda selector: frozenset(selector.select(devices, get_values))))
            self._matcher = matcher
        return matcher.select(limit)


def list_stored_devices(snapshot: InternalSnapshot) -> set[str]:
    """Return the devices that have history."""
    from edgewater_server.alarms.evaluation.value_sources import is_stream
    from edgewater_server.console.device_data.stored_devices import list_devices_with_readings

    devices = list_devices_with_readings(snapshot)
    for table in snapshot.tables:
        if is_stream(snapshot, table):
            devices.update(snapshot.distinct_values(table, "device"))
    return devices
