"""Collect which devices a mapping has heard, and pass that on to the presence tracker. No I/O."""

import operator
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from stream_jobs.ingest.mappings.decoding.decoded_items import UniformItems
from stream_jobs.presence.announcements import Announcement
from stream_jobs.presence.tracker import PresenceTracker

LAST_SEEN_FIELD = "last_seen"
_DEVICES_MAX = 131_072


class AvailabilityMessage(NamedTuple):
    """A last will or an availability message. `is_online` is None for an empty one, which clears its topic."""

    device: str
    is_online: bool | None
    retained: bool
    is_cached: bool
    """Whether its sender repeats the values of offline devices."""


@dataclass(slots=True)
class DeviceActivity:
    """The number of new rows of each device, and by how much its latest timestamp was ahead of the time of receipt."""

    rows: Counter[str] = field(default_factory=Counter)
    indirect_rows: Counter[str] = field(default_factory=Counter)
    """The rows that are no sign of life. They are not included in `rows`."""
    clock_offsets_us: dict[str, int] = field(default_factory=dict)
    first_last_seen_us: dict[str, int] = field(default_factory=dict)
    """The `last_seen` of the devices for which the mapping knows no earlier one, as after a restart."""
    availability_us: dict[AvailabilityMessage, int] = field(default_factory=dict)
    """The latest time of receipt of each such message, in the order of those times."""
    retained_us: dict[str, int] = field(default_factory=dict)
    """The time of receipt of each device's latest retained values."""
    topic_names: list[tuple[str, str]] = field(default_factory=list)
    """Devices, each with its spelling in a topic. They are repeated only now and then."""
    bridged_topics: dict[str, str] = field(default_factory=dict)
    """A topic of each device that a bridge publishes. It is repeated only now and then."""
    bridge_states_us: dict[AvailabilityMessage, int] = field(default_factory=dict)
    """Like `availability_us`, with a bridge's base topic in the place of the device."""
    mapping: str = ""
    """The name of the mapping that has decoded the rows."""

    def add_uniform(self, items: UniformItems, received_us: Sequence[int], last_seen: LastSeenTimes | None) -> None:
        """Add items that are signs of life, unless their `last_seen` is unchanged."""
        rows = items.rows_per_item
        live_devices = items.devices
        offsets_us = zip(items.devices, map(operator.sub, items.times_us, received_us, strict=True), strict=True)
        if last_seen is None and not items.untimed:
            self.clock_offsets_us.update(offsets_us)
        elif len(items.untimed) < len(items.devices):
            live_devices = []
            untimed = {*items.untimed}
            for index, (device, offset_us) in enumerate(offsets_us):
                if index in untimed:
                    live_devices.append(device)
                elif last_seen is None or last_seen.update(device, items.times_us[index], self):
                    live_devices.append(device)
                    self.clock_offsets_us[device] = offset_us
                else:
                    self.indirect_rows[device] += rows

        if rows == 1:
            self.rows.update(live_devices)
        else:
            for device, count in Counter(live_devices).items():
                self.rows[device] = self.rows.get(device, 0) + count * rows

    def add_availability(self, message: AvailabilityMessage, received_us: int) -> None:
        self.add_known_availability(message, received_us)
        if message.is_online:
            self.indirect_rows[message.device] += 0  # The device is listed even if `fields` drops this reading.

    def add_known_availability(self, message: AvailabilityMessage, received_us: int) -> None:
        """Add a message that counts only if its device is listed already."""
        self.availability_us.pop(message, None)
        self.availability_us[message] = received_us

    def add_bridge_state(self, message: AvailabilityMessage, received_us: int) -> None:
        self.bridge_states_us.pop(message, None)
        self.bridge_states_us[message] = received_us

    def record_in(self, tracker: PresenceTracker, time_us: int) -> None:
        repeated = {
            device for device, at_us in self.first_last_seen_us.items() if tracker.was_seen_after(device, at_us)
        }
        names = tracker.select_names(self.rows, time_us, self.mapping)
        for device in names:
            rows = self.rows[device]
            if device in repeated:
                tracker.record_indirect_rows(device, time_us, rows, self.mapping)
            else:
                tracker.record_batch(device, time_us, rows, 0, self.mapping)

        for device, rows in self.indirect_rows.items():
            tracker.record_indirect_rows(device, time_us, rows, self.mapping)
        for device in names:
            if device in self.clock_offsets_us and device not in repeated:
                tracker.record_clock(device, time_us, self.clock_offsets_us[device])

        for device, received_us in self.retained_us.items():
            tracker.record_retained(device, received_us)
        for message, received_us in self.availability_us.items():
            announced = _make_announcement(message, received_us, time_us)
            tracker.record_availability(message.device, announced, retained=message.retained)

        for device, name in self.topic_names:
            tracker.record_topic_name(device, name, time_us)
        for device, topic in self.bridged_topics.items():
            tracker.record_bridged_topic(device, topic)
        for message, received_us in self.bridge_states_us.items():
            announced = _make_announcement(message, received_us, time_us)
            tracker.record_bridge_state(message.device, announced, retained=message.retained)


def _make_announcement(message: AvailabilityMessage, received_us: int, now_us: int) -> Announcement | None:
    if message.is_online is None:
        return None
    if message.is_online:
        returned_us = 0 if message.retained else received_us
        return Announcement(is_online=True, since_us=received_us, returned_us=returned_us, is_cached=message.is_cached)
    # Signs of life are dated when they are recorded. Those that came before a will must not seem to follow it.
    return Announcement(is_online=False, since_us=now_us, is_cached=message.is_cached and not message.retained)


class LastSeenTimes:
    """Each device's latest `last_seen`, which stays the same when Zigbee2MQTT repeats a cached state."""

    def __init__(self) -> None:
        self._times_us: dict[str, int] = {}

    def update(self, device: str, last_seen_us: int, activity: DeviceActivity) -> bool:
        """Return False if the time is unchanged. A device's first time is left for `activity` to judge."""
        previous_us = self._times_us.get(device)
        if previous_us == last_seen_us:
            return False

        if previous_us is None:
            activity.first_last_seen_us[device] = last_seen_us
            if len(self._times_us) >= _DEVICES_MAX:
                self._times_us.clear()
        else:
            activity.first_last_seen_us.pop(device, None)
        self._times_us[device] = last_seen_us
        return True
