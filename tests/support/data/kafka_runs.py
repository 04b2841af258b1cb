"""Run a mapping on the records of a Kafka topic, without Kafka or a log."""

from pathlib import Path
from types import SimpleNamespace

from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.protocol.wire import decode_body
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.kafka_source.reader import KafkaMapping
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.settings import MappingSettings

AT_MS = 1_790_000_000_000
AT_US = AT_MS * 1000


class Topic:
    """One partition and its committed offset, in place of a reader."""

    def __init__(self, *records, first=0):
        """Each record is a key, a value and optionally the milliseconds after AT_MS."""
        self.records = [
            SimpleNamespace(offset=offset, key=key, value=value, timestamp=AT_MS + sum(later_ms))
            for offset, (key, value, *later_ms) in enumerate(records, first)
        ]
        self.position = None

    def offset_range(self, partition):
        return self.records[0].offset, self.records[-1].offset + 1

    def fetch_end_offsets(self, partitions):
        return {partition: self.offset_range(partition)[1] for partition in partitions}

    def committed(self, partition):
        return self.position

    def commit(self, positions):
        self.position = positions[0]

    def read_range(self, partition, start, end):
        return [record for record in self.records if start <= record.offset < end]


class Run(KafkaMapping):
    """A mapping's process, which keeps what it would append."""

    def __init__(self, keys):
        (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\nkafka = "shop"\n{keys}')
        self.clock = ManualClock(AT_US)
        self.alerts = []
        letters = DeadLetterEncoder(self.clock, print)
        self.handler = MappingMessageHandler(mapping, 65536, self.clock, self.alerts.append, letters, lambda _: None)
        super().__init__(self.handler, MappingSettings(), self.clock, self.alerts.append)
        self.log_writer.close()
        self._numbers.start_session(AT_US)
        self.batches = []
        self.letters = []

    def _append(self, entries):
        for entry in entries:
            if hasattr(entry, "body"):
                self._numbers.assign_seq(entry, 0)
                self.batches.append(entry)
            else:
                self.letters.append(decode_dead_letter(entry.value))

    def _close_session(self):
        pass

    def read(self, topic, count=None):
        """Continue at the committed offset, and leave the last chunk's plan committed, as a kill does."""
        position = self._positions[0] = self._recover_position(topic, 0)
        self._process_records(topic, 0, [record for record in topic.records if record.offset >= position][:count])
        return self

    def list_cells(self, *names):
        return [tuple(row[name] for name in names) for batch in self.batches for row in read_rows(batch)]


def read_rows(batch):
    columns = {column.name: decode_column_values(column) for column in decode_body(batch.body, batch.rows)}
    return [dict(zip(columns, cells, strict=True)) for cells in zip(*columns.values(), strict=True)]
