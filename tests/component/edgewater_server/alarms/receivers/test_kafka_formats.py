"""Keys, tombstones and formats of Kafka records. Avro is read with Confluent's deserializer."""

import json
from contextlib import closing
from datetime import UTC, date, datetime, time
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext

from edgewater.errors import StopError
from edgewater_server.alarms.receivers import check_connection
from edgewater_server.alarms.receivers.kept_connection import KeptConnection
from stream_jobs.kafka.schema_registry import RegistryError
from tests.component.edgewater_server.alarms.exports.test_row_batches import create_topic, read_topic
from tests.support.services.log_thread import log_thread
from tests.support.services.receivers import message, send
from tests.support.services.schema_registry import FakeRegistry
from tests.support.services.table_copies import attempt_batch, load_row_receiver, make_keyed_batch, send_batch

KEYS = [f'{{"n":{number}}}' for number in range(12)]
ROWS = pa.table({"device": ["pump"] * 12, "n": range(12)})


@pytest.fixture
def servers(tmp_path):
    with log_thread(tmp_path / "log") as log:
        create_topic(log.bootstrap_servers, "rows")
        yield log.bootstrap_servers


@pytest.fixture
def registry():
    with FakeRegistry() as running:
        yield running


@pytest.fixture
def load(servers, tmp_path):
    def load_kafka_receiver(options="", topic="rows"):
        return load_row_receiver(tmp_path, f'kafka = "{topic}"\nserver = "{servers}"\n{options}')

    return load_kafka_receiver


@pytest.fixture
def avro(load, registry):
    return load(f'format = "avro"\nschema_registry = "{registry.url}"')


def read_avro(servers, registry, reader_schema=None):
    with SchemaRegistryClient({"url": registry.url}) as client:
        deserialize = AvroDeserializer(client, reader_schema, conf={"subject.name.strategy.type": "TOPIC"})
        context = SerializationContext("rows", MessageField.VALUE)
        return [deserialize(record.value, context) for record in read_topic(servers, "rows")]


def select(columns):
    with duckdb.connect() as source:
        source.execute("SET timezone = 'Europe/Vienna'")
        return pa.table(source.sql(f"SELECT {columns}"))


def test_without_a_written_key_or_a_format_a_deletion_is_json_under_the_device(servers, load):
    send_batch(load(), make_keyed_batch(ROWS[:1], KEYS[:1], deleted=KEYS[1:2]))

    deletion, row = read_topic(servers, "rows")
    assert (deletion.key, row.key) == (b"pump", b"pump")
    assert json.loads(deletion.value) == {"id": "gone-0", "table": "made", "key": {"n": 1}, "row": None}


@pytest.mark.parametrize(
    ("options", "is_key_written"), [("", True), ('json = { n = "{n}" }', True), ('format = "flat"', False)]
)
def test_tombstone_follows_its_row_in_the_same_partition(servers, load, options, is_key_written):
    create_topic(servers, "parts", partitions=3)
    receiver = load(options, topic="parts")

    send_batch(receiver, make_keyed_batch(ROWS, KEYS, is_key_written=is_key_written))
    send_batch(receiver, make_keyed_batch(pa.table({}), deleted=KEYS[:9], is_key_written=is_key_written))

    records = read_topic(servers, "parts")
    last_values = {(record.partition, record.key.decode()): record.value for record in records}
    assert sorted(key for (_, key), value in last_values.items() if value is not None) == sorted(KEYS[9:])
    assert len({record.partition for record in records}) == 3
    assert len(records) == 21


def test_single_messages_have_the_written_key_and_tombstones_too(servers, load):
    row, deletion = message(), message()
    for single in (row, deletion):
        single.row_key = KEYS[0]
        single.is_key_written = True
    deletion.is_deletion = True

    send(load("per_hour = 10"), row, deletion)

    records = read_topic(servers, "rows")
    assert [(record.key, record.value is None) for record in records] == [(b'{"n":0}', False), (b'{"n":0}', True)]


def test_flat_record_has_the_columns_with_their_types(servers, load):
    rows = select(
        "sum(7) AS total, 0.00000001::DECIMAL(18, 9) AS tiny, NULL::DECIMAL AS absent, 1.5::DOUBLE AS x, true AS ok, "
        "'5' AS text, [1, 2] AS list, TIMESTAMPTZ '2026-07-01 08:00Z' AS ts"
    )

    send_batch(load('format = "flat"'), make_keyed_batch(rows))

    (record,) = read_topic(servers, "rows")
    assert (record.key, record.headers) == (b"id-0", [("id", b"id-0")])
    assert json.loads(record.value) == {
        "total": 7,
        "tiny": 1e-8,
        "absent": None,
        "x": 1.5,
        "ok": True,
        "text": "5",
        "list": [1, 2],
        "ts": "2026-07-01 10:00:00.000000+02:00",
    }


NOON = datetime(2026, 7, 1, 12, microsecond=1, tzinfo=UTC)
NOON_SQL = "TIMESTAMPTZ '2026-07-01 12:00:00.000001Z'"
VALUES = {
    "true": True,
    "-5::TINYINT": -5,
    "18446744073709551615::UBIGINT": Decimal(2**64 - 1),
    "-12.50::DECIMAL(9, 2)": Decimal("-12.50"),
    "170141183460469231731687303715884105::HUGEINT": Decimal(170141183460469231731687303715884105),
    "0.5::FLOAT": 0.5,
    "0.1::DOUBLE": 0.1,
    "'ö'": "ö",
    "'on'::ENUM('on', 'off')": "on",
    "'\\x00\\xFF'::BLOB": b"\x00\xff",
    NOON_SQL: NOON,
    "TIMESTAMP '2026-07-01 08:00'": datetime.fromisoformat("2026-07-01 08:00"),
    "DATE '2026-07-01'": date(2026, 7, 1),
    "TIME '08:00:01'": time(8, 0, 1),
    "INTERVAL '90 min'": "1:30:00",
    f"[{NOON_SQL}, NULL]": [NOON, None],
    "[1, 2]::INTEGER[2]": [1, 2],
    "MAP {'a': 1}": {"a": 1},
    f"{{'at': {NOON_SQL}, 'parts': [{{'n': 1}}], 'other': {{'n': 'a'}}}}": {
        "at": NOON,
        "parts": [{"n": 1}],
        "other": {"n": "a"},
    },
    "{'a b': 1}": '{"a b": 1}',
}


def test_avro_has_the_values_and_nulls_of_each_type(servers, registry, avro):
    names = [f"c{number}" for number in range(len(VALUES))]
    row = select(", ".join(f"{value} AS {name}" for value, name in zip(VALUES, names, strict=True)))
    rows = pa.concat_tables([row, row.take(pa.array([None], pa.int64()))])

    assert send_batch(avro, make_keyed_batch(rows, KEYS[:2], deleted=KEYS[2:3])) == ["sent"] * 3
    assert read_avro(servers, registry) == [None, dict(zip(names, VALUES.values(), strict=True)), dict.fromkeys(names)]
    assert [record.key.decode() for record in read_topic(servers, "rows")] == [KEYS[2], *KEYS[:2]]


def test_schema_is_registered_once_and_its_successor_reads_old_records(servers, registry, avro):
    with closing(KeptConnection()) as connection:
        for columns in ({"n": [1], "old": ["a"]}, {"n": [2], "old": ["b"]}, {"new": [True], "n": [3]}):
            attempt_batch(avro, make_keyed_batch(pa.table(columns), connection=connection))
    assert registry.requests == ["/subjects/rows-value/versions"] * 2

    with SchemaRegistryClient({"url": registry.url}) as client:
        newest = client.get_version("rows-value", 2).schema.schema_str
    expected = [{"new": None, "n": 1}, {"new": None, "n": 2}, {"new": True, "n": 3}]
    assert read_avro(servers, registry, newest) == expected


@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        ((409, {"error_code": 409, "message": "TYPE_MISMATCH"}), "incompatible with an earlier one.*TYPE_MISMATCH"),
        ((503, b"<html>"), "answers 503"),
        ((200, {"id": -1}), "no answer of a schema registry"),
    ],
)
def test_rows_wait_while_the_registry_fails_or_objects(servers, registry, avro, failure, reason):
    batch = make_keyed_batch(ROWS)
    registry.failure = failure
    with pytest.raises(RegistryError, match=reason):
        attempt_batch(avro, batch)

    registry.failure = None
    assert send_batch(avro, batch) == ["sent"] * 12
    assert read_avro(servers, registry) == ROWS.to_pylist()


def test_names_that_avro_forbids_are_replaced_unless_they_collide(servers, registry, avro):
    send_batch(avro, make_keyed_batch(pa.table({"count_star()": [1], "1 ö": [2]})))
    assert read_avro(servers, registry) == [{"count_star__": 1, "_1__": 2}]

    with pytest.raises(StopError, match="would both be a_b in Avro"):
        send_batch(avro, make_keyed_batch(pa.table({"a b": [1], "a.b": [2]})))


def test_checking_the_connection_logs_in_at_the_registry_and_writes_nothing(servers, load, monkeypatch):
    with FakeRegistry(login="anna:right") as registry:
        login = 'registry_user = "anna"\nregistry_password = "env:PASSWORD"'
        receiver = load(f'format = "avro"\nschema_registry = "{registry.url}"\n{login}')
        monkeypatch.setenv("PASSWORD", "wrong")
        with pytest.raises(RegistryError, match="check registry_user and registry_password"):
            check_connection(receiver)

        monkeypatch.setenv("PASSWORD", "right")
        check_connection(receiver)

    assert registry.requests == ["/subjects"] * 2
    assert read_topic(servers, "rows") == []
