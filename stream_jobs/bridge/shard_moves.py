"""Moving shards between partitions: which marker is due, and which partition a shard's records go to.

A table of `edgewater.tables` says where shards shall be; markers in the partitions say where they are. From all tables
and the dedup states of the partitions anybody can derive what is due next for a shard, one handover at a time, in the
order of the tables:

    old partition owns it         -> OUT(shard, table number) into the old partition
    old partition gave it up      -> IN(shard, table number, place of OUT, state there) into the new partition
    new partition has the number  -> the next handover

**Delivery**: A marker written twice, late, or by two bridges at once is fenced by its number. A mover that dies between
OUT and IN leaves all that the next one needs in the old partition's dedup state. **Bounds**: MARKERS_MAX markers under
way; a shard is not given up where IN, which carries its state, would have more than MARKER_BYTES_MAX bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import LimitError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import Table, following
from edgewater.protocol.wire import Kind, encode_marker

__all__ = [
    "MARKERS_MAX",
    "MARKER_BYTES_MAX",
    "Dedups",
    "Due",
    "Handover",
    "Moves",
    "handovers",
    "missing",
    "next_due",
    "owner",
]

MARKERS_MAX = 64
MARKER_BYTES_MAX = limits.LOG_RECORD_BYTES_MAX * 3 // 4
"""Of an IN when OUT is written. The last quarter is for what comes before OUT is there, which may be late. Some 40,000
devices with one session each reach it, or 13 that start every ten minutes; their shard stays where it is."""

Dedups = Mapping[int, PartitionDedup]
"""Partition -> its dedup state, of those that are taken up."""


class Handover(NamedTuple):
    """By table `number` a shard goes from partition `old` to partition `new`."""

    number: int
    old: int
    new: int


class Due(NamedTuple):
    """A marker to append to `partition`. `message` is empty where the shard's state is too large: `in_bytes` is about
    what its IN has."""

    kind: Kind
    shard: int
    number: int
    partition: int
    message: bytes
    in_bytes: int


def handovers(tables: Sequence[Table], shard: int) -> list[Handover]:
    """Where the shard goes, table after table; `tables` are all that count."""
    owners = [table.partitions[shard] for table in tables]
    return [
        Handover(index + 1, owners[index - 1], owners[index])
        for index in range(1, len(owners))
        if owners[index] != owners[index - 1]
    ]


def _stage(shard: int, handover: Handover, dedups: Dedups) -> Kind | None:
    """The marker that the handover lacks, or None: it is done, or something later took its place."""
    old, new = dedups[handover.old], dedups[handover.new]
    if old.owns_shard(shard) and old.table_number(shard) < handover.number:
        return Kind.OUT
    gave_up = not old.owns_shard(shard) and old.table_number(shard) == handover.number
    if gave_up and new.table_number(shard) < handover.number:
        return Kind.IN
    return None


def next_due(shard: int, path: Sequence[Handover], dedups: Dedups) -> Due | None:
    """The next marker for the shard, or None: all are written, or a partition that is asked for is not taken up."""
    for handover in path:
        if handover.old not in dedups or handover.new not in dedups:
            return None
        kind = _stage(shard, handover, dedups)
        if kind is None:
            continue
        number = handover.number
        came, in_bytes = _in_marker(shard, handover, dedups[handover.old])
        if kind is Kind.OUT:
            fits = in_bytes <= MARKER_BYTES_MAX
            message = encode_marker(Kind.OUT, shard=shard, table_number=number) if fits else b""
            return Due(kind, shard, number, handover.old, message, in_bytes)
        return Due(kind, shard, number, handover.new, came, in_bytes)
    return None


def _in_marker(shard: int, handover: Handover, old: PartitionDedup) -> tuple[bytes, int]:
    """The IN marker by what `old` has now, or nothing where no record can hold it, and its size."""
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


def owner(shard: int, first: int, path: Sequence[Handover], dedups: Dedups) -> int | None:
    """The partition that accepts the shard's records now, by the deduplicates; None between OUT and IN, and while
    unknown.

    Where two own it (a log was rewound and lost an OUT) the later table's counts: what the other accepted is there.
    """
    for partition in [handover.new for handover in reversed(path)] + [first]:
        if partition not in dedups:
            return None
        if dedups[partition].owns_shard(shard):
            return partition
    return None


def missing(tables: Sequence[Table], dedups: Dedups) -> list[Table] | None:
    """Tables after the last of `tables`, where markers in the partitions have higher numbers: what the topic of the
    tables lost when it was truncated. By them each shard comes to where the dedup states of all partitions have it,
    with the number that it has there; a move that had not begun is forgotten. None where a shard is between OUT and IN:
    only the lost table says where it goes."""
    highest = max(dedup.table_number(shard) for dedup in dedups.values() for shard in range(limits.SHARDS))
    if highest <= len(tables):
        return []
    places: list[tuple[int, int]] = []
    for shard in range(limits.SHARDS):
        owners = [(dedup.table_number(shard), number) for number, dedup in dedups.items() if dedup.owns_shard(shard)]
        if not owners:
            return None
        places.append(max(owners))
    found: list[Table] = []
    while len(tables) + len(found) < highest:
        last = (found or tables)[-1]
        found.append(
            following(
                last,
                [
                    partition if number <= last.number + 1 else before
                    for (number, partition), before in zip(places, last.partitions, strict=True)
                ],
            )
        )
    return found


class Moves:
    """All shards: where they are, what is due. It remembers only what the tables and deduplicates say."""

    def __init__(self) -> None:
        self._tables: list[Table] = []
        self._paths: dict[int, list[Handover]] = {}
        self._owners: dict[int, int | None] = {}
        self._pending: set[int] = set()
        self._under_way: set[int] = set()

    @property
    def table(self) -> Table:
        """The current table; only when there is one."""
        return self._tables[-1]

    @property
    def tables(self) -> list[Table]:
        """All tables that count; do not change it."""
        return self._tables

    @property
    def number(self) -> int:
        """Number of the current table, 0 before the first."""
        return len(self._tables)

    @property
    def pending(self) -> frozenset[int]:
        """The shards that may have a marker due."""
        return frozenset(self._pending)

    def follow(self, tables: Sequence[Table]) -> None:
        """The tables as they are now."""
        self._tables = list(tables)
        self._paths = {shard: handovers(tables, shard) for shard in range(limits.SHARDS)}
        self.changed()

    def changed(self) -> None:
        """A marker was deduplicated, or a dedup state was loaded anew: nothing derived is right any more."""
        self._owners.clear()
        self._pending = {shard for shard, path in self._paths.items() if path}

    def owner(self, shard: int, dedups: Dedups) -> int | None:
        """As `owner`, remembered until something changes."""
        if shard not in self._owners:
            self._owners[shard] = owner(shard, self._tables[0].partitions[shard], self._paths[shard], dedups)
        return self._owners[shard]

    def due(self, dedups: Dedups, serves: Callable[[int], bool]) -> list[Due]:
        """Markers to append now, each counted as under way until `settled`; a shard that cannot be given up is told of
        once, until something changes."""
        found: list[Due] = []
        for shard in sorted(self._pending):
            if len(self._under_way) >= MARKERS_MAX:
                break
            if shard in self._under_way or not serves(shard):
                continue
            marker = next_due(shard, self._paths[shard], dedups)
            if marker is None:
                if _all_known(self._paths[shard], dedups):
                    self._pending.discard(shard)
                continue
            found.append(marker)
            if marker.message:
                self._under_way.add(shard)
            else:
                self._pending.discard(shard)
        return found

    def settled(self, shard: int) -> None:
        """The append of the shard's marker was answered, or failed; what it came to the deduplicates say."""
        self._under_way.discard(shard)


def _all_known(path: Iterable[Handover], dedups: Dedups) -> bool:
    return all(handover.old in dedups and handover.new in dedups for handover in path)
