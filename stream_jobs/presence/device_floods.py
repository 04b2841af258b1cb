"""Notice a mapping that makes a new device for each message, for example from a message id.

A device counts from its first transmission until its second. So the warning about a real fleet ends when that reports
again, and any warning ends FLOOD_AGE_MAX_US after the flood.

Limits: a message costs at most one lookup. The pattern is chosen from the newest _SAMPLE_NAMES names.
"""

import itertools
import shlex
from collections import OrderedDict
from collections.abc import Mapping

from edgewater.status.notices import Notice
from edgewater.text.name_patterns import FLOOD_AGE_MAX_US, FLOOD_NAMES_MIN, advise_narrowing, suggest_patterns

from .tracked_device import BURST_US, TrackedDevice

_SAMPLE_NAMES = 1000
_ADVICE_INTERVAL_US = 60_000_000
"""Choosing a pattern visits all devices, so the choice is kept for this long."""


class DeviceFloods:
    """The devices that each mapping has seen only once. Such a device has the mapping's name in `new_in`."""

    def __init__(self) -> None:
        self._by_mapping: dict[str, OrderedDict[str, int]] = {}
        """For each mapping, when it first saw each device, oldest first."""
        self._advice: dict[str, tuple[int, str]] = {}

    def add(self, device: TrackedDevice, mapping: str, *, is_oldest: bool = False) -> None:
        device.new_in = mapping
        if mapping not in self._by_mapping:
            self._by_mapping[mapping] = OrderedDict()
        self._by_mapping[mapping][device.name] = device.seen_us
        if is_oldest:
            self._by_mapping[mapping].move_to_end(device.name, last=False)

    def note_message(self, device: TrackedDevice) -> None:
        """Stop counting a device that has `new_in`, unless the message belongs to its first transmission."""
        if abs(device.seen_us - self._by_mapping[device.new_in][device.name]) >= BURST_US:
            self.discard(device)

    def discard(self, device: TrackedDevice) -> None:
        if device.new_in:
            del self._by_mapping[device.new_in][device.name]
            device.new_in = ""

    def find_oldest(self) -> str | None:
        """Return the oldest name of the largest flood, or None if there is no flood."""
        largest = max(self._by_mapping.values(), key=len, default=())
        return next(iter(largest)) if len(largest) >= FLOOD_NAMES_MIN else None

    def find_oldest_of(self, mapping: str) -> str | None:
        """Return the oldest name that `mapping` has seen only once, if there is one."""
        return next(iter(self._by_mapping.get(mapping, ())), None)

    def list_warnings(self, all_devices: Mapping[str, TrackedDevice], now_us: int) -> list[Notice]:
        warnings: list[Notice] = []
        for mapping, devices in self._by_mapping.items():
            while devices and (oldest := all_devices[next(iter(devices))]).seen_us < now_us - FLOOD_AGE_MAX_US:
                self.discard(oldest)
            # The keys of business events, such as orders, are often used only once.
            if len(devices) < FLOOD_NAMES_MIN or all_devices[next(reversed(devices))].unwatched:
                self._advice.pop(mapping, None)
                continue

            if mapping not in self._advice or abs(now_us - self._advice[mapping][0]) >= _ADVICE_INTERVAL_US:
                self._advice[mapping] = now_us, _advise_cleanup(devices, all_devices)
            text = (
                f"mapping {mapping} has made {len(devices):,} device names that were each used only once, such as "
                f"{next(reversed(devices))}. If they are real devices, this ends when they send again. Otherwise "
                f"correct the sender or the mapping's `device`, and run: {self._advice[mapping][1]}"
            )
            warnings.append({"level": "warning", "kind": "device names of mapping", "name": mapping, "text": text})
        return warnings


def _advise_cleanup(flood: OrderedDict[str, int], all_devices: Mapping[str, TrackedDevice]) -> str:
    sample = [*itertools.islice(reversed(flood), _SAMPLE_NAMES // 2), *itertools.islice(flood, _SAMPLE_NAMES // 2)]
    patterns, also_matched = suggest_patterns(sample, all_devices.keys() - flood.keys())

    command = shlex.join(["edgewater", "devices", "delete-readings", *patterns])
    return advise_narrowing(command, also_matched)
