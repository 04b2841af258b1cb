"""The state of a partition's idempotent producers, used to detect duplicate and out-of-order batches.

Like Apache Kafka's ProducerStateManager (KIP-98, KIP-360), the table keeps each producer's epoch and its last 5
batches. A duplicate is acknowledged with its original offset. A gap in the sequence is rejected, so that the producer
resends from the gap.

The table is derived from the batches in the log. At startup it is rebuilt from their headers, starting from a segment
summary if there is one.

Limits: a partition tracks PRODUCERS_MAX producers. Beyond that, the least recently active one is evicted and may
continue with any sequence number, as in Kafka after a restart once the producer's records have been deleted.
"""

import struct
from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from edgewater.errors import DecodeError

from .batches import BatchHeader
from .error_codes import ErrorCode, ProtocolError

PRODUCERS_MAX = 1000
_BATCHES_KEPT = 5
_SEQUENCE_MODULUS = 1 << 31
_ENTRY = struct.Struct("<qhB")
_BATCH = struct.Struct("<iiqqq")
_COUNT = struct.Struct("<I")


class AppendedBatch(NamedTuple):
    """The position of a batch in the log. `append_time_ms` is -1 unless the topic uses LogAppendTime."""

    first_sequence: int
    last_sequence: int
    base_offset: int
    next_offset: int
    append_time_ms: int


@dataclass(slots=True)
class _ProducerState:
    epoch: int
    batches: deque[AppendedBatch] = field(default_factory=lambda: deque(maxlen=_BATCHES_KEPT))


class ProducerTable:
    """The producers of one partition."""

    def __init__(self, producers_max: int = PRODUCERS_MAX) -> None:
        self._producers: dict[int, _ProducerState] = {}
        self._producers_max = producers_max

    def __len__(self) -> int:
        return len(self._producers)

    def check(self, header: BatchHeader) -> AppendedBatch | None:
        """Return the original append if the batch is a duplicate, or None if it may be appended.

        Raise ProtocolError with INVALID_PRODUCER_EPOCH or OUT_OF_ORDER_SEQUENCE_NUMBER if it is neither.
        """
        producer = self._producers.get(header.producer_id)
        if header.producer_id < 0 or producer is None:
            return None
        if header.producer_epoch < producer.epoch:
            message = f"producer {header.producer_id} has epoch {producer.epoch}, this batch {header.producer_epoch}"
            raise ProtocolError(ErrorCode.INVALID_PRODUCER_EPOCH, message)
        if header.producer_epoch > producer.epoch:
            expected = 0
        else:
            for earlier in producer.batches:
                if (earlier.first_sequence, earlier.last_sequence) == (header.base_sequence, header.last_sequence):
                    return earlier
            expected = (producer.batches[-1].last_sequence + 1) % _SEQUENCE_MODULUS
        if header.base_sequence != expected:
            message = f"producer {header.producer_id}: sequence {header.base_sequence} where {expected} is next"
            raise ProtocolError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, message)
        return None

    def record(self, header: BatchHeader) -> None:
        """Register a batch that is in the log. `header` is the header as stored, with its final offset."""
        if header.producer_id < 0:
            return
        producer = self._producers.pop(header.producer_id, None)
        if producer is None or producer.epoch != header.producer_epoch:
            producer = _ProducerState(header.producer_epoch)
        append_time_ms = header.max_timestamp if header.log_append_time else -1
        batch = AppendedBatch(
            header.base_sequence, header.last_sequence, header.base_offset, header.next_offset, append_time_ms
        )
        producer.batches.append(batch)
        self._producers[header.producer_id] = producer
        if len(self._producers) > self._producers_max:
            del self._producers[next(iter(self._producers))]

    def get_base_offsets(self) -> frozenset[int]:
        """Return the base offsets of all batches in the table."""
        return frozenset(batch.base_offset for producer in self._producers.values() for batch in producer.batches)

    def to_bytes(self) -> bytes:
        """Serialize the table, with the least recently active producer first."""
        parts = [_COUNT.pack(len(self._producers))]
        for producer_id, producer in self._producers.items():
            parts.append(_ENTRY.pack(producer_id, producer.epoch, len(producer.batches)))
            parts.extend(_BATCH.pack(*batch) for batch in producer.batches)
        return b"".join(parts)

    @classmethod
    def from_bytes(cls, data: bytes, producers_max: int = PRODUCERS_MAX) -> ProducerTable:
        """Parse the output of `to_bytes()`. Raise DecodeError if it is malformed."""
        table = cls(producers_max)
        try:
            (count,) = _COUNT.unpack_from(data)
            position = _COUNT.size
            for _ in range(count):
                producer_id, epoch, batches = _ENTRY.unpack_from(data, position)
                position += _ENTRY.size
                producer = table._producers[producer_id] = _ProducerState(epoch)
                for _ in range(batches):
                    producer.batches.append(AppendedBatch._make(_BATCH.unpack_from(data, position)))
                    position += _BATCH.size
                if not producer.batches:
                    raise DecodeError(f"producer {producer_id} has no batch")
        except struct.error as error:
            raise DecodeError(f"producer table ends early: {error}") from None
        if position != len(data):
            raise DecodeError(f"producer table has {len(data)} bytes, {position} expected")
        return table
