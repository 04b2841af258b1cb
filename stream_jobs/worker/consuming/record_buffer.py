"""Buffer records between the consumer and the micro-batches, in offset order and up to a size limit.

A message counts with the decompressed size that its header declares. Decoding enforces that size.

Guarantees: nothing here survives a crash, and uncommitted records are read from the log again. A record is accepted
only at the next expected offset, so a rebalance that repeats or skips records cannot corrupt the deduplication state.

Limits: the buffer holds `bytes_max` of messages, including the micro-batch in progress. While it is `full`, the caller
must `wait_for_capacity()` before it offers another record, so the limit can be exceeded by one message.
"""

import asyncio
from collections.abc import Callable, Mapping
from enum import Enum

import msgspec

from edgewater import limits
from edgewater.protocol.wire import declared_body_bytes

_RECORD_OVERHEAD_BYTES = 200
"""The memory that a record needs besides its message. Counting it also bounds a flood of tiny messages."""

_AdmitMessage = Callable[[bytes], bool]


class ConsumedRecord(msgspec.Struct, frozen=True, gc=False):
    """One record of the message log. `append_time_ms` is set by the log's clock."""

    partition: int
    offset: int
    append_time_ms: int
    value: bytes
    held_s: float = 0.0
    """For how long a mapping has held its oldest row before the append."""


def estimate_memory_bytes(value: bytes) -> int:
    """Return the memory that a message may need once it is decoded. The result is bounded even for invalid bytes."""
    size = len(value)
    declared = declared_body_bytes(value)
    if declared > size:
        size = max(size, min(declared, limits.BODY_RAW_BYTES_MAX))
    return _RECORD_OVERHEAD_BYTES + size


class OfferResult(Enum):
    """The outcome of offering a record to the buffer."""

    TAKEN = "taken"
    OLD = "old"
    """The record is below the expected offset and was dropped."""
    AHEAD = "ahead"
    """The record is above the expected offset. The caller must seek back."""
    HELD = "held"
    """The partition is paused. The record was dropped, and is read again after `resume()`."""
    FOREIGN = "foreign"
    """The partition is not assigned to this worker, or not yet. The record was dropped."""


class RecordBuffer:
    """Holds the records of each assigned partition in offset order."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._expected: dict[int, int] = {}
        self._records: dict[int, list[ConsumedRecord]] = {}
        self._paused: set[int] = set()
        self._peeked_until: dict[int, int] = {}
        self._bytes = 0
        self._in_progress_bytes = 0
        self._capacity_freed = asyncio.Event()
        self._is_stopping = False

    @property
    def bytes(self) -> int:
        """The size of all records, including the micro-batch in progress."""
        return self._bytes + self._in_progress_bytes

    @property
    def pending_bytes(self) -> int:
        """The size of the records that are not yet part of a micro-batch."""
        return self._bytes

    @property
    def full(self) -> bool:
        """Whether the caller must stop offering records."""
        return self._bytes + self._in_progress_bytes >= self.bytes_max

    async def wait_for_capacity(self) -> None:
        """Return once the buffer is not full, or `stop_waiting()` has been called."""
        while self.full and not self._is_stopping:
            self._capacity_freed.clear()
            await self._capacity_freed.wait()

    def stop_waiting(self) -> None:
        """End the wait for capacity, now and later, so that the consumer can shut down."""
        self._is_stopping = True
        self._capacity_freed.set()

    def get_expected_offset(self, partition: int) -> int | None:
        """Return the partition's next expected offset, or None if the partition is not assigned."""
        return self._expected.get(partition)

    def reset(self, positions: Mapping[int, int]) -> None:
        """Drop all pending records, and accept only these partitions from these offsets on."""
        self._expected = dict(positions)
        self._records = {}
        self._paused.clear()
        self._peeked_until = {}
        self._bytes = 0
        self._capacity_freed.set()

    def skip_to(self, partition: int, offset: int) -> None:
        """Expect `offset` next, because the log no longer has the records before it."""
        self._expected[partition] = offset

    def pause(self, partition: int, offset: int) -> None:
        """Drop the partition's pending records and accept none until `resume()`, which continues at `offset`."""
        self._paused.add(partition)
        self._expected[partition] = offset
        self._bytes -= sum(estimate_memory_bytes(record.value) for record in self._records.pop(partition, ()))
        self._capacity_freed.set()

    def resume(self, partition: int) -> int:
        """Accept the partition's records again, and return the offset to read from."""
        self._paused.discard(partition)
        return self._expected[partition]

    def offer(self, record: ConsumedRecord) -> OfferResult:
        """Add the record if it has the expected offset."""
        expected = self._expected.get(record.partition)
        if expected is None:
            return OfferResult.FOREIGN
        if record.partition in self._paused:
            return OfferResult.HELD
        if record.offset != expected:
            return OfferResult.OLD if record.offset < expected else OfferResult.AHEAD

        self._expected[record.partition] = expected + 1
        self._records.setdefault(record.partition, []).append(record)
        self._bytes += estimate_memory_bytes(record.value)
        return OfferResult.TAKEN

    def peek_new_records(self) -> list[ConsumedRecord]:
        """Return the pending records that have been added since the last call, without removing them."""
        peeked_until, self._peeked_until = self._peeked_until, dict(self._expected)
        return [
            record
            for partition, records in self._records.items()
            for record in records
            if record.offset >= peeked_until.get(partition, 0)
        ]

    def take_micro_batch(self, bytes_max: int, admit: _AdmitMessage | None = None) -> dict[int, list[ConsumedRecord]]:
        """Remove and return about `bytes_max` of records. They count towards the limit until `finish_micro_batch()`.

        The micro-batch also ends before the first message for which `admit` returns False.
        """
        batch: dict[int, list[ConsumedRecord]] = {}
        if self.bytes <= bytes_max and admit is None:
            batch, self._records = self._records, batch
            self._in_progress_bytes = self.bytes
            self._bytes = 0
            return batch

        for partition in list(self._records):
            records = self._records.pop(partition)
            for index, record in enumerate(records):
                if self._in_progress_bytes >= bytes_max or not (admit is None or admit(record.value)):
                    # The partition goes to the end of the line, so that its backlog does not hold up the others.
                    self._records[partition] = records[index:]
                    return batch
                size = estimate_memory_bytes(record.value)
                self._in_progress_bytes += size
                self._bytes -= size
                batch.setdefault(partition, []).append(record)
        return batch

    def finish_micro_batch(self) -> None:
        """Free the capacity that the last micro-batch used."""
        self._in_progress_bytes = 0
        self._capacity_freed.set()
