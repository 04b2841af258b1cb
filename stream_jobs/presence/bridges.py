"""Follow the gateways, such as Zigbee2MQTT, that have one last will for all devices under their base topic. No I/O.

Each device carries its bridge's state, so that the state reaches other processes and hosts with the list of devices.
"""

import msgspec

from edgewater.status.ingest import DeviceEntry

from .announcements import Announcement, follow_announcement

_BRIDGES_MAX = 1024


class BridgeLink(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One of a device's topics, and what the bridge of that topic has announced."""

    topic: str
    state: Announcement | None = None

    def is_under(self, base_topic: str) -> bool:
        return self.topic.startswith(f"{base_topic}/")

    def follow(self, announced: Announcement | None, *, retained: bool) -> BridgeLink:
        return BridgeLink(self.topic, follow_announcement(self.state, announced, retained=retained))

    def shift(self, offset_us: int) -> BridgeLink:
        return BridgeLink(self.topic, self.state and self.state.shift(offset_us))

    def add_to_entry(self, entry: DeviceEntry) -> None:
        entry["bridged_topic"] = self.topic
        if self.state is not None:
            entry["bridge_online_at" if self.state.is_online else "bridge_offline_at"] = self.state.since_us / 1e6
            if self.state.returned_us:
                entry["bridge_returned_at"] = self.state.returned_us / 1e6


def parse_bridge_link(entry: DeviceEntry) -> BridgeLink | None:
    if "bridged_topic" not in entry:
        return None
    since_s = entry.get("bridge_online_at", entry.get("bridge_offline_at"))
    if since_s is None:
        return BridgeLink(entry["bridged_topic"])

    returned_us = round(entry.get("bridge_returned_at", 0) * 1e6)
    state = Announcement("bridge_online_at" in entry, round(since_s * 1e6), returned_us)
    return BridgeLink(entry["bridged_topic"], state)


class BridgeStates:
    """What each bridge has last said to this process, for the devices that it lists only afterwards."""

    def __init__(self) -> None:
        self._states: dict[str, Announcement] = {}

    def record(self, base_topic: str, announced: Announcement | None) -> None:
        self._states.pop(base_topic, None)
        if announced is not None:
            self._states[base_topic] = announced
        if len(self._states) > _BRIDGES_MAX:
            del self._states[next(iter(self._states))]

    def update_link(self, link: BridgeLink) -> BridgeLink:
        """Return the link with its bridge's present state, if that is known."""
        base_topic = link.topic
        while base_topic := base_topic.rpartition("/")[0]:
            if base_topic in self._states:
                return link.follow(self._states[base_topic], retained=True)
        return link
