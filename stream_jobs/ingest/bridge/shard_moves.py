"""Work out which marker a moving shard needs next, and which partition currently owns a shard. No I/O.

The shard tables in `edgewater.tables` say where shards should be. The markers in the partitions say where they are.
From the tables and the partitions' deduplication states, any process can derive the next step for a shard. Handovers
happen one at a time, in table order:

    old partition owns the shard  -> append OUT(shard, table number) to the old partition
    old partition released it     -> append IN(shard, table number, position of OUT, state) to the new partition
    new partition has the number  -> continue with the next handover

Guarantees: a marker that is written twice, late, or by two bridges at once is fenced by its table number. If a mover
dies between OUT and IN, the old partition's deduplication state has everything that the next mover needs.

Limits: at most MARKERS_MAX markers are in flight. A shard is not released if its IN marker, which carries its state,
would exceed MARKER_BYTES_MAX.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import LimitError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, next_shard_table
from edgewater.protocol.wire import Kind, encode_marker

MARKERS_MAX = 64
MARKER_BYTES_MAX = 750_000
"""The largest that an IN marker may be at the time when its OUT marker is written.

The remaining quarter of a record is for state that is added before the OUT marker arrives, which may be late. About
40,000 devices with one session each reach the limit, as do 13 devices that restart every ten minutes. Their shard then
stays where it is.
"""

DedupStates = Mapping[int, PartitionDedup]
"""The deduplication states of the restored partitions, by partition."""


class Handover(NamedTuple):
    """The move of a shard from partition `old` to partition `new`, as required by shard table `number`."""

    number: int
    old: int
    new: int


class DueMarker(NamedTuple):
    """A marker to append to `partition`.

    `message` is empty if the shard's state is too large. `in_bytes` is the approximate size of the IN marker.
    """

    kind: Kind
    shard: int
    number: int
    partition: int
    message: bytes
    in_bytes: int


def list_handovers(tables: Sequence[ShardTable], shard: int) -> list[Handover]:
    """Return the shard's moves in table order. `tables` must be all valid shard tables."""
    owners = [table.partitions[shard] for table in tables]
    return [
        Handover(index + 1, owners[index - 1], owners[index])
        for index in range(1, len(owners))
        if owners[index] != owners[index - 1]
    ]


def _missing_marker_kind(shard: int, handover: Handover, dedups: DedupStates) -> Kind | None:
    """Return the kind of marker that the handover needs next, or None if it is complete or was superseded."""
    old, new = dedups[handover.old], dedups[handover.new]
    if old.owns_shard(shard) and old.table_number(shard) < handover.number:
        return Kind.OUT
    released = not old.owns_shard(shard) and old.table_number(shard) == handover.number
    if released and new.table_number(shard) < handover.number:
        return Kind.IN
    return None


def next_due_marker(shard: int, path: Sequence[Handover], dedups: DedupStates) -> DueMarker | None:
    """Return the shard's next marker, or None if all are written or a partition involved is not restored yet."""
    for handover in path:
        if handover.old not in dedups or handover.new not in dedups:
            return None
        kind = _missing_marker_kind(shard, handover, dedups)
        if kind is None:
            continue

        number = handover.number
        # The IN marker is built for an OUT marker too: a shard must not leave if its state is too large to arrive.
        in_marker, in_bytes = _build_in_marker(shard, handover, dedups[handover.old])
        if kind is Kind.OUT:
            fits = in_bytes <= MARKER_BYTES_MAX
            message = encode_marker(Kind.OUT, shard=shard, table_number=number) if fits else b""
            return DueMarker(kind, shard, number, handover.old, message, in_bytes)
        return DueMarker(kind, shard, number, handover.new, in_marker, in_bytes)
    return None


def _build_in_marker(shard: int, handover: Handover, old: PartitionDedup) -> tuple[bytes, int]:
    """Return the IN marker for the current state of `old`, and its size. It is empty if it exceeds a record's size."""
    try:
        message = encode_marker(
            Kind.IN,
            shard=shard,
            table_number=handover.number,
            out_partition=handover.old,
            out_offset=max(0, old.out_offset(shard)),
            state=old.shard_state(shard),
        )
    except LimitError as error:
        return b"", int(error.value)
    return message, len(message)


def find_owner(shard: int, first: int, path: Sequence[Handover], dedups: DedupStates) -> int | None:
    """Return the partition that currently accepts the shard's records, or None between OUT and IN or if unknown.

    Two partitions can own a shard if a truncated log has lost an OUT marker. The one from the later table wins, because
    its state includes what the other had accepted.
    """
    for partition in [handover.new for handover in reversed(path)] + [first]:
        if partition not in dedups:
            return None
        if dedups[partition].owns_shard(shard):
            return partition
    return None


def reconstruct_lost_tables(tables: Sequence[ShardTable], dedups: DedupStates) -> list[ShardTable] | None:
    """Reconstruct the shard tables that were lost when their topic was truncated.

    Tables are lost if markers in the partitions have higher table numbers than the last of `tables`. The reconstructed
    tables put each shard where the deduplication states have it, under the table number that it has there. A move that
    had not started is forgotten.

    Return None if a shard is between OUT and IN, because only the lost table says where it was going.
    """
    highest = max(dedup.table_number(shard) for dedup in dedups.values() for shard in range(limits.SHARDS))
    if highest <= len(tables):
        return []

    # Each shard's placement is (table number, partition). Of two owners, the later table's wins, as in `find_owner()`.
    placements: list[tuple[int, int]] = []
    for shard in range(limits.SHARDS):
        owners = [(dedup.table_number(shard), number) for number, dedup in dedups.items() if dedup.owns_shard(shard)]
        if not owners:
            return None
        placements.append(max(owners))

    lost_tables: list[ShardTable] = []
    while len(tables) + len(lost_tables) < highest:
        last = (lost_tables or tables)[-1]
        partitions = list(last.partitions)
        for shard, (table_number, partition) in enumerate(placements):
            if table_number <= last.number + 1:
                partitions[shard] = partition
        lost_tables.append(next_shard_table(last, partitions))
    return lost_tables


class ShardMoveTracker:
    """Tracks the owner and the due markers of every shard, as derived from the tables and deduplication states."""

    def __init__(self) -> None:
        self._tables: list[ShardTable] = []
        self._paths: dict[int, list[Handover]] = {}
        self._owners: dict[int, int | None] = {}
        self._pending: set[int] = set()
        self._in_flight: set[int] = set()

    @property
    def table(self) -> ShardTable:
        """The current shard table. At least one table must have been set."""
        return self._tables[-1]

    @property
    def tables(self) -> list[ShardTable]:
        """All valid shard tables. Do not modify the list."""
        return self._tables

    @property
    def number(self) -> int:
        """The number of the current shard table, or 0 if there is none yet."""
        return len(self._tables)

    @property
    def pending(self) -> frozenset[int]:
        """The shards that may have a marker due."""
        return frozenset(self._pending)

    def set_tables(self, tables: Sequence[ShardTable]) -> None:
        self._tables = list(tables)
        self._paths = {shard: list_handovers(tables, shard) for shard in range(limits.SHARDS)}
        self.invalidate()

    def invalidate(self) -> None:
        """Discard everything derived. Call this after a marker was applied or a deduplication state was restored."""
        self._owners.clear()
        self._pending = {shard for shard, path in self._paths.items() if path}

    def list_partitions(self, shards: Iterable[int]) -> set[int]:
        """Return every partition that any table assigns one of the shards to. Owners and markers depend on them all."""
        partitions = set()
        for shard in shards:
            partitions.add(self.table.partitions[shard])
            partitions.update(handover.old for handover in self._paths[shard])
        return partitions

    def get_owner(self, shard: int, dedups: DedupStates) -> int | None:
        """Return the result of `find_owner()`, cached until `invalidate()` is called."""
        if shard not in self._owners:
            self._owners[shard] = find_owner(shard, self._tables[0].partitions[shard], self._paths[shard], dedups)
        return self._owners[shard]

    def take_due_markers(self, dedups: DedupStates, serves: Callable[[int], bool]) -> list[DueMarker]:
        """Return the markers to append now. Each counts as in flight until `finish_marker()` is called.

        A shard that is too large to move is returned only once, until `invalidate()` is called.
        """
        markers: list[DueMarker] = []
        for shard in sorted(self._pending):
            if len(self._in_flight) >= MARKERS_MAX:
                break
            if shard in self._in_flight or not serves(shard):
                continue

            marker = next_due_marker(shard, self._paths[shard], dedups)
            if marker is None:
                if _all_restored(self._paths[shard], dedups):
                    self._pending.discard(shard)
                continue

            markers.append(marker)
            if marker.message:
                self._in_flight.add(shard)
            else:
                self._pending.discard(shard)
        return markers

    def finish_marker(self, shard: int) -> None:
        """Record that the marker's append has completed or failed. The deduplication states show its effect."""
        self._in_flight.discard(shard)


def _all_restored(path: Iterable[Handover], dedups: DedupStates) -> bool:
    return all(handover.old in dedups and handover.new in dedups for handover in path)
