"""Implement the embedded MQTT broker: amqtt with a bounded, order-preserving delivery path.

amqtt handles CONNECT, SUBSCRIBE, PINGREQ and QoS 2, and stores subscriptions, wills and retained messages. Edgewater
delivers QoS 0 and 1 messages itself (see `subscriber_queues.py`). It also fills gaps in amqtt 0.12.1: a second client
with the same id replaces the first, keep-alive is enforced, sizes and queues are limited, closing a stalled connection
does not hang, and a retained message goes only to its subscribers. docs/adr/0003-mqtt-brokers.md explains the choice of
broker and what it cannot do.

With the `identity` setting, clients connect over TLS with a certificate. `acl.py` then decides which messages, wills
and retained messages each common name may publish and read. A denied message is acknowledged, dropped and reported.
Client ids are scoped by user name, so no client can take over another user's session.

Guarantees: delivery is QoS 1 while all clients stay connected. A PUBACK means that the message is in the connection or
queue of each connected subscriber. Nothing survives a restart, and all sessions are clean, so an offline subscriber
misses messages. Devices therefore trim their spools on the bridge's acknowledged seq, never on PUBACK.

Limits: connections, packet size, each subscriber's queued bytes and messages, subscriptions and retained bytes are
limited (see `settings.py`). At a limit, publishers wait or the client is disconnected. Subscriptions are granted at
most QoS 1.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from pathlib import Path
from typing import Any, NoReturn

from edgewater.errors import quote_value
from edgewater.protocol.dead_letter_records import TokenBucket
from edgewater.protocol.topic_filters import filter_matches
from edgewater.system.listen_addresses import enable_tcp_keepalive, listen_error
from edgewater.tls.certificate_names import is_user

from .acl import AccessControlList, Action
from .amqtt_adapter import AmqttBroker, AMQTTError, BrokerError, MQTTError
from .connection import ClientConnection, ConnectionReader, ConnectionWriter, UnexpectedTlsError, Version5Error
from .denied_publishes import DenialTracker
from .handshake_errors import classify_handshake_error, explain_client_handshake_error
from .password_auth import PasswordAuthenticator
from .refused_clients import RefusalKind, RefusedClients
from .sensor_acl import describe_allowed_topics, is_routine_denial
from .settings import MqttSettings
from .subscriber_queues import SubscriberCache
from .tls_listener import TlsListener
from .withheld_subscriptions import WithheldSubscriptions, describe_missing_grant, is_function_subscription

__all__ = ["EmbeddedBroker"]

_log = logging.getLogger(__name__)
_CONNECT_TIMEOUT_S = 10.0
_FILTERS_MAX = 50_000
_FILTER_CHARACTERS_MAX = 1024
_SUBACK_FAILURE = 0x80
_RETAINED_OVERHEAD_BYTES = 512
"""The estimated size of a retained message apart from its topic and payload."""
_CONNACK_WRONG_PASSWORD = b"\x20\x02\x00\x04"
_CONNACK_NOT_AUTHORIZED = b"\x20\x02\x00\x05"
_CONNACK_UNSUPPORTED_VERSION = b"\x20\x03\x00\x84\x00"
"""The reason code for an unsupported protocol version, in the format of MQTT 5 (section 3.2)."""


class EmbeddedBroker(AmqttBroker):
    """amqtt's broker with Edgewater's connection handling. `access` applies to authenticated clients."""

    def __init__(self, settings: MqttSettings, access: AccessControlList) -> None:
        binds = {"default": f"{settings.host}:{settings.port}"}
        if settings.local_port:
            binds["local"] = f"127.0.0.1:{settings.local_port}"
        if settings.plain_text_port:
            binds["plain"] = f"{settings.host}:{settings.plain_text_port}"
        super().__init__(binds)
        self.settings = settings
        self.refusals = DenialTracker()
        self.refused_clients = RefusedClients()
        self._access = self._base_access = access
        self._logins = PasswordAuthenticator(Path(settings.passwords)) if settings.passwords else None
        self._tls_listener: TlsListener | None = None
        if settings.identity:
            self._tls_listener = TlsListener(
                Path(settings.identity),
                self._on_handshake_done,
                self._on_handshake_failed,
                require_certificate=self._logins is None,
            )
        self.connections = 0
        self.received = 0
        self.received_bytes = 0
        self.refused = 0
        self.cut_off = 0
        self._sent_by_closed_sessions = 0
        self._retained_bytes = 0
        self._retained_log = TokenBucket(1 / 60, 1)
        self._cache: SubscriberCache[Any] = SubscriberCache(self._may_read)
        self._withheld = WithheldSubscriptions()
        self._filters: dict[int, dict[str, None]] = {}
        """The topic filters of each session, keyed by `id(session)`."""
        self.reload_passwords()

    @property
    def port(self) -> int:
        """The port that the broker listens on. It is available after `start`."""
        return int(self.get_listener("default").instance.sockets[0].getsockname()[1])

    async def start(self) -> None:
        """Start listening. Raise StopError if a port cannot be bound."""
        try:
            await super().start()
        except (AMQTTError, BrokerError, OSError) as error:
            raise listen_error(*self._find_failed_address(error), error) from error

    def _find_failed_address(self, error: BaseException) -> tuple[str, int]:
        """Return the address of the listener that `error` is about. Only asyncio's message names it."""
        settings = self.settings
        message = str(error.__cause__ or error)
        for host, port in (("127.0.0.1", settings.local_port), (settings.host, settings.plain_text_port)):
            if port and f", {port})" in message:
                return host, port
        return settings.host, settings.port

    def counters(self) -> dict[str, int]:
        """Return the metrics for the status file: totals since startup, and the current connections and backlog."""
        outboxes = [handler.outbox for _, handler in self.sessions.values()]
        return {
            "connections": self.connections,
            "messages_received": self.received,
            "bytes_received": self.received_bytes,
            "messages_sent": self._sent_by_closed_sessions + sum(outbox.sent for outbox in outboxes),
            "bytes_waiting": sum(outbox.bytes for outbox in outboxes),
            "connections_refused": self.refused,
            "subscribers_cut_off": self.cut_off,
        }

    async def open_listener(self, name: str) -> asyncio.Server | None:
        if name == "default" and self._tls_listener is not None:
            return await self._tls_listener.open(self.settings.host, self.settings.port)
        return None

    async def _on_handshake_done(self, trust: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self.stream_connected(reader, writer, "default", trust)

    def _on_handshake_failed(self, address: str, error: ssl.SSLError) -> None:
        reason = f"failed the TLS handshake: {explain_client_handshake_error(error)}"
        self.refused_clients.record_refusal(address, reason, classify_handshake_error(error), time.monotonic())
        if error.reason != "HTTP_REQUEST":  # That is a health check or a browser, and no MQTT client.
            self._report_rejected_client(address, reason)

    def _report_rejected_client(self, address: str, reason: str) -> None:
        self.refusals.record_rejected_client(address, reason, now_s=time.monotonic(), time_s=time.time())

    async def reload_certificates(self) -> None:
        """Load changed certificates, and disconnect clients that were verified with older CAs or revocation lists."""
        listener = self._tls_listener
        if listener is None:
            return
        default = self.get_listener("default")
        default.instance = await listener.reload(default.instance)
        for _, handler in list(self.sessions.values()):
            if handler.certified and handler.trust != listener.trust:
                handler.cut("CAs or revoked certificates have changed; it may reconnect")

    def reload_passwords(self) -> None:
        """Load a changed password file, and disconnect the clients whose password has changed."""
        if self._logins is None or not (changed := self._logins.reload()):
            return
        self._access = self._base_access.with_rules(self._logins.rules())
        self._cache.clear()
        for _, handler in list(self.sessions.values()):
            if not handler.certified and handler.name in changed:
                handler.cut("its password was changed or revoked")

    def allows(self, name: str, action: Action, topic: str) -> bool:
        """Return True if the ACL allows the action. A denial is counted and reported unless it is routine."""
        denied = self._access.denies(name, action, topic)
        is_sensor = self._logins is not None and name in self._logins.sensors
        if denied and not (is_sensor and is_routine_denial(action, topic)):
            advice = (describe_allowed_topics(name),) if is_sensor else ()
            self.refusals.record_denial(name, action, topic, *advice, now_s=time.monotonic(), time_s=time.time())
        return not denied

    def _may_read(self, session: Any, topic: str) -> bool:
        return session.username is None or not self._access.denies(session.username, "read", topic)

    async def stream_connected(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, listener_name: str, trust: int = 0
    ) -> None:
        """Serve a connection until it ends. `trust` is the value of `TlsListener.trust` when it was accepted."""
        if self.connections >= self.settings.connections_max:
            self.refused += 1
            self.refusals.record_drop(
                f"a connection was closed: there are {self.connections} already; raise connections_max in [mqtt]",
                time.time(),
            )
            writer.transport.abort()
            return
        self.connections += 1
        writer.transport.set_write_buffer_limits(high=256 * 1024)
        enable_tcp_keepalive(writer.get_extra_info("socket"))
        try:
            open_to_all = self._tls_listener is None or listener_name == "local"
            await self.external_connected(
                ConnectionReader(reader), ConnectionWriter(writer, trust, open_to_all=open_to_all), listener_name
            )
        except (OSError, ValueError, IndexError) as error:
            _log.warning("closing a connection: %s", error)
        finally:
            self.connections -= 1
            writer.close()

    async def open_session(self, reader: Any, writer: Any) -> tuple[ClientConnection, Any]:
        """Let amqtt read CONNECT, authenticate the client, and disconnect any other client with the same id.

        Nothing is awaited between removing the old session and registering the new one.
        """
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                session = await self.read_connect(reader, writer)
        except Version5Error:
            writer.write(_CONNACK_UNSUPPORTED_VERSION)
            raise
        except UnexpectedTlsError:
            address = (writer.get_peer_info() or ("somebody",))[0]
            advice = f"use port {self.port}" if self.settings.identity else "write mqtt:// there, or turn TLS off"
            self._report_rejected_client(address, f"uses TLS on a plain-text port; {advice}")
            raise
        except TimeoutError:
            raise MQTTError(f"no CONNECT within {_CONNECT_TIMEOUT_S} s") from None
        if writer.name is None and not writer.open_to_all:
            await self._log_in(session, writer)
        session.username = writer.name
        if writer.certified:
            listener = self._tls_listener
            if not writer.name or listener is None or writer.trust != listener.trust:
                raise MQTTError(f"the certificate of {writer.name!r} has no common name, or must be verified again")
            if is_user(writer.name):
                reason = f"presented the certificate of {writer.name}, which is valid only at the controller"
                await self._refuse(session, writer, reason, _CONNACK_NOT_AUTHORIZED)
        if writer.name is not None:
            session.client_id = f"{writer.name}/{session.client_id}"
            self.refused_clients.record_connection(str(session.remote_address), writer.name)
        writer.delay_tcp_probes(session.keep_alive)
        # Every session is clean. CONNACK says "no session present", which MQTT always allows.
        session.clean_session = True
        session.parent = 0
        while session.client_id in self.sessions:
            await self._remove_session(session.client_id)
        return ClientConnection(self, reader.stream, writer, self.settings.in_flight_max), session

    async def _log_in(self, session: Any, writer: ConnectionWriter) -> None:
        """Verify the password and set the writer's user name. On failure, send a CONNACK and raise MQTTError."""
        assert self._logins is not None, "without passwords, TLS requires a certificate"
        address = str(session.remote_address)
        # The password may have been created just now.
        self.reload_passwords()
        failure = await self._logins.check_login(
            address, session.username, session.password, plain_text=writer.get_ssl_info() is None
        )
        if failure:
            is_sensor = session.username in self._logins.sensors
            kind = RefusalKind.DEVICE if is_sensor else RefusalKind.STRANGER
            self.refused_clients.record_refusal(address, failure, kind, time.monotonic(), session.username or "")
            connack = _CONNACK_WRONG_PASSWORD if session.username else _CONNACK_NOT_AUTHORIZED
            await self._refuse(session, writer, failure, connack)
        writer.name = session.username

    async def _refuse(self, session: Any, writer: ConnectionWriter, reason: str, connack: bytes) -> NoReturn:
        self._report_rejected_client(str(session.remote_address), reason)
        writer.write(connack)
        await writer.close()
        raise MQTTError(reason)

    async def _remove_session(self, client_id: str) -> None:
        """Delete a session and close its connection."""
        session, handler = self.sessions.pop(client_id)
        self._sent_by_closed_sessions += handler.outbox.sent
        self.remove_all_subscriptions(session)
        handler.end(None)
        await handler.stop()

    async def on_disconnected(self, session: Any, handler: Any) -> None:
        if self._find_connection(session) is handler:
            await self._remove_session(session.client_id)

    def _find_connection(self, session: Any) -> Any:
        """Return the current connection of the session's client id, or None. It may belong to a newer session."""
        return self.sessions.get(session.client_id, (None, None))[1]

    async def monitor_sessions(self) -> None:
        """Enforce keep-alives."""
        while True:
            await asyncio.sleep(1)
            for _, handler in list(self.sessions.values()):
                if handler.session is not None and handler.idle_too_long:
                    handler.cut("idle for longer than its keep-alive, or stopped within a packet")

    async def add_subscription(self, subscription: tuple[str, int], session: Any) -> int:
        """Subscribe a session to a (filter, QoS) pair, and return SUBACK's code: the granted QoS or a failure."""
        topic_filter, qos = subscription
        if topic_filter.startswith("$share/") or len(topic_filter) > _FILTER_CHARACTERS_MAX:
            return _SUBACK_FAILURE  # amqtt would grant a shared subscription but never deliver to it.
        is_new = topic_filter not in self.subscriptions and topic_filter not in self._withheld.by_filter
        if is_new and len(self.subscriptions) + len(self._withheld.by_filter) >= _FILTERS_MAX:
            return _SUBACK_FAILURE
        if self._must_withhold(session, topic_filter):
            self._add_withheld_subscription(topic_filter, session)
            return min(qos, 1)
        if session.username is not None and not self.allows(session.username, "subscribe to", topic_filter):
            return _SUBACK_FAILURE

        self.remove_subscription(topic_filter, session)
        granted = int(await super().add_subscription((topic_filter, min(qos, 1)), session))
        if granted != _SUBACK_FAILURE:
            self._filters.setdefault(id(session), {})[topic_filter] = None
            self._cache.on_subscription_changed(topic_filter, subscribed=True)
        return granted

    def _must_withhold(self, session: Any, topic_filter: str) -> bool:
        handler = self._find_connection(session)
        if handler is None or not handler.certified or not is_function_subscription(session.username, topic_filter):
            return False
        return self._access.denies(session.username, "subscribe to", topic_filter)

    def _add_withheld_subscription(self, topic_filter: str, session: Any) -> None:
        self._withheld.add(topic_filter, session)
        self._filters.setdefault(id(session), {})[topic_filter] = None
        if retained := next((topic for topic in self.retained_messages if filter_matches(topic_filter, topic)), ""):
            self._report_withheld_message(session.username, retained)

    def _report_withheld_message(self, name: str, topic: str) -> None:
        advice = describe_missing_grant(name)
        self.refusals.record_denial(name, "read", topic, advice, now_s=time.monotonic(), time_s=time.time())

    def remove_subscription(self, topic_filter: str, session: Any) -> int:
        """Unsubscribe a session from one filter, and return the number of subscriptions removed."""
        self._withheld.remove(topic_filter, session)
        self._filters.get(id(session), {}).pop(topic_filter, None)
        entries = self.subscriptions.get(topic_filter, [])
        # Sessions are compared by identity, because a reconnected client has the same client id.
        remaining = [entry for entry in entries if entry[0] is not session]
        removed = len(entries) - len(remaining)
        if removed:
            entries[:] = remaining
            if not remaining:
                del self.subscriptions[topic_filter]
            self._cache.on_subscription_changed(topic_filter, subscribed=bool(remaining))
        return removed

    def remove_all_subscriptions(self, session: Any) -> None:
        for topic_filter in self._filters.pop(id(session), {}):
            self.remove_subscription(topic_filter, session)

    async def deliver(self, topic: str, payload: bytes | memoryview, qos: int) -> None:
        """Put a message into each subscriber's queue. Wait while one is full, and disconnect a stalled subscriber."""
        self.received += 1
        self.received_bytes += len(payload)
        if self._withheld.by_filter:
            for name in self._withheld.find_subscribers(topic):
                self._report_withheld_message(name, topic)

        encoded_topic = topic.encode()
        topic_field = len(encoded_topic).to_bytes(2, "big") + encoded_topic
        for session, qos_max in self._cache.subscribers(topic, self.subscriptions):
            handler = self._find_connection(session)
            if handler is None or handler.session is not session:
                continue
            if handler.outbox.full and not await handler.outbox.space():
                self.cut_off += 1
                reason = f"its queue was full and it read nothing for {self.settings.stall_timeout_s} s"
                self.refusals.record_drop(f"messages for {quote_value(session.client_id)}: {reason}", time.time())
                handler.cut(reason)
            handler.outbox.offer(topic_field, payload, min(qos, qos_max))

    async def route_message(self, session: Any, topic: Any, data: Any, qos: int | None) -> None:
        name = session.username
        if topic and data is not None and (name is None or self.allows(name, "publish to", topic)):
            await self.deliver(topic, bytes(data), 1 if qos is None else qos)

    async def retain_message(self, source: Any, topic_name: Any, data: Any, qos: int | None = None) -> None:
        """Store a retained message, unless the ACL denies it or it would exceed `retained_bytes_max`."""
        if source.username is not None and self._access.denies(source.username, "publish to", topic_name):
            return  # The denial was already counted when the message was published.
        previous = self.retained_messages.get(topic_name)
        change = _retained_size(topic_name, data) - (_retained_size(topic_name, previous.data) if previous else 0)
        if change > 0 and self._retained_bytes + change > self.settings.retained_bytes_max:
            self.refusals.record_drop(
                f"{quote_value(topic_name)} is not retained: {self._retained_bytes:,} bytes are already; raise "
                "retained_bytes_max in [mqtt]",
                time.time(),
            )
            if self._retained_log.try_acquire(time.monotonic()):
                _log.warning("not retaining %.200s: %d bytes are retained already", topic_name, self._retained_bytes)
            return
        self._retained_bytes += change
        await super().retain_message(None, topic_name, data, qos)

    def send_retained_messages(self, subscription: tuple[str, int], session: Any) -> None:
        topic_filter, qos = subscription
        handler = self._find_connection(session)
        # The client may have disconnected before its subscription was processed.
        if handler is None or all(
            subscriber is not session for subscriber, _ in self.subscriptions.get(topic_filter, ())
        ):
            return
        outbox = handler.outbox
        for topic, message in self.retained_messages.items():
            if not outbox.full and filter_matches(topic_filter, topic) and self._may_read(session, topic):
                topic_field = len(topic.encode()).to_bytes(2, "big") + topic.encode()
                outbox.offer(topic_field, bytes(message.data), min(qos, message.qos or 0), retain=True)


def _retained_size(topic: str, data: Any) -> int:
    """Return the approximate memory that a retained message takes. An empty message is a deletion and takes none."""
    return len(data) + len(topic) + _RETAINED_OVERHEAD_BYTES if data else 0
