"""Tests for the buffer between the consumer and the micro-batches."""

from edgewater import limits
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, OfferResult, RecordBuffer, estimate_memory_bytes
from tests.support.fakes.worker_fakes import readings_message


def record(offset: int, partition: int = 0, value: bytes = b"x" * 100) -> ConsumedRecord:
    """Build a record with arbitrary content."""
    return ConsumedRecord(partition, offset, 0, value)


def test_buffer_accepts_only_the_expected_offset() -> None:
    buffer = RecordBuffer(10_000)
    buffer.reset({0: 5})
    assert [buffer.offer(record(offset)) for offset in (4, 6, 5, 5, 6)] == [
        OfferResult.OLD, OfferResult.AHEAD, OfferResult.TAKEN, OfferResult.OLD, OfferResult.TAKEN,
    ]  # fmt: skip
    assert buffer.offer(record(0, partition=1)) is OfferResult.FOREIGN
    assert buffer.get_expected_offset(0) == 7
    assert [r.offset for r in buffer.take_micro_batch(10_000)[0]] == [5, 6]


def test_micro_batch_is_limited_in_size_and_counts_until_finished() -> None:
    buffer = RecordBuffer(10_000)
    buffer.reset({0: 0, 1: 0})
    for offset in range(3):
        for partition in (0, 1):
            buffer.offer(record(offset, partition))
    size = estimate_memory_bytes(b"x" * 100)
    assert buffer.bytes == buffer.pending_bytes == 6 * size
    first = buffer.take_micro_batch(4 * size)
    assert [(r.partition, r.offset) for part in first.values() for r in part] == [(0, 0), (0, 1), (0, 2), (1, 0)]
    assert (buffer.bytes, buffer.pending_bytes) == (6 * size, 2 * size)
    buffer.finish_micro_batch()
    assert buffer.bytes == 2 * size
    assert [r.offset for r in buffer.take_micro_batch(10_000)[1]] == [1, 2]


def test_message_counts_with_its_decompressed_size_up_to_the_limit() -> None:
    message = readings_message("pi", 1, rows=1000)
    assert estimate_memory_bytes(message) > len(message) + 10_000
    assert estimate_memory_bytes(b"\xedG" + b"\xff" * 100) < limits.BODY_RAW_BYTES_MAX + 1000
    assert estimate_memory_bytes(b"\xff" * 100) < 1000
    buffer = RecordBuffer(estimate_memory_bytes(message) + 1)
    buffer.reset({0: 0})
    buffer.offer(ConsumedRecord(0, 0, 0, message))
    assert not buffer.full
    buffer.offer(ConsumedRecord(0, 1, 0, message))
    assert buffer.full


def test_new_assignment_empties_the_buffer() -> None:
    buffer = RecordBuffer(10_000)
    buffer.reset({0: 0})
    buffer.offer(record(0))
    buffer.reset({0: 0})
    assert buffer.bytes == 0
    assert buffer.take_micro_batch(10_000) == {}
    assert buffer.offer(record(0)) is OfferResult.TAKEN
