"""Test Avro, Protobuf, framed JSON and typed keys, as Confluent's serializers write them."""

import base64
import datetime as dt
import io
import json
import ssl
import struct
import uuid
from decimal import Decimal
from pathlib import Path

import fastavro
import pytest
from confluent_kafka.schema_registry import SchemaReference
from confluent_kafka.serialization import MessageField
from google.protobuf import descriptor_pb2, descriptor_pool, duration_pb2, message_factory, struct_pb2, text_format

from edgewater.errors import DecodeError, SettingsError
from stream_jobs.dead_letters.mapped_messages import decode_letter
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.formats.avro import AvroParser
from stream_jobs.ingest.mappings.formats.encodings import Encoding, SchemaSource
from stream_jobs.ingest.mappings.kafka_source.reader import _UnfinishedError
from stream_jobs.kafka.schema_registry import RegistryError, RegistrySettings, SchemaRegistry
from tests.support.data.certificates import Authority
from tests.support.data.kafka_runs import AT_US, Run, Topic
from tests.support.data.serializers import (
    SHOP_FILES,
    create_avro_writer,
    create_protobuf_writer,
    get_message_class,
    record_schema,
)
from tests.support.services.schema_registry import FakeRegistry

ORDER = record_schema("Order", amount="double")
COLUMNS = 'stream = "orders"\ncolumns = { amount = "float64", note = "string" }\n'
PLACED_AT = dt.datetime(2026, 3, 2, 8, 0, 0, 123000, dt.UTC)


@pytest.fixture
def registry():
    with FakeRegistry() as registry:
        yield registry


def run_avro(registry, keys=COLUMNS):
    return Run(f'format = "avro"\nschema_registry = "{registry.url}"\n{keys}')


def create_parser(registry, name):
    return Encoding(name, SchemaSource(registry=RegistrySettings(url=registry.url))).parse


def parse_mapping(keys, folder=Path()):
    return parse_mappings(folder / "m.toml", f'[[mappings]]\nname = "m"\n{keys}')[0]


def frame(schema_id, data):
    return struct.pack(">bI", 0, schema_id) + data


def test_each_avro_record_is_read_with_its_writers_schema_which_is_fetched_once(registry):
    old = create_avro_writer(registry.url, ORDER)
    new = create_avro_writer(registry.url, record_schema("Order", note=["null", "string"], amount="float"))
    values = [old({"amount": 1.5}), new({"note": "gift", "amount": 21.3}), old({"amount": 0.0})] * 100
    registry.requests.clear()

    run = run_avro(registry).read(Topic(*((b"oak", value) for value in values)))
    assert run.list_cells("amount", "note") == [(1.5, None), (21.3, "gift"), (0.0, None)] * 100
    assert sorted(registry.requests) == ["/schemas/ids/1", "/schemas/ids/2"]


@pytest.mark.parametrize("keys", ['time = "at"', 'device = "{field:till}"\ntime = "at"', ""])
def test_records_that_are_decoded_together_give_the_rows_of_single_ones(registry, keys):
    time = {"type": "long", "logicalType": "timestamp-millis"}
    write = create_avro_writer(registry.url, record_schema("Order", amount="double", at=time, ts=time, till="int"))
    times = [dt.datetime.fromtimestamp(AT_US // 10**6 - second, dt.UTC) for second in range(1, 20)]
    topic = Topic(*((b"oak", write({"amount": 1.0, "at": at, "ts": at, "till": at.second})) for at in times))

    run = run_avro(registry, COLUMNS + keys)
    singles = [run.handler.decoder.decode("shop/oak", record.value, AT_US)[0] for record in topic.records]
    run.handler.handle = None  # The general path must not be needed.
    assert run.read(topic).list_cells("device", "ts") == [(item.device, item.time_us) for item in singles]


def test_logical_types_keep_their_meaning(registry):
    def decimal(scale):
        return {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": scale}

    fields = {
        "at": ({"type": "long", "logicalType": "timestamp-millis"}, PLACED_AT, "2026-03-02T08:00:00.123000+00:00"),
        "local": ({"type": "long", "logicalType": "local-timestamp-micros"}, 1_000_000, "1970-01-01T00:00:01"),
        "day": ({"type": "int", "logicalType": "date"}, PLACED_AT.date(), "2026-03-02"),
        "hour": ({"type": "int", "logicalType": "time-millis"}, dt.time(8, 30), "08:30:00"),
        "id": ({"type": "string", "logicalType": "uuid"}, uuid.UUID(int=7), str(uuid.UUID(int=7))),
        "price": (decimal(2), Decimal("-19.99"), -19.99),
        "count": (decimal(0), Decimal(2**62 + 1), 2**62 + 1),
        "exact": (decimal(2), Decimal("12345678901234567890.01"), "12345678901234567890.01"),
        "state": ({"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, "PAID", "PAID"),
        "weights": ({"type": "array", "items": ["null", "float"]}, [0.1, None, float("nan")], [0.1, None, None]),
    }
    write = create_avro_writer(registry.url, record_schema("All", **{name: each[0] for name, each in fields.items()}))
    payload = write({name: each[1] for name, each in fields.items()})
    assert create_parser(registry, "avro")(payload) == {name: each[2] for name, each in fields.items()}


def test_avro_references_are_followed(registry):
    registry.register("money/v", {"schema": json.dumps(record_schema("shop.Money", cents="long"))})
    references = [SchemaReference("shop.Money", "money/v", 1)]
    write = create_avro_writer(registry.url, record_schema("shop.Order", price="Money"), references=references)
    assert create_parser(registry, "avro")(write({"price": {"cents": 5}})) == {"price": {"cents": 5}}


def test_deeply_nested_record_of_a_recursive_schema_is_rejected():
    parser = AvroParser(json.dumps(record_schema("Node", next=["null", "Node"])))
    assert parser.parse(b"\2\0") == {"next": {"next": None}}
    with pytest.raises(DecodeError, match="RecursionError"):
        parser.parse(b"\2" * 400_000 + b"\0")


def test_protobuf_follows_references_and_indexes_and_keeps_zeros_and_names(registry):
    parse = create_parser(registry, "protobuf")
    write = create_protobuf_writer(registry.url, "shop.Order")
    order = {"order_id": 2**60 + 1, "weight": 21.3, "state": "PAID", "price": {"cents": 0}, "lines": [{"count": 2}]}

    assert parse(write({**order, "placed_at": PLACED_AT})) == {**order, "placed_at": PLACED_AT.isoformat()}
    empty = {"order_id": 0, "weight": 0.0, "state": "NEW", "price": None, "placed_at": None, "lines": []}
    assert parse(write({})) == empty
    assert parse(create_protobuf_writer(registry.url, "shop.Sale")({"order_id": "a"}))["order_id"] == "a"
    # The path 1, 0 is Order.Line.
    assert parse(write({})[:5] + b"\4\2\0" + b"\x08\x03") == {"count": 3}
    with pytest.raises(DecodeError, match=r"fields that shop\.Order does not have"):
        parse(write(order) + b"\x78\x01")


TRIP_FILE = """
name: "trip.proto" syntax: "proto3" dependency: ["google/protobuf/duration.proto", "google/protobuf/struct.proto"]
message_type {
  name: "Trip"
  field { name: "delay" number: 1 type: TYPE_MESSAGE type_name: ".google.protobuf.Duration" }
  field { name: "extra" number: 2 type: TYPE_MESSAGE type_name: ".google.protobuf.Struct" }
  field { name: "stops" number: 3 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".Trip.StopsEntry" }
  nested_type {
    name: "StopsEntry" options { map_entry: true }
    field { name: "key" number: 1 type: TYPE_INT32 }
    field { name: "value" number: 2 type: TYPE_MESSAGE type_name: ".google.protobuf.Duration" }
  }
}
"""


def test_protobuf_durations_are_seconds_and_structs_and_maps_are_sorted_objects(registry):
    file = text_format.Parse(TRIP_FILE, descriptor_pb2.FileDescriptorProto())
    registry.register("trip", {"schemaType": "PROTOBUF", "schema": base64.b64encode(file.SerializeToString()).decode()})
    pool = descriptor_pool.DescriptorPool()
    for module in (duration_pb2, struct_pb2):
        pool.AddSerializedFile(module.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    trip = message_factory.GetMessageClass(pool.FindMessageTypeByName("Trip"))()

    def parse():
        return create_parser(registry, "protobuf")(frame(1, b"\0" + trip.SerializeToString()))

    assert parse() == {"delay": None, "extra": None, "stops": {}}
    extra = {"a": None, "b": [1.5, "x", True], "c": {"d": 2.5, "e": {}}, "f": "", "g": False}
    trip.delay.FromMilliseconds(-1500)
    trip.extra.update(dict(reversed(extra.items())))
    for stop in (30, 4, -1, 200, 7):
        trip.stops[stop].FromSeconds(stop)
    stops = {str(stop): float(stop) for stop in (-1, 4, 7, 30, 200)}
    assert json.dumps(parse()) == json.dumps({"delay": -1.5, "extra": extra, "stops": stops})


@pytest.mark.parametrize("skips", [False, True])
@pytest.mark.parametrize("count", [1, 10])
def test_debezium_delete_in_avro_gives_nulls_and_a_foreign_record_a_dead_letter_unless_skipped(registry, skips, count):
    envelope = record_schema("Envelope", before=["null", ORDER], after=["null", "Order"], op="string")
    write = create_avro_writer(registry.url, envelope)
    create = write({"before": None, "after": {"amount": 1.5}, "op": "c"})
    delete = write({"before": {"amount": 1.5}, "after": None, "op": "d"})
    heartbeat = create_avro_writer(registry.url, record_schema("Heartbeat", ts_ms="long"))({"ts_ms": 1})
    key = create_avro_writer(registry.url, record_schema("Key", id="long"), part=MessageField.KEY)({"id": 7})
    run = run_avro(
        registry,
        f'key_format = "avro"\nskip_unmatched = {json.dumps(skips)}\nstream = "orders"\n[mappings.columns]\n'
        'id = { type = "int64", key = "id" }\namount = { type = "float64", field = "after.amount" }',
    )

    topic = Topic(*((key, value) for value in [create, delete] * count + [heartbeat] * count))
    run.read(topic, 2 * count)
    assert run.list_cells("id", "amount") == ([(7, 1.5)] if skips else [(7, 1.5), (7, None)]) * count
    run.batches.clear()
    run._process_records(topic, 0, topic.records[2 * count :])
    assert not run.batches
    assert ["its fields are ts_ms" in letter.reason for letter in run.letters] == ([] if skips else [True] * count)


def test_only_the_unreadable_records_become_dead_letters_and_a_replay_finds_a_later_schema(registry):
    good = create_avro_writer(registry.url, ORDER)({"amount": 1.5})
    other = create_protobuf_writer(registry.url, "shop.Money")({"cents": 1})
    reasons = {
        frame(3, good[5:]): "has no schema 3",
        good + b"\0": "extra data at byte 8",
        good[:-1]: "is not Avro",
        b'{"amount": 1}': "lacks the header",
        other: 'write format = "protobuf"',
    }
    run = run_avro(registry).read(Topic(*((b"oak", value) for value in (*reasons, good))))
    assert run.list_cells("amount") == [(1.5,)]
    assert all(reason in letter.reason for reason, letter in zip(reasons.values(), run.letters, strict=True))

    registry.register("later", {"schema": json.dumps(record_schema("Later", amount="double"))})
    stored = {"topic": "shop/oak", "reason": run.letters[0].reason, "received_us": AT_US}
    (item,) = decode_letter([run.mapping], 1000, payload=frame(3, good[5:]), enrollment=None, **stored).items
    assert item.row == (1.5, None)


@pytest.mark.parametrize(
    "failure",
    [
        (503, b"busy"),
        (404, b"<html>"),
        (404, {"error_code": 404}),
        (401, b""),
        (200, b"<html>"),
        (200, {"schema": "{"}),
    ],
)
def test_failing_registry_pauses_the_records_before_any_plan_and_makes_no_dead_letter(registry, failure):
    topic = Topic((b"oak", create_avro_writer(registry.url, ORDER)({"amount": 1.5})))
    run = run_avro(registry)
    registry.failure = failure
    waits = []

    def wait(_seconds):
        waits.append((registry.url in run.registry_problem, topic.position, run.marks.lag_records))
        if len(waits) == 2:
            registry.failure = None

    run._stopping.wait = wait
    assert run.read(topic).list_cells("amount") == [(1.5,)]
    assert waits == [(True, None, 1)] * 2
    assert (run.letters, run.registry_problem) == ([], "")


def test_paused_mapping_stops_on_request_and_continues_with_a_corrected_address(registry):
    topic = Topic((b"oak", create_avro_writer(registry.url, ORDER)({"amount": 1.5})))
    wrong = f'format = "avro"\nschema_registry = "{registry.url}/wrong"\n{COLUMNS}'
    stopped = Run(wrong)
    stopped.stop()
    with pytest.raises(_UnfinishedError):
        stopped.read(topic)

    run = Run(wrong)
    run._stopping.wait = lambda _seconds: run.set_handler(run_avro(registry).handler)
    assert run.read(topic).list_cells("amount") == [(1.5,)]


@pytest.mark.parametrize("is_removed", [False, True])
def test_paused_mapping_appends_no_mark_except_its_last(registry, is_removed):
    topic = Topic((b"oak", create_avro_writer(registry.url, ORDER)({"amount": 1.5})))
    run = run_avro(registry)
    registry.failure = (503, b"busy")
    run.is_removed = is_removed
    run.stop()
    with pytest.raises(_UnfinishedError):
        run.read(topic)
    assert run.list_cells("is_last") == ([(True,)] if is_removed else [])


def test_registry_needs_the_login_and_both_certificates(tmp_path):
    authority = Authority()
    server = authority.identity(tmp_path / "server", "registry", hosts=["127.0.0.1"])
    authority.identity(tmp_path / "client", "mapping")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=server / "authorities.pem")
    tls.load_cert_chain(server / "certificate.pem", server / "key.pem")
    (tmp_path / "right").write_text("s3cret\n")
    (tmp_path / "wrong").write_text("n0t-it")

    with FakeRegistry("ann:s3cret", tls) as registry:
        registry.register("s", {"schema": '"long"'})

        def fetch(file="right", **keys):
            settings = RegistrySettings(
                url=registry.url, user="ann", password=f"file:{file}", folder=str(tmp_path), **keys
            )
            return SchemaRegistry(settings).fetch_schema(1).text

        assert fetch(ca_file="server/authorities.pem") == '"long"'
        with pytest.raises(RegistryError, match="CERTIFICATE_VERIFY_FAILED"):
            fetch()
        with pytest.raises(RegistryError, match=r"answers 401 for /schemas/ids/1; check registry_user"):
            fetch("wrong", ca_file="server/authorities.pem")

        tls.verify_mode = ssl.CERT_REQUIRED
        assert fetch(identity="client") == '"long"'
        with pytest.raises(RegistryError, match="cannot ask"):
            fetch(ca_file="server/authorities.pem")


def test_schema_file_reads_bare_avro_and_its_edit_changes_the_mapping(tmp_path):
    keys = 'topic = "t/+"\ndevice = "{1}"\nformat = "avro"\nschema = "order.avsc"'
    (tmp_path / "order.avsc").write_text(json.dumps(ORDER))
    mapping = parse_mapping(keys, tmp_path)
    payload = io.BytesIO()
    fastavro.schemaless_writer(payload, ORDER, {"amount": 2.5})

    assert MessageDecoder(mapping, 1000).decode("t/a", payload.getvalue(), AT_US)[0].readings == {"amount": 2.5}
    with pytest.raises(DecodeError, match="set schema_registry instead"):
        MessageDecoder(mapping, 1000).decode("t/a", frame(1, payload.getvalue()), AT_US)
    (tmp_path / "order.avsc").write_text(json.dumps(record_schema("Order", total="double")))
    assert parse_mapping(keys, tmp_path).definition != mapping.definition


def test_descriptor_set_reads_bare_and_framed_messages_of_its_type_only(registry):
    parse = Encoding("protobuf", SchemaSource(content=SHOP_FILES.SerializeToString(), message="shop.Order")).parse
    bare = get_message_class("shop.Order")(order_id=7).SerializeToString()
    framed = create_protobuf_writer(registry.url, "shop.Order")({"order_id": 7})
    with_new_field = bare + b"\x78\x01"

    assert [parse(payload)["order_id"] for payload in (bare, framed, with_new_field)] == [7, 7, 7]
    with pytest.raises(DecodeError, match=r"names shop\.Sale, not shop\.Order"):
        parse(create_protobuf_writer(registry.url, "shop.Sale")({}))
    with pytest.raises(DecodeError, match="does not have"):
        parse(b"\x78\x01")


@pytest.mark.parametrize("schema_id", [9, 42, 0x7B22, 100_001])
@pytest.mark.parametrize("count", [1, 20])
def test_json_behind_a_header_is_read(schema_id, count):
    run = Run("").read(Topic(*[(b"oven", frame(schema_id, b'{"temperature": 180.5}'))] * count))
    assert run.list_cells("name", "value") == [("temperature", 180.5)] * count


@pytest.mark.parametrize(
    "payload",
    [
        struct.pack(">q", 50),
        struct.pack(">i", 50),
        bytes(8),
        struct.pack(">q", 0x01_9A31_3233),
        frame(9, b"2"),
        frame(9, b"on air"),
    ],
)
@pytest.mark.parametrize("keys", ["", 'format = "text"', 'format = "json-in-string"'])
def test_binary_value_never_passes_for_a_text_or_another_number(payload, keys):
    run = Run(keys).read(Topic(*[(b"oak", payload)] * 10))
    assert not run.batches
    assert ["binary" in letter.reason for letter in run.letters] == [True] * 10


def test_integer_values_need_their_exact_size():
    run = Run('format = "int64"').read(Topic((b"a", struct.pack(">q", -50)), (b"a", struct.pack(">i", 50))))
    assert run.list_cells("value") == [(-50.0,)]
    assert "has 4 bytes, and an int64 has 8" in run.letters[0].reason


@pytest.mark.parametrize("device", ["", 'device = "{1}"', 'device = "all"'])
def test_long_key_fills_its_column_and_keeps_the_device_of_its_bytes(device):
    ids = [1234, -1, 0, ord("/"), ord("\n"), 0x5CFF, int.from_bytes(rb"\xff"), int.from_bytes(rb"\x5c"), 2**63 - 1]
    records = [(struct.pack(">q", number), b'{"n": 1}') for number in ids] + [(struct.pack(">q", 1234), None)]
    columns = 'columns = { id = { type = "int64", key = true }, n = "int64" }'
    typed = Run(f'{device}\nkey_format = "int64"\nstream = "s"\n{columns}')
    untyped = Run(f'{device}\nstream = "s"\ncolumns = {{ id = "key", n = "int64" }}')
    typed.read(Topic(*records))
    untyped.read(Topic(*records))

    tombstones = [] if "all" in device else [(1234, None)]
    assert typed.list_cells("id", "n") == [(number, 1) for number in ids] + tombstones
    assert typed.list_cells("device")[:6] == untyped.list_cells("device")[:6]
    assert ["binary-keys" in run.handler.list_problems() for run in (typed, untyped)] == [False, True]


def test_fields_of_json_and_avro_keys_fill_columns(registry):
    columns = 'stream = "s"\ncolumns = { id = { type = "int64", key = "id" }, n = "int64" }'
    write = create_avro_writer(registry.url, record_schema("Key", id="long"), part=MessageField.KEY)
    avro = Run(f'key_format = "avro"\nschema_registry = "{registry.url}"\n{columns}')
    assert avro.read(Topic((write({"id": 70001}), b'{"n": 1}'))).list_cells("id") == [(70001,)]

    keys = [b'{"id": 7}', frame(3, b'{"id": 8}'), b'{"other": 9}', b"\xff"]
    run = Run(f'key_format = "json"\n{columns}').read(Topic(*((key, b'{"n": 1}') for key in keys)))
    assert run.list_cells("id") == [(7,), (8,)]
    assert ["the record's key" in letter.reason for letter in run.letters] == [True, True]


def test_number_column_takes_a_key_of_digits_and_rejects_a_binary_one():
    run = Run('stream = "s"\ncolumns = { id = { type = "int64", key = true }, n = "int64" }')
    run.read(Topic((b"50", b'{"n": 1}'), (struct.pack(">q", 50), b'{"n": 1}')))
    assert run.list_cells("id") == [(50,)]
    assert "set key_format" in run.letters[0].reason


def test_record_without_a_key_is_stored_if_the_mapping_has_columns():
    run = Run('stream = "s"\ncolumns = { id = "key", n = "int64" }').read(
        Topic((None, b'{"n": 1}'), (b"k--", b'{"n": 2}'))
    )
    assert run.list_cells("device", "id", "n") == [("k--", None, 1), ("k--k--", "k--", 2)]


@pytest.mark.parametrize(
    ("keys", "advice"),
    [
        ('format = "avro"', "needs schema_registry"),
        ('format = "avro"\nschema = "absent.avsc"', "cannot be read"),
        ('format = "avro"\nschema = "shop.pb"', "is no Avro schema"),
        ('format = "protobuf"\nschema = "shop.pb"', "name the message"),
        ('format = "protobuf"\nschema = "shop.pb"\nmessage = "Order"', r"but .*shop\.Order"),
        ('schema = "shop.pb"', "is for format"),
        ('schema_registry = "registry:8081"', "write a URL"),
        ('schema_registry = "https://ann:s3cret@registry.example"', "registry_user"),
        ('schema_registry = "https://r.example"\nregistry_user = "ann"\nregistry_password = "s3cret"', "env:NAME"),
        ('schema_registry = "http://r.example"\nregistry_ca_file = "ca.pem"', "https://"),
        ('key_format = "long"\nstream = "s"\ncolumns = { id = "key", n = "int64" }', "no key_format"),
        ('stream = "s"\ncolumns = { id = { type = "int64", key = "id" }, n = "int64" }', "needs a key_format"),
    ],
)
def test_mistake_in_the_settings_gets_advice_without_the_password(tmp_path, keys, advice):
    (tmp_path / "shop.pb").write_bytes(SHOP_FILES.SerializeToString())
    with pytest.raises(SettingsError, match=advice) as raised:
        parse_mapping(f'kafka = "shop"\n{keys}', tmp_path)
    assert "s3cret" not in str(raised.value)
