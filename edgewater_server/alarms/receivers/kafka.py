"""Write messages to a Kafka topic."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from edgewater_server.alarms.config_types import Receiver, resolve_secret
from edgewater_server.alarms.notification import SENT, Notification, Outcome
from stream_jobs.kafka_client.kafka_python import KafkaProducer, create_client, translating_errors

from .failures import TIMEOUT_S
from .payloads import build_payload, format_topic

__all__ = ["send"]


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Write each message with the device as its key."""
    server = resolve_secret(receiver.server)
    wait_ms = int(TIMEOUT_S * 1000)
    producer = create_client(
        KafkaProducer,
        bootstrap_servers=server,
        acks="all",
        max_block_ms=wait_ms,
        request_timeout_ms=wait_ms,
        delivery_timeout_ms=wait_ms + 1,
    )
    try:
        for message in messages:
            key = message.fields["device"].encode()
            headers = [("id", message.id.encode())]
            topic = format_topic(receiver.places[0], message.fields)
            with translating_errors(f"writing to topic {topic}, which has to exist"):
                producer.send(topic, build_payload(receiver, message), key, headers).get(TIMEOUT_S)
            yield SENT
    finally:
        producer.close(timeout=1)
