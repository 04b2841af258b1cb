"""Handle one client's connection to the embedded MQTT broker.

amqtt reads CONNECT through `ConnectionReader`, and responds to SUBSCRIBE, PINGREQ and QoS 2. This module reads all
later packets in order, handles QoS 0 and 1 messages and the keep-alive, and closes connections without waiting for the
peer.

Guarantees: a PUBACK is sent only after the broker has passed the message to every connected subscriber.

Limits: the packet size, pending requests and QoS 2 messages in flight are limited. A packet may take any time,
as long as it keeps arriving at `_PACKET_BYTES_PER_S_MIN`.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import Any, Protocol

from amqtt.adapters import BufferReader, StreamReaderAdapter, StreamWriterAdapter
from amqtt.errors import AMQTTError, MQTTError, NoDataError
from amqtt.mqtt import packet_class
from amqtt.mqtt.packet import PUBACK, PUBLISH, SUBSCRIBE, UNSUBSCRIBE, MQTTFixedHeader

from edgewater.errors import DecodeError, EdgewaterError, LimitError, RejectError
from edgewater.system.listen_addresses import enable_tcp_keepalive

from .acl import Action
from .amqtt_adapter import AmqttHandler
from .settings import MqttSettings
from .subscriber_queues import SubscriberQueue
from .tls_listener import common_name

__all__ = [
    "ClientConnection",
    "ConnectionReader",
    "ConnectionWriter",
    "MessageRouter",
    "UnexpectedTlsError",
    "Version5Error",
]

_log = logging.getLogger(__name__)
_CLOSE_FLUSH_S = 2.0
_KEEP_ALIVE_FACTOR = 1.5
_PACKET_TIMEOUT_S = 60.0
"""How far a packet may fall behind the minimum rate. It also applies to clients without a keep-alive."""
_PACKET_BYTES_PER_S_MIN = 100
_PENDING_REQUESTS_MAX = 16
_TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS handshake. An MQTT CONNECT starts with 0x10."""
_HANDLERS = {
    5: "handle_pubrec",
    6: "handle_pubrel",
    7: "handle_pubcomp",
    8: "handle_subscribe",
    10: "handle_unsubscribe",
    12: "handle_pingreq",
    14: "handle_disconnect",
}
"""The amqtt method for each packet type that a connected client may send, other than PUBLISH and PUBACK."""


class MessageRouter(Protocol):
    """The part of the broker's interface that a connection uses."""

    settings: MqttSettings
    plugins_manager: Any

    def allows(self, name: str, action: Action, topic: str) -> bool:
        """Return True if the user `name` may perform `action` on `topic`."""

    async def deliver(self, topic: str, payload: bytes | memoryview, qos: int) -> None:
        """Pass a message to its subscribers."""

    async def retain_message(self, source: Any, topic_name: Any, data: Any, qos: int | None = None) -> None:
        """Store a message for future subscribers."""


class Version5Error(MQTTError):
    """The client sent an MQTT 5 CONNECT, which this broker does not support."""


class UnexpectedTlsError(MQTTError):
    """The client started a TLS handshake on a plain-text port."""


class ConnectionReader(StreamReaderAdapter):
    """The reading side of a connection. amqtt reads CONNECT through it, and later packets are read from `stream`."""

    def __init__(self, stream: asyncio.StreamReader) -> None:
        super().__init__(stream)
        self.stream = stream
        self._previous_read = b""

    async def read(self, n: int = -1) -> bytes:
        data = await super().read(n)
        if not self._previous_read and data[:1] == _TLS_HANDSHAKE:
            raise UnexpectedTlsError("a client speaks TLS to a port without it")
        if (self._previous_read, data) == (b"MQTT", b"\x05"):
            # The rest of the packet has a different format than in MQTT 3.1.1, so stop reading here.
            raise Version5Error("a client asks for MQTT 5, this broker speaks 3.1.1")
        self._previous_read = data
        return bytes(data)


class ConnectionWriter(StreamWriterAdapter):
    """The writing side of a connection. Its `close` never waits for the peer."""

    is_closed: bool

    def __init__(self, writer: asyncio.StreamWriter, trust: int, *, open_to_all: bool = True) -> None:
        """`open_to_all` is true if clients on this port need neither a certificate nor a password."""
        super().__init__(writer)
        self._stream = writer
        self._uses_tls = writer.get_extra_info("ssl_object") is not None
        self.name = common_name(writer)
        self.certified = self.name is not None
        self.trust = trust
        self.open_to_all = open_to_all

    def delay_tcp_probes(self, keep_alive_s: int) -> None:
        """Send no TCP probes before the client's own keep-alive is over, because it may pay for each packet."""
        if not self._stream.transport.is_closing():
            enable_tcp_keepalive(self._stream.get_extra_info("socket"), keep_alive_s * _KEEP_ALIVE_FACTOR)

    def waiting(self) -> int:
        return int(self._stream.transport.get_write_buffer_size())

    async def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        transport = self._stream.transport
        if self._uses_tls and transport.is_closing():
            return  # Closing asyncio's TLS transport a second time makes its other methods raise AttributeError.
        transport.close()
        if transport.get_write_buffer_size():
            asyncio.get_running_loop().call_later(_CLOSE_FLUSH_S, transport.abort)

    def abort(self) -> None:
        """Close immediately, discarding unsent data."""
        self.is_closed = True
        self._stream.transport.abort()


class ClientConnection(AmqttHandler):
    """One connected client. It reads the client's packets in order and owns its queue of outgoing messages."""

    def __init__(
        self, broker: MessageRouter, stream: asyncio.StreamReader, writer: ConnectionWriter, qos2_max: int
    ) -> None:
        super().__init__(broker.plugins_manager, _PENDING_REQUESTS_MAX)
        self._broker = broker
        self._stream = stream
        self._loop_time = asyncio.get_running_loop().time
        self._ended: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._tasks: set[asyncio.Task[None]] = set()
        self._qos2_max = qos2_max
        self.outbox = SubscriberQueue(writer, broker.settings, self._loop_time)
        self.name = writer.name
        """The certificate's common name or the authenticated user name. It is None on a port without an ACL."""
        self.certified = writer.certified
        self.trust = writer.trust
        self.read_at = self._loop_time()
        self._packet_deadline = math.inf

    def attach(self, session: Any, reader: Any, writer: Any) -> None:
        super().attach(session, reader, writer)
        # amqtt's timers only log a message, so the broker's monitor enforces the keep-alive instead.
        self.keepalive_timeout = None
        session.delivered_message_queue = asyncio.Queue(self._qos2_max)

    @property
    def idle_too_long(self) -> bool:
        """Whether the client has been silent or stuck within a packet for too long.

        The limits are 1.5 times the keep-alive (MQTT 3.1.1 section 3.1.2.10) and `_PACKET_TIMEOUT_S`, respectively.
        """
        if self._loop_time() > self._packet_deadline:
            return True
        keep_alive = self.session.keep_alive
        return bool(keep_alive) and self._loop_time() - self.read_at > keep_alive * _KEEP_ALIVE_FACTOR

    async def start(self) -> None:
        self._spawn(self._send_loop())
        await super().start()

    async def stop(self) -> None:
        self.outbox.close()
        self.end(None)
        for task in self._tasks - {asyncio.current_task()}:
            task.cancel()
        await super().stop()

    async def wait_disconnect(self) -> Any:
        return await asyncio.shield(self._ended)

    async def handle_disconnect(self, disconnect: Any) -> None:
        self.end(disconnect)

    def end(self, disconnect: Any) -> None:
        """Let amqtt's loop for this client finish. If `disconnect` is None, the client's will is published."""
        if not self._ended.done():
            self._ended.set_result(disconnect)

    def cut(self, reason: str) -> None:
        """Close the connection immediately, without waiting for the client to read what was sent."""
        _log.warning("closing %s: %s", self.session.client_id, reason)
        self.outbox.close()
        self.end(None)
        self.writer.abort()

    def _spawn(self, coroutine: Any) -> None:
        task = asyncio.ensure_future(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            self.cut(f"{task.exception()}")

    async def _send_loop(self) -> None:
        try:
            await self.outbox.run()
        except OSError:
            self.end(None)

    async def read_packets(self) -> None:
        try:
            while await self._read_packet():
                pass
        except (asyncio.IncompleteReadError, OSError, asyncio.CancelledError):
            pass  # The connection is gone or `stop` cancelled this task. The cleanup is the same.
        except (EdgewaterError, AMQTTError, MQTTError, NoDataError, ValueError, IndexError) as error:
            self.cut(str(error))
        self.end(None)

    async def _read_packet(self) -> bool:
        """Read and handle one control packet. Return False after DISCONNECT."""
        first_byte, length = await self._stream.readexactly(2)
        self.read_at = self._loop_time()
        self._packet_deadline = self.read_at + _PACKET_TIMEOUT_S
        if length & 0x80:
            length &= 0x7F
            for shift in (7, 14, 21):
                (byte,) = await self._stream.readexactly(1)
                length |= (byte & 0x7F) << shift
                if not byte & 0x80:
                    break
            else:
                raise DecodeError("the length of an MQTT packet has more than four bytes")
        if length > self._broker.settings.packet_bytes_max:
            raise LimitError(
                "MQTT packet bytes",
                length,
                self._broker.settings.packet_bytes_max,
                "send smaller batches or raise mqtt.packet_bytes_max",
            )
        body = await self._read_body(length)
        self._packet_deadline = math.inf
        kind = first_byte >> 4
        if kind == PUBLISH and first_byte & 0x06 != 0x04:
            await self._on_publish(first_byte, body)
        elif kind == PUBACK:
            self.outbox.on_puback(int.from_bytes(body[:2], "big"))
        else:
            await self._on_other_packet(first_byte, body)
        return kind != 14

    async def _read_body(self, length: int) -> bytes:
        """Read a packet's body. Arriving bytes count as life, because a client cannot ping within a packet."""
        body = bytearray()
        while len(body) < length:
            chunk = await self._stream.read(length - len(body))
            if not chunk:
                raise asyncio.IncompleteReadError(b"", length)
            self.read_at = self._loop_time()
            if len(chunk) == length:
                return chunk
            body += chunk
            earned_s = len(chunk) / _PACKET_BYTES_PER_S_MIN
            self._packet_deadline = min(self._packet_deadline + earned_s, self.read_at + _PACKET_TIMEOUT_S)
        return bytes(body)

    async def _on_publish(self, first_byte: int, body: bytes) -> None:
        """Deliver a QoS 0 or 1 PUBLISH to all subscribers, then send PUBACK for QoS 1."""
        topic_end = 2 + int.from_bytes(body[:2], "big")
        qos = first_byte >> 1 & 0x03
        payload_at = topic_end + (2 if qos else 0)
        if qos == 3 or payload_at > len(body):
            raise DecodeError("a PUBLISH packet is shorter than its topic, or of QoS 3")
        topic = body[2:topic_end].decode("utf-8")
        if not topic or topic[0] == "$" or "+" in topic or "#" in topic or "\0" in topic:
            raise RejectError(f"{topic!r} cannot be published to; use a topic without wildcards and leading $")
        payload = memoryview(body)[payload_at:]
        if self.name is None or self._broker.allows(self.name, "publish to", topic):
            await self._broker.deliver(topic, payload, qos)
            if first_byte & 0x01:
                await self._broker.retain_message(self.session, topic, bytes(payload), qos)
        if qos and not self.writer.is_closed:
            self.writer.write(b"\x40\x02" + body[topic_end:payload_at])
            if self.writer.waiting() > 65536:
                await self.writer.drain()

    async def _on_other_packet(self, first_byte: int, body: bytes) -> None:
        """Pass a packet to amqtt's handler. A QoS 2 PUBLISH gets its own task, because it waits for PUBREL."""
        header = MQTTFixedHeader(first_byte >> 4, first_byte & 0x0F, len(body))
        if header.packet_type != PUBLISH and header.packet_type not in _HANDLERS:
            raise RejectError(f"a connected client cannot send an MQTT packet of type {header.packet_type}")
        packet = await packet_class(header).from_stream(BufferReader(body), fixed_header=header)
        if header.packet_type in (SUBSCRIBE, UNSUBSCRIBE) and not packet.payload.topics:
            raise DecodeError("a SUBSCRIBE or UNSUBSCRIBE packet is shorter than its filters")
        if header.packet_type != PUBLISH:
            await getattr(self, _HANDLERS[header.packet_type])(packet)
        elif len(self._tasks) > self._qos2_max:
            raise LimitError("QoS 2 messages in flight", len(self._tasks), self._qos2_max, "use QoS 1")
        else:
            self._spawn(self.handle_publish(packet))
