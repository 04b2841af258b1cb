"""Choose the device that a full tracker forgets, so that one sender's new names cost no other mapping its devices.

The mapping that has caused most of the latest evictions gives up a device: one that it has seen only once if it has
any, and else the one that it has seen longest ago. A flood (see `device_floods.py`) goes before both.

The keys of a mapping with `watch = false`, such as the ids of orders, may be new in every record. They replace at most
REPLACEMENTS_PER_S devices a second. More would only push each other out before any of them could be seen again.

Limits: a message costs one lookup. A device that was loaded from a previous process belongs to no mapping until it
sends again.
"""

from collections import Counter, OrderedDict, defaultdict, deque

from .device_floods import DeviceFloods
from .tracked_device import TrackedDevice

REPLACEMENTS_PER_S = 1000
_NEW_NAMES_COMPARED = 64


class EvictionOrder:
    """The devices of each mapping, from least to most recently seen."""

    def __init__(self, floods: DeviceFloods) -> None:
        self._floods = floods
        self._by_mapping = defaultdict[str, OrderedDict[str, None]](OrderedDict)
        self._new_name_mappings = deque[str](maxlen=_NEW_NAMES_COMPARED)
        self._replacements: dict[str, tuple[int, int]] = {}
        """For each unwatched mapping, the latest second in which it has replaced devices, and their number."""

    def grant_replacements(self, mapping: str, wanted: int, time_us: int) -> int:
        """Return how many of an unwatched mapping's `wanted` new names may replace a device now, and count them."""
        second = time_us // 1_000_000
        counted_second, count = self._replacements.get(mapping, (second, 0))
        if counted_second != second:
            count = 0
        granted = min(wanted, REPLACEMENTS_PER_S - count)
        self._replacements[mapping] = second, count + granted
        return granted

    def note_message(self, device: TrackedDevice, mapping: str) -> None:
        if device.mapping == mapping:
            self._by_mapping[mapping].move_to_end(device.name)
        else:
            self.discard(device)
            device.mapping = device.last_mapping = mapping
            self._by_mapping[mapping][device.name] = None

    def discard(self, device: TrackedDevice) -> None:
        if device.mapping:
            del self._by_mapping[device.mapping][device.name]
            device.mapping = ""

    def choose(self, newcomer_mapping: str) -> str | None:
        """Return the name of the device to forget, or None if no mapping that makes new names has any."""
        if newcomer_mapping:
            self._new_name_mappings.append(newcomer_mapping)
        if name := self._floods.find_oldest():
            return name

        for mapping, _ in Counter(self._new_name_mappings).most_common():
            if name := self._floods.find_oldest_of(mapping) or next(iter(self._by_mapping[mapping]), None):
                return name
        return None
