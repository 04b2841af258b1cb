"""The running mappings with their MQTT sessions, Kafka readers and HTTP port, and how saved mappings replace them.

A saved mapping continues the running one of the same name. Failing that, it is a renamed one if a mapping that is gone
has read the same topic from the same source. A continued mapping keeps its connections, its place in the source, its
counters and Sparkplug's aliases. A source that no mapping needs any more is closed once its messages are durable.

Guarantees: `set_mappings()` either takes effect completely, or raises an error and changes nothing.

Limits: a source gets DRAIN_TIMEOUT_S to finish. Its rows are still written after that, but not acknowledged.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.protocol.mqtt_url import parse_broker_urls, parse_mqtt_url
from edgewater.system.clock import Clock
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.service_context import get_service_context
from stream_jobs.mappings.definition.rules import Mapping
from stream_jobs.mappings.kafka_source.source import KafkaMapping
from stream_jobs.mappings.mqtt_source.broker_session import BrokerSession
from stream_jobs.mappings.standby.roles import Role
from stream_jobs.mappings.writing.collector import BatchCollector
from stream_jobs.mappings.writing.log_writer import MappingLogWriter
from stream_jobs.mqtt_client.persistent_session import SessionMessage

from .counters import MappingCounters
from .dead_letter_encoder import DeadLetterEncoder
from .liveness.activity import DeviceActivity
from .liveness.sent_readings import SentReadings
from .message_handler import MappingMessageHandler
from .settings import MappingSettings

if TYPE_CHECKING:
    from .http_source.source import HttpSource

__all__ = ["MappingSources"]

_log = logging.getLogger(__name__)

DRAIN_TIMEOUT_S = 10.0
_QUIET_S = 0.3
"""A drained session stays open for this long, because its acknowledgements let the broker send what it has queued."""


@dataclass(slots=True)
class ClosedTotals:
    """The counts of the sources that are closed, so that the service's totals never fall."""

    connects: int = 0
    durable_batches: int = 0
    durable_rows: int = 0
    moves: int = 0
    failed_appends: int = 0


class MappingSources:
    """The sources of one process. Only its main loop calls these methods."""

    def __init__(
        self,
        settings: MappingSettings,
        clock: Clock,
        collector: BatchCollector,
        log_writer: MappingLogWriter,
        *,
        alert: Callable[[str], None],
        on_message: Callable[[BrokerSession, SessionMessage], bool],
        on_devices_seen: Callable[[DeviceActivity], None],
        first_role: Role = Role.OWNER,
    ) -> None:
        """A mapping has `first_role` until `set_roles()` gives it another."""
        self._first_role = first_role
        self._roles: dict[str, Role] = {}
        self._settings = settings
        self._clock = clock
        self._collector = collector
        self._log_writer = log_writer
        self._alert = alert
        self._on_message = on_message
        self._on_devices_seen = on_devices_seen
        self._dead_letters = DeadLetterEncoder(clock, alert)
        self._handlers: dict[str, MappingMessageHandler] = {}
        sent_path = Path(settings.run_dir, f"{settings.name}.sent-readings") if settings.run_dir else None
        self.sent_readings = SentReadings(sent_path, alert)

        self.sessions_by_mapping: dict[str, list[BrokerSession]] = {}
        self.kafka_by_mapping: dict[str, KafkaMapping] = {}
        self.http: HttpSource | None = None
        self.sessions: list[BrokerSession] = []
        """All open sessions, including those that are being closed."""
        self.turns: list[BrokerSession | str] = []
        """The MQTT sessions and the names of the HTTP mappings, in the order in which they are served next."""
        self.former_names: dict[str, tuple[str, ...]] = {}
        """The names that each mapping has had before, except for those that are in use again."""
        self.uses_log_writer = first_role is not Role.OWNER  # The election needs the log's topics.
        self.all_counters: list[MappingCounters] = []
        self.closed_totals = ClosedTotals()

        self._leaving_sessions: dict[BrokerSession, float] = {}
        """The sessions that are being closed, each with the last time at which it had work to do."""
        self._leaving_kafka: list[KafkaMapping] = []
        self._unstarted_kafka: list[KafkaMapping] = []
        self._is_http_started = False
        self._drain_deadline_s = 0.0

    @property
    def mappings(self) -> list[Mapping]:
        return [handler.mapping for handler in self._handlers.values()]

    @property
    def kafka_mappings(self) -> list[KafkaMapping]:
        """All readers of Kafka topics, including those that are being closed."""
        return [*self.kafka_by_mapping.values(), *self._leaving_kafka]

    @property
    def log_writers(self) -> list[MappingLogWriter]:
        """One writer for all MQTT and HTTP mappings together, and one for each Kafka mapping that runs."""
        shared = [self._log_writer] if self.uses_log_writer else []
        return [*shared, *(source.log_writer for source in self.kafka_mappings if source not in self._unstarted_kafka)]

    @property
    def is_ready(self) -> bool:
        """True if the log is connected, and every mapping stands by or is connected to a broker or to its Kafka."""
        return (self._log_writer.ready or not self.uses_log_writer) and all(map(self._is_mapping_ready, self._handlers))

    def _is_mapping_ready(self, name: str) -> bool:
        if (role := self._roles[name]) is not Role.OWNER:
            return role is Role.STANDBY
        if (source := self.kafka_by_mapping.get(name)) is not None:
            return source.ready and source.log_writer.ready
        sessions = self.sessions_by_mapping.get(name)
        return sessions is None or any(session.state == "connected" for session in sessions)

    @property
    def is_draining(self) -> bool:
        """True while sources of earlier mappings are still open. `set_mappings()` must wait for them."""
        is_port_unused = self.http is not None and not self.http.handlers
        return bool(self._leaving_sessions or self._leaving_kafka or is_port_unused)

    def is_waiting(self, session: BrokerSession) -> bool:
        """Return True if a new session must not connect yet. Its client id may be in use at the same broker."""
        if not self._leaving_sessions or session in self._leaving_sessions or session.connection.connects:
            return False
        return any(other.client_id == session.client_id for other in self._leaving_sessions)

    # Roles

    def get_role(self, name: str) -> Role:
        return self._roles.get(name, self._first_role)

    def set_roles(self, roles: dict[str, Role]) -> None:
        """Give every mapping its role, and stop those that this service no longer owns."""
        self._roles = roles
        for name, sessions in self.sessions_by_mapping.items():
            for session in sessions:
                session.set_role(roles[name])
        if self.http is not None:
            self.http.set_roles(roles)

        for name, source in self.kafka_by_mapping.items():
            if source in self._unstarted_kafka:
                source.state = "standby" if roles[name] is Role.STANDBY else "connecting"
            elif roles[name] is not Role.OWNER:
                source.stop()
                self._leaving_kafka.append(source)
                self.kafka_by_mapping[name] = self._prepare_kafka_mapping(self._handlers[name])

    def _continue_roles(self, earlier_names: dict[str, str]) -> None:
        former_names = {}
        for name in self._handlers:
            earlier = earlier_names.get(name, name)
            names = (*self.former_names.get(earlier, ()), earlier)
            former_names[name] = tuple(former for former in names if former not in self._handlers)
        self.former_names = former_names
        self.set_roles({name: self.get_role(earlier_names.get(name, name)) for name in self._handlers})

    # Replacing the mappings

    def set_mappings(self, saved: Sequence[Mapping]) -> None:
        """Run these mappings from now on. Raise SettingsError or StopError if one of them cannot run."""
        assert not self.is_draining, "wait until the earlier sources are closed"
        predecessors = self._find_predecessors(saved)
        mappings = [_prefer_running(mapping, predecessors.get(mapping.name)) for mapping in saved]
        self._check_identity(mappings)
        self._admit_http([mapping for mapping in mappings if mapping.http_token])

        # Nothing can fail from here on.
        self._handlers = {
            mapping.name: self._make_handler(mapping, predecessors.get(mapping.name)) for mapping in mappings
        }
        earlier_names = {name: handler.mapping.name for name, handler in predecessors.items()}
        self._replace_sessions(earlier_names)
        self._replace_kafka_mappings(earlier_names)
        if self.http is not None:
            self.http.set_handlers([handler for handler in self._handlers.values() if handler.mapping.http_token])
        self._continue_roles(earlier_names)

        self.uses_log_writer |= bool(self.sessions or self.http or not mappings)
        self._drain_deadline_s = self._clock.monotonic_s() + DRAIN_TIMEOUT_S
        self._list_turns()

    def _find_predecessors(self, mappings: Sequence[Mapping]) -> dict[str, MappingMessageHandler]:
        """Return the running handler that each of these mappings continues, by the mapping's name."""
        unmatched = dict(self._handlers)
        predecessors = {}
        for mapping in mappings:
            running = unmatched.get(mapping.name)
            if running is not None and _get_kind(running.mapping) == _get_kind(mapping):
                predecessors[mapping.name] = unmatched.pop(mapping.name)

        for mapping in mappings:
            candidates = [name for name, handler in unmatched.items() if _has_same_input(handler.mapping, mapping)]
            if candidates and mapping.name not in predecessors:
                predecessors[mapping.name] = unmatched.pop(candidates[0])
        return predecessors

    def _list_urls(self, mapping: Mapping) -> Sequence[str]:
        return parse_broker_urls(mapping.mqtt or self._settings.mqtt) if mapping.uses_mqtt else ()

    def _check_identity(self, mappings: Sequence[Mapping]) -> None:
        """Load the certificate for mqtts brokers before any session is changed, because that can fail."""
        if any(parse_mqtt_url(url).tls for mapping in mappings for url in self._list_urls(mapping)):
            get_service_context(self._settings.identity, MQTT_SERVICE)

    def _admit_http(self, mappings: Sequence[Mapping]) -> None:
        if self.http is not None:
            self.http.set_mappings(mappings)
        elif mappings:
            from .http_source import source

            self.http = source.HttpSource(
                mappings, self._settings, self._clock, self._alert, self._collector, self._log_writer
            )

    def _make_handler(self, mapping: Mapping, predecessor: MappingMessageHandler | None) -> MappingMessageHandler:
        if predecessor is not None:
            return predecessor if predecessor.mapping is mapping else predecessor.continue_with(mapping)

        payload_bytes_max = self._settings.payload_bytes_max
        handler = MappingMessageHandler(
            mapping,
            payload_bytes_max,
            self._clock,
            self._alert,
            self._dead_letters,
            self._on_devices_seen,
            sent_readings=self.sent_readings,
        )
        self.all_counters.append(handler.counts)
        return handler

    def _replace_sessions(self, earlier_names: dict[str, str]) -> None:
        running = self.sessions_by_mapping
        self.sessions_by_mapping = {}
        for name, handler in self._handlers.items():
            if handler.mapping.uses_mqtt:
                earlier_sessions = running.pop(earlier_names.get(name, ""), [])
                self.sessions_by_mapping[name] = self._continue_sessions(handler, earlier_sessions)

        for sessions in running.values():
            for session in sessions:
                session.unsubscribe()
                self._leaving_sessions[session] = self._clock.monotonic_s()

    def _continue_sessions(self, handler: MappingMessageHandler, earlier: list[BrokerSession]) -> list[BrokerSession]:
        """Return a mapping's session at each of its brokers, and begin to close those at other brokers."""
        urls = self._list_urls(handler.mapping)
        sessions = [session for session in earlier if session.url in urls]
        for session in sessions:
            if session.handler is not handler:
                session.set_handler(handler)

        new_urls = [url for url in urls if all(session.url != url for session in sessions)]
        for session in earlier:
            if session in sessions:
                continue
            self._leaving_sessions[session] = self._clock.monotonic_s()
            if new_urls:  # One of them may be the same broker, with another port or password.
                session.stop_taking_messages()
            else:
                session.unsubscribe()

        others = [session for session in self.sessions if session.mapping.name != handler.mapping.name]
        for url in new_urls:
            session = BrokerSession(handler, url, self._settings, self._on_message, self._alert, others)
            sessions.append(session)
            self.sessions.append(session)
        return sessions

    def _replace_kafka_mappings(self, earlier_names: dict[str, str]) -> None:
        running = self.kafka_by_mapping
        self.kafka_by_mapping = {}
        for name, handler in self._handlers.items():
            if not handler.mapping.kafka:
                continue
            source = running.get(earlier_names.get(name, ""))
            if source is not None and self._can_continue(source, handler.mapping):
                del running[earlier_names[name]]
                source.set_handler(handler)
            else:
                source = self._prepare_kafka_mapping(handler)
            self.kafka_by_mapping[name] = source

        for source in running.values():
            source.stop()
            self._leaving_kafka.append(source)

    def _can_continue(self, source: KafkaMapping, mapping: Mapping) -> bool:
        # A standby's reader has no position, and must start in the consumer group of the latest name.
        is_started = source not in self._unstarted_kafka
        return is_started and source.failure is None and _has_same_kafka(source.mapping, mapping)

    def _prepare_kafka_mapping(self, handler: MappingMessageHandler) -> KafkaMapping:
        source = KafkaMapping(handler, self._settings, self._clock, self._alert)
        self._unstarted_kafka.append(source)
        return source

    def _list_turns(self) -> None:
        self.turns = [*self.sessions]
        if self.http is not None:
            self.turns += self.http.queue.admitted

    # Starting and closing

    def tick(self, now_s: float) -> None:
        """Close the sources that have finished, and start new ones."""
        self._close_drained_sessions(now_s)
        self._close_stopped_kafka_mappings()
        self._tick_http(now_s)

        # A new reader may have the consumer group of one that is still committing its offsets.
        leaving_names = {source.mapping.name for source in self._leaving_kafka}
        for source in [*self._unstarted_kafka]:
            if source.mapping.name not in leaving_names and self.get_role(source.mapping.name) is Role.OWNER:
                self._unstarted_kafka.remove(source)
                source.start()

    def raise_failure(self) -> None:
        """Raise the error that has ended the thread of a source, if there is one."""
        for source in self.kafka_by_mapping.values():
            if source.failure is not None:
                raise source.failure
        if self.http is not None and self.http.server.failure is not None:
            raise self.http.server.failure

    def _close_drained_sessions(self, now_s: float) -> None:
        for session in [*self._leaving_sessions]:
            if not session.is_drained:
                self._leaving_sessions[session] = now_s
            if now_s < min(self._leaving_sessions[session] + _QUIET_S, self._drain_deadline_s):
                continue

            session.connection.close()
            self.closed_totals.connects += session.connection.connects
            del self._leaving_sessions[session]
            self.sessions.remove(session)
            self._list_turns()

    def _close_stopped_kafka_mappings(self) -> None:
        for source in [source for source in self._leaving_kafka if not source.is_running]:
            source.close()
            self._leaving_kafka.remove(source)
            if source in self._unstarted_kafka:
                self._unstarted_kafka.remove(source)

            totals = self.closed_totals
            totals.durable_batches += source.durable_batches
            totals.durable_rows += source.durable_rows
            totals.moves += source.log_writer.moves
            totals.failed_appends += source.log_writer.failed_appends

    def _tick_http(self, now_s: float) -> None:
        if (http := self.http) is None:
            return
        if not self._is_http_started:
            self._is_http_started = True
            http.server.start()
            _log.info("accepting HTTP requests at %s", http.server.url)
        http.tick(now_s)
        if http.handlers:
            return

        # The queue is closed one tick before the port, so that no write is admitted in between.
        if http.queue.is_closed and (http.is_drained or now_s >= self._drain_deadline_s):
            http.server.stop()
            self.http = None
            self._is_http_started = False
            self._list_turns()
        http.queue.is_closed = True

    def close(self) -> None:
        """Close all sources. What is not durable yet stays unacknowledged."""
        if self.http is not None:
            self.http.server.stop()
        for source in self.kafka_mappings:
            source.stop()
        for session in self.sessions:
            session.connection.close()
        for source in self.kafka_mappings:
            source.close()
        self.sent_readings.save_all()


def _get_kind(mapping: Mapping) -> str:
    if mapping.uses_mqtt:
        return "mqtt"
    return "kafka" if mapping.kafka else "http"


def _has_same_kafka(first: Mapping, second: Mapping) -> bool:
    return (first.kafka, first.source) == (second.kafka, second.source)


def _has_same_input(first: Mapping, second: Mapping) -> bool:
    is_same_source = (first.mqtt, first.http_token) == (second.mqtt, second.http_token)
    return is_same_source and _has_same_kafka(first, second) and set(first.topics) == set(second.topics)


def _prefer_running(saved: Mapping, predecessor: MappingMessageHandler | None) -> Mapping:
    """Return the running mapping if it is unchanged, so that it keeps its handler and that handler's caches."""
    if predecessor is not None and predecessor.mapping.definition == saved.definition:
        return predecessor.mapping
    return saved
