"""The MQTT session of one mapping at one broker: its connection, its subscription and its unacknowledged messages."""

import secrets
from collections.abc import Callable, Collection

from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.status.ingest import CLIENT_ID_REFUSED
from edgewater.system.crash_points import crash_point
from stream_jobs.ingest.mappings.definition.topic_patterns import topic_matches
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.source import Role
from stream_jobs.ingest.mappings.stack_journal import JournalAccess, is_same_broker
from stream_jobs.ingest.mappings.subscription_record import SubscriptionFile, SubscriptionRecord
from stream_jobs.ingest.mappings.vendors.victron import KeepAliveSchedule
from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.packets import PublishRun
from stream_jobs.ingest.mqtt_client.persistent_session import PersistentConnection
from stream_jobs.service_alerts import DataLoss

from .flush_schedule import FlushSchedule
from .pubacks import PubackQueue
from .rebirth_guard import RebirthGuard


class BrokerSession:
    """`on_run` takes each run of messages, and returns whether it wants more. `alert` raises a service alert."""

    def __init__(
        self,
        handler: MappingMessageHandler,
        url: str,
        settings: MappingSettings,
        on_run: Callable[[BrokerSession, PublishRun], bool],
        alert: Callable[[str], None],
        others: Collection[BrokerSession] = (),
    ) -> None:
        """`others` are the sessions of the other mappings, whose client ids this one must not take."""
        self.url = url
        self.handler = handler
        self.mapping = mapping = handler.mapping
        self.counts = handler.counts
        self.acknowledgements = PubackQueue()
        self.flush_schedule = FlushSchedule(settings.ordinary_flush_interval_s)
        self.refused = False
        self.role = Role.UNDECIDED
        """Only the owner may connect, because the broker gives the session to whoever has connected last."""
        self.probe: MqttConnection | None = None
        """A second connection that tests the link, if the service has a partner."""
        self.is_embedded = is_same_broker(url, settings.embedded_mqtt)
        self.journal = JournalAccess.from_environment() if self.is_embedded else None
        """Set if the broker keeps a journal for this mapping, and passes on each message's time of arrival."""
        self.mqtt_version = settings.mqtt_version
        if self.is_embedded:
            self.mqtt_version = "5" if self.journal else "3.1.1"
        self._settings = settings
        self._alert = alert
        self._on_run = on_run
        self._earlier_handler: MappingMessageHandler | None = None
        """The handler from before the last change of the topic, for the messages that were on their way."""
        self._takes_messages = True
        self._is_unsubscribing = False
        self._keep_alives = KeepAliveSchedule()
        self._rebirths = RebirthGuard()

        broker = parse_mqtt_url(url).host_and_port
        self._file = SubscriptionFile(settings.run_dir, mapping.consumer_name, broker, alert)
        self._earlier_filters = self._file.record.filters
        used_ids = {other.client_id for other in others if other.connection.name == broker}
        self.client_id: str = self._choose_client_id(used_ids)
        self.connection: PersistentConnection = self._make_connection()

    def _make_connection(self) -> PersistentConnection:
        mapping = self.mapping
        connection = PersistentConnection(
            self.url,
            self.client_id,
            list(mapping.topics),
            self._receive,
            self._on_connect,
            version=self.mqtt_version,
            identity=self._settings.identity,
            stale_filters=[name for name in self._earlier_filters if name not in mapping.topics],
            is_new_topic=self._is_new_topic,
        )
        connection.client_id_advice = (
            f"the broker of `edgewater up` does that if `up` runs mapping {mapping.name} itself, because each message "
            "would be stored twice; stop this service, or remove the mapping from one of the two; at another broker, "
            f"allow the client id {self.client_id}"
        )
        self._sign_in(connection)
        return connection

    def _sign_in(self, connection: PersistentConnection) -> None:
        if self.journal is not None:
            connection.use_journal(self.mapping.name, self.journal.key)

    def _choose_client_id(self, used_ids: set[str]) -> str:
        if self._file.record.client_id:
            return self._file.record.client_id
        client_id = self.mapping.consumer_name
        if client_id in used_ids | self._file.list_kept_client_ids():  # A renamed mapping has had this name.
            return f"{client_id}-{secrets.token_hex(2)}"
        return client_id

    def replace_refused_client_id(self, others: Collection[BrokerSession]) -> None:
        """Give up the id that a renamed mapping has kept, if it is refused. The broker takes it for the name."""
        own_id = self.mapping.consumer_name
        if self.connection.client_id_refused and all(other.client_id != own_id for other in (self, *others)):
            self.connection.close()
            self.client_id = own_id
            record = self._file.record
            self._file.save(SubscriptionRecord(record.filters, record.was_resumed))
            self._forget_connection()

    def set_role(self, role: Role) -> None:
        """Disconnect if another service is the owner. While that is undecided, an open connection stays open."""
        if role is self.role:
            return
        self.role = role
        if role is Role.STANDBY or (role is Role.UNDECIDED and not self.connection.connected):
            self.connection.close()
        if role is Role.STANDBY:
            self._rebirths.on_disconnected(by_broker=False)
            self._forget_connection()

    @property
    def shared_record(self) -> SubscriptionRecord:
        """The record with which a standby can continue the session, whatever it calls the mapping."""
        record = self._file.record
        return SubscriptionRecord(record.filters, record.was_resumed, self.client_id)

    def follow_owner(self, record: SubscriptionRecord) -> None:
        """Prepare a standby to continue the session that the owner's `shared_record` describes."""
        if self.connection.connected:
            self.connection.close()
        if record != self.shared_record:
            self.client_id = record.client_id
            self._file.save(SubscriptionRecord(record.filters, record.was_resumed, self._kept_client_id))
            self._forget_connection()

    def _forget_connection(self) -> None:
        """Start afresh at the next takeover, because the owner reuses the packet ids and may change the filters."""
        connects = self.connection.connects
        self.acknowledgements = PubackQueue()
        self._earlier_filters = self._file.record.filters
        self.connection = self._make_connection()
        self.connection.connects = connects

    @property
    def state(self) -> str:
        """The state of the connection. The probe notices a silent cut much sooner."""
        if self.connection.connected and not self.reaches_broker:
            return "unreachable"
        if self.connection.client_id_refused:
            return CLIENT_ID_REFUSED  # It stays so during the next attempt.
        return self.connection.state

    @property
    def reaches_broker(self) -> bool:
        # A probe that has never connected proves nothing, because the broker may refuse its client id.
        if self.probe is None or not self.probe.connects:
            return self.connection.connected
        return self.probe.connected

    def _receive(self, run: PublishRun) -> bool:
        # A message that is not taken is not acknowledged either, so the broker keeps it for the next connection.
        if not self._takes_messages:
            return True
        return self._on_run(self, run)

    def get_handler(self, topic: str) -> MappingMessageHandler:
        """Return the version of the mapping that has subscribed to this topic."""
        earlier = self._earlier_handler
        if earlier is None or self.mapping.matches(topic):
            return self.handler
        return earlier

    def has_current_handler(self, topics: Collection[str]) -> bool:
        """Return True if `handler` is the one for all these topics."""
        # A route spares the comparison with the filters.
        routes = self.handler.decoder.routes
        return self._earlier_handler is None or all(
            routes.get(topic) or self.mapping.matches(topic) for topic in topics
        )

    @property
    def uses_decoder(self) -> bool:
        """True if the current or the earlier version of the mapping uses a decoder function."""
        earlier = self._earlier_handler
        return bool(self.mapping.decoders or (earlier is not None and earlier.mapping.decoders))

    def report_activity(self) -> None:
        self.handler.report_activity()
        if self._earlier_handler is not None:
            self._earlier_handler.report_late_activity()

    def set_handler(self, handler: MappingMessageHandler) -> None:
        """Continue on the same connection with an edited or renamed mapping."""
        self.report_activity()
        earlier = self.handler
        self.handler = handler
        self.mapping = mapping = handler.mapping
        if mapping.definition != earlier.mapping.definition:
            self._keep_alives.restart()
            self._rebirths = RebirthGuard()
        if mapping.name != earlier.mapping.name:
            self._file.rename(mapping.consumer_name, self._kept_client_id)
            self._sign_in(self.connection)
        if set(mapping.topics) == set(earlier.mapping.topics):
            return

        self._earlier_handler = earlier
        record = self._file.record
        self._earlier_filters = record.filters
        if record.filters:  # Otherwise the first connection records it.
            filters = tuple(dict.fromkeys((*mapping.topics, *record.filters)))
            self._file.save(SubscriptionRecord(filters, record.was_resumed, self._kept_client_id))
        self.connection.subscribe(list(mapping.topics))

    def send_keep_alives(self, now_s: float) -> None:
        """Publish the keep-alives that are due, once the subscription for their answers is in place."""
        if self.connection.connected:
            for topic, payload in self._keep_alives.take_due(self.mapping.keep_alive, now_s):
                self.connection.publish_qos0(topic, payload)

    def request_rebirth(self, topic: str, payload: bytes, now_s: float) -> None:
        if self._rebirths.admit(topic, now_s):
            self.connection.publish_qos0(topic, payload)

    def watch_rebirth_requests(self, now_s: float) -> None:
        """Notice whether the connection has outlasted the requests. Call this at each turn of the loop."""
        connection = self.connection
        if connection.connected:
            self._rebirths.on_still_connected(now_s)
            return

        had_given_up = self._rebirths.has_given_up
        self._rebirths.on_disconnected(by_broker=connection.state not in ("paused", "closed"))
        if self._rebirths.has_given_up and not had_given_up:
            self._alert(
                f"mapping {self.mapping.name}: the broker {connection.name} closed the connection after requests for "
                f"Sparkplug births, so the mapping stops asking; allow client {self.client_id} to publish to "
                "spBv1.0/+/NCMD/+ and restart it, or set rebirth = false"
            )

    def unsubscribe(self) -> None:
        """Ask the broker for no further messages. Those that it has sent already are still taken."""
        self._is_unsubscribing = True
        self.connection.subscribe([])

    def stop_taking_messages(self) -> None:
        """Leave further messages with the broker, which the mapping may reach again under another URL."""
        self._takes_messages = False

    @property
    def is_drained(self) -> bool:
        """Return True if closing the connection now would lose no message, and make the broker repeat none."""
        connection = self.connection
        if not connection.connected:
            return True
        is_subscribed = self._is_unsubscribing and bool(connection.stale_filters)
        return not (is_subscribed or len(self.acknowledgements) or connection.wants_write)

    @property
    def _kept_client_id(self) -> str:
        return "" if self.client_id == self.mapping.consumer_name else self.client_id

    def _is_new_topic(self, topic: str) -> bool:
        """Return True if the mapping's filters are known not to have covered the topic before their last change."""
        return bool(self._earlier_filters) and not any(topic_matches(name, topic) for name in self._earlier_filters)

    def _on_connect(self, session_present: bool) -> None:
        self.acknowledgements.on_connect(session_present)
        self.handler.on_connect()
        self._keep_alives.restart()

        record = self._file.record
        is_session_expected = record.was_resumed or (not self.is_embedded and bool(record.filters))
        if is_session_expected and not session_present:
            text = (
                f"mapping {self.mapping.name}: the broker {self.connection.name} has lost the session of "
                f"{self.client_id}, so what was published while it was disconnected is missing; enable "
                "the broker's persistence, and check when its sessions expire"
            )
            self._alert(DataLoss(text, f"mapping {self.mapping.name}"))
        self._save_filters(was_resumed=record.was_resumed or session_present)

    def forget_removed_filters(self) -> None:
        """Update the record once the broker has confirmed that the earlier filters are removed."""
        record = self._file.record
        if len(record.filters) > len(self.mapping.topics) and self.connection.connected:
            self._save_filters(was_resumed=record.was_resumed)

    def _save_filters(self, *, was_resumed: bool) -> None:
        filters = tuple(dict.fromkeys((*self.mapping.topics, *self.connection.stale_filters)))
        self._file.save(SubscriptionRecord(filters, was_resumed, self._kept_client_id))

    def acknowledge(self) -> None:
        """Acknowledge the messages whose rows are durable, in order of arrival."""
        if not self.connection.connected:
            return
        packet_ids = self.acknowledgements.take_ready()
        if packet_ids:
            self.connection.acknowledge(packet_ids)
            crash_point("mapping.puback.after")
