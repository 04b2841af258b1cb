"""Records that bypass kafka-python's `send()` must be encoded and answered exactly as its own are."""

import random
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from kafka.producer.record_accumulator import RecordAccumulator

from edgewater.errors import RetryError
from stream_jobs.kafka.client import LogClient, LogProducer, MessageTooLargeError
from stream_jobs.kafka.client.kafka_python import TopicPartition, translate_error
from stream_jobs.kafka.client.kafka_python_internals import extend_open_batch
from tests.support.services.log_thread import log_thread
from tests.support.wait import until

PARTITION = TopicPartition("topic", 0)


def add_answers(answers: list[Any], start: int, end: int, offset: int, time_ms: int, error: Exception | None) -> None:
    """Add (number, offset, time, error) for each record of a result."""
    for number in range(start, end):
        record_offset = offset + number - start if offset >= 0 else -1
        answers.append((number, record_offset, time_ms, error))


def build_batches(records: list[tuple[bytes | None, bytes]], batch_bytes: int, *, bypass: bool) -> tuple[Any, ...]:
    """Return the bytes of the batches that the records become, their answers, and how many bypassed the library."""
    accumulator = RecordAccumulator(batch_size=batch_bytes)
    producer = SimpleNamespace(_accumulator=accumulator)
    answers: list[tuple[Any, ...]] = []
    done = partial(add_answers, answers)
    bypassed = number = 0
    for run_end in (1, 2, 7, 300, len(records)):
        while number < run_end:
            run = records[:run_end]
            end = extend_open_batch(producer, PARTITION, run, number, done, translate_error) if bypass else number
            bypassed += end - number
            if end == number:
                future = accumulator.append(PARTITION, 0, *records[number], [])[0]
                future.add_callback(lambda result, n=number: done(n, n + 1, result.offset, result.timestamp, None))
                end += 1
            number = end
        if run_end == 300:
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


@pytest.mark.parametrize("oversized", [None, 25])
def test_each_record_of_a_split_batch_is_answered_once_with_its_place_in_the_log(
    tmp_path: Path, oversized: int | None
) -> None:
    """The log takes about nine of these records in a batch, so kafka-python splits the batch several times."""
    values = [b"%03d" % number * (2000 if number == oversized else 100) for number in range(40)]
    runs = [values[:3], values[3:30], values[30:]]
    answers: list[list[Any]] = [[] for _ in runs]
    with log_thread(tmp_path) as log, closing(LogClient(log.bootstrap_servers)) as client:
        configs = {"max.message.bytes": "3000", "message.timestamp.type": "LogAppendTime"}
        client._admin.create_topics({"narrow": {"num_partitions": 1, "configs": configs}})
        with closing(LogProducer(log.bootstrap_servers, linger_s=0.2)) as producer:
            producer.append_now("narrow", 0, None, b"first")
            for run, run_answers in zip(runs, answers, strict=True):
                producer.append_run("narrow", 0, [(b"key", value) for value in run], partial(add_answers, run_answers))
            until(lambda: sum(map(len, answers)) >= len(values), what="an answer for each record")
        stored = {record.value: record for record in client.read("narrow", 0, 1, client.offsets("narrow", 0)[1])}

    # An oversized record is a fatal error for kafka-python, which then fails the records behind it too.
    assert list(stored)[:oversized] == values[:oversized]
    for run, run_answers in zip(runs, answers, strict=True):
        assert sorted(answer[0] for answer in run_answers) == list(range(len(run)))
        for number, offset, time_ms, error in run_answers:
            if record := stored.get(run[number]):
                assert (offset, time_ms, error) == (record.offset, record.append_time_ms, None)
            else:
                assert (offset, type(error)) == (-1, MessageTooLargeError)


def test_record_that_cannot_be_queued_fails_with_the_rest_of_its_run(tmp_path: Path) -> None:
    """Two of these records fill a batch, so the third needs `send()` again."""
    values = [bytes([number]) * 200_000 for number in range(5)]
    answers: list[Any] = []
    with log_thread(tmp_path) as log, closing(LogClient(log.bootstrap_servers)) as client:
        client._admin.create_topics({"topic": {"num_partitions": 1}})
        with closing(LogProducer(log.bootstrap_servers, linger_s=0.2)) as producer:
            send = producer._send

            def send_only_the_first(topic: str, partition: int, key: bytes | None, value: bytes, headers: Any) -> Any:
                if value != values[0]:
                    raise RetryError("no metadata")
                return send(topic, partition, key, value, headers)

            with mock.patch.object(producer, "_send", send_only_the_first):
                producer.append_run("topic", 0, [(None, value) for value in values], partial(add_answers, answers))
            until(lambda: len(answers) >= len(values), what="an answer for each record")
        assert client.offsets("topic", 0) == (0, 2)

    outcomes = sorted((number, offset, error is None) for number, offset, _, error in answers)
    assert outcomes == [(0, 0, True), (1, 1, True), (2, -1, False), (3, -1, False), (4, -1, False)]
