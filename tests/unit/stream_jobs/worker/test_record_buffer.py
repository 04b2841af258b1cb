"""Tests for the buffer between the consumer and the micro-batches."""

from __future__ import annotations

from edgewater import limits
from stream_jobs.worker.record_buffer import Buffer, Offer, Record, memory_bytes
from tests.kit.worker_world import readings_message


def record(offset: int, partition: int = 0, value: bytes = b"x" * 100) -> Record:
    """Build a record with arbitrary content."""
    return Record(partition, offset, 0, value)


def test_buffer_accepts_only_the_expected_offset() -> None:
    buffer = Buffer(10_000)
    buffer.expect({0: 5})
    assert [buffer.offer(record(offset)) for offset in (4, 6, 5, 5, 6)] == [
        Offer.OLD, Offer.AHEAD, Offer.TAKEN, Offer.OLD, Offer.TAKEN,
    ]  # fmt: skip
    assert buffer.offer(record(0, partition=1)) is Offer.FOREIGN
    assert buffer.expected(0) == 7
    assert [r.offset for r in buffer.take(10_000)[0]] == [5, 6]


def test_micro_batch_is_limited_in_size_and_counts_until_finished() -> None:
    buffer = Buffer(10_000)
    buffer.expect({0: 0, 1: 0})
    for offset in range(3):
        for partition in (0, 1):
            buffer.offer(record(offset, partition))
    size = memory_bytes(b"x" * 100)
    assert buffer.bytes == buffer.waiting_bytes == 6 * size
    first = buffer.take(4 * size)
    assert [(r.partition, r.offset) for part in first.values() for r in part] == [(0, 0), (0, 1), (0, 2), (1, 0)]
    assert (buffer.bytes, buffer.waiting_bytes) == (6 * size, 2 * size)
    buffer.done()
    assert buffer.bytes == 2 * size
    assert [r.offset for r in buffer.take(10_000)[1]] == [1, 2]


def test_message_counts_with_its_decompressed_size_up_to_the_limit() -> None:
    message = readings_message("pi", 1, rows=1000)
    assert memory_bytes(message) > len(message) + 10_000
    assert memory_bytes(b"\xedG" + b"\xff" * 100) < limits.BODY_RAW_BYTES_MAX + 1000
    assert memory_bytes(b"\xff" * 100) < 1000
    buffer = Buffer(memory_bytes(message) + 1)
    buffer.expect({0: 0})
    buffer.offer(Record(0, 0, 0, message))
    assert not buffer.full
    buffer.offer(Record(0, 1, 0, message))
    assert buffer.full


def test_new_assignment_empties_the_buffer() -> None:
    buffer = Buffer(10_000)
    buffer.expect({0: 0})
    buffer.offer(record(0))
    buffer.expect({0: 0})
    assert buffer.bytes == 0
    assert buffer.take(10_000) == {}
    assert buffer.offer(record(0)) is Offer.TAKEN
