"""Process one chunk of a Kafka mapping without a cluster or a log. 0.9.0's code runs this file too."""

import json
import sys
from pathlib import Path
from types import SimpleNamespace

from edgewater.system.clock import ManualClock

try:
    from stream_jobs.ingest.mappings.definition.config import parse_mappings
    from stream_jobs.ingest.mappings.kafka_source.checkpoints import ChunkPlan
    from stream_jobs.ingest.mappings.kafka_source.reader import KafkaMapping
    from stream_jobs.ingest.mappings.message_handler import DeadLetterEncoder, MappingMessageHandler
    from stream_jobs.ingest.mappings.settings import MappingSettings
except ModuleNotFoundError:  # Releases up to 0.10 have these paths.
    from stream_jobs.mappings.definition.config import parse_mappings
    from stream_jobs.mappings.kafka_source.checkpoints import ChunkPlan
    from stream_jobs.mappings.kafka_source.reader import KafkaMapping
    from stream_jobs.mappings.message_handler import DeadLetterEncoder, MappingMessageHandler
    from stream_jobs.mappings.settings import MappingSettings

AT_MS = 1_790_000_000_000


class RecordingMapping(KafkaMapping):
    """Keeps the number and the body of each batch, instead of appending it."""

    def _append(self, entries):
        for batch in entries:
            self._numbers.assign_seq(batch, 0)
            self.batches.append([batch.stream, batch.epoch, batch.seq, batch.body.hex()])

    def _close_session(self):
        pass


def process_chunk(keys, payloads, note=""):
    """Return the plans that are committed, and the batches. `note` is the plan of a process that was killed.

    A payload of None is a tombstone. Every two records have the same timestamp.
    """
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\nkafka = "doors"\ndevice = "{{1}}"\n{keys}')
    clock = ManualClock(1_790_000_000_000_000)
    handler = MappingMessageHandler(mapping, 65536, clock, print, DeadLetterEncoder(clock, print), lambda _: None)
    source = RecordingMapping(handler, MappingSettings(), clock, print)
    source.batches = []
    source._numbers.start_session(clock.time_us())

    notes = []
    reader = SimpleNamespace(commit=lambda offsets: notes.append(offsets[0].note))
    records = [
        SimpleNamespace(offset=offset, key=b"door", value=payload and payload.encode(), timestamp=AT_MS + offset // 2)
        for offset, payload in enumerate(payloads)
    ]
    try:
        source._process_records(reader, 0, records, ChunkPlan.from_metadata(note))
    finally:
        source.log_writer.close()
    return notes, source.batches


if __name__ == "__main__":
    print(json.dumps([process_chunk(keys, payloads) for keys, payloads in json.loads(sys.argv[1])]))
