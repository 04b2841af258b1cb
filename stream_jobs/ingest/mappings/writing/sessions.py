"""Choose the names under which the mapping process appends the rows of third-party devices. No I/O.

A batch's header names the device that sent it. The mapping process puts a made-up "producer name" there, such as
`mapping.NAME.3`, so that the rows of many devices can share a batch. This is not a Kafka client id. Sharing pays
because every batch has a fixed overhead, however few rows it holds.

Each device name hashes to a shard, and each shard belongs to one partition of the message log. A device's rows must go
to that partition, so each partition gets a producer name that hashes to one of its own shards.

Limits: one name per partition, and a cache for DEVICE_CACHE_SIZE devices.
"""

import itertools
from collections.abc import Sequence

from edgewater.protocol.sharding import shard_of

from .shard_placement import ShardPlacement

DEVICE_CACHE_SIZE = 200_000


class SharedProducerNames:
    """The producer names of the mapping process called `name`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._placements: Sequence[ShardPlacement] = ()
        self._by_partition: dict[int, str] = {}
        self._by_device: dict[str, str] = {}

    def set_placements(self, placements: Sequence[ShardPlacement]) -> None:
        """Use these shard placements from now on. A partition gets a new name if the shard of its old one has moved."""
        self._placements = placements
        self._by_device.clear()
        self._by_partition.clear()

    def name_for_device(self, device: str) -> str:
        """Return the producer name that carries the device's rows."""
        name = self._by_device.get(device)
        if name is None:
            if len(self._by_device) >= DEVICE_CACHE_SIZE:
                self._by_device.clear()
            name = self._by_device[device] = self._look_up_name(device)
        return name

    def _look_up_name(self, device: str) -> str:
        if not self._placements:
            return self._format_name(0)
        partition = self._placements[shard_of(device)].partition
        if partition not in self._by_partition:
            self._by_partition[partition] = self._find_name(partition)
        return self._by_partition[partition]

    def _find_name(self, partition: int) -> str:
        """Return the first name whose shard is in the partition.

        Prefer a shard that has never moved, which has placement number 1. Appends for a moved shard must wait until its
        new partition has taken it over (see `shard_placement.py`).
        """
        has_original_shard = any(placement == ShardPlacement(partition, 1) for placement in self._placements)
        for number in itertools.count():
            placement = self._placements[shard_of(self._format_name(number))]
            if placement.partition == partition and (placement.number == 1 or not has_original_shard):
                return self._format_name(number)
        raise AssertionError("a partition has shards")

    def _format_name(self, number: int) -> str:
        return f"mapping.{self._name}.{number}"
