"""Arrays and Kafka records that are decoded as columns must give exactly what the general path gives."""

import random
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.decoding import decode, uniform_decoder
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, UniformItems
from stream_jobs.ingest.mappings.decoding.payload_times import parse_time_us, parse_times_us
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.kafka_source import chunks as kafka_chunks
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing import batch_rows
from stream_jobs.ingest.mappings.writing.collector import BatchCollector
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from stream_jobs.ingest.mqtt_client.packets import Publish
from tests.support.data.mapped_rows import use_general_decoder
from tests.support.fakes.mapping_service import deliver, get_mqtt_source

RULES = [
    "", 'time = "t"', 'time = "t"\ntimezone = "Europe/Berlin"\nfields = ["a", "x.y"]', 'value = "a"\ntime = "t"',
    'ignore = ["b", "n"]\nnames = { a = "x.y" }\nvalues = { ON = 7 }',
    'device = "{field:id}"\nignore = ["id"]\ntime = "t"',
]  # fmt: skip
GENERAL_RULES = ['time = "0.t"', 'reading = "{field:id}"', 'items = "a"']
"""Rules with which an element may depend on the rest of its array."""
SHAPES = [["a"], ["t", "a"], ["a", "t", "b"], ["b", "x.y", "t"], ["value", "t"], ["n", "v"], ["t"], []]
ODD_FIELDS = ["a", "\\u0061", "b", "t", "id", "", "ü", 'q\\"', "\\ud800", "x" * 129]
NUMBERS = ["1", "-0", "-0.0", "0.1", "1e-400", "2.5E3", "true", "false", "9007199254740991", "0.30000000000000004441"]
ODD_VALUES = [
    "NaN", "Infinity", "1e400", "1e300", "9007199254740993", "-9007199254740993", "1" + "0" * 30, "1" * 4301, "null",
    "true", "0", '"ON"', '"12"', '""', '"\\ud800"', '"\\""', '"\t"', "[1]", "{}", '{"a":1}', "01", "1790000000000",
]  # fmt: skip
TIMES = [
    ["1790000000", "1790000001"], ["1790000000000", "1790000000001"], ["1790000000.25", "1790000000.0000005"],
    ["1790000000000000", "1790000000000000001"], ["946684799", "946684800"], ["null"], ["true"],
    ['"2026-10-25T02:30:00"', '"2026-01-02T03:04:05Z"', '"1790000000"', '"soon"'],
]  # fmt: skip
USUAL = {"id": ['"d1"', '"d 2"', '"d-2"', '"pump"'], "n": ['"flow"']}
KEYS = ["one/level", "two/level", "two/flow", "a b/level", "a-b/level", "x" * 100 + "/level"]


def make_objects(generator: random.Random, rule: str) -> list[str]:
    """Return objects of one shape, in which a few values or fields may be odd."""
    shape = [*generator.choice(SHAPES), *(["id"] if "id" in rule else [])]
    usual = USUAL | {"t": generator.choice(TIMES)}
    objects = [
        [(name, generator.choice(usual.get(name, NUMBERS))) for name in shape] for _ in range(generator.randint(1, 16))
    ]
    position, odd_value = generator.randrange(len(shape) or 1), generator.choice(ODD_VALUES)
    oddity, odd_field = generator.randrange(9), generator.choice(ODD_FIELDS)
    for pairs in objects if generator.random() < 0.3 else [generator.choice(objects)]:
        if oddity <= 1 and pairs:
            pairs[position] = (pairs[position][0], odd_value)
        elif oddity == 2 and pairs:
            del pairs[position]
        elif oddity == 3:
            pairs.insert(position, (odd_field, generator.choice(["1", odd_value])))
        elif oddity == 4:
            pairs.reverse()
        elif oddity == 5 and pairs:
            pairs.insert(0, pairs[position])
    return ["{" + ",".join(f'"{name}": {value}' for name, value in pairs) + "}" for pairs in objects]


def make_array(generator: random.Random, rule: str) -> bytes:
    ending = generator.choice([*["]"] * 20, "] ", "]\0", ",]", ",1]", ",null]", "]]", ""])
    return f"[{','.join(make_objects(generator, rule))}{ending}".encode()


def make_mapping(source: str, rule: str):
    device = "" if "device" in rule else 'device = "{1}"'
    return parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{source}\n{device}\n{rule}')[0]


@pytest.fixture
def as_columns(monkeypatch):
    """Lower the limits so that they are reached, and collect what is decoded as columns."""
    for module in (decode, uniform_decoder):
        monkeypatch.setattr(module, "READINGS_MAX", 28)
        monkeypatch.setattr(module, "ITEMS_MAX", 15)
    monkeypatch.setattr(batch_rows, "_FULL_BYTES", 1000)
    monkeypatch.setattr(kafka_chunks, "UNIFORM_GROUP_SIZE", 4)
    monkeypatch.setattr(kafka_chunks, "CHUNK_BYTES_MAX", 9000)
    results, convert = [], uniform_decoder.UniformDecoder._to_items

    def convert_and_record(*arguments, **keywords):
        results.append(convert(*arguments, **keywords))
        return results[-1]

    monkeypatch.setattr(uniform_decoder.UniformDecoder, "_to_items", convert_and_record)
    return results


@pytest.mark.parametrize("rule", RULES + GENERAL_RULES)
def test_arrays_over_mqtt_give_the_batches_and_dead_letters_of_the_general_path(rule, seed, as_columns):
    generator, mapping = random.Random(seed), make_mapping('topic = "s/#"', rule)
    messages = [(f"s/{generator.choice(KEYS)}", make_array(generator, rule)) for _ in range(300)]

    def run(*, general):
        service = MappingService(MappingSettings(batch_rows_max=45, payload_bytes_max=6000), [mapping], ManualClock())
        session, entries, alerts = get_mqtt_source(service).sessions[0], [], []
        service._collector._session_of = lambda device: f"session{len(device) % 2}"
        service._log_writer.put = entries.append
        session.handler._alarm = alerts.append
        if general:
            use_general_decoder(session.handler.decoder)
        with closing(service._log_writer):
            sizes = []
            for number, (topic, payload) in enumerate(messages, 1):
                deliver(service, Publish(topic, payload, number, 1, False, False))
                sizes.append(service._collector.bytes)
            service._flush()
        # Only the order within a producer session matters.
        entries.sort(key=lambda entry: entry.device)
        written = [(one.body, [m.packet_ids for m in one.taken]) if one.device else one.value for one in entries]
        waiting = [message.left for message, _ in session.acknowledgements._order]
        return written, waiting, sizes, alerts, session.counts, session.handler._activity

    expected = run(general=True)
    assert not as_columns
    assert run(general=False) == expected
    assert len(as_columns) > 10 or rule in GENERAL_RULES


@pytest.mark.parametrize("rule", RULES)
def test_kafka_records_give_the_chunks_of_the_general_path(rule, seed, as_columns):
    generator, mapping, records = random.Random(seed), make_mapping('kafka = "s"', rule), []
    for _ in range(120):
        keys = generator.sample(KEYS, 2)
        for value in [*map(str.encode, make_objects(generator, rule)), make_array(generator, rule)]:
            at_ms = generator.choice((None, 1_790_000_000_000, 1_792_891_800_000))
            key = generator.choice(keys).encode()
            records.append(SimpleNamespace(offset=len(records), key=key, value=value, timestamp=at_ms))

    def run(*, general):
        clock, alerts, devices, chunks, left = ManualClock(), [], [], [], records
        handler = MappingMessageHandler(
            mapping, 6000, clock, alerts.append, DeadLetterEncoder(clock, alerts.append), devices.append
        )
        if general:
            use_general_decoder(handler.decoder)
        decoder = kafka_chunks.ChunkDecoder(handler, mapping, MappingSettings(batch_rows_max=45), 0, "session")
        while left:
            count, batches, dead_letters = decoder.decode(left, 5)
            chunks.append((count, [(one.stream, one.body, one.bytes) for one in batches], dead_letters))
            left = left[count:]
        return chunks, handler.counts, devices, {*alerts}

    expected = run(general=True)
    assert not as_columns
    assert run(general=False) == expected
    assert len(as_columns) > 20


COLUMNS = 'stream = "rows"\ncolumns = { a = "float64", b = "int64", n = "string", v = "bool", t = "timestamp" }\n'
RECORD_KEYS = [b"one", b"two", b"o-1.x_y"] * 20 + [
    None, b"k--one", b"..", b"a/b", b"a\\x5c", b"\xff", "ü".encode(), b"x" * 129, b"x/online", b"a\n", b"x" * 20_000,
]  # fmt: skip
ODD_OBJECTS = [
    '{"a": 1, "a": 2, "n": "\\u0022\\u0022"}', '{"x": {"y": 1, "y": 2}, "a": 1}', '{"x": {"y": 1.5}}', '{"n": "ü"}',
    '{"b": 18446744073709551617, "n": 19999999999999999999}', '{"n": -9223372036854775809}',
    '{"b": -9223372036854775809}', '{"a": 1, "a": 2}',
]  # fmt: skip


@pytest.mark.parametrize(
    "keys",
    [
        COLUMNS,
        COLUMNS + 'time = "t"\ntimezone = "Europe/Berlin"',
        COLUMNS + 'device = "{field:id}"',
        COLUMNS + 'ignore_topics = ["s/two"]',
        COLUMNS + 'format = "json-in-string"',
        'stream = "rows"\ncolumns = { key = "key", a = "string", y = { type = "float64", field = "x.y" } }',
    ],
)
def test_records_with_columns_give_the_chunks_of_the_general_path(keys, seed, as_columns):
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\nkafka = "s"\n{keys}')
    generator, records = random.Random(seed), []
    for _ in range(300):
        for text in [*make_objects(generator, keys), *generator.sample(ODD_OBJECTS, generator.randrange(2))]:
            key = generator.choice(RECORD_KEYS)
            value = text.replace(": true", generator.choice((": true", ": 3", ": 2"))).encode()
            records.append(SimpleNamespace(offset=len(records), key=key, value=value, timestamp=1_790_000_000_000))

    def run(*, general):
        clock, alerts, devices, chunks, left = ManualClock(), [], [], [], records
        letters = DeadLetterEncoder(clock, alerts.append, has_limit=False)
        handler = MappingMessageHandler(mapping, 6000, clock, alerts.append, letters, devices.append)
        if general:
            use_general_decoder(handler.decoder)
        decoder = kafka_chunks.ChunkDecoder(handler, mapping, MappingSettings(batch_rows_max=45), 0, "session")
        while left:
            count, batches, dead_letters = decoder.decode(left, 5)
            chunks.append((count, [(one.body, one.bytes) for one in batches], dead_letters))
            left = left[count:]
        return chunks, handler.counts, devices, {*alerts}

    expected = run(general=True)
    assert not as_columns
    assert run(general=False) == expected
    assert len(as_columns) > 10


def test_names_of_new_devices_fill_a_batch_at_the_same_item_as_one_by_one():
    mapping, devices = make_mapping('kafka = "s"', ""), [f"{number:0128}" for number in range(2000)]
    together, alone = (BatchCollector(5000, lambda _: "session") for _ in range(2))
    together.add_uniform(mapping, "session", UniformItems(devices, [5] * 2000, [], {"a": [1.0] * 2000}, 21))
    for device in devices:
        alone.add(mapping, DecodedItem(device, 5, False, {"a": 1.0}, (), 21), PendingMessage())
    bodies = [batch.body for batch in alone.take_batches(everything=True)]
    assert [batch.body for batch in together.take_batches(everything=True)] == bodies
    assert len(bodies) == 3


def test_column_of_numeric_times_is_parsed_like_each_time_alone(seed):
    generator = random.Random(seed)
    edges = [0, -1_790_000_000, 946_684_800, 1_790_000_000, 4_102_444_800, 10**11]
    for _ in range(2000):
        bases = [generator.choice(edges) * 1000 ** generator.randrange(4) for _ in range(generator.choice((1, 1, 2)))]
        values = [generator.choice(bases) + generator.choice((-1, 0, 1, 999, 0.0, 0.5, -5e-7)) for _ in range(3)]
        alone = [parse_time_us(value, "UTC") for value in values]
        times_us, invalid, _ = parse_times_us(values, "UTC", [7, 7, 7])
        assert repr(times_us) == repr([time_us or 7 for time_us in alone]), values
        assert invalid == [index for index, time_us in enumerate(alone) if time_us is None]
