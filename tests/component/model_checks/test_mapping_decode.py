"""Property tests for mappings: every message gives rows that survive the wire format, or a reason for rejecting it."""

import json
import math
import random
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from edgewater.errors import DecodeError
from edgewater.protocol.sibling_columns import OddCell
from edgewater.protocol.wire import decode_columns, decode_header
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.decoding.column_values import name_sibling
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.decoding.reading_collector import READINGS_MAX
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.kafka_source import chunks as kafka_chunks
from stream_jobs.ingest.mappings.liveness.sent_readings import SentReadings
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing import batch_rows
from stream_jobs.ingest.mappings.writing.collector import BatchCollector, BatchNumbering
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from stream_jobs.jobs.arrow_columns import DecodedBatch, build_arrow_table
from tests.faults.fuzz.known import MAPPINGS
from tests.support.cases import extended_except

NAMES = st.sampled_from(["a", "b", "x", "y", "t", "id", "state", "Time", "last_seen", "", "ü", "\ud800", "x.y"])
LEAVES = st.one_of(
    st.none(), st.booleans(), st.integers(), st.floats(), st.text(max_size=20), st.sampled_from(["ON", "12", "\ud800"]),
    st.just("2026-01-02T03:04:05"), st.integers(10**9, 10**19),
)  # fmt: skip
VALUES = st.recursive(
    LEAVES, lambda inside: st.lists(inside, max_size=4) | st.dictionaries(NAMES, inside, max_size=5), max_leaves=20
)
PAYLOADS = st.binary(max_size=64) | VALUES.map(lambda value: json.dumps(value).encode())
TOPICS = st.text(max_size=30) | st.sampled_from(
    ["zigbee2mqtt/a", "zigbee2mqtt/a/availability", "tele/p/SENSOR", "tele/p/STATE", "tele/p/LWT", "/", "", "a//b"]
)


def decoded(number: int, topic: str, payload: bytes) -> list[DecodedItem]:
    """The items, none where there is a reason."""
    try:
        return MessageDecoder(MAPPINGS[number], 65536).decode(topic, payload, 1_790_000_000_000_000)
    except DecodeError:
        return []


@settings(max_examples=400)
@given(number=st.integers(0, len(MAPPINGS) - 1), topic=TOPICS, payload=PAYLOADS)
def test_mapping_turns_any_message_into_encodable_rows_or_a_rejection_reason(
    number: int, topic: str, payload: bytes
) -> None:
    items = decoded(number, topic, payload)
    mapping = MAPPINGS[number]
    assert sum(item.rows for item in items) <= max(READINGS_MAX, len(items))
    collector, numbers, taken = BatchCollector(5000), BatchNumbering(10, lambda: 7), PendingMessage()
    for item in items:
        assert not any(math.isnan(value) for value in item.readings.values())
        collector.add(mapping, item, taken)
    batches = collector.take_batches(everything=True)
    assert sum(batch.rows for batch in batches) == sum(item.rows for item in items)
    seqs: Counter[str] = Counter()
    for batch in batches:
        numbers.assign_seq(batch, 1_790_000_000_000_000)
        header, body = decode_header(batch.encode_message())
        seqs[batch.device] += 1  # one batch for the numbers, another for the texts
        assert (header.device, header.seq_first, header.function) == (
            batch.device,
            seqs[batch.device],
            mapping.function,
        )
        columns = decode_columns(header, body)
        table = build_arrow_table([DecodedBatch(header, columns, 1)], {column.name: column.type for column in columns})
        own = [item for item in items if item.device == batch.device]
        if header.stream != "events":
            wanted = [
                (name, value)
                for item in own
                for name, value in (item.readings if header.stream == "readings" else item.texts).items()
            ]
            assert list(zip(table["name"].to_pylist(), table["value"].to_pylist(), strict=True)) == wanted
        else:
            for position, name in enumerate(("a", "b")):
                cells = [item.row[position] for item in own]
                assert table[name].to_pylist() == [None if isinstance(cell, OddCell) else cell for cell in cells]
                for index, cell in enumerate(cells):
                    if isinstance(cell, OddCell):
                        sibling = name_sibling(mapping.rules[0].columns, position, cell.type)
                        assert table[sibling][index].as_py() == cell.value


RULES = [
    "", 'time = "t"', 'fields = ["a", "x.y"]', 'ignore = ["b"]\nnames = { a = "x.y" }', 'value = "a"\ntime = "t"',
    'device = "{field:b}"\nignore = ["b"]', 'reading = "{field:b}"', 'items = "a"', "values = { ON = 7 }",
]  # fmt: skip
FIELDS = ['"a"', '"\\u0061"', '"b"', '"t"', '"value"', '"x.y"', '""', '"ü"', '"q\\""']
NUMBERS = [
    "1",
    "-0",
    "-0.0",
    "0.1",
    "1e-400",
    "2.5E3",
    "true",
    "1790000000000",
    "1790000000.25",
    "0.30000000000000004441",
]
OTHERS = ["9007199254740993", "1" + "0" * 30, "1e400", "NaN", "null", '"ON"', '"12"', '"\\ud800"', "[1]", "{}", "01"]


@pytest.mark.parametrize("rule", extended_except(RULES, *RULES[1::2]))
def test_fast_path_for_flat_objects_matches_the_general_path(rule, seed):
    """A leading space keeps a payload off the fast path. Fields may be duplicated."""
    device = "" if "device" in rule else 'device = "{1}"'
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\ntopic = "s/#"\n{device}\n{rule}')
    decoder, generator = MessageDecoder(mapping, 65536), random.Random(seed)

    def read(topic, text):
        try:
            return [repr(replace(item, texts=dict(item.texts))) for item in decoder.decode(topic, text.encode(), 5)]
        except DecodeError as error:
            return str(error)

    for _ in range(3000):
        fields = generator.choices(FIELDS, k=generator.randrange(4))
        text = "{" + ",".join(f"{field} :{generator.choice(3 * NUMBERS + OTHERS)}" for field in fields) + "}"
        topic = generator.choice(["s/one/level", "s/two/flow", "s/two/b"])
        assert read(topic, text) == read(topic, f" {text}"), text


COLUMN_RULES = [
    'stream = "rows"\ncolumns = { a = "float64", b = "string" }',
    'stream = "rows"\ncolumns = { a = "int64", b = "bool", id = "key" }\ntime = "t"',
    'stream = "rows"\ncolumns = { a = "string", t = "timestamp" }\ndevice = "{field:b}"',
]


@pytest.mark.parametrize("rule", [*RULES, 'ends_offline = ["a"]', *COLUMN_RULES])
def test_fast_path_for_similar_records_gives_identical_batches_and_counts(rule, seed, monkeypatch):
    """A chunk that is read again after a kill must give exactly the same bytes."""
    device = "" if "device" in rule else 'device = "{1}"'
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\nkafka = "s"\n{device}\n{rule}')
    generator, records, at_once = random.Random(seed), [], []
    monkeypatch.setattr(kafka_chunks, "UNIFORM_GROUP_SIZE", 4)
    monkeypatch.setattr(kafka_chunks, "CHUNK_BYTES_MAX", 30_000)
    monkeypatch.setattr(batch_rows, "_FULL_BYTES", generator.choice((700, 100_000)))
    usual = {} if device else {'"b"': ['"d1"', '"d 2"', '"d-2"']}
    for _ in range(60):
        fields = generator.choice((['"b"', '"a"'], ['"a"', '"t"', '"b"'], generator.choices(FIELDS, k=2)))
        keys = generator.choice((["one/level", "two/level"], ["one/level", "two/flow"], ["a b/x", "a-b/x"]))
        for _ in range(30):
            names = fields if generator.random() < 0.97 else generator.choices(FIELDS, k=len(fields))
            values = [
                generator.choice(usual.get(name, NUMBERS) if generator.random() < 0.98 else OTHERS) for name in names
            ]
            text = ",".join(map(":".join, zip(names, values, strict=True)))
            key, at_ms = generator.choice(keys).encode(), generator.choice((None, -1, 1_790_000_000_000))
            records.append(SimpleNamespace(offset=len(records), key=key, value=f"{{{text}}}".encode(), timestamp=at_ms))

    def chunks(take_alike):
        monkeypatch.setattr(MappingMessageHandler, "handle_uniform", take_alike)
        clock, sent, heard, found, left = ManualClock(), [], [], [], records
        values, encoder = SentReadings(None, sent.append), DeadLetterEncoder(clock, sent.append)
        intake = MappingMessageHandler(mapping, 65536, clock, sent.append, encoder, heard.append, sent_readings=values)
        decoder = kafka_chunks.ChunkDecoder(intake, mapping, MappingSettings(batch_rows_max=50), 0, "session")
        while left:
            taken, batches, letters = decoder.decode(left, 5)
            found.append((taken, [(one.stream, one.body, one.bytes) for one in batches], letters))
            left = left[taken:]
        return found, intake.counts, heard, {*sent}, [values.list_readings(name) for name in ("one", "two", "a-b")]

    def noted(*what, take_alike=MappingMessageHandler.handle_uniform):
        at_once.append(take_alike(*what))
        return at_once[-1]

    assert chunks(noted) == chunks(lambda *_: 0)
    assert any(at_once) or rule.startswith(("reading", "items"))
