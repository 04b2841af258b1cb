"""One MQTT connection of the agent; the only module here that imports paho.

A connection has a client and a thread of its own, and is not used again once it has ended: so nothing that an
earlier connection left in paho's queues is ever sent on a later one. MQTT 3.1.1 or 5, always a clean session: what
must not be lost is in the spool. Beside the device's own topic it listens at those that functions want (`listen`);
what comes there goes to `take`, not into the queue of events.

**Delivery**: QoS 1. A PUBACK only makes room in the queue here; it says nothing about the log. Messages for functions
are acknowledged when `take` has them: nobody keeps those that come while the agent is away.
**Bounds**: at most `queued_bytes_max` bytes and QUEUED_MESSAGES_MAX messages wait for their PUBACK (`has_room`); the
network thread runs neither SQLite nor functions, it hands over events, and waits where the taker's queue is full; for
functions it never waits. Of a packet over PACKET_BYTES_MAX, whoever sent it, the beginning is kept, longer than any
taker takes; the rest is thrown away as it comes.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeAlias

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

from edgewater.limits import KIB, MIB
from edgewater.protocol.acknowledgements import MESSAGE_BYTES_MAX
from edgewater.protocol.mqtt_reason_codes import advice, advice_on_connect, closed_unanswered
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.handshake_errors import explained
from edgewater.tls.sockets import secured

from .subscriptions import Subscriptions

__all__ = [
    "Connected",
    "Connection",
    "Disconnected",
    "Event",
    "Received",
    "RoomAgain",
    "SubscriptionAnswered",
    "Take",
    "no_function",
]

CONNECT_TIMEOUT_S = 5.0
KEEPALIVE_S = 15
QUEUED_MESSAGES_MAX = 1024
_IN_FLIGHT_MAX = 100
_LOOP_S = 1.0
PACKET_BYTES_MAX = MIB + 128 * KIB
"""More than a topic and what a function's mailbox takes."""
_READ_BYTES = 64 * KIB
RECEIVE_MAX = 100
"""Messages that the broker sends before we have acknowledged the first (MQTT 5)."""
_OWN_REASON = 0x80
"""paho's own for a connection that broke; a broker gives those above."""
_FRAME_BYTES = 32
"""Of a PUBLISH, beside topic and payload."""
_PROTOCOLS = {"3.1.1": MQTTProtocolVersion.MQTTv311, "5": MQTTProtocolVersion.MQTTv5}


@dataclass(frozen=True, slots=True)
class Connected:
    """The broker took the connection and the subscription."""

    connection: Connection


@dataclass(frozen=True, slots=True)
class Disconnected:
    """The connection could not be made, or has ended; nothing follows."""

    connection: Connection
    reason: str


@dataclass(frozen=True, slots=True)
class Received:
    """A message on the device's own topic."""

    connection: Connection
    payload: bytes
    topic: str = ""


@dataclass(frozen=True, slots=True)
class RoomAgain:
    """The queue was full and has room now."""

    connection: Connection


@dataclass(frozen=True, slots=True)
class SubscriptionAnswered:
    """The broker took a subscription that `Connection.listen` asked for, or `refused` says why not."""

    connection: Connection
    message_id: int
    refused: str


Event: TypeAlias = Connected | Disconnected | Received | RoomAgain | SubscriptionAnswered

Take: TypeAlias = Callable[[str, bytes, bool, tuple[str, ...]], None]
"""(topic, payload, whether the broker had kept it, the filters for which it came: none where the broker does not say)
of a message for functions; called in the network thread, and must not wait."""


def no_function(_topic: str, _payload: bytes, _retained: bool, _filters: tuple[str, ...]) -> None:
    """Where no function listens."""


def _no_delay(_client: paho.Client, _userdata: Any, sock: Any) -> None:
    # Without it Nagle and delayed acknowledgements make one QoS 1 exchange take 44 ms.
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _threaded(_client: paho.Client, _userdata: Any, _sock: Any) -> None:
    # While this callback is set, paho leaves all writing to the thread that runs the loop.
    return None


class _Client(paho.Client):
    """paho, which would leave the socket of a TLS handshake that fails to the collector, and would take a packet of
    256 MiB into a device's memory."""

    told = ""
    """What the broker said of our certificate: with TLS 1.3 only after the handshake, instead of an answer."""

    def _sock_recv(self, bufsize: int) -> bytes:
        """For a packet's body paho asks for all that is missing of it."""
        try:
            return self._received(bufsize)
        except ssl.SSLError as error:
            self.told = explained(error)
            raise

    def _received(self, bufsize: int) -> bytes:
        packet = self._in_packet
        if bufsize <= _READ_BYTES or len(packet["packet"]) < PACKET_BYTES_MAX:
            return super()._sock_recv(min(bufsize, _READ_BYTES))
        # The end, which paho has to see, is longer than what is read here at once.
        passed = len(super()._sock_recv(_READ_BYTES))
        if not passed:
            return b""
        packet["to_process"] -= passed
        raise BlockingIOError

    def awaits(self, message_id: int) -> bool:
        """Within on_publish: whether that was a message of QoS 1."""
        return message_id in self._out_messages

    def keep_to(self, receive_maximum: int) -> None:
        """Have no more messages in flight than the broker takes; before the first is sent."""
        self._max_inflight_messages = min(_IN_FLIGHT_MAX, receive_maximum)

    def _ssl_wrap_socket(self, tcp_sock: socket.socket) -> ssl.SSLSocket:
        assert self._ssl_context is not None, "called for mqtts only"
        return secured(tcp_sock, self._ssl_context, self._host, CONNECT_TIMEOUT_S)


class Connection:
    """One attempt and, if it succeeds, one connection; `deliver` is called in its thread for every event, and must not
    wait for a RoomAgain to be taken. All other methods belong to one thread, the one that publishes."""

    def __init__(
        self,
        url: str,
        *,
        client_id: str,
        topic: str,
        deliver: Callable[[Event], None],
        queued_bytes_max: int,
        take: Take = no_function,
        version: str = "3.1.1",
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """`topic`, the device's own, is subscribed at once; what comes on others goes to `take`. `name` is the URL
        without user and password. `tls` is used for mqtts URLs (None: the system's authorities)."""
        self.url = url
        self._address = parse_mqtt_url(url)
        self.name = str(self._address)
        self._topic = topic
        self._deliver = deliver
        self._take = take
        self._own_message_id: int | None = None
        self._subscriptions = Subscriptions()
        self._queued_bytes_max = queued_bytes_max
        self._queued: dict[int, int] = {}
        self._queued_bytes = 0
        self._acknowledged: deque[int] = deque()
        self._full = False
        self._reason = ""
        self._version = version
        self._packet_bytes_max: int | None = None
        self._answered = self._left = False
        self.refused = ""
        """Why the broker refused a message (MQTT 5; with 3.1.1 it says nothing), the latest."""
        self._client = self._make_client(client_id, version, tls)
        self._thread = threading.Thread(target=self._run, name="mqtt", daemon=True)

    def _make_client(self, client_id: str, version: str, tls: ssl.SSLContext | None) -> _Client:
        five = version == "5"
        client = _Client(
            CallbackAPIVersion.VERSION2,
            client_id=client_id,
            clean_session=None if five else True,
            protocol=_PROTOCOLS[version],
            reconnect_on_failure=False,
        )
        client.connect_timeout = CONNECT_TIMEOUT_S
        client.max_inflight_messages_set(_IN_FLIGHT_MAX)
        if self._address.tls:
            client.tls_set_context(tls or ssl.create_default_context())
        if self._address.user is not None:
            client.username_pw_set(self._address.user, self._address.password)
        client.on_socket_open = _no_delay
        client.on_socket_register_write = _threaded
        client.on_connect = self._on_connect
        client.on_subscribe = self._on_subscribe
        client.on_message = self._on_message
        client.on_publish = self._on_publish
        client.on_disconnect = self._on_disconnect
        return client

    def start(self) -> None:
        """Begin to connect; Connected or Disconnected will be delivered."""
        self._thread.start()

    def close(self, timeout_s: float = 2.0) -> None:
        """Send DISCONNECT after what is queued already, and wait for the thread to end."""
        self._client.disconnect()
        if self._thread.is_alive():
            self._thread.join(timeout_s)

    def leave(self) -> None:
        """As `close`, but waits for nothing."""
        self._left = True
        self._client.disconnect()

    def has_room(self) -> bool:
        """Whether `publish` may be called. After False, RoomAgain will be delivered."""
        # Announced first: a PUBACK that comes between the two lines is then either seen here or delivered.
        self._full = True
        self._settle()
        self._full = self._queued_bytes >= self._queued_bytes_max or len(self._queued) >= QUEUED_MESSAGES_MAX
        return not self._full

    def _settle(self) -> None:
        while self._acknowledged:
            self._queued_bytes -= self._queued.pop(self._acknowledged.popleft(), 0)

    def payload_bytes_max(self, topic: str) -> int | None:
        """The largest payload on `topic` that the broker takes, once it is connected and where it says so (MQTT 5)."""
        most = self._packet_bytes_max
        return None if most is None else max(1, most - len(topic) - _FRAME_BYTES)

    def publish(self, topic: str, payload: bytes, expires_s: int = 0) -> bool:
        """Queue one message, QoS 1, not retained; False when the connection has ended. `expires_s`: of no use after so
        long (0: always of use), which MQTT 5 tells the broker."""
        size = len(topic) + len(payload) + _FRAME_BYTES
        if self._packet_bytes_max is not None and size > self._packet_bytes_max:
            self._reason = f"a message of {size} bytes, the broker takes {self._packet_bytes_max}; {advice(0x95)}"
            self.leave()
            return False
        properties = None
        if self._version == "5" and expires_s:
            properties = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
            properties.MessageExpiryInterval = expires_s
        info = self._client.publish(topic, payload, qos=1, properties=properties)
        if info.rc != MQTTErrorCode.MQTT_ERR_SUCCESS:
            return False
        self._queued[info.mid] = len(payload)
        self._queued_bytes += len(payload)
        return True

    def tell(self, topic: str, payload: bytes) -> None:
        """Send with QoS 0, or not at all; from any thread."""
        self._client.publish(topic, payload)

    def resubscribe(self, topic_filter: str) -> None:
        """Make the next `listen` subscribe to this filter again."""
        self._subscriptions.repeat(topic_filter)

    def listen(self, filters: tuple[str, ...]) -> None:
        """Have messages for these topic filters come; SubscriptionAnswered will be delivered for what is asked of the
        broker. After the end nothing happens."""
        missing, left = self._subscriptions.want(filters)
        for topic_filter in missing:
            properties = None
            if self._subscriptions.identified:
                properties = Properties(PacketTypes.SUBSCRIBE)  # type: ignore[no-untyped-call]
                properties.SubscriptionIdentifier = self._subscriptions.number(topic_filter)
            _, message_id = self._client.subscribe(topic_filter, qos=1, properties=properties)
            self._subscriptions.asked(topic_filter, message_id)
        for topic_filter in left:
            self._client.unsubscribe(topic_filter)

    def settled(self, answer: SubscriptionAnswered) -> list[str]:
        """The topic filters of functions that an answer is about."""
        return self._subscriptions.answered(answer.message_id, answer.refused)

    # -- in the network thread ---------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            self._client.connect(self._address.host, self._address.port, keepalive=KEEPALIVE_S, **self._options())
            while self._client.loop(_LOOP_S) == MQTTErrorCode.MQTT_ERR_SUCCESS:
                pass
        except ssl.SSLError as error:
            self._reason = explained(error)
        except (OSError, ValueError) as error:
            self._reason = f"{getattr(error, 'strerror', None) or error}; check the broker's address, and that it runs"
        with contextlib.suppress(OSError):
            self._client.disconnect()
        self._deliver(Disconnected(self, self._reason or "connection lost"))

    def _options(self) -> dict[str, Any]:
        """What CONNECT says beside user and client id."""
        if self._version != "5":
            return {}
        properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        properties.SessionExpiryInterval = 0
        properties.ReceiveMaximum = RECEIVE_MAX
        return {"properties": properties, "clean_start": True}

    def _on_connect(
        self, client: paho.Client, _userdata: Any, _flags: Any, reason: ReasonCode, properties: Properties | None
    ) -> None:
        self._answered = True
        if reason.is_failure:
            self._reason = f"the broker refuses the connection: {reason}; {advice_on_connect(reason.value)}"
            client.disconnect()
        elif getattr(properties, "MaximumQoS", 1) == 0:
            self._reason = advice(0x9B)
            client.disconnect()
        elif self._left:
            client.disconnect()
        else:
            self._packet_bytes_max = getattr(properties, "MaximumPacketSize", None)
            self._client.keep_to(getattr(properties, "ReceiveMaximum", 65_535))
            identifiers = getattr(properties, "SubscriptionIdentifierAvailable", 1)
            self._subscriptions.identified = self._version == "5" and identifiers == 1
            _, self._own_message_id = client.subscribe(self._topic, qos=1)

    def _on_subscribe(
        self, client: paho.Client, _userdata: Any, mid: int, reasons: list[ReasonCode], _properties: Any
    ) -> None:
        if mid != self._own_message_id:
            refused = next((str(reason) for reason in reasons if reason.is_failure), "")
            self._deliver(SubscriptionAnswered(self, mid, refused))
        elif any(reason.is_failure for reason in reasons):
            self._reason = f"subscription to {self._topic} refused: {reasons[0]}; {advice(reasons[0].value)}"
            client.disconnect()
        else:
            self._deliver(Connected(self))

    def _on_message(self, _client: paho.Client, _userdata: Any, message: paho.MQTTMessage) -> None:
        if message.topic == self._topic:
            # One byte more than there may be is enough to be refused, and events wait in a queue.
            self._deliver(Received(self, bytes(message.payload[: MESSAGE_BYTES_MAX + 1]), message.topic))
        else:
            identifiers = getattr(message.properties, "SubscriptionIdentifier", ())
            filters = self._subscriptions.numbered(identifiers)
            self._take(message.topic, bytes(message.payload), message.retain, filters)

    def _on_publish(self, _client: paho.Client, _userdata: Any, mid: int, reason: Any, _properties: Any) -> None:
        # paho holds the lock that `publish` needs: nothing here may wait. The thread that publishes does the sums.
        if not self._client.awaits(mid):
            return
        self._acknowledged.append(mid)
        if self._version == "5" and reason.is_failure:
            self.refused = f"the broker refuses messages: {reason}; {advice(reason.value)}"
        if self._full:
            self._deliver(RoomAgain(self))

    def _on_disconnect(
        self, _client: paho.Client, _userdata: Any, _flags: Any, reason: ReasonCode, _properties: Any
    ) -> None:
        if self._reason or not reason.is_failure:
            return
        if not self._answered:
            self._reason = self._client.told or closed_unanswered(self._version)
        elif reason.value > _OWN_REASON:
            self._reason = f"{reason}; {advice(reason.value)}"
        else:
            self._reason = str(reason)
