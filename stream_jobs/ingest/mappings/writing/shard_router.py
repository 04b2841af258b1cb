"""Choose the partition for each entry, and hold back the entries of a shard that is moving. No I/O."""

from collections.abc import Callable

from edgewater.protocol.dead_letter_records import partition_for
from edgewater.protocol.sharding import shard_of

from .append_queue import EncodedRecord, LogEntry
from .shard_placement import ShardPlacement

STUCK_MOVE_ALERT_S = 60.0


class ShardRouter:
    """The placements that one writer follows. Call `on_connect()` first."""

    def __init__(self, alert: Callable[[str], None]) -> None:
        self._alert = alert
        self._partition_count = 0
        self._placements: list[ShardPlacement] = []
        self._arrived: set[tuple[int, ShardPlacement]] = set()
        self._blocked: dict[int, list[int]] = {}
        """For each moving shard, the numbers of the entries that wait for it to reach its new partition."""
        self._blocked_since_s: float | None = None
        self._has_alerted = False

    @property
    def is_waiting(self) -> bool:
        return bool(self._blocked)

    @property
    def highest_partition(self) -> int:
        return max(placement.partition for placement in self._placements)

    def get_awaited_placements(self) -> dict[int, ShardPlacement]:
        return {shard: self._placements[shard] for shard in self._blocked}

    def on_connect(self, placements: list[ShardPlacement], partition_count: int, *, has_lost_records: bool) -> None:
        """Start with no entry held back, because the writer sends all of them again."""
        self._placements = placements
        self._partition_count = partition_count
        self._blocked.clear()
        self._blocked_since_s = None  # The time without a connection says nothing about a move.
        if has_lost_records:
            self._arrived.clear()

    def route(self, number: int, entry: LogEntry) -> int | None:
        """Return the entry's partition. If its shard is moving, return None and keep `number` for `release()`."""
        if not entry.device:
            assert isinstance(entry, EncodedRecord), "a batch has a device"
            return partition_for(entry.topic, self._partition_count)

        shard = shard_of(entry.device)
        placement = self._placements[shard]
        has_never_moved = placement.number == 1
        if has_never_moved or (shard, placement) in self._arrived:
            return placement.partition

        self._blocked.setdefault(shard, []).append(number)
        return None

    def release(self, shard: int, placement: ShardPlacement) -> list[int]:
        """Record that a shard has arrived, and return the numbers of the entries that were waiting for it."""
        if self._placements[shard] != placement:
            return []  # A newer table has moved it again.

        self._arrived.add((shard, placement))
        return self._blocked.pop(shard, [])

    def move_shards(self, placements: list[ShardPlacement]) -> set[int]:
        """Switch to new placements, and return the shards that have moved. Their entries must be routed again."""
        moved = {shard for shard, placement in enumerate(placements) if placement != self._placements[shard]}

        self._placements = placements
        self._arrived = {(shard, placement) for shard, placement in self._arrived if shard not in moved}
        for shard in moved:
            self._blocked.pop(shard, None)
        return moved

    def alert_if_move_is_stuck(self, now_s: float) -> None:
        if not self._blocked:
            self._blocked_since_s = None
            self._has_alerted = False
        elif self._blocked_since_s is None:
            self._blocked_since_s = now_s
        elif not self._has_alerted and now_s - self._blocked_since_s > STUCK_MOVE_ALERT_S:
            self._has_alerted = True
            shard = next(iter(self._blocked))
            self._alert(
                f"shard {shard} is to move to partition {self._placements[shard].partition} and has not arrived for "
                f"{STUCK_MOVE_ALERT_S:g} s; a bridge moves it: start one that serves this shard, "
                "or see `edgewater shards`"
            )
