"""Publish messages to an MQTT broker."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Iterator, Sequence

from edgewater.errors import StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater_server.alarms.config_types import Receiver, resolve_secret
from edgewater_server.alarms.notification import SENT, Notification, Outcome
from stream_jobs.mqtt_client.one_shot import OneShotMqttClient

from .failures import TIMEOUT_S
from .payloads import build_payload, format_topic

__all__ = ["send"]


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Publish each message with QoS 1."""
    address = parse_mqtt_url(resolve_secret(receiver.server))
    client = OneShotMqttClient("edgewater-alarms", ssl.create_default_context() if address.tls else None, TIMEOUT_S)
    if address.user is not None:
        client.username_pw_set(address.user, address.password)
    client.connect(address.host, address.port)
    client.loop_start()
    try:
        for message in messages:
            topic = message.topic or format_topic(receiver.places[0], message.fields)
            # States are retained for later subscribers. Events are not.
            sent = client.publish(
                topic, build_payload(receiver, message), qos=1, retain=bool(receiver.over or message.topic)
            )
            with contextlib.suppress(RuntimeError, ValueError):  # A lost connection is reported below.
                sent.wait_for_publish(TIMEOUT_S)
            if not sent.is_published():
                raise StopError("the broker did not acknowledge the message")
            yield SENT
    finally:
        client.disconnect()
        client.loop_stop()
