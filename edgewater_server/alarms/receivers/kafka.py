"""Write messages to a Kafka topic."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from edgewater.errors import RetryError, SettingsError, StopError
from edgewater_server.alarms.config_types import Receiver, fill_template, resolve_secret, sanitize_field
from edgewater_server.alarms.notification import SENT, Notification, Outcome
from stream_jobs.kafka_client.kafka_python import KafkaProducer, create_client, kafka_errors

from .failures import TIMEOUT_S, describe_delivery_error
from .payloads import build_payload
from .tls import make_tls_context

__all__ = ["send"]

_UNSAFE_IN_TOPIC = re.compile(r"[^a-zA-Z0-9._-]")


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Write each message with the device as its key, and wait until all replicas have it."""
    producer = _connect(receiver)
    try:
        for message in messages:
            topic = fill_template(receiver.places[0], message.fields, lambda text: _UNSAFE_IN_TOPIC.sub("-", text))
            key, headers = message.fields["device"].encode(), [("id", message.id.encode())]
            try:
                producer.send(topic, build_payload(receiver, message), key, headers).get(TIMEOUT_S)
            except kafka_errors.MessageSizeTooLargeError:
                yield Outcome(f"too large for the topic {topic}", is_refusal=True)
            except (kafka_errors.KafkaError, ValueError) as error:
                reason = f"cannot write to the topic {sanitize_field(topic)}, which must exist ({type(error).__name__})"
                if message.through is not None or topic == receiver.places[0]:
                    raise StopError(reason) from None
                yield Outcome(reason, is_refusal=True)  # The topics of other devices may work.
            else:
                yield SENT
    finally:
        producer.close(timeout=1)


def _connect(receiver: Receiver) -> Any:
    wait_ms = int(TIMEOUT_S * 1000)
    options: dict[str, Any] = {"security_protocol": "SSL" if receiver.tls else "PLAINTEXT"}
    if receiver.tls:
        options["ssl_context"] = make_tls_context(receiver)
    if receiver.user:
        options |= {
            "security_protocol": f"SASL_{options['security_protocol']}",
            "sasl_mechanism": receiver.sasl,
            "sasl_plain_username": resolve_secret(receiver.user),
            "sasl_plain_password": resolve_secret(receiver.password),
        }
    servers = resolve_secret(receiver.server)
    try:
        return create_client(
            KafkaProducer,
            bootstrap_servers=servers,
            acks="all",
            max_block_ms=wait_ms,
            request_timeout_ms=wait_ms,
            delivery_timeout_ms=wait_ms + 1,
            **options,
        )
    except SettingsError:
        raise StopError("the server is not host:port,...") from None
    except (RetryError, StopError) as error:
        # These errors give advice about Edgewater's own log, which does not apply here.
        if isinstance(error.__cause__, OSError):
            raise StopError(f"Kafka cannot be reached: {describe_delivery_error(error.__cause__)}") from None
        cause = f" ({type(error.__cause__).__name__})" if error.__cause__ else ""
        raise StopError(f"Kafka does not accept the connection{cause}; check tls, user, password and sasl") from None
