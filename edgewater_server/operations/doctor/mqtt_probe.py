"""Test what an MQTT broker allows a client to do.

The client subscribes to `#` and publishes one message to an unused topic. If the message comes back, any such client
can read what others send. The response to the subscription proves nothing, because Mosquitto grants every subscription
and then withholds the messages.

Limits: the test message has one byte, uses QoS 0, is not retained and is outside `edgewater/`. Each step times out
after RESPONSE_TIMEOUT_S.
"""

import contextlib
import secrets
import socket
import ssl

from edgewater.system.network.mqtt_probe_session import ProbeSession
from edgewater.tls.handshake_errors import ServerRefusedError
from edgewater.tls.sockets import start_tls

RESPONSE_TIMEOUT_S = 3.0
_ECHO_TIMEOUT_S = 1.0
"""A message that has not come back after this long counts as withheld."""
_VERSION_REFUSED = "answers: Unsupported protocol version"
_REFUSALS = {
    0x01: _VERSION_REFUSED,
    0x02: "answers: Client identifier not valid",
    0x03: "answers: Server unavailable",
    0x04: "answers: Bad user name or password",
    0x05: "answers: Not authorized",
    0x84: _VERSION_REFUSED,
}


def probe_broker(host: str, port: int, context: ssl.SSLContext | None) -> tuple[bool | None, bool | None, str]:
    """Return whether the broker accepts the client, whether it delivers others' messages, and a description.

    The first two values are None if they could not be determined. Raise ServerRefusedError if `context` refuses the
    broker.
    """
    admits, overhears, description = _probe_version(host, port, context, "3.1.1")
    if description == _VERSION_REFUSED:
        # A broker that speaks only MQTT 5 may still be open to everyone.
        return _probe_version(host, port, context, "5")
    return admits, overhears, description


def _probe_version(
    host: str, port: int, context: ssl.SSLContext | None, version: str
) -> tuple[bool | None, bool | None, str]:
    with contextlib.ExitStack() as stack:
        try:
            connection = stack.enter_context(socket.create_connection((host, port), RESPONSE_TIMEOUT_S))
            if context is not None:
                connection = stack.enter_context(start_tls(connection, context, host, RESPONSE_TIMEOUT_S))
        except ServerRefusedError:
            raise
        except (OSError, ValueError) as error:
            return (False if isinstance(error, ssl.SSLError) else None), None, str(error)

        session = ProbeSession(connection, version, RESPONSE_TIMEOUT_S)
        stack.callback(session.disconnect)
        client_id = f"edgewater-doctor-{secrets.token_hex(6)}"
        try:
            if code := session.log_in(client_id):
                return False, None, _REFUSALS.get(code, f"answers: reason code {code:#x}")
            overhears, description = _try_overhearing(session, topic=client_id)
        except TimeoutError:
            return None, None, f"no answer within {RESPONSE_TIMEOUT_S:g} s"
        except OSError:
            return False, None, "refuses the connection"
        return True, overhears, description


def _try_overhearing(session: ProbeSession, topic: str) -> tuple[bool, str]:
    try:
        is_subscribed = session.subscribe("#")
    except ConnectionError, ssl.SSLError:
        is_subscribed = False
    if not is_subscribed:
        return False, "refuses to subscribe to #"

    try:
        session.publish(topic, b"?")
        session.wait_for_message(topic, _ECHO_TIMEOUT_S)
    except TimeoutError:
        return False, "withholds other clients' messages"
    except OSError:
        return False, "disconnects a client that publishes to a foreign topic"
    return True, "delivers all messages to any client"
