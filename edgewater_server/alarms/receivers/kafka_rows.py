"""Write a batch of exported rows to Kafka, through an idempotent producer that stays open for the next batch."""

from collections import defaultdict
from datetime import datetime
from typing import Any

from edgewater.errors import StopError
from edgewater.protocol.names import device_to_key
from edgewater_server.alarms.definition.config_types import Receiver
from stream_jobs.kafka.client.bulk_writes import (
    BulkWrite,
    Records,
    build_producer_configs,
    choose_partitions,
    close_producer,
)
from stream_jobs.kafka.client.kafka_python import kafka_errors

from .failures import TIMEOUT_S, UnconfirmedError
from .kafka import connect, describe_connection, describe_oversize, describe_write_error, format_topic
from .notification import SENT
from .row_batch import Chunk, RowBatch


def send_rows(receiver: Receiver, batch: RowBatch, made_at: datetime) -> None:
    """Write pending rows with the device as their key, and record their answers. Raise if Kafka fails."""
    settings = describe_connection(receiver)
    producer = batch.connection.take(settings)
    refused_bytes: dict[str, int] = {}
    try:
        for chunk in batch.iter_chunks(made_at):
            producer = producer or connect(receiver, **build_producer_configs(TIMEOUT_S))
            write = _write_chunk(producer, receiver, batch, chunk, refused_bytes)
            if isinstance(write.error, kafka_errors.MessageSizeTooLargeError):
                close_producer(producer)
                producer = None
            elif isinstance(write.error, kafka_errors.KafkaTimeoutError | kafka_errors.RequestTimedOutError):
                raise UnconfirmedError("Kafka did not acknowledge the message")
            elif write.error is not None:
                raise StopError(describe_write_error(write.failed_topic, write.error))
    except BaseException:
        if producer is not None:
            close_producer(producer)
        raise

    if producer is not None:
        batch.connection.keep(producer, settings, close_producer)


def _write_chunk(
    producer: Any, receiver: Receiver, batch: RowBatch, chunk: Chunk, refused_bytes: dict[str, int]
) -> BulkWrite:
    topics = chunk.format_topics(receiver.places[0], format_topic)
    partition_counts = _count_partitions(producer, topics)
    # The rows before one with a missing topic are sent. Then that row comes first, and the attempt fails.
    count = next((number for number, topic in enumerate(topics) if topic not in partition_counts), len(topics))

    devices = chunk.format_column("device")[:count]
    keys_by_device = {device: device_to_key(device) for device in set(devices)}
    keys = [keys_by_device[device] for device in devices]
    places = _choose_places(topics[:count], keys, partition_counts)
    headers = [(("id", row_id.encode()),) for row_id in chunk.ids[:count]]
    payloads = chunk.encode_payloads(receiver)[:count]

    write = BulkWrite(producer, Records(places, keys, payloads, headers), refused_bytes)
    write.run(TIMEOUT_S)

    answers = [SENT.answer if is_written else None for is_written in write.is_written]
    for number in write.too_large:
        answers[number] = describe_oversize(topics[number])
    batch.record_answers(answers, places)
    return write


def _count_partitions(producer: Any, topics: list[str]) -> dict[str, int]:
    """Return the number of partitions of each topic before the first missing one. Raise StopError if there is none."""
    counts: dict[str, int] = {}
    for topic in dict.fromkeys(topics):
        try:
            counts[topic] = len(producer.partitions_for(topic))
        except (kafka_errors.KafkaError, ValueError) as error:
            if counts:
                break
            raise StopError(describe_write_error(topic, error)) from None
    return counts


def _choose_places(topics: list[str], keys: list[bytes], partition_counts: dict[str, int]) -> list[tuple[str, int]]:
    """Return the topic and partition of each row. Each key is hashed once."""
    keys_by_topic = defaultdict[str, set[bytes]](set)
    for topic, key in zip(topics, keys, strict=True):
        keys_by_topic[topic].add(key)

    places = {}
    for topic, topic_keys in keys_by_topic.items():
        partitions = choose_partitions(list(topic_keys), partition_counts[topic])
        places[topic] = {key: (topic, partition) for key, partition in zip(topic_keys, partitions, strict=True)}
    return [places[topic][key] for topic, key in zip(topics, keys, strict=True)]
