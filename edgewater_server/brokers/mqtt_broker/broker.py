"""The embedded MQTT broker: its ports, and which clients it admits and disconnects.

`connection.py` speaks the protocol, `router.py` delivers messages, and `mapping_sessions.py` keeps those that the
mappings of `edgewater up` want. docs/adr/0003-mqtt-brokers.md explains why the broker is our own.

With the `identity` setting, clients connect over TLS with a certificate or a password, and `acl.py` decides what each
may publish and read. Client ids are scoped by user name, so no client can take over another user's connection.

Guarantees: an acknowledged message is in the queue of each connected service, and in the journal of each mapping
that wants it. All other sessions end with their connection, so agents trim their spools only on the bridge's
acknowledgement. Another service's mapping is refused if `up` journals one of the same name.

Limits: see `settings.py`. At a limit, publishers wait, a slow subscriber loses messages, or a client is disconnected.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from edgewater.errors import quote_value
from edgewater.protocol.mqtt_url import MqttAddress
from edgewater.system.network.listen_addresses import listen_error
from edgewater.tls.certificate_names import is_host, is_user
from stream_jobs.cluster.hosts import is_in_cluster

from .acl import AccessControlList, AclRule
from .command_topics import CommandTopic, select_own_commands
from .connection import ClientConnection, Credentials
from .denied_publishes import DenialTracker
from .enrollment_list import EnrollmentList
from .mapping_sessions import MappingSessions, SessionSource
from .packet_stream import READ_BYTES
from .password_auth import PasswordAuthenticator
from .refused_clients import RefusalKind, RefusedClients
from .retained_file import save_retained, take_retained
from .router import Router
from .service_queues import ServiceQueue, choose_queue_type, find_mapping_name
from .settings import MqttSettings
from .shared_wait import SharedWait
from .stored_session import StoredSession
from .subscriber_queues import Subscriber, SubscriberQueue
from .tls_listener import TlsListener
from .unread_topics import UnreadTopics
from .wire.fields import Reason
from .wire.incoming import Message

_log = logging.getLogger(__name__)
_CHECK_INTERVAL_S = 1.0
_BACKLOG = 1024


class EmbeddedBroker:
    """`access` applies to authenticated clients. Stored sessions need `session_source`.

    With `run_dir`, retained messages survive an orderly restart.
    """

    def __init__(
        self,
        settings: MqttSettings,
        access: AccessControlList,
        session_source: SessionSource | None = None,
        run_dir: Path | None = None,
    ) -> None:
        self.settings = settings
        self.awaits_syncs = settings.sync_before_ack and session_source is not None
        """Whether acknowledgements wait for the journals. Only the broker of `up` has any."""
        self.refusals = DenialTracker()
        self.refused_clients = RefusedClients()
        self.router = Router(access, self.refusals, settings.retained_bytes_max)
        self.unread_topics = UnreadTopics(self.router.subscriptions, settings)
        self._run_dir = run_dir
        self.read_buffer = memoryview(bytearray(READ_BYTES))
        self.connections: set[ClientConnection] = set()
        self._by_client_id: dict[tuple[str | None, str], ClientConnection] = {}
        self._outside_mappings: dict[ClientConnection, str] = {}
        """The connected mappings of services other than that of `up`, with their names."""
        self._servers: list[asyncio.Server] = []
        self._login_tasks: set[asyncio.Task[None]] = set()
        self._refused = self._cut_off = self._sent_to_closed = 0

        self.shared_wait = SharedWait()
        self.mappings: MappingSessions | None = None
        if session_source is not None:
            self.mappings = MappingSessions(
                session_source, settings, self.router, self.shared_wait, self.refusals, self._dismiss_second_readers
            )

        self._base_access = access
        self._commands: list[CommandTopic] = []
        self._rebirth_rules: list[AclRule] = []
        self._logins = PasswordAuthenticator(Path(settings.passwords)) if settings.passwords else None
        self._tls: TlsListener | None = None
        if settings.identity:
            self._tls = TlsListener(
                Path(settings.identity),
                partial(ClientConnection, self),
                self._report_refusal,
                require_certificate=self._logins is None,
            )
        self._enrollment = None if session_source is None else EnrollmentList(session_source.access.folder, settings)
        self.reload_passwords()

    # Starting and stopping

    @property
    def port(self) -> int:
        """The port that the broker listens on. It is available after `start`."""
        return int(self._servers[0].sockets[0].getsockname()[1])

    async def start(self) -> None:
        """Load the sessions and retained messages, and start listening. Raise StopError if a port cannot be bound."""
        settings = self.settings
        open_port = partial(ClientConnection, self, Credentials(is_open_port=True))
        await self._bind(settings.host, settings.port, open_port if self._tls is None else self._tls.create_protocol)
        if settings.local_port:
            await self._bind("127.0.0.1", settings.local_port, open_port)
        if settings.plain_text_port:
            await self._bind(settings.host, settings.plain_text_port, partial(ClientConnection, self, Credentials()))

        if self.mappings is not None:
            local_host = "127.0.0.1" if settings.local_port else settings.host
            self.mappings.open(str(MqttAddress(local_host, settings.local_port or self.port)))
        # The sessions have their filters by now. Otherwise each restart would store every retained value again.
        if self._run_dir is not None:
            for message in take_retained(self._run_dir, self.refusals.raise_alert):
                self.router.retain(message)

        for server in self._servers:
            try:
                await server.start_serving()
            except OSError as error:
                self._save_retained()
                host, port, *_ = server.sockets[0].getsockname()
                raise listen_error(host, port, error) from error
        self._check_connections()

    async def _bind(self, host: str, port: int, create_protocol: Callable[[], asyncio.BufferedProtocol]) -> None:
        loop = asyncio.get_running_loop()
        try:
            server = await loop.create_server(create_protocol, host, port, backlog=_BACKLOG, start_serving=False)
        except OSError as error:
            raise listen_error(host, port, error) from error
        self._servers.append(server)

    async def shutdown(self) -> None:
        """Save the retained messages, close all connections, and sync the journals."""
        self._check_timer.cancel()
        for server in self._servers:
            server.close()
        await self._send_held_acknowledgements()

        self._save_retained()
        for connection in list(self.connections):
            connection.will = None  # A will would tell the lake that the client has failed.
            connection.close(Reason.SHUTTING_DOWN if connection.session else None)

        if self.mappings is not None:
            await self.mappings.close()
        await asyncio.sleep(0)  # The sockets are closed in the loop's next iteration.

    async def _send_held_acknowledgements(self) -> None:
        """Finish the syncs that clients wait for. They would otherwise resend messages that the journals have."""
        while self.mappings is not None and any(connection.held_acknowledgements for connection in self.connections):
            for connection in self.connections:
                connection.wait()
            await self.mappings.wait_until_idle()
            await asyncio.sleep(0)  # The callbacks of a finished sync run in the loop's next iteration.

    def _save_retained(self) -> None:
        if self._run_dir is None:
            return

        # No will is published for a client that dies during the restart, so its "online" would stay forever.
        will_topics = {
            connection.will.topic
            for connection in self.connections
            if connection.will is not None
            and self.router.is_permitted(connection.user, "publish to", connection.will.topic)
        }
        messages = self.router.retained.find("#", time.monotonic())
        save_retained(self._run_dir, [message for message in messages if message.topic not in will_topics])

    def counters(self) -> dict[str, Any]:
        """Return the metrics for the status file: totals since startup, and the current connections and backlog."""
        sessions = {connection.session for connection in self.connections if connection.session is not None}
        if self.mappings is not None:
            sessions.update(self.mappings.sessions.values())
        return {
            "connections": len(self.connections),
            "messages_received": self.router.received,
            "bytes_received": self.router.received_bytes,
            "messages_sent": self._sent_to_closed + sum(session.sent for session in sessions),
            "bytes_waiting": sum(session.queued_bytes for session in sessions),
            "connections_refused": self._refused,
            "subscribers_cut_off": self._cut_off,
        }

    def write_journals(self) -> None:
        if self.mappings is not None:
            self.mappings.write()

    def sync_journals(self, messages: Iterable[Message]) -> list[asyncio.Future[None]]:
        """Request a sync of each journal that keeps one of these messages."""
        find_matches = self.router.subscriptions.find_matches
        syncs: dict[Subscriber, asyncio.Future[None]] = {}
        for message in messages:
            topic = message.topic
            for subscriber, _, _ in find_matches(topic):
                if subscriber not in syncs and isinstance(subscriber, StoredSession) and subscriber.may_delay(topic):
                    syncs[subscriber] = subscriber.request_sync()
        return list(syncs.values())

    # Admitting clients

    def on_opened(self, connection: ClientConnection) -> None:
        count = len(self.connections)
        if not self._servers[0].is_serving():
            connection.close()  # Its TLS handshake has outlasted the shutdown.
        elif count < self.settings.connections_max:
            self.connections.add(connection)
        else:
            self._refused += 1
            advice = "raise connections_max in [mqtt]"
            self.refusals.record_drop(f"a connection was closed: there are {count} already; {advice}")
            reason = f"found all {count} connections in use; {advice}"
            self.reject(connection, reason, Reason.QUOTA_EXCEEDED, RefusalKind.UNKNOWN_CLIENT)

    def admit(self, connection: ClientConnection) -> None:
        """Accept or refuse a client that has sent its CONNECT."""
        credentials = connection.credentials
        connection.client_id = connection.client.client_id or f"auto-{secrets.token_hex(8)}"
        if credentials.certificate_name is not None:
            self._admit_by_certificate(connection, credentials.certificate_name)
        elif not credentials.is_open_port:
            connection.wait()
            task = asyncio.create_task(self._admit_by_password(connection))
            self._login_tasks.add(task)
            task.add_done_callback(self._login_tasks.discard)
        elif self.mappings is not None and self.mappings.is_mapping(connection.client):
            self.mappings.attach(connection)
        else:
            self._start_session(connection)

    def _admit_by_certificate(self, connection: ClientConnection, name: str) -> None:
        if self._has_outdated_trust(connection):
            connection.close()  # Its next handshake verifies the certificate again.
        elif not name:
            reason = "presented a certificate without a common name; `edgewater enroll` issues a valid one"
            self.reject(connection, reason, Reason.NOT_AUTHORIZED, RefusalKind.DEVICE)
        elif is_user(name) or is_host(name):
            server = "controller" if is_user(name) else "CA"
            reason = f"presented the certificate of {name}, which is valid only at the {server}"
            self.reject(connection, reason, Reason.NOT_AUTHORIZED, RefusalKind.UNKNOWN_CLIENT)
        else:
            self._start_session(connection)

    async def _admit_by_password(self, connection: ClientConnection) -> None:
        assert self._logins is not None, "without passwords, every port is open or requires a certificate"
        client = connection.client
        self.reload_passwords()  # The password may have been created just now.
        if client.user in self._logins.sensors:
            connection.user = client.user  # If the password changes during its check, this closes the connection.
        failure = await self._logins.check_login(
            connection.address, client.user, client.password, plain_text=not connection.credentials.uses_tls
        )

        if failure:
            kind = RefusalKind.DEVICE if connection.user else RefusalKind.UNKNOWN_CLIENT
            self.reject(connection, failure, Reason.BAD_PASSWORD if client.user else Reason.NOT_AUTHORIZED, kind)
        elif not connection.is_closed:
            self._start_session(connection)
            connection.resume()

    def _start_session(self, connection: ClientConnection) -> None:
        if self.mappings is not None and (mapping := find_mapping_name(connection.client)):
            if self.mappings.is_journaled(mapping):
                self._reject_second_reader(connection, mapping, Reason.INVALID_CLIENT_ID)
                return
            self.mappings.hand_over(mapping)
            self._outside_mappings[connection] = mapping

        key = (connection.user, connection.client_id)
        if (previous := self._by_client_id.get(key)) is not None:
            reason = f"was replaced by a connection from {connection.address}; give each client its own id"
            self.reject(previous, reason, Reason.SESSION_TAKEN_OVER, RefusalKind.VANISHED)
        self._by_client_id[key] = connection

        if connection.user is not None:
            self.refused_clients.record_connection(connection.address, connection.user)

        login = f" (signed in as {connection.user})" if connection.user else ""
        name = f"{quote_value(connection.client_id)} at {connection.address}{login}"
        report_drop = partial(self.refusals.record_undelivered, name)
        queue_type = choose_queue_type(connection.credentials, connection.client_id)
        queue = queue_type(connection, connection.client, connection.user, self.settings, time.monotonic, report_drop)
        connection.accept(queue)

    # Disconnecting clients

    def reject(self, connection: ClientConnection, reason: str, code: Reason, kind: RefusalKind) -> None:
        """Close a connection, and report it. `reason` continues a sentence about the client, and has the remedy."""
        if connection.session is not None:
            reason = f"has the client id {quote_value(connection.client_id)} and {reason}"
        self._report_refusal(connection.address, reason, kind, connection.user or "")
        connection.close(code)

    def _reject_second_reader(self, connection: ClientConnection, mapping: str, code: Reason) -> None:
        reason = (
            f"runs mapping {mapping} beside `edgewater up`, so each message would be stored twice; stop that "
            "mapping service, or remove the mapping from one of the two"
        )
        self.reject(connection, reason, code, RefusalKind.UNKNOWN_CLIENT)

    def _dismiss_second_readers(self) -> None:
        """Disconnect the other services' mappings that `up` has begun to journal."""
        for connection, mapping in list(self._outside_mappings.items()):
            if self.mappings is None or not self.mappings.is_journaled(mapping):
                continue

            session = connection.session
            assert isinstance(session, SubscriberQueue), "a closed connection is not listed"
            # Its queue has messages from before the journal began, so it gets those first.
            self.router.remove_subscriber(session)
            if session.is_drained:
                self._reject_second_reader(connection, mapping, Reason.ADMINISTRATIVE_ACTION)

    def _report_refusal(self, address: str, reason: str, kind: RefusalKind, user: str = "") -> None:
        self.refused_clients.record_refusal(address, reason, kind, time.monotonic(), user)
        if kind is RefusalKind.VANISHED:
            _log.warning("closing %s, which %s", address, reason)
        elif kind is not RefusalKind.STRANGER:
            self.refusals.record_rejected_client(address, reason)

    def on_closed(self, connection: ClientConnection) -> None:
        self.connections.discard(connection)
        self._outside_mappings.pop(connection, None)
        session = connection.session
        if session is None:
            return

        self._sent_to_closed += session.sent
        session.sent = 0
        if isinstance(session, StoredSession):
            session.detach()
        elif isinstance(session, SubscriberQueue):
            del self._by_client_id[connection.user, connection.client_id]
            self.router.remove_subscriber(session)
            session.close()

    def _check_connections(self) -> None:
        """Disconnect the clients that are silent, and those that have stopped reading."""
        self._check_timer = asyncio.get_running_loop().call_later(_CHECK_INTERVAL_S, self._check_connections)
        now_s = time.monotonic()
        for connection in list(self.connections):
            connection.enforce_timeouts(now_s)
            session = connection.session
            if isinstance(session, SubscriberQueue) and session.is_full and session.is_stalled:
                self._cut_off += 1
                reason = f"read nothing for {self.settings.stall_timeout_s:g} s while its queue was full"
                if isinstance(session, ServiceQueue) and connection.user and is_in_cluster():
                    # Agents send their batches again, and `status` reports the host or the link that is the cause.
                    _log.warning("%s of another host is disconnected: it %s", connection.user, reason)
                    connection.close(Reason.QUOTA_EXCEEDED)
                    continue
                self.refusals.record_drop(f"messages for {quote_value(connection.client_id)}: it {reason}")
                self.reject(connection, reason, Reason.QUOTA_EXCEEDED, RefusalKind.CUT_OFF)

    def reload_certificates(self) -> None:
        """Load changed certificates, and disconnect clients that were verified with older CAs or revocation lists."""
        if self._tls is None:
            return
        self._tls.reload()
        for connection in list(filter(self._has_outdated_trust, self.connections)):
            _close_for_new_login(connection, "CAs or revoked certificates have changed; it may reconnect")

    def _has_outdated_trust(self, connection: ClientConnection) -> bool:
        credentials = connection.credentials
        return (
            self._tls is not None and credentials.certificate_name is not None and credentials.trust != self._tls.trust
        )

    def reload_passwords(self) -> None:
        """Load a changed password file, and disconnect the clients whose password has changed."""
        changed = set() if self._logins is None else self._logins.reload()
        if self._enrollment is not None:
            self._enrollment.update(() if self._logins is None else self._logins.sensors)
            self.refusals.lasting_alerts = self._enrollment.problems
        if self._logins is None or not changed:
            return

        self._update_access()
        for connection in list(self.connections):
            if connection.credentials.certificate_name is None and connection.user in changed:
                _close_for_new_login(connection, "its password was changed or revoked")

    def set_commands(self, commands: list[CommandTopic]) -> None:
        """Switch to these topics of controls. A device whose subscription was refused must make it again."""
        added = set(commands).difference(self._commands)
        for connection in list(self.connections):
            filters = [own.filter for own in select_own_commands(added, connection.user or "")]
            if not all(self.router.is_permitted(connection.user, "subscribe to", topic) for topic in filters):
                _close_for_new_login(connection, "it may now subscribe to the command of a control")
        self._commands = commands
        self._update_access()

    def set_rebirth_rules(self, rules: list[AclRule]) -> None:
        self._rebirth_rules = rules
        self._update_access()

    def _update_access(self) -> None:
        rules, sensors = ([], {}) if self._logins is None else (self._logins.rules(), self._logins.sensors)
        self.router.set_access(self._base_access.with_rules([*rules, *self._rebirth_rules], self._commands), sensors)


def _close_for_new_login(connection: ClientConnection, reason: str) -> None:
    _log.warning("closing %s: %s", connection.user, reason)
    connection.close(Reason.ADMINISTRATIVE_ACTION if connection.session else None)
