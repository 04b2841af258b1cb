"""Tell whether a mapped reading came from its device, or from a message that the broker had retained.

The lake's rows do not say which. But a mapping does not count a retained message as a sign of life, so its list of
devices does.
"""

from __future__ import annotations

from pathlib import Path

from edgewater.status.decoding import DEVICES_SUFFIX
from edgewater.status.ingest import DevicesStatus, MappingStatus
from edgewater_server.status.observation import CLUSTER_DEVICES
from edgewater_server.status.presence_lists import ServiceDevices, read_service_devices
from edgewater_server.status.reader import observe_services

__all__ = ["LiveDevices"]

_SEEN_BEFORE_S = 1.5
"""A message waits in the mapping's batch, by default for half a second, before the log dates its arrival."""
_LISTED_AFTER_S = 5.0
"""A mapping's list has a sign of life this long after the message has arrived."""


class LiveDevices:
    """Reads the lists of the stack in `directory` at the first question after each `forget()`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lists: list[ServiceDevices] | None = None
        self._mapped_until_s: float | None = None

    def forget(self) -> None:
        self._lists = None

    def was_heard(self, device: str, measured_s: float, arrived_s: float) -> bool | None:
        """Return whether `device` was heard at or after a reading's time, or None if it is too early to tell."""
        if self._lists is None:
            self._lists = self._read_lists()
        if self._mapped_until_s is None:
            return True

        entries = [listed.entries[device] for listed in self._lists if device in listed.entries]
        for entry in entries:
            is_recent = (entry.get("seen_at") or 0.0) >= min(measured_s, arrived_s) - _SEEN_BEFORE_S
            if not entry.get("indirect") and (is_recent or not entry.get("mapping")):
                return True
        if self._mapped_until_s < arrived_s + _LISTED_AFTER_S:
            return None
        return not entries  # No mapping knows a device whose readings a job writes.

    def _read_lists(self) -> list[ServiceDevices]:
        stack = observe_services(self._directory)
        mapped = {CLUSTER_DEVICES, *(name + DEVICES_SUFFIX for name in stack.select_alive(MappingStatus))}
        lists = {name: read_service_devices(stack, name) for name in stack.select_alive(DevicesStatus)}
        times_s = [listed.complete_at_s or 0.0 for name, listed in lists.items() if name in mapped]
        self._mapped_until_s = min(times_s, default=None)
        return [*lists.values()]
