"""Run the mappings of Kafka topics, each with a reader that has its own thread and its own log writer."""

from edgewater.status.ingest import MappingEntry, MappingStatus
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.source import MappingSource, Role, SourceContext, SourceInput
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter

from .reader import KafkaMapping


class KafkaSource(MappingSource):
    def __init__(self, context: SourceContext) -> None:
        super().__init__(context)
        self.readers: dict[str, KafkaMapping] = {}
        self._leaving: list[KafkaMapping] = []
        self._roles: dict[str, Role] = {}

    def _list_open_readers(self) -> list[KafkaMapping]:
        return [*self.readers.values(), *self._leaving]

    def _create_reader(self, handler: MappingMessageHandler) -> KafkaMapping:
        return KafkaMapping(handler, self._context.settings, self._context.clock, self._context.alert)

    def set_handlers(self, handlers: dict[str, MappingMessageHandler], earlier_names: dict[str, str]) -> None:
        running = self.readers
        self.handlers = handlers
        self.readers = {}
        for name, handler in handlers.items():
            reader = running.get(earlier_names.get(name, ""))
            if reader is not None and reader.can_continue_with(handler.mapping):
                del running[earlier_names[name]]
                reader.set_handler(handler)
            else:
                reader = self._create_reader(handler)
            self.readers[name] = reader

        for name, reader in running.items():
            reader.is_removed = name not in handlers
            reader.stop()
            self._leaving.append(reader)

    def set_roles(self, roles: dict[str, Role]) -> None:
        self._roles = roles
        for name, reader in self.readers.items():
            if not reader.is_started:
                reader.state = "standby" if roles[name] is Role.STANDBY else "connecting"
            elif roles[name] is not Role.OWNER:
                self.replace_reader(name)

    def replace_reader(self, name: str) -> None:
        """Stop a mapping's reader. If this service owns the mapping, `tick()` then starts a new one."""
        self.readers[name].stop()
        self._leaving.append(self.readers[name])
        self.readers[name] = self._create_reader(self.handlers[name])

    def is_draining(self) -> bool:
        return bool(self._leaving)

    def list_threads(self) -> list[KafkaMapping]:
        return list(self.readers.values())

    def tick(self, now_s: float, drain_deadline_s: float) -> None:  # noqa: ARG002 - a reader has its own deadline
        for reader in [reader for reader in self._leaving if not reader.is_running]:
            reader.close()
            reader.log_writer.add_totals(self._context.closed_totals)
            self._leaving.remove(reader)

        # A new reader may have the consumer group of one that is still committing its offsets.
        leaving_names = {reader.mapping.name for reader in self._leaving}
        for name, reader in self.readers.items():
            if not reader.is_started and name not in leaving_names and self._roles[name] is Role.OWNER:
                reader.start()

    def stop(self) -> None:
        for reader in self._list_open_readers():
            reader.stop()

    def close(self) -> None:
        for reader in self._list_open_readers():
            reader.close()

    def is_ready(self, name: str) -> bool:
        return self.readers[name].ready and self.readers[name].log_writer.ready

    def list_log_writers(self) -> list[MappingLogWriter]:
        return [reader.log_writer for reader in self._list_open_readers() if reader.is_started]

    def add_to_entry(self, entry: MappingEntry) -> None:
        reader = self.readers[entry["mapping"]]
        entry["kafka"] = reader.mapping.kafka
        entry["state"] = reader.state
        entry["unacknowledged"] = reader.unacknowledged
        if reader.marks.lag_records is not None and reader.state != "disconnected":
            entry["lag_records"] = reader.marks.lag_records
        if problem := reader.registry_problem or reader.unreadable_problem:
            entry["problem"] = problem
        if entry["state"] == "disconnected":
            entry["outage"] = "its Kafka cluster does not answer"
        elif entry["state"] == "waiting":
            entry["outage"] = "its Kafka topic does not exist"
        elif reader.registry_problem:
            entry["outage"] = "its schema registry fails"
        elif self.is_ready(entry["mapping"]):
            entry["outage"] = ""  # It does not need the shared writer.
        else:
            entry["outage"] = "it is not connected to the log or to its Kafka cluster"

    def add_to_status(self, status: MappingStatus) -> None:
        status.waiting_for = ", ".join(reader.waiting_for for reader in self._list_open_readers() if reader.waiting_for)

    def describe_input(self, mapping: Mapping) -> SourceInput:
        if mapping.source is None:
            return SourceInput()
        return SourceInput(brokers=[address.strip() for address in mapping.source.bootstrap_servers.split(",")])
