"""The devices of a snapshot as a dashboard sees them: which ones a selection means, and their names, units and limits.

Dashboards refer to a device by its id, so they follow a change of its name or site in the registry.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import cache, cached_property
from typing import Any

from edgewater.errors import quote_value
from edgewater.protocol.names import label_device
from edgewater_server.console.device_data.stored_devices import list_devices_with_readings
from lake.devices.expectation import is_retired
from lake.devices.reading_settings import (
    CounterRestarts,
    ReadingKind,
    get_counter_restarts,
    get_reading_kind,
    get_reading_setting,
    parse_limit,
)
from lake.devices.registry import ALL_DEVICES, RegistryEntry, get_registry_version, make_metadata_lookup, read_registry
from lake.devices.selector import Selector
from lake.devices.state_colours import get_state_colours
from lake.snapshots.internal_snapshot import InternalSnapshot

from .selection import Selection

LABELS_LISTED_MAX = 200


class Fleet:
    """The devices that have readings or are registered. For a limited viewer, only those that are `visible` exist."""

    def __init__(
        self, seen: set[str], registry: Mapping[str, RegistryEntry], visible: frozenset[str] | None = None
    ) -> None:
        self.visible = visible
        self._devices = set(filter(self._is_visible, seen | registry.keys())) - {ALL_DEVICES}
        self._registry = registry
        self._get_values = cache(make_metadata_lookup(registry))

    def __len__(self) -> int:
        return len(self._devices)

    def _is_visible(self, device: str) -> bool:
        return self.visible is None or device in self.visible

    def select(self, selector: Selector) -> list[str]:
        """Return the selected devices in the order of their labels. Those that it names need not be known."""
        members = selector.select(selector.devices or self._devices, self._get_values)
        return sorted(filter(self._is_visible, members), key=lambda name: self.get_label(name).casefold())

    def count(self, selector: Selector) -> int:
        """Return the number of known devices that are selected."""
        return sum(self.is_selected(selector, device) for device in self._devices)

    def is_selected(self, selector: Selector, device: str) -> bool:
        return self._is_visible(device) and selector.matches(device, self._get_values(device))

    def explain(self, selection: Selection) -> str:
        """Return the reason why a selection, or a device that it names, has no current data, or "" if none is known."""
        selector = selection.to_selector()
        for device in sorted(selector.devices or selector.literal_names):
            if device not in self._devices:
                return f"There is no device {quote_value(device)}. It has not sent readings yet, or it was erased."
            if self.is_retired(device):
                return f"The device {quote_value(self.get_label(device))} is retired."

        if not selection or self.count(selector):
            return ""
        if selection.site:
            return f"No device belongs to the site {quote_value(selection.site)}."
        return f"No device matches {quote_value(selection.devices)}."

    def list_labels(self) -> list[str]:
        """Return a selector for each value of each label, such as `label.kind=pump`, up to LABELS_LISTED_MAX."""
        if self.visible is not None:
            return []  # The labels of a device that several customers see may name them.

        labels = {item for item in self._iterate_registry() if item[0].startswith("label.")}
        counts = Counter(key for key, _ in labels)
        # A label with a value for each device, such as a serial number, must not push out those that form groups.
        ordered = sorted(labels, key=lambda label: (counts[label[0]], label))
        return [str(Selector(conditions=(label,))) for label in ordered[:LABELS_LISTED_MAX]]

    def list_limited_readings(self) -> set[str]:
        """Return the names of the readings that have a limit on some device."""
        return {key.rpartition(".")[0] for key, _ in self._iterate_registry() if key.endswith((".low", ".high"))}

    def list_counters_and_states(self) -> list[str]:
        """Return the names of the readings that have a kind on some device."""
        keys = {key for key, _ in self._iterate_registry() if key.endswith(".kind")}
        return sorted(key.removesuffix(".kind") for key in keys - {"label.kind"})

    def _iterate_registry(self) -> Iterator[tuple[str, str]]:
        if self.visible is None:
            for entry in self._registry.values():
                yield from entry.values.items()
        else:
            for device in self._devices:
                yield from self._get_values(device).items()

    def list_sites(self) -> list[str]:
        return sorted({self._get_values(name).get("site", "") for name in self._devices} - {""})

    def get_label(self, device: str) -> str:
        """Return the device's name in the registry, or else its id. A shared name is followed by the site or the id."""
        if device not in self._registry or not self._is_visible(device):
            return label_device(device)
        return self._namesake_labels.get(device) or label_device(device, self._registry[device].values.get("name"))

    @cached_property
    def _namesake_labels(self) -> dict[str, str]:
        """The labels of devices that share a name. Only visible ones count, so a label reveals no other customer."""
        names = {device: self._registry[device].values.get("name") for device in self._devices & self._registry.keys()}
        name_counts = Counter(filter(None, names.values()))
        namesakes = {
            device: (name, self._get_values(device).get("site"))
            for device, name in names.items()
            if name and name_counts[name] > 1
        }
        site_counts = Counter(namesakes.values())

        labels = {}
        for device, (name, site) in namesakes.items():
            detail = site if site and site_counts[name, site] == 1 else device
            labels[device] = f"{name} ({detail})"
        return labels

    def is_retired(self, device: str) -> bool:
        return is_retired(self._get_values(device))

    def get_position(self, device: str) -> str:
        """Return the registry's `position`, which is free text."""
        return self._get_values(device).get("position", "")

    def get_unit(self, device: str, name: str, stream: str = "") -> str:
        return get_reading_setting(self._get_values(device), stream, name, "unit")

    def get_kind(self, device: str, name: str) -> ReadingKind | None:
        return get_reading_kind(self._get_values(device), "", name)

    def get_restarts(self, device: str, name: str) -> CounterRestarts | None:
        return get_counter_restarts(self._get_values(device), "", name)

    def get_limits(self, device: str, name: str, stream: str = "") -> tuple[float | None, float | None]:
        """Return the low and the high limit of a device's reading, or of its column in `stream`."""
        values = self._get_values(device)
        low = get_reading_setting(values, stream, name, "low")
        high = get_reading_setting(values, stream, name, "high")
        return parse_limit(low), parse_limit(high)

    def describe_reading(self, device: str, name: str, stream: str = "") -> dict[str, Any]:
        """Return the device's label, and the unit and limits of one of its readings or columns."""
        low, high = self.get_limits(device, name, stream)
        unit = self.get_unit(device, name, stream)
        description: dict[str, Any] = {"device": device, "label": self.get_label(device), "name": name}
        description |= {"unit": unit, "low": low, "high": high}

        if not stream and self.get_kind(device, name) == ReadingKind.STATE:
            description["is_state"] = True
        if colours := get_state_colours(self._get_values(device), stream, name):
            description["colors"] = colours
        return description


class FleetReader:
    """Reads the fleet of a snapshot, and the registry only when it has changed. It is thread-safe."""

    def __init__(self) -> None:
        self._cached: tuple[object, Mapping[str, RegistryEntry]] = None, {}

    def read(self, snapshot: InternalSnapshot, visible: frozenset[str] | None = None) -> Fleet:
        version, registry = self._cached
        if version != get_registry_version(snapshot):
            registry = read_registry(snapshot)
            self._cached = get_registry_version(snapshot), registry
        return Fleet(list_devices_with_readings(snapshot), registry, visible)
