"""Adapt paho to an external event loop. `packets.py` splits the packets, and sockets are opened in a thread."""

import secrets
import ssl
import threading
from collections.abc import Iterable
from typing import Any

import paho.mqtt.client as paho
from paho.mqtt.enums import MQTTErrorCode
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

from edgewater.tls.paho_adapter import PacketFedPahoClient

from .packets import PacketBuffer, encode_qos0_publish

PUBLISHES_MAX = 200
RECEIVE_MAX = 1000
KEEPALIVE_S = 60
_CONNECT_TIMEOUT_S = 3.0
_MESSAGE_EXPIRY_S = 60
"""The MQTT 5 expiry of an acknowledgement to a device. The device will have asked again long before that."""
_NEVER_EXPIRES = 0xFFFFFFFF
"""The MQTT 5 session expiry that means never, which matches MQTT 3.1.1."""
_PACKET_TOO_LARGE = 0x95


def build_expiry(expiry_s: int) -> Properties:
    """Return the properties that make a broker drop a message which it has queued for `expiry_s`."""
    properties = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
    properties.MessageExpiryInterval = expiry_s
    return properties


def parse_puback_reason(code: int) -> ReasonCode:
    # paho knows "Packet too large" only as a reason to disconnect, but Mosquitto also answers a message with it.
    packet_type = PacketTypes.DISCONNECT if code == _PACKET_TOO_LARGE else PacketTypes.PUBACK
    return ReasonCode(packet_type, identifier=code)


class PahoClient(PacketFedPahoClient):
    """A paho client whose socket is opened in a thread, and which is fed incoming packets one at a time."""

    def __init__(self, client_id: str, *, version: str, persistent: bool, tls: ssl.SSLContext | None = None) -> None:
        """If `persistent`, the broker keeps the session between connections, and the client id has no random suffix."""
        self._version_5 = version == "5"
        self.incoming = PacketBuffer(self._version_5)
        super().__init__(
            client_id if persistent else f"{client_id}-{secrets.token_hex(4)}",
            on_data=self.incoming.add,
            tls=tls,
            connect_timeout_s=_CONNECT_TIMEOUT_S,
            clean_session=None if self._version_5 else not persistent,
            protocol=paho.MQTTv5 if self._version_5 else paho.MQTTv311,
        )
        self.max_inflight_messages_set(PUBLISHES_MAX)
        self.max_queued_messages_set(PUBLISHES_MAX)
        self._persistent = persistent

    def start_connect(self, host: str, port: int, keepalive_s: int = KEEPALIVE_S) -> ConnectAttempt:
        """Start opening the socket in a thread. Call `reconnect()` when the attempt is done."""
        options: dict[str, Any] = {}
        if self._version_5:
            properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
            properties.SessionExpiryInterval = _NEVER_EXPIRES if self._persistent else 0
            if not self._persistent:
                properties.ReceiveMaximum = RECEIVE_MAX
            options = {"properties": properties, "clean_start": not self._persistent}
        self.connect_async(host, port, keepalive=keepalive_s, **options)
        attempt = ConnectAttempt(self)
        attempt.start()
        return attempt

    def reconnect(self) -> MQTTErrorCode:
        """Send CONNECT over the prepared socket, and discard any unread data of the previous connection."""
        self.incoming.clear()
        return super().reconnect()

    def limit_in_flight(self, messages_max: int) -> None:
        """Apply the broker's Receive Maximum, up to PUBLISHES_MAX."""
        super().limit_in_flight(min(PUBLISHES_MAX, messages_max))

    def send(self, topic: str, payload: bytes) -> bool:
        """Publish with QoS 1, not retained. Return False if too many messages are unacknowledged."""
        properties = build_expiry(_MESSAGE_EXPIRY_S) if self._version_5 else None
        return self.publish(topic, payload, qos=1, properties=properties).rc == MQTTErrorCode.MQTT_ERR_SUCCESS

    def send_together(self, messages: Iterable[tuple[str, bytes]]) -> None:
        """Publish each (topic, payload) with QoS 0, all in one write."""
        packets = [encode_qos0_publish(topic, payload, version_5=self._version_5) for topic, payload in messages]
        self.send_packets(b"".join(packets))


class ConnectAttempt(threading.Thread):
    """A thread that opens the socket to the broker. `error` is set if that fails."""

    def __init__(self, client: PahoClient) -> None:
        super().__init__(name="mqtt-connect", daemon=True)
        self._client = client
        self._mutex = threading.Lock()
        self._abandoned = self._done = False
        self.error: Exception | None = None

    def run(self) -> None:
        try:
            self._client.prepare()
        except (OSError, ValueError) as error:
            self.error = error
        with self._mutex:
            self._done = True
            if self._abandoned:
                self._close()

    @property
    def done(self) -> bool:
        """Whether the attempt has succeeded or failed."""
        with self._mutex:
            return self._done

    def abandon(self) -> None:
        """Cancel the attempt. Its socket is closed now, or by the thread when it finishes."""
        with self._mutex:
            self._abandoned = True
            if self._done:
                self._close()

    def _close(self) -> None:
        prepared, self._client.prepared = self._client.prepared, None
        if prepared is not None:
            prepared.close()
