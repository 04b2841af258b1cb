"""Encode, decode and select checkpoints.

A checkpoint stores a partition's deduplication state as a record in `edgewater.checkpoints`, so that a bridge does not
have to read the whole partition. The record's value is the msgpack array [version, topic id of edgewater.batches,
offset, deduplication state, checksum of the record before that offset].

Several bridges write checkpoints, and a paused bridge may write late. So the valid checkpoint is not the last one
written, but the one with the highest offset whose topic id and last record match the log.

Guarantees: the last CHECKPOINTS_KEPT checkpoints are retained, so that one still matches a log that was truncated and
whose first records are deleted. Older ones are deleted once a newer one is durable.

Limits: a state larger than CHECKPOINT_BYTES_MAX is not written, and raises a service alert instead. One that is larger
than a message of the log is written in parts; see `parts.py`.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, LimitError
from edgewater.protocol.decode_errors import DECODE_ERRORS, require_supported_version
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.dedup import PartitionDedup

CHECKPOINTS_KEPT = 10
_VERSION = 2

END = -1
"""A target offset that means the current end of the log."""


class Checkpoint(msgspec.Struct, array_like=True, frozen=True):
    """A deduplication state whose `next_offset` is `offset`. `last_record_crc` is None before the first record."""

    version: int
    topic_id: str
    offset: int
    state: bytes
    last_record_crc: int | None = None


class StoredCheckpoint(NamedTuple):
    """A checkpoint and its offset (`position`) in the checkpoint topic."""

    position: int
    checkpoint: Checkpoint


def encode_checkpoint(topic_id: str, dedup: PartitionDedup, last_crc: int | None) -> bytes:
    """Return the value of a checkpoint record. `last_crc` is the checksum of the last record in `dedup`.

    Raise LimitError if the value exceeds CHECKPOINT_BYTES_MAX.
    """
    checkpoint = Checkpoint(_VERSION, topic_id, dedup.next_offset, dedup.to_bytes(), last_crc)
    data = msgspec.msgpack.encode(checkpoint)
    if len(data) > limits.CHECKPOINT_BYTES_MAX:
        advice = "spread the devices over more partitions with `edgewater shards add-partitions`"
        raise LimitError("checkpoint bytes", len(data), limits.CHECKPOINT_BYTES_MAX, advice)
    return data


def decode_checkpoint(data: bytes) -> Checkpoint:
    """Decode a checkpoint record. Raise DecodeError if it is invalid, and StopError if a newer version wrote it."""
    require_supported_version(data, _VERSION, "checkpoint")
    try:
        checkpoint = msgspec.msgpack.decode(data, type=prepare_type(Checkpoint))
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a checkpoint: {error}") from None
    if checkpoint.version != _VERSION:
        raise DecodeError(f"checkpoint of version {checkpoint.version}; this program reads {_VERSION}")
    return checkpoint


def highest_checkpoint(
    checkpoints: Iterable[StoredCheckpoint], topic_id: str, offset_max: int
) -> StoredCheckpoint | None:
    """Return the checkpoint of topic `topic_id` with the highest offset up to `offset_max`, or None."""
    candidates = [k for k in checkpoints if k.checkpoint.topic_id == topic_id and k.checkpoint.offset <= offset_max]
    return max(candidates, key=lambda k: (k.checkpoint.offset, -k.position), default=None)


def retained_positions(checkpoints: Iterable[StoredCheckpoint], current: StoredCheckpoint) -> list[int]:
    """Return the positions of the last CHECKPOINTS_KEPT checkpoints up to `current`. Earlier ones may be deleted."""
    positions = sorted(
        stored.position
        for stored in checkpoints
        if stored.checkpoint.topic_id == current.checkpoint.topic_id and stored.position <= current.position
    )
    return positions[-CHECKPOINTS_KEPT:]
