"""Test the dead letters of a Kafka topic."""

import contextlib
import dataclasses
from pathlib import Path

from edgewater.protocol.dead_letter_records import RATE_MAX, RecordOrigin
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.unit.stream_jobs.ingest.mappings.kafka_source.test_keys import AT_US, COLUMNS, VALUE, Run, Topic


def test_burst_of_bad_records_loses_no_dead_letter():
    mappings = parse_mappings(Path("m.toml"), '[[mappings]]\nname = "m"\nkafka = "shop"')
    service = MappingService(MappingSettings(), mappings, ManualClock(AT_US))
    with contextlib.closing(service._log_writer), contextlib.closing(service._sources):
        handler = service._sources.get_source("m").handlers["m"]
        counts = [len(handler.handle("shop/a", b"{bad", AT_US)[1]) for _ in range(3 * RATE_MAX)]
    assert counts == [1] * 3 * RATE_MAX


def test_letters_before_and_after_a_kill_have_the_origin_of_their_record():
    topic = Topic((b"a", VALUE), (b"\xff", b'{"other": 1}', 5), first=7)
    for run in (Run(COLUMNS).read(topic), Run(COLUMNS).read(topic)):
        assert [letter.origin for letter in run.letters] == [RecordOrigin("shop/0", 8, b"\xff", AT_US + 5000)]


def test_chunk_that_was_planned_without_rows_of_nulls_is_finished_with_the_same_batches():
    topic = Topic((b"a", VALUE), (b"b", b'{"percent": null}'), (b"a", None))
    killed = Run(COLUMNS)
    killed.handler.decoder = MessageDecoder(dataclasses.replace(killed.mapping, skip_unmatched=True), 65536)
    killed.read(topic)
    assert Run(COLUMNS).read(topic).list_cells("id", "percent") == killed.list_cells("id", "percent")
