"""Checkpoints: a partition's dedup state as a record of `edgewater.checkpoints`, so that a bridge need not read it all.

A record's value is msgpack [version, topic id of edgewater.batches, offset, dedup state, checksum of the record before
that offset]. Several bridges write them, and a paused one may write late. So the last one written does not count, but
the one with the highest offset whose topic id and last record are those of the log.

**Delivery**: the last CHECKPOINTS_KEPT stay, so that one fits a log that was truncated and whose first records are
deleted; older ones go when a newer one is durable. **Bounds**: CHECKPOINT_BYTES_MAX; a larger state is not written, and
an alarm says so.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, LimitError
from edgewater.protocol.decode_errors import UNREADABLE, stop_at_newer
from edgewater.protocol.dedup import PartitionDedup

__all__ = [
    "CHECKPOINTS_KEPT",
    "END",
    "Checkpoint",
    "Kept",
    "decode_checkpoint",
    "encode_checkpoint",
    "highest",
    "positions_kept",
]

CHECKPOINTS_KEPT = 10
_VERSION = 2

END = -1
"""As an offset to read to: the end of the log, whatever it is now."""


class Checkpoint(msgspec.Struct, array_like=True, frozen=True):
    """One checkpoint; `offset` is the dedup state's `next_offset`. `last_record_crc` is None before the first
    record."""

    version: int
    topic_id: str
    offset: int
    state: bytes
    last_record_crc: int | None = None


class Kept(NamedTuple):
    """A checkpoint and where it is in the checkpoint topic."""

    position: int
    checkpoint: Checkpoint


def encode_checkpoint(topic_id: str, dedup: PartitionDedup, last_crc: int | None) -> bytes:
    """The record's value; `last_crc` is the last deduplicated record's. LimitError above CHECKPOINT_BYTES_MAX."""
    found = Checkpoint(_VERSION, topic_id, dedup.next_offset, dedup.to_bytes(), last_crc)
    data = msgspec.msgpack.encode(found)
    if len(data) > limits.CHECKPOINT_BYTES_MAX:
        raise LimitError(
            "checkpoint bytes", len(data), limits.CHECKPOINT_BYTES_MAX, "spread the devices over more partitions"
        )
    return data


def decode_checkpoint(data: bytes) -> Checkpoint:
    """The checkpoint in a record's value; DecodeError when it is none, StopError when it is of a newer version."""
    stop_at_newer(data, _VERSION, "checkpoint")
    try:
        found = msgspec.msgpack.decode(data, type=Checkpoint)
    except UNREADABLE as error:
        raise DecodeError(f"not a checkpoint: {error}") from None
    if found.version != _VERSION:
        raise DecodeError(f"checkpoint of version {found.version}; this program reads {_VERSION}")
    return found


def highest(kept: Iterable[Kept], topic_id: str, offset_max: int) -> Kept | None:
    """Of this topic, the one with the highest offset that is not above `offset_max`."""
    fitting = [k for k in kept if k.checkpoint.topic_id == topic_id and k.checkpoint.offset <= offset_max]
    return max(fitting, key=lambda k: (k.checkpoint.offset, -k.position), default=None)


def positions_kept(kept: Iterable[Kept], counting: Kept) -> list[int]:
    """Where the last CHECKPOINTS_KEPT are when `counting` is the one that counts; what is before them may go."""
    positions = sorted(
        k.position
        for k in kept
        if k.checkpoint.topic_id == counting.checkpoint.topic_id and k.position <= counting.position
    )
    return positions[-CHECKPOINTS_KEPT:]
