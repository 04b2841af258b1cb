"""The running mappings with their sources, and how saved mappings replace them.

A saved mapping continues the running one of the same name. Failing that, it is a renamed one if a mapping that is gone
has read the same topic from the same source. A continued mapping keeps its connections, its place in the source, its
counters and Sparkplug's aliases. A source that no mapping needs any more is closed once its messages are durable.

Guarantees: `set_mappings()` either takes effect completely, or raises an error and changes nothing.

Limits: a source gets DRAIN_TIMEOUT_S to finish. Its rows are still written after that, but not acknowledged.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.status.ingest import MappingEntry, MappingStatus

from .counters import MappingCounters
from .dead_letter_encoder import DeadLetterEncoder
from .definition.rules import Mapping
from .kafka_source.restarts import ReaderRestarts
from .kafka_source.source import KafkaSource
from .liveness.activity import DeviceActivity
from .liveness.sent_readings import SentReadings
from .message_handler import MappingMessageHandler
from .mqtt_source.source import MqttSource
from .owner_file import OwnerFile
from .source import MappingSource, Role, SourceContext, SourceThread, Turn, combine_states

DRAIN_TIMEOUT_S = 10.0


class MappingSources:
    """The sources of one process. Only this class knows their kinds, and only the main loop calls it."""

    def __init__(
        self, context: SourceContext, on_devices_seen: Callable[[DeviceActivity], None], first_role: Role
    ) -> None:
        """A mapping has `first_role` until `set_roles()` gives it another."""
        self._context = context
        self._on_devices_seen = on_devices_seen
        self._first_role = first_role
        self._roles: dict[str, Role] = {}
        self._handlers: dict[str, MappingMessageHandler] = {}
        kafka = KafkaSource(context)
        self._by_kind: dict[str, MappingSource] = {"mqtt": MqttSource(context), "kafka": kafka}
        self.restarts = ReaderRestarts(kafka)
        self._dead_letters = DeadLetterEncoder(context.clock, context.alert)
        self._kafka_dead_letters = DeadLetterEncoder(context.clock, context.alert, has_limit=False)
        self._all_counters: list[MappingCounters] = []
        self._drain_deadline_s = 0.0

        settings = context.settings
        sent_path = Path(settings.run_dir, f"{settings.name}.sent-readings") if settings.run_dir else None
        self.sent_readings = SentReadings(sent_path, context.alert)
        self.owner_file = OwnerFile(settings.run_dir, settings.name, context.alert, context.clock)
        self.active: list[MappingSource] = []
        """The sources that have an open input. The loop runs for each message of slow traffic, so it skips the rest."""
        self.turns: list[Turn] = []
        """The turns of all sources, in the order in which they are served next."""
        self.former_names: dict[str, tuple[str, ...]] = {}
        """The names that each mapping has had before, except for those that are in use again."""
        # The election needs the log's topics, and the outbox may have restored batches.
        self.uses_log_writer = first_role is not Role.OWNER or context.log_writer.pending_count > 0

    def __iter__(self) -> Iterator[MappingSource]:
        return iter(self._by_kind.values())

    def get_source(self, name: str) -> MappingSource:
        return self._by_kind[self._handlers[name].mapping.source_kind]

    @property
    def mappings(self) -> list[Mapping]:
        return [handler.mapping for handler in self._handlers.values()]

    @property
    def is_ready(self) -> bool:
        """True if the log is connected, and every mapping stands by, is connected to its source, or has failed."""
        for source in self.active:
            for name in source.handlers:
                role = self._roles[name]
                if role is Role.UNDECIDED:
                    return False
                if role is Role.OWNER and not (source.is_ready(name) or self.restarts.has_failed(name)):
                    return False
        return self._context.log_writer.ready or not self.uses_log_writer

    @property
    def is_draining(self) -> bool:
        """True while inputs of earlier mappings are still open. `set_mappings()` must wait for them."""
        return any(source.is_draining() for source in self)

    # Roles

    def get_role(self, name: str) -> Role:
        return self._roles.get(name, self._first_role)

    def set_roles(self, roles: dict[str, Role]) -> None:
        """Give every mapping its role, and stop those that this service no longer owns."""
        self._roles = roles
        for source in self:
            source.set_roles(roles)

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
        self._prepare_sources(mappings)

        # Nothing can fail from here on.
        self._handlers = {
            mapping.name: self._make_handler(mapping, predecessors.get(mapping.name)) for mapping in mappings
        }
        earlier_names = {name: handler.mapping.name for name, handler in predecessors.items()}
        for kind, source in self._by_kind.items():
            handlers = {mapping.name: self._handlers[mapping.name] for mapping in _select_kind(mappings, kind)}
            source.set_handlers(handlers, earlier_names)
        self._continue_roles(earlier_names)

        self.uses_log_writer |= {mapping.source_kind for mapping in mappings} != {"kafka"}
        self._drain_deadline_s = self._context.clock.monotonic_s() + DRAIN_TIMEOUT_S
        self.turns = []
        self._list_active()

    def _find_predecessors(self, mappings: Sequence[Mapping]) -> dict[str, MappingMessageHandler]:
        """Return the running handler that each of these mappings continues, by the mapping's name."""
        unmatched = dict(self._handlers)
        predecessors = {}
        for mapping in mappings:
            running = unmatched.get(mapping.name)
            if running is not None and running.mapping.source_kind == mapping.source_kind:
                predecessors[mapping.name] = unmatched.pop(mapping.name)

        for mapping in mappings:
            candidates = [name for name, handler in unmatched.items() if _has_same_input(handler.mapping, mapping)]
            if candidates and mapping.name not in predecessors:
                predecessors[mapping.name] = unmatched.pop(candidates[0])
        return predecessors

    def _prepare_sources(self, mappings: Sequence[Mapping]) -> None:
        for kind, source in self._by_kind.items():  # HTTP is the last, because its new tokens count at once.
            source.prepare(_select_kind(mappings, kind))
        if "http" not in self._by_kind and (http_mappings := _select_kind(mappings, "http")):
            from .http_source.source import HttpSource

            self._by_kind["http"] = HttpSource(self._context, http_mappings)

    def _make_handler(self, mapping: Mapping, predecessor: MappingMessageHandler | None) -> MappingMessageHandler:
        if predecessor is not None and predecessor.mapping is mapping:
            return predecessor

        handler = MappingMessageHandler(
            mapping,
            self._context.settings.payload_bytes_max,
            self._context.clock,
            self._context.alert,
            self._kafka_dead_letters if mapping.kafka else self._dead_letters,
            self._on_devices_seen,
            predecessor,
            sent_readings=self.sent_readings,
            owner_file=self.owner_file,
        )
        if predecessor is None:
            self._all_counters.append(handler.counts)
        return handler

    def _list_active(self) -> None:
        self.active = [source for source in self if source.handlers or source.is_draining()]
        turns = [turn for source in self.active for turn in source.list_turns()]
        if len(turns) != len(self.turns):  # Otherwise they keep their order.
            self.turns = turns

    # Starting and closing

    def tick(self, now_s: float) -> None:
        """Close the inputs that have finished, and start new ones."""
        for kind, source in [*self._by_kind.items()]:
            source.tick(now_s, self._drain_deadline_s)
            if source.is_closed:
                del self._by_kind[kind]
        self._list_active()

    def list_threads(self) -> list[SourceThread]:
        return [thread for source in self for thread in source.list_threads()]

    def handle_failures(self, *, is_supervised: bool = False) -> None:
        """Restart the Kafka mappings that have failed. Raise the error that has ended the thread of the HTTP port.

        Unless the service `is_supervised`, an error that an operator must correct also ends it if it has no other work.
        """
        may_exit = len(self._handlers) == 1 and not is_supervised
        for kind, source in self._by_kind.items():
            for thread in source.list_threads():
                error = thread.failure
                if error is not None and (kind != "kafka" or (may_exit and isinstance(error, EdgewaterError))):
                    raise error
        self.restarts.tick(self._context.clock.monotonic_s())

    def close(self) -> None:
        """Close all sources. What is not durable yet stays unacknowledged."""
        for source in self:
            source.stop()
        for kind in sorted(self._by_kind, key=lambda kind: kind == "kafka"):  # Its threads may take long to end.
            self._by_kind[kind].close()
        self.sent_readings.save_all()
        self.owner_file.save()

    # Status

    def describe(self) -> MappingStatus:
        """Return the part of the status that the sources know. The totals include the mappings that were removed."""
        writers = [self._context.log_writer] if self.uses_log_writer else []
        for source in self:
            writers += source.list_log_writers()

        status = msgspec.structs.replace(
            self._context.closed_totals,
            ready=self.is_ready,
            log=combine_states([writer.state for writer in writers]),
            unreported_topic_settings=sorted({name for writer in writers for name in writer.unreported_settings}),
            in_flight_bytes=sum(writer.bytes for writer in writers),
            in_flight_records=sum(writer.pending_count for writer in writers),
            received=sum(counters.messages for counters in self._all_counters),
            rows=sum(counters.rows for counters in self._all_counters),
            dead_letters=sum(counters.dead_letters for counters in self._all_counters),
            dead_letters_dropped=sum(counters.dead_letters_dropped for counters in self._all_counters),
            mappings=[self._describe_mapping(source, name) for source in self for name in source.handlers],
        )
        for writer in writers:
            writer.add_totals(status)
        for source in self:
            source.add_to_status(status)
        return status

    def _describe_mapping(self, source: MappingSource, name: str) -> MappingEntry:
        handler = self._handlers[name]
        entry = handler.counts.to_entry(name)
        entry["topic"] = handler.mapping.topic
        entry["outage"] = "" if self._context.log_writer.ready else "it is not connected to the log"
        if problems := handler.list_problems():
            entry["message_problems"] = problems
        source.add_to_entry(entry)
        self.restarts.add_to_entry(entry)
        if self._roles[name] is not Role.OWNER:
            entry["outage"] = "its service is not its elected owner"
        return entry


def _select_kind(mappings: Sequence[Mapping], kind: str) -> list[Mapping]:
    return [mapping for mapping in mappings if mapping.source_kind == kind]


def _has_same_input(first: Mapping, second: Mapping) -> bool:
    is_same_source = (first.mqtt, first.http_token) == (second.mqtt, second.http_token)
    is_same_kafka = (first.kafka, first.source) == (second.kafka, second.source)
    return is_same_source and is_same_kafka and set(first.topics) == set(second.topics)


def _prefer_running(saved: Mapping, predecessor: MappingMessageHandler | None) -> Mapping:
    """Return the running mapping if it is unchanged, so that it keeps its handler and that handler's caches."""
    if predecessor is None or predecessor.mapping.definition != saved.definition:
        return saved
    rules = zip(predecessor.mapping.rules, saved.rules, strict=True)
    has_same_zone = all(running.project_zone == rule.project_zone for running, rule in rules)
    return predecessor.mapping if has_same_zone else saved
