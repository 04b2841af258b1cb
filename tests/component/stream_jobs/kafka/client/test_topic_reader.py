"""Test that a topic is read with every codec, and what happens at a batch that cannot be read."""

from contextlib import closing

import pytest
from confluent_kafka import Producer
from kafka import TopicPartition
from kafka.consumer.fetcher import IsolationLevel
from kafka.record import MemoryRecords, default_records
from kafka.record.util import calc_crc32c

from stream_jobs.kafka.client import TopicReader
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient, KafkaProducer
from stream_jobs.kafka.compression import CODECS, compress_records
from tests.support.services.log_thread import log_thread
from tests.support.wait import DEADLINE_S, until

TOPIC = "plant"
CONTROL = 0x20
SNAPPY = CODECS.index("snappy")


@pytest.fixture
def servers(tmp_path):
    with log_thread(tmp_path) as log:
        with closing(KafkaAdminClient(bootstrap_servers=log.bootstrap_servers)) as admin:
            admin.create_topics({TOPIC: {"num_partitions": 2, "replication_factor": 1}})
        yield log.bootstrap_servers


@pytest.fixture
def reader(servers):
    with closing(TopicReader(servers, TOPIC, "group", client_id="test", timeout_s=DEADLINE_S)) as opened:
        yield opened


def make_value(number):
    return b"%02000d" % number


def send(servers, codec, numbers, partition=0):
    """Send one batch with librdkafka, whose snappy has no framing."""
    producer = Producer({"bootstrap.servers": servers, "compression.type": codec, "linger.ms": 1000})
    producer.list_topics(TOPIC, DEADLINE_S)
    for number in numbers:
        producer.produce(TOPIC, make_value(number), b"key", partition, timestamp=1_790_000_000_000 + number)
    assert not producer.flush(DEADLINE_S)


def send_encoded(servers, monkeypatch, codec, encode, numbers):
    """Send one batch that claims to have `codec`, and whose records are the result of `encode`."""
    monkeypatch.setattr(default_records, f"{codec}_encode", lambda data: encode(bytes(data)))
    monkeypatch.setattr(default_records.codecs, f"has_{codec}", lambda: True)
    monkeypatch.setitem(KafkaProducer._COMPRESSORS, codec, (lambda: True, CODECS.index(codec)))
    with closing(
        KafkaProducer(bootstrap_servers=servers, compression_type=codec, linger_ms=5000, batch_size=10**6)
    ) as producer:
        for number in numbers:
            producer.send(TOPIC, make_value(number), b"key", partition=0, timestamp_ms=1_790_000_000_000 + number)
        producer.flush(DEADLINE_S)


def test_every_codec_is_read_also_from_the_middle_of_a_batch(servers, reader, monkeypatch):
    monkeypatch.setattr("stream_jobs.kafka.client.topic_reader.RECORDS_MAX", 70)
    for position, codec in enumerate(["zstd", "lz4", "snappy", "gzip", "none"]):
        send(servers, codec, range(200 * position, 200 * position + 200))
    # Java's snappy has Xerial's framing.
    send_encoded(servers, monkeypatch, "snappy", lambda data: compress_records(SNAPPY, data), range(1000, 1200))

    records = reader.read_range(0, 3, 1200)

    expected = [(number, b"key", make_value(number), 1_790_000_000_000 + number) for number in range(3, 1200)]
    assert [(record.offset, record.key, record.value, record.timestamp) for record in records] == expected
    assert reader.unreadable == {}


def test_transaction_marker_that_compaction_has_emptied_is_skipped(reader):
    def build_batch(offset, values, attributes=0):
        builder = default_records.DefaultRecordBatchBuilder(2, 0, bool(attributes), 7, 0, 0, 10**6)
        for index, value in enumerate(values):
            builder.append(index, 1, b"key", value, [])
        batch = builder.build()
        batch[:8] = offset.to_bytes(8)
        batch[22] |= attributes
        batch[17:21] = calc_crc32c(bytes(batch[21:])).to_bytes(4)
        return bytes(batch)

    fetched = (
        build_batch(0, [b"a"]) + build_batch(1, [], CONTROL) + build_batch(2, [b"b"]) + build_batch(3, [], CONTROL)
    )
    records = reader._consumer._fetcher.PartitionRecords(
        0, TopicPartition(TOPIC, 0), MemoryRecords(fetched), isolation_level=IsolationLevel.READ_COMMITTED
    )
    assert [(record.offset, record.value) for record in records.take()] == [(0, b"a"), (2, b"b")]
    assert records.next_fetch_offset == 4


@pytest.mark.parametrize(
    ("codec", "encode", "reason"),
    [
        ("zstd", lambda data: compress_records(4, data)[:-5], "records cannot be decompressed as zstd"),
        ("gzip", lambda data: compress_records(1, data[:-100]), "the records are damaged"),
    ],
    ids=["compression", "records"],
)
def test_unreadable_batch_is_named_and_holds_up_only_its_partition(servers, reader, monkeypatch, codec, encode, reason):
    send(servers, "lz4", [0, 1])
    send_encoded(servers, monkeypatch, codec, encode, [2, 3])
    send(servers, "none", [4])
    reader.assign({0: 0, 1: 0})
    offsets = {0: [], 1: []}

    def read():
        for partition, records in reader.read(0.05).items():
            offsets[partition] += [record.offset for record in records]
        return offsets

    until(lambda: read()[0] and reader.unreadable, what="the unreadable batch")
    send(servers, "zstd", [5], partition=1)
    until(lambda: read()[1], what="the other partition")

    assert offsets == {0: [0, 1], 1: [0]}
    assert list(reader.unreadable) == [0]
    assert reader.unreadable[0][0] == 2
    assert reason in reader.unreadable[0][1]
    assert "the next batch begins at offset 4" in reader.unreadable[0][1]
    assert not reader.is_behind
