"""The devices of a snapshot as a dashboard sees them: which ones a selection means, and their names, units and limits.

Dashboards refer to a device by its id, so they follow a change of its name or site in the registry.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from edgewater.errors import quote_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.devices.expectation import is_retired
from lake.devices.registry import ALL_DEVICES, RegistryEntry, get_registry_version, make_metadata_lookup, read_registry
from lake.internal_snapshot import InternalSnapshot
from lake.tables.schema import STORED_HOURS

__all__ = ["Fleet", "FleetReader"]


class Fleet:
    """The devices that have readings or are registered."""

    def __init__(self, seen: set[str], registry: Mapping[str, RegistryEntry]) -> None:
        self._devices = (seen | registry.keys()) - {ALL_DEVICES}
        self._registry = registry
        self._get_values = make_metadata_lookup(registry)

    def select(self, device: str, site: str = "") -> list[str]:
        """Return `device` if it is set, or else the devices of `site` or all devices, in the order of their labels."""
        if device:
            return [device]
        members = [name for name in self._devices if not site or self._get_values(name).get("site") == site]
        return sorted(members, key=lambda name: (self.get_label(name).casefold(), name))

    def explain(self, device: str, site: str = "") -> str:
        """Return the reason why a selection has no current data, or "" if none is known."""
        if device and device not in self._devices:
            return f"There is no device {quote_value(device)}. It has not sent readings yet, or it was erased."
        if device and self.is_retired(device):
            return f"The device {quote_value(self.get_label(device))} is retired."
        return f"No device belongs to the site {quote_value(site)}." if site and site not in self.list_sites() else ""

    def list_sites(self) -> list[str]:
        return sorted({self._get_values(name).get("site", "") for name in self._devices} - {""})

    def get_label(self, device: str) -> str:
        """Return the device's name in the registry, or else its id."""
        return self._registry[device].values.get("name", device) if device in self._registry else device

    def is_retired(self, device: str) -> bool:
        return is_retired(self._get_values(device))

    def describe_reading(self, device: str, name: str) -> dict[str, Any]:
        """Return the device's label, and the unit and limits of one of its readings."""
        values = self._get_values(device)
        limits = {key: _parse_limit(values.get(f"{name}.{key}", "")) for key in ("low", "high")}
        unit = values.get(f"{name}.unit", "")
        return {"device": device, "label": self.get_label(device), "name": name, "unit": unit, **limits}


def _parse_limit(text: str) -> float | None:
    try:
        limit = float(text)
    except ValueError:  # It is not set, or a user's own transaction has written something else than a number.
        return None
    return limit if math.isfinite(limit) else None


class FleetReader:
    """Reads the fleet of a snapshot, and the registry only when it has changed. It is thread-safe."""

    def __init__(self) -> None:
        self._cached: tuple[object, Mapping[str, RegistryEntry]] = None, {}

    def read(self, snapshot: InternalSnapshot) -> Fleet:
        version, registry = self._cached
        if version != get_registry_version(snapshot):
            registry = read_registry(snapshot)
            self._cached = get_registry_version(snapshot), registry
        # The hours also have the devices whose readings have expired.
        tables = [table for table in (READINGS, READINGS_TEXT, STORED_HOURS) if table in snapshot.tables]
        return Fleet({device for table in tables for device in snapshot.distinct_values(table, "device")}, registry)
