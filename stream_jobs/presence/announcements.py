"""What the last wills and availability messages of a mapped device have said. No I/O."""

import msgspec

from edgewater.status.ingest import DeviceEntry


class Announcement(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A device has been online or offline since `since_us`."""

    is_online: bool
    since_us: int
    returned_us: int = 0
    """When the latest `online` arrived that was not a retained message, or 0."""
    is_cached: bool = False
    """Whether a gateway may repeat the values of the offline device, so that only `online` shows that it is back."""

    def shift(self, offset_us: int) -> Announcement:
        returned_us = self.returned_us + offset_us if self.returned_us else 0
        return Announcement(self.is_online, self.since_us + offset_us, returned_us, self.is_cached)

    def follow(self, earlier: Announcement | None) -> Announcement:
        """Return this announcement, with the latest return that either knows."""
        if earlier is None or earlier.returned_us <= self.returned_us:
            return self
        return msgspec.structs.replace(self, returned_us=earlier.returned_us)

    def add_to_entry(self, entry: DeviceEntry) -> None:
        entry["online_at" if self.is_online else "offline_at"] = self.since_us / 1e6
        if self.returned_us:
            entry["returned_at"] = self.returned_us / 1e6
        if self.is_cached:
            entry["cached"] = True


def parse_announcement(entry: DeviceEntry) -> Announcement | None:
    since_s = entry.get("online_at", entry.get("offline_at"))
    if since_s is None:
        return None
    returned_us = round(entry.get("returned_at", 0) * 1e6)
    return Announcement("online_at" in entry, round(since_s * 1e6), returned_us, entry.get("cached") is True)


def follow_announcement(
    known: Announcement | None, announced: Announcement | None, *, retained: bool
) -> Announcement | None:
    """Return what is known after a message. None is an empty one, which clears the topic."""
    if announced is None:
        return None
    if retained and known is not None and known.is_online == announced.is_online:
        return known
    return announced.follow(known)


def combine_announcements(first: Announcement | None, second: Announcement | None) -> Announcement | None:
    """Return what two processes know together."""
    if first is None or second is None:
        return first or second

    earlier, later = sorted((first, second), key=lambda announcement: announcement.since_us)
    is_retained_online = later.is_online and later.returned_us < later.since_us
    return earlier if earlier.is_online and is_retained_online else later.follow(earlier)
