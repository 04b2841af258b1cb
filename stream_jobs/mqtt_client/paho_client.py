"""Adapt paho to an external event loop. `packets.py` splits the packets, and sockets are opened in a thread."""

from __future__ import annotations

import contextlib
import secrets
import socket
import ssl
import struct
import threading
from collections.abc import Sequence
from typing import Any

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from edgewater.tls.handshake_errors import explain_tls_error
from edgewater.tls.sockets import start_tls

from .packets import PacketBuffer

__all__ = ["ConnectAttempt", "PahoClient"]

PUBLISHES_MAX = 200
RECEIVE_MAX = 1000
_KEEPALIVE_S = 60
_CONNECT_TIMEOUT_S = 3.0
_MESSAGE_EXPIRY_S = 60
"""The MQTT 5 expiry of an acknowledgement to a device. The device will have asked again long before that."""
_NEVER_EXPIRES = 0xFFFFFFFF
"""The MQTT 5 session expiry that means never, which matches MQTT 3.1.1."""
_PUBACK = struct.Struct("!BBH")
_READ_BYTES = 64 * 1024


class PahoClient(paho.Client):
    """A paho client whose socket is opened in a thread, and which is fed incoming packets one at a time."""

    def __init__(self, client_id: str, *, version: str, persistent: bool) -> None:
        """If `persistent`, the broker keeps the session between connections, and the client id has no random suffix."""
        self._version_5 = version == "5"
        super().__init__(
            CallbackAPIVersion.VERSION2,
            client_id if persistent else f"{client_id}-{secrets.token_hex(4)}",
            clean_session=None if self._version_5 else not persistent,
            protocol=paho.MQTTv5 if self._version_5 else paho.MQTTv311,
        )
        self.max_inflight_messages_set(PUBLISHES_MAX)
        self.max_queued_messages_set(PUBLISHES_MAX)
        self._persistent = persistent
        self.prepared: Any = None
        self.incoming = PacketBuffer(self._version_5)
        self._packet = b""
        self._ended = False
        self.tls_rejection = ""
        """The broker's last TLS error, such as a rejected certificate. With TLS 1.3 it arrives after the handshake."""

    def start_connect(self, host: str, port: int) -> ConnectAttempt:
        """Start opening the socket in a thread. Call `reconnect()` when the attempt is done."""
        options: dict[str, Any] = {}
        if self._version_5:
            properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
            properties.SessionExpiryInterval = _NEVER_EXPIRES if self._persistent else 0
            if not self._persistent:
                properties.ReceiveMaximum = RECEIVE_MAX
            options = {"properties": properties, "clean_start": not self._persistent}
        self.connect_async(host, port, keepalive=_KEEPALIVE_S, **options)
        attempt = ConnectAttempt(self)
        attempt.start()
        return attempt

    def prepare(self) -> None:
        """Open the TCP connection and do the TLS handshake. Raise OSError or ValueError on failure."""
        sock: Any = socket.create_connection((self._host, self._port), timeout=_CONNECT_TIMEOUT_S)
        if self._ssl_context is not None:
            sock = start_tls(sock, self._ssl_context, self._host, _CONNECT_TIMEOUT_S)
        self.prepared = sock

    def _create_socket(self) -> Any:
        prepared, self.prepared = self.prepared, None
        return prepared

    def limit_in_flight(self, receive_maximum: int) -> None:
        """Apply the broker's Receive Maximum. Call this before the first publish."""
        self._max_inflight_messages = min(PUBLISHES_MAX, receive_maximum)

    def reset_buffers(self) -> None:
        """Reset the read state for a new connection."""
        self.incoming.clear()
        self._packet, self._ended = b"", False

    def fill_buffer(self) -> bool:
        """Read from the socket into `incoming`. Return False if no data is available; raise OSError if it is closed."""
        try:
            data = super()._sock_recv(_READ_BYTES)
        except BlockingIOError:
            return False
        except ssl.SSLError as error:
            self.tls_rejection = f"closed the connection: {explain_tls_error(error)}"
            raise
        if not data:
            raise ConnectionError("the broker has closed the connection")
        self.incoming.add(data)
        return True

    def feed_packet(self, packet: bytes) -> None:
        """Make paho process exactly this packet."""
        self._packet = packet
        self.loop_read()

    def feed_eof(self) -> None:
        """Make paho see the end of the stream, so that it closes the connection."""
        self._packet, self._ended = b"", True
        self.loop_read()

    def _sock_recv(self, bufsize: int) -> bytes:
        data, self._packet = self._packet[:bufsize], self._packet[bufsize:]
        if not data and not self._ended:
            raise BlockingIOError
        return data

    def _sock_send(self, buf: Any) -> int:
        try:
            return super()._sock_send(buf)
        except BlockingIOError:
            raise
        except OSError:
            with contextlib.suppress(OSError):
                self.fill_buffer()  # to read a TLS error that the broker sent before closing
            raise

    def send(self, topic: str, payload: bytes) -> bool:
        """Publish with QoS 1, not retained. Return False if too many messages are unacknowledged."""
        properties = None
        if self._version_5:
            properties = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
            properties.MessageExpiryInterval = _MESSAGE_EXPIRY_S
        return self.publish(topic, payload, qos=1, properties=properties).rc == MQTTErrorCode.MQTT_ERR_SUCCESS

    def acknowledge(self, packet_ids: Sequence[int]) -> None:
        """Send a PUBACK for each packet id, in order."""
        acknowledgements = b"".join(_PUBACK.pack(0x40, 2, packet_id) for packet_id in packet_ids)
        if acknowledgements:
            # paho's `ack()` makes one system call per PUBACK, which is a quarter of the cost of a message.
            self._packet_queue(0x40, acknowledgements, 0, 0)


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
