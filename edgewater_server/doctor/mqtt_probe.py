"""Test what an MQTT broker allows a client to do.

The client subscribes to `#` and publishes one message to an unused topic. If the message comes back, any such client
can read what others send. The response to the subscription proves nothing, because Mosquitto grants every subscription
and then withholds the messages.

Limits: the test message has one byte, uses QoS 0, is not retained and is outside `edgewater/`. Each step times out
after RESPONSE_TIMEOUT_S.
"""

from __future__ import annotations

import queue
import ssl
from typing import Any

from edgewater.tls.handshake_errors import ServerRefusedError
from stream_jobs.mqtt_client.one_shot import OneShotMqttClient

__all__ = ["probe_broker"]

RESPONSE_TIMEOUT_S = 3.0
_ECHO_TIMEOUT_S = 1.0
"""A message that has not come back after this long counts as withheld."""


def probe_broker(host: str, port: int, context: ssl.SSLContext | None) -> tuple[bool | None, bool | None, str]:
    """Return whether the broker accepts the client, whether it delivers others' messages, and a description.

    The first two values are None if they could not be determined. Raise ServerRefusedError if `context` refuses the
    broker.
    """
    events: queue.Queue[tuple[str, Any]] = queue.Queue()
    client = OneShotMqttClient("edgewater-doctor", context, RESPONSE_TIMEOUT_S)
    client.on_connect = lambda _c, _u, _flags, reason, _p: events.put(("connected", reason))
    client.on_disconnect = lambda _c, _u, _flags, reason, _p: events.put(("gone", reason))
    client.on_subscribe = lambda _c, _u, _id, reasons, _p: events.put(("subscribed", reasons))
    client.on_message = lambda _c, _u, message: events.put(("message", message.topic))
    try:
        client.connect(host, port)
    except ServerRefusedError:
        raise
    except (OSError, ValueError) as error:
        return (False if isinstance(error, ssl.SSLError) else None), None, str(error)
    client.loop_start()
    try:
        return _run_probe(client, events, client.id)
    finally:
        client.disconnect()
        client.loop_stop()


def _run_probe(
    client: OneShotMqttClient, events: queue.Queue[tuple[str, Any]], topic: str
) -> tuple[bool | None, bool | None, str]:
    try:
        kind, reason = events.get(timeout=RESPONSE_TIMEOUT_S)
        if kind != "connected" or reason.is_failure:
            return False, None, "refuses the connection" if kind == "gone" else f"answers: {reason}"
        client.subscribe("#")
        while (event := events.get(timeout=RESPONSE_TIMEOUT_S))[0] == "message":
            pass
    except queue.Empty:
        return None, None, f"no answer within {RESPONSE_TIMEOUT_S:g} s"
    if event[0] == "gone" or any(reason_code.is_failure for reason_code in event[1]):
        return True, False, "refuses to subscribe to #"
    client.publish(topic, b"?")
    try:
        while (event := events.get(timeout=_ECHO_TIMEOUT_S)) != ("message", topic):
            if event[0] == "gone":
                return True, False, "disconnects a client that publishes to a foreign topic"
    except queue.Empty:
        return True, False, "withholds other clients' messages"
    return True, True, "delivers all messages to any client"
