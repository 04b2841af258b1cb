"""Compute the assignments of the bridges' consumer group, on its leader. No I/O.

A bridge reads back what others have written to the partitions that it writes to. So `assign_whole_partitions` gives
each partition to one bridge, and divides single shards only if that would be uneven.

An assignment is a bitmap of shards, followed by AssignmentDetails.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from edgewater import limits
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.sharding import shard_table
from stream_jobs.failover import LinkReport, select_able_members
from stream_jobs.shard_sets import decode_assignment, encode_assignment

from .shard_balance import Block, balance_blocks

_PARTITIONS_PER_BRIDGE = 4
_WEIGHT_MIN = 0.01
"""Smaller positive weights are raised to this, so that the member gets at least one point on the ring."""


class Announcement(msgspec.Struct, frozen=True):
    """The metadata with which a bridge joins: its weight, its last assignment, its shard table and its links."""

    weight: float = 1.0
    generation: int = -1
    assignment: bytes = b""
    table_number: int = 0
    partitions: tuple[int, ...] = ()
    links: LinkReport | None = None


class AssignmentDetails(msgspec.Struct, frozen=True):
    """The shard table that an assignment is based on, and whether the bridges have to share its partitions."""

    table_number: int
    is_shared: bool = False
    recommended_partitions: int = 0
    has_broken_link: bool = False
    """Whether any bridge has reported one, and so may be waiting for a partner."""


def assign_whole_partitions(member_metadata: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return each member's encoded assignment, given their encoded announcements. The newest shard table counts."""
    members = {name: _parse_announcement(data) for name, data in sorted(member_metadata.items())}
    able = select_able_members({name: member.links for name, member in members.items()})
    weights = dict.fromkeys(members, 0.0) | _normalize_weights({name: members[name].weight for name in able})
    newest = max(members.values(), key=lambda member: member.table_number)
    partitions = _list_partition_blocks(newest.partitions)
    previous = _find_previous_owners(members)

    owners = balance_blocks(weights, partitions, previous)
    details = AssignmentDetails(newest.table_number)
    if owners is None:
        # In this order, a bridge gives up the shards of one partition before it touches the next.
        shards = [(shard,) for block in partitions for shard in block]
        owners = balance_blocks(weights, shards, previous) or dict(enumerate(shard_table(weights)))
        recommended = _recommend_partition_count(weights, max(newest.partitions, default=0) + 1)
        details = AssignmentDetails(newest.table_number, is_shared=True, recommended_partitions=recommended)

    has_broken_link = any(member.links and member.links.broken for member in members.values())
    encoded_details = msgspec.json.encode(msgspec.structs.replace(details, has_broken_link=has_broken_link))
    return {name: bitmap + encoded_details for name, bitmap in _encode_bitmaps(weights, owners).items()}


def decode_details(assignment: bytes) -> AssignmentDetails | None:
    """Return the details that follow the bitmap, or None if the assignment has none."""
    bitmap_length = len(encode_assignment(frozenset()))
    try:
        return msgspec.json.decode(assignment[bitmap_length:], type=prepare_type(AssignmentDetails))
    except DECODE_ERRORS:
        return None


def _list_partition_blocks(partitions: Sequence[int]) -> list[Block]:
    """Return the shards of each partition. Without a valid shard table, all count as one partition."""
    if len(partitions) != limits.SHARDS:
        return [tuple(range(limits.SHARDS))]
    blocks: defaultdict[int, list[int]] = defaultdict(list)
    for shard, partition in enumerate(partitions):
        blocks[partition].append(shard)
    return [tuple(shards) for shards in blocks.values()]


def _find_previous_owners(members: Mapping[str, Announcement]) -> dict[int, str]:
    """Return each shard's bridge. One that was paused announces shards that it has lost, so later generations win."""
    owners: dict[int, str] = {}
    for name, member in sorted(members.items(), key=lambda item: item[1].generation):
        owners |= dict.fromkeys(decode_assignment(member.assignment), name)
    return owners


def _recommend_partition_count(weights: Mapping[str, float], count: int) -> int:
    """Return a number of partitions to use instead of `count`, or 0 if there are too few shards for more to help."""
    positive = [weight for weight in weights.values() if weight]
    recommended = math.ceil(_PARTITIONS_PER_BRIDGE * sum(positive) / min(positive))
    if recommended <= count:
        recommended = 2 * count
    return recommended if recommended <= limits.SHARDS else 0


def _encode_bitmaps(names: Iterable[str], owners: Mapping[int, str]) -> dict[str, bytes]:
    bitmaps = {}
    for name in names:
        shards = frozenset(shard for shard, owner in owners.items() if owner == name)
        bitmaps[name] = encode_assignment(shards)
    return bitmaps


def _parse_announcement(data: bytes) -> Announcement:
    """Parse a member's metadata. If it is invalid, the member counts as a new one with weight 1."""
    try:
        return msgspec.json.decode(data, type=prepare_type(Announcement))
    except DECODE_ERRORS:
        return Announcement()


def _normalize_weights(announced: Mapping[str, float]) -> dict[str, float]:
    """Return weights that the ring accepts. An invalid one counts as 1, and so do all if all are 0."""
    weights = {}
    for name, weight in announced.items():
        if not 0 <= weight <= limits.RING_WEIGHT_MAX:
            weights[name] = 1.0
        else:
            weights[name] = max(weight, _WEIGHT_MIN) if weight else 0.0
    return weights if any(weights.values()) else dict.fromkeys(weights, 1.0)
