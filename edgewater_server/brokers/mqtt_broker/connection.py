"""Speak MQTT 3.1.1 or 5 with one client of the embedded broker.

Guarantees: PUBACK and PUBREC leave only after every service's queue or journal has the message, and with
`sync_before_ack` only after the journals' syncs. A QoS 2 message is delivered once, however often it is repeated before
its PUBREL, and so is a sensor's recent QoS 1 message that it resends with DUP. An invalid packet closes only its own
connection. How the bytes are divided into reads, and so into runs, changes neither the messages' order nor the one at
which a publisher must wait.

Limits: a client must send a CONNECT of at most _CONNECT_BYTES_MAX within _CONNECT_TIMEOUT_S.
"""

import asyncio
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol

from edgewater.system.network.listen_addresses import enable_tcp_keepalive
from edgewater_server.brokers.tls_transport import TLS_HANDSHAKE
from stream_jobs.cluster.hosts import is_in_cluster
from stream_jobs.ingest.mqtt_client.packets import split_run

from .acknowledgement_queue import AcknowledgementQueue
from .bridge_repetitions import WithheldMessages, is_mosquitto_bridge, is_repetition
from .packet_stream import PacketStream
from .recent_messages import RecentMessages
from .refused_clients import RefusalKind
from .router import Router
from .settings import MqttSettings
from .shared_wait import SharedWait, choose_wait_s
from .stored_session import StoredSession
from .subscriber_queues import Subscriber
from .unread_topics import UnreadTopics
from .wire import incoming, outgoing
from .wire.fields import PacketError, Reason
from .wire.incoming import Connect, Disconnect, Message, Ping, Puback, Pubrel, Subscribe, Unsubscribe
from .wire.outgoing import encode_acknowledgement

_CONNECT_TIMEOUT_S = 10.0
_CONNECT_BYTES_MAX = 256 * 1024
_KEEP_ALIVE_FACTOR = 1.5
_RUN_MESSAGES_MAX = 512


@dataclass(frozen=True, slots=True)
class Credentials:
    """What the port and the TLS handshake have established about a client.

    Attributes:
        is_open_port: Whether the port needs neither a certificate nor a password.
        certificate_name: The common name of the client's certificate, or None if it has presented none.
        trust: The value of `TlsListener.trust` when the handshake started.
    """

    is_open_port: bool = False
    uses_tls: bool = False
    certificate_name: str | None = None
    trust: int = 0


class Broker(Protocol):
    """The part of the broker's interface that a connection uses."""

    settings: MqttSettings
    awaits_syncs: bool
    router: Router
    shared_wait: SharedWait
    unread_topics: UnreadTopics
    read_buffer: memoryview

    @property
    def port(self) -> int: ...

    def on_opened(self, connection: ClientConnection) -> None: ...

    def admit(self, connection: ClientConnection) -> None: ...

    def on_closed(self, connection: ClientConnection) -> None: ...

    def reject(self, connection: ClientConnection, reason: str, code: Reason, kind: RefusalKind) -> None: ...

    def write_journals(self) -> None: ...

    def sync_journals(self, messages: Iterable[Message]) -> list[asyncio.Future[None]]: ...


class ClientConnection(PacketStream):
    """One client. It has a `session` once the broker has accepted its CONNECT, which is `client`."""

    def __init__(self, broker: Broker, credentials: Credentials) -> None:
        super().__init__(broker.read_buffer, _CONNECT_BYTES_MAX)
        self._broker = broker
        self._router = broker.router
        self.credentials = credentials
        self.address = "an unknown address"
        self.client = Connect()
        self.client_id = ""
        self.user = credentials.certificate_name
        """The name by which the ACL decides. It is None on a port without an ACL."""
        self.session: Subscriber | None = None
        self.will: Message | None = None
        self.held_acknowledgements = AcknowledgementQueue(self) if broker.awaits_syncs else None
        self._opened_at_s = self.now()
        self._withheld = WithheldMessages(self._opened_at_s)
        self._has_received = False
        self._published_at_us = 0
        self._unreleased_ids: set[int] = set()
        self._recent = RecentMessages()
        self._unpublished: list[Message] = []
        """The rest of the run in which the client had to wait."""
        self._has_invalid_packet = False

    # Opening and closing

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if peer := transport.get_extra_info("peername"):
            self.address = str(peer[0])
        self._broker.on_opened(self)

    def buffer_updated(self, nbytes: int) -> None:
        if not self._has_received:
            self._has_received = True
            self._check_first_byte(self._broker.read_buffer[0])
        super().buffer_updated(nbytes)

    def _check_first_byte(self, first_byte: int) -> None:
        if first_byte == TLS_HANDSHAKE:
            has_tls_port = bool(self._broker.settings.identity)
            advice = f"use port {self._broker.port}" if has_tls_port else "write mqtt:// there, or turn TLS off"
            reason = f"uses TLS on a plain-text port; {advice}"
            self._broker.reject(self, reason, Reason.MALFORMED_PACKET, RefusalKind.UNKNOWN_CLIENT)
        elif first_byte != incoming.CONNECT:
            self._broker.reject(self, "does not speak MQTT", Reason.MALFORMED_PACKET, RefusalKind.STRANGER)

    def accept(self, session: Subscriber) -> None:
        """Answer the CONNECT, and handle the client's other packets from now on."""
        self.session = session
        self.will = self.client.will
        self.packet_bytes_max = self._broker.settings.packet_bytes_max
        # A client may pay for each packet, so TCP's probes wait for its own keep-alive.
        enable_tcp_keepalive(self.transport.get_extra_info("socket"), self.client.keep_alive_s * _KEEP_ALIVE_FACTOR)

        is_stored = isinstance(session, StoredSession)
        self.send(
            outgoing.encode_connack(self.client, self.client_id, self.packet_bytes_max, has_stored_session=is_stored)
        )
        if self.held_acknowledgements is not None:
            self.held_acknowledgements.restart_pause()

    def close(self, code: Reason | None = None) -> None:
        """End the connection and publish its will. The client is sent `code` if its version of MQTT allows that."""
        if self.is_closed:
            return
        if self.session is not None and self.session.is_third_party:
            self._broker.shared_wait.end()  # A sensor that leaves without its acknowledgement may never resend.
        if code is not None:
            encode = outgoing.encode_refusal if self.session is None else outgoing.encode_disconnect
            self.send(encode(self.client, code))
        self.close_transport()

        self._broker.on_closed(self)
        if self.will is not None:
            self._router.publish(self.will, self.session, at_us=self._choose_will_time_us())
        self.session = None

    def _choose_will_time_us(self) -> int:
        """Return the time of the will's rows, or 0 for now.

        In a cluster, the client may have said "online" to another host meanwhile, of which this one need not know. So
        the will is dated to the client's last packet here, which precedes that.
        """
        if not is_in_cluster():
            return 0
        read_at_us = time.time_ns() // 1000 - round((self.now() - self.read_at_s) * 1e6)
        return max(read_at_us, self._published_at_us + 1)

    def eof_received(self) -> None:
        self.close()

    def connection_lost(self, _error: Exception | None) -> None:
        self.close()

    def on_packet_error(self, error: PacketError) -> None:
        kind = RefusalKind.UNKNOWN_CLIENT if self.session is None else RefusalKind.CUT_OFF
        self._broker.reject(self, str(error), error.code, kind)

    def enforce_timeouts(self, now_s: float) -> None:
        if self.is_waiting:
            return

        keep_alive_s = self.client.keep_alive_s
        if self.session is None:
            if now_s - self._opened_at_s > _CONNECT_TIMEOUT_S:
                reason = f"sent no complete CONNECT within {_CONNECT_TIMEOUT_S:g} s"
                kind = RefusalKind.UNKNOWN_CLIENT if self._has_received else RefusalKind.STRANGER
                self._broker.reject(self, reason, Reason.UNSPECIFIED_ERROR, kind)
        elif now_s > self.packet_deadline_s:
            reason = "stopped in the middle of a packet; check its network"
            self._broker.reject(self, reason, Reason.KEEP_ALIVE_TIMEOUT, RefusalKind.VANISHED)
        elif keep_alive_s and now_s - self.read_at_s > keep_alive_s * _KEEP_ALIVE_FACTOR:
            reason = f"was idle for longer than its keep-alive of {keep_alive_s} s; check its network, unless it sleeps"
            self._broker.reject(self, reason, Reason.KEEP_ALIVE_TIMEOUT, RefusalKind.VANISHED)

    # Packets

    def before_write(self) -> None:
        self._broker.write_journals()

    def on_writable(self) -> None:
        if self.session is not None:
            self.session.send_queued()

    def on_resumed(self) -> None:
        if self.session is not None:
            self._publish(self.session, self._unpublished)

    def handle_run(self, data: bytes, position: int) -> int:
        session = self.session
        if session is None or self._has_invalid_packet:
            return position

        if data[position] == incoming.PUBACK:
            packet_ids, end = incoming.split_pubacks(data, position)
            if packet_ids:
                session.on_pubacks(packet_ids)
            return end
        if data[position] & incoming.DUP_FLAG:
            return position  # It may have been delivered already, so it goes alone.

        run, end = split_run(
            data, position, _RUN_MESSAGES_MAX, version_5=self.client.is_version_5, bytes_max=self.packet_bytes_max
        )
        if run is None:
            return position
        if (messages := incoming.parse_run(run, self.client)) is None:
            self._has_invalid_packet = True  # Those before it go one by one, and it ends the connection.
            return position
        self._publish(session, messages)
        return end

    def handle_packet(self, first_byte: int, body: bytes) -> None:
        session = self.session
        if session is None:
            self.client = Connect(is_version_5=incoming.is_version_5(body))  # A refusal needs the version too.
            self.client = incoming.parse_connect(body)
            self._broker.admit(self)
            return

        match packet := incoming.parse_packet(first_byte, body, self.client):
            case Message():
                self._publish(session, [packet])
            case Puback():
                session.on_pubacks([packet.packet_id])
            case Pubrel():
                # An unknown id is from an earlier connection, on which its message was delivered.
                self._unreleased_ids.discard(packet.packet_id)
                self.send(encode_acknowledgement(self.client, outgoing.PUBCOMP, packet.packet_id))
            case Subscribe():
                self._subscribe(session, packet)
            case Unsubscribe():
                self._unsubscribe(session, packet)
            case Ping():
                self.send(outgoing.PINGRESP)
            case Disconnect():
                if not packet.keeps_will:
                    self.will = None
                self.close()

    def _publish(self, session: Subscriber, messages: list[Message]) -> None:
        """Deliver and acknowledge a run. What has to wait for a subscriber or a sync is kept for `on_resumed()`."""
        while messages and not self.is_waiting:
            if self.held_acknowledgements:
                self._broker.shared_wait.end()  # The client has a second message in flight.
            if self._is_delivered(messages[0]):
                self._acknowledge_again(messages[0])
                messages = messages[1:]
                continue

            if (full_subscriber := self._router.find_full_subscriber(messages[0].topic, session)) is not None:
                self.wait()
                full_subscriber.call_when_free(self.resume)
                break

            run = self._deliver_start(session, messages)
            if session.is_third_party:
                self._broker.unread_topics.record(run, self)
            self._acknowledge(session, run)
            messages = messages[len(run) :]
        self._unpublished = messages

    def _is_delivered(self, message: Message) -> bool:
        """Return True if the client only repeats a message of this connection."""
        if message.qos == 2:
            return message.packet_id in self._unreleased_ids
        return message.has_dup_flag and message in self._recent

    def _deliver_start(self, session: Subscriber, messages: list[Message]) -> list[Message]:
        """Deliver the first message, with as many others as may follow it at once. Return those."""
        first = messages[0]
        if first.retain and is_mosquitto_bridge(self.client):
            run = [first]  # Whether the next one is a repetition may depend on this one.
            self._publish_from_bridge(session, first)
        else:
            if (held := self.held_acknowledgements) is not None:
                if len(messages) == 1 and session.is_third_party:
                    first.wait_s = choose_wait_s(held.pause_s)
                messages = messages[: held.room]
            run = messages[: self._router.count_publishable(messages)]
            self._router.publish_run(run, session)
            first.wait_s = 0.0  # A retained message is offered again later.

        if first.qos == 2 and not first.is_denied:  # Such a message always comes alone.
            self._unreleased_ids.add(first.packet_id)
        for message in reversed(run):
            if message.arrived_us:
                self._published_at_us = max(self._published_at_us, message.arrived_us)
                break
        return run

    def _publish_from_bridge(self, session: Subscriber, message: Message) -> None:
        """Publish a bridge's retained message, which may be a repetition."""
        now_s = self.now()
        retained = self._router.retained.get(message.topic)
        if (mistaken := self._withheld.take_mistaken(message, retained, now_s)) is not None:
            for subscriber, delivery, _ in self._router.subscriptions.find_matches(message.topic):
                if isinstance(subscriber, StoredSession):
                    subscriber.offer(mistaken, delivery)

        message.is_repetition = is_repetition(message, retained, self._opened_at_s, now_s)
        message.skips_mappings = self._withheld.should_withhold(message, retained, now_s)
        is_accepted = self._router.publish(message, session)
        if is_accepted and message.skips_mappings:
            self._withheld.add(message)
        message.skips_mappings = False  # A mapping that subscribes later needs it as the retained message.

    def _acknowledge(self, session: Subscriber, run: list[Message]) -> None:
        kind = outgoing.PUBREC if run[0].qos == 2 else outgoing.PUBACK
        packets = []
        accepted = []
        for message in run:
            if not message.qos:
                continue
            if message.is_denied:
                packets.append(encode_acknowledgement(self.client, kind, message.packet_id, Reason.NOT_AUTHORIZED))
            else:
                packets.append(encode_acknowledgement(self.client, kind, message.packet_id))
                accepted.append(message)

        if not packets:
            return
        if session.is_third_party:  # The bridge recognizes what agents repeat.
            self._recent.add(accepted)
        self._send_after_sync(packets, accepted)

    def _acknowledge_again(self, message: Message) -> None:
        """Acknowledge a repeated message. It needs no sync, because this packet leaves after the first one."""
        kind = outgoing.PUBREC if message.qos == 2 else outgoing.PUBACK
        self._send_after_sync([encode_acknowledgement(self.client, kind, message.packet_id)], [])

    def _send_after_sync(self, packets: list[bytes], messages: list[Message]) -> None:
        if self.held_acknowledgements is None:
            self.send(b"".join(packets))
        else:
            self.held_acknowledgements.send_after(packets, self._broker.sync_journals(messages))

    def _subscribe(self, session: Subscriber, request: Subscribe) -> None:
        if isinstance(session, StoredSession):
            self.send(outgoing.encode_suback(self.client, request.packet_id, [1] * len(request.subscriptions)))
            session.replace_filters([subscription.filter for subscription in request.subscriptions])
            return

        has_certificate = self.credentials.certificate_name is not None
        codes = []
        with_retained = []
        for subscription in request.subscriptions:
            is_new = subscription.filter not in self._router.subscriptions.get_filters(session)
            code = self._router.subscribe(session, subscription, has_certificate=has_certificate)
            codes.append(code)
            if code < Reason.UNSPECIFIED_ERROR and subscription.wants_retained(is_new=is_new):
                with_retained.append(subscription)

        self.send(outgoing.encode_suback(self.client, request.packet_id, codes))
        for subscription in with_retained:
            self._router.send_retained(session, subscription)

    def _unsubscribe(self, session: Subscriber, request: Unsubscribe) -> None:
        if isinstance(session, StoredSession):
            # A removed mapping leaves once it has the UNSUBACK, so it gets the waiting messages first.
            self._broker.shared_wait.end()
            session.send_queued()

        codes = [self._router.unsubscribe(session, topic_filter) for topic_filter in request.filters]
        self.send(outgoing.encode_unsuback(self.client, request.packet_id, codes))
