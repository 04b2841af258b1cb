"""Decide from a device's entries in the mappings' lists whether it is online. No I/O."""

from collections.abc import Sequence
from typing import NamedTuple

from edgewater.status.ingest import DeviceEntry

from .announcements import Announcement, combine_announcements, parse_announcement
from .bridges import parse_bridge_link

JITTER_S = 1.0
"""The times in another host's list vary a little with the estimated offset of its clock."""


class AnnouncedState(NamedTuple):
    """What a device and its bridge have announced together, and when the device was last heard."""

    announcement: Announcement
    seen_s: float
    has_will: bool
    """False if only its bridge says whether it is online."""

    @property
    def is_will_outdated(self) -> bool:
        """Whether the device sends no `online`, or has moved to another broker before its will was due."""
        announced = self.announcement
        is_heard_since = self.seen_s > announced.since_us / 1e6 + JITTER_S
        return not announced.is_online and not announced.is_cached and is_heard_since

    @property
    def is_online(self) -> bool:
        return self.announcement.is_online or self.is_will_outdated


def find_announced_state(entries: Sequence[DeviceEntry]) -> AnnouncedState | None:
    """Return None for a device that has no last will or availability messages, and no bridge that has."""
    own: Announcement | None = None
    bridge: Announcement | None = None
    for entry in entries:
        link = parse_bridge_link(entry)
        own = combine_announcements(own, parse_announcement(entry))
        bridge = combine_announcements(bridge, link.state if link else None)

    if bridge is not None:
        seen_s = _find_last_sighting(entries)
        return AnnouncedState(_add_bridge_state(own, bridge, seen_s), seen_s, has_will=own is not None)
    return None if own is None else AnnouncedState(own, _find_last_sighting(entries), has_will=True)


def _find_last_sighting(entries: Sequence[DeviceEntry]) -> float:
    return max((entry.get("seen_at", 0.0) for entry in entries if not entry.get("indirect")), default=0.0)


def _add_bridge_state(own: Announcement | None, bridge: Announcement, seen_s: float) -> Announcement:
    """A device is online only while its bridge is, and returns with it. A later message refutes the bridge's will."""
    is_bridge_online = bridge.is_online or seen_s > bridge.since_us / 1e6 + JITTER_S
    if own is not None and not own.is_online and is_bridge_online:
        return own.follow(bridge)

    since_us = max(bridge.since_us, own.since_us) if own and is_bridge_online else bridge.since_us
    return Announcement(is_bridge_online, since_us, bridge.returned_us, is_cached=True).follow(own)
