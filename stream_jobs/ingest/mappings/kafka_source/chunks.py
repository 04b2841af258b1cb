"""Decode the records of one partition into chunks, each of which is appended under one plan (see `checkpoints.py`).

Guarantees: the same records always give the same chunk, also in a later release. Otherwise a chunk that is resumed
after a kill would double its rows.
"""

import dataclasses
import functools
import operator
from collections.abc import Sequence
from typing import NamedTuple

from edgewater.limits import MIB
from edgewater.protocol.dead_letter_records import RecordOrigin, add_origin
from edgewater.protocol.reading_values import DecimalMark
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.decoding.reading_collector import TopicRoute
from stream_jobs.ingest.mappings.decoding.record_keys import CONTROL_BYTES, KEY_FORMAT_ADVICE
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord
from stream_jobs.ingest.mappings.writing.collector import BatchCollector
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch, PendingMessage
from stream_jobs.kafka.client import TopicRecord

from .checkpoints import ChunkPlan, compute_chunk_digest
from .earlier_spellings import EarlierTopicRoute
from .earlier_times import EarlierClockJudge

CHUNK_BYTES_MAX = 4 * MIB
CHUNK_DEVICES = 250
"""The maximum number of devices in a chunk of the earlier plan version, in which each device had its own batches."""
UNIFORM_GROUP_SIZE = 250
"""This many records are decoded at once if they have the same layout. The batches are the same as one by one."""
_TIMESTAMP_MIN_MS = 946_684_800_000
"""2000-01-01. An earlier record timestamp is treated as missing."""


class Chunk(NamedTuple):
    record_count: int
    batches: list[MappedBatch]
    dead_letters: list[EncodedRecord]


def report_binary_keys(handler: MappingMessageHandler, records: Sequence[TopicRecord]) -> None:
    """Report a problem if a column gets keys as text that are not text."""
    has_text_keys = handler.mapping.has_key_column and not handler.mapping.key_format
    if has_text_keys and CONTROL_BYTES.search(b"".join([record.key or b"" for record in records])):
        text = f"stores keys with control bytes as text, which a join will not find; {KEY_FORMAT_ADVICE}"
        handler.note_problem("binary-keys", text)


@dataclasses.dataclass(frozen=True, slots=True)
class ChunkDecoder:
    """Decodes the records of one partition."""

    handler: MappingMessageHandler
    mapping: Mapping
    """The handler's mapping, which keeps its earlier name until a renaming has moved the offsets."""
    settings: MappingSettings
    partition: int
    session: str
    """The producer name of all batches. If it is empty, each device has its own batches."""

    def decode(
        self,
        records: Sequence[TopicRecord],
        time_us: int,
        delays_us: Sequence[int] = (),
        *,
        skips_tombstones: bool = False,
    ) -> Chunk:
        """Return the first chunk of the records. `delays_us`, unless it is empty, is added to their timestamps."""
        session_of = (lambda _: self.session) if self.session else None
        collector = BatchCollector(self.settings.batch_rows_max, session_of)
        dead_letters = []
        record_count = 0
        devices: set[str] = set()
        stores_tombstones = self.mapping.stores_tombstones and not skips_tombstones
        add_alike = functools.partial(collector.add_uniform, self.mapping, self.session, bytes_max=CHUNK_BYTES_MAX)

        for first in range(0, len(records), UNIFORM_GROUP_SIZE):
            group = records[first : first + UNIFORM_GROUP_SIZE]
            topics = self.mapping.topics_for_keys([record.key or b"" for record in group])
            payloads = [record.value or b"" for record in group]
            received_us = [
                ms * 1000 if (ms := record.timestamp or 0) >= _TIMESTAMP_MIN_MS else time_us for record in group
            ]
            if delays_us:
                received_us = [*map(operator.add, received_us, delays_us[first : first + len(group)], strict=True)]

            added = self.handler.handle_uniform(topics, payloads, received_us, add_alike) if self.session else 0
            record_count += added
            for topic, payload, at_us in zip(topics[added:], payloads[added:], received_us[added:], strict=True):
                if (not self.session and len(devices) >= CHUNK_DEVICES) or collector.bytes >= CHUNK_BYTES_MAX:
                    break
                record = records[record_count]
                record_count += 1
                if self.session and (array := self.handler.handle_array(topic, payload, at_us)) is not None:
                    collector.add_uniform(self.mapping, self.session, array)
                    continue
                if stores_tombstones and record.value is None and record.key:
                    items, letters = self.handler.handle_tombstone(topic, at_us)
                else:
                    items, letters = self.handler.handle(topic, payload, at_us)
                if letters:
                    origin = RecordOrigin(f"{self.mapping.kafka}/{self.partition}", record.offset, record.key, at_us)
                    dead_letters += [EncodedRecord("", topic, add_origin(letter, origin), None) for letter in letters]
                for item in items:
                    collector.add(self.mapping, item, PendingMessage())
                    devices.add(item.device)
            if record_count < first + len(group):
                break  # The chunk is full.

        self.handler.owner_file.save()
        self.handler.report_activity()
        return Chunk(record_count, collector.take_batches(everything=True), dead_letters)

    def decode_as_earlier(
        self, records: Sequence[TopicRecord], plan: ChunkPlan, delays_us: Sequence[int], log_id: str
    ) -> Chunk | None:
        """Return the chunk as 0.10 or a release before it has read it, if that gives the batches of `plan`."""
        handler = self.handler
        decoder = handler.decoder
        rules = tuple(dataclasses.replace(rule, decimal=DecimalMark.NO_THOUSANDS) for rule in self.mapping.rules)
        for is_before_0_10 in (False, True):
            handler.decoder = MessageDecoder(
                dataclasses.replace(self.mapping, rules=rules, skip_unmatched=True),
                self.settings.payload_bytes_max,
                owners=handler.owner_file.owners,
                route_type=EarlierTopicRoute if is_before_0_10 else TopicRoute,
                schemas_from=decoder,
            )
            handler.decoder.clocks = EarlierClockJudge()
            try:
                chunk = self.decode(
                    records, plan.time_us, () if is_before_0_10 else delays_us, skips_tombstones=is_before_0_10
                )
            finally:
                handler.decoder = decoder

            if compute_chunk_digest(log_id, chunk.batches) == plan.digest:
                return chunk
        return None
