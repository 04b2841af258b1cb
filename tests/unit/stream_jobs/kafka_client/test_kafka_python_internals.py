"""Records that bypass kafka-python's `send()` must be encoded and answered exactly as its own are."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

from kafka.producer.record_accumulator import RecordAccumulator

from stream_jobs.kafka_client.kafka_python import TopicPartition, translate_error
from stream_jobs.kafka_client.kafka_python_internals import append_to_open_batch

PARTITION = TopicPartition("topic", 0)


def build_batches(records: list[tuple[bytes | None, bytes]], batch_bytes: int, *, bypass: bool) -> tuple[Any, ...]:
    """Return the bytes of the batches that the records become, their answers, and how many bypassed the library."""
    accumulator = RecordAccumulator(batch_size=batch_bytes)
    answers: list[tuple[Any, ...]] = []
    bypassed = 0
    for number, (key, value) in enumerate(records):

        def done(*answer: Any, number: int = number) -> None:
            answers.append((number, *answer))

        producer = SimpleNamespace(_accumulator=accumulator)
        if bypass and append_to_open_batch(producer, PARTITION, key, value, done, translate_error):
            bypassed += 1
        else:
            future = accumulator.append(PARTITION, 0, key, value, [])[0]
            future.add_callback(lambda result, done=done: done(result.offset, result.timestamp, None))
        if number == 300:
            accumulator._batches[PARTITION][-1].records.close()
    batches = accumulator._batches[PARTITION]
    for number, batch in enumerate(batches):
        batch.records.close()
        batch.complete(1000 * number, 7)
    return [bytes(batch.records.buffer()) for batch in batches], answers, bypassed


def test_records_added_to_an_open_batch_have_the_same_bytes_and_offsets_as_sent_ones(seed: int) -> None:
    rng = random.Random(seed)
    sizes = [0, 1, 55, 56, 57, 63, 64, 200] * 20 + [8191, 8192]
    records = [(rng.choice([None, b"", b"key", bytes(64)]), rng.randbytes(rng.choice(sizes))) for _ in range(400)]
    for batch_bytes in (199, 200, 201, 1 << 20):
        batches, answers, bypassed = build_batches(records, batch_bytes, bypass=True)
        assert (batches, answers, 0) == build_batches(records, batch_bytes, bypass=False)
        assert bypassed == len(records) - len(batches) > 0
