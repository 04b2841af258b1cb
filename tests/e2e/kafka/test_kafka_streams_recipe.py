"""The files of docs/recipes/kafka-streams.md must enrich orders and find unpaid purchases on Apache Kafka."""

import json
import random
import struct
import time
import uuid
from contextlib import closing
from decimal import Decimal
from typing import NamedTuple

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext

import lake
from tests.support.data.serializers import create_avro_writer, record_schema
from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.services.apicurio import run_apicurio
from tests.support.services.running_stack import RunningStack
from tests.support.services.schema_registry import FakeRegistry
from tests.support.wait import DEADLINE_S, until

RECIPE = {block.title: block.text for block in blocks_of((ROOT / "docs/recipes/kafka-streams.md").read_text("utf-8"))}
PARTITIONS = {"customers": 2, "orders": 3, "enriched-orders": 2}
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
CUSTOMERS = ("oak", "Müller", "Möller", "M-ller", "eu/17", "eu/18", "a@b.example", "k--a_40b", "東京", "x" * 300)
ORDER_KEYS = (b"o-%d", b"eu/%d", "Küche %d".encode(), b"k--%d", b"\xff\x00%d")


class Record(NamedTuple):
    topic: str
    key: bytes
    value: dict | None
    time_ms: int


def read_messages(settings, topic, partition_count):
    partitions = [TopicPartition(topic, number, 0) for number in range(partition_count)]
    with closing(Consumer({**settings, "group.id": topic, "fetch.wait.max.ms": 10})) as consumer:
        count = sum(consumer.get_watermark_offsets(partition, DEADLINE_S)[1] for partition in partitions)
        consumer.assign(partitions)
        return [consumer.poll(DEADLINE_S) for _ in range(count)]


class Shop:
    """Writes records to topics of its own, and notes the result that each order must get."""

    def __init__(self, servers):
        self.servers = servers
        prefix = uuid.uuid4().hex[:8]
        self.topics = {name: f"{prefix}-{name}" for name in PARTITIONS}
        self.expected = {}
        self.customer_records = 0
        self._customers = {}
        self._time_ms = int(time.time() - 3600) * 1000
        self._settings = {"bootstrap.servers": servers, "log_level": 0}

        admin = AdminClient(self._settings)
        topics = []
        for name, topic in self.topics.items():
            policy = "compact" if name == "customers" else "delete"
            topics.append(NewTopic(topic, PARTITIONS[name], 1, config={"cleanup.policy": policy}))
        for created in admin.create_topics(topics).values():
            created.result(DEADLINE_S)

    def set_customer(self, customer, value):
        """Return the record that changes a customer, or with None the tombstone."""
        self._time_ms += 1000
        self._customers[customer] = value
        self.customer_records += 1
        return Record("customers", customer.encode(), value, self._time_ms)

    def order(self, customer, amount):
        self._time_ms += 1000
        key = ORDER_KEYS[len(self.expected) % len(ORDER_KEYS)] % len(self.expected)
        current = self._customers.get(customer) or {"name": None, "discount": 0}
        self.expected[key] = (current["name"], amount * (1 - current["discount"]))
        return Record("orders", key, {"customer": customer, "amount": amount}, self._time_ms)

    def trade(self, seed, orders):
        """Return records in which each customer orders around a change and a deletion, and then at random."""
        chance = random.Random(seed)

        def change(customer):
            value = {"name": f"{customer} {self.customer_records}", "discount": chance.choice((0.0, 0.25, 0.5))}
            return self.set_customer(customer, value)

        records = [self.order(customer, 8.0) for customer in CUSTOMERS]
        records += [change(customer) for customer in CUSTOMERS]
        for customer in CUSTOMERS:
            records += [self.order(customer, 16.0), self.set_customer(customer, None), self.order(customer, 16.0)]
        for _ in range(orders):
            if chance.random() < 0.3:
                records.append(change(chance.choice(CUSTOMERS)))
            if chance.random() < 0.05:
                records.append(self.set_customer(chance.choice(CUSTOMERS), None))
            records.append(self.order(chance.choice(CUSTOMERS), float(chance.randrange(100))))
        return records

    def write(self, records, topic):
        """Write that topic's records in order, an equal share with each codec."""
        selected = [record for record in records if record.topic == topic]
        for number, codec in enumerate(CODECS):
            producer = Producer({**self._settings, "compression.type": codec, "enable.idempotence": True})
            start, end = (len(selected) * share // len(CODECS) for share in (number, number + 1))
            for record in selected[start:end]:
                # librdkafka does not compress a batch that would not shrink, so the values end in blanks.
                value = None if record.value is None else json.dumps(record.value) + " " * 200
                producer.produce(self.topics[topic], value, record.key, timestamp=record.time_ms)
            assert producer.flush(DEADLINE_S) == 0

    def read_output(self):
        """Return the key and the JSON of each message in the output, in the order of each partition."""
        messages = read_messages(self._settings, self.topics["enriched-orders"], PARTITIONS["enriched-orders"])
        return [(message.key(), json.loads(message.value())) for message in messages]

    def wait_for_results(self):
        """Wait until a copy that applies the messages is right, and return all messages."""
        messages = []

        def get_last_results():
            copy = {json.dumps(message["key"]): (key, message["row"]) for key, message in messages}
            results = [(key, (row["name"], row["total"])) for key, row in copy.values() if row is not None]
            return dict(results) if len(results) == len(dict(results)) else {}

        def is_complete():
            messages[:] = self.read_output()
            return get_last_results() == self.expected

        try:
            until(is_complete, what="the result of each order", poll_s=0.3)
        except AssertionError:
            assert get_last_results() == self.expected
            raise
        return messages


@pytest.fixture
def shop(kafka_session):
    return Shop(kafka_session.bootstrap_servers)


@pytest.fixture
def up(shop, tmp_path):
    """Return the recipe's project, with only the address and the topics' names changed. It is not started."""
    settings = RECIPE["edgewater.toml"].replace("kafka.example:9092", shop.servers)
    for name, topic in shop.topics.items():
        settings = settings.replace(f'kafka = "{name}"', f'kafka = "{topic}"')
    (tmp_path / "edgewater.toml").write_text(settings, "utf-8")
    (tmp_path / "enrich.py").write_text(RECIPE["enrich.py"], "utf-8")

    options = ("--config", str(tmp_path / "edgewater.toml"), "--mqtt-port", "0", "--http-port", "0")
    stack = RunningStack(tmp_path / "data", *options)
    yield stack
    if stack.product.alive:
        stack.product.terminate()


def count_rows(up, table):
    with lake.open(up.directory / "lake") as here:
        snapshot = here.snapshot()
        return snapshot.rows(table) if table in snapshot.tables else 0


def test_each_order_gets_the_customer_of_its_time_under_its_own_key_across_a_restart(shop, up):
    records = shop.trade(seed=1, orders=100)
    shop.write(records, "customers")
    up.start()
    until(lambda: count_rows(up, "customers") == shop.customer_records, what="all customers and tombstones")
    shop.write(records, "orders")
    first_keys = set(shop.expected)
    assert len(shop.wait_for_results()) == len(first_keys)

    assert up.interrupt() == 0
    records = shop.trade(seed=2, orders=100)
    shop.write(records, "customers")
    shop.write(records, "orders")
    up.start()
    messages = shop.wait_for_results()

    assert sorted(key for key, _ in messages if key in first_keys) == sorted(first_keys)
    assert {message["row"]["order_id"] for key, message in messages if key == "Küche 2".encode()} == {"Küche 2"}
    assert count_rows(up, "orders") == len(shop.expected)
    assert count_rows(up, "dead_letters") == 0


@pytest.mark.extended
def test_orders_that_arrive_before_their_customers_are_corrected_after_a_crash(shop, up):
    records = shop.trade(seed=3, orders=3000)
    shop.write(records, "orders")
    up.start()
    until(shop.read_output, what="the first results, which have no customer")

    up.product.kill()
    until(lambda: not up.processes(), what="the end of all services")
    shop.write(records, "customers")
    up.start()
    messages = shop.wait_for_results()

    contents = {(message["id"], json.dumps(message["row"])) for _, message in messages}
    assert len({row_id for row_id, _ in contents}) == len(contents), "an id names one content"
    assert (count_rows(up, "orders"), count_rows(up, "customers")) == (len(shop.expected), shop.customer_records)
    assert count_rows(up, "dead_letters") == 0


MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}
MINUTE_MS = 60_000


class Checkout:
    """Writes purchases in Debezium's envelope and their payments, with Confluent's serializers."""

    def __init__(self, servers, registry_url):
        prefix = uuid.uuid4().hex[:8]
        self.topics = {name: f"{prefix}-{name}" for name in ("purchases", "payments", "unpaid")}
        self._servers = servers
        self._url = registry_url
        self._producer = Producer({"bootstrap.servers": servers, "log_level": 0, "enable.idempotence": True})
        admin = AdminClient({"bootstrap.servers": servers, "log_level": 0})
        for created in admin.create_topics([NewTopic(topic, 2, 1) for topic in self.topics.values()]).values():
            created.result(DEADLINE_S)

        key = record_schema("Key", id="long")
        self._write_key = create_avro_writer(self._url, key, self.topics["purchases"], part=MessageField.KEY)
        self._write_payment = create_avro_writer(
            self._url, record_schema("Payment", amount=MONEY), self.topics["payments"]
        )
        self.set_columns(id="long", amount=MONEY)

    def set_columns(self, **columns):
        row = record_schema("Value", **columns)
        envelope = record_schema("Envelope", before=["null", row], after=["null", "Value"], op="string")
        self._write_change = create_avro_writer(self._url, envelope, self.topics["purchases"])

    def change(self, op, row, time_ms):
        key = self._write_key({"id": row["id"]})
        change = {"op": op, "before": row if op == "d" else None, "after": None if op == "d" else row}
        self._producer.produce(self.topics["purchases"], self._write_change(change), key, timestamp=time_ms)
        if op == "d":
            self._producer.produce(self.topics["purchases"], None, key, timestamp=time_ms)

    def pay(self, row, time_ms):
        payment = self._write_payment({"amount": row["amount"]})
        self._producer.produce(self.topics["payments"], payment, struct.pack(">q", row["id"]), timestamp=time_ms)

    def flush(self):
        assert self._producer.flush(DEADLINE_S) == 0

    def read_unpaid(self):
        """Return the last value of each key in the output, as Confluent's deserializer reads it."""
        topic = self.topics["unpaid"]
        deserialize = AvroDeserializer(
            SchemaRegistryClient({"url": self._url}), conf={"subject.name.strategy.type": "TOPIC"}
        )
        context = SerializationContext(topic, MessageField.VALUE)
        messages = read_messages({"bootstrap.servers": self._servers, "log_level": 0}, topic, 2)
        return {message.key(): deserialize(message.value(), context) for message in messages}


@pytest.fixture(params=["fake", pytest.param("apicurio", marks=pytest.mark.extended)])
def registry_url(request, tmp_path):
    if request.param == "apicurio":
        with run_apicurio(tmp_path / "apicurio") as url:
            yield url
    else:
        with FakeRegistry() as registry:
            yield registry.url


@pytest.fixture
def checkout(kafka_session, registry_url):
    return Checkout(kafka_session.bootstrap_servers, registry_url)


@pytest.fixture
def unpaid_up(kafka_session, registry_url, checkout, tmp_path):
    settings = RECIPE["unpaid.toml"].replace("kafka.example:9092", kafka_session.bootstrap_servers)
    settings = settings.replace("https://registry.example:8081", registry_url)
    for name, topic in checkout.topics.items():
        settings = settings.replace(f'kafka = "{name}"', f'kafka = "{topic}"')
    (tmp_path / "unpaid.toml").write_text(settings, "utf-8")
    (tmp_path / "unpaid.py").write_text(RECIPE["unpaid.py"], "utf-8")

    options = ("--config", str(tmp_path / "unpaid.toml"), "--mqtt-port", "0", "--http-port", "0")
    stack = RunningStack(tmp_path / "data", *options)
    yield stack
    if stack.product.alive:
        stack.product.terminate()


def select(up, sql):
    with lake.open(up.directory / "lake") as here:
        return [tuple(row.values()) for row in here.query(sql).dicts()]


def test_avro_purchases_without_a_timely_payment_are_found_across_a_restart_and_a_new_schema(checkout, unpaid_up):
    up = unpaid_up
    hour_ago_ms = int(time.time() - 3600) * 1000
    rows = [{"id": 70_000 + number, "amount": Decimal(number * 100 + 25).scaleb(-2)} for number in range(60)]
    unpaid = []
    for number, row in enumerate(rows):
        time_ms = hour_ago_ms + 1000 * number
        checkout.change("c", row, time_ms)
        delay_ms = (MINUTE_MS, 15 * MINUTE_MS, 15 * MINUTE_MS + 1, None)[number % 4]
        if delay_ms is not None:
            checkout.pay(row, time_ms + delay_ms)
        if delay_ms is None or delay_ms > 15 * MINUTE_MS:
            unpaid.append((row["id"], float(row["amount"])))
    checkout.change("d", rows[0], hour_ago_ms + 20 * MINUTE_MS)
    checkout.flush()

    up.start()
    until(lambda: count_rows(up, "unpaid") >= len(unpaid), what="the unpaid purchases")
    assert up.interrupt() == 0

    checkout.set_columns(coupon=["null", "string"], id="long", amount=MONEY)
    new_row = {"id": 2**40, "amount": Decimal("19.99"), "coupon": "SPRING"}
    checkout.change("c", new_row, int(time.time()) * 1000)
    checkout.pay(new_row, int(time.time()) * 1000)
    checkout.flush()
    up.start()
    until(lambda: count_rows(up, "purchases") >= 63 and count_rows(up, "payments") >= 46, what="the new records")

    expected = [(row["id"], "c", float(row["amount"]), row.get("coupon")) for row in (*rows, new_row)]
    expected[-1:-1] = [(rows[0]["id"], "d", None, None), (rows[0]["id"], None, None, None)]
    assert select(up, "SELECT id, op, amount, coupon FROM purchases ORDER BY ts") == expected
    assert select(up, "SELECT id, amount FROM unpaid ORDER BY id") == unpaid
    assert (count_rows(up, "payments"), count_rows(up, "dead_letters")) == (46, 0)

    until(lambda: len(checkout.read_unpaid()) >= len(unpaid), what="the exported purchases", poll_s=0.3)
    exported = {key: (row["id"], row["amount"]) for key, row in checkout.read_unpaid().items()}
    assert exported == {b'{"id":%d}' % number: (number, amount) for number, amount in unpaid}
