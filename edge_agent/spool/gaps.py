"""Merge gap records, which tell the message log that a range of batches will never arrive.

A batch is identified by the id of its producer session (the epoch) and by its sequence number in that session (the
seq). A merged record covers exactly the seqs of its parts. The caller limits how many seqs a record may list.
"""

from __future__ import annotations

from collections.abc import Sequence

from edgewater.errors import DecodeError
from edgewater.protocol import wire
from edgewater.protocol.wire import GapReason, SkippedBatch

_STREAMS_MAX = 256


def merge_gap_lists(
    previous_record: bytes, reason: GapReason, listed: Sequence[SkippedBatch], listed_max: int
) -> list[SkippedBatch] | None:
    """Return the batches that `previous_record` lists, followed by `listed`.

    Return None if they cannot share a record: the previous one is unreadable, has another reason or has no list, or
    there would be too many seqs or streams.
    """
    try:
        header, body = wire.decode_header(previous_record)
        earlier = wire.decode_skipped(header, body)
    except DecodeError:
        return None

    merged = [*earlier, *listed]
    if header.reason is not reason or not earlier or len(merged) > listed_max:
        return None
    streams = {batch.stream for batch in merged}
    if len(streams) > _STREAMS_MAX:
        return None
    return merged
