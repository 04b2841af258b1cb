"""Choose the owners of device names that the group's members tell each other, so that all use the same names.

Limits: each change makes the group rebalance, so there is at most one in INTERVAL_S. Kafka keeps a group's state in one
record, so only SHARED_MAX owners are told: first those of the names that two senders want, and then the oldest.
"""

from collections import Counter
from collections.abc import Iterable

from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwner, DeviceOwners

SHARED_MAX = 500
INTERVAL_S = 10.0


def select_shared(owners: Iterable[DeviceOwner]) -> tuple[DeviceOwner, ...]:
    distinct = set(owners)
    senders = {owner.sender for owner in distinct}
    wanted = Counter((sender.preset, sender.short_name) for sender in senders)
    ranked = sorted(distinct, key=lambda owner: (wanted[owner.preset, owner.short_name] == 1, owner.seniority))
    return tuple(ranked[:SHARED_MAX])


class SharedOwners:
    """The owners that one service offers."""

    def __init__(self, owners: DeviceOwners) -> None:
        self._owners = owners
        self._version = owners.version
        self._due_s = 0.0
        self.offered = select_shared(owners.list_owners())

    def update(self, now_s: float) -> None:
        if self._owners.version != self._version and now_s >= self._due_s:
            self._version = self._owners.version
            self._due_s = now_s + INTERVAL_S
            self.offered = select_shared(self._owners.list_owners())
