"""Under which names the mapping appends: one producer session for each partition, whatever number of devices there is.

Rows of many small devices then share a batch, whose cost is the same for one row and for thousands. A device's rows go
to the partition that has its shard, as those of a device with an agent do; the session's own name must belong there,
too. Pure.

**Bounds**: a name for each partition, and the answer for DEVICES_REMEMBERED devices.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from edgewater.protocol.sharding import shard_of

from .shard_placement import Place

__all__ = ["Sessions"]

DEVICES_REMEMBERED = 200_000


class Sessions:
    """Those of one mapping process; `name` is the process's."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._places: Sequence[Place] = ()
        self._by_partition: dict[int, str] = {}
        self._by_device: dict[str, str] = {}

    def follow(self, places: Sequence[Place]) -> None:
        """Shards are there from now on: a partition whose session has moved away gets a new one."""
        self._places = places
        self._by_device.clear()
        self._by_partition.clear()

    def of(self, device: str) -> str:
        """The session that carries the device's rows."""
        found = self._by_device.get(device)
        if found is None:
            if len(self._by_device) >= DEVICES_REMEMBERED:
                self._by_device.clear()
            found = self._by_device[device] = self._session(device)
        return found

    def _session(self, device: str) -> str:
        if not self._places:
            return self._named(0)
        partition = self._places[shard_of(device)].partition
        if partition not in self._by_partition:
            self._by_partition[partition] = self._new(partition)
        return self._by_partition[partition]

    def _new(self, partition: int) -> str:
        """The first name whose shard is in the partition; one that has been there since the first table is not waited
        for."""
        first = any(place == Place(partition, 1) for place in self._places)
        for number in itertools.count():
            place = self._places[shard_of(self._named(number))]
            if place.partition == partition and (place.number == 1 or not first):
                return self._named(number)
        raise AssertionError("a partition has shards")

    def _named(self, number: int) -> str:
        return f"mapping.{self._name}.{number}"
