"""Write to Kafka through an idempotent producer. A single message is a batch of one.

A record's key is its device. With a written `key` or a `format`, it is the key of the exported row, and a deletion is a
tombstone. Under the device, a tombstone would delete all of that device's rows from a compacted topic.

The producer of exported rows stays open for the next batch.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, Any

from edgewater.errors import StopError
from edgewater.protocol.names import KEY_PREFIX, device_to_key
from edgewater_server.alarms.definition.config_types import FIELD, Receiver, fill_template, sanitize_field
from stream_jobs.kafka.client.bulk_writes import BulkWrite, Records, build_producer_configs, close_producer
from stream_jobs.kafka.client.kafka_python import kafka_errors
from stream_jobs.kafka.client.partitioner import choose_partitions
from stream_jobs.kafka.schema_registry import SchemaRegistry

from .failures import TIMEOUT_S, UnconfirmedError
from .kafka import connect, describe_connection
from .notification import SENT, Notification, Outcome
from .payloads import build_payload

if TYPE_CHECKING:  # A command that only sends a test message does not need pyarrow.
    from .kafka_formats import RowEncoder
    from .row_batch import Chunk, RowBatch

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
            key = message.row_key.encode() if message.is_key_written else _encode_device(message.fields["device"])
            payload = None if message.is_key_written and message.is_deletion else build_payload(receiver, message)
            try:
                (answer,), _ = writer.write([topic], [key], [message.id], [payload], {})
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
    settings = describe_connection(receiver), receiver.format, receiver.registry
    writer = batch.connection.take(settings) or _Writer(receiver)
    has_row_keys = batch.is_key_written or bool(receiver.format)
    refused_bytes: dict[str, int] = {}
    try:
        for chunk in batch.iter_chunks(made_at):
            topics = chunk.format_topics(receiver.places[0], _format_topic)
            values: Sequence[bytes | None]
            if has_row_keys and chunk.is_deletion:
                values = [None] * len(topics)
            elif receiver.format:
                values = writer.encoder.encode(chunk, topics)
            else:
                values = chunk.encode_payloads(receiver)

            keys = [key.encode() for key in chunk.keys] if has_row_keys else _encode_devices(chunk)
            answers, places = writer.write(topics, keys, chunk.ids, values, refused_bytes)
            batch.record_answers(answers, places)
            writer.check_write()
    except BaseException:
        writer.close()
        raise

    if writer.producer is not None:
        batch.connection.keep(writer, settings, _Writer.close)


def check_connection(receiver: Receiver) -> None:
    """Log in at Kafka and at the schema registry, and look for the topic. Write nothing, and raise if that fails."""
    producer = connect(receiver)
    try:
        if not FIELD.search(receiver.places[0]):
            _count_partitions(producer, [receiver.places[0]])
    finally:
        close_producer(producer)

    if receiver.registry is not None:
        SchemaRegistry(receiver.registry, "alarms").check_connection()


def _encode_device(device: str) -> bytes | None:
    """Return the key that `device` stands for. The rows of records without a key leave without one."""
    return None if device == KEY_PREFIX else device_to_key(device)


def _encode_devices(chunk: Chunk) -> list[bytes | None]:
    devices = chunk.format_column("device")
    keys_by_device = {device: _encode_device(device) for device in set(devices)}
    return [keys_by_device[device] for device in devices]


class _Writer:
    """Holds a producer, and replaces it after an error, which it would repeat for further records."""

    def __init__(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._error: Exception | None = None
        self._failed_topic = ""
        self.producer: Any = None

    @cached_property
    def encoder(self) -> RowEncoder:
        """Lives as long as the producer, so that the registry is not asked for each batch."""
        from .kafka_formats import RowEncoder

        return RowEncoder(self._receiver)

    def write(
        self,
        topics: list[str],
        keys: Sequence[bytes | None],
        ids: list[str],
        payloads: Sequence[bytes | None],
        refused_bytes: dict[str, int],
    ) -> tuple[list[str | None], list[tuple[str, int]]]:
        """Write records. Call `check_write()` next. `refused_bytes` is as in BulkWrite.

        Return the answers, with None for a failure, and the topics and partitions. They end before the first record
        with a missing topic. Raise _TopicError if that is the first of all.
        """
        self.producer = self.producer or connect(self._receiver, **build_producer_configs(TIMEOUT_S))
        partition_counts = _count_partitions(self.producer, topics)
        missing = next((topic for topic in dict.fromkeys(topics) if topic not in partition_counts), None)
        count = len(topics) if missing is None else topics.index(missing)

        # The records without a key share a partition, which keeps their order.
        hashed_keys = [KEY_PREFIX.encode() if key is None else key for key in keys[:count]]
        places = _choose_places(topics[:count], hashed_keys, partition_counts)

        write = BulkWrite(self.producer, Records(places, keys[:count], payloads[:count], ids[:count]), refused_bytes)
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
    """Return the topic and partition of each record."""
    keys_by_topic = defaultdict[str, list[bytes]](list)
    for topic, key in zip(topics, keys, strict=True):
        keys_by_topic[topic].append(key)

    places: dict[str, Iterator[tuple[str, int]]] = {}
    for topic, topic_keys in keys_by_topic.items():
        partitions = choose_partitions(topic_keys, partition_counts[topic])
        topic_places = {partition: (topic, partition) for partition in set(partitions.values())}
        places[topic] = iter([topic_places[partitions[key]] for key in topic_keys])
    return [next(places[topic]) for topic in topics]
