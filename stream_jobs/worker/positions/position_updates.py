"""Build the updates that store the partitions' offsets and deduplication states in a transaction."""

from collections.abc import Callable, Iterable
from typing import Any

from edgewater.limits import KIB

from .resume_position import AssignedPartition

DELTA_THRESHOLD_BYTES = 16 * KIB
"""A deduplication state below this size is always stored in full, inside the commit record."""
DELTAS_FRACTION_MAX = 1.0
"""The state is stored in full again when its deltas add up to more than this fraction of its size."""
DELTAS_MAX = 32
"""The state is also stored in full again after this many deltas."""


def build_position_updates(partitions: Iterable[AssignedPartition], job: str, link: Callable[..., Any]) -> list[Any]:
    """Return an update for each partition that stores its offset and its deduplication state in the lake."""
    links = []
    for partition in partitions:
        state, is_change = _encode_dedup_state(partition)
        links.append(
            link(
                job=job,
                partition=partition.number,
                origin_transaction=partition.transaction,
                offset=partition.offset,
                topic_id=partition.topic_id,
                last_record_crc=partition.last_crc,
                state=state,
                **({"is_change": True} if is_change else {}),
            )
        )
    return links


def _encode_dedup_state(partition: AssignedPartition) -> tuple[bytes, bool]:
    """Return the deduplication state to store, and whether it is a delta.

    Deltas save space in a large fleet, where most devices have sent nothing since the last transaction.
    """
    delta = partition.dedup.encode_delta() if partition.full_state_bytes >= DELTA_THRESHOLD_BYTES else None
    if delta is not None:
        total_bytes = sum(partition.delta_sizes) + len(delta)
        if total_bytes <= partition.full_state_bytes * DELTAS_FRACTION_MAX and len(partition.delta_sizes) < DELTAS_MAX:
            return delta, True

    # No delta follows a small state. The last size predicts this one, so the state is seldom encoded twice.
    was_large = partition.full_state_bytes >= DELTA_THRESHOLD_BYTES
    full_state = partition.dedup.to_bytes(changed_later=was_large)
    is_large = len(full_state) >= DELTA_THRESHOLD_BYTES
    if is_large != was_large:
        full_state = partition.dedup.to_bytes(changed_later=is_large)
    return full_state, False
