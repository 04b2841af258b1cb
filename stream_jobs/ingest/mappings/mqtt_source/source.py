"""Run the MQTT mappings, with one session for each mapping and broker.

Limits: a session's turn ends after MESSAGES_PER_TURN messages, or with the run that reaches TURN_BYTES. After
PAUSE_AFTER_S without capacity, the sessions disconnect until there is capacity again. So does a session whose
`HeldRuns` stay full.
"""

import functools
import math
import select
from collections.abc import Collection, Sequence

from edgewater.limits import KIB
from edgewater.protocol.mqtt_url import parse_broker_urls, parse_mqtt_url
from edgewater.status.ingest import BrokerEntry, MappingEntry, MappingStatus
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.service_context import get_service_context
from stream_jobs.cluster.hosts import is_in_cluster
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.placement import describe_mixed_brokers, refuse_mixed_brokers
from stream_jobs.ingest.mappings.source import MappingSource, Role, SourceContext, SourceInput, Turn, combine_states
from stream_jobs.ingest.mappings.subscription_record import SubscriptionRecord
from stream_jobs.ingest.mappings.writing.quiet_rhythm import BEAT_S
from stream_jobs.ingest.mqtt_client.packets import PublishRun

from .access_checks import AccessChecks
from .broker_session import BrokerSession
from .held_runs import HeldRuns
from .link_checks import LinkChecks, name_broker_link
from .run_collector import RunCollector
from .skipped_messages import SkippedMessages

MESSAGES_PER_TURN = 2048
TURN_BYTES = 256 * KIB
PAUSE_AFTER_S = 20.0
_FLOOD_MESSAGES = 200
_QUIET_S = 0.3
"""A drained session stays open for this long, because its acknowledgements let the broker send what it has queued."""


class MqttSource(MappingSource):
    def __init__(self, context: SourceContext) -> None:
        super().__init__(context)
        self.sessions: list[BrokerSession] = []
        """All open sessions, including those that are being closed."""
        self._by_mapping: dict[str, list[BrokerSession]] = {}
        self._leaving: dict[BrokerSession, float] = {}
        """The sessions that are being closed, each with the last time at which it had work to do."""
        self._held: dict[BrokerSession, HeldRuns] = {}
        """The sessions whose mappings have had a decoder of the user's."""
        self._skipped = SkippedMessages(context.alert)
        self._collector = RunCollector(context, self._skipped)
        self._links = LinkChecks(context.settings)
        self._access = AccessChecks(context.settings)
        self._is_in_cluster = is_in_cluster()
        self._cluster_refusal: str | None = None
        self._elected: Collection[str] = ()
        self._turn_bytes = 0
        self._had_capacity_at_s = context.clock.monotonic_s()

    # Mappings

    def _list_urls(self, mapping: Mapping) -> Sequence[str]:
        return parse_broker_urls(mapping.mqtt or self._context.settings.mqtt)

    def prepare(self, mappings: Sequence[Mapping]) -> None:
        if self._is_in_cluster:
            refuse_mixed_brokers(mappings, self._context.settings.mqtt, self._context.settings.embedded_mqtt)
        if any(parse_mqtt_url(url).tls for mapping in mappings for url in self._list_urls(mapping)):
            get_service_context(self._context.settings.identity, MQTT_SERVICE)  # This loads the certificate.

    def set_handlers(self, handlers: dict[str, MappingMessageHandler], earlier_names: dict[str, str]) -> None:
        settings = self._context.settings
        mappings = [handler.mapping for handler in handlers.values()]
        self._cluster_refusal = describe_mixed_brokers(mappings, settings.mqtt, settings.embedded_mqtt)

        running = self._by_mapping
        self.handlers = handlers
        self._by_mapping = {}
        for name, handler in handlers.items():
            self._by_mapping[name] = self._continue_sessions(handler, running.pop(earlier_names.get(name, ""), []))

        for sessions in running.values():
            for session in sessions:
                session.unsubscribe()
                self._leaving[session] = self._context.clock.monotonic_s()

    def _continue_sessions(self, handler: MappingMessageHandler, earlier: list[BrokerSession]) -> list[BrokerSession]:
        """Return a mapping's session at each of its brokers, and begin to close those at other brokers."""
        context = self._context
        urls = self._list_urls(handler.mapping)
        sessions = [session for session in earlier if session.url in urls]
        for session in sessions:
            if session.handler is not handler:
                session.set_handler(handler)

        new_urls = [url for url in urls if all(session.url != url for session in sessions)]
        for session in earlier:
            if session in sessions:
                continue
            self._leaving[session] = context.clock.monotonic_s()
            if new_urls:  # One of them may be the same broker, with another port or password.
                session.stop_taking_messages()
            else:
                session.unsubscribe()

        others = [session for session in self.sessions if session.mapping.name != handler.mapping.name]
        for url in new_urls:
            session = BrokerSession(handler, url, context.settings, self._on_run, context.alert, others)
            sessions.append(session)
            self.sessions.append(session)
        return sessions

    def set_roles(self, roles: dict[str, Role]) -> None:
        for name, sessions in self._by_mapping.items():
            for session in sessions:
                if roles[name] is Role.STANDBY and session.role is not Role.STANDBY and session in self._held:
                    self._held[session].drop_unacknowledged()
                session.set_role(roles[name])

    def is_draining(self) -> bool:
        return bool(self._leaving)

    # Connections

    def tick(self, now_s: float, drain_deadline_s: float) -> None:
        for session in [*self._leaving]:
            if not session.is_drained or self._held.get(session):
                self._leaving[session] = now_s
            if now_s >= min(self._leaving[session] + _QUIET_S, drain_deadline_s):
                session.connection.close()
                self._context.closed_totals.mqtt_connects += session.connection.connects
                del self._leaving[session]
                self._held.pop(session, None)
                self.sessions.remove(session)

    def keep_connected(self, now_s: float, *, is_cut_off: bool) -> None:
        context = self._context
        if context.has_capacity():
            self._had_capacity_at_s = now_s

        for session in self.sessions:
            connection = session.connection
            if session.role is not Role.OWNER and not connection.connected:
                continue
            is_shared = session.mapping.name in self._elected or session in self._leaving
            may_use = connection.connected if is_cut_off and is_shared else not self._is_waiting(session)
            if now_s - self._had_capacity_at_s > PAUSE_AFTER_S or self._is_held_up(session, now_s):
                connection.pause()
            elif may_use:
                connection.tick(now_s)

            if connection.subscription_refused and not session.refused:
                context.record_alert(  # The connection has logged it.
                    f"mapping {session.mapping.name}: the broker {connection.name} refuses the subscription to "
                    f"{session.mapping.topic}; allow it to client {session.client_id}"
                )
            session.refused = connection.subscription_refused
            session.replace_refused_client_id(self.sessions)
            session.forget_removed_filters()
            session.send_keep_alives(now_s)
            session.watch_rebirth_requests(now_s)

        self._access.tick([session for session in self.sessions if session not in self._leaving], now_s)
        if context.outbox is not None:
            context.outbox.tick(sum(session.journal is not None for session in self.sessions))

    def _is_held_up(self, session: BrokerSession, now_s: float) -> bool:
        held = self._held.get(session)
        if held is None:
            return False
        if not held.is_full:
            held.had_room_at_s = now_s
        return now_s - held.had_room_at_s > PAUSE_AFTER_S

    def _is_full(self, session: BrokerSession) -> bool:
        return session in self._held and self._held[session].is_full

    def _is_waiting(self, session: BrokerSession) -> bool:
        """Return True if a new session must not connect yet. Its client id may be in use at the same broker."""
        if session in self._leaving or session.connection.connects:
            return False
        return self._awaits_erasures(session) or any(other.client_id == session.client_id for other in self._leaving)

    def _awaits_erasures(self, session: BrokerSession) -> bool:
        outbox = self._context.outbox
        return session.journal is not None and outbox is not None and outbox.holds_journals

    def is_steady(self) -> bool:
        return all(session.connection.connected for session in self.sessions)

    def register(self, poll: select.poll, now_s: float) -> bool:  # noqa: ARG002 - given by MappingSource
        has_capacity = self._context.has_capacity()
        for session in self.sessions:
            session.connection.register(poll, reading=has_capacity and not self._is_full(session))
        return has_capacity and (self.has_backlog() or any(held.is_ready for held in self._held.values()))

    def is_flooded(self) -> bool:
        sessions = (session for session in self.sessions if not self._held.get(session))
        return any(len(session.acknowledgements) >= _FLOOD_MESSAGES for session in sessions)

    def has_backlog(self) -> bool:
        return any(session.connection.unread and not self._is_full(session) for session in self.sessions)

    def send_acknowledgements(self) -> None:
        for session in self.sessions:
            session.connection.write()

    def close(self) -> None:
        for session in self.sessions:
            session.connection.close()
        self._links.close()
        self._access.close()

    # Messages

    def list_turns(self) -> list[Turn]:
        return [functools.partial(self._serve_turn, session) for session in self.sessions]

    def _serve_turn(self, session: BrokerSession, events: dict[int, int]) -> None:
        self._turn_bytes = 0
        has_capacity = self._context.has_capacity
        if session not in self._held and session.uses_decoder:
            self._held[session] = HeldRuns(session, self._collector, self._context.log_writer.wake)
            self._held[session].had_room_at_s = self._context.clock.monotonic_s()

        held = self._held.get(session)
        if held is None:
            session.connection.exchange(events, MESSAGES_PER_TURN, has_capacity)
            return

        if has_capacity():
            held.collect_decoded()
        session.connection.exchange(events, MESSAGES_PER_TURN, lambda: has_capacity() and not held.is_full)
        held.start_batch()

    def _on_run(self, session: BrokerSession, run: PublishRun) -> bool:
        """Queue the rows of the messages, and return True if the session's turn goes on."""
        self._turn_bytes += sum(map(len, run.payloads))
        held = self._held.get(session)
        if held is not None and (held or session.uses_decoder):
            for received in self._collector.receive(session, run):
                held.add(received)
        else:
            self._collector.collect(session, run)
        return self._context.has_capacity() and self._turn_bytes < TURN_BYTES and not self._is_full(session)

    def decode_accepted(self) -> bool:
        for held in self._held.values():
            held.collect_decoded()
            held.start_batch()
        return any(held.is_decoding for held in self._held.values())

    def get_flush_due_s(self) -> float:
        first_due_s = math.inf
        for session in self.sessions:
            due_s = session.flush_schedule.due_s(len(session.acknowledgements))
            if session.journal is not None and due_s != math.inf and session not in self._leaving:
                due_s = self._context.rhythm.get_due_s(due_s)
            first_due_s = min(first_due_s, due_s)
        return first_due_s

    def on_flush(self, now_s: float) -> None:
        for session in self.sessions:
            session.flush_schedule.on_flush(now_s, len(session.acknowledgements))

    def acknowledge(self) -> None:
        for session in self.sessions:
            session.acknowledge()
            session.report_activity()

    # Status

    def is_ready(self, name: str) -> bool:
        # A journal loses nothing while it waits, so that need not delay the start of `up`.
        return any(session.state == "connected" or self._awaits_erasures(session) for session in self._by_mapping[name])

    def add_to_entry(self, entry: MappingEntry) -> None:
        sessions = self._by_mapping[entry["mapping"]]
        entry["mqtt"] = combine_states([session.state for session in sessions])
        entry["unacknowledged"] = sum(len(session.acknowledgements) for session in sessions)
        for session in sessions:
            if self._awaits_erasures(session):
                entry["outage"] = "it waits for the log, and for its host's worker to read which devices are erased"
            elif session.state != "connected":
                entry["outage"] = f"it is not subscribed at the MQTT broker {session.connection.name} ({session.state})"
                break

        for session in sessions:
            if session.role is Role.OWNER and (problem := self._find_problem(session)):
                entry["problem"] = problem

    def _find_problem(self, session: BrokerSession) -> str:
        connection = session.connection
        if connection.client_id_refused:
            return f"is refused by the MQTT broker {connection.name}; {connection.client_id_advice}"
        return self._access.find_problem(session)

    def add_to_status(self, status: MappingStatus) -> None:
        used_sessions = [session for session in self.sessions if session.role is not Role.STANDBY]
        states = {session.state for session in used_sessions} or {"not used"}
        status.mqtt = states.pop() if len(states) == 1 else "partly connected"
        status.mqtt_connects += sum(session.connection.connects for session in self.sessions)
        status.cluster_refusal = self._cluster_refusal
        if self._context.rhythm.is_enabled and any(session.journal is not None for session in used_sessions):
            status.hold_s = BEAT_S
        status.brokers = _describe_brokers(used_sessions)
        status.unread_topics = self._skipped.report(self.sessions)
        doubts = self._access.list_doubts(self._context.clock.monotonic_s())
        status.notices = [*status.notices, *self._links.list_conflicts(), *doubts]

    # Standby

    def describe_input(self, mapping: Mapping) -> SourceInput:
        sessions = self._by_mapping[mapping.name]
        return SourceInput(
            brokers=[session.connection.name for session in sessions],
            links=[name_broker_link(session) for session in sessions],
            sessions={session.connection.name: session.shared_record for session in sessions},
        )

    def check_links(self, elected: Collection[str], *, has_partner: bool) -> set[str]:
        self._elected = elected
        sessions = [session for session in self.sessions if session.mapping.name in elected]
        is_standby = any(session.role is Role.STANDBY for session in sessions)
        return self._links.check(sessions, has_partner=has_partner or is_standby)

    def follow_owner(self, name: str, sessions: dict[str, SubscriptionRecord]) -> None:
        for session in self._by_mapping[name]:
            if (record := sessions.get(session.connection.name)) is not None:
                session.follow_owner(record)


def _describe_brokers(sessions: list[BrokerSession]) -> list[BrokerEntry]:
    """Return a status entry for each broker, combining the sessions of all mappings there."""
    brokers: dict[str, list[BrokerSession]] = {}
    for session in sessions:
        brokers.setdefault(session.connection.name, []).append(session)

    entries: list[BrokerEntry] = []
    for name, at_broker in brokers.items():
        state = combine_states([session.state for session in at_broker])
        connects = sum(session.connection.connects for session in at_broker)
        entries.append({"broker": name, "state": state, "connects": connects})
    return entries
