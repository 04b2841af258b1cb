"""What an MQTT broker lets a client do.

The client subscribes to `#` and publishes one message to a topic that belongs to nobody. If it comes back, then
whoever is admitted like this reads what others send, whatever the broker answered to the subscription: Mosquitto grants
every subscription and then withholds messages.

**Delivery**: one message of a few bytes, QoS 0, not retained, outside of `edgewater/`. **Bounds**: ANSWER_S for each
step.
"""

from __future__ import annotations

import queue
import ssl
from typing import Any

from stream_jobs.mqtt_client.one_shot import MqttClient

__all__ = ["visit"]

ANSWER_S = 3.0
_SILENCE_S = 1.0
"""After this a message that has not come back was withheld."""


def visit(host: str, port: int, context: ssl.SSLContext | None) -> tuple[bool | None, bool | None, str]:
    """(whether the broker admits us, whether we get messages of others, its words); None where it did not say."""
    said: queue.Queue[tuple[str, Any]] = queue.Queue()
    client = MqttClient("edgewater-doctor", context, ANSWER_S)
    client.on_connect = lambda _c, _u, _flags, reason, _p: said.put(("connected", reason))
    client.on_disconnect = lambda _c, _u, _flags, reason, _p: said.put(("gone", reason))
    client.on_subscribe = lambda _c, _u, _id, reasons, _p: said.put(("subscribed", reasons))
    client.on_message = lambda _c, _u, message: said.put(("message", message.topic))
    try:
        client.connect(host, port)
    except (OSError, ValueError) as error:
        return (False if isinstance(error, ssl.SSLError) else None), None, str(error)
    client.loop_start()
    try:
        return _asked(client, said, client.id)
    finally:
        client.disconnect()
        client.loop_stop()


def _asked(client: MqttClient, said: queue.Queue[tuple[str, Any]], topic: str) -> tuple[bool | None, bool | None, str]:
    try:
        what, reason = said.get(timeout=ANSWER_S)
        if what != "connected" or reason.is_failure:
            return False, None, "refuses the connection" if what == "gone" else f"answers: {reason}"
        client.subscribe("#")
        while (found := said.get(timeout=ANSWER_S))[0] == "message":
            pass
    except queue.Empty:
        return None, None, f"no answer within {ANSWER_S:g} s"
    if found[0] == "gone" or any(one.is_failure for one in found[1]):
        return True, False, "refuses to subscribe to #"
    client.publish(topic, b"?")
    try:
        while (found := said.get(timeout=_SILENCE_S)) != ("message", topic):
            if found[0] == "gone":
                return True, False, "closes the connection of who publishes what is not its own"
    except queue.Empty:
        return True, False, "withholds what is not the client's own"
    return True, True, "gives everything to everybody"
