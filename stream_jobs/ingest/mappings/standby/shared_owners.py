"""Choose the owners of device names that the group's members tell each other, so that all use the same names.

The verdicts on the devices' clocks are told in the same way, so that a standby dates a backlog as its owner would.

Limits: each change makes the group rebalance, so there is at most one in INTERVAL_S. Kafka keeps a group's state in one
record, so only SHARED_MAX owners are told: first those of the names that two senders want, and then the oldest. As
many verdicts are told: first the wrong ones, which take longest to reach again, and then the oldest.
"""

import heapq
from collections import Counter
from collections.abc import Iterable

from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwner, DeviceOwners
from stream_jobs.ingest.mappings.decoding.time_verdicts import TimeVerdict

SHARED_MAX = 500
INTERVAL_S = 10.0


def select_shared(owners: Iterable[DeviceOwner]) -> tuple[DeviceOwner, ...]:
    distinct = set(owners)
    senders = {owner.sender for owner in distinct}
    wanted = Counter((sender.preset, sender.short_name) for sender in senders)
    ranked = sorted(distinct, key=lambda owner: (wanted[owner.preset, owner.short_name] == 1, owner.seniority))
    return tuple(ranked[:SHARED_MAX])


def select_shared_verdicts(verdicts: Iterable[TimeVerdict]) -> tuple[TimeVerdict, ...]:
    return tuple(heapq.nsmallest(SHARED_MAX, set(verdicts), key=lambda verdict: (verdict.zone is not None, verdict)))


class SharedOwners:
    """The owners and verdicts that one service offers."""

    def __init__(self, owners: DeviceOwners) -> None:
        self._owners = owners
        self._versions = owners.version, owners.verdicts.version
        self._due_s = 0.0
        self.offered = select_shared(owners.list_owners())
        self.offered_verdicts = select_shared_verdicts(owners.verdicts.list_verdicts())

    def update(self, now_s: float) -> None:
        versions = self._owners.version, self._owners.verdicts.version
        if versions != self._versions and now_s >= self._due_s:
            self._versions = versions
            self._due_s = now_s + INTERVAL_S
            self.offered = select_shared(self._owners.list_owners())
            self.offered_verdicts = select_shared_verdicts(self._owners.verdicts.list_verdicts())
