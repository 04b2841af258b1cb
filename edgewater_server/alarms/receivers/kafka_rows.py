"""Write to Kafka through an idempotent producer. A single message is a batch of one.

The producer of exported rows stays open for the next batch.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

from edgewater.errors import StopError
from edgewater.protocol.names import KEY_PREFIX, device_to_key
from edgewater_server.alarms.definition.config_types import Receiver, fill_template, sanitize_field
from stream_jobs.kafka.client.bulk_writes import (
    BulkWrite,
    Records,
    build_producer_configs,
    choose_partitions,
    close_producer,
)
from stream_jobs.kafka.client.kafka_python import kafka_errors

from .failures import TIMEOUT_S, UnconfirmedError
from .kafka import connect, describe_connection
from .notification import SENT, Notification, Outcome
from .payloads import build_payload

if TYPE_CHECKING:  # A command that only sends a test message does not need pyarrow.
    from .row_batch import RowBatch

_UNSAFE_IN_TOPIC = re.compile(r"[^a-zA-Z0-9._-]")


class _TopicError(StopError):
    """A topic cannot be written. The text of the cause is left out, because it may have the server's address."""

    def __init__(self, topic: str, cause: Exception) -> None:
        super().__init__(
            f"cannot write to the topic {sanitize_field(topic)}, which must exist ({type(cause).__name__})"
        )


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Write each message, and wait until all replicas have it."""
    writer = _Writer(receiver)
    try:
        for message in messages:
            topic = _format_topic(receiver.places[0], message.fields)
            payload = build_payload(receiver, message)
            try:
                (answer,), _ = writer.write([topic], [message.fields["device"]], [message.id], [payload], {})
                writer.check_write()
            except _TopicError as error:
                if message.through is not None or topic == receiver.places[0]:
                    raise StopError(str(error)) from None
                answer = str(error)  # The topics of other devices may work.

            assert answer is not None, "a message without an answer has raised an error"
            yield Outcome(answer, is_refusal=answer != SENT.answer)
    finally:
        writer.close()


def send_rows(receiver: Receiver, batch: RowBatch, made_at: datetime) -> None:
    """Write pending rows, and record their answers. Raise if Kafka fails."""
    settings = describe_connection(receiver)
    writer = _Writer(receiver, batch.connection.take(settings))
    refused_bytes: dict[str, int] = {}
    try:
        for chunk in batch.iter_chunks(made_at):
            topics = chunk.format_topics(receiver.places[0], _format_topic)
            payloads = chunk.encode_payloads(receiver)
            answers, places = writer.write(topics, chunk.format_column("device"), chunk.ids, payloads, refused_bytes)
            batch.record_answers(answers, places)
            writer.check_write()
    except BaseException:
        writer.close()
        raise

    if writer.producer is not None:
        batch.connection.keep(writer.producer, settings, close_producer)


class _Writer:
    """Holds the producer of one attempt, and replaces it after an error, which it would repeat for further records."""

    def __init__(self, receiver: Receiver, producer: Any = None) -> None:
        self._receiver = receiver
        self._error: Exception | None = None
        self._failed_topic = ""
        self.producer = producer

    def write(
        self,
        topics: list[str],
        devices: list[str],
        ids: list[str],
        payloads: list[bytes],
        refused_bytes: dict[str, int],
    ) -> tuple[list[str | None], list[tuple[str, int]]]:
        """Write records with the device as their key. Call `check_write()` next. `refused_bytes` is as in BulkWrite.

        Return the answers, with None for a failure, and the topics and partitions. They end before the first record
        with a missing topic. Raise _TopicError if that is the first of all.
        """
        self.producer = self.producer or connect(self._receiver, **build_producer_configs(TIMEOUT_S))
        partition_counts = _count_partitions(self.producer, topics)
        count = next((number for number, topic in enumerate(topics) if topic not in partition_counts), len(topics))

        keys_by_device = {device: device_to_key(device) for device in set(devices)}
        keys = [keys_by_device[device] for device in devices[:count]]
        places = _choose_places(topics[:count], keys, partition_counts)
        headers = [(("id", record_id.encode()),) for record_id in ids[:count]]

        # The rows of records without a key leave without one. They share a partition, which keeps their order.
        sent_keys = [None if device == KEY_PREFIX else key for device, key in zip(devices, keys, strict=False)]
        write = BulkWrite(self.producer, Records(places, sent_keys, payloads[:count], headers), refused_bytes)
        write.run(TIMEOUT_S)
        self._error = write.error
        self._failed_topic = write.failed_topic

        answers = [SENT.answer if is_written else None for is_written in write.is_written]
        for number in write.too_large:
            answers[number] = f"too large for the topic {topics[number]}"
        return answers, places

    def check_write(self) -> None:
        """Raise if the last write has failed for another reason than a record's size."""
        if self._error is None:
            return

        self.close()
        if isinstance(self._error, kafka_errors.KafkaTimeoutError | kafka_errors.RequestTimedOutError):
            raise UnconfirmedError("Kafka did not acknowledge the message")
        if not isinstance(self._error, kafka_errors.MessageSizeTooLargeError):
            raise _TopicError(self._failed_topic, self._error)

    def close(self) -> None:
        if self.producer is not None:
            close_producer(self.producer)
            self.producer = None


def _format_topic(pattern: str, fields: Mapping[str, str]) -> str:
    """Fill the fields into a topic pattern, replacing the characters that Kafka does not allow."""
    return fill_template(pattern, fields, lambda text: _UNSAFE_IN_TOPIC.sub("-", text))


def _count_partitions(producer: Any, topics: list[str]) -> dict[str, int]:
    """Return the number of partitions of each topic before the first missing one. Raise if there is none."""
    counts: dict[str, int] = {}
    for topic in dict.fromkeys(topics):
        try:
            counts[topic] = len(producer.partitions_for(topic))
        except (kafka_errors.KafkaError, ValueError) as error:
            if counts:
                break
            raise _TopicError(topic, error) from None
    return counts


def _choose_places(topics: list[str], keys: list[bytes], partition_counts: dict[str, int]) -> list[tuple[str, int]]:
    """Return the topic and partition of each record. Each key is hashed once."""
    keys_by_topic = defaultdict[str, set[bytes]](set)
    for topic, key in zip(topics, keys, strict=True):
        keys_by_topic[topic].add(key)

    places = {}
    for topic, topic_keys in keys_by_topic.items():
        partitions = choose_partitions(list(topic_keys), partition_counts[topic])
        places[topic] = {key: (topic, partition) for key, partition in zip(topic_keys, partitions, strict=True)}
    return [places[topic][key] for topic, key in zip(topics, keys, strict=True)]
