"""Read from the mappings' lists of devices what the lake's rows do not say.

A mapping does not count a retained message as a sign of life, so its list tells whether a reading came from its device.
It also has what last wills and availability messages have said.

Limits: the last availability is kept of each device that was asked for, for the times when no list can be read.
"""

from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from edgewater.protocol.time_units import us_to_datetime
from edgewater.status.decoding import DEVICES_SUFFIX
from edgewater.status.ingest import DeviceEntry, DevicesStatus, MappingStatus
from edgewater_server.status.observation import CLUSTER_DEVICES
from edgewater_server.status.presence_lists import ServiceDevices, read_service_devices
from edgewater_server.status.reader import observe_services
from stream_jobs.presence.availability import JITTER_S, find_announced_state

_SEEN_BEFORE_S = 1.5
"""A message waits in the mapping's batch, by default for half a second, before the log dates its arrival."""
_LISTED_AFTER_S = 5.0
"""A mapping's list has a sign of life this long after the message has arrived."""


class Availability(NamedTuple):
    """Whether a device is online, and since when it has been so without a break. The times are wall times."""

    is_online: bool
    since: datetime
    returned_at: datetime | None
    """When its latest `online` arrived that was not a retained message. A quick reboot has no last will before it."""
    has_outage: bool = False
    """Whether its mapping cannot hear it now, so that the other fields may be outdated."""
    is_cached: bool = False
    """Whether a gateway may repeat its old values."""
    has_will: bool = True
    """False if only its bridge says whether it is online."""


class LiveDevices:
    """Reads the lists of the stack in `directory` at the first question after each `forget()`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lists: list[ServiceDevices] | None = None
        self._mapped_until_s: float | None = None
        self._deaf_mappings: set[str] = set()
        self._is_mapping_down = False
        self._known: dict[str, Availability] = {}

    def forget(self) -> None:
        self._lists = None

    def was_heard(self, device: str, measured_s: float, arrived_s: float) -> bool | None:
        """Return whether `device` was heard at or after a reading's time, or None if it is too early to tell."""
        entries = self._find_entries(device)
        if self._mapped_until_s is None:
            return True

        for entry in entries:
            is_recent = (entry.get("seen_at") or 0.0) >= min(measured_s, arrived_s) - _SEEN_BEFORE_S
            if not entry.get("indirect") and (is_recent or not entry.get("mapping")):
                return True
        if self._mapped_until_s < arrived_s + _LISTED_AFTER_S:
            return None
        return not entries  # No mapping knows a device whose readings a job writes.

    def was_retained(self, device: str, arrived_s: float) -> bool:
        """Return True if a reading arrived together with the device's latest retained values."""
        for entry in self._find_entries(device):
            retained_s = entry.get("retained_at", 0.0)
            # After a restart of the broker, the device may connect right after the mapping.
            has_returned = retained_s < entry.get("returned_at", 0.0) <= arrived_s
            if -JITTER_S <= arrived_s - retained_s <= _SEEN_BEFORE_S and not has_returned:
                return True
        return False

    def find_availability(self, device: str) -> Availability | None:
        """Return None for a device that has no last will or availability messages, and no bridge that has."""
        entries = self._find_entries(device)
        known = self._known.get(device)
        if not entries and self._is_mapping_down:
            return known and known._replace(has_outage=True)

        availability = _judge_entries(entries, known)
        if availability is None:
            self._known.pop(device, None)
            return None
        self._known[device] = availability
        return availability._replace(has_outage=self.has_outage(device))

    def list_topic_names(self, device: str) -> list[str]:
        """Return the device's spellings in topics, with the newest first, unless they have all been its id."""
        heard = [item for entry in self._find_entries(device) for item in entry.get("topic_names", {}).items()]
        heard.sort(key=lambda item: -item[1])
        return [*dict(heard)]

    def has_outage(self, device: str) -> bool:
        """Return True if the mapping that hears `device` cannot hear its devices now."""
        entries = self._find_entries(device)
        if not entries:
            return self._is_mapping_down and device in self._known
        return any(entry.get("mapping") in self._deaf_mappings for entry in entries)

    def is_unheard(self, device: str) -> bool:
        """Like `has_outage()`, but also if `device` has not been listed since the start, and some mapping is away."""
        return self.has_outage(device) if self._find_entries(device) else self._is_mapping_down

    def _find_entries(self, device: str) -> list[DeviceEntry]:
        if self._lists is None:
            self._lists = self._read_lists()
        return [listed.entries[device] for listed in self._lists if device in listed.entries]

    def _read_lists(self) -> list[ServiceDevices]:
        stack = observe_services(self._directory)
        running = stack.select_alive(MappingStatus)
        mapped = {CLUSTER_DEVICES, *(name + DEVICES_SUFFIX for name in running)}
        lists = {name: read_service_devices(stack, name) for name in stack.select_alive(DevicesStatus)}
        times_s = [listed.complete_at_s or 0.0 for name, listed in lists.items() if name in mapped]
        self._mapped_until_s = min(times_s, default=None)

        services = stack.select(MappingStatus)
        declared = {entry["mapping"] for service in services.values() for entry in service.mappings}
        entries = [entry for service in running.values() for entry in service.mappings]
        owned = [entry for entry in entries if entry.get("role", "owner") == "owner"]
        self._deaf_mappings = declared - {entry["mapping"] for entry in owned if not entry.get("outage")}
        self._is_mapping_down = bool(services) and (bool(self._deaf_mappings) or not all(times_s or [0.0]))
        return [*lists.values()]


def _judge_entries(entries: list[DeviceEntry], known: Availability | None) -> Availability | None:
    """Return the availability that a device's entries show. Times that `known` has already stay exactly the same."""
    state = find_announced_state(entries)
    if state is None:
        return None

    announced = state.announcement
    since = us_to_datetime(announced.since_us)
    if state.is_will_outdated:
        is_noted = known is not None and known.is_online and known.since > since
        since = known.since if known and is_noted else datetime.fromtimestamp(state.seen_s, UTC)

    returned_at = us_to_datetime(announced.returned_us) if announced.returned_us else None
    if known is not None:
        since = known.since if _is_same_time(since, known.since) else since
        returned_at = known.returned_at if _is_same_time(returned_at, known.returned_at) else returned_at
    return Availability(state.is_online, since, returned_at, is_cached=announced.is_cached, has_will=state.has_will)


def _is_same_time(first: datetime | None, second: datetime | None) -> bool:
    return first is not None and second is not None and abs((first - second).total_seconds()) < JITTER_S
