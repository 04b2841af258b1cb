"""Convert between the log writer's entries and the bodies of the outbox's records. No I/O."""

from collections.abc import Iterable

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord, LogEntry
from stream_jobs.ingest.mappings.writing.loss_detector import DurableBatch
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch


class SavedEntry(msgspec.Struct, array_like=True, frozen=True):
    """The value of a log record. Only a dead letter has a `topic`."""

    value: bytes
    topic: str | None = None
    first_arrival_us: int = 0
    subjects: tuple[str, ...] = ()

    @classmethod
    def from_entry(cls, entry: LogEntry) -> SavedEntry:
        if isinstance(entry, MappedBatch):
            return cls(entry.keep_message(), None, entry.first_arrival_us)
        return cls(entry.value, entry.topic, entry.first_arrival_us, entry.subjects)

    def to_entry(self) -> LogEntry:
        if self.topic is not None:
            return EncodedRecord("", self.topic, self.value, None, self.first_arrival_us, self.subjects)
        batch = MappedBatch.from_message(self.value)
        batch.first_arrival_us = self.first_arrival_us
        return batch


class OutboxRecord(msgspec.Struct):
    """A record adds `entries` to those of its chain, and removes `confirmed`. Its other fields replace earlier ones."""

    entries: dict[int, SavedEntry] = {}
    confirmed: list[int] = []
    marks: dict[bytes, int] = {}
    log_id: str = ""
    last_batches: dict[int, DurableBatch] = {}
    last_erasure_us: int = 0


def merge_chain(bodies: Iterable[bytes]) -> OutboxRecord:
    """Return the complete record that a chain amounts to."""
    record = OutboxRecord()
    entries: dict[int, SavedEntry] = {}
    for body in bodies:
        record = msgspec.msgpack.decode(body, type=prepare_type(OutboxRecord))
        entries |= record.entries
        for number in record.confirmed:
            del entries[number]
    return msgspec.structs.replace(record, entries=entries, confirmed=[])
