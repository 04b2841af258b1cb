"""paho as the bridge uses it: one loop for everything, packets read by `mqtt_packets.py`, sockets made in a thread."""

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

from edgewater.tls.handshake_errors import explained
from edgewater.tls.sockets import secured

from .packets import Packets

__all__ = ["ConnectAttempt", "PahoClient"]

PUBLISHES_MAX = 200
RECEIVE_MAX = 1000
_KEEPALIVE_S = 60
_CONNECT_TIMEOUT_S = 3.0
_ANSWER_EXPIRES_S = 60
"""Of an acknowledgement on its way to a device (MQTT 5): it will have asked again long before."""
_NEVER_EXPIRES = 0xFFFFFFFF
"""A session's expiry (MQTT 5) that is none, as in MQTT 3.1.1."""
_PUBACK = struct.Struct("!BBH")
_READ_BYTES = 64 * 1024


class PahoClient(paho.Client):
    """paho, whose socket is made in a thread, and which is given what it reads packet by packet."""

    def __init__(self, client_id: str, *, version: str, persistent: bool) -> None:
        """`persistent`: the broker keeps the session while we are away, so the client id is the same each time."""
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
        self.incoming = Packets(self._version_5)
        self._packet = b""
        self._ended = False
        self.refusal = ""
        """What the broker said of our certificate last: with TLS 1.3 it does so after the handshake."""

    def begin(self, host: str, port: int) -> ConnectAttempt:
        """Begin to connect; `reconnect` goes on when the attempt is done."""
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
        """Make the socket (TCP and TLS); OSError or ValueError when that fails."""
        made: Any = socket.create_connection((self._host, self._port), timeout=_CONNECT_TIMEOUT_S)
        if self._ssl_context is not None:
            made = secured(made, self._ssl_context, self._host, _CONNECT_TIMEOUT_S)
        self.prepared = made

    def _create_socket(self) -> Any:
        prepared, self.prepared = self.prepared, None
        return prepared

    def keep_to(self, receive_maximum: int) -> None:
        """Have no more messages in flight than the broker takes; before the first is sent."""
        self._max_inflight_messages = min(PUBLISHES_MAX, receive_maximum)

    def opened(self) -> None:
        """A new connection begins."""
        self.incoming.clear()
        self._packet, self._ended = b"", False

    def fill(self) -> bool:
        """Take more bytes from the socket; False: none are there now. OSError when none will ever be."""
        try:
            data = super()._sock_recv(_READ_BYTES)
        except BlockingIOError:
            return False
        except ssl.SSLError as error:
            self.refusal = f"closed the connection: {explained(error)}"
            raise
        if not data:
            raise ConnectionError("the broker has closed the connection")
        self.incoming.add(data)
        return True

    def give(self, packet: bytes) -> None:
        """Have paho read this one packet, and none after it."""
        self._packet = packet
        self.loop_read()

    def end(self) -> None:
        """Have paho find that the connection is gone, and close it."""
        self._packet, self._ended = b"", True
        self.loop_read()

    def _sock_recv(self, bufsize: int) -> bytes:
        found, self._packet = self._packet[:bufsize], self._packet[bufsize:]
        if not found and not self._ended:
            raise BlockingIOError
        return found

    def _sock_send(self, buf: Any) -> int:
        try:
            return super()._sock_send(buf)
        except BlockingIOError:
            raise
        except OSError:
            with contextlib.suppress(OSError):
                self.fill()  # for what it said before it closed
            raise

    def send(self, topic: str, payload: bytes) -> bool:
        """Publish with QoS 1, not retained; False: too many are unanswered."""
        properties = None
        if self._version_5:
            properties = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
            properties.MessageExpiryInterval = _ANSWER_EXPIRES_S
        return self.publish(topic, payload, qos=1, properties=properties).rc == MQTTErrorCode.MQTT_ERR_SUCCESS

    def acknowledge(self, packet_ids: Sequence[int]) -> None:
        """PUBACK each of these, in this order."""
        acknowledgements = b"".join(_PUBACK.pack(0x40, 2, packet_id) for packet_id in packet_ids)
        if acknowledgements:
            # `ack` would write each with a system call of its own, a quarter of what a message costs.
            self._packet_queue(0x40, acknowledgements, 0, 0)


class ConnectAttempt(threading.Thread):
    """One try to reach the broker; `error` is why it failed."""

    def __init__(self, client: PahoClient) -> None:
        super().__init__(name="mqtt-connect", daemon=True)
        self._made_for = client
        self._mutex = threading.Lock()
        self._abandoned = self._done = False
        self.error: Exception | None = None

    def run(self) -> None:
        """Make the socket."""
        try:
            self._made_for.prepare()
        except (OSError, ValueError) as error:
            self.error = error
        with self._mutex:
            self._done = True
            if self._abandoned:
                self._close()

    @property
    def done(self) -> bool:
        """Whether the socket is made, or could not be."""
        with self._mutex:
            return self._done

    def abandon(self) -> None:
        """Nobody will use the socket: whoever comes last closes it."""
        with self._mutex:
            self._abandoned = True
            if self._done:
                self._close()

    def _close(self) -> None:
        prepared, self._made_for.prepared = self._made_for.prepared, None
        if prepared is not None:
            prepared.close()
